//! The rows of the plan, in postcard. Stored data has these forms: a change needs a new version of the cluster.

use openraft_adapters::{PlanEdit, PlanKey, PlanTable, codec};
use openraft_engine::{BasicNode, ClusterId, LogId, StoreId, StoredMembership};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

pub(crate) const LAYOUT: PlanKey = (0, 0);
/// The kinds of rows whose number is that of a node, or of a group.
pub(crate) const NODE: u8 = 1;
pub(crate) const GROUP: u8 = 2;
/// A row in the table of a planned group itself: the plan has committed that the group is complete. It has the number of
/// groups in that plan, or nothing.
pub(crate) const OPEN: PlanKey = (3, 0);
/// The kind of a row whose number is that of a node. While that has groups outside the plan, the row has its store in the
/// group 0, and later `None`: a table never loses its last row. Release 0.3.0 keeps such rows, and does not read them.
pub(crate) const OWN_GROUPS: u8 = 4;
// The kind 5 is `HOLDINGS`.
/// The kinds of rows whose number is that of a group: the id under which it has learned its slots, and its `Pin`.
pub(crate) const RECONCILED: u8 = 6;
pub(crate) const PIN: u8 = 7;
/// While backups write this row, no slots move.
pub(crate) const HOLD: PlanKey = (8, 0);
/// In the plan, the `Settling` of the group with this number. In a group's own table, its leftovers.
pub(crate) const SETTLING: u8 = 9;
// Kind 10 is `REHASH`, and kind 11 is in `copying`.

/// The id of a group that the plan creates has these low bits. So a replica knows without the plan that it must
/// take no data before its group is [`OPEN`].
const ID_MARK: u128 = 0x706c_616e_6e65;
const ID_MARK_MASK: u128 = (1 << 48) - 1;

/// The 16 bits above the mark count the ids that the group has had.
const GENERATION_SHIFT: u32 = 48;

/// How many abandoned ids a row keeps, and how many replaced ones.
const IDS_KEPT: usize = 32;

pub(crate) type Members = StoredMembership<u64, BasicNode>;

/// Of two ids of one planned group in one cluster, the later one has the greater generation.
pub(crate) fn generation(id: ClusterId) -> u16 {
    if is_marked(id) { (id.0 >> GENERATION_SHIFT) as u16 } else { 0 }
}

pub(crate) fn draw() -> Result<u128, String> {
    openraft_adapters::system::random().map(u128::from_le_bytes).map_err(|error| error.to_string())
}

fn with_id(ids: &[ClusterId], id: Option<ClusterId>) -> Vec<ClusterId> {
    let mut ids: Vec<_> = ids.iter().copied().chain(id).collect();
    ids.drain(..ids.len().saturating_sub(IDS_KEPT));
    ids
}

pub(crate) fn is_marked(id: ClusterId) -> bool {
    id.0 & ID_MARK_MASK == ID_MARK
}

pub(crate) fn read<T: DeserializeOwned>(table: &PlanTable, key: PlanKey) -> Option<T> {
    codec::decode_value(&table.get(key)?.value).ok()
}

pub(crate) fn write(table: &PlanTable, key: PlanKey, row: &impl Serialize) -> PlanEdit {
    table.edit(key, Some(codec::encode_value(row)))
}

/// Where a group should stay, and which node should lead it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Pin {
    /// The node that should lead, in the place of the preferred one.
    pub(crate) leader: Option<u64>,
    /// Then only a repair or a drain moves the group.
    pub(crate) is_by_operator: bool,
}

/// The plan's row for a group whose slots are being settled. No move from or to that group begins.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Settling {
    /// Under this id, the group keeps all slots that the plan gives it. Drivers agree on that in the plan, or one could let it
    /// serve a slot that another returns.
    pub(crate) keeps_slots_as: Option<ClusterId>,
    /// The slots that return to this group may have had versions up to this one.
    pub(crate) floor: u64,
}

/// What a node has said of itself, and whether it is drained.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NodeRow {
    /// Its store in the group 0. The row counts only while the cluster has this store.
    pub(crate) store: StoreId,
    /// A recovery asks there, after the cluster has removed the node.
    pub(crate) address: String,
    pub(crate) zone: Option<String>,
    /// False if it was started as a learner.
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

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct GroupRow {
    pub(crate) stage: Stage,
    /// The nodes that should have a replica. The first one creates the group.
    pub(crate) wanted: Vec<u64>,
    /// At most one for each node.
    pub(crate) claims: Vec<Claim>,
    /// The members, as a leader has last reported them.
    pub(crate) seats: Vec<Seat>,
    /// The index of the entry that states them.
    pub(crate) stated: u64,
    /// The ids of earlier attempts to create the group, and of removed groups with its number. They have no data.
    pub(crate) abandoned: Vec<ClusterId>,
    /// The nodes that cannot join the group, because they have a replica with its number that is of no use.
    pub(crate) declined: Vec<u64>,
    /// The ids that recoveries have replaced. Their replicas may have data, and must not run.
    pub(crate) replaced: Vec<ClusterId>,
    pub(crate) recovery: Option<Recovering>,
    /// The cluster that has added the group, or whose operator has let it begin empty. It may create the group.
    pub(crate) emptied_by: Option<ClusterId>,
}

/// The recovery of a group that is under way.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Recovering {
    /// It counts only in this cluster, and not in one that is restored or recovered from it.
    pub(crate) ordered_by: ClusterId,
    pub(crate) may_be_empty: bool,
    /// The stores that have stopped durably, each with the last entry that can be read. [`NAMED`] is among them.
    pub(crate) halted: Vec<(StoreId, Option<LogId<u64>>)>,
    pub(crate) heir: Option<Heir>,
}

/// No replica has this store. Its entry in [`Recovering::halted`] is the last one that the order has named. Release 0.3.0
/// keeps that entry, and does not look at it.
const NAMED: StoreId = StoreId(0);

impl Recovering {
    /// The last entry that a store has reported, if it has.
    pub(crate) fn report_of(&self, store: StoreId) -> Option<Option<LogId<u64>>> {
        self.halted.iter().find(|(halted, _)| *halted == store).map(|(_, last)| *last)
    }

    pub(crate) fn with_report(mut self, store: StoreId, last: Option<LogId<u64>>) -> Self {
        self.halted.retain(|(halted, _)| *halted != store);
        self.halted.push((store, last));
        self
    }

    /// The group must keep all entries up to this one. The operator has accepted the loss of later ones only.
    pub(crate) fn named(&self) -> Option<LogId<u64>> {
        self.report_of(NAMED).flatten()
    }

    pub(crate) fn naming(self, last: Option<LogId<u64>>) -> Self {
        self.with_report(NAMED, last)
    }
}

/// The best survivor, with the ids under which it founds the group again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Heir {
    pub(crate) claim: Claim,
    pub(crate) group_id: ClusterId,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Stage {
    #[default]
    Planned,
    Created(ClusterId),
    /// All wanted nodes have been voters at once. The group may have data, and is never created again.
    Complete(ClusterId),
}

/// A node's record of a replica, which it writes before it creates that.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Claim {
    pub(crate) node: u64,
    /// The store of the node in the group 0. The claim is void while the cluster does not have this store.
    pub(crate) node_store: StoreId,
    pub(crate) store: StoreId,
}

/// A member of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Seat {
    pub(crate) node: u64,
    pub(crate) store: StoreId,
    pub(crate) votes: bool,
}

impl GroupRow {
    pub(crate) fn id(&self) -> Option<ClusterId> {
        match self.stage {
            Stage::Planned => None,
            Stage::Created(id) | Stage::Complete(id) => Some(id),
        }
    }

    /// Its id, and the earlier ones that it still records.
    pub(crate) fn ids(&self) -> impl Iterator<Item = ClusterId> {
        self.abandoned.iter().chain(&self.replaced).copied().chain(self.id())
    }

    /// Only the earlier ones.
    pub(crate) fn obsolete_ids(&self) -> Vec<ClusterId> {
        self.ids().filter(|id| Some(*id) != self.id()).collect()
    }

    pub(crate) fn is_complete(&self) -> bool {
        matches!(self.stage, Stage::Complete(_))
    }

    pub(crate) fn seat(&self, node: u64) -> Option<&Seat> {
        self.seats.iter().find(|seat| seat.node == node)
    }

    pub(crate) fn with_claim(mut self, claim: Claim) -> Self {
        self.claims.retain(|other| other.node != claim.node);
        self.claims.push(claim);
        self
    }

    pub(crate) fn with_declined(&self, node: u64, declines: bool) -> Self {
        let others = self.declined.iter().copied().filter(|other| *other != node);
        Self { declined: others.chain(declines.then_some(node)).collect(), ..self.clone() }
    }

    pub(crate) fn with_members(self, members: &Members) -> Self {
        let membership = &members.membership;
        let seats = membership.nodes().iter().map(|(node, member)| Seat {
            node: *node,
            store: member.store_id,
            votes: membership.is_voter(node),
        });
        Self { seats: seats.collect(), stated: members.log_id.map_or(0, |id| id.index), ..self }
    }

    /// Gives up the attempt to create the group.
    pub(crate) fn begun_anew(&self) -> Self {
        assert!(!self.is_complete(), "a complete group is never created again: {self:?}");
        let Self { wanted, declined, replaced, emptied_by, .. } = self.clone();
        let abandoned = with_id(&self.abandoned, self.id());
        Self { wanted, abandoned, declined, replaced, emptied_by, ..Self::default() }
    }

    pub(crate) fn with_replica_moved(mut self, from: u64, to: u64) -> Self {
        self.wanted.retain(|node| *node != from);
        self.wanted.push(to);
        self
    }

    /// The row of a group that has no slots and no rows, and whose replicas are to be deleted.
    pub(crate) fn removed(&self) -> Self {
        Self {
            abandoned: with_id(&self.abandoned, self.id()),
            replaced: self.replaced.clone(),
            ..Self::default()
        }
    }

    /// The row that lets `cluster` create the group again. A replica that its recovery has kept was never open, and is deleted.
    pub(crate) fn made_anew(&self, cluster: ClusterId) -> Self {
        Self {
            abandoned: with_id(&self.abandoned, Some(cluster)),
            emptied_by: Some(cluster),
            ..self.replaced()
        }
    }

    /// What a recovery keeps of the row: only its ids.
    pub(crate) fn replaced(&self) -> Self {
        Self {
            abandoned: self.abandoned.clone(),
            replaced: with_id(&self.replaced, self.id()),
            ..Self::default()
        }
    }

    /// Gives up an heir that is lost. Its group may have run.
    pub(crate) fn without_heir(mut self) -> Self {
        let heir = self.recovery.as_mut().and_then(|recovery| recovery.heir.take());
        Self { replaced: with_id(&self.replaced, heir.map(|heir| heir.group_id)), ..self }
    }

    /// An id with the mark, and with a greater generation than all that the group has had.
    pub(crate) fn next_id(&self, random: u128) -> ClusterId {
        let earlier = self.ids();
        let next = earlier.map(generation).max().unwrap_or(0).saturating_add(1);
        ClusterId(random << 64 | u128::from(next) << GENERATION_SHIFT | ID_MARK)
    }

    pub(crate) fn recovery_in(&self, cluster: ClusterId) -> Option<&Recovering> {
        self.recovery.as_ref().filter(|recovery| recovery.ordered_by == cluster)
    }
}
