//! The task that compares the states of a node: it hashes them, asks the other members, and acts on the findings.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use futures::{FutureExt, StreamExt, stream};
use openraft_engine::{BasicNode, LogIdOptionExt, StateHash, StoreId, StoredMembership};

use super::judge::{Finding, Witnesses};
use super::{Compared, Comparisons, HASHES_PATH, Told};
use crate::erased::raft::AnyRaft;
use crate::host::replica::Replica;
use crate::peers::whois::{self, Found};
use crate::safeguards::app_version::AppVersion;

/// How many states are hashed at a time.
const AT_ONCE: usize = 2;
/// A hash that takes longer is used in a later round.
const HASHED_WITHIN: Duration = Duration::from_secs(10);
/// How often a fence is looked at while it is raised.
const FENCE_PAUSE: Duration = Duration::from_millis(200);
/// So that a question stays within the size that a node reads.
const GROUPS_IN_QUESTION: usize = 2_000;

/// A replica about which the others are asked.
struct Open {
    group: u64,
    raft: Arc<dyn AnyRaft>,
    hashes: Vec<StateHash>,
    /// The applied one.
    membership: StoredMembership<u64, BasicNode>,
}

/// Starts the task. It ends when the node begins to close. `asks` is false on a network of the program's own.
pub(crate) fn start_comparing(replica: &Replica, pause: Duration, asks: bool) {
    replica.run_until_closing("comparison", |node| async move {
        loop {
            follow_fences_for(&node, pause).await;
            compare_states(&node, asks).await;
        }
    });
}

/// Returns after `pause`. Meanwhile it notes each state that is replaced, and saves what a full disk has refused,
/// because a restart and a recovery go by the file.
async fn follow_fences_for(node: &Replica, pause: Duration) {
    let (env, comparisons) = (&node.host.env, Comparisons::on(&node.host));
    let end = env.now() + pause;
    while env.now() < end {
        let mut is_any_raised = false;
        for (group, store_id, is_raised) in noted_replicas(node) {
            if comparisons.fences.follow(group, store_id, is_raised) {
                comparisons.replicas.lock().remove(&group);
            }
            is_any_raised |= is_raised;
        }
        comparisons.fences.save(&node.host.rejoining.dir).await;
        let left = end.since(env.now());
        env.sleep(if is_any_raised { left.min(FENCE_PAUSE) } else { left }).await;
    }
}

/// The running replicas of the groups that have a note: the group, the store, and whether it is fenced now.
pub(super) fn noted_replicas(node: &Replica) -> Vec<(u64, StoreId, bool)> {
    let running = |group| {
        let raft = if group == 0 { node.raft.clone() } else { node.host.groups()?.replica(group)?.raft };
        Some((group, raft.replica().store_id, raft.state_fence()?.is_raised()))
    };
    Comparisons::on(&node.host).fences.groups().into_iter().filter_map(running).collect()
}

async fn compare_states(node: &Replica, asks: bool) {
    let comparisons = Comparisons::on(&node.host);
    let mut replicas = BTreeMap::from([(0, node.raft.clone())]);
    replicas.extend(node.host.running_groups());
    comparisons.replicas.lock().retain(|group, compared| {
        replicas.get(group).is_some_and(|raft| raft.replica().store_id == compared.store_id)
    });
    comparisons.missing_hashes.lock().retain(|group, _| replicas.contains_key(group));
    let hashing =
        stream::iter(replicas).map(|(group, raft)| hash_if_open(node, group, raft, asks).boxed()).boxed();
    let open: Vec<Open> = hashing.buffered(AT_ONCE).filter_map(std::future::ready).collect().await;
    let answers = if asks { ask_for_hashes(node, &open).await } else { BTreeMap::new() };
    open.iter().for_each(|open| judge_state(node, open, &answers));
    comparisons.fences.save(&node.host.rejoining.dir).await;
}

/// `None` if there is nothing to compare.
async fn hash_if_open(node: &Replica, group: u64, raft: Arc<dyn AnyRaft>, asks_peers: bool) -> Option<Open> {
    let (comparisons, store_id, metrics) =
        (Comparisons::on(&node.host), raft.replica().store_id, raft.metrics());
    let fence = raft.state_fence();
    if fence.as_ref().is_some_and(|fence| fence.is_raised()) {
        // It applies nothing, and the members that can send it a state may have joined since.
        let membership = StoredMembership::clone(&metrics.membership);
        return Some(Open { group, raft, hashes: Vec::new(), membership });
    }
    if comparisons.fences.follow(group, store_id, false) || metrics.membership.membership.nodes().len() < 2 {
        comparisons.replicas.lock().remove(&group);
        return None;
    }
    let settled = Finding::Agrees { index: metrics.applied.index()? };
    if comparisons.replicas.lock().get(&group).is_some_and(|it| it.finding == Some(settled)) {
        return None;
    }
    let (hashes, membership) = node.host.env.timeout(HASHED_WITHIN, raft.hash_state()).await.ok()??;
    let new = Compared {
        store_id,
        hashes: Vec::new(),
        finding: None,
        is_confirmed: false,
        asks_peers,
        empty_rounds: 0,
    };
    // The core hashes any state that has applied an entry, unless that state is lost.
    let is_empty = hashes.is_empty() && raft.state_loss().is_none();
    let mut replicas = comparisons.replicas.lock();
    let compared = replicas.entry(group).or_insert(new);
    compared.hashes.clone_from(&hashes);
    compared.empty_rounds = if is_empty { compared.empty_rounds.saturating_add(1) } else { 0 };
    drop(replicas);
    (!hashes.is_empty()).then_some(Open { group, raft, hashes, membership })
}

/// Asks the other members of `group`, and returns whether they all use the hash of their tables.
#[cfg(feature = "sled")]
pub(crate) async fn all_use_table_hashes(node: &Replica, group: u64, raft: Arc<dyn AnyRaft>) -> bool {
    let (me, membership) = (raft.replica().node_id, StoredMembership::clone(&raft.metrics().membership));
    let open = Open { group, raft, hashes: Vec::new(), membership };
    let answers = ask_for_hashes(node, std::slice::from_ref(&open)).await;
    let app_version = AppVersion::on(&node.host).known();
    Witnesses::of(group, &open.membership.membership, app_version, &answers).all_use_table_hashes(me)
}

/// Returns the answers by address.
async fn ask_for_hashes(node: &Replica, open: &[Open]) -> BTreeMap<String, Told> {
    let mut questions: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
    for Open { group, raft, membership, .. } in open {
        let others = membership.membership.nodes().iter().filter(|(id, _)| **id != raft.replica().node_id);
        others.for_each(|(_, member)| questions.entry(&member.node.addr).or_default().push(*group));
    }
    let asked: Vec<_> =
        questions.iter().map(|(address, groups)| ask_one(node, address, groups).boxed()).collect();
    let answers = questions.keys().zip(join_all(asked).await);
    answers.filter_map(|(address, told)| Some(((*address).to_owned(), told?))).collect()
}

async fn ask_one(node: &Replica, address: &str, groups: &[u64]) -> Option<Told> {
    let mut all: Option<Told> = None;
    for some in groups.chunks(GROUPS_IN_QUESTION) {
        let Found::Node(told) =
            node.host.forwarder.tell::<Told>(address, HASHES_PATH, &some, whois::WITHIN).await
        else {
            break;
        };
        match &mut all {
            Some(all) if all.app_version == told.app_version => all.groups.extend(told.groups),
            _ => all = Some(*told),
        }
    }
    all
}

fn judge_state(
    node: &Replica,
    Open { group, raft, hashes, membership }: &Open,
    answers: &BTreeMap<String, Told>,
) {
    let (comparisons, group, me) = (Comparisons::on(&node.host), *group, raft.replica());
    let witnesses = Witnesses::of(group, &membership.membership, AppVersion::on(&node.host).known(), answers);
    let fence = raft.state_fence();
    if hashes.is_empty() {
        if let Some((fence, note)) = fence.zip(comparisons.fences.note(group, me.store_id)) {
            comparisons.fences.add_donors(group, &fence, witnesses.agreeing_since(note.index));
        }
        return;
    }
    let with_leader = raft.metrics().differed_from_leader_at.map(|index| Finding::Disputed { index });
    let mut replicas = comparisons.replicas.lock();
    let Some(compared) = replicas.get_mut(&group) else { return };
    // The leader's heartbeats have its hashes also if too few members tell theirs.
    let is_news =
        |it: &Finding| compared.finding.as_ref().is_none_or(|last| last == it || last.index() < it.index());
    let Some(found) = witnesses.judge(me, hashes).or(with_leader.filter(is_news)) else { return };
    let before = compared.finding.replace(found.clone());
    let was_confirmed = compared.is_confirmed;
    compared.is_confirmed =
        matches!((&before, &found), (Some(Finding::Disputed { .. }), Finding::Disputed { .. }));
    let (id, is_new_dispute) = (me.node_id, compared.is_confirmed && !was_confirmed);
    drop(replicas);
    match found {
        Finding::Differs { index, majority } => {
            if !matches!(before, Some(Finding::Differs { .. })) {
                let nodes: Vec<u64> = majority.iter().map(|replica| replica.node_id).collect();
                tracing::error!(
                    id,
                    group,
                    index,
                    majority = ?nodes,
                    "the state differs from the majority of voters"
                );
            }
            if let Some(fence) = fence {
                comparisons.fences.raise((group, me.store_id), &fence, index, majority);
            }
        }
        Finding::Disputed { index } if is_new_dispute => tracing::error!(
            id,
            group,
            index,
            "the replicas have diverged, and no majority agrees on a state: keep all data directories"
        ),
        Finding::Disputed { .. } | Finding::Agrees { .. } => {}
    }
}
