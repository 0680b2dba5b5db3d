//! Why a step of the slot driver did not succeed, sorted by what would help: to [`Retry`], to [`Wait`], or to [`GiveUp`].
//!
//! The driver keeps no unfinished step in memory. After an error it pauses, reads the plan and the groups again, and
//! decides afresh. `Retry` and `Wait` therefore get the same pause, and differ in what the next attempt depends on.
//!
//! Operators read these messages: an error that persists is stored in the plan as its obstacle.

use std::collections::BTreeSet;

use openraft_client::SlotSet;
use openraft_engine::ClusterVersion;

use crate::base::sets::named;

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum StepError {
    #[error(transparent)]
    Retry(#[from] Retry),
    #[error(transparent)]
    Wait(#[from] Wait),
    #[error(transparent)]
    GiveUp(#[from] GiveUp),
}

/// A request failed, or the step raced with another change. The next attempt may succeed straight away.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Retry {
    /// A request to a group failed, for this reason. If it was an edit, it may still have taken effect.
    #[error("{0}")]
    RequestFailed(String),
    /// The operating system did not supply a random number.
    #[error("{0}")]
    NoRandomNumber(String),
    #[error("the node has stopped")]
    NodeStopped,
    #[error("this node has no group plan")]
    PlanningDisabled,
    #[error("there is no plan")]
    NoPlan,
    #[error("the plan has changed")]
    PlanChanged,
    #[error("the cluster has changed")]
    ClusterChanged,
    #[error("the group has no id")]
    NoGroupId,
    #[error("group {group} has changed since the plan was read")]
    GroupChanged { group: u64 },
    /// A compare-and-set on the group's owned slots did not leave the expected value.
    #[error("group {group} changed since it was last checked")]
    EditConflict { group: u64 },
    #[error("the slots have grown since they were measured")]
    SlotsGrew,
    #[error("node {node} is nearly full, and must first write its recent changes to disk")]
    TargetIsFlushing { node: u64 },
}

/// The step cannot succeed until something else has happened in the cluster, possibly with an operator's help.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Wait {
    // Cluster versions and key checks.
    #[error("the cluster version is not committed yet")]
    ClusterVersionNotCommitted,
    #[error("group {group} has not reached cluster version {version} yet")]
    GroupVersion { group: u64, version: ClusterVersion },
    #[error(
        "group {group} has not reached application version {needed} yet: all its replicas must be running, and the \
         cluster version must be raised"
    )]
    AppVersion { group: u64, needed: u16 },
    #[error("the application on {} does not define keys", named("node", .nodes))]
    NodesWithoutKeys { nodes: BTreeSet<u64> },
    #[error("key checks are not enabled yet in {}", named("group", .groups))]
    KeyChecksDisabled { groups: BTreeSet<u64> },

    // Nodes and groups that do not respond.
    #[error("{} must respond first", named("node", .nodes))]
    SilentNodes { nodes: BTreeSet<u64> },
    #[error("the application creates its own groups, so {} must respond first", named("node", .nodes))]
    SilentNodesMayHaveGroups { nodes: BTreeSet<u64> },
    #[error(
        "{} must respond first; `raftctl groups` shows what is wrong, and `raftctl discard GROUP --node ID` drops a corrupt replica",
        named("group", .groups)
    )]
    SilentGroups { groups: BTreeSet<u64> },

    // Capacity and redundancy.
    /// An early copy that meets this error is cancelled, because it is filling that disk.
    #[error(
        "node {node} has no space for more data in group {group}: the move needs about {} MiB, and {} MiB are available. \
         Free some space on its disk",
        .needed_bytes.div_ceil(1 << 20), .spare_bytes >> 20
    )]
    NoSpace { node: u64, group: u64, needed_bytes: u64, spare_bytes: u64 },
    #[error("the state of group {group} would exceed its limit: delete data, or raise the limit")]
    StateLimit { group: u64 },
    #[error(transparent)]
    Voters(VoterShortage),
    #[error("group {group} keeps its old copy of slots {slots} for now: {shortage}")]
    VotersBeforeDeletion { group: u64, slots: SlotSet, shortage: VoterShortage },
    #[error("the rows of slots {slots} must be set aside before they are deleted: {cause}")]
    RowsNotSetAside { slots: SlotSet, cause: String },
    #[error("group {group} has no slots but still has rows, so it cannot be removed")]
    GroupNotEmpty { group: u64 },

    // New and recovered groups.
    /// The group has no owned slots that fit the plan, or the plan that this node has read is stale.
    #[error("group {group} does not know its slots yet")]
    SlotsUnknown { group: u64 },
    /// The plan says so.
    #[error("group {group} is being created or recovered")]
    GroupNotReconciled { group: u64 },
    #[error(
        "group {group} may still have old rows from a recovery. It keeps them until their owner serves again, \
         and it has the disk space to set them aside"
    )]
    GroupSettling { group: u64 },
    #[error("{} may have newer rows of slots {slots} than group {group}", named("group", .awaited))]
    NewerRowsPossible { awaited: BTreeSet<u64>, slots: SlotSet, group: u64 },
    #[error("group {group} is receiving slots")]
    GroupReceiving { group: u64 },
    #[error("group {group} keeps old rows of slots {slots} until their owner serves them")]
    OwnerNotServing { group: u64, slots: SlotSet },
}

/// Why a group cannot take over rows without leaving them with fewer copies.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum VoterShortage {
    #[error(
        "group {group} has only {counted} of the {needed} voters that it needs: add nodes, or free some \
         disk space on them"
    )]
    TooFew { group: u64, counted: usize, needed: usize },
    #[error(
        "group {group} needs {needed} voters that have caught up, and is waiting for {}",
        named("node", .lagging)
    )]
    Lagging { group: u64, needed: usize, lagging: BTreeSet<u64> },
}

/// Waiting does not help. The resize or split is abandoned, unless other slots can move instead.
///
/// That is only possible until the plan has recorded the move. From then on the source may be frozen, so every error is
/// retried.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum GiveUp {
    /// The source reports this reason why its rows cannot move, such as a table that is not slotted.
    #[error("{0}")]
    RowsCannotMove(String),
    #[error(
        "group {to} has rows in slots {slots}, which belong to group {from}: they were written before key \
         checks were enabled"
    )]
    TargetHasRows { from: u64, to: u64, slots: SlotSet },
    #[error("a row, or what one command has written, exceeds 40 MiB and cannot be copied")]
    RowTooLarge,
    #[error("slots {slots} are written faster than they can be copied: try again when they are less busy")]
    WritesOutrunCopy { slots: SlotSet },
    /// The first slot is too large to move without an early copy.
    #[error("a slot is too large to move")]
    SlotTooLarge,
}
