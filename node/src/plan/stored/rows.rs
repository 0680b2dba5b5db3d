//! The keys of the plan's rows, and the rows that describe nodes and groups.
//!
//! The methods here only compute a new row, which takes effect through a compare-and-set edit. They keep these invariants:
//!
//! - Only an incomplete group can abandon its creation and start again.
//! - A node has at most one claim in a group, and a store has at most one report in a recovery.
//! - A group's new id has a higher generation than every id that its row records.
//!
//! Changing a serialized type in this module needs a new cluster version.

use openraft_adapters::{PlanEdit, PlanKey, PlanTable, codec};
use openraft_engine::{BasicNode, ClusterId, LogId, StoreId, StoredMembership};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

// A row's key is a kind and a number. The `u8` constants are kinds with one row per node or per group. Rows are in group
// 0's table unless stated otherwise. Some kinds are defined elsewhere: 5 is `OWNED_SLOTS`, 10 is `REHASH`, 11 is in
// `copying`, and 12 and 13 are in `safeguards::failed_commands`.

/// The [`Layout`](super::layout::Layout). The plan exists once this row does.
pub(crate) const LAYOUT: PlanKey = (0, 0);
/// Per node: its [`NodeRow`].
pub(crate) const NODE: u8 = 1;
/// Per group: its [`GroupRow`].
pub(crate) const GROUP: u8 = 2;
/// In a planned group's own table: the plan has committed that the group is complete, so it may accept data. The value is
/// the number of groups that the plan started with, or empty.
pub(crate) const OPEN: PlanKey = (3, 0);
/// Per node: its store in group 0 while it has groups outside the plan. Afterwards the row is set to `None` rather than
/// deleted, because a table must never lose its last row. Release 0.3.0 keeps these rows but does not read them.
pub(crate) const OWN_GROUPS: u8 = 4;
/// Per group: the id under which it learned its slots.
pub(crate) const RECONCILED: u8 = 6;
/// Per group: its [`Pin`].
pub(crate) const PIN: u8 = 7;
/// No move starts while a backup keeps rewriting this row.
pub(crate) const HOLD: PlanKey = (8, 0);
/// Per group: its [`Settling`]. A planned group's own table uses the same kind for its leftovers.
pub(crate) const SETTLING: u8 = 9;

// The id of a group that the plan creates consists of 64 random bits, a 16-bit generation and a 48-bit mark, from high
// to low.

/// The mark tells a replica, even without the plan, that it must not accept data until its group is [`OPEN`].
const ID_MARK: u128 = 0x706c_616e_6e65;
const ID_MARK_MASK: u128 = (1 << GENERATION_SHIFT) - 1;
const GENERATION_SHIFT: u32 = 48;
const RANDOM_SHIFT: u32 = 64;

/// A group's row keeps at most this many abandoned ids, and as many replaced ones.
const FORMER_IDS_MAX: usize = 32;

pub(crate) type Members = StoredMembership<u64, BasicNode>;

/// Whether the plan created this group id.
pub(crate) fn is_marked(id: ClusterId) -> bool {
    id.0 & ID_MARK_MASK == ID_MARK
}

/// Counts the ids that a planned group has had: within one cluster, a later id has a higher generation. It is 0 for an id
/// that the plan did not create.
pub(crate) fn generation(id: ClusterId) -> u16 {
    if is_marked(id) { (id.0 >> GENERATION_SHIFT) as u16 } else { 0 }
}

/// Draws a random number for a new id.
pub(crate) fn draw() -> Result<u128, String> {
    openraft_adapters::system::random().map(u128::from_le_bytes).map_err(|error| error.to_string())
}

/// Appends `id` to a list of former ids, and drops the oldest ones beyond [`FORMER_IDS_MAX`].
fn with_former_id(former_ids: &[ClusterId], id: Option<ClusterId>) -> Vec<ClusterId> {
    let mut ids = former_ids.to_vec();
    ids.extend(id);
    let excess = ids.len().saturating_sub(FORMER_IDS_MAX);
    ids.drain(..excess);
    ids
}

/// Decodes a row. Returns `None` if it is missing or cannot be decoded.
pub(crate) fn read<T: DeserializeOwned>(table: &PlanTable, key: PlanKey) -> Option<T> {
    let row = table.get(key)?;
    codec::decode_value(&row.value).ok()
}

/// The edit that writes `row`, provided that the stored row is still the one in `table`.
pub(crate) fn write(table: &PlanTable, key: PlanKey, row: &impl Serialize) -> PlanEdit {
    table.edit(key, Some(codec::encode_value(row)))
}

/// Overrides the default placement of a group and its leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Pin {
    /// The node that should lead, instead of the default preferred leader.
    pub(crate) leader: Option<u64>,
    /// Whether an operator pinned the group. If so, only a repair or a drain moves it.
    pub(crate) is_by_operator: bool,
}

/// The plan's row for a group whose slots are being settled after a recovery. While it exists, no move to or from that
/// group starts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Settling {
    /// Under this id, the group keeps all slots that the plan assigns to it. The decision is recorded in the plan, because
    /// otherwise one driver could let the group serve a slot while another returns that slot to its former owner.
    pub(crate) keeps_slots_as: Option<ClusterId>,
    /// The highest version that the slots which return to this group may have had.
    pub(crate) floor: u64,
}

/// What a node has reported about itself, and whether it is being drained.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NodeRow {
    /// The node's store in group 0. The row is valid only while this store is a member of the cluster.
    pub(crate) store: StoreId,
    /// Lets a recovery contact the node after the cluster has removed it.
    pub(crate) address: String,
    pub(crate) zone: Option<String>,
    /// False if the node was started as a learner.
    pub(crate) may_vote: bool,
    pub(crate) state: NodeState,
}

/// Whether a node accepts replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum NodeState {
    /// The node receives its share of the replicas.
    Up,
    /// The node's replicas are being moved to other nodes.
    Draining,
    /// The node has confirmed that it holds no replicas and will create none. It may be switched off.
    Drained,
}

/// The desired and the reported state of a planned group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct GroupRow {
    pub(crate) stage: Stage,
    /// The nodes that should have a replica. The first one creates the group.
    pub(crate) wanted: Vec<u64>,
    /// The replicas that nodes have created or are about to create, at most one per node.
    pub(crate) claims: Vec<Claim>,
    /// The members, as last reported by a leader of the group.
    pub(crate) seats: Vec<Seat>,
    /// The log index of the membership entry that `seats` was taken from.
    pub(crate) stated: u64,
    /// The ids of earlier attempts to create the group, and of removed groups with the same number. These groups have no
    /// data.
    pub(crate) abandoned: Vec<ClusterId>,
    /// The nodes that cannot join the group, because they already have an unusable replica with its number.
    pub(crate) declined: Vec<u64>,
    /// The ids that recoveries have replaced. Their replicas may have data, and must not run.
    pub(crate) replaced: Vec<ClusterId>,
    /// May be left over from another cluster: see [`recovery_in`](Self::recovery_in).
    pub(crate) recovery: Option<Recovering>,
    /// The cluster that added the group, or whose operator allowed it to restart empty. That cluster may create the group.
    pub(crate) emptied_by: Option<ClusterId>,
}

/// How far the creation of a group has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Stage {
    /// The group has no id and no replica yet.
    #[default]
    Planned,
    /// The first node has chosen this id. The group accepts no data yet, so it can still restart under another id.
    Created(ClusterId),
    /// All wanted nodes have been voters at the same time. The group may have data, so only a recovery can restart it.
    Complete(ClusterId),
}

/// A node's record of a replica. The node writes it to the plan before it creates the replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Claim {
    pub(crate) node: u64,
    /// The node's store in group 0. The claim is void while that store is not a member of the cluster.
    pub(crate) node_store: StoreId,
    /// The replica's store.
    pub(crate) store: StoreId,
}

/// A member of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Seat {
    pub(crate) node: u64,
    pub(crate) store: StoreId,
    /// False for a learner.
    pub(crate) votes: bool,
}

impl GroupRow {
    /// The group's current id. `None` until it has been created.
    pub(crate) fn id(&self) -> Option<ClusterId> {
        match self.stage {
            Stage::Planned => None,
            Stage::Created(id) | Stage::Complete(id) => Some(id),
        }
    }

    /// The former ids that the row still records, followed by the current one.
    pub(crate) fn ids(&self) -> impl Iterator<Item = ClusterId> {
        self.abandoned.iter().chain(&self.replaced).copied().chain(self.id())
    }

    /// Like [`ids`](Self::ids), without the current one.
    pub(crate) fn obsolete_ids(&self) -> Vec<ClusterId> {
        self.ids().filter(|id| Some(*id) != self.id()).collect()
    }

    /// A new marked id, with a higher generation than any that the row records. Uses the low 64 bits of `random`.
    pub(crate) fn next_id(&self, random: u128) -> ClusterId {
        let earlier = self.ids();
        let next_generation = earlier.map(generation).max().unwrap_or(0).saturating_add(1);
        let id =
            ClusterId(random << RANDOM_SHIFT | u128::from(next_generation) << GENERATION_SHIFT | ID_MARK);
        debug_assert!(is_marked(id), "{id:?} has lost its mark");
        debug_assert_eq!(generation(id), next_generation, "{id:?} has the wrong generation");
        id
    }

    pub(crate) fn is_complete(&self) -> bool {
        matches!(self.stage, Stage::Complete(_))
    }

    pub(crate) fn seat(&self, node: u64) -> Option<&Seat> {
        self.seats.iter().find(|seat| seat.node == node)
    }

    /// The recovery in progress, if it was requested in `cluster`.
    pub(crate) fn recovery_in(&self, cluster: ClusterId) -> Option<&Recovering> {
        self.recovery.as_ref().filter(|recovery| recovery.ordered_by == cluster)
    }

    /// Adds `claim`, replacing any earlier claim of the same node.
    pub(crate) fn with_claim(mut self, claim: Claim) -> Self {
        self.claims.retain(|other| other.node != claim.node);
        self.claims.push(claim);
        self
    }

    /// Records whether an unusable replica keeps `node` from joining the group.
    pub(crate) fn with_declined(&self, node: u64, declines: bool) -> Self {
        let mut row = self.clone();
        row.declined.retain(|other| *other != node);
        if declines {
            row.declined.push(node);
        }
        row
    }

    /// Records the group's membership.
    pub(crate) fn with_members(mut self, members: &Members) -> Self {
        let membership = &members.membership;
        self.seats.clear();
        for (&node, member) in membership.nodes() {
            self.seats.push(Seat { node, store: member.store_id, votes: membership.is_voter(&node) });
        }
        self.stated = members.log_id.map_or(0, |log_id| log_id.index);
        self
    }

    /// Makes the plan want a replica on node `to` instead of node `from`.
    pub(crate) fn with_replica_moved(mut self, from: u64, to: u64) -> Self {
        self.wanted.retain(|node| *node != from);
        self.wanted.push(to);
        self
    }

    /// Abandons the attempt to create the group, so that it restarts under a new id.
    ///
    /// # Panics
    /// If the group is complete. It may have data, and the replicas of an abandoned id are deleted.
    pub(crate) fn restarted(&self) -> Self {
        assert!(!self.is_complete(), "a complete group is never created again: {self:?}");
        Self {
            wanted: self.wanted.clone(),
            abandoned: with_former_id(&self.abandoned, self.id()),
            declined: self.declined.clone(),
            replaced: self.replaced.clone(),
            emptied_by: self.emptied_by,
            ..Self::default()
        }
    }

    /// The row of a removed group, which has no slots and no rows. Abandoning its id makes the nodes delete its replicas.
    pub(crate) fn removed(&self) -> Self {
        Self {
            abandoned: with_former_id(&self.abandoned, self.id()),
            replaced: self.replaced.clone(),
            ..Self::default()
        }
    }

    /// The row that a recovery starts from. It keeps only the group's ids, and marks the current one as replaced.
    pub(crate) fn replaced(&self) -> Self {
        Self {
            abandoned: self.abandoned.clone(),
            replaced: with_former_id(&self.replaced, self.id()),
            ..Self::default()
        }
    }

    /// The row that lets a restored or recovered `cluster` create the group again, empty.
    ///
    /// Any replica that the cluster's recovery kept has the cluster's id, and was never open. Abandoning that id deletes it.
    pub(crate) fn recreated_in(&self, cluster: ClusterId) -> Self {
        Self {
            abandoned: with_former_id(&self.abandoned, Some(cluster)),
            emptied_by: Some(cluster),
            ..self.replaced()
        }
    }

    /// Gives up on the recovery source, so that another can be chosen. It may already have started the new group, so that
    /// group's id is marked as replaced.
    pub(crate) fn without_source(mut self) -> Self {
        let source = self.recovery.as_mut().and_then(|recovery| recovery.source.take());
        self.replaced = with_former_id(&self.replaced, source.map(|source| source.group_id));
        self
    }
}

/// A recovery of a group that is in progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Recovering {
    /// The cluster in which the recovery was requested. It does not continue in a cluster that is restored or recovered
    /// from that one.
    pub(crate) ordered_by: ClusterId,
    /// Whether the operator has allowed the group to restart empty if no data survives.
    pub(crate) may_be_empty: bool,
    /// The stores that have durably halted, each with its last readable entry. Also holds the entry of [`REQUEST_STORE`].
    pub(crate) halted: Vec<(StoreId, Option<LogId<u64>>)>,
    /// The recovery source, once it has been chosen.
    #[serde(rename = "heir")]
    pub(crate) source: Option<RecoverySource>,
}

/// A store id that no replica has. Its entry in [`Recovering::halted`] holds the last log id that the operator's request
/// named. Release 0.3.0 keeps that entry but ignores it.
const REQUEST_STORE: StoreId = StoreId(0);

impl Recovering {
    /// The last readable entry that `store` has reported: `None` if it has not reported yet, and `Some(None)` if it has no
    /// readable entry.
    pub(crate) fn report_of(&self, store: StoreId) -> Option<Option<LogId<u64>>> {
        let (_, last) = self.halted.iter().find(|(halted, _)| *halted == store)?;
        Some(*last)
    }

    /// Records the last readable entry of `store`, replacing any earlier report.
    pub(crate) fn with_report(mut self, store: StoreId, last: Option<LogId<u64>>) -> Self {
        self.halted.retain(|(halted, _)| *halted != store);
        self.halted.push((store, last));
        self
    }

    /// The last entry that the recovered group must keep. The operator has accepted the loss of later entries only.
    pub(crate) fn named(&self) -> Option<LogId<u64>> {
        self.report_of(REQUEST_STORE).flatten()
    }

    /// Sets the entry that [`named`](Self::named) returns.
    pub(crate) fn naming(self, last: Option<LogId<u64>>) -> Self {
        self.with_report(REQUEST_STORE, last)
    }
}

/// The recovery source: the best survivor, with the new store and group ids under which it recreates the group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RecoverySource {
    pub(crate) claim: Claim,
    pub(crate) group_id: ClusterId,
}
