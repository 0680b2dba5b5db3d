//! What a state returns for one step of `raftctl usage`.

use openraft_client::{UsageScan, UsageStep};

pub(crate) struct ScannedStep {
    pub(crate) scan: UsageScan,
    pub(crate) end: UsageStep,
    /// The size of the whole state, if the application reports it.
    pub(crate) bytes: Option<u64>,
    /// What its tables take on disk, if it has any.
    pub(crate) disk_bytes: Option<u64>,
}
