//! The task that compares a node's states. Each round hashes them, asks the other members for their hashes, and acts on
//! the findings.
//!
//! A *fenced* replica serves nothing until its state is replaced from another member. A replica is fenced only if a
//! majority of voters agrees on a different hash. A dispute without a majority is only reported. Between rounds, the task
//! keeps the fence records up to date.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use futures::{FutureExt, StreamExt, stream};
use openraft_engine::{BasicNode, LogIdOptionExt, Membership, StateHash, StoreId, StoredMembership};

use super::judge::{Finding, Witnesses};
use super::{Comparisons, HASHES_PATH, HashReport, ReplicaRecord};
use crate::erased::raft::AnyRaft;
use crate::host::replica::Replica;
use crate::peers::whois::{self, Found};
use crate::safeguards::app_version::AppVersion;

/// How many states are hashed at the same time.
const HASH_CONCURRENCY: usize = 2;
/// How long a round waits for one hash. A slower hash continues, and is used in a later round.
const HASH_TIMEOUT: Duration = Duration::from_secs(10);
/// How often the fences are checked while any is raised.
const FENCE_CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// Keeps a request within the body size that nodes accept.
const MAX_GROUPS_PER_REQUEST: usize = 2_000;

/// Starts the task, which ends when the node begins to close. `asks_peers` is false with a custom transport.
pub(crate) fn start_comparing(replica: &Replica, pause: Duration, asks_peers: bool) {
    replica.run_until_closing("comparison", |node| async move {
        loop {
            track_fences_for(&node, pause).await;
            compare_states(&node, asks_peers).await;
        }
    });
}

/// Returns after `pause`. Until then, records each fenced state that has been replaced, and retries saving the records if
/// a full disk prevented that. Restarts and recoveries rely on the saved file.
async fn track_fences_for(node: &Replica, pause: Duration) {
    let env = &node.host.env;
    let comparisons = Comparisons::on(&node.host);
    let deadline = env.now() + pause;
    while env.now() < deadline {
        let fences = recorded_fences(node);
        for fence in &fences {
            let was_replaced = comparisons.fences.follow(fence.group, fence.store_id, fence.is_raised);
            if was_replaced {
                // The hashes and the finding describe the old state.
                comparisons.replicas.lock().remove(&fence.group);
            }
        }
        comparisons.fences.save(&node.host.rejoining.dir).await;

        let mut sleep_time = deadline.since(env.now());
        if fences.iter().any(|fence| fence.is_raised) {
            sleep_time = sleep_time.min(FENCE_CHECK_INTERVAL);
        }
        env.sleep(sleep_time).await;
    }
}

/// The fence of a running replica.
pub(super) struct FenceStatus {
    pub(super) group: u64,
    pub(super) store_id: StoreId,
    pub(super) is_raised: bool,
}

/// The current status of the fence in each running group that has a fence record.
pub(super) fn recorded_fences(node: &Replica) -> Vec<FenceStatus> {
    let groups = Comparisons::on(&node.host).fences.groups();
    groups.into_iter().filter_map(|group| fence_status(node, group)).collect()
}

fn fence_status(node: &Replica, group: u64) -> Option<FenceStatus> {
    let raft = node.raft_of(group)?;
    Some(FenceStatus { group, store_id: raft.replica().store_id, is_raised: raft.state_fence()?.is_raised() })
}

/// A replica on this node that needs the other members' hashes in this round.
struct Subject {
    group: u64,
    raft: Arc<dyn AnyRaft>,
    /// Whom to ask: the applied membership, or the latest one if the state is fenced.
    membership: StoredMembership<u64, BasicNode>,
    state: SubjectState,
}

enum SubjectState {
    /// The state is to be judged by these hashes. There is at least one.
    Hashed(Vec<StateHash>),
    /// The state is fenced, and needs to know which members can send a replacement.
    Fenced,
}

/// Runs one round.
async fn compare_states(node: &Replica, asks_peers: bool) {
    let comparisons = Comparisons::on(&node.host);
    let mut running = BTreeMap::from([(0, node.raft.clone())]);
    running.extend(node.host.running_groups());
    forget_departed_replicas(comparisons, &running);

    let hashing = stream::iter(running)
        .map(|(group, raft)| prepare_subject(node, group, raft, asks_peers).boxed())
        .boxed();
    let subjects: Vec<Subject> =
        hashing.buffered(HASH_CONCURRENCY).filter_map(std::future::ready).collect().await;

    let mut answers = BTreeMap::new();
    if asks_peers {
        let mut requests = HashRequests::default();
        for subject in &subjects {
            requests.add(subject.group, subject.raft.replica().node_id, &subject.membership.membership);
        }
        answers = requests.send(node).await;
    }

    let app_version = AppVersion::on(&node.host).known();
    for subject in &subjects {
        let witnesses = Witnesses::of(subject.group, &subject.membership.membership, app_version, &answers);
        match &subject.state {
            SubjectState::Hashed(hashes) => judge_state(comparisons, subject, hashes, &witnesses),
            SubjectState::Fenced => add_donors(comparisons, subject, &witnesses),
        }
    }
    comparisons.fences.save(&node.host.rejoining.dir).await;
}

fn forget_departed_replicas(comparisons: &Comparisons, running: &BTreeMap<u64, Arc<dyn AnyRaft>>) {
    comparisons.replicas.lock().retain(|group, record| {
        running.get(group).is_some_and(|raft| raft.replica().store_id == record.store_id)
    });
    comparisons.missing_hashes.lock().retain(|group, _| running.contains_key(group));
}

/// Hashes one replica's state if necessary, and records the hashes. Returns `None` if there is nothing to ask the others.
async fn prepare_subject(
    node: &Replica,
    group: u64,
    raft: Arc<dyn AnyRaft>,
    asks_peers: bool,
) -> Option<Subject> {
    let comparisons = Comparisons::on(&node.host);
    let store_id = raft.replica().store_id;
    let metrics = raft.metrics();
    let fence = raft.state_fence();
    if fence.as_ref().is_some_and(|fence| fence.is_raised()) {
        // A fenced replica applies nothing, so its applied membership may lack the members that can send it a state.
        let membership = StoredMembership::clone(&metrics.membership);
        return Some(Subject { group, raft, membership, state: SubjectState::Fenced });
    }

    let was_replaced = comparisons.fences.follow(group, store_id, false);
    let has_peers = metrics.membership.membership.nodes().len() > 1;
    if was_replaced || !has_peers {
        comparisons.replicas.lock().remove(&group);
        return None;
    }
    if is_known_to_agree(comparisons, group, metrics.applied.index()?) {
        return None;
    }

    let Ok(Some((hashes, membership))) = node.host.env.timeout(HASH_TIMEOUT, raft.hash_state()).await else {
        return None;
    };
    // The core hashes any state that has applied an entry, unless that state is lost.
    let is_unexpectedly_empty = hashes.is_empty() && raft.state_loss().is_none();
    {
        let mut records = comparisons.replicas.lock();
        let record = records.entry(group).or_insert_with(|| ReplicaRecord::new(store_id, asks_peers));
        record.hashes.clone_from(&hashes);
        record.empty_rounds = if is_unexpectedly_empty { record.empty_rounds.saturating_add(1) } else { 0 };
    }
    if hashes.is_empty() {
        return None;
    }
    Some(Subject { group, raft, membership, state: SubjectState::Hashed(hashes) })
}

/// Whether an earlier round found that the state of `group` matches the majority's at exactly `index`.
fn is_known_to_agree(comparisons: &Comparisons, group: u64, index: u64) -> bool {
    let records = comparisons.replicas.lock();
    records.get(&group).is_some_and(|record| record.finding == Some(Finding::Agrees { index }))
}

/// Judges the `hashes` of `subject`, logs any new problem, and fences the state if a majority outvotes it.
fn judge_state(
    comparisons: &Comparisons,
    subject: &Subject,
    hashes: &[StateHash],
    witnesses: &Witnesses<'_>,
) {
    let group = subject.group;
    let me = subject.raft.replica();
    let fence = if comparisons.fences.is_enabled() { subject.raft.state_fence() } else { None };
    let differed_from_leader_at = subject.raft.metrics().differed_from_leader_at;

    let mut records = comparisons.replicas.lock();
    let Some(record) = records.get_mut(&group) else { return };
    let finding = match witnesses.judge(me, hashes) {
        Some(finding) => finding,
        // Too few reports are comparable. The leader's heartbeats carry its hashes too, which is enough for a dispute.
        None => {
            let Some(index) = differed_from_leader_at else { return };
            let dispute = Finding::Disputed { index };
            if !record.is_current(&dispute) {
                return;
            }
            dispute
        }
    };
    let is_new_problem = record.record_finding(finding.clone());
    drop(records);

    if is_new_problem {
        log_problem(me.node_id, group, &finding);
    }
    let Finding::Differs { index, majority } = finding else { return };
    // Without a fence, the replica keeps serving, and the difference is only reported.
    if let Some(fence) = fence {
        comparisons.fences.raise((group, me.store_id), &fence, index, majority);
    }
}

fn log_problem(id: u64, group: u64, finding: &Finding) {
    let index = finding.index();
    match finding {
        Finding::Differs { majority, .. } => {
            let nodes: Vec<u64> = majority.iter().map(|replica| replica.node_id).collect();
            tracing::error!(id, group, index, majority = ?nodes, "the state differs from the majority of voters");
        }
        Finding::Disputed { .. } => tracing::error!(
            id,
            group,
            index,
            "the replicas have diverged, and no majority agrees on a state: keep all data directories"
        ),
        Finding::Agrees { .. } => {}
    }
}

/// Lets a fenced replica fetch its state from any member that has agreed with the majority since the difference.
fn add_donors(comparisons: &Comparisons, subject: &Subject, witnesses: &Witnesses<'_>) {
    let store_id = subject.raft.replica().store_id;
    let Some(fence) = subject.raft.state_fence() else { return };
    let Some(fence_record) = comparisons.fences.record_for(subject.group, store_id) else { return };
    comparisons.fences.add_donors(subject.group, &fence, witnesses.agreeing_since(fence_record.index));
}

/// Asks the other members of `group`, and returns whether they all use the hash of their tables.
#[cfg(feature = "sled")]
pub(crate) async fn all_use_table_hashes(node: &Replica, group: u64, raft: Arc<dyn AnyRaft>) -> bool {
    let me = raft.replica().node_id;
    let stored = raft.metrics().membership;
    let mut requests = HashRequests::default();
    requests.add(group, me, &stored.membership);
    let answers = requests.send(node).await;
    let app_version = AppVersion::on(&node.host).known();
    Witnesses::of(group, &stored.membership, app_version, &answers).all_use_table_hashes(me)
}

/// The groups to ask each peer about.
#[derive(Default)]
struct HashRequests<'a> {
    groups_by_address: BTreeMap<&'a str, Vec<u64>>,
}

impl<'a> HashRequests<'a> {
    /// Adds `group` to the request for each of its members except `me`.
    fn add(&mut self, group: u64, me: u64, membership: &'a Membership<u64, BasicNode>) {
        for (id, member) in membership.nodes() {
            if *id != me {
                self.groups_by_address.entry(&member.node.addr).or_default().push(group);
            }
        }
    }

    /// Asks all peers concurrently, and returns their answers by address.
    async fn send(&self, node: &Replica) -> BTreeMap<String, HashReport> {
        let mut pending = Vec::new();
        for (address, groups) in &self.groups_by_address {
            pending.push(fetch_hashes(node, address, groups).boxed());
        }
        let reports = join_all(pending).await;

        let mut answers = BTreeMap::new();
        for (address, report) in self.groups_by_address.keys().zip(reports) {
            if let Some(report) = report {
                answers.insert((*address).to_owned(), report);
            }
        }
        answers
    }
}

/// Asks one peer about `groups`, in as many requests as necessary. If one fails, returns what has arrived until then.
async fn fetch_hashes(node: &Replica, address: &str, groups: &[u64]) -> Option<HashReport> {
    let mut combined: Option<HashReport> = None;
    for chunk in groups.chunks(MAX_GROUPS_PER_REQUEST) {
        let answer =
            node.host.forwarder.post_json::<HashReport>(address, HASHES_PATH, &chunk, whois::TIMEOUT).await;
        let Found::Node(report) = answer else { break };
        match &mut combined {
            Some(earlier) if earlier.app_version == report.app_version => {
                earlier.groups.extend(report.groups)
            }
            // This is the first answer, or the peer has restarted with another version, whose hashes must not be mixed in.
            _ => combined = Some(*report),
        }
    }
    combined
}
