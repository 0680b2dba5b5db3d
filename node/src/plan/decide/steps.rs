//! Decides one node's next step for one group. Everything here is a pure function of the plan and the local replica.
//!
//! The reconciler calls [`without_replica`], [`with_replica`] or [`with_unusable_replica`], depending on what the node has.
//! `docs/internals/plan.md` has the full rules. The ones kept here are:
//!
//! - A store id is claimed before its replica is created, and is never used twice.
//! - An incomplete group that loses a replica restarts under a new id. A complete group never does.
//! - A new group becomes complete only once all desired nodes vote, and it has the plan's cluster version.
//! - The leader records its membership in the plan before it changes that membership.

use std::collections::BTreeSet;
use std::sync::Arc;

use openraft_engine::{ClusterId, ClusterVersion, StoreId};

use super::recovery;
use super::recovery::steps::RecoveryStep;
use super::retirement::Retirement;
use crate::plan::stored::rows::{Claim, GroupRow, Members, Stage};
use crate::plan::stored::view::PlanView;

/// The node that decides.
#[derive(Clone, Copy)]
pub(crate) struct Me {
    pub(crate) id: u64,
    /// Its store in group 0.
    pub(crate) store: StoreId,
    pub(crate) cluster_id: ClusterId,
    /// Whether its row in the plan allows it to create replicas.
    pub(crate) is_up: bool,
}

impl Me {
    /// This node's claim for a replica with this `store`.
    pub(crate) fn claim(&self, store: StoreId) -> Claim {
        Claim { node: self.id, node_store: self.store, store }
    }
}

/// A replica that is running on this node.
#[derive(Clone)]
pub(crate) struct Held {
    pub(crate) group_id: Option<ClusterId>,
    pub(crate) store: StoreId,
    /// Empty until the replica has received the log.
    pub(crate) members: Arc<Members>,
    /// Whether `members` is committed, and is not a joint membership.
    pub(crate) are_final: bool,
    pub(crate) leader: Option<u64>,
    /// On the leader: the members that are known not to answer.
    pub(crate) unreachable: Vec<u64>,
    /// Whether it has applied the entry that allows its group to accept data.
    pub(crate) is_open: bool,
    /// Whether its state may have rows of any slot.
    pub(crate) has_slots: bool,
    /// Whether it has waited for the log so long that the nodes it asks for admission may be gone.
    pub(crate) is_overdue: bool,
}

impl Held {
    fn awaits_log(&self) -> bool {
        self.members.membership.is_empty()
    }

    fn has_plan_version(&self) -> bool {
        self.members.membership.version() >= ClusterVersion::PLAN
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(clippy::large_enum_variant)] // A round has few steps, and keeps none.
pub(crate) enum Step {
    /// Write this row to the plan.
    Record(GroupRow),
    /// Claim a store, and then create the group.
    Found,
    /// Claim a store, and then ask these nodes to admit the replica.
    Join(Vec<u64>),
    /// Delete the replica of this abandoned group id.
    DropAbandoned(ClusterId),
    /// Delete the replica, which has not received the log.
    DropEmpty,
    /// The plan no longer lists the replica. Ask its group, and delete it if the group has removed it.
    DropIfRemoved,
    /// Record in the group's own log that it may accept data.
    Open,
    /// Promote one of these desired learners, which would not become voters automatically.
    Promote(BTreeSet<u64>),
    RemoveLearners(BTreeSet<u64>),
    /// Find out which members have caught up, and remove the voters that may then leave.
    Retire(Retirement),
    /// Ask this leader, which may be unable to read the plan, to transfer leadership. A learner first asks to be promoted.
    AskToLead(u64),
    Recover(RecoveryStep),
    /// Check again soon, for example because the membership is changing or the replica is waiting for the log.
    Wait,
}

/// The next step of a node that has no replica of the group.
pub(crate) fn without_replica(view: &PlanView, row: &GroupRow, me: Me) -> Option<Step> {
    if row.declined.contains(&me.id) {
        // The unusable replica is gone, so this node is available again.
        return Some(Step::Record(row.with_declined(me.id, false)));
    }
    if view.claimed(row, me.id).is_some() {
        // One step both claims and creates a replica. So that step has failed, or the replica was lost.
        return Some(Step::Record(without_stale_claim(row, me)));
    }

    let is_wanted = me.is_up && row.wanted.contains(&me.id);
    let is_recovering = row.recovery_in(me.cluster_id).is_some();
    // A group permanently refuses a new replica while an earlier one from the same node is still a member. The
    // leader removes that one first.
    let has_earlier_member = row.seat(me.id).is_some();
    if !is_wanted || is_recovering || has_earlier_member {
        return None;
    }
    // In a recovered cluster, the plan may be older than the group, so a group that seems new may have had data.
    if !row.is_complete() && !view.may_create(row, me.cluster_id) {
        return None;
    }

    match row.stage {
        Stage::Planned if row.wanted.first() == Some(&me.id) => Some(Step::Found),
        Stage::Planned => None,
        Stage::Created(_) | Stage::Complete(_) => {
            // Only the group's current members can admit this node.
            let holders = view.holders(row);
            if holders.is_empty() { None } else { Some(Step::Join(holders)) }
        }
    }
}

/// Gives up a claim that has no replica. The store id is not used again, because that replica may have existed and voted.
fn without_stale_claim(row: &GroupRow, me: Me) -> GroupRow {
    if !row.is_complete() && row.recovery_in(me.cluster_id).is_none() {
        return row.restarted();
    }
    let mut updated = row.clone();
    updated.claims.retain(|claim| claim.node != me.id);
    updated
}

/// The next step of a node whose replica has failed, is quarantined, or belongs to another group with the same number.
///
/// If the group is waiting for this node, the node declines, so that the driver picks another. Only an operator gives up a
/// voter of a complete group.
pub(crate) fn with_unusable_replica(view: &PlanView, row: &GroupRow, me: Me) -> Option<Step> {
    let is_established_voter = row.is_complete() && view.is_in_place(row, me.id);
    let is_awaited = row.wanted.contains(&me.id) && !is_established_voter;
    if !is_awaited || row.declined.contains(&me.id) {
        return None;
    }
    Some(Step::Record(row.with_declined(me.id, true)))
}

/// The next step of a node whose replica is running.
///
/// `held` must have been read before `view` was confirmed. Then `view` has the claim of each member in `held`, unless that
/// claim is void.
pub(crate) fn with_replica(view: &PlanView, row: &GroupRow, me: Me, held: &Held) -> Option<Step> {
    let Some(group_id) = held.group_id else {
        // The application started this join before the plan adopted the group.
        return if row.is_complete() && held.awaits_log() { Some(Step::DropEmpty) } else { None };
    };
    if let Some(step) = recovery::steps::of_running(view, row, me, held) {
        return Some(step);
    }
    if let Some(step) = of_removed_group(view, row, held) {
        return Some(step);
    }
    if row.abandoned.contains(&group_id) && !held.is_open {
        return Some(Step::DropAbandoned(group_id));
    }
    if row.id() == Some(group_id) {
        with_current_id(view, row, me, held)
    } else {
        with_other_id(view, row, me, held)
    }
}

/// The step for a replica of an abandoned id, in a plan whose slots can move. Only such a plan abandons a group that was open,
/// and only once the group is empty.
///
/// A replica that was down while its slots left still has their rows. It is halted and then set aside instead of deleted,
/// because the new owner may have lost those rows since.
pub(crate) fn of_removed_group(view: &PlanView, row: &GroupRow, held: &Held) -> Option<Step> {
    let group_id = held.group_id?;
    if view.layout.moves.is_none() || !row.abandoned.contains(&group_id) {
        return None;
    }
    if held.is_open && held.has_slots {
        Some(Step::Recover(RecoveryStep::Halt(group_id)))
    } else {
        Some(Step::DropAbandoned(group_id))
    }
}

/// The step for a replica whose group id is not the one in the plan.
fn with_other_id(view: &PlanView, row: &GroupRow, me: Me, held: &Held) -> Option<Step> {
    // A restore or full-cluster recovery makes this node the only member of a new cluster, and of each group in its
    // directory. Those groups get the cluster's id, and have to be entered into the plan.
    let is_from_cluster_recovery = held.group_id == Some(me.cluster_id);
    if is_from_cluster_recovery {
        // A replica that is not open has none of the data, and must not pass for the group. Adopted groups are the
        // exception, because they had data before the plan existed.
        let may_have_data = held.is_open || view.layout.is_adopted;
        if may_have_data && view.claimants(row).is_empty() {
            return Some(Step::Record(row_of_recovered_replica(me, held)));
        }
        // It may still have to apply the entry that opens it, unless this cluster has decided to create the group afresh.
        if !held.is_open && row.emptied_by != Some(me.cluster_id) {
            return Some(Step::Wait);
        }
    }
    with_unusable_replica(view, row, me)
}

fn row_of_recovered_replica(me: Me, held: &Held) -> GroupRow {
    let row = GroupRow {
        stage: Stage::Complete(me.cluster_id),
        wanted: vec![me.id],
        claims: vec![me.claim(held.store)],
        ..GroupRow::default()
    };
    row.with_members(&held.members)
}

/// The step for a replica that has the group id in the plan.
fn with_current_id(view: &PlanView, row: &GroupRow, me: Me, held: &Held) -> Option<Step> {
    if row.declined.contains(&me.id) {
        // The replica works, so this node is available again.
        return Some(Step::Record(row.with_declined(me.id, false)));
    }
    let is_wanted = row.wanted.contains(&me.id);
    let is_claimed = view.claimed(row, me.id) == Some(held.store);
    let is_listed_member = row.seat(me.id).is_some_and(|seat| seat.store == held.store);
    let is_leader = held.leader == Some(me.id);

    if held.awaits_log() {
        let was_never_admitted = held.is_overdue && !is_listed_member;
        let gives_up = !is_wanted || !is_claimed || was_never_admitted;
        return Some(if gives_up { Step::DropEmpty } else { Step::Wait });
    }
    if !is_claimed && is_listed_member && is_wanted {
        // The cluster removed this node, and then added it again with the same data.
        return Some(Step::Record(row.clone().with_claim(me.claim(held.store))));
    }
    if !is_claimed && !is_listed_member && !is_leader {
        return Some(Step::DropIfRemoved);
    }
    if is_leader { as_leader(view, row, me, held) } else { as_follower(view, row, me, held) }
}

/// A desired node asks for the leadership if the leader has to leave the group.
fn as_follower(view: &PlanView, row: &GroupRow, me: Me, held: &Held) -> Option<Step> {
    let leader = held.leader?;
    let leader_has_claim = view.claimed(row, leader).is_some();
    let leader_stays = leader_has_claim && row.wanted.contains(&leader);
    if leader_stays || !row.wanted.contains(&me.id) {
        return None;
    }
    // A leader that the cluster has removed promotes nobody and records nothing, so even a learner has to ask.
    let is_orphaned = row.is_complete() && !leader_has_claim && view.claimed(row, me.id) == Some(held.store);
    if view.is_in_place(row, me.id) || is_orphaned { Some(Step::AskToLead(leader)) } else { None }
}

/// The leader opens the group, keeps the row up to date, and changes the membership towards the desired nodes.
fn as_leader(view: &PlanView, row: &GroupRow, me: Me, held: &Held) -> Option<Step> {
    let updated = updated_by_leader(view, row, held);
    // If the plan has a later membership, this leader was deposed and may not know it yet.
    if !held.are_final || updated.stated < row.stated {
        return Some(Step::Wait);
    }
    let must_open = row.is_complete() && !held.is_open;
    // An adopted group may lack the version until its dead members are gone, so the steps below must not wait for this one.
    if must_open && held.has_plan_version() {
        return Some(Step::Open);
    }
    if updated.seats != row.seats || updated.claims != row.claims || updated.stage != row.stage {
        debug_assert!(
            updated.id() == row.id() && (updated.is_complete() || !row.is_complete()),
            "a leader may only complete its group, but {:?} became {:?}",
            row.stage,
            updated.stage
        );
        return Some(Step::Record(updated));
    }

    let unwanted = unwanted_learners(view, &updated);
    if !unwanted.is_empty() {
        return Some(Step::RemoveLearners(unwanted));
    }
    let promotable = learners_to_promote(&updated, held);
    if !promotable.is_empty() {
        return Some(Step::Promote(promotable));
    }
    if let Some(retirement) = possible_retirement(view, &updated, me.id, held) {
        return Some(Step::Retire(retirement));
    }
    if must_open { Some(Step::Wait) } else { None }
}

/// The row with the leader's membership, without void or unneeded claims, and complete if the group has become so.
fn updated_by_leader(view: &PlanView, row: &GroupRow, held: &Held) -> GroupRow {
    let members = held.members.membership.nodes();
    let mut updated = row.clone().with_members(&held.members);
    updated.claims.retain(|claim| {
        let is_needed = row.wanted.contains(&claim.node) || members.contains_key(&claim.node);
        is_needed && view.claimed(row, claim.node).is_some()
    });
    // A group cannot open without the version, and can get it only while all members answer. Until it is complete, it can
    // still restart if one of them dies.
    if let Stage::Created(group_id) = updated.stage
        && held.has_plan_version()
        && updated.wanted.iter().all(|node| view.is_in_place(&updated, *node))
    {
        updated.stage = Stage::Complete(group_id);
    }
    updated
}

/// The learners that are void, or that the plan does not want.
fn unwanted_learners(view: &PlanView, row: &GroupRow) -> BTreeSet<u64> {
    let learners = row.seats.iter().filter(|seat| !seat.votes);
    learners
        .filter(|seat| view.is_void(row, seat) || !row.wanted.contains(&seat.node))
        .map(|seat| seat.node)
        .collect()
}

/// The desired learners that are reachable, and did not join with automatic promotion.
fn learners_to_promote(row: &GroupRow, held: &Held) -> BTreeSet<u64> {
    let members = held.members.membership.nodes();
    let mut learners = BTreeSet::new();
    for &node in &row.wanted {
        let is_learner = row.seat(node).is_some_and(|seat| !seat.votes);
        let needs_promotion = members.get(&node).is_some_and(|member| !member.promote);
        if is_learner && needs_promotion && !held.unreachable.contains(&node) {
            learners.insert(node);
        }
    }
    learners
}

/// The retirement for the leader `me` to attempt. `None` if no voter could be removed even in the best case.
pub(crate) fn possible_retirement(
    view: &PlanView,
    row: &GroupRow,
    me: u64,
    held: &Held,
) -> Option<Retirement> {
    let retirement = Retirement::of(view, row);
    // In the best case, every reachable member catches up, and every void voter other than the leader is silent.
    let removable_at_best = retirement.removable(|node| !held.unreachable.contains(&node), |node| node != me);
    if removable_at_best.is_empty() { None } else { Some(retirement) }
}
