//! `StateError`: why a call to a [`DiskApp`](crate::DiskApp) has failed.
//!
//! An error is corruption, a full disk, or neither, and never both. That decides how the node reacts.

use std::error::Error;
use std::fmt;
use std::io::{self, ErrorKind};

use openraft_adapters::system::fs::is_shortage;
use openraft_tables::{Error as TableError, ErrorKind as TableErrorKind};

type Cause = Box<dyn Error + Send + Sync>;

/// An error from a [`DiskApp`](crate::DiskApp) method. The `?` operator converts any error into one.
///
/// If the state is [corrupt](Self::damaged), the node replaces it with another member's state. If the disk is
/// [out of space](Self::no_room), the node reopens the database, replays the log, and waits for free space.
/// After any other error from `open`, `apply` or `sync`, the replica stops and keeps its files. Any other
/// error from a query is only returned to its caller.
#[derive(Debug)]
pub struct StateError {
    cause: Cause,
    is_damage: bool,
}

impl StateError {
    /// Creates an error from a message or a boxed error.
    pub fn new(cause: impl Into<Cause>) -> Self {
        let cause = cause.into();
        match cause.downcast_ref().map(TableError::kind) {
            Some(TableErrorKind::Damaged) => Self::damaged(cause),
            Some(TableErrorKind::NoRoom) => Self::no_room(cause),
            _ => Self { cause, is_damage: false },
        }
    }

    /// Creates an error that reports corruption: the files do not contain what was written, as a checksum
    /// might show. Do not use this for a full disk or a missing permission, where replacing the state would
    /// not help.
    pub fn damaged(cause: impl Into<Cause>) -> Self {
        Self { cause: cause.into(), is_damage: true }
    }

    /// Creates an error that reports a full disk or an exhausted quota. You do not need this for an
    /// [`io::Error`] of such a kind, even as the source of another error. Any error that occurs while the
    /// disk is actually full is also treated this way.
    pub fn no_room(cause: impl Into<Cause>) -> Self {
        Self::new(io::Error::new(ErrorKind::StorageFull, cause))
    }

    /// Whether this error reports that the disk is [out of space](Self::no_room). Running out of file
    /// descriptors counts too, because the node waits and retries in the same way.
    pub fn is_lack_of_room(&self) -> bool {
        let cause: &(dyn Error + 'static) = &*self.cause;
        let causes = std::iter::successors(Some(cause), |&cause| cause.source());
        !self.is_damage && causes.filter_map(|cause| cause.downcast_ref()).any(is_shortage)
    }

    /// Whether this error reports corruption, as created by [`damaged`](Self::damaged).
    pub fn is_damage(&self) -> bool {
        self.is_damage
    }

    /// A copy with the same kind and text, but without the chain of sources.
    pub(crate) fn duplicate(&self) -> Self {
        let text = self.cause.to_string();
        if self.is_lack_of_room() {
            return Self::no_room(text);
        }
        Self { cause: text.into(), is_damage: self.is_damage }
    }
}

impl fmt::Display for StateError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_damage {
            f.write_str("the state is corrupt: ")?;
        }
        self.cause.fmt(f)
    }
}

// This blanket conversion is why `StateError` cannot implement `Error`: it would overlap with `From<T> for T`.
impl<E: Error + Send + Sync + 'static> From<E> for StateError {
    fn from(cause: E) -> Self {
        Self::new(cause)
    }
}

impl From<StateError> for Cause {
    fn from(error: StateError) -> Self {
        error.to_string().into()
    }
}
