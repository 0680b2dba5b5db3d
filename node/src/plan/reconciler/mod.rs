//! The reconciler. It runs on every node, and makes that node's replicas follow the plan: it creates and removes them, and
//! changes the membership of the groups that the node leads.
//!
//! It works in rounds. A round reads the local replicas ([`replicas`]), selects a step for each group ([`selection`]), and
//! executes the steps ([`work`]). These rules make that safe:
//!
//! - It is the only task of the plan that creates replicas. So once it has marked its node as drained, no replica is
//!   created there under an older plan.
//! - It acts only on a plan that was confirmed *after* it read the replicas. That plan has the claim of every member that it
//!   has seen, so it never mistakes a new member for a void one.
//! - It creates a replica only after a confirmed plan shows its claim.
//! - A round may be cancelled at any point. That is as safe as a crash.

mod creation;
mod errors;
mod recovery;
mod replicas;
mod selection;
mod tending;
mod window;
mod work;

use futures::{FutureExt, StreamExt, stream};

use self::errors::RoundError;
use self::replicas::{LocalReplicas, NonVoters};
use self::selection::{Selection, Selector};
use self::window::Processor;
use self::work::{RoundContext, Work, action};
use crate::erased::groups::AnyGroups;
use crate::host::replica::Replica;
use crate::plan::decide::pace::round_interval;
use crate::plan::decide::steps::Me;
use crate::plan::local::{Planning, replaced, submit};
use crate::plan::stored::rows::{NodeRow, NodeState};
use crate::plan::stored::view::PlanView;

/// How many steps of a round run at the same time.
const CONCURRENT_STEPS_MAX: usize = 64;
/// While a step is pending, a round runs after this many polls even if nothing has changed.
const POLLS_WHILE_PENDING: u32 = 4;
/// The same while there is nothing to do.
const POLLS_WHILE_IDLE: u32 = 300;

/// Runs the reconciler until the node closes.
pub(super) async fn run(node: &Replica, planning: &Planning) {
    loop {
        // Replicas that a recovery has replaced must halt even on a node that no longer receives the plan. On such a node, a
        // round waits in vain for a confirmed plan, so we cancel it.
        let replaced = tokio::select! {
            biased;
            replaced = planning.pending_halts.next() => replaced,
            () = follow_plan(node, planning).boxed() => return,
        };
        let Some(groups) = node.host.groups() else { return };
        replaced::halt_all(&*groups, &planning.pending_halts, replaced).await;
    }
}

/// Polls the plan and the local replicas, and runs a round whenever one is due.
async fn follow_plan(node: &Replica, planning: &Planning) {
    planning.until_begun().await;
    let mut reconciler = Reconciler::new(node, planning);
    let mut last_round: Option<LastRound> = None;
    while let Some((hint, groups)) = planning.applied_view(node).zip(node.host.groups()) {
        let revision = groups.revision();
        let pause = round_interval(hint.layout.slots.groups);
        let is_due = match &mut last_round {
            Some(last_round) => last_round.poll(&hint, revision),
            None => true,
        };
        if is_due {
            let outcome = match reconciler.round(&hint, &*groups).await {
                Ok(outcome) => outcome,
                Err(error) => {
                    let reason = error.to_string();
                    tracing::debug!(reason, "the replicas of this node are not changed now");
                    RoundOutcome::Pending
                }
            };
            last_round = Some(LastRound::new(hint, revision, outcome));
        }
        drop(groups);
        node.host.env.sleep(pause).await;
    }
}

#[derive(Clone, Copy)]
enum RoundOutcome {
    /// There is nothing to do.
    Idle,
    /// A step was taken, has failed, or must wait.
    Pending,
}

/// What the last round started from. A round reads the rows of all groups, so it is skipped while that stays the same.
struct LastRound {
    view: PlanView,
    /// The [revision](AnyGroups::revision) of the local replicas.
    revision: u64,
    /// After this many more polls, a round runs anyway.
    polls_left: u32,
}

impl LastRound {
    fn new(view: PlanView, revision: u64, outcome: RoundOutcome) -> Self {
        let polls_left = match outcome {
            RoundOutcome::Idle => POLLS_WHILE_IDLE,
            RoundOutcome::Pending => POLLS_WHILE_PENDING,
        };
        Self { view, revision, polls_left }
    }

    /// Counts one poll, and returns whether the next round is due.
    fn poll(&mut self, view: &PlanView, revision: u64) -> bool {
        self.polls_left = self.polls_left.saturating_sub(1);
        let has_changed = !self.view.is_same_as(view) || self.revision != revision;
        has_changed || self.polls_left == 0
    }
}

struct Reconciler<'a> {
    node: &'a Replica,
    planning: &'a Planning,
    non_voters: NonVoters,
    selector: Selector,
}

impl<'a> Reconciler<'a> {
    fn new(node: &'a Replica, planning: &'a Planning) -> Self {
        Self { node, planning, non_voters: NonVoters::default(), selector: Selector::default() }
    }

    /// Runs one round. `hint` is the plan as this node has applied it. It may be stale, so it only decides whether it is
    /// worth confirming the plan.
    async fn round(&mut self, hint: &PlanView, groups: &dyn AnyGroups) -> Result<RoundOutcome, RoundError> {
        let env = &self.node.host.env;
        let replicas = LocalReplicas::read(self.planning, groups, &mut self.non_voters, env.now());
        let started_at = env.now();
        let processor = if groups.is_starved() { Processor::Starved } else { Processor::Sufficient };
        self.selector.begin_round(processor, started_at);

        let Some(me) = self.me(hint) else { return Ok(RoundOutcome::Idle) };
        let expected = self.select_steps(hint, me, &replicas);
        self.selector.record_selection(&expected);
        if expected.due.is_empty() && self.updated_node_row(hint, me, &replicas).is_none() {
            return Ok(if expected.has_work { RoundOutcome::Pending } else { RoundOutcome::Idle });
        }

        // Decide again, on a plan that is newer than `replicas`.
        let view = self.confirmed_view().await?;
        let Some(me) = self.me(&view) else { return Ok(RoundOutcome::Idle) };
        let mut work =
            Work::new(RoundContext { node: self.node, groups, view: &view, me, replicas: &replicas });
        if let Some(row) = self.updated_node_row(&view, me, &replicas) {
            work.edits.push(view.set_node(me.id, &row));
        }
        recovery::close_replaced(groups, &view, me, &replicas);
        for due in self.select_steps(&view, me, &replicas).due {
            self.selector.record_taken(&due, started_at);
            work.add_step(due)?;
        }

        self.execute(work).await?;
        Ok(RoundOutcome::Pending)
    }

    /// Submits the round's edits, and then changes the local replicas.
    async fn execute(&self, work: Work<'_>) -> Result<(), RoundError> {
        let Work { context, edits, new_replicas, mut actions } = work;
        submit(self.node, edits).await?;
        if !new_replicas.is_empty() {
            // An edit may have lost its compare-and-set, so read the claims back.
            let after_edits = self.confirmed_view().await?;
            for new_replica in new_replicas {
                if new_replica.is_claimed_in(&after_edits, context.me) {
                    actions.push(action(new_replica.group, new_replica.create(context.groups)));
                }
            }
        }

        let mut outcomes = stream::iter(actions).buffer_unordered(CONCURRENT_STEPS_MAX);
        while let Some((group, outcome)) = outcomes.next().await {
            // A later round retries the step if it is still needed.
            if let Err(error) = outcome {
                let reason = error.to_string();
                tracing::debug!(group, reason, "a step of the plan has failed");
            }
        }
        Ok(())
    }

    async fn confirmed_view(&self) -> Result<PlanView, RoundError> {
        let view = self.planning.confirmed_view(self.node).await.map_err(RoundError::Unconfirmed)?;
        view.ok_or(RoundError::NoPlan)
    }

    fn select_steps(&self, view: &PlanView, me: Me, replicas: &LocalReplicas) -> Selection {
        let now = self.node.host.env.now();
        let joins = self.non_voters.count_joins(view, replicas, now);
        self.selector.select(view, me, replicas, joins, now)
    }

    /// This node's identity. `None` unless `view` has its store as a member of the cluster.
    fn me(&self, view: &PlanView) -> Option<Me> {
        let replica = self.node.raft.replica();
        let cluster_id = self.node.cluster_id()?;
        let id = replica.node_id;
        if view.store_of(id) != Some(replica.store_id) {
            return None;
        }
        let is_up = view.state_of(id) == Some(NodeState::Up);
        Some(Me { id, store: replica.store_id, cluster_id, is_up })
    }

    /// The row that this node should have, if the plan has a different one or none.
    fn updated_node_row(&self, view: &PlanView, me: Me, replicas: &LocalReplicas) -> Option<NodeRow> {
        let state = match view.state_of(me.id) {
            Some(NodeState::Draining) if has_finished_draining(view, me, replicas) => NodeState::Drained,
            Some(state) => state,
            None => NodeState::Up,
        };
        let row = NodeRow {
            store: me.store,
            address: view.address_of(me.id)?.to_owned(),
            zone: self.planning.settings.zone.clone(),
            may_vote: self.node.host.rejoining.promote,
            state,
        };
        if view.node(me.id).as_ref() == Some(&row) { None } else { Some(row) }
    }
}

/// Whether this node can be switched off: it has no vote in group 0, no active replica, and no claim in any group.
fn has_finished_draining(view: &PlanView, me: Me, replicas: &LocalReplicas) -> bool {
    !view.members.membership.is_voter(&me.id)
        && !replicas.has_active()
        && view.groups_on(me.id).next().is_none()
}
