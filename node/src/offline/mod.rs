//! Works on the files of a node or a replica that does not run.

pub(crate) mod examination;
pub(crate) mod going_back;
pub(crate) mod recovery;
