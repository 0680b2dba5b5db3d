//! `StateError`: why a call of a [`DiskApp`](crate::DiskApp) has failed.

use std::error::Error;
use std::fmt;
use std::io::{self, ErrorKind};

use openraft_tables::{Error as TableError, ErrorKind as TableErrorKind};

type Cause = Box<dyn Error + Send + Sync>;

/// Why a call of a [`DiskApp`](crate::DiskApp) has failed. `?` makes one from any error.
///
/// If the state is [damaged](Self::damaged), the node replaces it with that of another member. If there was
/// [no room](Self::no_room), it opens the database again, applies the log again, and waits for room. After any other
/// error of `open`, `apply` or `sync`, the replica stops and keeps its files. Any other error of a query goes
/// only to its caller.
#[derive(Debug)]
pub struct StateError {
    cause: Cause,
    is_damage: bool,
}

impl StateError {
    /// An error from a text or a boxed error.
    pub fn new(cause: impl Into<Cause>) -> Self {
        let cause = cause.into();
        match cause.downcast_ref().map(TableError::kind) {
            Some(TableErrorKind::Damaged) => Self::damaged(cause),
            Some(TableErrorKind::NoRoom) => Self::no_room(cause),
            _ => Self { cause, is_damage: false },
        }
    }

    /// The files do not contain what was written, for example by a checksum. Do not use this for a full disk or
    /// a missing permission: another state would not help.
    pub fn damaged(cause: impl Into<Cause>) -> Self {
        Self { cause: cause.into(), is_damage: true }
    }

    /// The disk or a quota is full. An [`io::Error`] that says so counts without this, also as the source of another
    /// error. So does every error while the disk is in fact full.
    pub fn no_room(cause: impl Into<Cause>) -> Self {
        Self::new(io::Error::new(ErrorKind::StorageFull, cause))
    }

    /// Whether this says that there was [no room](Self::no_room).
    pub fn is_lack_of_room(&self) -> bool {
        let cause: &(dyn Error + 'static) = &*self.cause;
        let causes = std::iter::successors(Some(cause), |&cause| cause.source());
        let mut kinds = causes.filter_map(|cause| cause.downcast_ref::<io::Error>()).map(io::Error::kind);
        !self.is_damage && kinds.any(|kind| matches!(kind, ErrorKind::StorageFull | ErrorKind::QuotaExceeded))
    }

    /// Whether this was made by [`damaged`](Self::damaged).
    pub fn is_damage(&self) -> bool {
        self.is_damage
    }

    /// An error of the same kind, with the same text.
    pub(crate) fn duplicate(&self) -> Self {
        match self.cause.to_string() {
            text if self.is_lack_of_room() => Self::no_room(text),
            text => Self { cause: text.into(), is_damage: self.is_damage },
        }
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

// With this, the type cannot be an `Error` itself.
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
