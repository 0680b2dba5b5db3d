//! The error type of this crate.

use std::sync::Arc;
use std::{fmt, io};

use openraft_adapters::system::fs::is_shortage;

/// Why a call failed. After a file error, a store fails every call with that error until it is reopened.
#[derive(Clone, Debug)]
pub struct Error {
    kind: ErrorKind,
    message: Arc<str>,
}

/// The category of an [`Error`], which determines how to recover from it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ErrorKind {
    /// The file is corrupt or unreadable. The data can only be recovered from another copy.
    #[doc(alias("corrupt", "corruption"))]
    Damaged,
    /// The disk or a quota is full, or no file descriptor is left. The store can be reopened, and still has
    /// everything that was synced.
    #[doc(alias("ENOSPC", "disk full"))]
    NoRoom,
    /// Anything else.
    Other,
}

impl Error {
    /// Returns the category of this error.
    pub fn kind(&self) -> ErrorKind {
        self.kind
    }

    pub(crate) fn new(kind: ErrorKind, message: impl fmt::Display) -> Self {
        Self { kind, message: message.to_string().into() }
    }

    pub(crate) fn corrupt(message: impl fmt::Display) -> Self {
        Self::new(ErrorKind::Damaged, message)
    }

    pub(crate) fn other(message: impl fmt::Display) -> Self {
        Self::new(ErrorKind::Other, message)
    }

    pub(crate) fn closed() -> Self {
        Self::other("the tables are closed")
    }

    pub(crate) fn from_io(action: impl fmt::Display, cause: &io::Error) -> Self {
        let kind = if is_shortage(cause) { ErrorKind::NoRoom } else { ErrorKind::Other };
        Self::new(kind, format_args!("{action}: {cause}"))
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Error {}
