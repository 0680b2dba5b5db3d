//! Executes a step on a running replica: deleting it, opening its group, or changing the group's members or leader.
//!
//! - A membership change applies only to the membership that the step was decided on.
//! - Before the leader removes a voter, it writes a test entry to find out which members are up to date.

use std::collections::BTreeSet;
use std::time::Duration;

use openraft_adapters::{PlanEdit, PlanTable};
use openraft_engine::{BasicNode, ChangePrecondition, ClusterId, LogId, MembershipChange};

use super::errors::StepError;
use crate::base::message::{Address, LeaderRequest, VoterCheck};
use crate::erased::groups::AnyGroups;
use crate::erased::metrics::Metrics;
use crate::erased::raft::AnyRaft;
use crate::host::replica::Replica;
use crate::plan::decide::retirement::Retirement;
use crate::plan::decide::steps::{Held, Step, possible_retirement};
use crate::plan::stored::rows::{self, OPEN};
use crate::plan::stored::view::PlanView;
use crate::safeguards::failed_commands::FailedCommands;

/// How long the members of a group may take to acknowledge a test entry, and its leader to answer a request.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// A running replica of this node, with the facts that its step was decided on.
pub(super) struct RunningReplica<'a> {
    pub(super) node: &'a Replica,
    pub(super) groups: &'a dyn AnyGroups,
    pub(super) view: &'a PlanView,
    pub(super) group: u64,
    /// The replica's state, as read before `view` was confirmed.
    pub(super) held: &'a Held,
    pub(super) raft: &'a dyn AnyRaft,
}

impl RunningReplica<'_> {
    pub(super) async fn execute(self, step: Step) -> Result<(), StepError> {
        match step {
            Step::DropAbandoned(group_id) => self.drop_abandoned(group_id).await,
            Step::DropEmpty => Ok(self.groups.drop_empty(self.group).await?),
            Step::DropIfRemoved => {
                self.groups.drop_if_removed(self.group).await;
                Ok(())
            }
            Step::Open => self.open().await,
            Step::Promote(learners) => self.promote_one(learners).await,
            Step::RemoveLearners(learners) => {
                self.change_membership(MembershipChange::RemoveNodes(learners)).await
            }
            Step::Retire(retirement) => self.retire(&retirement).await,
            Step::AskToLead(leader) => self.ask_to_lead(leader).await,
            Step::Record(_) | Step::Found | Step::Join(_) | Step::Recover(_) | Step::Wait => {
                unreachable!("{step:?} needs no replica")
            }
        }
    }

    /// Deletes the replica without asking its group, whose id the plan has abandoned.
    async fn drop_abandoned(&self, group_id: ClusterId) -> Result<(), StepError> {
        debug_assert!(
            !(self.held.is_open && self.held.has_slots),
            "the replica of group {} ({group_id:?}) may have rows, and must be set aside instead",
            self.group
        );
        #[cfg(feature = "sled")]
        if !self.may_delete() {
            return Err(StepError::MovedRowsUnchecked);
        }
        self.groups.drop_abandoned(self.group, group_id).await?;
        Ok(())
    }

    /// A replica that has missed moves may still have their rows, in its log or as a partial copy. So once slots have
    /// moved, it may be deleted only after a check. If this returns false, it has started that check.
    #[cfg(feature = "sled")]
    fn may_delete(&self) -> bool {
        use openraft_engine::LogIdOptionExt;

        use crate::plan::local::Planning;

        let log_end = self.raft.metrics().last_log.next_index();
        if self.view.layout.epoch() == 0 {
            return true;
        }
        let Some(planning) = Planning::on(&self.node.host) else { return true };
        planning.may_delete_removed(self.group, self.held.store, log_end)
    }

    /// Records in the group's own log that it may accept data.
    async fn open(&self) -> Result<(), StepError> {
        debug_assert!(
            self.view.group(self.group).is_some_and(|row| row.is_complete()),
            "group {} is opened before the plan marks it complete",
            self.group
        );
        // The edit is based on an empty table, so it takes effect only if the row does not exist yet.
        let edit = rows::write(&PlanTable::default(), OPEN, &self.view.layout.first_groups());
        self.write(&[edit]).await?;
        Ok(())
    }

    /// Promotes the first of the `learners` that the group accepts as a voter. If it accepts none, this removes a voter
    /// instead, where that is possible. So a slow learner delays neither another learner nor the removal of a lost voter.
    async fn promote_one(&self, learners: BTreeSet<u64>) -> Result<(), StepError> {
        let mut last_error = None;
        for learner in learners {
            match self.change_membership(MembershipChange::AddVoters([learner].into())).await {
                Ok(()) => return Ok(()),
                Err(error) => last_error = Some(error),
            }
        }
        let me = self.raft.replica().node_id;
        let row = self.view.group(self.group);
        if let Some(retirement) = row.and_then(|row| possible_retirement(self.view, &row, me, self.held)) {
            return self.retire(&retirement).await;
        }
        last_error.map_or(Ok(()), Err)
    }

    /// Removes the voters that the group can spare.
    ///
    /// A quiescent leader does not know which members are alive. So it writes a test entry, and checks who acknowledges it.
    async fn retire(&self, retirement: &Retirement) -> Result<(), StepError> {
        let is_held = FailedCommands::on(&self.node.host).held_entry(self.group).is_some();
        // A silent voter may have acknowledged the held command, so a skip must wait until an operator gives that voter up.
        let retirement = if is_held { &retirement.only_void() } else { retirement };
        let test_entry = match self.raft.metrics().last_log {
            // The write would not be applied, and the skip may be waiting for this very removal. Such a leader is awake.
            Some(last_entry) if is_held => last_entry,
            _ => self.write(&[]).await?,
        };
        // While we are still waiting, no member counts as silent.
        let enough_caught_up = self.raft.wait_for(|metrics| {
            !retirement.removable(|node| has_entry(metrics, node, test_entry), |_| false).is_empty()
        });
        let timed_out = self.node.host.env.timeout(RESPONSE_TIMEOUT, enough_caught_up).await.is_err();

        let metrics = self.raft.metrics();
        // Only a leader tracks its followers, so a deposed one cannot tell who is silent.
        let can_detect_silence = timed_out && metrics.leads();
        let removable = retirement.removable(
            |node| has_entry(&metrics, node, test_entry),
            |node| can_detect_silence && !has_entry(&metrics, node, test_entry),
        );
        if removable.is_empty() {
            return Err(StepError::NotCaughtUp);
        }
        self.change_membership(MembershipChange::RemoveNodes(removable)).await
    }

    /// Proposes `change`, provided that the membership is still the one in `held`.
    ///
    /// A change names only node ids. In a later membership, the same id may stand for a new replica, which must stay.
    async fn change_membership(&self, change: MembershipChange<u64, BasicNode>) -> Result<(), StepError> {
        debug_assert!(
            self.held.are_final,
            "{change:?} in group {} is based on an uncommitted or joint membership: {:?}",
            self.group, self.held.members
        );
        tracing::debug!(group = self.group, ?change, "the plan changes the members of a group");
        let precondition = self.held.members.log_id.map(ChangePrecondition::Membership);
        let changing = self.raft.change_membership(change, Vec::from_iter(precondition), VoterCheck::Ask);
        let changed = self.node.host.env.timeout(self.write_timeout(), changing).await?;
        changed.map_err(StepError::MembershipChange)?;
        Ok(())
    }

    /// Asks a `leader` that the plan no longer wants to transfer leadership to this replica. It may not do so unasked,
    /// because a node that the cluster has removed no longer receives the plan.
    async fn ask_to_lead(&self, leader: u64) -> Result<(), StepError> {
        let request = self.request_to_lead();
        let target = match self.held.members.membership.nodes().get(&leader) {
            Some(member) => member.node.addr.as_str(),
            None => self.view.address_of(leader).ok_or(StepError::UnknownLeader)?,
        };
        let encoded = postcard::to_vec(&request).unwrap_or_default();
        let address = Address {
            to: leader,
            cluster_id: self.held.group_id.unwrap_or_default(),
            within_ms: RESPONSE_TIMEOUT.as_millis() as u64,
        };
        let outcome = self.node.host.forwarder.send(target, Some(self.group), address, &encoded).await;
        outcome.into_result().map_err(StepError::LeaderRequest)?;
        Ok(())
    }

    /// Only a voter can lead, so a learner asks for its promotion first. A later round then asks for the transfer.
    fn request_to_lead(&self) -> LeaderRequest {
        let me = self.raft.replica().node_id;
        let members = &self.held.members;
        match members.log_id {
            Some(membership) if !members.membership.is_voter(&me) => LeaderRequest::ChangeIf {
                change: MembershipChange::AddVoters([me].into()),
                force: false,
                membership,
            },
            _ => LeaderRequest::Transfer(Some(me)),
        }
    }

    /// Writes an entry with `edits` to the group's own log, and returns its log id.
    async fn write(&self, edits: &[PlanEdit]) -> Result<LogId<u64>, StepError> {
        self.raft.change_plan(edits, self.write_timeout()).await.map_err(StepError::Write)
    }

    fn write_timeout(&self) -> Duration {
        Duration::from_millis(self.node.host.config.write_timeout_ms)
    }
}

/// Whether `node` has an `entry` that this replica has committed as the leader.
fn has_entry(metrics: &Metrics, node: u64, entry: LogId<u64>) -> bool {
    node == metrics.id || metrics.followers.get(&node).is_some_and(|follower| follower.matched >= Some(entry))
}
