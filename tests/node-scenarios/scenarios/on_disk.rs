//! A state on disk: restarts, checkpoints, transfers, losses, groups and tools.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::TryStreamExt;
use openraft_adapters::simulation::{Conditions, World, sleep};
use openraft_adapters::system::fs::File;
use openraft_node::{
    Backup, ClusterVersion, Consistency, Examination, Node, NodeBuilder, NodeTypes, OfApp, ReadError,
    RecoveryError, StateError, StateOpener, Survivor,
};
use openraft_node_simulation::{Ledger, Write, open_journal};

use crate::{Cluster, SECOND, file, value_on};

type Builder = NodeBuilder<NodeTypes<Ledger>, OfApp<Ledger>>;

/// The log is purged after every 20 entries.
fn purging(builder: Builder) -> Builder {
    builder.serve_clients().config(|config| {
        (config.snapshot_every_entries, config.snapshot_keep_entries) = (Some(20), 0);
        config.purge_pin_bytes = 0;
    })
}

/// A cluster whose logs no longer have the first of its 50 writes.
pub(crate) async fn filled(
    nodes: u64,
    build: impl Fn(Builder) -> Builder + Send + Sync + 'static,
) -> Cluster {
    let cluster =
        Cluster::start_on_disk(nodes, 1, open_journal, move |_, builder| build(purging(builder))).await;
    fill(&cluster, 1..=50).await;
    cluster
}

pub(crate) async fn fill(cluster: &Cluster, names: impl Iterator<Item = u64>) {
    let client = cluster.client();
    for name in names {
        client.write(Write::filling(name, name as u8, 50_000)).await.unwrap();
    }
    cluster.as_client(|| drop(client));
    sleep(SECOND).await;
}

pub(crate) async fn key_on(cluster: &Cluster, id: u64, key: u8) -> Result<Option<u64>, ReadError> {
    cluster.on(id, async move |node| node.read(key, Consistency::Linearizable).await).await.unwrap()
}

fn files(cluster: &Cluster, id: u64, below: &str) -> Vec<(PathBuf, u64)> {
    cluster.machine(id).disk().files(&file(below))
}

fn journal(cluster: &Cluster, id: u64) -> PathBuf {
    let mut all = files(cluster, id, "app-states/0").into_iter().map(|(path, _)| path);
    all.rfind(|path| path.ends_with("journal")).unwrap()
}

fn has_lost_state(cluster: &Cluster, id: u64) -> bool {
    cluster.look(id, |node| node.raft().state_loss().is_some()).unwrap()
}

pub(crate) async fn follower(cluster: &Cluster) -> u64 {
    cluster.leader().await % 3 + 1
}

/// Runs a tool on the machine of a node that does not run.
async fn tool<T: Send + 'static>(
    cluster: &Cluster,
    id: u64,
    work: impl Future<Output = T> + Send + 'static,
) -> T {
    let program = cluster.machine(id).start();
    let done = program.run(work).await.unwrap();
    program.kill();
    done
}

#[tokio::test(start_paused = true)]
async fn the_log_is_purged_without_a_copy_and_a_power_failure_loses_nothing() {
    let cluster = filled(3, |builder| builder).await;
    for id in 1..=3 {
        assert!(cluster.look(id, |node| node.status().purged_index).unwrap() >= Some(20));
        assert!(files(&cluster, id, "snapshots").iter().all(|(_, bytes)| *bytes < 10_000));
        cluster.crash(id);
    }
    for id in 1..=3 {
        cluster.restart(id).await.unwrap();
    }
    assert_eq!((key_on(&cluster, 1, 1).await, key_on(&cluster, 2, 50).await), (Ok(Some(1)), Ok(Some(50))));
}

#[tokio::test(start_paused = true)]
async fn a_session_outlasts_a_restart_and_a_transfer_of_the_state() {
    let cluster = filled(1, |builder| builder).await;
    let mut session = cluster.on(1, async |node| node.open_session().await).await.unwrap().unwrap();
    session.sequence = 1;
    let repeat = async |id| {
        cluster.on(id, async move |node| node.write_in_session(session, Write::named(99)).await).await
    };
    repeat(1).await.unwrap().unwrap();
    cluster.client().write(Write::named(100)).await.unwrap();
    fill(&cluster, 101..=140).await;
    cluster.crash(1);
    cluster.restart(1).await.unwrap();
    cluster.join(2).await.unwrap();
    sleep(10 * SECOND).await;
    repeat(1).await.unwrap().unwrap();
    cluster.on(1, async |node| node.transfer_leader(Some(2)).await).await.unwrap().unwrap();
    repeat(2).await.unwrap().unwrap();
    assert_eq!((value_on(&cluster, 1).await, value_on(&cluster, 2).await), (Some(100), Some(100)));
}

#[tokio::test(start_paused = true)]
async fn a_slow_transfer_that_breaks_resumes_and_ends_although_writes_go_on() {
    for version in [ClusterVersion::SESSIONS, ClusterVersion::NEWEST] {
        let slow = move |builder: Builder| {
            builder
                .first_version(version)
                .snapshot_transfers(|limits| limits.max_bytes_per_second = Some(200_000))
        };
        let cluster = filled(1, slow).await;
        cluster.join(2).await.unwrap();
        let (client, mut lengths) = (cluster.client_of([1]), Vec::new());
        for name in 100..400 {
            client.write(Write::named(name)).await.unwrap();
            sleep(SECOND / 10).await;
            lengths.extend(cluster.look(1, |node| node.status().snapshot_transfers).unwrap());
            if name == 190 {
                cluster.world().lines().reset(cluster.address(1).ip(), cluster.address(2).ip());
            }
        }
        let last = lengths.last().unwrap();
        assert!(lengths.iter().all(|transfer| transfer.snapshot == last.snapshot), "one snapshot was enough");
        assert_eq!((last.breaks, last.length == 0), (1, version == ClusterVersion::NEWEST));
        assert_eq!((value_on(&cluster, 2).await, key_on(&cluster, 2, 50).await), (Some(399), Ok(Some(50))));
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_without_its_state_votes_and_serves_no_read_until_it_has_fetched_one() {
    let cluster = filled(3, |builder| builder).await;
    (1..=3).for_each(|id| cluster.crash(id));
    cluster.machine(1).disk().remove(&file("app-states"));
    cluster.restart(1).await.unwrap();
    sleep(10 * SECOND).await;
    let stale = cluster.on(1, async |node| node.read(1, Consistency::Stale).await).await.unwrap();
    assert!(matches!(stale, Err(ReadError::Unavailable { .. })), "{stale:?}");
    let status = cluster.look(1, Node::status).unwrap();
    assert!(
        status.role == "follower" && status.waiting_for.concat().contains("another member's state"),
        "{status:?}"
    );
    assert!(cluster.look(1, |node| node.raft_node().prometheus()).unwrap().contains("raft_states_lost 1"));

    // The donor's disk is so slow that the election comes first.
    cluster.restart(2).await.unwrap();
    cluster.machine(2).disk().slow_down_reads(20 * SECOND);
    assert_eq!(cluster.leader().await, 2);
    assert!(has_lost_state(&cluster, 1));
    cluster.machine(2).disk().slow_down_reads(std::time::Duration::ZERO);
    sleep(120 * SECOND).await;
    assert_eq!(key_on(&cluster, 1, 1).await, Ok(Some(1)));
}

#[tokio::test(start_paused = true)]
async fn a_state_that_is_older_than_the_log_is_fetched_and_kept_aside() {
    let cluster = filled(3, |builder| builder).await;
    let id = follower(&cluster).await;
    cluster.shutdown(id).await;
    cluster.machine(id).disk().cut(&journal(&cluster, id), 100_000);
    cluster.restart(id).await.unwrap();
    sleep(5 * SECOND).await;
    assert_eq!(key_on(&cluster, id, 50).await, Ok(Some(50)));
    assert_eq!(files(&cluster, id, "set-aside-state-0-1").len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_meets_damage_hands_over_and_gets_the_state_back() {
    let cluster = filled(3, |builder| builder).await;
    let (leader, disk) = (cluster.leader().await, cluster.machine(cluster.leader().await).disk().clone());
    let path = journal(&cluster, leader);
    disk.write_back();
    disk.spoil_block(&path, *disk.used_blocks(&path).last().unwrap());
    fill(&cluster, 51..=52).await;
    sleep(5 * SECOND).await;
    assert_ne!(cluster.leader().await, leader);
    assert_eq!(key_on(&cluster, leader, 52).await, Ok(Some(52)));
    assert_eq!(files(&cluster, leader, "set-aside-state-0-1").len(), 1);
}

#[tokio::test(start_paused = true)]
async fn the_only_node_does_not_start_without_its_state() {
    let cluster = filled(1, |builder| builder).await;
    cluster.shutdown(1).await;
    cluster.machine(1).disk().remove(&file("app-states"));
    let down = cluster.restart(1).await.unwrap_err().to_string();
    assert!(down.contains("it is missing") && down.contains("restore a backup"), "{down}");
}

#[tokio::test(start_paused = true)]
async fn the_state_of_another_replica_and_an_error_that_is_no_damage_stop_the_node_and_change_nothing() {
    let fails = Arc::new(AtomicBool::new(false));
    let of_open = fails.clone();
    let open = move |opening: &_| match of_open.load(Ordering::Relaxed) {
        true => Err(StateError::new("too many open files")),
        false => open_journal(opening),
    };
    let cluster = Cluster::start_on_disk(3, 1, open, |_, builder| purging(builder)).await;
    fill(&cluster, 1..=50).await;
    cluster.shutdown(1).await;
    let (disk, path) = (cluster.machine(1).disk().clone(), journal(&cluster, 1));
    let (own, foreign) =
        (disk.copy(&path).unwrap(), cluster.machine(2).disk().copy(&journal(&cluster, 2)).unwrap());
    for (state, is_failing, words) in
        [(&foreign, false, "another replica"), (&own, true, "too many open files")]
    {
        disk.put(&path, state);
        fails.store(is_failing, Ordering::Relaxed);
        let before = disk.copy(&file("app-states")).unwrap().fingerprint();
        let down = cluster.restart(1).await.unwrap_err().to_string();
        assert!(down.contains(words), "{down}");
        assert_eq!(disk.copy(&file("app-states")).unwrap().fingerprint(), before);
    }
}

#[tokio::test(start_paused = true)]
async fn a_state_whose_opening_panics_is_fetched() {
    let panics = Arc::new(AtomicBool::new(false));
    let of_open = panics.clone();
    let open = move |opening: &_| match of_open.swap(false, Ordering::Relaxed) {
        // The simulation fails after a panic that its hook has seen.
        true => std::panic::resume_unwind(Box::new("a page is no leaf")),
        false => open_journal(opening),
    };
    let cluster = Cluster::start_on_disk(3, 1, open, |_, builder| purging(builder)).await;
    fill(&cluster, 1..=50).await;
    cluster.shutdown(1).await;
    panics.store(true, Ordering::Relaxed);
    cluster.restart(1).await.unwrap();
    sleep(10 * SECOND).await;
    assert_eq!(key_on(&cluster, 1, 50).await, Ok(Some(50)));
    assert!(!files(&cluster, 1, "set-aside-state-0-1").is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_client_names_a_group_whose_files_go_when_it_is_left_and_come_back_with_a_join() {
    let cluster = filled(3, |builder| builder).await;
    cluster.on(2, async |node| node.groups().lead(7).await.map(drop)).await.unwrap().unwrap();
    let client = cluster.client().group(7);
    client.write(Write::named(70)).await.unwrap();
    for _ in 0..2 {
        cluster.on(3, async |node| node.groups().join(7, [""; 0]).await.map(drop)).await.unwrap().unwrap();
        assert_eq!(cluster.client_of([3]).group(7).read(0, Consistency::Linearizable).await, Ok(Some(70)));
        assert!(!files(&cluster, 3, "app-states/7").is_empty());
        cluster.on(3, async |node| node.groups().leave(7).await).await.unwrap().unwrap();
        assert!(files(&cluster, 3, "app-states/7").is_empty());
    }
    assert_eq!(client.group(0).read(0, Consistency::Linearizable).await, Ok(None));
    let error = client.group(8).write(Write::named(80)).await.unwrap_err().to_string();
    assert!(error.starts_with("nothing was written") && error.contains("no replica of group 8"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_is_discarded_keeps_its_state_as_a_node_of_its_own() {
    let cluster = filled(1, |builder| builder).await;
    cluster.on(1, async |node| node.groups().lead(7).await.map(drop)).await.unwrap().unwrap();
    for name in 1..=50 {
        cluster.client().group(7).write(Write::filling(name + 700, name as u8, 10)).await.unwrap();
    }
    let discard = async |node: Node<Ledger>| node.raft_node().discard(openraft_node::Discard::of(7)).await;
    let kept = cluster.on(1, discard).await.unwrap().unwrap();
    assert!(files(&cluster, 1, "app-states/7").is_empty());
    cluster.shutdown(1).await;
    let disk = cluster.machine(1).disk().clone();
    disk.put(Cluster::DIRECTORY.as_ref(), &disk.copy(&kept).unwrap());
    cluster.restart(1).await.unwrap();
    assert_eq!(key_on(&cluster, 1, 1).await, Ok(Some(701)));
}

#[tokio::test(start_paused = true)]
async fn a_backup_is_streamed_and_restored() {
    for consistency in [Consistency::Linearizable, Consistency::Stale] {
        let cluster = filled(1, |builder| builder).await;
        let take = async move |node: Node<Ledger>| {
            node.raft_node().backup(consistency).await.unwrap().try_collect::<Vec<_>>().await
        };
        let backup = cluster.on(1, take).await.unwrap().unwrap().concat();
        assert!(backup.starts_with(b"openraft backup 2\n"));
        cluster.shutdown(1).await;
        cluster.machine(1).disk().remove(Cluster::DIRECTORY.as_ref());
        let address = cluster.address(1).to_string();
        tool(&cluster, 1, async move {
            File::create("/backup").unwrap().write_at(&backup[..backup.len() / 2], 0).unwrap();
            assert!(Backup::open("/backup").await.unwrap_err().to_string().contains("only part"));
            File::create("/backup").unwrap().write_at(&backup, 0).unwrap();
            Backup::open("/backup")
                .await
                .unwrap()
                .restore(Cluster::DIRECTORY, 1, &address, None)
                .await
                .unwrap();
        })
        .await;
        // The first start waits for room.
        cluster.machine(1).disk().tell_room(Some(0));
        cluster.launch(1);
        sleep(60 * SECOND).await;
        cluster.machine(1).disk().tell_room(None);
        sleep(60 * SECOND).await;
        assert_eq!(key_on(&cluster, 1, 50).await, Ok(Some(50)));
        assert!(
            files(&cluster, 1, "snapshots").iter().all(|(_, bytes)| *bytes < 10_000),
            "no second copy stays"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_sound_directory_is_recovered_without_the_application() {
    let cluster = filled(3, |builder| builder).await;
    (1..=3).for_each(|id| cluster.crash(id));
    tool(&cluster, 1, async {
        let survivor = Survivor::open(Cluster::DIRECTORY).await.unwrap();
        assert!(
            !survivor.examination.is_damaged()
                && !survivor.examination.groups[0].state.as_ref().unwrap().examined
        );
        survivor.found_new_cluster(None).await.unwrap();
    })
    .await;
    for _ in 0..2 {
        cluster.restart(1).await.unwrap();
        assert_eq!(key_on(&cluster, 1, 50).await, Ok(Some(50)));
    }
}

#[tokio::test(start_paused = true)]
async fn only_the_application_recovers_a_state_that_is_ahead_of_its_damaged_log() {
    let cluster = filled(1, |builder| builder).await;
    cluster.shutdown(1).await;
    let disk = cluster.machine(1).disk().clone();
    disk.write_back();
    let segments = files(&cluster, 1, "log")
        .into_iter()
        .filter(|(path, _)| path.extension().is_some_and(|it| it == "segment"));
    // The entry before the last one: damage in the last could pass for a write that was never finished.
    let mut ends: Vec<_> =
        segments.filter_map(|(path, _)| Some((disk.last_inner_write(&path)?, path))).collect();
    ends.sort();
    let ((_, last_block), segment) = &ends[ends.len() - 2];
    disk.flip_bit(segment, last_block - 2, 5);
    tool(&cluster, 1, async {
        let refused =
            Survivor::open(Cluster::DIRECTORY).await.unwrap().prepare(None, Vec::new()).await.err().unwrap();
        assert!(
            matches!(&refused, RecoveryError::Damaged { reason, .. } if reason.contains("own `recover` command")),
            "{refused}"
        );
        let survivor =
            Survivor::open_with(Cluster::DIRECTORY, Some(&StateOpener::new(open_journal))).await.unwrap();
        survivor.found_new_cluster(None).await.unwrap();
    })
    .await;
    cluster.restart(1).await.unwrap();
    assert_eq!(key_on(&cluster, 1, 50).await, Ok(Some(50)), "the state had what the log lost");
}

#[tokio::test(start_paused = true)]
async fn damage_in_a_state_is_found_only_with_the_application() {
    let cluster = filled(1, |builder| builder).await;
    cluster.shutdown(1).await;
    cluster.machine(1).disk().write_back();
    cluster.machine(1).disk().flip_bit(&journal(&cluster, 1), 3, 5);
    tool(&cluster, 1, async {
        assert!(!Examination::read(Cluster::DIRECTORY).await.unwrap().is_damaged());
        let found =
            Examination::read_with(Cluster::DIRECTORY, Some(&StateOpener::new(open_journal))).await.unwrap();
        assert!(found.groups[0].damage[0].contains("state on disk cannot be used"), "{found:?}");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_cluster_moves_from_memory_to_disk_node_by_node() {
    let moved = Arc::new(parking_lot::Mutex::new(Vec::new()));
    let of_start = moved.clone();
    let create = move |id| match of_start.lock().contains(&id) {
        true => Node::builder_on_disk(id, Cluster::DIRECTORY, open_journal),
        false => Node::builder(id, Cluster::DIRECTORY),
    };
    let cluster = Cluster::of_builders(World::new(1, Conditions::default()), 1..=3, create, |_, builder| {
        purging(builder)
    });
    (1..=3).for_each(|id| cluster.launch(id));
    for id in 1..=3 {
        fill(&cluster, id * 60..id * 60 + 30).await;
        cluster.shutdown(id).await;
        moved.lock().push(id);
        // With the nodes 2 and 3, it then needs a snapshot of either kind of state.
        fill(&cluster, (id * 60 + 30..id * 60 + 60).filter(|_| id > 1)).await;
        cluster.restart(id).await.unwrap();
    }
    for id in 1..=3 {
        assert_eq!(
            (key_on(&cluster, id, 60).await, key_on(&cluster, id, 239).await),
            (Ok(Some(60)), Ok(Some(239)))
        );
        assert!(cluster.look(id, |node| node.raft().has_state_on_disk()).unwrap());
    }

    (1..=3).for_each(|id| cluster.crash(id));
    moved.lock().clear();
    cluster.launch(1);
    sleep(5 * SECOND).await;
    assert!(cluster.look(1, |_| ()).is_err(), "a program in memory does not take a checkpoint for its state");
}

#[tokio::test(start_paused = true)]
async fn a_stream_shows_one_view_and_ends_if_it_is_not_read() {
    let cluster = filled(1, |builder| builder).await;
    let streams = async |node: Node<Ledger>| {
        let open = async || {
            node.stream(Consistency::Linearizable, <Ledger as openraft_node::DiskApp>::snapshot).await
        };
        let (first, second, mut unread) =
            (open().await.unwrap(), open().await.unwrap(), open().await.unwrap());
        let before = first.try_collect::<Vec<_>>().await.unwrap();
        node.write(Write::filling(99, 99, 1_000)).await.unwrap();
        assert!(before.len() > 2 && before == second.try_collect::<Vec<_>>().await.unwrap());
        sleep(31 * SECOND).await;
        assert!(unread.try_next().await.is_err());
        let open = futures::future::join_all((0..17).map(|_| open())).await;
        assert_eq!(open.iter().filter(|stream| stream.is_err()).count(), 1);
        // Open streams do not delay it.
        node.shutdown().await.unwrap();
    };
    // The program of the node ends with the shutdown.
    drop(cluster.on(1, streams).await);
    cluster.shutdown(1).await;
    cluster.restart(1).await.unwrap();
    assert_eq!(key_on(&cluster, 1, 99).await, Ok(Some(99)));
}

#[tokio::test(start_paused = true)]
async fn a_power_failure_does_not_bring_back_the_mark_that_a_state_has_no_checkpoint() {
    for seed in 0..8 {
        let cluster = Cluster::start_on_disk(1, seed, open_journal, |_, builder| builder).await;
        cluster.crash(1);
        let left = files(&cluster, 1, "app-states/0");
        assert!(left.iter().all(|(path, _)| path.ends_with("journal")) && !left.is_empty(), "{left:?}");
    }
}
