//! The task that takes this node's replicas through a skip, one [`Record`] at a time. It sleeps while there are none.
//!
//! It never begins a skip: every record beyond [`Stage::Failed`] goes back to an operator's request.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::FutureExt;
use openraft_adapters::Elapsed;
use openraft_core::PlanChanges;
use openraft_engine::{ClusterVersion, LogId, LogIdOptionExt, Replica as Member, Timestamp};

use super::report::{Members, Position, departed_voters, gather, positions};
use super::request::SkipRequest;
use crate::base::message::LeaderRequest;
use crate::erased::groups::AnyGroupStatus;
use crate::erased::metrics::Metrics;
use crate::host::replica::Replica;
use crate::request::submit;
use crate::safeguards::failed_commands::decision::{Decision, Extent, Skip};
use crate::safeguards::failed_commands::record::{Record, Stage, Subject};
use crate::safeguards::failed_commands::{FailedCommands, Stop, StopKind};

/// The pause between two rounds.
const PAUSE: Duration = Duration::from_millis(250);
/// The pause before another attempt of a replica that could not record its agreement.
const OBSTACLE_PAUSE: Duration = Duration::from_secs(5);
/// How long a decision may wait to be appended. Its outcome is read from the log, because a held leader cannot reply.
const PROPOSAL_TIMEOUT: Duration = Duration::from_millis(250);

pub(crate) fn start_skipping(node: &Replica) {
    node.run_until_closing("skipping", |node| {
        Driver { node, searched: BTreeMap::new(), restarted_at: BTreeMap::new() }.run()
    });
}

struct Driver {
    node: Replica,
    /// For each held group: its command, and [how far](Self::searched_end) its log was searched.
    searched: BTreeMap<u64, (Subject, u64)>,
    restarted_at: BTreeMap<u64, Timestamp>,
}

impl Driver {
    fn commands(&self) -> &FailedCommands {
        FailedCommands::on(&self.node.host)
    }

    async fn run(mut self) {
        loop {
            self.commands().until_any().await;
            for record in self.commands().records() {
                // The next round tries again.
                if let Err(error) = self.take_step(&record).boxed().await {
                    tracing::debug!(group = record.subject.group, %error, "could not record a step of a skip");
                }
            }
            self.node.host.env.sleep(PAUSE).await;
        }
    }

    async fn take_step(&mut self, record: &Record) -> std::io::Result<()> {
        let subject = record.subject;
        let stop = self.commands().stop_of(subject.group).filter(|stop| stop.subject == subject);
        if needs_restart(record, stop) {
            if self.is_restart_due(subject) {
                self.restart(subject.group).await;
            }
            return Ok(());
        }
        let Some(replica) = self.replica_of(subject.group) else {
            return self.forget_if_replica_is_gone(record).await;
        };
        if replica.raft.replica().store_id != subject.store_id {
            return self.commands().forget(record).await;
        }
        let metrics = replica.raft.metrics();
        if metrics.fatal.is_some() {
            return Ok(());
        }

        let is_passed = metrics.applied.index() >= Some(subject.log_id.index);
        if is_passed && stop.is_some() {
            // A snapshot has taken the replica past the entry that it held.
            self.commands().clear_stop(subject.group);
        }
        match &record.stage {
            Stage::Diverged(extent) => self.await_replacement(&replica, subject, extent).await,
            Stage::Skipped(_) if is_passed => self.purge(&replica, record).await,
            _ if is_passed => self.commands().forget(record).await,
            Stage::Agreed(_) if stop.is_some() => self.seek_decision(&replica, record).await,
            Stage::Skipped(_) | Stage::MustRun if stop.is_some() => {
                // An error means that the replica has stopped.
                let _ = replica.raft.release_hold().await;
                Ok(())
            }
            Stage::Failed | Stage::Requested | Stage::Agreed(_) | Stage::Skipped(_) | Stage::MustRun => {
                Ok(())
            }
        }
    }

    /// A replica that could not record its agreement waits between its attempts.
    fn is_restart_due(&mut self, subject: Subject) -> bool {
        let now = self.node.host.env.now();
        let is_recent =
            self.restarted_at.get(&subject.group).is_some_and(|last| now.since(*last) < OBSTACLE_PAUSE);
        if is_recent && self.commands().obstacle_of(subject).is_some() {
            return false;
        }
        self.restarted_at.insert(subject.group, now);
        true
    }

    /// The replica of `group`, if it was started.
    fn replica_of(&self, group: u64) -> Option<Replica> {
        if group == 0 {
            return Some(self.node.borrowed());
        }
        let replica = self.node.host.groups()?.replica(group)?;
        Some(Replica::of_group(&self.node.host, group, replica))
    }

    /// Group 0 is restarted with its node.
    async fn restart(&self, group: u64) {
        if group != 0
            && let Some(groups) = self.node.host.groups()
            && let Err(error) = groups.restart_failed(group).await
        {
            tracing::debug!(group, %error, "could not restart the replica for a skip");
        }
    }

    async fn forget_if_replica_is_gone(&self, record: &Record) -> std::io::Result<()> {
        // A node that is shutting down lists no groups.
        let Some(groups) = self.node.host.groups() else { return Ok(()) };
        let has_replica = groups.groups().iter().any(|(group, status)| {
            *group == record.subject.group && !matches!(status, AnyGroupStatus::Destroyed)
        });
        if has_replica { Ok(()) } else { self.commands().forget(record).await }
    }

    /// Adopts the group's decision about the held command, or works towards one.
    async fn seek_decision(&mut self, replica: &Replica, record: &Record) -> std::io::Result<()> {
        let subject = record.subject;
        let metrics = replica.raft.metrics();
        let Subject { group, log_id, .. } = subject;
        let stage = match self.search_log(replica, &metrics, subject).await {
            Some(Decision::Skip(skip)) => {
                tracing::warn!(group, %log_id, "all voters have agreed; skipping the command");
                Stage::Skipped(skip.extent)
            }
            Some(Decision::Run(_)) => {
                tracing::warn!(group, %log_id, "a voter has applied the command, so it cannot be skipped");
                Stage::MustRun
            }
            None => {
                self.consult_members(replica, &metrics, record).await;
                return Ok(());
            }
        };
        self.searched.remove(&group);
        self.commands().advance(subject, stage).await
    }

    /// The index before which the log has no decision about `subject`, and all voters are in the record.
    fn searched_end(&self, subject: Subject) -> u64 {
        match self.searched.get(&subject.group) {
            Some((searched, end)) if *searched == subject => *end,
            _ => subject.log_id.index + 1,
        }
    }

    /// The first decision about `subject` among the committed entries. On the way, this records who has been a voter.
    async fn search_log(
        &mut self,
        replica: &Replica,
        metrics: &Metrics,
        subject: Subject,
    ) -> Option<Decision> {
        let mut next = self.searched_end(subject);
        let end = metrics.committed.next_index().min(metrics.flushed.next_index());
        while next < end {
            let PlanChanges { changes, participants, next_index } =
                replica.raft.plan_changes(next..end).await?;
            let mut decisions = changes.iter().filter_map(|change| Decision::in_change(change));
            if let Some(decision) = decisions.find(|decision| decision.log_id() == subject.log_id) {
                return Some(decision);
            }
            let added = self.commands().add_participants(subject, &participants).await;
            self.commands().note_agreement(subject, added.as_ref().err());
            // The next round tries again.
            added.ok()?;
            next = next_index;
            self.searched.insert(subject.group, (subject, next));
        }
        None
    }

    /// Passes the operator's request on to all members, and proposes a decision if their positions allow one. `metrics` must
    /// be from before this call, so that every answer is given during that leader's term.
    async fn consult_members(&self, replica: &Replica, metrics: &Metrics, record: &Record) {
        let subject = record.subject;
        let request = SkipRequest { log_id: subject.log_id, accepts_loss: record.accepts_loss };
        let members = Members::of(metrics);
        let reports = gather(&self.node, subject.group, &members, Some(request)).await;
        let mut positions = positions(&members, &reports, subject.log_id);
        positions.retain(|id, _| members.voters.contains(id));

        // An uncommitted entry may already be the decision.
        let is_settled = metrics.last_log == metrics.committed;
        if !is_settled || metrics.membership.membership.version() < ClusterVersion::VERSIONED_APPLY {
            return;
        }
        // This node's own report has the voters that it has found in its log.
        let knows_all_voters =
            self.searched_end(subject) >= metrics.last_log.next_index() && reports.contains_key(&metrics.id);
        let may_skip = knows_all_voters && departed_voters(&members, &reports, subject.log_id).is_empty();
        match decide(subject.log_id, positions.into_values()) {
            Some(skip @ Decision::Skip(_)) if metrics.leads() && may_skip => {
                let term = metrics.vote.term;
                let proposing =
                    replica.raft.propose_decision(term, members.log_id, skip.edit(), PROPOSAL_TIMEOUT);
                let _: Result<_, Elapsed> = self.node.host.env.timeout(PROPOSAL_TIMEOUT, proposing).await;
            }
            // This is safe under any leader and any membership, and the leader may be the voter that has run the command.
            Some(run @ Decision::Run(_)) => {
                let proposing =
                    submit::request::<LogId<u64>>(replica, LeaderRequest::ChangePlan(vec![run.edit()]));
                let _: Result<_, Elapsed> = self.node.host.env.timeout(PROPOSAL_TIMEOUT, proposing).await;
            }
            Some(Decision::Skip(_)) | None => {}
        }
    }

    /// Removes the skipped entry from the log, so that no later member receives it. Then the record has done its job.
    async fn purge(&self, replica: &Replica, record: &Record) -> std::io::Result<()> {
        let metrics = replica.raft.metrics();
        let index = record.subject.log_id.index;
        if metrics.purged.index() >= Some(index) {
            return self.commands().forget(record).await;
        }
        // An error means that the replica has stopped.
        let _ = if metrics.snapshot.index() >= Some(index) {
            replica.raft.purge_for_space(index + 1, false).await
        } else {
            replica.raft.trigger_snapshot().await
        };
        Ok(())
    }

    /// Lets a replica that has run a skipped command fetch the state of any other voter.
    async fn await_replacement(
        &self,
        replica: &Replica,
        subject: Subject,
        extent: &Extent,
    ) -> std::io::Result<()> {
        // Without a fence, it has not been restarted yet.
        let Some(fence) = replica.raft.state_fence() else { return Ok(()) };
        if fence.is_raised() {
            let metrics = replica.raft.metrics();
            let members = Members::of(&metrics);
            let others = members.voters.iter().filter(|id| **id != metrics.id);
            fence.set_donors(
                others.map(|id| Member { node_id: *id, store_id: members.nodes[id].0 }).collect(),
            );
            return Ok(());
        }
        let skip = Skip { log_id: subject.log_id, extent: extent.clone() };
        if !skip.is_proven_by(&self.commands().table(subject.group)) {
            return Ok(());
        }
        self.commands().advance(subject, Stage::Skipped(skip.extent)).await
    }
}

/// Whether the replica has stopped, and would get further if it started again.
fn needs_restart(record: &Record, stop: Option<Stop>) -> bool {
    match stop.map(|stop| stop.kind) {
        Some(StopKind::Failed | StopKind::FailedInRecovery) => record.stage == Stage::Requested,
        Some(StopKind::Diverged) => true,
        Some(StopKind::Held) | None => false,
    }
}

/// The decision that the positions of all `voters` allow, if any.
fn decide(log_id: LogId<u64>, voters: impl Iterator<Item = Position>) -> Option<Decision> {
    let mut extent: Option<Extent> = None;
    let mut have_all_agreed = true;
    for position in voters {
        match position {
            Position::Ran => return Some(Decision::Run(log_id)),
            Position::Agreed(failing) => {
                extent = Some(match extent {
                    Some(of_others) => of_others.union(failing),
                    None => failing,
                });
            }
            Position::Absent | Position::Behind | Position::Failed | Position::Skipped => {
                have_all_agreed = false
            }
        }
    }
    if !have_all_agreed {
        return None;
    }
    Some(Decision::Skip(Skip { log_id, extent: extent? }))
}

#[cfg(test)]
mod tests {
    use super::Position::{Absent, Agreed, Behind, Failed, Ran, Skipped};
    use super::*;

    #[test]
    fn a_command_is_skipped_only_if_every_voter_has_agreed() {
        let log_id = LogId::new(1, 1, 5);
        let writes = |numbers: &[u32]| Extent::Writes(numbers.iter().copied().collect());
        let skip = |extent| Some(Decision::Skip(Skip { log_id, extent }));
        let table = [
            (Agreed(writes(&[1])), skip(writes(&[1]))),
            (Agreed(writes(&[2])), skip(writes(&[1, 2]))),
            (Agreed(Extent::Command), skip(Extent::Command)),
            (Absent, None),
            (Behind, None),
            (Failed, None),
            (Skipped, None),
            (Ran, Some(Decision::Run(log_id))),
        ];
        for (other, expected) in table {
            for voters in [[Agreed(writes(&[1])), other.clone()], [other.clone(), Agreed(writes(&[1]))]] {
                assert_eq!(decide(log_id, voters.clone().into_iter()), expected, "{voters:?}");
            }
        }
        assert_eq!(decide(log_id, std::iter::empty()), None);
    }
}
