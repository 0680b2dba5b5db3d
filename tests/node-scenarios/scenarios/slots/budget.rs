//! One budget per node: the log of all groups, the last free space, open files and memory.

mod combined;
mod one_full_node;

use std::path::Path;
use std::sync::atomic::AtomicU64;

use futures::TryStreamExt;
use openraft_node::{GroupError, NodeBuilder, NodeTypes, OfApp, ReadErrorKind, WriteErrorKind};

use super::*;
use crate::file;

type Builder = NodeBuilder<NodeTypes<Store<Registers>>, OfApp<Store<Registers>>>;

const MIB: u64 = 1 << 20;
/// With the smallest sled segments, a snapshot needs this much free space. The other margins are multiples of it.
const UNIT: u64 = 5 * MIB / 2;

async fn start_with(nodes: u64, build: impl Fn(Builder) -> Builder + Send + Sync + 'static) -> Cluster {
    Cluster::start_on_disk(nodes, 1, Registers::open, move |_, builder| {
        let builder = builder.sled(|options| options.segment_size_bytes = MIB as usize);
        build(builder.serve_clients().adds_data(|set| set.ballast > 0))
    })
    .await
}

async fn planned(
    nodes: u64,
    groups: u16,
    build: impl Fn(Builder) -> Builder + Send + Sync + 'static,
) -> Cluster {
    let cluster = start_with(nodes, move |builder| build(builder.plan(GroupPlan::new(groups, 3)))).await;
    until_keys_are_checked(&cluster).await;
    cluster
}

fn log_bytes(cluster: &Cluster, id: u64) -> u64 {
    cluster.machine(id).disk().files(&file("log")).iter().map(|(_, len)| len).sum()
}

/// The log's files are preallocated, and the others are sparse.
fn used_bytes(cluster: &Cluster, id: u64) -> u64 {
    let machine = cluster.machine(id);
    let others = machine
        .disk()
        .files(Path::new(Cluster::DIRECTORY))
        .into_iter()
        .filter(|it| !it.0.starts_with(file("log")));
    log_bytes(cluster, id)
        + others.map(|(path, _)| 4_096 * machine.disk().used_blocks(&path).len() as u64).sum::<u64>()
}

/// Writes `mib` to the logs of `groups`, and nothing to their states. Returns the largest size of node 1's log.
async fn write_to_logs(cluster: &Cluster, groups: &[u64], mib: u64) -> u64 {
    let (client, mut largest) = (cluster.client_of([1]), 0);
    let clients: Vec<_> = groups.iter().map(|group| client.group(*group)).collect();
    for client in clients.iter().cycle().take(32 * mib as usize) {
        client
            .write(Set { stray: Some(Stray::OfKey("x".repeat(32 << 10))), ..Set::default() })
            .await
            .unwrap();
        sleep(SECOND / 50).await;
        largest = largest.max(log_bytes(cluster, 1));
    }
    largest
}

async fn put(cluster: &Cluster, number: u64, ballast: usize) -> Result<Done, WriteError> {
    let set = Set { ballast, ..Set::of(&key(number), 1 + number) };
    cluster.on(1, async move |node| node.write(set).await).await.unwrap()
}

/// Gives the states 3 MB of rows, and waits until their sizes are known.
async fn load(cluster: &Cluster) {
    for number in 0..100 {
        put(cluster, number, 30_000).await.unwrap();
    }
    sleep(8 * SECOND).await;
}

/// Lets every disk report so much free space that about `bytes` are left for new data. Returns the free space.
async fn leave_for_new_data(cluster: &Cluster, bytes: i64) -> u64 {
    let mut free = 0;
    for id in cluster.ids() {
        cluster.machine(id).disk().tell_room(Some(100 * MIB));
        sleep(2 * SECOND).await;
        let floor = 100 * MIB - cluster.look(id, |node| node.raft_node().spare_bytes()).unwrap().unwrap();
        free = floor.saturating_add_signed(bytes);
        cluster.machine(id).disk().tell_room(Some(free));
        // Near the limit, the unused space in the states' files counts too.
        let in_files = cluster.look(id, |node| node.raft_node().spare_bytes()).unwrap().unwrap();
        free -= if bytes < 0 { in_files + UNIT / 16 } else { 0 };
        cluster.machine(id).disk().tell_room(Some(free));
    }
    sleep(5 * SECOND).await;
    free
}

/// Shrinks the disk until only `bytes` are free.
fn leave_free<A: Protocol>(cluster: &TestCluster<A>, id: u64, bytes: u64) {
    let (machine, capacity) = (cluster.machine(id), 1_000 * MIB);
    machine.disk().set_capacity(Some(capacity));
    let free = cluster.look(id, Node::status).unwrap().disk.unwrap().free_bytes;
    machine.disk().set_capacity(Some(capacity - free + bytes));
}

fn refusal_of<T: Debug>(result: Result<T, WriteError>) -> String {
    match result {
        Err(WriteError::Refused { reason }) => reason,
        other => panic!("{other:?}"),
    }
}

fn refusal_of_kind<T: Debug>(result: Result<T, WriteError>, kind: WriteErrorKind) -> String {
    assert_eq!(result.as_ref().err().map(WriteError::kind), Some(kind), "{result:?}");
    refusal_of(result)
}

#[tokio::test(start_paused = true)]
async fn the_logs_of_all_groups_stay_within_one_share_although_a_follower_is_down() {
    let cluster = planned(3, 8, |builder| builder.log_limit(4 * MIB)).await;
    cluster.crash(3);
    let largest = write_to_logs(&cluster, &[1, 2, 3, 4, 5, 6, 7, 8], 16).await;
    assert!((3 * MIB..6 * MIB).contains(&largest), "{largest}");
    cluster.restart(3).await.unwrap();
    sleep(10 * SECOND).await;
    cluster.crash(2);
    sleep(5 * SECOND).await;
    put(&cluster, 1, 10).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_log_is_never_purged_if_snapshots_are_off() {
    let cluster = start_with(1, |builder| {
        let builder = builder.log_limit(2 * MIB);
        builder.config(|config| (config.snapshot_every_entries, config.snapshot_every_bytes) = (None, None))
    })
    .await;
    assert!(write_to_logs(&cluster, &[0], 6).await > 6 * MIB);
    sleep(100 * SECOND).await;
    assert_eq!(cluster.look(1, |node| node.status().purged_index), Ok(None));
}

#[tokio::test(start_paused = true)]
async fn an_idle_node_returns_the_space_of_its_log() {
    let cluster = planned(1, 2, |builder| builder).await;
    for groups in [8, 2] {
        write_to_logs(&cluster, &[1, 2], 6).await;
        resize(&cluster, groups).await;
    }
    assert!(log_bytes(&cluster, 1) > 12 * MIB);
    sleep(150 * SECOND).await;
    assert!(log_bytes(&cluster, 1) <= UNIT, "{}", log_bytes(&cluster, 1));
    cluster.crash(1);
    cluster.restart(1).await.unwrap();
    assert_eq!(at_rest(&cluster).await.groups, 2);
}

#[tokio::test(start_paused = true)]
async fn an_idle_replica_that_has_lost_its_state_keeps_its_log() {
    let cluster = planned(3, 2, |builder| {
        // A complete log would rebuild the state, and so would a quick transfer.
        builder
            .config(|config| config.snapshot_keep_entries = 200)
            .snapshot_transfers(|limits| limits.max_bytes_per_second = Some(100_000))
    })
    .await;
    load(&cluster).await;
    write_to_logs(&cluster, &[2], 8).await;
    removed_replicas::checkpoint_group_2(&cluster, 3).await;
    let purged = || cluster.look(3, |node| node.group(2).unwrap().raft().metrics().borrow().purged).unwrap();
    let purged_before = purged();
    assert!(purged_before.is_some());

    cluster.on(3, async |node| node.raft_node().rebuild_state(2).await).await.unwrap().unwrap();
    cluster.crash(1);
    cluster.crash(2);
    sleep(150 * SECOND).await;
    assert!(cluster.look(3, |node| node.group(2).unwrap().raft().state_loss()).unwrap().is_some());
    assert_eq!(purged(), purged_before);
}

#[tokio::test(start_paused = true)]
async fn writes_are_slowed_instead_of_purging_behind_a_snapshot_transfer() {
    for is_full in [false, true] {
        let cluster = start_with(1, |builder| {
            builder
                .log_limit(2 * MIB)
                .snapshot_transfers(|limits| limits.max_bytes_per_second = Some(100_000))
        })
        .await;
        load(&cluster).await;
        if is_full {
            leave_for_new_data(&cluster, -1).await;
        }
        write_to_logs(&cluster, &[0], 3).await;
        cluster.join(2).await.unwrap();
        let status = |id| cluster.look(id, Node::status).unwrap();
        eventually(async || status(1).snapshot_transfers.len(), |count| *count == 1).await;
        let (needed, mut largest) = (status(1).applied_index, 0);
        while !status(1).snapshot_transfers.is_empty() {
            assert!(status(1).purged_index <= needed, "{:?} after {needed:?}", status(1).purged_index);
            largest = write_to_logs(&cluster, &[0], 1).await;
        }
        // Without a delay, the log would have 40 MiB by the end of the transfer.
        assert!((3 * MIB..8 * MIB).contains(&largest), "{largest}");
        eventually(async || status(2).applied_index, |applied| *applied == status(1).applied_index).await;
        // The high-water mark takes two more blocks.
        eventually(async || log_bytes(&cluster, 1), |bytes| *bytes <= 2 * MIB + 2 * 4_096).await;
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_deletion_that_states_a_cost_beyond_the_free_space_is_refused() {
    // The expected value stands for the cost in KiB.
    let cost = |set: &Set| set.expect.flatten().map(|kib| move |_: &_| Ok(kib << 10));
    let cluster = start_with(3, move |builder| builder.command_cost(cost)).await;
    let deletion = |kib| Set { expect: Some(kib), ..Set::of(&key(0), 1_000) };
    let delete = async |kib| cluster.on(2, async move |node| node.write(deletion(kib)).await).await.unwrap();
    load(&cluster).await;
    delete(Some(9_000)).await.unwrap();
    let mut session = cluster.on(2, async |node| node.open_session().await).await.unwrap().unwrap();
    session.sequence = 1;
    let write = async move |node: Node<_>| node.write_in_session(session, deletion(Some(9_000))).await;
    let first = format!("{:?}", cluster.on(2, write).await.unwrap().unwrap());

    leave_for_new_data(&cluster, -1).await;
    assert!(refusal_of_kind(put(&cluster, 1, 10).await, WriteErrorKind::DiskFull).contains("delete data"));
    let reason = refusal_of_kind(delete(Some(9_000)).await, WriteErrorKind::TooCostly);
    assert!(
        reason.contains("needs about 9 MiB") && reason.contains("split it into 5 or more parts"),
        "{reason}"
    );
    delete(Some(9_000 / 5)).await.unwrap();
    assert_eq!(format!("{:?}", cluster.on(2, write).await.unwrap().unwrap()), first, "a retry");

    cluster.ids().into_iter().for_each(|id| cluster.machine(id).disk().tell_room(Some(UNIT)));
    sleep(5 * SECOND).await;
    refusal_of(delete(Some(1_000)).await);
    for small_or_unknown in [Some(300), None] {
        delete(small_or_unknown).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_wide_deletion_must_fit_on_every_voter() {
    let cost = |set: &Set| set.expect.map(|_| |_: &_| Ok(9 * MIB));
    let cluster = start_with(3, move |builder| builder.command_cost(cost)).await;
    load(&cluster).await;
    cluster.machine(3).disk().tell_room(Some(10 * MIB));
    sleep(10 * SECOND).await;
    let deletion = Set { expect: Some(None), ..Set::of(&key(0), 1_000) };
    let reason = refusal_of(cluster.on(2, async |node| node.write(deletion).await).await.unwrap());
    assert!(reason.contains("available on node 3: split it"), "{reason}");
}

#[tokio::test(start_paused = true)]
async fn a_wide_deletion_is_refused_by_earlier_reports_if_new_ones_come_too_late() {
    let cost = |set: &Set| set.expect.flatten().map(|mib| move |_: &_| Ok(mib * MIB));
    let cluster = start_with(3, move |builder| {
        builder.command_cost(cost).config(|config| config.write_timeout_ms = 1_150)
    })
    .await;
    load(&cluster).await;
    leave_for_new_data(&cluster, -1).await;
    let leader = cluster.leader().await;
    let ip = |id| cluster.address(id).ip();
    for follower in cluster.ids().into_iter().filter(|id| *id != leader) {
        cluster.world().lines().slow_down(ip(leader), ip(follower), SECOND * 85 / 1_000);
    }
    let deletion = |mib| Set { expect: Some(mib), ..Set::of(&key(0), 1_000) };
    let delete =
        async |mib| cluster.on(leader, async move |node| node.write(deletion(mib)).await).await.unwrap();

    // This gives the flush something to write.
    cluster.on(leader, async |node| node.write(Set::of(&key(1), 1_001)).await).await.unwrap().unwrap();
    cluster.machine(leader).disk().stall(2 * SECOND);
    let reason = refusal_of(delete(Some(9)).await);
    assert!(reason.contains("split it"), "{reason}");
}

#[tokio::test(start_paused = true)]
async fn a_wide_deletion_must_fit_into_memory() {
    let cost = |set: &Set| set.expect.flatten().map(|mib| move |_: &_| Ok(mib * MIB));
    let cluster = start_with(1, move |builder| builder.command_cost(cost).memory_limit(32 * MIB)).await;
    load(&cluster).await;
    let deletion = |mib| Set { expect: Some(Some(mib)), ..Set::of(&key(0), 1_000) };
    let delete = async |mib| cluster.on(1, async move |node| node.write(deletion(mib)).await).await.unwrap();
    let reason = refusal_of_kind(delete(20).await, WriteErrorKind::TooCostly);
    assert!(reason.contains("memory limit allows 8 MiB at once: split it into 3 or more parts"), "{reason}");
    delete(7).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_deletion_that_is_not_measured_in_time_may_be_retried() {
    let slow_cost = |_: &_| {
        openraft_adapters::system::thread::sleep(60 * SECOND);
        Ok(1)
    };
    let cost = move |set: &Set| set.expect.map(|_| slow_cost);
    let cluster = start_with(1, move |builder| builder.command_cost(cost).memory_limit(16 * MIB)).await;
    load(&cluster).await;
    let deletion = Set { expect: Some(None), ..Set::of(&key(0), 1_000) };
    let result = cluster.on(1, async |node| node.write(deletion).await).await.unwrap();
    assert!(
        matches!(&result, Err(WriteError::Overloaded { reason }) if reason.contains("try again")),
        "{result:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn an_application_can_enlarge_the_reserve() {
    let cluster = start_with(1, |builder| builder).await;
    leave_for_new_data(&cluster, MIB as i64).await;
    for (bytes, is_taken) in [(2 * MIB, false), (0, true)] {
        cluster.look(1, |node| node.raft_node().reserve_disk(bytes)).unwrap();
        sleep(SECOND).await;
        assert_eq!(put(&cluster, 1, 10).await.is_ok(), is_taken);
    }
}

#[tokio::test(start_paused = true)]
async fn a_backup_starts_on_a_full_disk_and_is_cancelled_only_if_it_makes_the_disk_fuller() {
    let cluster = start_with(1, |builder| builder).await;
    load(&cluster).await;
    let free = leave_for_new_data(&cluster, -1).await;
    for (taken, is_cancelled) in [(0, false), (UNIT / 2, true)] {
        let reading = cluster.on(1, async |node| {
            let mut stream = node.backup(Consistency::Linearizable).await.unwrap();
            let (held, _) = node.hold_backup(60 * SECOND).await.unwrap();
            loop {
                sleep(SECOND / 5).await;
                let looked = held.look(|_| Ok(())).await;
                match stream.try_next().await {
                    Ok(Some(_)) => {}
                    ended => {
                        if let Err(error) = &looked {
                            assert_eq!(error.kind(), ReadErrorKind::DiskFull, "{error}");
                        }
                        return [ended.err().map(|it| it.to_string()), looked.err().map(|it| it.to_string())];
                    }
                }
            }
        });
        let deleting = async {
            sleep(SECOND).await;
            put(&cluster, 1, 0).await.unwrap();
            cluster.machine(1).disk().tell_room(Some(free - taken));
        };
        for error in futures::join!(reading, deleting).0.unwrap() {
            assert_eq!(
                error.as_ref().map(|it| it.contains("disk is nearly full")),
                is_cancelled.then_some(true),
                "{error:?}"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn other_views_cannot_lock_out_a_backup() {
    let cluster = start_with(1, |builder| builder).await;
    put(&cluster, 1, 10).await.unwrap();
    let holding = cluster.on(1, async |node| {
        let mut views = Vec::new();
        while let Ok(view) = node.hold_view(Consistency::Stale, 60 * SECOND, None).await {
            views.push(view);
        }
        (views.len(), node.hold_backup(SECOND).await.is_ok())
    });
    assert_eq!(holding.await, Ok((1_024, true)));
}

#[tokio::test(start_paused = true)]
async fn a_resize_that_would_take_the_space_of_clients_is_refused_or_waits() {
    let cluster = planned(3, 2, |builder| builder).await;
    load(&cluster).await;
    leave_for_new_data(&cluster, UNIT as i64).await;
    let reason = refusal_of(order(&cluster, 4).await);
    assert!(reason.contains("needs about 11 MiB on node 1, which has 0 MiB to spare"), "{reason}");
    order(&cluster, 1).await.unwrap();
    progress(&cluster, |it| it.obstacle.as_ref().is_some_and(|why| why.contains("has no space"))).await;
    put(&cluster, 1, 10).await.unwrap();
    cluster.ids().into_iter().for_each(|id| cluster.machine(id).disk().tell_room(None));
    assert_eq!(at_rest(&cluster).await.groups, 1);
}

#[tokio::test(start_paused = true)]
async fn a_resize_ends_before_it_adds_a_group_if_the_slots_that_would_move_are_larger_than_average() {
    let cluster = planned(1, 1, |builder| builder).await;
    for number in (0..).filter(|number| slot_of(key(*number).as_bytes()) < SLOTS / 2).take(100) {
        put(&cluster, number, 30_000).await.unwrap();
    }
    sleep(150 * SECOND).await;
    // Half of the rows would need 11 MiB.
    let disk = cluster.look(1, |node| node.raft_node().resources().disk).unwrap().unwrap();
    leave_free(&cluster, 1, disk.free_bytes - disk.for_background_bytes + 13 * MIB);
    order(&cluster, 2).await.unwrap();
    let reason = at_rest(&cluster).await.obstacle.unwrap();
    assert!(reason.contains("needs about 15 MiB on node 1"), "{reason}");
    assert_eq!(settled(&cluster, |_| true).await.groups.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_resize_does_not_take_the_number_of_a_group_that_is_created_while_it_measures() {
    let cluster = planned(1, 1, |builder| builder).await;
    load(&cluster).await;
    sleep(150 * SECOND).await;
    // Half of the rows fit, but not all, so the resize has to measure them.
    let disk = cluster.look(1, |node| node.raft_node().resources().disk).unwrap().unwrap();
    leave_free(&cluster, 1, disk.free_bytes - disk.for_background_bytes + 13 * MIB);
    cluster.machine(1).disk().slow_down_reads(SECOND / 20);
    order(&cluster, 2).await.unwrap();
    sleep(SECOND).await;

    cluster.on(1, async |node| node.groups().lead(2).await.map(drop)).await.unwrap().unwrap();
    let reason = at_rest(&cluster).await.obstacle.unwrap();
    assert!(reason.contains("the application created group 2 itself"), "{reason}");
    assert_eq!(settled(&cluster, |_| true).await.groups.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_full_group_is_split_onto_new_nodes() {
    let cluster = planned(3, 1, |builder| builder).await;
    load(&cluster).await;
    leave_for_new_data(&cluster, -1).await;
    refusal_of_kind(put(&cluster, 100, 30_000).await, WriteErrorKind::DiskFull);
    assert!(refusal_of(order(&cluster, 2).await).contains("add nodes"));

    for id in 4..=6 {
        cluster.join(id).await.unwrap();
    }
    settled(&cluster, |plan| plan.nodes.len() == 6).await;
    assert_eq!(resize(&cluster, 2).await.groups, 2);
    assert_eq!(settled(&cluster, |_| true).await.groups[1].voters, [4, 5, 6]);
    let moved = (0..100).find(|number| slot_of(key(*number).as_bytes()) < SLOTS / 2).unwrap();
    assert_eq!(names(&cluster, &key(moved)).await, [1 + moved]);
    put(&cluster, moved, 60_000).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_split_that_barely_fits_onto_new_nodes_runs_to_its_end() {
    let cluster = planned(3, 1, |builder| builder).await;
    for number in 0..400 {
        put(&cluster, number, 30_000).await.unwrap();
    }
    for id in 4..=6 {
        cluster.join(id).await.unwrap();
    }
    settled(&cluster, |plan| plan.nodes.len() == 6).await;

    for free_mib in 20..60 {
        (4..=6).for_each(|id| leave_free(&cluster, id, free_mib * MIB));
        sleep(3 * SECOND).await;
        // Measuring the slots may still end a resize that was accepted.
        if order(&cluster, 2).await.is_ok() && at_rest(&cluster).await.groups == 2 {
            assert!(free_mib > 20, "the first disks must be too small");
            assert_eq!(settled(&cluster, |_| true).await.groups[1].voters, [4, 5, 6]);
            return;
        }
    }
    panic!("the split never fits");
}

#[tokio::test(start_paused = true)]
async fn a_resize_adds_its_last_groups_with_less_space_than_it_needed_to_start() {
    let cluster = planned(1, 1, |builder| builder.plan(GroupPlan::new(1, 3).move_rate(1_000))).await;
    for number in 0..100 {
        put(&cluster, number, 300).await.unwrap();
    }
    order(&cluster, 10).await.unwrap();
    progress(&cluster, |progress| progress.groups > 1).await;

    leave_for_new_data(&cluster, UNIT as i64 * 7 / 8).await;
    assert!(progress(&cluster, |_| true).await.groups < 9, "the first batch must still be moving");
    assert_eq!(at_rest(&cluster).await.groups, 10);
    assert!(refusal_of(order(&cluster, 11).await).contains("MiB to spare"));
}

#[tokio::test(start_paused = true)]
async fn no_automatic_split_starts_with_the_space_that_only_lets_one_continue() {
    let cluster = planned(1, 1, |builder| builder.plan(GroupPlan::new(1, 3).split_above(20_000))).await;
    leave_for_new_data(&cluster, UNIT as i64 * 7 / 8).await;
    for number in 0..10 {
        put(&cluster, number, 3_000).await.unwrap();
    }
    sleep(60 * SECOND).await;
    assert_eq!(at_rest(&cluster).await.groups, 1);

    cluster.machine(1).disk().tell_room(Some(100 * MIB));
    // A split that was refused is tried again after ten minutes.
    sleep(660 * SECOND).await;
    assert!(at_rest(&cluster).await.groups > 1);
}

#[tokio::test(start_paused = true)]
async fn a_resize_gets_the_space_that_deletions_have_freed_in_the_files_of_states() {
    let cluster = planned(1, 2, |builder| builder).await;
    load(&cluster).await;
    for number in 25..100 {
        put(&cluster, number, 0).await.unwrap();
    }
    // The log returns its space meanwhile. The files are too small to shrink on a disk with plenty of it.
    sleep(150 * SECOND).await;
    // This leaves a little for moves, but less than the resize needs.
    let disk = cluster.look(1, |node| node.raft_node().resources().disk).unwrap().unwrap();
    leave_free(&cluster, 1, disk.free_bytes - disk.for_background_bytes + MIB / 4);
    let reason = refusal_of(order(&cluster, 4).await);
    assert!(reason.contains("MiB to spare"), "{reason}");
    sleep(60 * SECOND).await;
    assert_eq!(resize(&cluster, 4).await.groups, 4);
}

#[tokio::test(start_paused = true)]
async fn a_split_into_the_empty_groups_of_a_merge_must_fit_too() {
    let cluster = planned(1, 2, |builder| builder).await;
    assert_eq!(resize(&cluster, 1).await.empty_groups, [2]);
    load(&cluster).await;
    leave_for_new_data(&cluster, UNIT as i64).await;
    let reason = refusal_of(order(&cluster, 2).await);
    assert!(reason.contains("MiB to spare"), "{reason}");
}

#[tokio::test(start_paused = true)]
async fn an_automatic_split_into_an_empty_group_must_fit_too() {
    let cluster = start_with(1, |builder| builder.plan(GroupPlan::new(2, 3).split_above(2 * MIB))).await;
    until_keys_are_checked(&cluster).await;
    assert_eq!(resize(&cluster, 1).await.empty_groups, [2]);
    load(&cluster).await;
    leave_for_new_data(&cluster, UNIT as i64).await;
    let blocked =
        progress(&cluster, |it| it.obstacle.as_ref().is_some_and(|why| why.contains("to spare"))).await;
    assert_eq!((blocked.goal, blocked.empty_groups), (None, vec![2]));
}

#[tokio::test(start_paused = true)]
async fn replicas_spread_to_a_new_node_only_if_it_has_headroom() {
    let cluster = planned(3, 2, |builder| builder).await;
    load(&cluster).await;
    cluster.machine(4).disk().tell_room(Some(4 * UNIT));
    cluster.join(4).await.unwrap();
    let replicas = async || cluster.look(4, |node| node.groups().list().len()).unwrap();
    sleep(30 * SECOND).await;
    assert_eq!(replicas().await, 0);
    cluster.machine(4).disk().tell_room(None);
    eventually(replicas, |count| *count == 1).await;
}

#[tokio::test(start_paused = true)]
async fn a_follower_that_cannot_apply_does_not_fill_its_disk_with_log() {
    let cluster = start_with(3, |builder| builder).await;
    put(&cluster, 1, 10).await.unwrap();
    cluster.machine(3).disk().tell_room(Some(UNIT / 4));
    sleep(10 * SECOND).await;
    write_to_logs(&cluster, &[0], 3).await;
    assert!(log_bytes(&cluster, 3) < MIB, "{}", log_bytes(&cluster, 3));
    cluster.machine(3).disk().tell_room(None);
    let applied = |id| cluster.look(id, Node::status).unwrap().applied_index;
    eventually(async || applied(3), |index| *index == applied(1)).await;
}

#[tokio::test(start_paused = true)]
async fn a_node_that_waits_for_space_purges_its_log_and_continues() {
    let cluster = start_with(1, |builder| builder).await;
    write_to_logs(&cluster, &[0], 8).await;
    sleep(8 * SECOND).await;
    leave_free(&cluster, 1, UNIT / 4);
    eventually(async || put(&cluster, 1, 0).await, Result::is_ok).await.unwrap();
    eventually(async || put(&cluster, 1, 10).await, Result::is_ok).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn new_groups_must_fit_the_open_files_but_existing_ones_start_and_merge() {
    let limit = Arc::new(AtomicU64::new(32));
    let of_node = limit.clone();
    let cluster =
        planned(1, 2, move |builder| builder.open_file_limit(of_node.load(Ordering::Relaxed))).await;
    fill(&cluster, 1).await;
    let reason = refusal_of(order(&cluster, 11).await);
    assert!(
        reason.contains("node 1 would have 11 replicas, but its limit on open files allows 10"),
        "{reason}"
    );
    assert_eq!(resize(&cluster, 10).await.groups, 10);
    let own = cluster.on(1, async |node| node.groups().lead(100_000).await.map(drop)).await.unwrap();
    assert!(
        matches!(&own, Err(GroupError::Refused { reason, .. }) if reason.contains("open files")),
        "{own:?}"
    );

    limit.store(16, Ordering::Relaxed);
    cluster.shutdown(1).await;
    cluster.restart(1).await.unwrap();
    assert_eq!(resize(&cluster, 7).await.groups, 7);
    for number in 0..KEYS {
        assert_eq!(names(&cluster, &key(number)).await, [1]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_first_plan_waits_until_it_fits_the_open_files() {
    let cluster = start_with(1, |builder| builder.open_file_limit(32).plan(GroupPlan::new(11, 1))).await;
    let waiting_for = async || format!("{:?}", cluster.look(1, Node::status).unwrap().waiting_for);
    eventually(waiting_for, |why| why.contains("11 replicas, but its limit on open files allows 10")).await;
    cluster.join(2).await.unwrap();
    until_keys_are_checked(&cluster).await;
    put(&cluster, 1, 10).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn replicas_that_find_no_file_descriptor_start_once_there_is_one() {
    let cluster = planned(1, 12, |builder| builder).await;
    fill(&cluster, 1).await;
    cluster.crash(1);
    cluster.machine(1).disk().limit_open_files(Some(18));
    cluster.launch(1);
    sleep(30 * SECOND).await;
    cluster.machine(1).disk().limit_open_files(None);
    sleep(30 * SECOND).await;
    for number in 0..KEYS {
        assert_eq!(names(&cluster, &key(number)).await, [1]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_log_with_more_segments_than_file_descriptors_grows_and_is_read() {
    let cluster = start_with(1, |builder| {
        let builder = builder.log_limit(2 * MIB);
        builder.config(|config| (config.snapshot_every_entries, config.snapshot_every_bytes) = (None, None))
    })
    .await;
    cluster.machine(1).disk().limit_open_files(Some(24));
    write_to_logs(&cluster, &[0], 20).await;
    assert!(cluster.machine(1).disk().files(&file("log")).len() > 24);
    cluster.crash(1);
    cluster.restart(1).await.unwrap();
    cluster.join(2).await.unwrap();
    let applied = |id| cluster.look(id, Node::status).unwrap().applied_index;
    eventually(async || applied(2), |index| *index == applied(1)).await;
}

#[tokio::test(start_paused = true)]
async fn the_memory_limit_lowers_the_budget_for_entries_but_not_below_the_largest_one() {
    for (limit, expected) in [(4_096, 64), (256, 32), (1, 16)] {
        let cluster = start_with(1, move |builder| builder.memory_limit(limit * MIB)).await;
        put(&cluster, 1, 10).await.unwrap();
        assert_eq!(cluster.look(1, |node| node.status().memory_budget_bytes), Ok(expected * MIB));
    }
}

/// The disks report what the nodes' files leave of their capacity. No write fails, so the test checks that none would.
#[tokio::test(start_paused = true)]
async fn small_disks_that_clients_fill_take_writes_again_after_the_advised_deletions() {
    const CAPACITY: u64 = 40 * MIB;
    let cluster = planned(3, 4, |builder| builder).await;
    let measuring = async {
        loop {
            for id in cluster.ids() {
                let free = CAPACITY.saturating_sub(used_bytes(&cluster, id));
                assert!(free >= UNIT / 2, "node {id} has {free} bytes left");
                cluster.machine(id).disk().tell_room(Some(free));
            }
            sleep(SECOND / 5).await;
        }
    };
    let operating = async {
        for restarted in [2, 3] {
            let mut filled = 0;
            while !matches!(put(&cluster, filled, 30_000).await, Err(WriteError::Refused { .. })) {
                filled += 1;
                sleep(SECOND / 20).await;
            }
            assert!(filled > 100, "{filled}");
            write_to_logs(&cluster, &[1, 2, 3, 4], 8).await;
            cluster.crash(restarted);
            cluster.restart(restarted).await.unwrap();
            for number in 0..filled {
                eventually(async || put(&cluster, number, 0).await, Result::is_ok).await.unwrap();
            }
            for number in 0..8 {
                eventually(async || put(&cluster, number, 30_000).await, Result::is_ok).await.unwrap();
            }
        }
    };
    tokio::select! {
        biased;
        () = operating => {}
        () = measuring => {}
    }
}
