//! The task that dials the leaders, collects the peers' reports, and transfers leaderships.
//!
//! The task holds the node only weakly, so that it does not keep it running. An answer from anyone but the expected
//! node of this cluster counts as silence.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::{join, join_all};
use futures::{FutureExt, StreamExt, stream};
use hyper::StatusCode;
use openraft_adapters::Env;
use openraft_client::api::{Code, ErrorBody};
use openraft_client::exchange::{Answer, NoAnswer};
use openraft_engine::ClusterId;

use super::judge::{Complaints, Transfers, WhyStillLeads, staying_voters};
use super::knowledge::{Dials, ReportedDials, second_cluster_message};
use super::peers::Peers;
use crate::base::sets::named;
use crate::host::replica::Replica;
use crate::host::{Host, Phase};
use crate::peers::forward::Forwarder;
use crate::peers::report::{Dial, Report};
use crate::safeguards::space::{Capacity, shortages};

/// The time from the start of one round to the start of the next, while all dials succeed.
const ROUND_INTERVAL: Duration = Duration::from_secs(3);
/// The same while any dial fails, here or on a peer.
const ROUND_INTERVAL_AFTER_FAILURE: Duration = Duration::from_secs(1);
/// How long an answer may take, unless the election timeout is longer. This does not include connecting: the dialer has its
/// own limits for that, because a name may have several addresses.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// How many leadership transfers run at the same time.
const TRANSFER_CONCURRENCY: usize = 64;
/// How many transfers a round starts for each of the two reasons. The rest wait for the next round, which has newer reports.
const MAX_TRANSFERS_PER_ROUND: usize = 512;
/// How long a node that is shutting down waits for its dials. A closed port is detected much sooner.
const SHUTDOWN_DIALS_TIMEOUT: Duration = Duration::from_millis(500);

/// Starts the task. It ends when the node begins to close, which transfers all leaderships anyway.
pub(crate) fn start_dialling(node: &Arc<Replica>) {
    let host = &*node.host;
    let dials = Dials::on(host).clone();
    dials.lock().is_enabled = true;
    node.raft.avoid_as_leaders(Arc::new(move || dials.lock().avoided()));
    let task = DialTask {
        me: node.raft.replica().node_id,
        host: Arc::downgrade(&node.host),
        env: host.env.clone(),
        forwarder: host.forwarder.clone(),
        dials: Dials::on(host).clone(),
        answer_timeout: ANSWER_TIMEOUT.max(Duration::from_millis(host.config.election_timeout_max_ms)),
        peers: Peers::default(),
        transfers: Transfers::default(),
    };
    let closing = host.reached(Phase::Closing);
    let rounds = task.run(Arc::downgrade(node)).boxed();
    host.env.spawn("dials", async move {
        tokio::select! {
            biased;
            () = closing => {}
            () = rounds => {}
        }
    });
}

/// Dials all peers before this node transfers its leaderships during shutdown. A peer that is shutting down too still answers
/// on its open connections, and would otherwise be given a leadership that nobody can reach.
pub(crate) async fn dial_successors(node: &Replica) {
    let host = &*node.host;
    let is_enabled = Dials::on(host).lock().is_enabled;
    let Some(cluster_id) = node.cluster_id() else { return };
    if !is_enabled {
        return;
    }
    let mut peers = Peers::default();
    peers.update(node);
    let dials: Vec<_> = peers
        .addresses
        .iter()
        .map(|(id, address)| dial_successor(host, cluster_id, *id, address).boxed())
        .collect();
    // For a peer that has not answered by then, the previous result stands.
    let _ = host.env.timeout(SHUTDOWN_DIALS_TIMEOUT, join_all(dials)).await;
}

async fn dial_successor(host: &Host, cluster_id: ClusterId, id: u64, address: &str) {
    let answer = host.forwarder.dial(address, ANSWER_TIMEOUT).await;
    let failure = check_answer(id, cluster_id, answer).err().map(|error| error.to_string());
    Dials::on(host).lock().record_dial(host.env.now(), id, false, failure);
}

/// The state of the task.
struct DialTask {
    me: u64,
    host: Weak<Host>,
    env: Env,
    forwarder: Forwarder,
    dials: Dials,
    answer_timeout: Duration,
    peers: Peers,
    transfers: Transfers,
}

/// A leadership transfer that the current round will start.
struct PlannedTransfer {
    group: u64,
    target: u64,
}

impl DialTask {
    /// Runs rounds until the node is gone.
    async fn run(mut self, weak_node: Weak<Replica>) {
        let mut next_round_at = self.env.now() + ROUND_INTERVAL;
        loop {
            self.env.sleep_until(next_round_at).await;
            let started_at = self.env.now();

            let Some(node) = weak_node.upgrade() else { return };
            self.peers.update(&node);
            self.check_local_disk(&node.host);
            let cluster_id = node.cluster_id();
            drop(node);

            if let Some(cluster_id) = cluster_id {
                self.contact_peers(cluster_id).await;

                // Leaderships may have changed while this node waited for the answers.
                let Some(node) = weak_node.upgrade() else { return };
                self.peers.update(&node);
                drop(node);

                let mut planned = self.plan_transfers_for_failed_dials();
                planned.extend(self.plan_transfers_for_full_disk());
                self.run_transfers(&weak_node, planned).await;
            }

            let has_failures = !self.dials.lock().undialled().is_empty();
            let interval = if has_failures { ROUND_INTERVAL_AFTER_FAILURE } else { ROUND_INTERVAL };
            next_round_at = started_at + interval;
        }
    }

    fn check_local_disk(&self, host: &Host) {
        let disk = host.budget.probe();
        let threshold = 2 * Duration::from_millis(host.config.election_timeout_min_ms);
        let write_number = disk.unfinished_write();
        let syncs = disk.sync_times().unwrap_or_default();
        host.recorder.sample_syncs(&syncs);
        self.dials.lock().local_disk.check(self.env.now(), threshold, write_number, &syncs);
    }

    /// Asks every peer for its report and dials those that are due, all concurrently.
    async fn contact_peers(&self, cluster_id: ClusterId) {
        let started_at = self.env.now();
        let peer_ids = self.peers.addresses.keys().copied().collect();
        let due = self.dials.lock().plan_dials(&peer_ids, &self.peers.leaders);
        let mut requests = Vec::new();
        for (id, address) in &self.peers.addresses {
            requests.push(self.fetch_report(cluster_id, *id, address).boxed());
            if due.contains(id) {
                requests.push(self.dial(cluster_id, *id, address).boxed());
            }
        }
        for (id, address) in &self.peers.learners {
            requests.push(self.fetch_space(cluster_id, *id, address).boxed());
        }
        join_all(requests).await;
        let round_duration = self.env.now().since(started_at);
        self.dials.lock().round_duration = round_duration;
    }

    /// Opens a new connection to peer `id`, and records the result. Logs when this node can no longer connect to a
    /// peer that leads one of its groups, and when it can again.
    async fn dial(&self, cluster_id: ClusterId, id: u64, address: &str) {
        let failure =
            self.try_dial(cluster_id, id, address).await.err().map(|error| format!("{address} {error}"));
        let has_connected = failure.is_none();

        let mut results = self.dials.lock();
        let was_lost = results.lost_leaders().contains_key(&id);
        results.record_dial(self.env.now(), id, self.peers.leaders.contains(&id), failure);
        match results.lost_leaders().get(&id) {
            Some(why) if !was_lost => tracing::warn!(id = self.me, "{why}"),
            None if was_lost && has_connected => {
                tracing::info!(id = self.me, "can connect to node {id} again")
            }
            _ => {}
        }
    }

    /// After a failure, this also dials in small packets, to tell a wrong MTU from a peer that hangs.
    async fn try_dial(&self, cluster_id: ClusterId, id: u64, address: &str) -> Result<(), DialError> {
        let has_failed_before = self.dials.lock().has_failed(id);
        let padded = self.forwarder.dial(address, self.answer_timeout);
        if !has_failed_before {
            return check_answer(id, cluster_id, padded.await).map(drop);
        }
        let small = self.forwarder.dial_without_padding(address, self.answer_timeout);
        let (padded_answer, small_answer) = join(padded, small).await;
        match check_answer(id, cluster_id, padded_answer) {
            Ok(_) => Ok(()),
            Err(DialError::NoAnswer(NoAnswer::Silent(_))) if small_answer.is_ok() => {
                Err(DialError::LosesLargePackets)
            }
            Err(error) => Err(error),
        }
    }

    /// Asks peer `id` for its report, on an existing connection if there is one, and records what it says.
    async fn fetch_report(&self, cluster_id: ClusterId, id: u64, address: &str) {
        let watermark = self.host.upgrade().map(|host| Capacity::on(&host).ledger.lock().watermark());
        let answer = self.forwarder.ask_for_dials(address, self.answer_timeout).await;
        let report: Option<Report> = match &answer {
            Ok(answer) => serde_json::from_slice(&answer.body).ok(),
            Err(_) => None,
        };

        if let Some(host) = self.host.upgrade()
            && let Some(watermark) = watermark
        {
            let peer_report =
                report.as_ref().filter(|report| report.id == id && report.cluster_id == Some(cluster_id));
            Capacity::on(&host).record_report(self.env.now(), id, watermark, peer_report);
            self.record_peer_status(id, address, peer_report);
        }

        match check_answer(id, cluster_id, answer) {
            Ok(PeerDials { dials, round_duration }) => {
                let reported = ReportedDials { received_at: self.env.now(), dials, round_duration };
                self.dials.lock().reports.insert(id, reported);
            }
            Err(_) => {
                self.dials.lock().reports.remove(&id);
            }
        }

        let Some(host) = self.host.upgrade() else { return };
        // An empty report clears whatever was found at this address before.
        let report = report.unwrap_or_default();
        self.record_occupant(&host, cluster_id, id, &report);
        if report.cluster_id == Some(cluster_id) {
            host.learn_replaced_clusters(report.replaces).await;
        }
    }

    /// Asks learner `id` for its report, and records only its free space.
    async fn fetch_space(&self, cluster_id: ClusterId, id: u64, address: &str) {
        let Some(watermark) = self.host.upgrade().map(|host| Capacity::on(&host).ledger.lock().watermark())
        else {
            return;
        };
        // A learner must not delay the round by more than this, even if connecting to it hangs.
        let asking = self.forwarder.ask_for_dials(address, self.answer_timeout);
        let report: Option<Report> = match self.env.timeout(self.answer_timeout, asking).await {
            Ok(Ok(answer)) => serde_json::from_slice(&answer.body).ok(),
            Ok(Err(_)) | Err(_) => None,
        };
        let report = report.filter(|report| report.id == id && report.cluster_id == Some(cluster_id));
        if let Some(host) = self.host.upgrade() {
            Capacity::on(&host).record_report(self.env.now(), id, watermark, report.as_ref());
        }
    }

    /// Records the condition of the disk of peer `id`, its address and its state limit. Without a `report`, the disk is
    /// assumed to be fine, and the last known address and limit stay.
    fn record_peer_status(&self, id: u64, address: &str, report: Option<&Report>) {
        let mut results = self.dials.lock();
        if report.is_some_and(|report| report.spare_bytes == Some(0) || report.is_disk_slow) {
            results.with_bad_disks.insert(id);
        } else {
            results.with_bad_disks.remove(&id);
        }
        if let Some(report) = report {
            results.record_answer(id, address);
            match report.state_limit {
                Some(bytes) => results.state_limits.insert(id, bytes),
                None => results.state_limits.remove(&id),
            };
        }
    }

    /// Records whether the node that answered at the address of member `id` is alone, or belongs to a second cluster.
    fn record_occupant(&self, host: &Host, our_cluster: ClusterId, id: u64, report: &Report) {
        let mut results = self.dials.lock();
        if report.alone.is_some() {
            results.lone_nodes.insert(id);
        } else {
            results.lone_nodes.remove(&id);
        }

        let previous = results.in_second_cluster.remove(&id);
        if let Some(their_cluster) = second_cluster(host, our_cluster, id, report) {
            results.in_second_cluster.insert(id, their_cluster);
            if previous != Some(their_cluster) {
                tracing::error!(id = self.me, "{}", second_cluster_message(id, their_cluster));
            }
        }
    }

    /// Chooses the leaderships to transfer because a quorum cannot dial this node. Also records why it keeps other groups in
    /// which voters complain.
    fn plan_transfers_for_failed_dials(&mut self) -> Vec<PlannedTransfer> {
        let now = self.env.now();
        let max_dial_age = self.max_dial_age();
        let complaints = Complaints::about(self.me, &self.dials.lock().reports, now, max_dial_age);
        self.transfers.forget_old(now);

        let mut planned = Vec::new();
        let mut voters_by_reason: BTreeMap<WhyStillLeads, BTreeSet<u64>> = BTreeMap::new();
        for (voter_sets, groups) in &self.peers.led_groups {
            let complaining_voters = complaints.among(voter_sets);
            if complaining_voters.is_empty() {
                continue;
            }
            let targets = match complaints.targets(voter_sets) {
                Ok(targets) => targets,
                Err(why) => {
                    voters_by_reason.entry(why).or_default().extend(&complaining_voters);
                    continue;
                }
            };
            for led in groups {
                if planned.len() == MAX_TRANSFERS_PER_ROUND {
                    break;
                }
                match self.transfers.begin(now, led.group, led.term, &targets) {
                    Ok(target) => planned.push(PlannedTransfer { group: led.group, target }),
                    Err(why) => voters_by_reason.entry(why).or_default().extend(&complaining_voters),
                }
            }
        }

        if !planned.is_empty() {
            tracing::warn!(
                id = self.me,
                groups = planned.len(),
                "a quorum cannot connect to this node: transferring leadership"
            );
        }
        self.record_reasons_for_leading(&voters_by_reason);
        planned
    }

    /// How old a peer's dial can be while it is still the latest one, apart from the duration of that peer's last round.
    fn max_dial_age(&self) -> Duration {
        // The reports have aged during this node's round.
        let local_round = self.dials.lock().round_duration.max(self.answer_timeout);
        // The peer pauses between its rounds, and its current round may be slower than its last.
        local_round + ROUND_INTERVAL_AFTER_FAILURE + self.answer_timeout
    }

    /// Stores one message per reason for the status, and logs those that are new.
    fn record_reasons_for_leading(&self, voters_by_reason: &BTreeMap<WhyStillLeads, BTreeSet<u64>>) {
        let mut messages = Vec::new();
        for (why, voters) in voters_by_reason {
            messages.push(format!(
                "{} cannot connect to this node. It is still the leader, because {}",
                named("node", voters),
                why.reason()
            ));
        }
        let mut results = self.dials.lock();
        for message in &messages {
            if !results.reasons_for_leading.contains(message) {
                tracing::warn!(id = self.me, "{message}");
            }
        }
        results.reasons_for_leading = messages;
    }

    /// Chooses the leaderships to transfer because this node's disk is full. It could neither store nor apply the writes that
    /// the other voters have space for.
    fn plan_transfers_for_full_disk(&mut self) -> Vec<PlannedTransfer> {
        let mut planned = Vec::new();
        if self.peers.led_groups.is_empty() || !self.is_disk_full() {
            return planned;
        }
        let candidates = self.peers_fit_to_lead();
        let now = self.env.now();
        for (voter_sets, groups) in &self.peers.led_groups {
            let targets: Vec<u64> = staying_voters(voter_sets).filter(|id| candidates.contains(id)).collect();
            for led in groups {
                if planned.len() == MAX_TRANSFERS_PER_ROUND {
                    break;
                }
                if let Ok(target) = self.transfers.begin(now, led.group, led.term, &targets) {
                    planned.push(PlannedTransfer { group: led.group, target });
                }
            }
        }

        if !planned.is_empty() {
            tracing::warn!(
                id = self.me,
                groups = planned.len(),
                "this node's disk is full: transferring leadership"
            );
        }
        planned
    }

    fn is_disk_full(&self) -> bool {
        self.host.upgrade().is_some_and(|host| shortages::spare_bytes(&host) == Some(0))
    }

    /// The peers that answer, and that there is no reason to avoid as leaders.
    fn peers_fit_to_lead(&self) -> BTreeSet<u64> {
        let results = self.dials.lock();
        let avoided = results.avoided();
        results.reports.keys().copied().filter(|id| !avoided.contains(id)).collect()
    }

    /// Runs the `planned` transfers concurrently, and records when each one ends.
    async fn run_transfers(&mut self, weak_node: &Weak<Replica>, planned: Vec<PlannedTransfer>) {
        let mut transfers = Vec::new();
        for PlannedTransfer { group, target } in planned {
            transfers
                .push(transfer_leadership(weak_node.clone(), group, target).map(move |()| group).boxed());
        }
        let mut ended = stream::iter(transfers).buffer_unordered(TRANSFER_CONCURRENCY);
        while let Some(group) = ended.next().await {
            self.transfers.end(self.env.now(), group);
        }
    }
}

async fn transfer_leadership(weak_node: Weak<Replica>, group: u64, to: u64) {
    let Some(raft) = weak_node.upgrade().and_then(|node| node.raft_of(group)) else { return };
    if let Err(error) = raft.transfer_leader(Some(to)).await {
        tracing::debug!(group, to, %error, "the leadership is not handed over");
        // The target may have been elected anyway, but cannot connect to this node to say so. A quiescent leader would find
        // out only after minutes.
        let _ = raft.trigger_heartbeat().await;
    }
}

/// If the `report` from the address of member `id` reveals a second version of this cluster, returns its id. An unrelated
/// cluster that merely reuses the address does not count.
fn second_cluster(host: &Host, our_cluster: ClusterId, id: u64, report: &Report) -> Option<ClusterId> {
    let their_cluster = report.cluster_id?;
    let has_same_identity = report.id == id && report.cluster_name.as_ref() == Some(&host.cluster_name);
    // A lone node may be this member without its directory, whatever it calls itself now.
    let is_related = has_same_identity || report.alone.is_some() || report.replaces.contains(&our_cluster);
    if is_related && their_cluster != our_cluster { Some(their_cluster) } else { None }
}

/// What a peer has reported about its dials. It is empty for a release that does not report them.
#[derive(Debug, Default, PartialEq)]
struct PeerDials {
    dials: BTreeMap<u64, Dial>,
    round_duration: Duration,
}

/// Why a request did not reach the expected node. In messages, the text follows the address.
#[derive(Debug, PartialEq, thiserror::Error)]
enum DialError {
    #[error(transparent)]
    NoAnswer(#[from] NoAnswer),
    #[error("answers small requests but not large ones: check the MTU of the network")]
    LosesLargePackets,
    #[error("is the address of node {0}")]
    OtherNode(u64),
    #[error("is the address of a node that is not in this cluster")]
    OtherCluster,
    #[error("responded: {0}")]
    Refused(String),
    #[error("responded with {0}, which is not a node's response")]
    NotANode(StatusCode),
}

/// Checks that `answer` comes from node `id` of the cluster `cluster_id`, and returns the dials that it reports.
fn check_answer(
    id: u64,
    cluster_id: ClusterId,
    answer: Result<Answer, NoAnswer>,
) -> Result<PeerDials, DialError> {
    let answer = answer?;
    if let Ok(report) = serde_json::from_slice::<Report>(&answer.body) {
        if report.cluster_id != Some(cluster_id) {
            return Err(DialError::OtherCluster);
        }
        if report.id != id {
            return Err(DialError::OtherNode(report.id));
        }
        return Ok(PeerDials { dials: report.dials, round_duration: report.round });
    }
    match ErrorBody::of(&answer.body) {
        // An earlier release does not know the route. How it says so depends on whether it has the routes for clients.
        Some(ErrorBody { code: Code::UnknownRoute, .. }) => Ok(PeerDials::default()),
        None if answer.status == StatusCode::NOT_FOUND && answer.body.is_empty() => Ok(PeerDials::default()),
        Some(error) => Err(DialError::Refused(error.message)),
        None => Err(DialError::NotANode(answer.status)),
    }
}

#[cfg(feature = "routes")]
#[cfg(test)]
mod tests {
    use axum::{Json, Router};
    use openraft_client::exchange::{Connect, HttpVersion, Stream};
    use openraft_network_http::Dialer;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    /// The result of dialling node 2 of cluster 5, if `server` listens at its address.
    async fn dialled(server: Router) -> Result<PeerDials, DialError> {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let timeout = Duration::from_secs(60);
        tokio::spawn(axum::serve(listener, server).into_future());
        let forwarder = Forwarder::new(Env::tokio(), Dialer::new(None, timeout), None, Default::default());
        check_answer(2, ClusterId(5), forwarder.dial(&address, timeout).await)
    }

    fn node(id: u64, cluster: u128) -> Router {
        let report = Json(Report { id, cluster_id: Some(ClusterId(cluster)), ..Report::default() });
        Router::new().fallback(async move || report)
    }

    fn other_server(status: StatusCode, body: &'static str) -> Router {
        Router::new().fallback(async move || (status, body))
    }

    #[tokio::test]
    async fn a_dial_succeeds_if_the_expected_node_or_an_earlier_release_answers() {
        let no_token = r#"{"code":"unauthorized","message":"it requires its token"}"#;
        for (server, failure) in [
            (node(2, 5), None),
            (Router::new().fallback(crate::http::admin::error::unknown_route), None),
            (other_server(StatusCode::NOT_FOUND, ""), None),
            (node(3, 5), Some("of node 3")),
            (node(2, 6), Some("not in this cluster")),
            (other_server(StatusCode::UNAUTHORIZED, no_token), Some("its token")),
            (other_server(StatusCode::BAD_GATEWAY, ""), Some("502")),
            (other_server(StatusCode::NOT_FOUND, "<html>"), Some("404")),
        ] {
            match (dialled(server).await, failure) {
                (Ok(reported), None) if reported.dials.is_empty() => {}
                (Err(error), Some(words)) if error.to_string().contains(words) => {}
                (found, _) => panic!("{found:?} instead of {failure:?}"),
            }
        }
    }

    /// Connects to a node of an earlier release, under a name whose first address drops packets.
    struct SecondAddress;

    #[async_trait::async_trait]
    impl Connect for SecondAddress {
        async fn connect(&self, _: &str, _: HttpVersion) -> Result<Box<dyn Stream>, String> {
            tokio::time::sleep(2 * ANSWER_TIMEOUT).await;
            let (near, mut far) = tokio::io::duplex(1024);
            tokio::spawn(async move {
                while far.read(&mut [0; 1024]).await.is_ok_and(|read| read > 0) {
                    far.write_all(b"HTTP/1.1 404 Not Found\r\ncontent-length: 0\r\n\r\n").await.unwrap();
                }
            });
            Ok(Box::new(near))
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_may_take_as_long_as_the_dialer_allows() {
        let forwarder = Forwarder::new(Env::tokio(), SecondAddress, None, Default::default());
        let dialled = forwarder.dial("node:1", ANSWER_TIMEOUT).await;
        let asked = forwarder.ask_for_dials("node:1", ANSWER_TIMEOUT).await;
        for answer in [dialled, asked] {
            assert_eq!(check_answer(2, ClusterId(5), answer), Ok(PeerDials::default()));
        }
    }
}
