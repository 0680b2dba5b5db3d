//! Decides a node's next step in the recovery of a group. Everything here is a pure function of the plan and the local replica.
//!
//! 1. Every survivor halts its replica, and reports the last entry that it can read.
//! 2. The most advanced survivor records itself as the recovery source, and recreates the group under a new id.
//! 3. The source publishes the new id, which ends the recovery.
//! 4. The other survivors set their data aside.
//!
//! Invariants:
//!
//! - No source is chosen until every node with a valid claim has reported.
//! - No source is chosen that has less than the operator accepted. That takes a new request.
//! - A group restarts empty only with the operator's permission, which newly found corruption revokes.

use openraft_engine::{ClusterId, LogId, StoreId};
use openraft_multi::HaltedReplica;

use super::ranking::{self, Candidate};
use crate::plan::decide::steps::{self, Held, Me, Step};
use crate::plan::stored::rows::{GroupRow, NodeState, Recovering, RecoverySource, Stage};
use crate::plan::stored::view::PlanView;

/// With this many voters, a recovered group no longer needs the replaced replicas as a fallback.
const SAFE_VOTER_COUNT: u8 = 2;

/// A local replica that has stopped permanently.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Halted {
    pub(crate) group_id: ClusterId,
    pub(crate) store: StoreId,
    /// Whether its log and state have been read since the node started. Until then, `last` and `reaches` are unknown.
    pub(crate) is_read: bool,
    /// The last entry up to which everything is readable.
    pub(crate) last: Option<LogId<u64>>,
    /// Its last entry, readable or not. This differs from `last` if the replica is corrupt.
    pub(crate) reaches: Option<LogId<u64>>,
}

impl From<HaltedReplica<LogId<u64>>> for Halted {
    fn from(replica: HaltedReplica<LogId<u64>>) -> Self {
        Self {
            group_id: replica.group_id,
            store: replica.store_id,
            is_read: replica.is_read,
            last: replica.last_log_id,
            reaches: replica.reaches,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum RecoveryStep {
    /// Halt the replica with this group id, and read it. If it is already halted, only read it.
    Halt(ClusterId),
    /// Record this node as the recovery source, with new ids: see [`inherited`].
    Inherit,
    /// Recreate the group from the `halted` replica, under the ids in `source`.
    Refound { halted: Halted, source: RecoverySource },
    /// Move the data of a replaced replica into a subdirectory.
    SetAside,
}

/// Which survivor becomes the recovery source, according to the reports so far.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum SourceChoice {
    /// These nodes have not reported yet, and any of them may be the most advanced.
    WaitingFor(Vec<u64>),
    /// This node has the highest last log id.
    Best(u64),
    /// The most advanced node has less than the operator accepted. Only a new request continues from it.
    LessThanAccepted { node: u64, last: LogId<u64>, accepted: LogId<u64> },
    /// No survivor has a readable entry.
    NoData,
}

pub(crate) fn choose_source(view: &PlanView, row: &GroupRow, recovery: &Recovering) -> SourceChoice {
    let mut unreported = Vec::new();
    let mut candidates = Vec::new();
    for (node, store) in view.claimants(row) {
        match recovery.report_of(store) {
            None => unreported.push(node),
            Some(Some(last)) => candidates.push((node, Candidate::up_to(last))),
            // The replica has halted, but nothing in it is usable.
            Some(None) => {}
        }
    }
    if !unreported.is_empty() {
        return SourceChoice::WaitingFor(unreported);
    }
    let Some((node, last)) = ranking::best(candidates) else {
        return SourceChoice::NoData;
    };
    match recovery.named() {
        Some(accepted) if last < accepted => SourceChoice::LessThanAccepted { node, last, accepted },
        _ => SourceChoice::Best(node),
    }
}

/// The last readable entry that `node` has reported for its claimed replica, if any.
pub(super) fn reported_by(
    view: &PlanView,
    row: &GroupRow,
    recovery: &Recovering,
    node: u64,
) -> Option<LogId<u64>> {
    let store = view.claimed(row, node)?;
    recovery.report_of(store).flatten()
}

/// The survivors that have reported more than the recovery source. A survivor can correct its report after the choice.
pub(super) fn ahead_of_source(view: &PlanView, row: &GroupRow, recovery: &Recovering) -> Vec<u64> {
    let source_last = recovery.source.and_then(|source| reported_by(view, row, recovery, source.claim.node));
    let survivors = view.claimants(row).into_iter().map(|(node, _)| node);
    survivors.filter(|node| reported_by(view, row, recovery, *node) > source_last).collect()
}

/// The next step of a node whose replica is running. `None` if no recovery concerns the replica.
pub(crate) fn of_running(view: &PlanView, row: &GroupRow, me: Me, held: &Held) -> Option<Step> {
    let group_id = held.group_id?;
    let recovery = row.recovery_in(me.cluster_id);
    let is_being_replaced = recovery.is_some() && row.id() == Some(group_id);
    if is_being_replaced || row.replaced.contains(&group_id) {
        return Some(Step::Recover(RecoveryStep::Halt(group_id)));
    }

    let recovery = recovery?;
    let this_replica = RecoverySource { claim: me.claim(held.store), group_id };
    if recovery.source != Some(this_replica) {
        return Some(Step::Wait);
    }
    Some(of_running_source(view, row, recovery, this_replica, held))
}

/// The next step of the recovery source, once it has recreated the group: publish the new id, if the group may serve.
fn of_running_source(
    view: &PlanView,
    row: &GroupRow,
    recovery: &Recovering,
    source: RecoverySource,
    held: &Held,
) -> Step {
    // Release 0.3.0 records a request with `--empty` even if a survivor has reported more than the source. Revoke it.
    if recovery.may_be_empty && !ahead_of_source(view, row, recovery).is_empty() {
        let revoked = Recovering { may_be_empty: false, ..recovery.clone() };
        return Step::Record(GroupRow { recovery: Some(revoked), ..row.clone() });
    }

    // A group accepts data only once it is open, so a replica that never becomes open has none. Adopted groups are the
    // exception, because they had data before the plan existed.
    let may_serve = held.is_open || view.layout.is_adopted || recovery.may_be_empty;
    let has_valid_claim = view.claimed(row, source.claim.node).is_some();
    if !may_serve || !has_valid_claim {
        return Step::Wait;
    }
    let recovered = GroupRow {
        stage: Stage::Complete(source.group_id),
        wanted: vec![source.claim.node],
        claims: vec![source.claim],
        ..row.replaced()
    };
    debug_assert!(
        row.id().is_none_or(|old_id| recovered.replaced.contains(&old_id)),
        "the old id must be recorded as replaced, or its replicas could run again: {row:?} became {recovered:?}"
    );
    Step::Record(recovered.with_members(&held.members))
}

/// The next step of a node whose replica is halted.
pub(crate) fn of_halted(view: &PlanView, row: &GroupRow, me: Me, halted: &Halted) -> Option<Step> {
    if row.replaced.contains(&halted.group_id) {
        return of_replaced(view, row, me, halted);
    }
    match row.recovery_in(me.cluster_id) {
        Some(recovery) if row.id() == Some(halted.group_id) => of_survivor(view, row, recovery, me, halted),
        _ => steps::with_unusable_replica(view, row, me),
    }
}

/// The next step of a node that has a halted replica of the group under recovery.
fn of_survivor(
    view: &PlanView,
    row: &GroupRow,
    recovery: &Recovering,
    me: Me,
    halted: &Halted,
) -> Option<Step> {
    if view.claimed(row, me.id) != Some(halted.store) {
        // The request did not count this replica, or a node of release 0.3.0 has dropped its claim. It may be the most
        // advanced, so it enters the choice unless that has been made.
        if recovery.source.is_some() {
            return None;
        }
        return Some(Step::Record(row.clone().with_claim(me.claim(halted.store))));
    }
    if !halted.is_read {
        return Some(Step::Recover(RecoveryStep::Halt(halted.group_id)));
    }
    if must_report(recovery, me, halted) {
        return Some(Step::Record(row_with_report(row, recovery, me, halted)));
    }

    match recovery.source {
        Some(source) if source.claim.node == me.id => {
            Some(Step::Recover(RecoveryStep::Refound { halted: *halted, source }))
        }
        None if choose_source(view, row, recovery) == SourceChoice::Best(me.id) => {
            Some(Step::Recover(RecoveryStep::Inherit))
        }
        _ => None,
    }
}

fn is_source(recovery: &Recovering, node: u64) -> bool {
    recovery.source.is_some_and(|source| source.claim.node == node)
}

/// Whether this node's report is missing or outdated. After a restart, a replica may read more or less than before.
fn must_report(recovery: &Recovering, me: Me, halted: &Halted) -> bool {
    let Some(reported) = recovery.report_of(halted.store) else {
        return true;
    };
    if is_source(recovery, me.id) {
        // The source appends an entry when it recreates the group, so a longer log is expected.
        halted.last < reported
    } else {
        halted.last != reported
    }
}

/// The row with this node's current report. If this node is the recovery source, it steps down, and the choice is repeated.
fn row_with_report(row: &GroupRow, recovery: &Recovering, me: Me, halted: &Halted) -> GroupRow {
    let mut updated = recovery.clone().with_report(halted.store, halted.last);
    if halted.last != halted.reaches {
        // The operator did not know of this corruption when allowing the group to restart empty.
        updated.may_be_empty = false;
    }
    if updated.named().is_none() && halted.last < halted.reaches {
        // A request from release 0.3.0 names no entry, and does not accept a truncation. So require the whole log.
        updated = updated.naming(halted.reaches);
    }

    let updated_row = GroupRow { recovery: Some(updated), ..row.clone() };
    if is_source(recovery, me.id) { updated_row.without_source() } else { updated_row }
}

/// The next step of a node whose halted replica has an id that a recovery has replaced.
fn of_replaced(view: &PlanView, row: &GroupRow, me: Me, halted: &Halted) -> Option<Step> {
    // This node cannot join the new group while it has the old replica, so the driver should pick another node.
    if let Some(decline) = steps::with_unusable_replica(view, row, me) {
        return Some(decline);
    }
    if !must_keep_as_fallback(view, row, me) {
        return Some(Step::Recover(RecoveryStep::SetAside));
    }
    if !halted.is_read {
        return Some(Step::Recover(RecoveryStep::Halt(halted.group_id)));
    }
    None
}

/// Whether this node keeps its replaced replica, because the new group has too few voters and may need another recovery.
fn must_keep_as_fallback(view: &PlanView, row: &GroupRow, me: Me) -> bool {
    let voters = row.wanted.iter().filter(|node| view.is_in_place(row, **node)).count();
    let enough_voters = usize::from(view.layout.replicas.min(SAFE_VOTER_COUNT));
    if !me.is_up || !row.is_complete() || voters >= enough_voters {
        return false;
    }
    if voters == 0 {
        // There is no group to join, so nothing is gained by giving up the replica.
        return true;
    }
    // If only this node can become the second voter, its old replica has to make way.
    view.node_ids().any(|node| node != me.id && could_become_voter(view, row, node))
}

fn could_become_voter(view: &PlanView, row: &GroupRow, node: u64) -> bool {
    view.state_of(node) == Some(NodeState::Up)
        && !row.declined.contains(&node)
        && !view.is_in_place(row, node)
}

/// The row after [`RecoveryStep::Inherit`]. The new store id and group id are made from the two random numbers.
pub(crate) fn inherited(mut row: GroupRow, me: Me, store_random: u128, group_random: u128) -> GroupRow {
    let source =
        RecoverySource { claim: me.claim(StoreId(store_random)), group_id: row.next_id(group_random) };
    let recovery = row.recovery.as_mut().expect("this step is taken only in a recovery");
    debug_assert!(
        recovery.source.is_none(),
        "{source:?} would overwrite a recovery source, whose group may be running: {recovery:?}"
    );
    recovery.source = Some(source);
    row
}

/// The row that restarts the group empty, if no survivor has data and the operator has allowed that.
pub(crate) fn emptied(view: &PlanView, row: &GroupRow, cluster: ClusterId) -> Option<GroupRow> {
    let recovery = row.recovery_in(cluster)?;
    if !recovery.may_be_empty || recovery.source.is_some() {
        return None;
    }
    if choose_source(view, row, recovery) != SourceChoice::NoData {
        return None;
    }
    Some(GroupRow { emptied_by: Some(cluster), ..row.replaced() })
}
