//! Nodes with several groups. Groups are created, joined, left and destroyed, and clients write to them and
//! read them, while nodes die at any point, lose replicas and create twins, and messages are lost. At the
//! end, all nodes and links work again. Then each group must have every acknowledged write exactly once, its
//! members must be the nodes that have a replica, and no data of a destroyed group may be left.
//!
//! Reads must be linearizable, and no write to a duplicate may appear in the original group. Two leftovers
//! are allowed: a node that died soon after leaving may still be a learner, and a node that was removed
//! while away may keep its replica if all the members it knows have left too.

mod nodes;
mod operator;
mod twins;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openraft_adapters::memory::{Fate, Faults, MessageKind, RandomFaults, Transit};
use openraft_adapters::simulation::{Chance, sleep, start};
use openraft_adapters::{GroupStage, GroupStore, LogIdOf};
use openraft_multi::{GroupStatus, Raft, Standing};

use self::nodes::Nodes;
use self::operator::{End, GroupHistory};
use super::kv::{Action, Ballast, Change, Reply, Types};
use super::observer::Observer;
use super::{Coverage, Failure, Options, Report};

/// The state: all written numbers, in their order. [`Action::Put`] writes one, and [`Action::CompareAndSet`]
/// reads them. The types are those of [`kv`](super::kv), because the whole core would be compiled again for
/// other ones.
#[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
struct Numbers(Vec<String>);

fn change(action: Action) -> Change {
    Change { key: String::new(), action, name: (0, 0), ballast: Ballast::default() }
}

impl openraft_adapters::memory::MemApp<Types> for Numbers {
    fn apply(&mut self, _: LogIdOf<Types>, change: &Change) -> Reply {
        match &change.action {
            Action::Put(number) => self.0.push(number.clone()),
            Action::CompareAndSet { .. } => return Reply::Mismatch(Some(self.0.join(" "))),
        }
        Reply::Done
    }
}

/// The groups of a run. Each has its own operator and clients.
const GROUPS: std::ops::RangeInclusive<u64> = 1..=4;
/// How long the groups may need until they work again.
const PATIENCE: Duration = Duration::from_secs(600);

/// Simulates one run. `steps` are expired timers; there are some hundreds of them in a minute.
///
/// # Errors
/// The first violation.
pub fn run(options: &Options) -> Result<Report, Box<Failure>> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()
        .expect("a runtime of one thread");
    runtime.block_on(simulate(options))
}

async fn simulate(options: &Options) -> Result<Report, Box<Failure>> {
    let observer = Observer::new(options.shown);
    let chance = Chance::new(options.seed);
    let nodes = Arc::new(Nodes::new(chance.clone(), observer.clone()));
    let loss = chance.draw(|rng| rand::Rng::random_range(rng, 0.0..0.05));
    let mut usual = RandomFaults::new(options.seed, loss, Duration::ZERO..Duration::from_millis(20));
    // Nodes ask each other to join and to leave a group. A later request may arrive before an earlier one.
    let mut late = RandomFaults::new(options.seed, loss, Duration::ZERO..Duration::from_secs(4));
    nodes.router.set_faults(move |message: &Transit<u64>| match message.kind {
        MessageKind::ReadIndex => late.fate(message),
        _ => usual.fate(message),
    });
    for id in nodes.ids() {
        nodes.start(id, true).await;
    }
    let (tell, mut told) = tokio::sync::mpsc::unbounded_channel();
    for group in GROUPS {
        let (nodes, tell, steps) = (nodes.clone(), tell.clone(), options.steps);
        start(&observer, async move { drop(tell.send((group, operator::tend(&nodes, group, steps).await))) });
    }
    drop(tell);
    let faults = nodes.break_things(options.steps).await;
    let mut histories = BTreeMap::new();
    while let Some((group, history)) = told.recv().await {
        histories.insert(group, history);
    }

    nodes.router.heal();
    nodes.router.set_faults(|_: &_| Fate::Deliver);
    // Gives nodes that have left a group time to repeat their leave requests.
    sleep(Duration::from_secs(60)).await;
    for id in nodes.ids() {
        nodes.stop(id).await;
        nodes.start(id, false).await;
    }
    for (group, history) in &histories {
        if observer.violation().is_none()
            && let Err(what) = judge(&nodes, *group, history).await
        {
            observer.fail(format!("group {group}: {what}"));
        }
    }
    if let Some((step, what)) = observer.violation() {
        let (seed, events) = (options.seed, observer.recent());
        return Err(Box::new(Failure { seed, step, what, events, faults: BTreeSet::new() }));
    }
    let acknowledged: usize = histories.values().map(|history| history.acknowledged.len()).sum();
    Ok(Report {
        steps: observer.steps(),
        faults,
        commits: acknowledged as u64,
        operations: histories.values().map(|history| history.sent + history.reads).sum(),
        coverage: Coverage::default(),
        digest: observer.digest(),
        ..Report::default()
    })
}

/// Waits until a group is in the required state. If this takes too long, says what is wrong.
async fn judge(nodes: &Nodes, group: u64, history: &GroupHistory) -> Result<(), String> {
    let mut wrong = String::new();
    for _ in 0..PATIENCE.as_secs() {
        twins::clear_up(nodes, group, history).await;
        let gone = is_gone(nodes, group, history).await;
        let settled = match history.end {
            End::Destroyed => gone,
            End::Lives => is_whole(nodes, group, history).await,
            End::Open => match gone {
                Ok(()) => Ok(()),
                Err(left) => {
                    is_whole(nodes, group, history).await.map_err(|what| format!("{what}; or {left}"))
                }
            },
        };
        match settled {
            Ok(()) => return Ok(()),
            Err(what) => wrong = what,
        }
        sleep(Duration::from_secs(1)).await;
    }
    Err(wrong)
}

/// Whether no node has data of the group, and each one has recorded that it was destroyed, had left it, or
/// never had a replica.
async fn is_gone(nodes: &Nodes, group: u64, history: &GroupHistory) -> Result<(), String> {
    for id in nodes.ids() {
        if is_stranded(nodes, id, group, history) {
            continue;
        }
        let store = nodes.store(id);
        let record = store.records().map_err(|error| error.to_string())?.remove(&group);
        let is_past = |stage: &_| matches!(stage, GroupStage::Destroyed { .. } | GroupStage::Removed);
        if let Some(record) = record.filter(|record| !is_past(&record.stage)) {
            return Err(format!("it was destroyed, and node {id} still has {record:?}"));
        }
        let log = store.log(group).log_state().await.map_err(|error| error.to_string())?;
        if log.last_log_id.is_some() {
            return Err(format!("it was destroyed, and its log on node {id} ends at {:?}", log.last_log_id));
        }
    }
    Ok(())
}

/// Whether this node has missed its own removal, and can never learn of it: it does not know the rest of the cluster, and
/// all members that it knows have left too.
fn is_stranded(nodes: &Nodes, id: u64, group: u64, history: &GroupHistory) -> bool {
    if nodes.asks_members || !history.may_have_left.contains(&id) {
        return false;
    }
    if !nodes.ids().into_iter().any(|other| knows_the_end(nodes, other, group, history)) {
        return false;
    }
    let Some(replica) = history.replica(nodes, id, group) else { return false };
    let mut others = known_members(&replica);
    others.remove(&id);
    !others.is_empty() && others.iter().all(|other| has_left(nodes, *other, group, history))
}

fn knows_the_end(nodes: &Nodes, id: u64, group: u64, history: &GroupHistory) -> bool {
    let records = nodes.store(id).records().expect("a store in memory does not fail");
    let Some(record) = records.get(&group) else { return false };
    record.group_id == history.id && matches!(record.stage, GroupStage::Destroyed { .. })
}

/// A node that has left, or has lost its replica, may have had a duplicate of the group since.
fn has_left(nodes: &Nodes, id: u64, group: u64, history: &GroupHistory) -> bool {
    let records = nodes.store(id).records().expect("a store in memory does not fail");
    let Some(record) = records.get(&group) else { return false };
    let is_of_a_duplicate = record.group_id.is_some() && record.group_id != history.id;
    record.stage == GroupStage::Removed || is_of_a_duplicate
}

/// The members of a group according to one of its replicas.
fn known_members(replica: &Raft<Types>) -> BTreeSet<u64> {
    replica.metrics().borrow().membership.membership.nodes().keys().copied().collect()
}

/// Whether the group has all acknowledged writes, and its members are the nodes that have a replica.
async fn is_whole(nodes: &Nodes, group: u64, history: &GroupHistory) -> Result<(), String> {
    let (mut replicas, mut members) = (BTreeSet::new(), None);
    let has_destroyed_a_twin = |id| {
        let ended = nodes.store(id).records().ok().and_then(|records| records.get(&group)?.group_id);
        ended.is_some_and(|ended| Some(ended) != history.id)
    };
    for id in nodes.ids() {
        let Some(multi) = nodes.multi(id) else { return Err(format!("node {id} does not run")) };
        match multi.groups().remove(&group) {
            Some(GroupStatus::Running(replica)) => {
                if *replica.standing.borrow() != Standing::Member {
                    let known = nodes.ids().into_iter().filter_map(|id| {
                        let raft = nodes.multi(id)?.group(group)?;
                        let metrics = raft.metrics();
                        let metrics = metrics.borrow();
                        Some(format!("node {id}: {:?}, {}", metrics.state, metrics.membership.membership))
                    });
                    let known: Vec<_> = known.collect();
                    let waits_for = replica.waiting.borrow().clone();
                    return Err(format!("node {id} is still {replica:?}: {waits_for}; {known:?}"));
                }
                if replica.group_id != history.id {
                    return Err(format!("node {id} still has a twin"));
                }
                replicas.insert(id);
                let metrics = replica.raft.metrics();
                let metrics = metrics.borrow();
                if metrics.current_leader == Some(id) {
                    members = Some((metrics.membership.membership.clone(), replica.raft.clone()));
                }
            }
            None => {}
            Some(GroupStatus::Destroyed) if has_destroyed_a_twin(id) => {}
            other => return Err(format!("node {id} has {other:?}")),
        }
    }
    let Some((membership, leader)) = members else {
        return Err(format!("nobody leads among {replicas:?}"));
    };
    // If a node dies soon after it has left, a late request may add it as a learner again, and it does not
    // notice.
    let counts = |id: &u64| membership.is_voter(id) || replicas.contains(id);
    let members: BTreeSet<u64> = membership.nodes().keys().copied().filter(counts).collect();
    // A node that was removed while it did not run cannot learn this if all members that it knows have left
    // since.
    let knows_none = |id: &u64| {
        nodes.multi(*id).and_then(|multi| multi.group(group)).is_some_and(|raft| {
            let metrics = raft.metrics();
            let metrics = metrics.borrow();
            metrics.membership.membership.nodes().keys().all(|other| other == id || !replicas.contains(other))
        })
    };
    let lost: BTreeSet<u64> =
        replicas.iter().copied().filter(|id| !members.contains(id) && knows_none(id)).collect();
    let replicas = &replicas - &lost;
    if members != replicas {
        let odd = members.symmetric_difference(&replicas).filter_map(|id| nodes.multi(*id)?.group(group));
        let odd: Vec<_> = odd.map(|raft| format!("{:?}", *raft.metrics().borrow())).collect();
        return Err(format!("its members are {members:?}, and {replicas:?} have a replica: {odd:?}"));
    }
    let ask = change(Action::CompareAndSet { expect: None, value: String::new() });
    let reply = leader.client_write(ask).await.map_err(|error| error.to_string())?.reply;
    let Reply::Mismatch(Some(written)) = reply else { return Err(format!("it answers {reply:?}")) };
    let written = written.split_whitespace().map(|number| number.parse().expect("a number was written"));
    history.judge(&written.collect::<Vec<u64>>())
}
