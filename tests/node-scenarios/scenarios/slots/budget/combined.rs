//! Scarce resources combined with retries, restarts, slow disks and power cuts.

use openraft_adapters::simulation::{DiskCallKind, Strike};
use openraft_adapters::system::thread;
use openraft_node_simulation::{Ledger, Write, open_journal};

use super::*;
use crate::on_disk::key_on;

async fn ledger(is_on_disk: bool, log_limit: u64) -> crate::Cluster {
    let build = move |_, builder: NodeBuilder<NodeTypes<Ledger>, OfApp<Ledger>>| {
        builder.serve_clients().log_limit(log_limit).sled(|options| options.segment_size_bytes = MIB as usize)
    };
    match is_on_disk {
        true => crate::Cluster::start_on_disk(1, 1, open_journal, build).await,
        false => crate::Cluster::start_with(1, 1, build).await,
    }
}

/// Node 3 is down.
async fn with_node_3_behind_the_log() -> Cluster {
    let cluster = start_with(3, |builder| {
        builder.config(|config| {
            (config.snapshot_every_entries, config.snapshot_keep_entries) = (Some(5), 0);
            config.purge_pin_bytes = 0;
        })
    })
    .await;
    sleep(5 * SECOND).await;
    cluster.crash(3);
    for number in 0..30 {
        put(&cluster, number, 100).await.unwrap();
        sleep(SECOND / 5).await;
    }
    cluster
}

fn wide_deletion() -> Set {
    Set { expect: Some(None), ..Set::of("wide", 7) }
}

#[tokio::test(start_paused = true)]
async fn a_retry_is_not_refused_while_its_first_attempt_awaits_admission() {
    let is_cold = Arc::new(AtomicBool::new(true));
    let cost = move |set: &Set| {
        let is_slow = set.expect.map(|_| is_cold.swap(false, Ordering::Relaxed))?;
        Some(move |_: &_| {
            thread::sleep(SECOND * u32::from(is_slow));
            Ok(9 * MIB)
        })
    };
    let cluster = start_with(1, move |builder| builder.command_cost(cost.clone())).await;
    load(&cluster).await;
    let mut session = cluster.on(1, async |node| node.open_session().await).await.unwrap().unwrap();
    session.sequence = 1;
    leave_for_new_data(&cluster, -1).await;
    let write = async move |node: Node<_>| node.write_in_session(session, wide_deletion()).await;
    let retry = async {
        sleep(SECOND / 5).await;
        cluster.on(1, write).await.unwrap()
    };
    let free_space = async {
        sleep(SECOND / 2).await;
        cluster.machine(1).disk().tell_room(None);
    };
    let (_, retried, ()) = futures::join!(cluster.on(1, write), retry, free_space);
    assert!(!matches!(retried, Err(WriteError::Refused { .. })), "{retried:?}");
    assert_eq!(names(&cluster, "wide").await, [7]);
}

#[tokio::test(start_paused = true)]
async fn a_wide_deletion_that_fits_is_admitted_while_many_groups_are_busy() {
    let cost = |set: &Set| set.expect.map(|_| |_: &_| Ok(MIB / 2));
    let cluster = planned(1, 48, move |builder| builder.command_cost(cost)).await;
    cluster.client().write(Set { ballast: 900_000, ..Set::of("wide", 1) }).await.unwrap();
    sleep(8 * SECOND).await;
    leave_for_new_data(&cluster, -1).await;
    cluster.machine(1).disk().slow_down_syncs(SECOND / 20);
    futures::future::join_all((0..200).map(|number| put(&cluster, number, 0))).await;
    put(&cluster, 1, 0).await.expect("the disk is fast enough for other writes");
    let result = cluster.on(1, async |node| node.write(wide_deletion()).await).await.unwrap();
    result.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_node_without_headroom_does_not_keep_replicas_from_another_new_node() {
    let cluster = planned(3, 4, |builder| builder).await;
    load(&cluster).await;
    cluster.machine(4).disk().tell_room(Some(7 * UNIT / 2));
    cluster.join(4).await.unwrap();
    cluster.join(5).await.unwrap();
    sleep(120 * SECOND).await;
    let replicas = [1, 2, 3, 4, 5].map(|id| cluster.look(id, |node| node.groups().list().len()).unwrap());
    assert!(replicas[4] >= 2, "{replicas:?}");
}

#[tokio::test(start_paused = true)]
async fn a_node_that_restarts_on_a_full_disk_purges_its_log_and_continues() {
    let cluster = start_with(1, |builder| builder).await;
    write_to_logs(&cluster, &[0], 8).await;
    leave_free(&cluster, 1, UNIT / 4);
    cluster.crash(1);
    cluster.launch(1);
    sleep(120 * SECOND).await;
    let written = cluster.on(1, async |node| node.write(Set::of("a", 1)).await).await;
    assert!(matches!(written, Ok(Ok(_))), "{written:?} with {} bytes of log", log_bytes(&cluster, 1));
}

#[tokio::test(start_paused = true)]
async fn an_own_database_that_waits_for_space_purges_its_log() {
    for writes in [70, 130] {
        let cluster = ledger(true, 100 * MIB).await;
        let client = cluster.client();
        for name in 1..=writes {
            client.write(Write::filling(name, 1, 50_000)).await.unwrap();
        }
        // The second time takes the space of the log's spare files.
        for _ in 0..2 {
            leave_free(&cluster, 1, UNIT / 4);
            sleep(5 * SECOND).await;
        }
        sleep(120 * SECOND).await;
        let written = client.write(Write::filling(201, 1, 0)).await;
        let status = cluster.look(1, Node::status).unwrap();
        let has_purged = status.purged_index.is_some();
        assert!(written.is_ok() || has_purged, "after {writes} writes: {written:?}, {:?}", status.disk);
    }
}

#[tokio::test(start_paused = true)]
async fn a_follower_survives_a_lack_of_descriptors_while_it_installs_a_snapshot() {
    let cluster = with_node_3_behind_the_log().await;
    let (machine, is_renaming) = (cluster.machine(3), Arc::new(AtomicBool::new(false)));
    let flag = is_renaming.clone();
    machine.disk().aim(move |call| {
        let is_due = call.kind == DiskCallKind::Rename && call.path.parent() == Some(&file("app-states/0"));
        (is_due && !flag.swap(true, Ordering::Relaxed)).then_some(Strike::Delay(SECOND / 2))
    });
    cluster.launch(3);
    eventually(async || is_renaming.load(Ordering::Relaxed), |it| *it).await;
    machine.disk().limit_open_files(Some(0));
    sleep(4 * SECOND).await;
    machine.disk().limit_open_files(None);
    sleep(60 * SECOND).await;
    let found = cluster.on(3, async |node| node.read(Some(key(29)), Consistency::Linearizable).await).await;
    assert_eq!(found.unwrap().unwrap().value, Some(30));
}

/// Starts one of several shortages on node 1, and schedules a power cut.
fn strike<A: Protocol>(cluster: &TestCluster<A>, round: u64) {
    let machine = cluster.machine(1);
    match round % 4 {
        0 => leave_free(cluster, 1, UNIT / 4),
        1 => leave_free(cluster, 1, 2 * UNIT),
        2 => machine.disk().limit_open_files(Some(0)),
        _ => {}
    }
    machine.disk().cut_power_after((round * 37 % 150) as u32);
}

async fn restart_with_plenty<A: Protocol>(cluster: &TestCluster<A>) {
    sleep(3 * SECOND).await;
    cluster.crash(1);
    let machine = cluster.machine(1);
    machine.disk().heal();
    machine.disk().set_capacity(None);
    machine.disk().limit_open_files(None);
    cluster.restart(1).await.unwrap();
    sleep(2 * SECOND).await;
}

#[tokio::test(start_paused = true)]
async fn power_cuts_during_shortages_lose_nothing_in_memory_or_in_an_own_database() {
    for is_on_disk in [false, true] {
        let cluster = ledger(is_on_disk, MIB).await;
        let (mut acknowledged, mut name) = ([None; 8], 0);
        for round in 0..12 {
            for nth in 0..60 {
                if nth == 30 {
                    strike(&cluster, round);
                }
                name += 1;
                let write = Write::filling(name, (name % 8) as u8, 30_000);
                let Ok(Ok(_)) = cluster.on(1, async |node| node.write(write).await).await else { break };
                acknowledged[name as usize % 8] = Some(name);
                sleep(SECOND / 50).await;
            }
            restart_with_plenty(&cluster).await;
            for (key, name) in (0..).zip(acknowledged) {
                assert!(key_on(&cluster, 1, key).await.unwrap() >= name, "round {round}");
            }
        }
        assert!(cluster.look(1, Node::status).unwrap().purged_index > Some(300));
    }
}

#[tokio::test(start_paused = true)]
async fn power_cuts_during_shortages_neither_lose_nor_repeat_writes_to_tables() {
    let cluster = planned(1, 3, |builder| builder.log_limit(MIB)).await;
    let mut outcomes = Vec::new();
    for round in 0..12 {
        for (nth, number) in (0..30).cycle().take(60).enumerate() {
            if nth == 45 {
                strike(&cluster, round);
            }
            let name = 100 * round + nth as u64 + 1;
            let set = Set { ballast: if nth < 30 { 30_000 } else { 0 }, ..Set::of(&key(number), name) };
            match cluster.on(1, async |node| node.write(set).await).await {
                Ok(Ok(_)) => outcomes.push((number, name, 1)),
                Ok(Err(WriteError::Refused { .. })) => outcomes.push((number, name, 0)),
                _ => break,
            }
        }
        sleep(6 * SECOND).await;
        restart_with_plenty(&cluster).await;
    }
    assert!(outcomes.len() > 500);
    for (number, name, count) in outcomes {
        assert_eq!(names(&cluster, &key(number)).await.iter().filter(|it| **it == name).count(), count);
    }
}

#[tokio::test(start_paused = true)]
async fn backlogged_followers_keep_committing_through_a_leader_change() {
    let cluster = planned(3, 3, |builder| builder).await;
    (1..=3).for_each(|id| cluster.machine(id).disk().tell_room(Some(UNIT)));
    sleep(5 * SECOND).await;
    let writers = futures::future::join_all((0..10).map(|_| write_to_logs(&cluster, &[1, 2, 3], 1)));
    futures::join!(writers, async {
        sleep(SECOND / 3).await;
        cluster.crash(2);
    });
}

#[tokio::test(start_paused = true)]
async fn a_received_snapshot_that_was_never_installed_makes_way_for_the_next() {
    let cluster = with_node_3_behind_the_log().await;
    let (leader, machine) = (cluster.leader().await, cluster.machine(3));
    let is_received = |path: &Path| path.parent().is_some_and(|dir| dir.extension() == Some("part".as_ref()));
    let received = async || {
        let files = machine.disk().files(&file("app-states/0")).into_iter();
        Vec::from_iter(files.map(|(path, _)| path).filter(|path| is_received(path)))
    };
    // The leader changes while the first snapshot is being stored.
    let mut delay = Some(Strike::Delay(3 * SECOND));
    machine
        .disk()
        .aim(move |call| delay.take_if(|_| call.kind == DiskCallKind::Sync && is_received(call.path)));
    cluster.launch(3);
    eventually(received, |files| !files.is_empty()).await;
    sleep(SECOND).await;
    machine.disk().tell_room(Some(UNIT * 3 / 4));
    cluster
        .on(leader, async move |node| node.transfer_leader(Some(3 - leader)).await)
        .await
        .unwrap()
        .unwrap();
    sleep(10 * SECOND).await;
    eventually(received, Vec::is_empty).await;
}
