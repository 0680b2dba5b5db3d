//! Why a directory could not be opened. Each message tells the operator which directory it is, what was
//! found, and what to do.

use std::path::{Path, PathBuf};

use openraft_log_store::OpenError as LogError;

use super::names::{LOCK_FILE, RESTORE, belongs_to_store};

/// Why a directory could not be opened as this node's store. Nothing in it was changed, with one exception: if
/// an earlier process was interrupted while creating the store, the incomplete store may have been removed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// An option is outside its bounds.
    #[error("the store cannot be opened with these options: {reason}")]
    Options {
        /// The option, and its allowed values.
        reason: String,
    },
    /// There is no store, and the options do not allow creating one.
    #[error("{} holds no store: use the directory that the node ran on before", dir.display())]
    Missing {
        /// The directory.
        dir: PathBuf,
    },
    /// A system call failed.
    #[error("{} cannot be used as a data directory ({action}: {source}): check that it is a directory that \
        this user can read and write, and that its disk has free space", dir.display())]
    Io {
        /// The directory.
        dir: PathBuf,
        /// What failed.
        action: String,
        /// The error of the operating system.
        source: std::io::Error,
    },
    /// Another process, or another node in this process, has the directory open.
    #[error("{} is using {}: stop it first, or give this node its own \
        directory", user(*process, dir), dir.display())]
    #[doc(alias = "locked")]
    InUse {
        /// The directory.
        dir: PathBuf,
        /// The id of that process. 0 if it is unknown, or if the process runs on another host or in another
        /// container, which has its own process ids.
        process: u32,
    },
    /// The directory contains files that do not belong to a store.
    #[error("{} is not empty but holds no store (found {found:?}): {}", dir.display(), advice(found))]
    Foreign {
        /// The directory.
        dir: PathBuf,
        /// One of the files found.
        found: String,
    },
    /// A newer version of this library wrote the store.
    #[error("{} was written in format {found}, but this version only supports formats up to {known}: run the \
        newer version that wrote it", dir.display())]
    Newer {
        /// The directory.
        dir: PathBuf,
        /// The format found.
        found: u32,
        /// The newest format that this version knows.
        known: u32,
    },
    /// A version of this library from before the first release wrote the store.
    #[error("{} was written in format {found}, but the oldest that this version supports is {known}: export \
        the data with the version that wrote it", dir.display())]
    Older {
        /// The directory.
        dir: PathBuf,
        /// The format found.
        found: u32,
        /// The oldest format that this version knows.
        known: u32,
    },
    /// The directory belongs to another node.
    #[error("{} belongs to node {found}, but this is node {wanted}: start node {found} on it, or give node \
        {wanted} its own directory", dir.display())]
    OtherNode {
        /// The directory.
        dir: PathBuf,
        /// The node that it belongs to.
        found: String,
        /// The node that was started on it.
        wanted: String,
    },
    /// The directory belongs to a node of another cluster.
    #[error("{} belongs to cluster {found}, but this node belongs to cluster {wanted}: use the name it was \
        created with, or another directory", dir.display())]
    OtherCluster {
        /// The directory.
        dir: PathBuf,
        /// The name of the cluster that is stored in the directory, quoted.
        found: String,
        /// The name that was given, quoted.
        wanted: String,
    },
    /// A recovery was interrupted after making only some of the changes that turn the directory into a new
    /// cluster.
    #[error("a recovery of {} was interrupted: run the same recovery command again", dir.display())]
    Recovering {
        /// The directory.
        dir: PathBuf,
    },
    /// The store is corrupt: it does not contain what was written to it.
    #[error("{} is corrupt ({what}): keep the directory, because it may hold the last copy of some writes. \
        If the cluster is available without this node, move the directory aside, run `raftctl member replace \
        ID`, and start the node again", dir.display())]
    #[doc(alias("corrupt", "corruption"))]
    Damaged {
        /// The directory.
        dir: PathBuf,
        /// What is wrong, and where.
        what: String,
    },
}

impl OpenError {
    pub(crate) fn io(dir: &Path, action: impl Into<String>, source: std::io::Error) -> Self {
        Self::Io { dir: dir.to_owned(), action: action.into(), source }
    }

    pub(crate) fn missing(dir: &Path) -> Self {
        Self::Missing { dir: dir.to_owned() }
    }

    /// Converts an error from opening the log segments.
    pub(crate) fn from_log_error(dir: &Path, error: LogError) -> Self {
        match error {
            LogError::InUse { .. } => {
                Self::InUse { dir: dir.to_owned(), process: openraft_adapters::system::process_id() }
            }
            LogError::Io { action, source } => Self::io(dir, action, source),
            LogError::Damaged(corruption) => Self::damaged(dir, corruption),
            error => Self::damaged(dir, error),
        }
    }

    pub(crate) fn damaged(dir: &Path, what: impl ToString) -> Self {
        Self::Damaged { dir: dir.to_owned(), what: what.to_string() }
    }
}

/// What to do with a directory that has the file `found`, and no marker.
fn advice(found: &str) -> &'static str {
    match found {
        RESTORE => "a restore was interrupted, so run the same restore again",
        _ if belongs_to_store(found) => {
            "if a node has used it, it is corrupt, because the file openraft-store is missing. In that case, \
             keep it and see `raftctl member replace ID`; otherwise use an empty or new directory"
        }
        _ => "use an empty or new directory, or a node's existing one",
    }
}

/// Names the process that has `dir` open.
fn user(process: u32, dir: &Path) -> String {
    match process {
        0 => {
            format!("another process, perhaps in another container (see {}),", dir.join(LOCK_FILE).display())
        }
        id if id == openraft_adapters::system::process_id() => "another node in this process".to_owned(),
        other => format!("another process ({other})"),
    }
}
