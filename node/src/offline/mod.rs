//! Works on the files of a node that does not run, and on backups.

pub(crate) mod backup;
#[cfg(feature = "sled")]
pub(crate) mod examination;
#[cfg(feature = "sled")]
pub(crate) mod going_back;
#[cfg(feature = "sled")]
pub(crate) mod recovery;
