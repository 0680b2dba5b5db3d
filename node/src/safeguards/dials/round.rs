//! The task that dials the leaders, asks the other voters for their dials, and hands over.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::join_all;
use futures::{FutureExt, StreamExt, stream};
use hyper::StatusCode;
use openraft_adapters::Env;
use openraft_client::api::{Code, ErrorBody};
use openraft_client::exchange::{Answer, NoAnswer};
use openraft_engine::ClusterId;

use super::judge::{Complaints, Transfers, WhyStillLeads};
use super::knowledge::{Dials, ReportedDials, second_cluster};
use super::peers::{Led, Peers};
use crate::base::sets::named;
use crate::host::replica::Replica;
use crate::host::{Host, Phase};
use crate::peers::forward::Forwarder;
use crate::peers::report::{Dial, Report};
use crate::safeguards::room::{Capacity, shortages};

/// From the beginning of a round to that of the next, while all dials succeed, and otherwise.
const ROUND_INTERVAL: Duration = Duration::from_secs(3);
const ROUND_INTERVAL_AFTER_FAILURE: Duration = Duration::from_secs(1);
/// How long an answer may take, unless the election timeout is longer. The dialer has its own limits for the
/// connection, because a name may have several addresses.
const ANSWER_WITHIN: Duration = Duration::from_secs(2);
/// How many groups are handed over at the same time, and in one round. The next round has newer reports.
const AT_ONCE: usize = 64;
const IN_A_ROUND: usize = 512;
/// How long a node that shuts down waits for its dials. A closed port is known much sooner.
const LAST_DIALS_WITHIN: Duration = Duration::from_millis(500);

/// Starts the task. It ends when the node begins to close, which hands over all groups anyway.
pub(crate) fn start_dialling(node: &Arc<Replica>) {
    let host = &*node.host;
    let dials = Dials::on(host).clone();
    dials.lock().dials_others = true;
    node.raft.avoid_as_leaders(Arc::new(move || dials.lock().avoided()));
    let rounds = Rounds {
        me: node.raft.replica().node_id,
        host: Arc::downgrade(&node.host),
        env: host.env.clone(),
        forwarder: host.forwarder.clone(),
        dials: Dials::on(host).clone(),
        within: ANSWER_WITHIN.max(Duration::from_millis(host.config.election_timeout_max_ms)),
        peers: Peers::default(),
        transfers: Transfers::default(),
    };
    let (closing, rounds) = (host.reached(Phase::Closing), rounds.run(Arc::downgrade(node)).boxed());
    host.env.spawn("dials", async move {
        tokio::select! {
            biased;
            () = closing => {}
            _ = rounds => {}
        }
    });
}

/// Dials the other voters before this node hands over at its shutdown. One that shuts down too still
/// answers on its open connections, and would get a leadership that nobody can reach.
pub(crate) async fn dial_successors(node: &Replica) {
    let host = &*node.host;
    let is_dialling = Dials::on(host).lock().dials_others;
    let Some(cluster_id) = node.cluster_id().filter(|_| is_dialling) else { return };
    let mut peers = Peers::default();
    peers.update(node);
    let dial = async |id: u64, address: String| {
        let answer = host.forwarder.dial(&address, ANSWER_WITHIN).await;
        let failure = dials_of(id, cluster_id, answer).err();
        Dials::on(host).lock().note_dial(host.env.now(), id, false, failure);
    };
    let dials: Vec<_> = peers.addresses.into_iter().map(|(id, address)| dial(id, address).boxed()).collect();
    // A node that has not answered by then counts as before.
    let _ = host.env.timeout(LAST_DIALS_WITHIN, join_all(dials)).await;
}

struct Rounds {
    me: u64,
    host: Weak<Host>,
    env: Env,
    forwarder: Forwarder,
    dials: Dials,
    /// The time for each answer.
    within: Duration,
    peers: Peers,
    transfers: Transfers,
}

impl Rounds {
    /// Returns when the node has ended.
    async fn run(mut self, weak: Weak<Replica>) -> Option<()> {
        let mut next = self.env.now() + ROUND_INTERVAL;
        loop {
            self.env.sleep_until(next).await;
            let begun = self.env.now();
            let cluster_id = {
                let node = weak.upgrade()?;
                self.peers.update(&node);
                self.look_at_disk(&node.host);
                node.cluster_id()
            };
            if let Some(cluster_id) = cluster_id {
                self.dial_and_ask(cluster_id).await;
                self.peers.update(&*weak.upgrade()?);
                let transfers = self.decide().into_iter().chain(self.leave_full_disk());
                let transfers = transfers
                    .map(|(group, to)| hand_over(weak.clone(), group, to).map(move |()| group).boxed());
                let transfers: Vec<_> = transfers.collect();
                let mut ended = stream::iter(transfers).buffer_unordered(AT_ONCE);
                while let Some(group) = ended.next().await {
                    self.transfers.end(self.env.now(), group);
                }
            }
            next = begun
                + if self.dials.lock().undialled().is_empty() {
                    ROUND_INTERVAL
                } else {
                    ROUND_INTERVAL_AFTER_FAILURE
                };
        }
    }

    fn look_at_disk(&self, Host { budget, config, .. }: &Host) {
        let disk = budget.probe();
        let patience = 2 * Duration::from_millis(config.election_timeout_min_ms);
        let (write, syncs) = (disk.unfinished_write(), disk.sync_times().unwrap_or_default());
        self.dials.lock().own_disk.look(self.env.now(), patience, write, &syncs);
    }

    async fn dial_and_ask(&self, cluster_id: ClusterId) {
        let begun = self.env.now();
        let known = self.peers.addresses.keys().copied().collect();
        let due = self.dials.lock().plan_dials(&known, &self.peers.leaders);
        let mut work = Vec::new();
        for (id, address) in &self.peers.addresses {
            work.push(self.ask(cluster_id, *id, address).boxed());
            if due.contains(id) {
                work.push(self.dial(cluster_id, *id, address).boxed());
            }
        }
        join_all(work).await;
        self.dials.lock().round = self.env.now().since(begun);
    }

    async fn dial(&self, cluster_id: ClusterId, id: u64, address: &str) {
        let answer = self.forwarder.dial(address, self.within).await;
        let failure = dials_of(id, cluster_id, answer).err().map(|why| format!("{address} {why}"));
        let mut known = self.dials.lock();
        let (was_lost, connected) = (known.lost_leaders().contains_key(&id), failure.is_none());
        known.note_dial(self.env.now(), id, self.peers.leaders.contains(&id), failure);
        match known.lost_leaders().get(&id) {
            Some(why) if !was_lost => tracing::warn!(id = self.me, "{why}"),
            None if was_lost && connected => tracing::info!(id = self.me, "can connect to node {id} again"),
            _ => {}
        }
    }

    async fn ask(&self, cluster_id: ClusterId, id: u64, address: &str) {
        let asked = self.host.upgrade().map(|host| Capacity::on(&host).ledger.lock().watermark());
        let answer = self.forwarder.ask_for_dials(address, self.within).await;
        let report: Option<Report> =
            answer.as_ref().ok().and_then(|answer| serde_json::from_slice(&answer.body).ok());
        if let Some((host, asked)) = self.host.upgrade().zip(asked) {
            let ours =
                report.as_ref().filter(|report| (report.id, report.cluster_id) == (id, Some(cluster_id)));
            let spare_bytes = ours.and_then(|report| report.spare_bytes);
            Capacity::on(&host).ledger.lock().record(self.env.now(), id, asked, ours.and_then(Report::space));
            let is_bad = spare_bytes == Some(0) || ours.is_some_and(|report| report.is_disk_slow);
            let mut known = self.dials.lock();
            known.with_bad_disks.remove(&id);
            known.with_bad_disks.extend(is_bad.then_some(id));
            if let Some(report) = ours {
                known.note_answer(id, address);
                known.state_limits.remove(&id);
                known.state_limits.extend(report.state_limit.map(|bytes| (id, bytes)));
            }
        }
        match dials_of(id, cluster_id, answer) {
            Ok((dials, round)) => {
                self.dials.lock().heard.insert(id, ReportedDials { at: self.env.now(), dials, round })
            }
            Err(_) => self.dials.lock().heard.remove(&id),
        };
        self.note_cluster(cluster_id, id, report.unwrap_or_default()).await;
    }

    /// Notes what the node at the address of the node `id` has said of its cluster. This node's is `ours`.
    async fn note_cluster(&self, ours: ClusterId, id: u64, report: Report) {
        let Some(host) = self.host.upgrade() else { return };
        let is_namesake = report.id == id && report.cluster_name.as_ref() == Some(&host.cluster_name);
        // A lone node may be this member without its directory, whatever it calls itself now.
        let is_related = is_namesake || report.alone.is_some() || report.replaces.contains(&ours);
        {
            let mut known = self.dials.lock();
            known.alone.remove(&id);
            known.alone.extend(report.alone.map(|_| id));
            let before = known.in_second_cluster.remove(&id);
            if let Some(theirs) = report.cluster_id.filter(|theirs| is_related && *theirs != ours) {
                known.in_second_cluster.insert(id, theirs);
                if before != Some(theirs) {
                    tracing::error!(id = self.me, "{}", second_cluster(id, theirs));
                }
            }
        }
        if report.cluster_id == Some(ours) {
            host.learn_replaced_clusters(report.replaces).await;
        }
    }

    /// Returns the groups to hand over, each with its target. Notes why the node keeps others of which voters
    /// complain.
    fn decide(&mut self) -> Vec<(u64, u64)> {
        // The reports have aged during this round. A voter pauses between its rounds, and its present one may
        // be slower than the last.
        let (now, just) = (
            self.env.now(),
            self.dials.lock().round.max(self.within) + ROUND_INTERVAL_AFTER_FAILURE + self.within,
        );
        let complaints = Complaints::about(self.me, &self.dials.lock().heard, now, just);
        self.transfers.forget_old(now);
        let (mut handed, mut stays) = (Vec::new(), BTreeMap::<WhyStillLeads, BTreeSet<u64>>::new());
        for (voter_sets, groups) in &self.peers.led {
            let complaining = complaints.among(voter_sets);
            if complaining.is_empty() {
                continue;
            }
            let mut stay = |why| stays.entry(why).or_default().extend(&complaining);
            let Ok(targets) = complaints.targets(voter_sets).map_err(&mut stay) else { continue };
            for Led { group, term } in groups {
                if handed.len() == IN_A_ROUND {
                    break;
                }
                match self.transfers.begin(now, *group, *term, &targets) {
                    Ok(to) => handed.push((*group, to)),
                    Err(why) => stay(why),
                }
            }
        }
        if !handed.is_empty() {
            tracing::warn!(
                id = self.me,
                groups = handed.len(),
                "a quorum cannot connect to this node: transferring leadership"
            );
        }
        self.note_stays(stays);
        handed
    }

    /// Returns the groups to hand over because this node has no room. It could neither store nor apply what the others take.
    fn leave_full_disk(&mut self) -> Vec<(u64, u64)> {
        if self.peers.led.is_empty()
            || self.host.upgrade().is_none_or(|host| shortages::spare_bytes(&host) != Some(0))
        {
            return Vec::new();
        }
        let able = {
            let known = self.dials.lock();
            &known.heard.keys().copied().collect() - &known.avoided()
        };
        let (now, mut handed) = (self.env.now(), Vec::new());
        for (voter_sets, groups) in &self.peers.led {
            let targets: Vec<u64> =
                voter_sets.last().into_iter().flat_map(|staying| staying & &able).collect();
            let begun = groups.iter().filter_map(|Led { group, term }| {
                Some((*group, self.transfers.begin(now, *group, *term, &targets).ok()?))
            });
            let left = IN_A_ROUND - handed.len();
            handed.extend(begun.take(left));
        }
        if !handed.is_empty() {
            tracing::warn!(
                id = self.me,
                groups = handed.len(),
                "this node's disk is full: transferring leadership"
            );
        }
        handed
    }

    fn note_stays(&self, stays: BTreeMap<WhyStillLeads, BTreeSet<u64>>) {
        let sentence = |(why, voters): (WhyStillLeads, BTreeSet<u64>)| {
            format!(
                "{} cannot connect to this node. It is still the leader, because {}",
                named("node", &voters),
                why.reason()
            )
        };
        let stays: Vec<String> = stays.into_iter().map(sentence).collect();
        let mut known = self.dials.lock();
        for new in stays.iter().filter(|sentence| !known.stays.contains(sentence)) {
            tracing::warn!(id = self.me, "{new}");
        }
        known.stays = stays;
    }
}

async fn hand_over(node: Weak<Replica>, group: u64, to: u64) {
    let raft = node.upgrade().and_then(|node| match group {
        0 => Some(node.raft.clone()),
        _ => Some(node.host.groups()?.replica(group)?.raft),
    });
    let Some(raft) = raft else { return };
    if let Err(error) = raft.transfer_leader(Some(to)).await {
        tracing::debug!(group, to, %error, "the leadership is not handed over");
        // The target may lead anyway, and cannot say so. A quiescent leader would ask only after minutes.
        let _ = raft.trigger_heartbeat().await;
    }
}

/// The dials of the node `id` and the time of its last round, if that node has answered. The error follows
/// its address in a sentence.
fn dials_of(
    id: u64,
    cluster_id: ClusterId,
    answer: Result<Answer, NoAnswer>,
) -> Result<(BTreeMap<u64, Dial>, Duration), String> {
    let answer = answer.map_err(|error| error.to_string())?;
    if let Ok(report) = serde_json::from_slice::<Report>(&answer.body) {
        return match report.cluster_id == Some(cluster_id) {
            true if report.id == id => Ok((report.dials, report.round)),
            true => Err(format!("is the address of node {}", report.id)),
            false => Err("is the address of a node that is not in this cluster".to_owned()),
        };
    }
    match ErrorBody::of(&answer.body) {
        // An earlier release, with the routes for clients or without them.
        Some(ErrorBody { code: Code::UnknownRoute, .. }) => Ok(Default::default()),
        None if answer.status == StatusCode::NOT_FOUND && answer.body.is_empty() => Ok(Default::default()),
        Some(error) => Err(format!("responded: {}", error.message)),
        None => Err(format!("responded with {}, which is not a node's response", answer.status)),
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

    /// What comes of a dial of node 2 of the cluster 5, if `server` listens at its address.
    async fn dialled(server: Router) -> Result<(BTreeMap<u64, Dial>, Duration), String> {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (address, long) = (listener.local_addr().unwrap().to_string(), Duration::from_secs(60));
        tokio::spawn(axum::serve(listener, server).into_future());
        let forwarder = Forwarder::new(Env::tokio(), Dialer::new(None, long), None, Default::default());
        dials_of(2, ClusterId(5), forwarder.dial(&address, long).await)
    }

    #[tokio::test]
    async fn a_dial_succeeds_if_the_node_that_is_meant_answers_or_one_of_an_earlier_release() {
        let node = |id, cluster| {
            let report = Json(Report { id, cluster_id: Some(ClusterId(cluster)), ..Report::default() });
            Router::new().fallback(async move || report)
        };
        let other = |status, body: &'static str| Router::new().fallback(async move || (status, body));
        let no_token = r#"{"code":"unauthorized","message":"it requires its token"}"#;
        for (server, failure) in [
            (node(2, 5), None),
            (Router::new().fallback(crate::http::admin::error::unknown_route), None),
            (other(StatusCode::NOT_FOUND, ""), None),
            (node(3, 5), Some("of node 3")),
            (node(2, 6), Some("not in this cluster")),
            (other(StatusCode::UNAUTHORIZED, no_token), Some("its token")),
            (other(StatusCode::BAD_GATEWAY, ""), Some("502")),
            (other(StatusCode::NOT_FOUND, "<html>"), Some("404")),
        ] {
            match (dialled(server).await, failure) {
                (Ok((dials, _)), None) if dials.is_empty() => {}
                (Err(why), Some(words)) if why.contains(words) => {}
                (found, _) => panic!("{found:?} instead of {failure:?}"),
            }
        }
    }

    /// Connects to a node of an earlier release, under a name whose first address drops packets.
    struct SecondAddress;

    #[async_trait::async_trait]
    impl Connect for SecondAddress {
        async fn connect(&self, _: &str, _: HttpVersion) -> Result<Box<dyn Stream>, String> {
            tokio::time::sleep(2 * ANSWER_WITHIN).await;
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
        let dialled = forwarder.dial("node:1", ANSWER_WITHIN).await;
        let asked = forwarder.ask_for_dials("node:1", ANSWER_WITHIN).await;
        for answer in [dialled, asked] {
            assert_eq!(dials_of(2, ClusterId(5), answer), Ok(Default::default()));
        }
    }
}
