//! Starts on stores that fit together, and on stores that do not.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, Ordering};

use maplit::btreemap;
use openraft_adapters::memory::{Fate, MemApp, MemDisk, MemRouter, MemStateMachine, MessageKind, Transit};
use openraft_adapters::{
    Entry, EntryPayload, EntryRange, Env, RaftLogStorage, RaftStateMachine, StoredMembershipOf, flushed,
};
use openraft_engine::{LogId, Membership, Replica, RestartState, SnapshotMeta, StoreId, Vote};

use super::recover::{membership_at, recover};
use super::*;
use crate::{Fatal, T};

const MINUTE: std::time::Duration = std::time::Duration::from_secs(60);

fn members(size: u64) -> Membership<u64, <T as RaftTypeConfig>::Node> {
    Membership::new_initial((1..=size).map(|id| (id, StoreId(id.into()), Default::default())))
}

fn id(index: u64) -> LogId<u64> {
    LogId::new(1, 1, index)
}

/// A log of `end` entries. The entry at each index `i` of `memberships` contains a membership of `i` nodes.
async fn log(memberships: &[u64], end: u64) -> Arc<dyn RaftLogStorage<T>> {
    log_on(&MemDisk::new(), memberships, end).await
}

async fn log_on(disk: &MemDisk<T>, memberships: &[u64], end: u64) -> Arc<dyn RaftLogStorage<T>> {
    let store = disk.open();
    let entries = (0..end).map(|i| {
        let payload = match memberships.contains(&i) {
            true => EntryPayload::Membership(Box::new(members(i))),
            false => EntryPayload::Normal("x".repeat(100_000)),
        };
        Entry::new(id(i), payload)
    });
    flushed(|io| store.append(EntryRange::from_entries(entries.collect()), io)).await.unwrap();
    store
}

async fn found_at(
    log: &dyn RaftLogStorage<T>,
    applied: u64,
) -> RestartState<u64, <T as RaftTypeConfig>::Node> {
    let state = log.log_state().await.unwrap();
    RestartState {
        last_log_id: state.last_log_id,
        memberships: state.memberships,
        applied: Some(id(applied)),
        ..RestartState::default()
    }
}

#[tokio::test]
async fn the_membership_at_the_last_applied_entry_is_found_behind_those_that_the_log_remembers() {
    let log = log(&[1, 3, 20, 25, 27], 30).await;
    for (applied, stated) in
        [(0, None), (2, Some(1)), (19, Some(3)), (22, Some(20)), (25, Some(25)), (29, Some(27))]
    {
        let found = found_at(&*log, applied).await;
        let membership = membership_at::<T>(&found, &*log).await.unwrap().unwrap();
        assert_eq!(membership.log_id, stated.map(id), "applied up to {applied}");
        assert_eq!(membership.membership.nodes().len() as u64, stated.unwrap_or(0));
    }
}

#[tokio::test]
async fn where_the_log_states_none_the_snapshots_membership_holds() {
    let log = log(&[3, 25, 27], 30).await;
    flushed(|io| log.purge(id(10), io)).await.unwrap();
    let meta = SnapshotMeta {
        last_log_id: Some(id(10)),
        membership: StoredMembershipOf::<T>::new(id(3), members(3)),
        snapshot_id: "s".to_owned(),
    };
    let found = RestartState { purged: Some(id(10)), snapshot: Some(meta), ..found_at(&*log, 20).await };
    let membership = membership_at::<T>(&found, &*log).await.unwrap().unwrap();
    assert_eq!(membership.log_id, Some(id(3)));
}

#[tokio::test]
async fn a_log_that_a_snapshot_has_replaced_states_no_membership() {
    // The snapshot of a later leader ends before, at and behind the membership that was never committed.
    let log = log(&[3, 7], 9).await;
    for last in [5, 7, 8, 20] {
        let applied = Some(LogId::new(2, 2, last));
        let membership = StoredMembershipOf::<T>::new(id(3), members(3));
        let meta = SnapshotMeta { last_log_id: applied, membership, snapshot_id: "s".to_owned() };
        let found = RestartState { applied, snapshot: Some(meta), ..found_at(&*log, 0).await };
        let membership = membership_at::<T>(&found, &*log).await.unwrap().unwrap();
        assert_eq!(membership.log_id, Some(id(3)), "the snapshot ends at {last}");
    }
}

#[tokio::test]
async fn a_damaged_entry_that_may_state_the_membership_does_not_stop_the_start() {
    let disk = MemDisk::new();
    let log = log_on(&disk, &[1, 3, 20, 25, 27], 30).await;
    assert!(disk.rot(3));
    assert_eq!(membership_at::<T>(&found_at(&*log, 19).await, &*log).await, Ok(None));
}

/// A state machine that has applied the entries up to `last`. It has a snapshot of them if `snapshot` is set.
async fn state_at(last: LogId<u64>, snapshot: bool) -> MemStateMachine<T, Nothing> {
    let mut machine = MemStateMachine::<T, Nothing>::new();
    let entries = (0..=last.index).map(|index| Entry::new(LogId { index, ..last }, EntryPayload::Blank));
    machine.apply(EntryRange::from_entries(entries.collect())).await.unwrap();
    if snapshot {
        machine.snapshot_builder(Default::default()).await.unwrap().build().await.unwrap();
    }
    machine
}

#[tokio::test]
async fn a_state_that_has_applied_other_entries_than_the_log_has_does_not_start() {
    let log = log(&[3], 9).await;
    assert!(recover(&*log, &mut state_at(id(5), false).await).await.is_ok());
    for applied in [LogId::new(0, 1, 5), LogId::new(1, 2, 5), LogId::new(4, 1, 8)] {
        let refused = recover(&*log, &mut state_at(applied, false).await).await.unwrap_err();
        assert_eq!(refused, StartError::ForeignState { applied, logged: id(applied.index) });
    }
}

#[tokio::test]
async fn an_installed_snapshot_may_differ_from_the_log_only_where_that_is_not_committed() {
    let (log, applied) = (log(&[3], 9).await, LogId::new(2, 2, 5));
    for (committed, starts) in [(4, true), (5, false)] {
        log.save_committed(id(committed));
        flushed(|io| log.save_vote(Vote::new(2, 2).into(), io)).await.unwrap();
        assert_eq!(recover(&*log, &mut state_at(applied, true).await).await.is_ok(), starts);
    }
}

/// Starts node 1 on store 9, with this vote and a log that names store 1 for node 1.
async fn start_with_the_log_of_an_earlier_store(vote: Vote<u64>) -> Result<Raft<T>, StartError<T>> {
    let log = log(&[3], 5).await;
    flushed(|io| log.save_vote(vote.into(), io)).await.unwrap();
    start_on(log, StoreId(9)).await
}

/// Starts node 1.
async fn start_on(log: Arc<dyn RaftLogStorage<T>>, store_id: StoreId) -> Result<Raft<T>, StartError<T>> {
    let env = Env::tokio();
    Raft::start(RaftParts {
        config: crate::Config::default(),
        replica: Replica { node_id: 1, store_id },
        env: env.clone(),
        network: Arc::new(MemRouter::<T>::new().factory(1, env)),
        log,
        state_machine: Box::new(MemStateMachine::<T, Nothing>::new()),
    })
    .await
}

#[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
struct Nothing;

impl MemApp<T> for Nothing {
    fn apply(&mut self, _: LogId<u64>, _: &String) {}
}

#[tokio::test]
async fn a_node_whose_log_does_not_reach_yet_to_the_entry_that_admits_its_store_starts_again() {
    let raft = start_with_the_log_of_an_earlier_store(Vote::new_committed(1, 2)).await.unwrap();
    assert!(!raft.metrics().borrow().removed);
}

#[tokio::test(start_paused = true)]
async fn who_waits_for_an_event_is_told_of_the_leader_and_of_the_nodes_end() {
    let raft = start_on(MemDisk::<T>::new().open(), StoreId(1)).await.unwrap();
    let (env, nodes) = (Env::tokio(), btreemap! { 1 => (StoreId(1), Default::default()) });
    let led = raft.wait_for_event(|metrics| metrics.current_leader == Some(1));
    let (formed, led) = futures::join!(raft.initialize(nodes), env.timeout(MINUTE, led));
    assert!(formed.is_ok() && matches!(led, Ok(Ok(()))), "{formed:?} {led:?}");
    let ended = raft.wait_for_event(|_| false);
    let (stopped, ended) = futures::join!(raft.shutdown(), env.timeout(MINUTE, ended));
    assert!(stopped.is_ok() && matches!(ended, Ok(Err(Fatal::Stopped))), "{stopped:?} {ended:?}");
}

#[tokio::test]
async fn a_node_on_the_log_of_another_store_that_was_a_member_does_not_start() {
    let start = start_with_the_log_of_an_earlier_store(Vote::new(1, 1)).await;
    assert!(matches!(start, Err(StartError::OtherStore { .. })));
}

/// How many appends the slower of two followers is sent for 100 writes in a row.
async fn appends_to_the_slower_follower(options: StartOptions) -> u32 {
    let (env, router) = (Env::tokio(), MemRouter::<T>::new());
    let nodes: BTreeMap<u64, _> = (1..=3).map(|id| (id, (StoreId(id.into()), Default::default()))).collect();
    let mut rafts = BTreeMap::new();
    for (&node_id, &(store_id, _)) in &nodes {
        let parts = RaftParts {
            config: crate::Config::default(),
            replica: Replica { node_id, store_id },
            env: env.clone(),
            network: Arc::new(router.factory(node_id, env.clone())),
            log: MemDisk::new().open(),
            state_machine: Box::new(MemStateMachine::<T, Nothing>::new()),
        };
        let raft = Raft::start_with(parts, options.clone()).await.unwrap();
        router.register(node_id, Arc::new(raft.clone()));
        raft.initialize(nodes.clone()).await.unwrap();
        rafts.insert(node_id, raft);
    }
    let leader = rafts[&1].wait(Some(MINUTE)).leader().await.unwrap().current_leader.unwrap();
    let (slower, appends) = (leader % 3 + 1, Arc::new(AtomicU32::new(0)));
    let counted = appends.clone();
    router.set_faults(move |message: &Transit<u64>| {
        if message.kind != MessageKind::Append || message.reply {
            return Fate::Deliver;
        }
        counted.fetch_add(u32::from(message.to == slower), Ordering::Relaxed);
        Fate::Delay(Duration::from_millis(if message.to == slower { 2 } else { 1 }))
    });
    for _ in 0..100 {
        rafts[&leader].client_write("x".into()).await.unwrap();
    }
    appends.load(Ordering::Relaxed)
}

#[tokio::test(start_paused = true)]
async fn without_a_lag_for_spare_followers_every_follower_gets_every_batch() {
    let by_default = appends_to_the_slower_follower(StartOptions::default()).await;
    let without = appends_to_the_slower_follower(StartOptions::default().spare_follower_lag_ms(0)).await;
    assert!(by_default < 50 && without >= 100, "{by_default} and {without} appends");
}
