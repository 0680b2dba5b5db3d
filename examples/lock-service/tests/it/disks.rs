//! The service on disks that are slow, full or damaged.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::TryStreamExt;
use lock_service::{Answer, Command, Locks, Query, Reply, Rules};
use openraft_node::adapters::simulation::{Conditions, Disk, World};
use openraft_node::adapters::system::thread;
use openraft_node::tables::TableApp;
use openraft_node::{
    Consistency, Examination, Misfit, Node, ReadError, StateOpener, TestCluster, Verdict, WriteError,
};
use tokio::time::sleep;

type Cluster = TestCluster<Locks>;

const LIMIT: u64 = 3_000_000;

async fn start(seed: u64) -> Cluster {
    let create = |id| Node::builder_on_tables(id, Cluster::DIRECTORY, |_| Rules);
    let cluster =
        TestCluster::of_builders(World::new(seed, Conditions::default()), 1..=3, create, |_, builder| {
            let builder =
                builder.state_limit(LIMIT, |command| matches!(command, Command::Set { value: Some(_), .. }));
            builder.serve_clients().config(|config| {
                (config.snapshot_every_entries, config.snapshot_keep_entries, config.purge_pin_bytes) =
                    (Some(10), 2, 0);
            })
        });
    for id in 1..=3 {
        cluster.restart(id).await.unwrap();
    }
    cluster
}

async fn set(cluster: &Cluster, name: u32, bytes: usize) -> Result<Reply, WriteError> {
    let value = (bytes > 0).then(|| format!("value {name}.") + &" ".repeat(bytes));
    cluster.client().write(Command::Set { name: name.to_string(), value, token: None }).await
}

/// A cluster whose files have the names below 30.
async fn with_folded_rows() -> Cluster {
    let cluster = start(1).await;
    for name in 0..30 {
        set(&cluster, name, 1_000).await.unwrap();
    }
    sleep(Duration::from_secs(10)).await;
    cluster
}

async fn has(cluster: &Cluster, id: u64, name: u32, consistency: Consistency) -> Result<bool, ReadError> {
    let read =
        async move |node: Node<Locks>| node.read(Query::Get { name: name.to_string() }, consistency).await;
    Ok(cluster.on(id, read).await.unwrap()? != Answer::Value(None))
}

fn file(cluster: &Cluster, id: u64, below: &str) -> Option<PathBuf> {
    let files = cluster.machine(id).disk().files(&Path::new(Cluster::DIRECTORY).join(below));
    files.into_iter().map(|(file, _)| file).find(|file| file.ends_with("openraft-tables"))
}

/// What `raftctl doctor` finds, which does not have the application.
async fn examine_copy(cluster: &Cluster, id: u64) -> Examination {
    let (dir, other) = (Path::new(Cluster::DIRECTORY), cluster.world().machine());
    other.disk().put(dir, &cluster.machine(id).disk().copy(dir).unwrap());
    let fingerprint = || other.disk().copy(dir).unwrap().fingerprint();
    let (before, found) = (fingerprint(), other.start().run(Examination::read(dir)).await);
    assert_eq!(fingerprint(), before, "it has only looked");
    found.unwrap().unwrap()
}

async fn follower(cluster: &Cluster) -> u64 {
    cluster.leader().await % 3 + 1
}

#[tokio::test(start_paused = true)]
#[ignore = "a long simulation: `.ci/run long-tests` runs it"]
async fn no_write_is_lost_if_all_nodes_lose_power_while_they_fold_and_purge() {
    for seed in 0..3 {
        let cluster = start(seed).await;
        for name in 0..66 {
            set(&cluster, name, 1_000).await.unwrap();
            if (name + seed as u32) % 11 == 10 {
                sleep(Duration::from_millis(u64::from(name) % 20)).await;
                (1..=3).for_each(|id| cluster.crash(id));
                futures::future::try_join_all((1..=3).map(|id| cluster.restart(id))).await.unwrap();
            }
        }
        for id in 1..=3 {
            let events = async |node: Node<Locks>| {
                node.read(Query::Events { after: 0 }, Consistency::Linearizable).await
            };
            assert!(
                matches!(cluster.on(id, events).await, Ok(Ok(Answer::Events(events))) if events.len() == 66)
            );
            assert!(cluster.look(id, |node| node.raft().metrics().borrow().purged.is_some()).unwrap());
            assert_eq!(
                file(&cluster, id, "set-aside-state-0-1"),
                None,
                "seed {seed}: node {id} has lost its state"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "a long simulation: `.ci/run long-tests` runs it"]
async fn doctor_and_the_scrub_find_a_changed_bit_that_nobody_reads_and_the_replica_fetches_its_state() {
    let cluster = with_folded_rows().await;
    let id = follower(&cluster).await;
    let (machine, file) = (cluster.machine(id), file(&cluster, id, "app-states").unwrap());
    // Free pages may have the row too.
    while machine.disk().flip_bit_in(&file, b"value 7.") {}
    for (examined, is_damaged) in [(id, true), (id % 3 + 1, false)] {
        let found = examine_copy(&cluster, examined).await;
        let is_read = found.groups[0].state.as_ref().unwrap().examined;
        assert!(is_read && found.is_damaged() == is_damaged, "{found:?}");
    }
    sleep(Duration::from_secs(300)).await;
    assert!(self::file(&cluster, id, "set-aside-state-0-1").is_some());
    assert_eq!(has(&cluster, id, 7, Consistency::Linearizable).await, Ok(true));
}

#[tokio::test(start_paused = true)]
async fn doctor_finds_the_same_damage_whether_or_not_the_page_cache_hides_it() {
    let (cluster, dir) = (with_folded_rows().await, Path::new(Cluster::DIRECTORY));
    cluster.shutdown(1).await;
    let disk = cluster.machine(1).disk().clone();
    let intact = disk.copy(dir).unwrap();
    for (file, _) in disk.files(dir) {
        let Some(block) = disk.used_blocks(&file).first().copied() else { continue };
        let mut findings = Vec::new();
        for zero in [Disk::zero_block, Disk::zero_block_on_device] {
            let other = cluster.world().machine();
            other.disk().put(dir, &intact);
            zero(other.disk(), &file, block);
            let opener = StateOpener::new(crate::open);
            let examine = async move { Examination::read_with(dir, Some(&opener)).await.ok() };
            findings.push(other.start().run(examine).await.unwrap().map(|found| found.is_damaged()));
        }
        assert_eq!(findings[0], findings[1], "{}", file.display());
    }
}

#[tokio::test(start_paused = true)]
async fn the_first_of_two_leaders_of_one_term_keeps_its_writes_and_raises_the_alarm() {
    let (cluster, dir) = (start(1).await, Path::new(Cluster::DIRECTORY));
    let metrics = |id| cluster.look(id, |node| node.raft().metrics().borrow().clone()).unwrap();
    set(&cluster, 0, 1).await.unwrap();
    sleep(Duration::from_secs(1)).await;
    let absent = cluster.leader().await;
    let copies = [1, 2, 3].map(|id| cluster.machine(id).disk().durable_copy(dir).unwrap());
    // A node that restarts skips terms, so this one keeps running and wins the second election.
    cluster.partition(&[absent]);
    sleep(Duration::from_secs(5)).await;
    let first = cluster.leader().await;
    let (term, rolled_back) = (metrics(first).vote.term, 6 - absent - first);
    set(&cluster, 1, 1).await.unwrap();
    let written = metrics(first).last_log;

    [first, rolled_back].into_iter().for_each(|id| cluster.crash(id));
    cluster.machine(rolled_back).disk().put(dir, &copies[rolled_back as usize - 1]);
    cluster.heal();
    cluster.world().lines().block_dials(cluster.address(rolled_back).ip(), cluster.address(absent).ip());
    cluster.restart(rolled_back).await.unwrap();
    let second = cluster.leader().await;
    cluster.heal();
    assert_eq!(metrics(second).vote.term, term, "this seed must elect two leaders in one term");

    cluster.restart(first).await.unwrap();
    sleep(Duration::from_secs(10)).await;
    for id in [first, second] {
        let health =
            cluster.on(id, async |node| node.groups_health(Duration::from_secs(2)).await).await.unwrap();
        assert_eq!(health.verdict, Some(Verdict::Degraded), "node {id}: {health:?}");
        assert!(health.faults().concat().contains("two leaders"), "node {id}: {health:?}");
    }
    let refused = cluster.on(second, async move |node| node.replace_member(first, None).await).await.unwrap();
    assert!(refused.unwrap_err().to_string().contains("only correct copy"));
    set(&cluster, 2, 1).await.unwrap();

    cluster.partition(&[first]);
    cluster.crash(first);
    cluster.restart(first).await.unwrap();
    assert_eq!((metrics(first).misfit, metrics(first).last_log), (Some(Misfit::Contradicted), written));
}

#[tokio::test(start_paused = true)]
async fn a_fold_waits_under_a_quota_while_reads_go_on_and_the_node_can_shut_down() {
    let cluster = start(1).await;
    set(&cluster, 0, 1).await.unwrap();
    let id = follower(&cluster).await;
    let machine = cluster.machine(id);
    machine.disk().tell_room(Some(1 << 40));
    // The log has room in its segment, and the tables have to grow.
    machine.disk().set_full(true);
    let is_named = async || {
        let health = cluster.on(id, async |node| node.groups_health(Duration::from_secs(2)).await).await;
        health.unwrap().faults().concat().contains("free some disk space")
    };
    for name in 1..=40 {
        set(&cluster, name, 3_000).await.unwrap();
    }
    sleep(Duration::from_secs(10)).await;
    assert!(is_named().await);
    assert_eq!(has(&cluster, id, 0, Consistency::Stale).await, Ok(true));
    cluster.shutdown(id).await;
    cluster.restart(id).await.unwrap();
    machine.disk().heal();
    sleep(Duration::from_secs(40)).await;
    assert_eq!(has(&cluster, id, 40, Consistency::Linearizable).await, Ok(true));
    assert!(!is_named().await && file(&cluster, id, "set-aside-state-0-1").is_none());
}

#[tokio::test(start_paused = true)]
async fn the_limit_counts_keys_and_values_and_a_deletion_lifts_it() {
    let cluster = start(1).await;
    for name in 0..10 {
        set(&cluster, name, LIMIT as usize / 10).await.unwrap();
    }
    assert!(matches!(set(&cluster, 10, 1).await, Err(WriteError::Refused { .. })));
    set(&cluster, 0, 0).await.unwrap();
    // A deletion counts from its fold on, which comes after five seconds at the latest.
    sleep(Duration::from_secs(6)).await;
    set(&cluster, 10, 1).await.unwrap();
}

#[tokio::test(start_paused = true)]
#[ignore = "a long simulation: `.ci/run long-tests` runs it"]
async fn a_replica_that_cannot_read_a_block_fetches_its_state() {
    let cluster = with_folded_rows().await;
    let id = follower(&cluster).await;
    let (machine, file) = (cluster.machine(id), file(&cluster, id, "app-states").unwrap());
    machine.disk().used_blocks(&file).into_iter().for_each(|block| machine.disk().spoil_block(&file, block));
    sleep(Duration::from_secs(300)).await;
    assert!(self::file(&cluster, id, "set-aside-state-0-1").is_some());
    assert_eq!(has(&cluster, id, 7, Consistency::Linearizable).await, Ok(true));
}

/// Lets all disks say that they have so many halves of the room for a checkpoint.
async fn leave_room(cluster: &Cluster, halves: u64) {
    let needed = cluster.look(1, |node| node.status().disk).unwrap().unwrap().needed_bytes;
    (1..=3).for_each(|id| cluster.machine(id).disk().tell_room(Some(halves * needed / 2)));
    sleep(Duration::from_secs(6)).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "a long simulation: `.ci/run long-tests` runs it"]
async fn full_disks_take_new_data_again_after_deletions_although_no_file_has_shrunk() {
    let cluster = start(1).await;
    for name in 0..25 {
        set(&cluster, name, 100_000).await.unwrap();
    }
    // The reserve grows with the state. Leave exactly that much, so that nothing is free for new files.
    sleep(Duration::from_secs(6)).await;
    for id in 1..=3 {
        let disk = cluster.look(id, |node| node.raft_node().resources().disk).unwrap().unwrap();
        cluster.machine(id).disk().tell_room(Some(disk.reserve_bytes));
        // As for a large state, there is no space to copy the rows into a smaller file.
        cluster.machine(id).disk().set_quota(Some(|path, _| path.ends_with("openraft-tables.new")));
    }
    sleep(Duration::from_secs(6)).await;
    let is_refused = async |bytes| match set(&cluster, 99, bytes).await {
        Err(WriteError::Refused { reason }) => reason.contains("free some disk space"),
        other => other.map(|_| false).unwrap(),
    };
    assert!(is_refused(450_000).await);
    let length = || cluster.machine(1).disk().files(&file(&cluster, 1, "app-states").unwrap())[0].1;
    let before = length();
    for name in 0..19 {
        set(&cluster, name, 0).await.unwrap();
        sleep(Duration::from_secs(6)).await;
    }
    assert!(length() >= before, "{} bytes, and {before} before", length());
    assert!(!is_refused(450_000).await);
    leave_room(&cluster, 2).await;
    assert!(is_refused(1).await, "the log and the checkpoints keep their reserve");
}

#[tokio::test(start_paused = true)]
async fn a_backup_that_nobody_reads_ends_soon_on_a_full_disk() {
    let cluster = start(1).await;
    for name in 0..10 {
        set(&cluster, name, 100_000).await.unwrap();
    }
    for (halves, writes, is_whole) in [(100, true, true), (4, false, true), (4, true, false)] {
        leave_room(&cluster, halves).await;
        let stall = async move |node: Node<Locks>| {
            let mut backup = node.backup(Consistency::Linearizable).await.unwrap();
            backup.try_next().await.unwrap();
            if writes {
                node.write(Command::Set { name: "0".into(), value: None, token: None }).await.unwrap();
            }
            sleep(Duration::from_secs(20)).await;
            backup.try_collect::<Vec<_>>().await.is_ok()
        };
        assert_eq!(cluster.on(cluster.leader().await, stall).await.unwrap(), is_whole);
    }
}

#[tokio::test(start_paused = true)]
async fn a_stream_whose_reader_waits_for_it_goes_on_on_a_full_disk() {
    let cluster = start(1).await;
    leave_room(&cluster, 4).await;
    let read = async |node: Node<Locks>| {
        let slowly = |_: &_, out: &mut dyn Write| {
            thread::sleep(Duration::from_secs(20));
            Ok(out.write_all(b"late")?)
        };
        let stream = node.stream(Consistency::Stale, slowly).await.unwrap();
        node.write(Command::Set { name: "0".into(), value: None, token: None }).await.unwrap();
        stream.try_collect::<Vec<_>>().await
    };
    assert_eq!(cluster.on(1, read).await.unwrap().unwrap().concat(), b"late");
}

#[tokio::test(start_paused = true)]
async fn no_stream_is_opened_while_old_views_keep_half_of_the_memory() {
    let create = |id| Node::builder_on_tables(id, Cluster::DIRECTORY, |_| Rules).table_memory(1 << 20);
    let cluster = TestCluster::of_builders(World::new(1, Conditions::default()), [1], create, |_, it| it);
    cluster.restart(1).await.unwrap();
    let stream = async |node: Node<Locks>| {
        let open = async || node.stream(Consistency::Linearizable, Rules::snapshot).await;
        node.write(Command::Set { name: "a".into(), value: Some("x".repeat(1_000)), token: None })
            .await
            .unwrap();
        let unread = open().await.unwrap();
        // It is in the layer that the stream keeps.
        node.write(Command::Set { name: "b".into(), value: Some("x".repeat(100_000)), token: None })
            .await
            .unwrap();
        sleep(Duration::from_secs(6)).await;
        let refusal = open().await.err().unwrap().to_string();
        assert!(refusal.contains("half of the table memory"), "{refusal}");
        drop(unread);
        sleep(Duration::from_secs(1)).await;
        assert!(open().await.is_ok());
    };
    cluster.on(1, stream).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_held_view_shows_one_state_until_it_is_dropped_unused_or_too_old() {
    let hold = async |node: Node<Locks>| {
        let seconds = Duration::from_secs;
        let hold = async |total| node.hold_view(Consistency::Linearizable, seconds(20), total).await;
        let content = async |held: &openraft_node::HeldView<Locks>| {
            let mut bytes = Vec::new();
            held.look(move |view| Rules::snapshot(view, &mut bytes).map(|()| bytes)).await
        };
        let (used, unused) = (hold(Some(seconds(50))).await.unwrap(), hold(None).await.unwrap());
        let before = content(&used).await.unwrap();
        node.write(Command::Set { name: "new".into(), value: Some("x".into()), token: None }).await.unwrap();
        assert_ne!(content(&hold(None).await.unwrap()).await.unwrap(), before);
        for _ in 0..3 {
            sleep(seconds(14)).await;
            assert_eq!(content(&used).await.unwrap(), before);
        }
        assert!(content(&unused).await.is_err());
        sleep(seconds(14)).await;
        assert!(content(&used).await.is_err());

        let mut all = Vec::new();
        for _ in 0..1024 {
            all.push(node.hold_view(Consistency::Stale, seconds(3_600), None).await.unwrap());
        }
        assert!(hold(None).await.unwrap_err().to_string().contains("1024 views"));
        all.pop();
        sleep(seconds(1)).await;
        assert!(hold(None).await.is_ok());
    };
    start(1).await.on(1, hold).await.unwrap();
}
