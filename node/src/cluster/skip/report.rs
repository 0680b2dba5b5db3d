//! `Report`: where one replica stands in relation to the commands that have failed in its group.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openraft_engine::{ClusterVersion, LogId, LogIdOptionExt, StoreId};
use serde::{Deserialize, Serialize};

use super::request::SkipRequest;
use crate::erased::groups::AnyGroupStatus;
use crate::erased::metrics::Metrics;
use crate::host::replica::Replica;
use crate::peers::members::ask_each;
use crate::peers::whois::Found;
use crate::safeguards::failed_commands::decision::{Extent, skipped_indexes};
use crate::safeguards::failed_commands::record::{Record, Stage, Subject};
use crate::safeguards::failed_commands::{FailedCommands, Stop, StopKind};

/// The path at which a node answers a [`Query`]. Release 0.5.0 does not have it.
pub(crate) const SKIP_PATH: &str = "/node/v1/skip";

/// How long a node may take to answer.
const TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Query {
    pub(super) group: u64,
    /// Only the replica with this store takes note of the request.
    pub(super) request: Option<(StoreId, SkipRequest)>,
}

/// The members of a group, as one replica knows them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Members {
    pub(super) log_id: Option<LogId<u64>>,
    /// Those of all voter sets.
    pub(super) voters: BTreeSet<u64>,
    /// The store and the address of each voter and learner.
    pub(super) nodes: BTreeMap<u64, (StoreId, String)>,
}

impl Members {
    pub(super) fn of(metrics: &Metrics) -> Self {
        let membership = &metrics.membership.membership;
        let nodes =
            membership.nodes().iter().map(|(id, member)| (*id, (member.store_id, member.node.addr.clone())));
        Self { log_id: metrics.membership.log_id, voters: membership.voter_ids(), nodes: nodes.collect() }
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Report {
    pub(super) store_id: StoreId,
    /// Empty if the replica could not start, or is starting.
    pub(super) members: Members,
    pub(super) is_running: bool,
    pub(super) applied: Option<u64>,
    pub(super) stop: Option<Stop>,
    pub(super) records: Vec<Record>,
    /// The indexes of the commands that its state has skipped.
    pub(super) skipped: BTreeSet<u64>,
    /// That of its node's group 0.
    pub(super) cluster_version: ClusterVersion,
    /// Why it could not record the request in the query, or its agreement.
    pub(super) obstacle: Option<String>,
}

/// Where one member stands in relation to one command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Position {
    /// It does not respond, or has stopped for another reason. It may have run the command.
    Absent,
    /// It has not reached the command.
    Behind,
    /// It has stopped at the command.
    Failed,
    /// It has failed on the command, and will not run it unless the group decides so.
    Agreed(Extent),
    /// It knows that the group has skipped the command.
    Skipped,
    Ran,
}

impl Report {
    pub(super) fn record_at(&self, log_id: LogId<u64>) -> Option<&Record> {
        self.records.iter().find(|record| record.subject.log_id == log_id)
    }

    /// How the replica has stopped, if it has at the entry `log_id`.
    pub(super) fn stop_at(&self, log_id: LogId<u64>) -> Option<StopKind> {
        let stop = self.stop?;
        if stop.subject.log_id == log_id { Some(stop.kind) } else { None }
    }

    /// Its stop, unless the replica is about to get past it without help.
    pub(super) fn unresolved_stop(&self) -> Option<Stop> {
        let stop = self.stop?;
        let is_resolved = match stop.kind {
            StopKind::Failed | StopKind::FailedInRecovery => false,
            StopKind::Held => !self.record_at(stop.subject.log_id).is_some_and(Record::is_pending),
            StopKind::Diverged => true,
        };
        if is_resolved { None } else { Some(stop) }
    }

    fn position(&self, log_id: LogId<u64>) -> Position {
        let record = self.record_at(log_id);
        if self.skipped.contains(&log_id.index) || record.is_some_and(|record| record.skip().is_some()) {
            return Position::Skipped;
        }
        // A replica that fails also rolls back the commands before that one in its batch, although they have run.
        let stopped_later = self.stop.is_some_and(|stop| stop.subject.log_id.index > log_id.index);
        if self.applied >= Some(log_id.index) || stopped_later {
            return Position::Ran;
        }
        match (self.stop_at(log_id), record.map(|record| &record.stage)) {
            (Some(StopKind::Held), Some(Stage::Agreed(extent))) => Position::Agreed(extent.clone()),
            (Some(StopKind::Failed | StopKind::FailedInRecovery), _) => Position::Failed,
            _ if self.is_running => Position::Behind,
            _ => Position::Absent,
        }
    }
}

/// The reports of the nodes that have a replica of one group, by node id.
pub(super) type Reports = BTreeMap<u64, Report>;

/// The position of each of `members`. A report from another store than the membership names does not count.
pub(super) fn positions(members: &Members, reports: &Reports, log_id: LogId<u64>) -> BTreeMap<u64, Position> {
    let mut positions = BTreeMap::new();
    for (id, (store_id, _)) in &members.nodes {
        let position = match reports.get(id) {
            Some(report) if report.store_id == *store_id => report.position(log_id),
            _ => Position::Absent,
        };
        positions.insert(*id, position);
    }
    positions
}

/// The nodes that may have acknowledged the command, but that a skip no longer asks. Empty once an operator has accepted that
/// loss. Only the reports of `members` count, because the leader sees no others.
pub(super) fn departed_voters(members: &Members, reports: &Reports, log_id: LogId<u64>) -> BTreeSet<u64> {
    let mut departed = BTreeSet::new();
    for record in members.nodes.keys().filter_map(|id| reports.get(id)?.record_at(log_id)) {
        if record.accepts_loss {
            return BTreeSet::new();
        }
        for (id, store_id) in record.failure.iter().flat_map(|failure| &failure.voters) {
            let still_votes = members.voters.contains(id) && members.nodes[id].0 == *store_id;
            if !still_votes {
                departed.insert(*id);
            }
        }
    }
    departed
}

/// Answers `query` on this node. `None` if it has no replica that matters for a skip.
pub(crate) async fn answer(node: &Replica, query: Query) -> Option<Report> {
    let Query { group, request } = query;
    let report = own_report(node, group)?;
    let Some((store_id, SkipRequest { log_id, accepts_loss })) = request else { return Some(report) };
    let is_undecided =
        matches!(report.position(log_id), Position::Behind | Position::Failed | Position::Agreed(_));
    if store_id != report.store_id || !is_undecided {
        return Some(report);
    }
    let requested =
        FailedCommands::on(&node.host).request_skip(Subject { group, store_id, log_id }, accepts_loss).await;
    let mut report = own_report(node, group)?;
    if let Err(error) = requested {
        report.obstacle = Some(error.to_string());
    }
    Some(report)
}

fn own_report(node: &Replica, group: u64) -> Option<Report> {
    let commands = FailedCommands::on(&node.host);
    let running = match group {
        0 => Some(node.raft.clone()),
        _ => node.host.groups()?.replica(group).map(|replica| replica.raft),
    };
    let mut report = Report { cluster_version: node.host.versions.for_groups(), ..Report::default() };
    match running {
        Some(raft) => {
            let metrics = raft.metrics();
            report.store_id = raft.replica().store_id;
            report.members = Members::of(&metrics);
            report.is_running = metrics.fatal.is_none();
            report.applied = metrics.applied.index();
        }
        None => report.store_id = store_of_unstarted(node, group)?,
    }
    report.stop = commands.stop_of(group).filter(|stop| stop.subject.store_id == report.store_id);
    report.records = commands.records_of(group, report.store_id);
    report.obstacle = report.records.iter().find_map(|record| commands.obstacle_of(record.subject));
    // The table is read after the metrics, so it has the evidence of every skip that they count as applied.
    report.skipped = skipped_indexes(&commands.table(group));
    Some(report)
}

/// The store of a replica that could not start or is being restarted, if it has a record.
fn store_of_unstarted(node: &Replica, group: u64) -> Option<StoreId> {
    let (_, status) = node.host.group_statuses().into_iter().find(|(number, _)| *number == group)?;
    if !matches!(status, AnyGroupStatus::Failed { .. } | AnyGroupStatus::Changing) {
        return None;
    }
    let records = FailedCommands::on(&node.host).records();
    let newest = records.iter().rfind(|record| record.subject.group == group)?;
    Some(newest.subject.store_id)
}

/// The replicas of this node that have stopped at a command, or hold one.
pub(crate) fn own_stops(node: &Replica) -> Vec<Stop> {
    let records = FailedCommands::on(&node.host).records();
    let groups: BTreeSet<u64> = records.iter().map(|record| record.subject.group).collect();
    groups.into_iter().filter_map(|group| own_report(node, group)?.unresolved_stop()).collect()
}

/// Asks the nodes in `members`, including this one. It also passes on `request`.
pub(super) async fn gather(
    node: &Replica,
    group: u64,
    members: &Members,
    request: Option<SkipRequest>,
) -> Reports {
    let me = node.raft.replica().node_id;
    let addresses = members.nodes.iter().map(|(id, (_, address))| (*id, address.clone())).collect();
    let answers = ask_each(&node.host.env, addresses, Some(2 * TIMEOUT), |id, address| async move {
        let (store_id, _) = members.nodes[&id];
        let query = Query { group, request: request.map(|request| (store_id, request)) };
        if id == me {
            return answer(node, query).await;
        }
        match node.host.forwarder.post_json::<Option<Report>>(&address, SKIP_PATH, &query, TIMEOUT).await {
            Found::Node(report) => *report,
            _ => None,
        }
    });
    answers.await.into_iter().filter_map(|(id, report)| Some((id, report.flatten()?))).collect()
}

#[cfg(test)]
mod tests {
    use openraft_engine::LeaderId;

    use super::*;
    use crate::safeguards::failed_commands::record::Failure;

    const LOG_ID: LogId<u64> = LogId { leader_id: LeaderId { term: 1, node_id: 1 }, index: 5 };

    /// The report of a replica that has failed, and knows of these former voters. Each store has its node's id as its number.
    fn report(voters: &[u64], accepts_loss: bool) -> Report {
        let failure = Failure {
            command: String::new(),
            cause: String::new(),
            cluster_version: ClusterVersion::NEWEST,
            voters: voters.iter().map(|&id| (id, StoreId(id.into()))).collect(),
            may_have_run: false,
        };
        let subject = Subject { group: 1, store_id: StoreId::default(), log_id: LOG_ID };
        let record = Record { subject, stage: Stage::Failed, failure: Some(failure), accepts_loss };
        Report { records: vec![record], ..Report::default() }
    }

    /// `voters` has the id and the store of each current voter.
    fn departed(reports: &Reports, voters: &[(u64, u128)]) -> Vec<u64> {
        let nodes: BTreeMap<_, _> =
            voters.iter().map(|&(id, store)| (id, (StoreId(store), String::new()))).collect();
        let members = Members { log_id: None, voters: nodes.keys().copied().collect(), nodes };
        departed_voters(&members, reports, LOG_ID).into_iter().collect()
    }

    #[test]
    fn a_voter_that_has_left_or_has_a_new_store_needs_consent() {
        let all = [(1, 1), (2, 2), (3, 3)];
        let mut reports = Reports::from([(1, report(&[1, 2, 3], false))]);
        assert!(departed(&reports, &all).is_empty());
        assert_eq!(departed(&reports, &[(1, 1), (2, 2)]), [3]);
        assert_eq!(departed(&reports, &[(1, 1), (2, 2), (3, 33)]), [3]);

        reports.insert(2, report(&[1, 2, 3, 4], false));
        assert_eq!(departed(&reports, &all), [4], "it became a voter after the command");
        reports.insert(4, report(&[], true));
        assert_eq!(departed(&reports, &all), [4], "the leader would not see this consent");
        reports.insert(3, report(&[], true));
        assert!(departed(&reports, &all).is_empty());
    }
}
