//! The driver starts the plan and edits it while this node leads group 0. It changes only the plan, group 0's voters and
//! the slots of groups. Each node's reconciler then creates and removes the replicas.
//!
//! - `beginning` writes the first entries, which may adopt groups that the application has created.
//! - This file places replicas, using what `watch` finds out about the nodes.
//! - `loads` balances the load, and `slots` moves slots.
//!
//! A driver lives for one leadership, and inherits nothing but the plan. It decides on a confirmed plan, and each of its
//! edits is a compare-and-set, so a deposed driver cannot overwrite the work of its successor.

pub(crate) mod beginning;
mod loads;
pub(crate) mod slots;
pub(super) mod watch;

use std::collections::BTreeSet;
use std::time::Duration;

use futures::FutureExt;
use futures::future::join_all;
use openraft_adapters::PlanEdit;
use openraft_client::{Consistency, WriteError};
use openraft_engine::{ChangePrecondition, LogId, MembershipChange};

use self::beginning::{Existing, begin_plan};
use self::watch::{Activity, Watch, is_unreachable_for_quorum};
use crate::base::message::VoterCheck;
use crate::erased::error::ChangeError;
use crate::erased::metrics::Metrics;
use crate::host::replica::Replica;
use crate::plan::decide::blockers::Blockers;
use crate::plan::decide::pace::round_interval;
use crate::plan::decide::silence::{Presence, Presences, Silences};
use crate::plan::decide::{placing, voters};
use crate::plan::local::{Planning, submit};
use crate::plan::stored::rows::NODE;
use crate::plan::stored::view::PlanView;

/// The pause after a failed attempt.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// Runs a new driver each time that this node becomes the leader of group 0. Ends when `node` stops.
pub(super) async fn run(node: &Replica, planning: &Planning) {
    while node.raft.wait_for_event(Metrics::leads).await.is_ok() {
        let vote = node.raft.metrics().vote;
        tokio::select! {
            biased;
            _ = node.raft.wait_for_event(|metrics| !metrics.leads() || metrics.vote != vote) => {}
            () = place_replicas(node, planning).boxed() => {}
            () = slots::drive(node, planning).boxed() => {}
            () = loads::run(node, planning).boxed() => {}
        }
        *planning.obstacle.lock() = None;
        node.host.env.sleep(round_interval(0)).await;
    }
}

/// Starts the plan if necessary, and then keeps its replicas placed. Never returns.
async fn place_replicas(node: &Replica, planning: &Planning) {
    let env = &node.host.env;
    let start = loop {
        match confirm_leadership_and_plan(node, planning).await {
            Some(start) => break start,
            None => env.sleep(RETRY_AFTER).await,
        }
    };
    let round_pause = round_interval(start.view.layout.slots.groups);
    let mut driver = Driver::new(node, planning, &start);
    loop {
        if let Err(error) = driver.round().await {
            tracing::debug!(reason = error.to_string(), "the plan is not changed now");
            env.sleep(RETRY_AFTER).await;
        }
        env.sleep(round_pause).await;
    }
}

/// What a new driver starts from.
struct Start {
    /// An entry of this leadership.
    leader_entry: Option<LogId<u64>>,
    view: PlanView,
}

/// If there is no plan yet, this starts it or waits for someone else to. `None` means that the caller should retry.
async fn confirm_leadership_and_plan(node: &Replica, planning: &Planning) -> Option<Start> {
    if planning.applied_view(node).is_none() {
        match planning.settings.size() {
            // The error is not lost: `begin_plan` stores it for the node's status.
            Some(size) => begin_plan(node, size, Existing::Refused).await.ok()?,
            None => planning.until_begun().await,
        }
    }
    let leader_entry = node.confirmed(Consistency::Linearizable).await.ok()?;
    let Ok(Some(view)) = planning.confirmed_view(node).await else { return None };
    Some(Start { leader_entry, view })
}

/// Why a round ended early.
#[derive(Debug, thiserror::Error)]
enum RoundError {
    #[error("there is no plan")]
    NoPlan,
    #[error("{0}")]
    ConfirmPlan(String),
    #[error("the node has ended")]
    NodeEnded,
    #[error("{0}")]
    Submit(WriteError),
    #[error("{0}")]
    ChangeVoters(ChangeError),
}

/// Decides which nodes have the replicas of each group, and which nodes vote in group 0.
struct Driver<'a> {
    node: &'a Replica,
    planning: &'a Planning,
    /// A follower that has this entry has responded to this leader, and not only to an earlier one.
    leader_entry: Option<LogId<u64>>,
    silences: Silences,
    watch: Watch,
    /// The plan in which the last decision found nothing to do. It is cleared when `presences` or `blockers` change,
    /// which are the decision's other inputs.
    idle_view: Option<PlanView>,
    presences: Presences,
    blockers: Blockers,
}

impl<'a> Driver<'a> {
    fn new(node: &'a Replica, planning: &'a Planning, start: &Start) -> Self {
        let repair_after = planning.settings.plan().repair_after;
        Self {
            node,
            planning,
            leader_entry: start.leader_entry,
            silences: Silences::new(&start.view, repair_after, node.host.env.now()),
            watch: Watch::default(),
            idle_view: None,
            presences: Presences::default(),
            blockers: Blockers::default(),
        }
    }

    /// Observes the nodes, and decides again if anything has changed.
    async fn round(&mut self) -> Result<(), RoundError> {
        let hint = self.planning.applied_view(self.node).ok_or(RoundError::NoPlan)?;
        self.update_presences(&hint).await;
        self.update_blockers(&hint).await;
        if self.is_idle(&hint) {
            return Ok(());
        }
        self.idle_view = None;

        let view = self.planning.confirmed_view(self.node).await.map_err(RoundError::ConfirmPlan)?;
        let view = view.ok_or(RoundError::NoPlan)?;
        if view.members.log_id != hint.members.log_id {
            // The observations are about another membership. The next round repeats them.
            return Ok(());
        }
        self.decide_and_submit(&view).await
    }

    /// Whether deciding on `view` is already known to change nothing.
    fn is_idle(&self, view: &PlanView) -> bool {
        self.idle_view.as_ref().is_some_and(|idle_view| idle_view.is_same_as(view))
    }

    /// Finds out which nodes respond, and which are dead.
    async fn update_presences(&mut self, view: &PlanView) {
        let node = self.node;
        let env = &node.host.env;
        let metrics = node.raft.metrics();
        let leader_entry = self.leader_entry;
        let suspects = self.silences.record_responses(
            view,
            |id| responds_to_leader(&metrics, id, leader_entry),
            env.now(),
        );

        let polls: Vec<_> =
            suspects.iter().map(|id| is_unreachable_for_quorum(node, view, *id).boxed()).collect();
        let results = join_all(polls).await;
        for (suspect, is_unreachable) in suspects.into_iter().zip(results) {
            self.silences.record_answers(suspect, is_unreachable, env.now());
        }

        let presences = self.silences.presences(view, env.now());
        for (&id, &presence) in &presences.nodes {
            if presence == Presence::Dead && self.presences.of(id) != Presence::Dead {
                tracing::warn!(
                    node = id,
                    "a node is considered dead: its replicas will be rebuilt on other nodes where possible, \
                     unless other nodes are unreachable too"
                );
            }
        }
        if presences != self.presences {
            self.presences = presences;
            self.idle_view = None;
        }
    }

    /// Finds out which disks are full, and which replica moves are stuck.
    async fn update_blockers(&mut self, view: &PlanView) {
        let activity = if self.is_idle(view) { Activity::Idle } else { Activity::Placing };
        if activity == Activity::Placing {
            self.watch.record_moves(view, &self.presences, self.node.host.env.now());
        }
        self.watch.poll_nodes(self.node, view, &self.presences, activity).await;

        let blockers = self.watch.blockers();
        if blockers != self.blockers {
            self.blockers = blockers;
            self.idle_view = None;
        }
    }

    /// `view` must be confirmed.
    async fn decide_and_submit(&mut self, view: &PlanView) -> Result<(), RoundError> {
        let node = self.node;
        let cluster = node.cluster_id().ok_or(RoundError::NodeEnded)?;
        let mut edits = placing::decide(view, &self.presences, &self.blockers, cluster);
        edits.extend(delete_rows_of_removed_nodes(view));
        let new_voters = voters::decide(view, &self.presences, node.raft.replica().node_id);
        if edits.is_empty() && new_voters.is_none() {
            self.idle_view = Some(view.clone());
            return Ok(());
        }

        submit(node, edits).await.map_err(RoundError::Submit)?;
        if let Some(voters) = new_voters {
            replace_voters(node, view, voters).await.map_err(RoundError::ChangeVoters)?;
        }
        Ok(())
    }
}

/// Whether node `id` is the leader itself, or a reachable follower that has its `leader_entry`.
fn responds_to_leader(leader: &Metrics, id: u64, leader_entry: Option<LogId<u64>>) -> bool {
    let follower = leader.followers.get(&id);
    id == leader.id || follower.is_some_and(|follower| follower.reachable && follower.matched >= leader_entry)
}

/// Replaces the voters of group 0, unless its membership has changed since `view`.
async fn replace_voters(node: &Replica, view: &PlanView, voters: BTreeSet<u64>) -> Result<(), ChangeError> {
    let preconditions = view.members.log_id.map(ChangePrecondition::Membership).into_iter().collect();
    let change = MembershipChange::ReplaceVoters(voters.clone());
    node.raft.change_membership(change, preconditions, VoterCheck::Ask).await?;
    tracing::info!(?voters, "the plan changed the cluster's voters");
    Ok(())
}

/// The edits that delete the rows of nodes which the cluster has removed.
///
/// A row stays while its node is a member of any group, because a recovery of that group needs the address.
fn delete_rows_of_removed_nodes(view: &PlanView) -> Vec<PlanEdit> {
    let mut edits = Vec::new();
    // Rows are sorted by kind, so this skips the many group rows.
    for plan_row in view.table.rows().iter().take_while(|plan_row| plan_row.key.0 <= NODE) {
        if let (NODE, node_id) = plan_row.key
            && view.store_of(node_id).is_none()
            && view.groups().all(|(_, row)| row.seat(node_id).is_none())
        {
            edits.push(view.table.edit(plan_row.key, None));
        }
    }
    edits
}
