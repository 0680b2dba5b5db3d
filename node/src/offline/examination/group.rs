//! The report on one group of a stopped node. `reading` and `state` fill it in.
//!
//! The fields that are not public are not serialized either. They are input for planning a recovery.

use std::collections::BTreeSet;
use std::ops::Range;

use openraft_engine::{ClusterId, LogId};
use openraft_storage_sled::StateOwner;
use serde::Serialize;

use super::history::PlanHistory;
use crate::base::status::MemberStatus;
use crate::plan::stored::copies::Copies;

/// What a node's directory holds for one group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct GroupExamination {
    /// The group's number.
    pub group: u64,
    /// The term of the last vote.
    pub term: u64,
    /// The node that this node last voted for. `None` if it has never voted.
    pub voted_for: Option<u64>,
    /// The last entry that was purged from the log because a snapshot covers it.
    pub purged: Option<LogId<u64>>,
    /// The last entry in the log.
    pub last_log_id: Option<LogId<u64>>,
    /// The last entry that the node knew to be committed. The group may have committed more.
    pub committed: Option<LogId<u64>>,
    /// The number of entries in the log.
    pub entries: u64,
    /// How many of the entries are application writes.
    pub writes: u64,
    /// The total size of the entries, in bytes.
    pub bytes: u64,
    /// The index of the largest entry.
    pub largest_index: Option<u64>,
    /// The size of the largest entry, in bytes.
    pub largest_bytes: u64,
    /// The last entry that the snapshot covers.
    pub snapshot: Option<LogId<u64>>,
    /// The size of the snapshot, in bytes.
    pub snapshot_bytes: u64,
    /// The members, according to the latest membership in the log or snapshot.
    pub members: Vec<MemberStatus>,
    /// Descriptions of anything that is unreadable or does not match its checksum.
    pub damage: Vec<String>,
    /// The group's random id. Groups with the same number but different ids are unrelated. `None` for group
    /// 0, which uses the cluster id, and for a replica that has not been admitted yet.
    pub group_id: Option<String>,
    /// The indexes of the entries that cannot be read, in ascending order.
    pub damaged_entries: Vec<Range<u64>>,
    /// Whether the replica has a snapshot that cannot be read.
    pub snapshot_is_damaged: bool,
    /// Why the replica is quarantined, if it is.
    pub fault: Option<LogFault>,
    /// Whether the node has left the group, or the group was destroyed. The node removes what remains of it
    /// at its next start.
    pub has_ended: bool,
    /// The state on disk, if the application keeps one. If it was examined and is intact, it counts as the
    /// [`snapshot`](Self::snapshot). Otherwise `snapshot` refers to its last checkpoint.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub state: Option<StateExamination>,
    /// The id that `group_id` shows as text.
    #[serde(skip)]
    pub(crate) id: Option<ClusterId>,
    /// The first entry of each leader in the log.
    #[serde(skip)]
    pub(crate) leader_starts: Vec<LogId<u64>>,
    /// Whether the state machine stores its own snapshot outside the directory, which covers the entries up to `purged`.
    #[serde(skip)]
    pub(crate) has_own_snapshot: bool,
    /// The replica's store id, if the directory has a record of the group.
    #[serde(skip)]
    pub(crate) store_id: Option<String>,
    /// Both sets of voters if the membership is joint. Otherwise empty.
    #[serde(skip)]
    pub(crate) joint_voters: Vec<BTreeSet<u64>>,
    /// How the plan table changes along the log.
    #[serde(skip)]
    pub(crate) history: PlanHistory,
}

/// What a node's directory holds of a state on disk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct StateExamination {
    /// The total size of the state's files, in bytes.
    pub bytes: u64,
    /// Whether the state was read. Unless it is stored in [tables](crate::tables), only the application can
    /// read it: see [`Examination::read_with`](crate::Examination::read_with).
    pub examined: bool,
    /// The last entry applied to the state, if it was read and is intact.
    pub applied: Option<LogId<u64>>,
    /// Whether the state was read, and a starting node would use it.
    #[serde(skip)]
    pub(crate) is_used: bool,
    /// The owner that the state names, if it is used. Otherwise the replica that should own it.
    #[serde(skip)]
    pub(crate) owner: Option<StateOwner>,
    /// Whether the node may have crashed after installing the state, but before writing its checkpoint.
    #[serde(skip)]
    pub(crate) lacks_checkpoint: bool,
    /// Whether the stored snapshot contains a full state, rather than being a checkpoint.
    #[serde(skip)]
    pub(crate) is_stored_whole: bool,
    /// The slots of which it retains deleted rows, if it is used.
    #[serde(skip)]
    pub(crate) retained: Copies,
}

/// Why a replica is quarantined, so that it neither votes nor acknowledges writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum LogFault {
    /// Part of the log is lost, possibly including the last vote.
    LostVote,
    /// The directory was rolled back: it has lost writes that it had acknowledged, or is an older copy.
    SetBack,
    /// A leader had different entries in place of committed ones. This directory may have the correct ones.
    Contradicted,
}
