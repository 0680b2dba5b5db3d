//! The groups that a partial backup leaves out.

use openraft_client::SlotSet;
use serde::{Deserialize, Serialize};

/// A group that was [left out](crate::RaftNode::backup_leaving_out) of a backup.
// This is a stored format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MissingGroup {
    /// The group's number.
    pub group: u64,
    /// The slots whose writes the backup may lack: those that the group owned, and those that were moving to it. `None`
    /// for a group outside the plan.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub slots: Option<SlotSet>,
}

/// Whether a reader accepts a backup that leaves out groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Completeness {
    Required,
    Optional,
}
