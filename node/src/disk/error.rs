//! `StateError`: why a call of a [`DiskApp`](crate::DiskApp) has failed.

use std::error::Error;
use std::fmt;

type Cause = Box<dyn Error + Send + Sync>;

/// Why a call of a [`DiskApp`](crate::DiskApp) has failed. `?` makes one from any error.
///
/// If the state is [damaged](Self::damaged), the node replaces it with that of another member. After any other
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
        Self { cause: cause.into(), is_damage: false }
    }

    /// The files do not contain what was written, for example by a checksum. Do not use this for a full disk or
    /// a missing permission: another state would not help.
    pub fn damaged(cause: impl Into<Cause>) -> Self {
        Self { cause: cause.into(), is_damage: true }
    }

    /// Whether this was made by [`damaged`](Self::damaged).
    pub fn is_damage(&self) -> bool {
        self.is_damage
    }
}

impl fmt::Display for StateError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_damage {
            f.write_str("the state is damaged: ")?;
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
