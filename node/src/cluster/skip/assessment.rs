//! Explains to an operator whether a failed command can be skipped, and how far its skip has come. These are pure functions
//! of the members' reports. The groups decide for themselves, so nothing here is needed for safety.

use std::collections::{BTreeMap, BTreeSet};

use openraft_engine::{ClusterVersion, LogId};
use serde::{Deserialize, Serialize};

use super::report::{Members, Position, Reports, departed_voters, positions};
use crate::base::sets::named;
use crate::safeguards::failed_commands::record::{Failure, Record, Stage, saved_command_name};
use crate::safeguards::failed_commands::{Stop, StopKind, skip_command_line};

/// A command on which the application has failed. See [`RaftNode::failed_command`](crate::RaftNode::failed_command).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct FailedCommand {
    /// The number of its group.
    pub group: u64,
    /// Its entry in the group's log.
    pub log_id: LogId<u64>,
    /// The first 2,000 characters of its `Debug` output. Empty once all replicas have skipped it.
    pub command: String,
    /// The application's error, or the message of its panic. Empty like `command`.
    pub cause: String,
    /// Whether it can be skipped.
    pub state: SkipState,
    /// Whether it may have been applied and acknowledged, because a voter has failed on it only in a replay, or because a
    /// voter has been removed since. A skip is then refused, unless it [accepts that loss](crate::recovery::SkipRequest::accepting_loss).
    pub may_be_acknowledged: bool,
    /// The reason for that state, and what to do, as text for an operator.
    pub detail: String,
}

/// Whether a [`FailedCommand`] can be skipped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum SkipState {
    /// An operator may ask to skip it.
    Skippable,
    /// An operator has asked, and some replica has not skipped it yet.
    UnderWay,
    /// Every voter that responds has skipped it.
    Skipped,
    /// It cannot be skipped.
    Refused,
}

/// Why a skip needs the operator's consent. `replicas` names those that have failed only in a replay.
pub(crate) fn replay_warning(replicas: &str) -> String {
    format!(
        "On {replicas}, the command first failed after a restart, so an earlier build may have applied and acknowledged it, \
         and later commands may depend on it. If the failure began with an upgrade, go back to that build. If the build \
         has not changed and its `apply` is deterministic, nothing is lost. To skip the command, add --accept-loss"
    )
}

/// The command that needs attention first. Voters come before learners, which may be stuck at one that was skipped long ago.
pub(super) fn first_failed_entry(reports: &Reports) -> Option<LogId<u64>> {
    let voters = newest_members(reports).voters;
    let stops = reports.iter().filter_map(|(id, report)| Some((*id, report.unresolved_stop()?)));
    let (_, first) = stops.min_by_key(|(id, stop)| {
        (stop.kind != StopKind::FailedInRecovery, !voters.contains(id), stop.subject.log_id.index)
    })?;
    Some(first.subject.log_id)
}

/// The latest membership that any replica knows.
pub(super) fn newest_members(reports: &Reports) -> Members {
    let newest = reports.values().map(|report| &report.members).max_by_key(|members| members.log_id);
    newest.cloned().unwrap_or_default()
}

/// The replica that a recovery has made the only member, if it has failed at `log_id`.
pub(super) fn recovery_source(reports: &Reports, log_id: LogId<u64>) -> Option<u64> {
    let mut sources =
        reports.iter().filter(|(_, report)| report.stop_at(log_id) == Some(StopKind::FailedInRecovery));
    sources.next().map(|(id, _)| *id)
}

/// Why some replica cannot take its next step.
pub(super) fn first_obstacle(reports: &Reports) -> Option<String> {
    let (id, obstacle) = reports.iter().find_map(|(id, report)| Some((id, report.obstacle.as_ref()?)))?;
    Some(format!("node {id} cannot record the skip ({obstacle})"))
}

pub(super) fn assess(group: u64, log_id: LogId<u64>, reports: &Reports) -> FailedCommand {
    let records: Vec<&Record> = reports.values().filter_map(|report| report.record_at(log_id)).collect();
    let failure = records.iter().find_map(|record| record.failure.as_ref());
    let members = newest_members(reports);
    let positions = positions(&members, reports, log_id);
    let facts = Facts { group, log_id, reports, records, failure, members, positions };
    let (state, mut detail) = facts.judge();
    let warning = match state {
        SkipState::Skippable | SkipState::UnderWay => facts.loss_warning(),
        SkipState::Skipped | SkipState::Refused => None,
    };
    if let Some(warning) = &warning {
        detail = format!("{detail}. {warning}");
    }
    FailedCommand {
        group,
        log_id,
        command: failure.map(|failure| failure.command.clone()).unwrap_or_default(),
        cause: failure.map(|failure| failure.cause.clone()).unwrap_or_default(),
        state,
        may_be_acknowledged: warning.is_some(),
        detail,
    }
}

struct Facts<'a> {
    group: u64,
    log_id: LogId<u64>,
    reports: &'a Reports,
    /// The replicas' records of this command.
    records: Vec<&'a Record>,
    failure: Option<&'a Failure>,
    members: Members,
    positions: BTreeMap<u64, Position>,
}

impl Facts<'_> {
    fn judge(&self) -> (SkipState, String) {
        if let Some(reason) = self.mistaken_entry().or_else(|| self.refusal()) {
            return (SkipState::Refused, reason);
        }
        let is_pending = self.records.iter().any(|record| record.is_pending());
        let state = if is_pending { SkipState::UnderWay } else { SkipState::Skippable };
        // Once one replica has the request, it passes that on until the skip is done.
        if is_pending && let Some(obstacle) = first_obstacle(self.reports) {
            return (state, format!("{obstacle}. The skip continues once it can"));
        }
        if let Some(source) = recovery_source(self.reports, self.log_id) {
            let detail = format!(
                "a recovery has made node {source} the group's only member, and it has stopped at this command. \
                 The voters that were lost may have applied and acknowledged it"
            );
            return (state, detail);
        }
        if !self.voters_at(|position| *position == Position::Skipped).is_empty() {
            return self.after_decision(state);
        }
        if !is_pending && self.voters_at(|position| *position == Position::Failed).is_empty() {
            let reason = format!("no voter that responds has stopped at this entry{}", self.absent_members());
            return (SkipState::Refused, reason);
        }
        (state, self.before_decision())
    }

    /// Why the skip needs the operator to accept a loss, if it does.
    fn loss_warning(&self) -> Option<String> {
        let departed = self.departed_voters();
        if !departed.is_empty() {
            // This comes first, because it does not depend on the builds that are running now.
            return Some(format!(
                "The voters no longer include {}, which may have applied and acknowledged the command. If another build ran \
                 there, or an earlier one anywhere, deploy that one. To skip the command anyway, add --accept-loss",
                named("node", &departed)
            ));
        }
        let replaying = self.awaiting_consent();
        if replaying.is_empty() { None } else { Some(replay_warning(&named("node", &replaying))) }
    }

    fn departed_voters(&self) -> BTreeSet<u64> {
        // The operator has already accepted the losses of a recovery.
        let is_recovery = recovery_source(self.reports, self.log_id).is_some();
        if is_recovery || self.positions.values().any(|position| *position == Position::Skipped) {
            return BTreeSet::new();
        }
        departed_voters(&self.members, self.reports, self.log_id)
    }

    /// The replicas that will not agree unless the operator accepts a loss.
    fn awaiting_consent(&self) -> BTreeSet<u64> {
        let mut awaiting = BTreeSet::new();
        for (id, report) in self.reports {
            let is_stopped = report.stop_at(self.log_id).is_some();
            if is_stopped && report.record_at(self.log_id).is_some_and(Record::lacks_consent) {
                awaiting.insert(*id);
            }
        }
        awaiting
    }

    /// Says where the group has stopped, if no replica knows of a failure or a skip at this entry.
    fn mistaken_entry(&self) -> Option<String> {
        let is_skipped = self.positions.values().any(|position| *position == Position::Skipped);
        if !self.records.is_empty() || is_skipped {
            return None;
        }
        let failed_entry = first_failed_entry(self.reports).filter(|entry| *entry != self.log_id)?;
        Some(format!("no replica has stopped there. The command that has failed is at entry {failed_entry}"))
    }

    fn refusal(&self) -> Option<String> {
        for (id, report) in self.reports {
            let has_failed =
                matches!(report.stop_at(self.log_id), Some(StopKind::Failed | StopKind::FailedInRecovery));
            if has_failed && report.record_at(self.log_id).is_some_and(|record| record.skip().is_some()) {
                return Some(format!(
                    "some writes of this bundle were skipped, and node {id} fails on the rest. Run the build that \
                     the voters had at the skip, or one that handles the command"
                ));
            }
        }
        let have_run = self.voters_at(|position| *position == Position::Ran);
        if !have_run.is_empty() {
            return Some(format!(
                "this entry was applied on {}, and may have been acknowledged. So the failure is local, or depends \
                 on the build: run the same build and settings on the other nodes, and restart them",
                named("node", &have_run)
            ));
        }
        if self.records.iter().any(|record| record.stage == Stage::MustRun) {
            return Some(
                "a voter has applied this entry, and may have acknowledged it. Deploy a build that handles the command"
                    .to_owned(),
            );
        }
        let cluster_version = self.reports.values().map(|report| report.cluster_version).max()?;
        version_refusal(self.group, cluster_version, self.failure?)
    }

    /// The group has skipped the command. `state` applies if a member is still stuck at it.
    fn after_decision(&self, state: SkipState) -> (SkipState, String) {
        let stuck = self.members_at(|position| *position == Position::Failed);
        if !stuck.is_empty() {
            return (
                state,
                format!("the group has skipped this command, except on {}", named("node", &stuck)),
            );
        }
        let mut awaited = self.members_at(|position| matches!(position, Position::Agreed(_)));
        awaited.extend(self.voters_at(|position| *position == Position::Behind));
        if !awaited.is_empty() {
            return (SkipState::UnderWay, format!("waiting for {} to skip it too", named("node", &awaited)));
        }
        let file = saved_command_name(self.group, self.log_id);
        (SkipState::Skipped, format!("each voter has saved the command in its directory, as {file}"))
    }

    fn before_decision(&self) -> String {
        let stopped = self.voters_at(|position| matches!(position, Position::Failed | Position::Agreed(_)));
        let behind = self.voters_at(|position| *position == Position::Behind);
        let absent = self.voters_at(|position| *position == Position::Absent);
        let have_run = self.members_at(|position| *position == Position::Ran);
        let mut sentences = Vec::new();
        if !stopped.is_empty() {
            sentences.push(format!("the application has failed on {}", named("voter", &stopped)));
        } else {
            sentences.push("the replicas are trying the command once more".to_owned());
        }
        if !behind.is_empty() {
            sentences.push(format!(
                "The command has not reached {} yet. It is skipped only if it fails there too",
                named("voter", &behind)
            ));
        }
        if !absent.is_empty() {
            sentences.push(self.advice_for_absent(&absent));
        }
        if !have_run.is_empty() {
            sentences.push(format!(
                "It has succeeded on {}, where reads may have shown its effects. That state will be replaced",
                named("learner", &have_run)
            ));
        }
        sentences.join(". ")
    }

    fn advice_for_absent(&self, absent: &BTreeSet<u64>) -> String {
        let start = match self.group {
            0 => "If it has stopped at this command, run `raftctl skip-command --dir DIR` there and start it",
            _ => "Start it",
        };
        let recover = if self.group == 0 { "`raftctl recover`" } else { "`raftctl recover-groups`" };
        format!(
            "There is no usable answer from {}, which may have applied and acknowledged the command. Nothing is \
             skipped until every voter has agreed or is removed. {start}. If it is lost, request the skip with \
             --accept-loss, and then remove it with `raftctl member remove ID`. If that leaves no majority, use {recover}, \
             and skip the command afterwards",
            named("voter", absent)
        )
    }

    /// A suffix that names the members without a usable answer, if there are any.
    fn absent_members(&self) -> String {
        let absent = self.members_at(|position| *position == Position::Absent);
        if absent.is_empty() {
            String::new()
        } else {
            format!("; no usable answer from {}", named("node", &absent))
        }
    }

    fn members_at(&self, matches: impl Fn(&Position) -> bool) -> BTreeSet<u64> {
        self.positions.iter().filter(|(_, position)| matches(position)).map(|(id, _)| *id).collect()
    }

    fn voters_at(&self, matches: impl Fn(&Position) -> bool) -> BTreeSet<u64> {
        &self.members_at(matches) & &self.members.voters
    }
}

/// Why the versions do not allow skipping the command of `failure`. Any other group follows `cluster_version` once it runs.
pub(crate) fn version_refusal(
    group: u64,
    cluster_version: ClusterVersion,
    failure: &Failure,
) -> Option<String> {
    let needed = ClusterVersion::VERSIONED_APPLY;
    // Below that version, a snapshot has no place for the evidence.
    let can_record = failure.cluster_version >= ClusterVersion::PLAN;
    if can_record && cluster_version >= needed {
        return None;
    }
    let advice = if can_record && group != 0 {
        "upgrade all nodes and run `raftctl raise-version`"
    } else {
        "deploy a build that handles the command"
    };
    Some(format!("skipping a command needs cluster version {needed}: {advice}"))
}

/// One message for each command at which replicas have stopped, for the cluster's health status.
pub(crate) fn describe_stops<'a>(stops: impl Iterator<Item = (u64, &'a Stop)>) -> Vec<String> {
    let mut nodes_by_command = BTreeMap::<(u64, LogId<u64>), BTreeSet<u64>>::new();
    for (node, stop) in stops {
        nodes_by_command.entry((stop.subject.group, stop.subject.log_id)).or_default().insert(node);
    }
    let mut messages = Vec::new();
    for ((group, log_id), nodes) in nodes_by_command {
        messages.push(describe_stop(group, log_id, &nodes));
    }
    messages
}

fn describe_stop(group: u64, log_id: LogId<u64>, nodes: &BTreeSet<u64>) -> String {
    format!(
        "the application has failed on the command at entry {log_id} of group {group}, on {}. The data is intact: \
         deploy a build that handles the command, or see it and skip it with {}",
        named("node", nodes),
        skip_command_line(group)
    )
}
