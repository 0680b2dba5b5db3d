//! What an examination finds of one group.

use std::collections::BTreeSet;
use std::ops::Range;

use openraft_engine::{ClusterId, LogId};
use openraft_storage_sled::StateOwner;
use serde::Serialize;

use crate::base::status::MemberStatus;

/// What a node has of one group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct GroupExamination {
    /// The number of the group.
    pub group: u64,
    /// The term of the last vote.
    pub term: u64,
    /// The node for which it voted; `None` if it has never voted.
    pub voted_for: Option<u64>,
    /// The last entry that is no longer in the log, because a snapshot covers it.
    pub purged: Option<LogId<u64>>,
    /// The last entry of the log.
    pub last_log_id: Option<LogId<u64>>,
    /// The last entry that the node knew to be committed. It may be behind.
    pub committed: Option<LogId<u64>>,
    /// How many entries the log has.
    pub entries: u64,
    /// How many of them are writes of the application.
    pub writes: u64,
    /// How many bytes the entries have.
    pub bytes: u64,
    /// The index of the largest entry.
    pub largest_index: Option<u64>,
    /// The size of the largest entry, in bytes.
    pub largest_bytes: u64,
    /// The last entry that the snapshot covers.
    pub snapshot: Option<LogId<u64>>,
    /// The length of the snapshot, in bytes.
    pub snapshot_bytes: u64,
    /// The members, by the last membership in log or snapshot.
    pub members: Vec<MemberStatus>,
    /// What cannot be read, or does not fit its checksum.
    pub damage: Vec<String>,
    /// The random id of the group. Groups with the same number and different ids have nothing in common.
    /// `None` for the group 0, which has the id of the cluster, and for a replica that was not admitted yet.
    pub group_id: Option<String>,
    /// The indexes of the entries that cannot be read, in ascending order.
    pub damaged_entries: Vec<Range<u64>>,
    /// Whether the replica has a snapshot that cannot be read.
    pub snapshot_is_damaged: bool,
    /// Why the replica takes no part in its group, if it does not.
    pub fault: Option<LogFault>,
    /// Whether the node has left the group, or the group has ended. The next start removes what is left of
    /// it.
    pub has_ended: bool,
    /// The state on disk, if the application keeps one. Once it is examined and sound, it counts as the
    /// [`snapshot`](Self::snapshot). Otherwise that is its last checkpoint.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub state: Option<StateExamination>,
    /// What `group_id` shows.
    #[serde(skip)]
    pub(crate) id: Option<ClusterId>,
    /// The first entry of each leader in the log.
    #[serde(skip)]
    pub(crate) leader_starts: Vec<LogId<u64>>,
    /// Whether the state machine has the state up to `purged` in a place of its own.
    #[serde(skip)]
    pub(crate) has_own_snapshot: bool,
    /// The store of the replica, if the directory has a record of the group.
    #[serde(skip)]
    pub(crate) store_id: Option<String>,
    /// The two sets of voters, while the members change.
    #[serde(skip)]
    pub(crate) joint_voters: Vec<BTreeSet<u64>>,
}

/// What a node has of a state on disk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct StateExamination {
    /// The lengths of its files.
    pub bytes: u64,
    /// Whether it was read. Unless it is in [tables](crate::tables), that needs the application: see
    /// [`Examination::read_with`](crate::Examination::read_with).
    pub examined: bool,
    /// The last entry that it has, if it was read and is sound.
    pub applied: Option<LogId<u64>>,
    /// Whether it was read, and a start would use it.
    #[serde(skip)]
    pub(crate) is_used: bool,
    /// Whose it is, or should be.
    #[serde(skip)]
    pub(crate) owner: Option<StateOwner>,
    /// Whether a crash may have come between its installation and its checkpoint.
    #[serde(skip)]
    pub(crate) lacks_checkpoint: bool,
    /// Whether the store has a snapshot with a state in it, and not a checkpoint.
    #[serde(skip)]
    pub(crate) is_stored_whole: bool,
}

/// Why a replica takes no part in its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum LogFault {
    /// A part of the log is lost, perhaps with the last vote.
    LostVote,
    /// The directory has lost writes that it had acknowledged, or is an older copy.
    SetBack,
    /// A leader had other entries in the place of committed ones. This directory may have the true ones.
    Contradicted,
}
