//! A voter is restored from a volume snapshot while the only other holder of some writes is down. When that holder
//! returns, it must keep the writes and raise the alarm.

use std::ops::Range;
use std::path::Path;

use openraft_adapters::simulation::sleep;
use openraft_node::{GroupPlan, LogId, Misfit, Node, NodeBuilder, NodeTypes, OfApp, RaftMetrics};
use openraft_node_simulation::{Ledger, Write, open_journal};

use crate::plans::settled;
use crate::{Cluster, SECOND};

type Builder = NodeBuilder<NodeTypes<Ledger>, OfApp<Ledger>>;

async fn start(is_on_disk: bool) -> Cluster {
    start_with(3, 1, is_on_disk, |node| node.state_hash(Ledger::hash).fence_differing_states()).await
}

/// The log is purged after every 20 entries.
async fn start_with(nodes: u64, seed: u64, is_on_disk: bool, more: fn(Builder) -> Builder) -> Cluster {
    let purging = move |_, node: Builder| {
        more(node).serve_clients().config(|config| {
            (config.snapshot_every_entries, config.snapshot_keep_entries) = (Some(20), 0);
            config.purge_pin_bytes = 0;
        })
    };
    match is_on_disk {
        true => Cluster::start_on_disk(nodes, seed, open_journal, purging).await,
        false => Cluster::start_with(nodes, seed, purging).await,
    }
}

fn metrics(cluster: &Cluster, id: u64) -> RaftMetrics<NodeTypes<Ledger>> {
    cluster.look(id, |node| node.raft().metrics().borrow().clone()).unwrap()
}

async fn write(cluster: &Cluster, names: Range<u64>) {
    for name in names {
        let leader = cluster.leader().await;
        cluster.on(leader, async move |node| node.write(Write::named(name)).await).await.unwrap().unwrap();
    }
    sleep(SECOND).await;
}

/// Restarts both nodes, so that `winner` is elected: `voter` cannot ask for its vote.
async fn elect(cluster: &Cluster, winner: u64, voter: u64) {
    [winner, voter].into_iter().for_each(|id| cluster.crash(id));
    cluster.world().lines().block_dials(cluster.address(voter).ip(), cluster.address(winner).ip());
    futures::future::try_join_all([winner, voter].map(|id| cluster.restart(id))).await.unwrap();
    assert_eq!(cluster.leader().await, winner);
    cluster.heal();
}

async fn assert_raises_the_alarm(cluster: &Cluster, holder: u64) {
    cluster.restart(holder).await.unwrap();
    sleep(20 * SECOND).await;
    let alarms = [1, 2, 3].map(|id| metrics(cluster, id).misfit);
    assert!(alarms.contains(&Some(Misfit::Contradicted)), "{alarms:?}");
}

#[tokio::test(start_paused = true)]
async fn a_node_that_forgot_winning_a_term_does_not_reuse_its_log_ids() {
    for (rolled_back, later_writes) in [(1, 0), (2, 3), (3, 6)] {
        let (cluster, dir) = (start(false).await, Path::new(Cluster::DIRECTORY));
        let (holder, absent) = (rolled_back % 3 + 1, (rolled_back + 1) % 3 + 1);
        write(&cluster, 1..2).await;
        let volume = cluster.machine(rolled_back).disk().durable_copy(dir).unwrap();
        cluster.crash(absent);
        elect(&cluster, rolled_back, holder).await;
        write(&cluster, 2..5).await;

        [holder, rolled_back].into_iter().for_each(|id| cluster.crash(id));
        cluster.machine(rolled_back).disk().put(dir, &volume);
        elect(&cluster, rolled_back, absent).await;
        write(&cluster, 10..10 + later_writes).await;
        assert_raises_the_alarm(&cluster, holder).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_from_a_later_term_does_not_replace_the_only_copy_of_acknowledged_writes() {
    for is_on_disk in [false, true] {
        let (cluster, dir) = (start(is_on_disk).await, Path::new(Cluster::DIRECTORY));
        write(&cluster, 1..2).await;
        let holder = cluster.leader().await;
        let (rolled_back, absent) = (holder % 3 + 1, (holder + 1) % 3 + 1);
        let volume = cluster.machine(rolled_back).disk().durable_copy(dir).unwrap();
        cluster.crash(absent);
        write(&cluster, 2..5).await;
        let written = metrics(&cluster, holder).last_log;

        [holder, rolled_back].into_iter().for_each(|id| cluster.crash(id));
        cluster.machine(rolled_back).disk().put(dir, &volume);
        // Both restart before and after they purge the entry at which the histories part.
        for names in [10..15, 15..60, 60..90] {
            elect(&cluster, absent, rolled_back).await;
            write(&cluster, names).await;
        }
        assert_raises_the_alarm(&cluster, holder).await;
        assert_eq!(metrics(&cluster, holder).last_log, written, "on disk: {is_on_disk}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_loses_power_right_after_its_first_write_raises_the_alarm() {
    for seed in 1..=4 {
        let (cluster, dir) = (Cluster::start(3, seed).await, Path::new(Cluster::DIRECTORY));
        write(&cluster, 1..2).await;
        let absent = cluster.leader().await;
        let volumes = [1, 2, 3].map(|id| cluster.machine(id).disk().durable_copy(dir).unwrap());
        cluster.crash(absent);
        let holder = cluster.leader().await;
        let rolled_back = 6 - holder - absent;
        cluster.on(holder, async |node| node.write(Write::named(2)).await).await.unwrap().unwrap();

        [holder, rolled_back].into_iter().for_each(|id| cluster.crash(id));
        cluster.machine(rolled_back).disk().put(dir, &volumes[rolled_back as usize - 1]);
        elect(&cluster, absent, rolled_back).await;
        write(&cluster, 10..13).await;
        assert_raises_the_alarm(&cluster, holder).await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_loss_of_a_single_write_to_an_idle_cluster_raises_the_alarm() {
    for holder_leads in [true, false] {
        let (cluster, dir) = (start(false).await, Path::new(Cluster::DIRECTORY));
        write(&cluster, 1..2).await;
        let leader = cluster.leader().await;
        let (follower, absent) = (leader % 3 + 1, (leader + 1) % 3 + 1);
        let (holder, rolled_back) = if holder_leads { (leader, follower) } else { (follower, leader) };
        let volume = cluster.machine(rolled_back).disk().durable_copy(dir).unwrap();
        cluster.crash(absent);
        write(&cluster, 2..3).await;
        let written = metrics(&cluster, holder).last_log;

        [holder, rolled_back].into_iter().for_each(|id| cluster.crash(id));
        cluster.machine(rolled_back).disk().put(dir, &volume);
        elect(&cluster, absent, rolled_back).await;
        write(&cluster, 10..13).await;
        assert_raises_the_alarm(&cluster, holder).await;
        assert_eq!(metrics(&cluster, holder).last_log, written, "the holder led: {holder_leads}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_first_node_that_is_rolled_back_to_when_it_was_alone_is_noticed() {
    let (cluster, dir) = (Cluster::start(1, 1).await, Path::new(Cluster::DIRECTORY));
    write(&cluster, 1..2).await;
    cluster.shutdown(1).await;
    let volume = cluster.machine(1).disk().durable_copy(dir).unwrap();
    cluster.restart(1).await.unwrap();
    write(&cluster, 2..3).await;
    for id in [2, 3] {
        cluster.join(id).await.unwrap();
    }
    sleep(5 * SECOND).await;

    (1..=3).for_each(|id| cluster.crash(id));
    cluster.machine(1).disk().put(dir, &volume);
    cluster.restart(1).await.unwrap();
    write(&cluster, 10..11).await;
    cluster.restart(2).await.unwrap();
    assert_raises_the_alarm(&cluster, 3).await;
}

/// The random terms after a restart decide which side is ahead, so the seeds cover both orders.
#[tokio::test(start_paused = true)]
async fn a_member_whose_admission_was_rolled_back_raises_the_alarm() {
    for (seed, later_writes) in [(1, 1), (2, 1), (3, 50), (4, 50), (5, 1), (6, 50)] {
        let (cluster, dir) = (start_with(1, seed, false, |node| node).await, Path::new(Cluster::DIRECTORY));
        write(&cluster, 1..2).await;
        let volume = cluster.machine(1).disk().durable_copy(dir).unwrap();
        cluster.crash(1);
        cluster.restart(1).await.unwrap();
        cluster.join(2).await.unwrap();
        sleep(5 * SECOND).await;
        write(&cluster, 2..4).await;
        let written = metrics(&cluster, 2).last_log;

        [1, 2].into_iter().for_each(|id| cluster.crash(id));
        cluster.machine(1).disk().put(dir, &volume);
        cluster.restart(1).await.unwrap();
        cluster.join(3).await.unwrap();
        write(&cluster, 10..10 + later_writes).await;
        assert_raises_the_alarm(&cluster, 2).await;
        // If it is ahead, it is elected and adds an entry.
        let kept = metrics(&cluster, 2);
        assert!(kept.last_log == written || kept.vote.node_id == 2, "seed {seed}: {kept:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_rolled_back_first_node_does_not_quarantine_the_running_majority() {
    for seed in 1..=3 {
        let (cluster, dir) = (Cluster::start(1, seed).await, Path::new(Cluster::DIRECTORY));
        write(&cluster, 1..2).await;
        let volume = cluster.machine(1).disk().durable_copy(dir).unwrap();
        for id in [2, 3] {
            cluster.join(id).await.unwrap();
        }
        sleep(5 * SECOND).await;
        cluster.crash(1);
        sleep(5 * SECOND).await;
        write(&cluster, 2..4).await;
        cluster.machine(1).disk().put(dir, &volume);
        cluster.restart(1).await.unwrap();
        sleep(30 * SECOND).await;
        let is_quarantined = [1, 2, 3].map(|id| metrics(&cluster, id).misfit.is_some());
        assert_eq!(is_quarantined, [true, false, false], "seed {seed}");
    }
}

/// The end of the log of a node's replica of group 1, and why it is quarantined.
fn replica_on(cluster: &Cluster, id: u64) -> Option<(Option<LogId<u64>>, Option<Misfit>)> {
    let metrics = |node: &Node<Ledger>| Some(node.groups().get(1)?.raft().metrics().borrow().clone());
    cluster.look(id, metrics).unwrap().map(|metrics| (metrics.last_log, metrics.misfit))
}

async fn write_in_group(cluster: &Cluster, id: u64, names: Range<u64>) {
    let writing = async move |node: Node<Ledger>| {
        for name in names {
            node.groups().get(1).unwrap().write(Write::named(name)).await.unwrap();
        }
    };
    cluster.on(id, writing).await.unwrap();
    sleep(SECOND).await;
}

async fn purge_group(cluster: &Cluster, id: u64) {
    let purge = async |node: Node<Ledger>| {
        let group = node.groups().get(1).unwrap();
        group.raft().trigger().snapshot().await.unwrap();
        sleep(2 * SECOND).await;
        group.raft().trigger().purge().await.unwrap();
        sleep(2 * SECOND).await;
    };
    cluster.on(id, purge).await.unwrap();
}

/// A founder admits a second node to group 1. After `then`, both crash, and the founder restarts with a volume from
/// before the admission. Returns the founder and the holder, which is still down.
async fn forget_admission(cluster: &Cluster, then: impl AsyncFnOnce(u64, u64)) -> (u64, u64) {
    let (leader, dir) = (cluster.leader().await, Path::new(Cluster::DIRECTORY));
    let (founder, holder) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    // Group 0 records whether a node has groups. With an entry after the copy, it would notice the rollback.
    for (id, group) in [(holder, 2), (founder, 3), (founder, 1)] {
        cluster.on(id, async move |node| node.groups().lead(group).await.map(drop)).await.unwrap().unwrap();
    }
    sleep(10 * SECOND).await;
    write_in_group(cluster, founder, 1..2).await;
    let volume = cluster.machine(founder).disk().durable_copy(dir).unwrap();
    let members = [cluster.address(founder).to_string()];
    cluster.on(holder, async |node| node.groups().join(1, members).await.map(drop)).await.unwrap().unwrap();
    sleep(3 * SECOND).await;
    write_in_group(cluster, founder, 2..4).await;
    then(founder, holder).await;

    [founder, holder].into_iter().for_each(|id| cluster.crash(id));
    cluster.machine(founder).disk().put(dir, &volume);
    cluster.restart(founder).await.unwrap();
    sleep(3 * SECOND).await;
    write_in_group(cluster, founder, 10..20).await;
    (founder, holder)
}

#[tokio::test(start_paused = true)]
async fn a_replica_whose_admission_was_rolled_back_keeps_its_data_and_raises_the_alarm() {
    for (seed, is_on_disk, is_purged) in
        [(1, false, false), (2, true, false), (3, false, true), (4, true, true)]
    {
        let (cluster, mut written) = (start_with(3, seed, is_on_disk, |node| node).await, None);
        let note_log = async |_, holder| written = replica_on(&cluster, holder).unwrap().0;
        let (founder, holder) = forget_admission(&cluster, note_log).await;
        if is_purged {
            purge_group(&cluster, founder).await;
        }
        cluster.restart(holder).await.unwrap();
        sleep(30 * SECOND).await;
        assert_eq!(replica_on(&cluster, holder), Some((written, Some(Misfit::Contradicted))), "seed {seed}");
    }
}

fn lose_snapshots(cluster: &Cluster, id: u64) {
    let machine = cluster.machine(id);
    let files = machine.disk().files(Path::new(Cluster::DIRECTORY)).into_iter();
    files
        .filter(|(path, _)| path.to_string_lossy().contains("snap"))
        .for_each(|(path, _)| machine.disk().remove(&path));
}

#[tokio::test(start_paused = true)]
async fn a_node_that_has_lost_its_snapshot_refuses_one_of_a_rolled_back_history() {
    // The lost writes are only in the log, or some were in the lost snapshot too.
    for lost_writes in [3, 30] {
        let (cluster, dir) = (start(false).await, Path::new(Cluster::DIRECTORY));
        write(&cluster, 1..25).await;
        let holder = cluster.leader().await;
        let (rolled_back, absent) = (holder % 3 + 1, (holder + 1) % 3 + 1);
        let volume = cluster.machine(rolled_back).disk().durable_copy(dir).unwrap();
        cluster.crash(absent);
        write(&cluster, 25..25 + lost_writes).await;

        [holder, rolled_back].into_iter().for_each(|id| cluster.crash(id));
        cluster.machine(rolled_back).disk().put(dir, &volume);
        elect(&cluster, absent, rolled_back).await;
        write(&cluster, 100..160).await;
        lose_snapshots(&cluster, holder);
        // The second start has nobody to ask, so it must remember.
        for _ in 0..2 {
            let refusal = cluster.restart(holder).await.unwrap_err().to_string();
            assert!(refusal.contains("only copy of acknowledged writes"), "{refusal}");
            (1..=3).for_each(|id| cluster.crash(id));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_forgotten_replica_that_has_lost_its_snapshot_raises_the_alarm() {
    let cluster = start_with(3, 1, false, |node| node).await;
    let (founder, holder) =
        forget_admission(&cluster, async |_, holder| purge_group(&cluster, holder).await).await;
    lose_snapshots(&cluster, holder);
    for _ in 0..2 {
        cluster.restart(holder).await.unwrap();
        sleep(60 * SECOND).await;
        let health =
            cluster.on(founder, async |node| node.raft_node().groups_health(SECOND).await).await.unwrap();
        assert!(health.faults().concat().contains("may be the only correct copy"), "{health:?}");
        cluster.crash(holder);
    }
}

#[tokio::test(start_paused = true)]
async fn a_forgotten_replica_that_has_lost_its_snapshot_is_kept_while_it_gets_no_other() {
    let cluster = start_with(3, 1, false, |node| node).await;
    let (founder, holder) =
        forget_admission(&cluster, async |_, holder| purge_group(&cluster, holder).await).await;
    cluster.machine(founder).disk().tell_room(Some(15 << 20));
    lose_snapshots(&cluster, holder);
    cluster.restart(holder).await.unwrap();
    sleep(60 * SECOND).await;
    assert_eq!(replica_on(&cluster, holder), None, "it cannot start");
    assert!(cluster.look(holder, |node| node.groups().list()).unwrap().iter().any(|it| it.group == 1));
}

#[tokio::test(start_paused = true)]
async fn health_reports_a_founder_that_is_rolled_back_to_before_it_left_its_group() {
    let cluster = start_with(3, 1, false, |node| node).await;
    let leave = async |founder, _| {
        cluster.on(founder, async |node| node.groups().leave(1).await).await.unwrap().unwrap();
        sleep(3 * SECOND).await;
    };
    let (_, holder) = forget_admission(&cluster, leave).await;
    cluster.restart(holder).await.unwrap();
    sleep(10 * SECOND).await;
    let health = cluster.on(holder, async |node| node.raft_node().groups_health(SECOND).await).await.unwrap();
    assert!(health.faults().concat().contains("both lead group 1"), "{health:?}");
}

#[tokio::test(start_paused = true)]
async fn the_plan_does_not_delete_the_only_copy_when_it_repairs_a_rolled_back_group() {
    for seed in 1..=3 {
        let plan = GroupPlan::new(1, 3).repair_after(60 * SECOND);
        let cluster = Cluster::start_with(5, seed, move |_, node| node.serve_clients().plan(plan)).await;
        let dir = Path::new(Cluster::DIRECTORY);
        let mut voters =
            settled(&cluster, 1, |it| it.groups[0].voters.len() == 3).await.groups.remove(0).voters.to_vec();
        sleep(20 * SECOND).await;
        let leader = cluster.leader().await;
        voters.sort_by_key(|id| *id == leader);
        let [absent, rolled_back, holder] = voters[..] else { panic!("{voters:?}") };
        write_in_group(&cluster, holder, 1..2).await;
        let volume = cluster.machine(rolled_back).disk().durable_copy(dir).unwrap();
        cluster.crash(absent);
        sleep(5 * SECOND).await;
        write_in_group(&cluster, holder, 2..5).await;
        let (written, _) = replica_on(&cluster, holder).unwrap();

        [holder, rolled_back].into_iter().for_each(|id| cluster.crash(id));
        cluster.machine(rolled_back).disk().put(dir, &volume);
        futures::future::try_join_all([absent, rolled_back].map(|id| cluster.restart(id))).await.unwrap();
        settled(&cluster, absent, |it| !it.groups[0].voters.contains(&holder)).await;
        sleep(60 * SECOND).await;
        cluster.restart(holder).await.unwrap();
        sleep(60 * SECOND).await;
        assert_eq!(replica_on(&cluster, holder), Some((written, Some(Misfit::Contradicted))), "seed {seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_member_that_was_removed_normally_raises_no_alarm_and_deposes_nobody() {
    for (seed, is_on_disk, restarts) in [(1, false, 0), (2, true, 3)] {
        let cluster = start_with(3, seed, is_on_disk, |node| node).await;
        cluster.join(4).await.unwrap();
        sleep(5 * SECOND).await;
        cluster.on(1, async |node| node.transfer_leader(Some(4)).await).await.unwrap().unwrap();
        write(&cluster, 1..4).await;
        cluster.partition(&[4]);
        cluster.on(4, async |node| node.write(Write::named(5)).await).await.unwrap().unwrap_err();
        cluster.crash(4);
        cluster.heal();
        sleep(5 * SECOND).await;
        cluster.on(1, async |node| node.raft_node().remove_member(4).await).await.unwrap().unwrap();
        for round in 0..restarts {
            let leader = cluster.leader().await;
            cluster.crash(leader);
            cluster.restart(leader).await.unwrap();
            sleep(3 * SECOND).await;
            write(&cluster, 10 + 10 * round..20 + 10 * round).await;
        }
        sleep(100 * SECOND).await;
        let vote = metrics(&cluster, 1).vote;
        cluster.restart(4).await.unwrap();
        sleep(30 * SECOND).await;
        let removed = metrics(&cluster, 4);
        assert_eq!(
            (removed.misfit, removed.removed, metrics(&cluster, 1).vote),
            (None, true, vote),
            "seed {seed}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_rolled_back_minority_does_not_keep_the_majority_from_repairing_a_snapshot() {
    let (cluster, dir) = (start_with(1, 1, false, |node| node).await, Path::new(Cluster::DIRECTORY));
    write(&cluster, 1..2).await;
    let volume = cluster.machine(1).disk().durable_copy(dir).unwrap();
    for id in [2, 3] {
        cluster.join(id).await.unwrap();
    }
    sleep(5 * SECOND).await;
    write(&cluster, 2..30).await;
    (1..=3).for_each(|id| cluster.crash(id));
    cluster.machine(1).disk().put(dir, &volume);
    cluster.restart(1).await.unwrap();
    write(&cluster, 100..160).await;
    lose_snapshots(&cluster, 2);
    cluster.launch(2);
    sleep(5 * SECOND).await;
    // The operator stops the rolled-back node. Node 3 has an intact snapshot of the right history.
    [1, 2].into_iter().for_each(|id| cluster.crash(id));
    cluster.restart(3).await.unwrap();
    cluster.restart(2).await.unwrap();
    write(&cluster, 200..201).await;
}
