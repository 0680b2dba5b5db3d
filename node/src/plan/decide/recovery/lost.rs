//! The public description of a group that may need recovery.

use std::collections::BTreeMap;

use openraft_client::SlotSet;
use openraft_engine::LogId;
use serde::{Deserialize, Serialize};

/// What remains of a group. Returned by [`RaftNode::recover_groups`](crate::RaftNode::recover_groups).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LostGroup {
    /// The group's number.
    pub group: u64,
    /// Whether the group can be recovered.
    pub state: LostState,
    /// A human-readable explanation of what would be lost, why recovery is refused, or what it is waiting
    /// for.
    pub detail: String,
    /// The cluster members whose replicas the group could continue from, each with the last entry that it
    /// would keep.
    pub survivors: BTreeMap<u64, LogId<u64>>,
    /// Whether recovery is refused while a node is still reading, starting or stopping its replica. The
    /// result may change when the node is done, so try again soon.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_pending: bool,
    /// The slots that may lose writes in the recovery: the group's own, and those being moved to it. Always
    /// empty in a cluster whose slots cannot move.
    #[serde(default, skip_serializing_if = "SlotSet::is_empty")]
    pub slots: SlotSet,
    /// Those of its slots whose rows its best survivor lacks, because they moved to the group later. They return to a
    /// recovered group that still has their rows, or else start empty.
    #[serde(default, skip_serializing_if = "SlotSet::is_empty")]
    pub missing_slots: SlotSet,
    /// The slots of other groups whose rows its best survivor still has. They are used if their owner is recovered
    /// without them, and are set aside if the owner may have lost any.
    #[serde(default, skip_serializing_if = "SlotSet::is_empty")]
    pub leftover_slots: SlotSet,
}

/// Whether a [`LostGroup`] can be recovered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum LostState {
    /// The group has a majority and needs no recovery.
    HasMajority,
    /// The group can be recovered from a surviving replica.
    Recoverable,
    /// None of the group's data remains, so it can only restart empty.
    NothingLeft,
    /// The group is being recovered or created.
    UnderWay,
    /// Recovery is refused until an operator resolves the problem in [`LostGroup::detail`].
    Refused,
}
