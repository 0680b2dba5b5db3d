//! A recovery keeps entries that a deposed leader never committed. Whoever saw other writes at their indexes must be told, and
//! nobody who starts afterwards may be.

use futures::StreamExt;
use futures::future::join_all;
use openraft_adapters::Env;
use openraft_node::tables::{Feed, TableApp, View, Writer};
use openraft_node::{Opening, StateError, StateOpener, Survivor};
use openraft_node_simulation::{CHANGES, Change};

use super::feeds::{follow, start_with, timed, write};
use super::last_copies::{place, recover, until_served};
use super::*;
use crate::lost_groups::remove;
use crate::tools::try_tool;

/// The node that leads first, and is the only survivor of its group.
const DEPOSED: u64 = 3;
const COMMITTED_WRITE: u64 = 1;
/// Only the deposed leader has these writes. There are enough to cover the position of the lost one.
const UNCOMMITTED_WRITES: std::ops::Range<u64> = 10..20;
const LOST_WRITE: u64 = 30;
const LATER_WRITE: u64 = 40;

/// The positions that consumers have seen in the old history.
struct Seen {
    committed: u64,
    lost: u64,
}

/// Cuts the leader of `group` off while it appends writes. Its successor then commits another write at one of their indexes.
async fn diverge(cluster: &Cluster, group: u64) -> Seen {
    let committed = write(cluster, 1, timed(COMMITTED_WRITE, None)).await;
    sleep(SECOND).await;
    cluster.partition(&[DEPOSED]);
    let append = async move |node: Node<Store<Registers>>| {
        let replica = node.group(group).unwrap();
        join_all(UNCOMMITTED_WRITES.map(|name| replica.write(timed(name, None)))).await
    };
    let outcomes = cluster.on(DEPOSED, append).await.unwrap();
    assert!(
        outcomes.iter().all(|outcome| matches!(outcome, Err(WriteError::OutcomeUnknown { .. }))),
        "{outcomes:?}"
    );
    let lost = write(cluster, 1, timed(LOST_WRITE, None)).await;
    assert!(lost <= committed + UNCOMMITTED_WRITES.count() as u64, "the survivor's log must reach {lost}");
    Seen { committed, lost }
}

/// Leaves the deposed leader of an unsharded cluster recovered, but not started.
async fn recover_cluster() -> (Cluster, Seen) {
    let cluster = start_with(3, None).await;
    cluster.on(1, async |node| node.transfer_leader(Some(DEPOSED)).await).await.unwrap().unwrap();
    let seen = diverge(&cluster, 0).await;
    (1..=3).for_each(|id| cluster.crash(id));
    cluster.heal();
    let recovery = async {
        let opener = StateOpener::new(Registers::open);
        Survivor::open_with(Cluster::DIRECTORY, Some(&opener)).await?.found_new_cluster(None).await
    };
    try_tool(&cluster, DEPOSED, recovery).await.unwrap().unwrap();
    (cluster, seen)
}

async fn watch(cluster: &Cluster, id: u64, after: u64) -> Option<Result<u64, ReadError>> {
    let client = cluster.client_of([id]);
    let has_plan = cluster.look(id, |node| node.plan().is_some()).unwrap();
    let watcher = if has_plan { client.key(moving_key()) } else { client.group(0) };
    Env::tokio().timeout(5 * SECOND, Box::pin(watcher.applied_beyond(after))).await.ok()
}

/// Checks what node `id` tells old and new consumers. Returns the positions of the uncommitted writes' events.
async fn check_consumers(cluster: &Cluster, id: u64, seen: &Seen) -> Vec<u64> {
    let resumed = follow(cluster, id, seen.lost, 1).await;
    assert!(matches!(resumed[..], [Err(ReadError::HistoryCut(_))]), "{resumed:?}");
    let watched = watch(cluster, id, seen.lost).await;
    assert!(matches!(watched, Some(Err(ReadError::HistoryCut(_)))), "{watched:?}");

    // A consumer that stopped before the two histories part gets each kept event once, however often it resumes.
    let mut positions = Vec::new();
    let mut position = seen.committed;
    for name in UNCOMMITTED_WRITES {
        let (next, event) = follow(cluster, id, position, 1).await.remove(0).unwrap();
        assert_eq!(event, Change::Written(name));
        positions.push(next);
        position = next;
    }
    let started_over = watch(cluster, id, 0).await.unwrap().unwrap();
    assert!(started_over >= position);
    positions
}

/// A consumer that has reached the end of the feed sees the next write.
async fn check_next_write(cluster: &Cluster, id: u64, end: u64) {
    let later = write(cluster, id, timed(LATER_WRITE, None)).await;
    assert_eq!(follow(cluster, id, end, 1).await, [Ok((later, Change::Written(LATER_WRITE)))]);
    assert!(matches!(watch(cluster, id, end).await, Some(Ok(_))));
}

#[tokio::test(start_paused = true)]
async fn a_recovered_cluster_tells_only_the_consumers_of_the_old_history() {
    let (cluster, seen) = recover_cluster().await;
    cluster.restart(DEPOSED).await.unwrap();
    let positions = check_consumers(&cluster, DEPOSED, &seen).await;

    let list = async |node: Node<Store<Registers>>| {
        node.read_with(Consistency::Linearizable, |tables| Ok(CHANGES.of(&moving_key()).position(tables)?))
            .await
    };
    let listed_at = cluster.on(DEPOSED, list).await.unwrap().unwrap();
    assert_eq!(positions.last(), Some(&listed_at));
    check_next_write(&cluster, DEPOSED, listed_at).await;

    cluster.join(4).await.unwrap();
    cluster.on(4, async |node| node.ready().await).await.unwrap().unwrap();
    assert_eq!(check_consumers(&cluster, 4, &seen).await, positions);
}

#[tokio::test(start_paused = true)]
async fn consumers_are_told_the_same_wherever_the_power_fails_in_the_first_start() {
    let (cluster, seen) = recover_cluster().await;
    let disk = cluster.machine(DEPOSED).disk().clone();
    let recovered = disk.copy(Cluster::DIRECTORY.as_ref()).unwrap();
    let mut all_positions = Vec::new();
    for operations in (0..).step_by(2) {
        cluster.crash(DEPOSED);
        disk.put(Cluster::DIRECTORY.as_ref(), &recovered);
        disk.cut_power_after(operations);
        let has_started = cluster.restart(DEPOSED).await.is_ok();
        cluster.crash(DEPOSED);
        disk.heal();
        cluster.restart(DEPOSED).await.unwrap();
        all_positions.push(check_consumers(&cluster, DEPOSED, &seen).await);
        if has_started {
            break;
        }
    }
    assert!(all_positions.len() > 3);
    assert!(all_positions.iter().all(|positions| *positions == all_positions[0]), "{all_positions:?}");
}

#[tokio::test(start_paused = true)]
async fn a_recovered_group_tells_only_the_consumers_of_the_old_history_also_after_their_slot_has_moved() {
    let cluster = start_with(5, Some(GroupPlan::new(1, 3))).await;
    place(&cluster, 1, [DEPOSED, 4, 5]).await;
    let seen = diverge(&cluster, 1).await;
    [4, 5].into_iter().for_each(|id| cluster.crash(id));
    cluster.heal();
    sleep(5 * SECOND).await;
    for id in [4, 5] {
        remove(&cluster, 1, id, true).await;
    }
    recover(&cluster, &[1]).await;
    until_served(&cluster, &moving_key()).await;
    let positions = check_consumers(&cluster, 1, &seen).await;

    resize(&cluster, 2).await;
    assert_eq!(check_consumers(&cluster, 1, &seen).await, positions);
    check_next_write(&cluster, 1, *positions.last().unwrap()).await;
}

const EVENTS: Feed<()> = Feed::new("events");

/// Event sourcing: an append succeeds only if the feed is still where its writer saw it.
#[derive(Debug)]
struct EventLog;

impl Protocol for EventLog {
    /// The expected position.
    type Command = u64;
    /// The new position, if the event was appended.
    type Reply = Option<u64>;
    type Query = ();
    /// The position.
    type Answer = u64;
}

impl TableApp for EventLog {
    fn apply(&self, tables: &mut Writer, _: LogId<u64>, expected: &u64) -> Result<Option<u64>, StateError> {
        if EVENTS.position(tables)? != *expected {
            return Ok(None);
        }
        EVENTS.emit(tables, &())?;
        Ok(Some(EVENTS.position(tables)?))
    }

    fn query(tables: &View, (): ()) -> Result<u64, StateError> {
        Ok(EVENTS.position(tables)?)
    }
}

fn open_event_log(opening: &Opening) -> Result<Store<EventLog>, StateError> {
    Store::of(EventLog, opening)
}

#[tokio::test(start_paused = true)]
async fn acknowledged_commands_that_read_the_position_have_the_same_results_after_a_recovery() {
    const APPENDS: usize = 5;
    let cluster = TestCluster::start_on_disk(3, 1, open_event_log, |_, builder| builder).await;
    cluster.on(2, async |node| node.transfer_leader(Some(1)).await).await.unwrap().unwrap();
    sleep(SECOND).await;
    cluster.partition(&[3]);
    let mut position = 0;
    for _ in 0..APPENDS {
        let appended = cluster.on(1, async move |node| node.write_once(position).await).await;
        position = appended.unwrap().unwrap().unwrap();
    }
    // Node 3 gets all entries at once, and loses power before it has stored that they are committed.
    cluster.heal();
    while cluster
        .look(3, |node| node.raft().metrics().borrow().flushed)
        .unwrap()
        .is_none_or(|last| last.index < position)
    {
        sleep(SECOND / 5_000).await;
    }
    (1..=3).for_each(|id| cluster.crash(id));
    let recovery = async move {
        let survivor =
            Survivor::open_with(Cluster::DIRECTORY, Some(&StateOpener::new(open_event_log))).await?;
        assert!(survivor.committed.is_none_or(|committed| committed.index + 2 <= position));
        survivor.found_new_cluster(None).await
    };
    try_tool(&cluster, 3, recovery).await.unwrap().unwrap();
    cluster.restart(3).await.unwrap();

    let read = async |node: Node<Store<EventLog>>| {
        let end = node.read((), Consistency::Linearizable).await.unwrap();
        let events = node.follow(EVENTS, 0).take_until(Env::tokio().sleep(SECOND));
        (end, events.map(|changes| changes.unwrap().position).collect::<Vec<u64>>().await)
    };
    let (end, positions) = cluster.on(3, read).await.unwrap();
    assert_eq!(positions.len(), APPENDS, "{positions:?}");
    assert_eq!(positions.last(), Some(&end));
    let appended = cluster.on(3, async move |node| node.write_once(end).await).await;
    assert!(appended.unwrap().unwrap().is_some());
}
