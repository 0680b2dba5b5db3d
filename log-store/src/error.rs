//! Why a log could not be opened, read or written, and where it is corrupt.

use std::io;
use std::ops::Range;
use std::path::PathBuf;

use openraft_adapters::StorageError;
use openraft_adapters::codec::CodecError;

use crate::system::{is_full, is_shortage};

/// Data in a file that is missing or corrupt.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{file} is corrupt at byte {at}: {what}")]
#[doc(alias("corrupt", "corruption"))]
pub struct Damage {
    /// The file.
    pub file: String,
    /// The byte offset in the file.
    pub at: u64,
    /// What is wrong there.
    pub what: String,
}

/// Why a directory could not be opened as a log store. Nothing that the log holds was changed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// Another process, or another store in this process, has the directory open.
    #[error("{} is in use by another process, or by another store in this process: stop it \
        first", dir.display())]
    InUse {
        /// The directory.
        dir: PathBuf,
    },
    /// There is no log, and the options do not allow creating one.
    #[error("{} contains no log: it was never created, or has been lost", dir.display())]
    Missing {
        /// The directory.
        dir: PathBuf,
    },
    /// A system call failed.
    #[error("the log cannot be opened: {action}: {source}")]
    Io {
        /// What failed, with the file.
        action: String,
        /// The error of the operating system.
        source: std::io::Error,
    },
    /// The log is corrupt, beyond what an interrupted write can explain.
    #[error("{0}. Remove this node from the cluster, move its directory aside, and add the node again")]
    #[doc(alias("corrupt", "corruption"))]
    Damaged(#[from] Damage),
    /// Some entries are intact, but this version cannot decode them.
    #[error("{file} holds entries of group {group} at byte {at} that cannot be decoded: {source}")]
    Undecodable {
        /// The file.
        file: String,
        /// The byte offset in the file.
        at: u64,
        /// The group.
        group: u64,
        /// The decoder's error.
        source: CodecError,
    },
    /// The log has lost writes, so its high-water mark files must not be removed.
    #[error(
        "the log in {} has lost writes, which an earlier release might not detect: remove this node from the \
         cluster, move its directory aside, and add the node again",
        dir.display()
    )]
    #[doc(alias = "rolled back")]
    LostWrites {
        /// The directory.
        dir: PathBuf,
    },
    /// A newer version of this library wrote the log.
    #[error(
        "{file} was written in format {found}, but this version only supports formats up to {known}: run the \
         newer version"
    )]
    Newer {
        /// The file.
        file: String,
        /// The format of the file.
        found: u32,
        /// The newest format that this version knows.
        known: u32,
    },
}

impl OpenError {
    pub(crate) fn io(action: impl Into<String>, source: std::io::Error) -> Self {
        Self::Io { action: action.into(), source }
    }
}

/// Why the writer cannot continue.
#[derive(Debug, thiserror::Error)]
#[error("{action}: {source}")]
pub(crate) struct Halt {
    action: String,
    source: io::Error,
    /// The step ran out of disk space or file descriptors, and may be retried.
    pub(crate) is_shortage: bool,
}

impl Halt {
    /// A step other than a sync has failed.
    pub(crate) fn of(action: impl Into<String>, source: io::Error) -> Self {
        Self { action: action.into(), is_shortage: is_shortage(&source), source }
    }

    /// A sync has failed. It is never retried, whatever the cause: the OS may have dropped the writes, and would
    /// report success the next time.
    pub(crate) fn of_sync(file: &str, source: io::Error) -> Self {
        Self { action: format!("writing to {file}"), source, is_shortage: false }
    }

    pub(crate) fn is_full(&self) -> bool {
        is_full(&self.source)
    }
}

impl From<Halt> for StorageError {
    fn from(halt: Halt) -> Self {
        Self::new(halt.action, &halt.source)
    }
}

impl From<Halt> for OpenError {
    fn from(halt: Halt) -> Self {
        Self::io(halt.action, halt.source)
    }
}

/// Why records could not be read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReadFailure {
    #[error("reading {file}: {source}")]
    Io { file: String, source: std::io::Error },
    #[error(transparent)]
    Corrupt(#[from] Damage),
    /// These entries are lost.
    #[error("{damage}; this node has lost entries {}..{}", entries.start, entries.end)]
    Lost { entries: Range<u64>, damage: Damage },
}

impl From<ReadFailure> for OpenError {
    fn from(failure: ReadFailure) -> Self {
        match failure {
            ReadFailure::Io { file, source } => Self::io(format!("reading {file}"), source),
            ReadFailure::Corrupt(damage) | ReadFailure::Lost { damage, .. } => Self::Damaged(damage),
        }
    }
}
