//! A voter is restored from a volume snapshot while the only other holder of some writes is down. When that holder
//! returns, it must keep the writes and raise the alarm.

use std::ops::Range;
use std::path::Path;

use openraft_adapters::simulation::sleep;
use openraft_node::{Misfit, Node, NodeBuilder, NodeTypes, OfApp, RaftMetrics};
use openraft_node_simulation::{Ledger, Write, open_journal};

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
        assert_eq!(metrics(&cluster, 2).last_log, written, "seed {seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_replica_whose_admission_was_rolled_back_keeps_its_data_and_raises_the_alarm() {
    for (seed, is_on_disk, later_writes) in [(1, false, 1), (2, true, 1), (3, false, 50), (4, true, 50)] {
        let (cluster, dir) =
            (start_with(3, seed, is_on_disk, |node| node).await, Path::new(Cluster::DIRECTORY));
        let leader = cluster.leader().await;
        let (founder, holder) = (leader % 3 + 1, (leader + 1) % 3 + 1);
        let write_in_group = async |names: Range<u64>| {
            let writing = async move |node: Node<Ledger>| {
                let group = node.groups().lead(1).await.unwrap();
                for name in names {
                    group.write(Write::named(name)).await.unwrap();
                }
            };
            cluster.on(founder, writing).await.unwrap();
            sleep(SECOND).await;
        };
        let of_holder = || {
            let metrics = |node: &Node<Ledger>| Some(node.groups().get(1)?.raft().metrics().borrow().clone());
            cluster.look(holder, metrics).unwrap().map(|metrics| (metrics.last_log, metrics.misfit))
        };
        // A node's first group is recorded in group 0. With an entry after the copy, group 0 would notice the rollback.
        cluster.on(holder, async |node| node.groups().lead(2).await.map(drop)).await.unwrap().unwrap();
        sleep(5 * SECOND).await;
        write_in_group(1..2).await;
        let volume = cluster.machine(founder).disk().durable_copy(dir).unwrap();
        let members = [cluster.address(founder).to_string()];
        cluster
            .on(holder, async |node| node.groups().join(1, members).await.map(drop))
            .await
            .unwrap()
            .unwrap();
        sleep(3 * SECOND).await;
        write_in_group(2..4).await;
        let (written, _) = of_holder().unwrap();

        [founder, holder].into_iter().for_each(|id| cluster.crash(id));
        cluster.machine(founder).disk().put(dir, &volume);
        cluster.restart(founder).await.unwrap();
        sleep(3 * SECOND).await;
        write_in_group(10..10 + later_writes).await;
        cluster.restart(holder).await.unwrap();
        sleep(30 * SECOND).await;
        assert_eq!(of_holder(), Some((written, Some(Misfit::Contradicted))), "seed {seed}");
    }
}
