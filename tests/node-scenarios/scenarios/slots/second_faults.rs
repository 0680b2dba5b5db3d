//! A second fault strikes a replica, a client or a recovery while moved rows have only one copy left.

use std::collections::BTreeSet;

use openraft_adapters::system::fs;
use openraft_node::{GroupRecovery, StateOpener, Survivor};

use super::last_copies::{
    lose_4_and_5, merged_behind_the_back_of_node_3, only_the_source_survives, place, preview, recover,
    set_aside, until_served, upper_half,
};
use super::removed_replicas::{
    checkpoint_group_2, crash_with_an_unapplied_write, is_in_lower_half, merge_and_purge_without_node_3,
    on_separate_nodes,
};
use super::returns::{discard, replace_node_3};
use super::saved_rows::saved_keys;
use super::*;
use crate::lost_groups::remove;

/// Part of the name of a state's file.
const TABLES: &str = "openraft-tables";

/// The keys that occur, as text or in hexadecimal, in those files of node 3 whose path contains `name`.
fn keys_in_files(cluster: &Cluster, name: &str, keys: impl IntoIterator<Item = String>) -> BTreeSet<String> {
    let (machine, files) = (cluster.machine(3), cluster.machine(3).disk().files(Cluster::DIRECTORY.as_ref()));
    let program = machine.program().unwrap();
    let files = files.iter().filter(|(path, _)| path.to_string_lossy().contains(name));
    let contents = files.map(|(path, _)| program.call(|| fs::read(path)).unwrap());
    let contents: Vec<_> = contents.map(|bytes| String::from_utf8_lossy(&bytes).into_owned()).collect();
    let occurs = |key: &String| {
        let hex = key.bytes().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().concat();
        contents.iter().any(|text| text.contains(key) || text.contains(&hex))
    };
    keys.into_iter().filter(occurs).collect()
}

fn assert_set_aside(cluster: &Cluster, keys: BTreeSet<String>) {
    assert!(!keys.is_empty());
    let found = keys_in_files(cluster, "set-aside-", keys.clone());
    assert_eq!(found, keys, "{:?}", set_aside(cluster, 3, ""));
}

/// The last and the last applied index of a replica of group 2.
fn position(cluster: &Cluster, id: u64) -> (Option<u64>, Option<u64>) {
    let look = |node: &Node<Store<Registers>>| {
        let metrics = node.group(2).unwrap().raft().metrics().borrow().clone();
        (metrics.last_log.map(|it| it.index), metrics.applied.map(|it| it.index))
    };
    cluster.look(id, look).unwrap()
}

async fn start_without_spare_entries(nodes: u64, plan: GroupPlan) -> Cluster {
    let cluster = Cluster::start_on_disk(nodes, 1, Registers::open, move |_, builder| {
        builder.serve_clients().plan(plan).config(|config| {
            (config.snapshot_keep_entries, config.purge_pin_bytes) = (0, 0);
        })
    })
    .await;
    until_keys_are_checked(&cluster).await;
    cluster
}

/// Afterwards node 3 can catch up with group 2 only from a snapshot.
async fn purge_group_2(cluster: &Cluster, others: &[u64]) {
    for &id in others {
        checkpoint_group_2(cluster, id).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_power_cut_while_a_snapshot_waits_for_the_owner_loses_no_applied_write() {
    let cluster = on_separate_nodes().await;
    let recent = (0..100).map(|number| format!("recent {number}")).find(|key| is_in_lower_half(key)).unwrap();
    cluster.client_of([1]).write(Set::of(&recent, 1)).await.unwrap();
    sleep(SECOND).await;
    // Node 3 stores how far group 2 is committed along with this write, but does not flush its tables.
    cluster.client_of([1]).group(0).write(Set::default()).await.unwrap();
    sleep(SECOND / 2).await;
    cluster.crash(3);
    sleep(5 * SECOND).await;
    resize(&cluster, 1).await;
    purge_group_2(&cluster, &[1, 2]).await;
    (5..=7).for_each(|id| cluster.crash(id));

    cluster.restart(3).await.unwrap();
    // It has replayed the write into memory, and received the snapshot.
    sleep(3 * SECOND).await;
    cluster.crash(3);
    cluster.restart(3).await.unwrap();
    sleep(40 * SECOND).await;
    assert_eq!(position(&cluster, 3), position(&cluster, 1));
    assert_set_aside(&cluster, [moving_key(), recent].into());
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_keeps_an_unapplied_write_through_a_quota_and_a_power_cut() {
    let cluster = on_separate_nodes().await;
    let last = crash_with_an_unapplied_write(&cluster).await;
    merge_and_purge_without_node_3(&cluster).await;
    (5..=7).for_each(|id| cluster.crash(id));

    cluster.machine(3).disk().set_quota(Some(|path, _| path.to_string_lossy().contains("set-aside-")));
    cluster.restart(3).await.unwrap();
    sleep(40 * SECOND).await;
    cluster.crash(3);
    cluster.machine(3).disk().set_quota(None);
    cluster.restart(3).await.unwrap();
    sleep(60 * SECOND).await;
    assert_eq!(position(&cluster, 3), position(&cluster, 1));
    assert_set_aside(&cluster, [moving_key(), last].into());
}

/// Group 1 is on nodes 5 to 7, and has all rows. Group 2 is on nodes 1 to 3, and is about to receive the lower half.
async fn before_a_split(plan: GroupPlan) -> Cluster {
    let cluster = start(7, plan).await;
    resize(&cluster, 2).await;
    place(&cluster, 1, [5, 6, 7]).await;
    place(&cluster, 2, [1, 2, 3]).await;
    resize(&cluster, 1).await;
    fill(&cluster, 1).await;
    sleep(5 * SECOND).await;
    cluster
}

/// Lets the split finish without node 3, and merges the groups again. Node 3 returns after group 1 has failed, and must
/// keep the keys that it had in the files called `name`.
async fn check_kept_after_a_merge(cluster: &Cluster, name: &str) {
    sleep(5 * SECOND).await;
    replace_node_3(cluster, 4).await;
    at_rest(cluster).await;
    resize(cluster, 1).await;
    // The leader stops sending entries to the removed replica.
    sleep(360 * SECOND).await;
    (5..=7).for_each(|id| cluster.crash(id));

    cluster.restart(3).await.unwrap();
    // The keys with one digit are prefixes of others.
    let mut held = keys_in_files(cluster, name, (10..KEYS).map(key));
    if name == TABLES {
        // Rows arrive in the order of their slots, and the last piece ends within one.
        let incomplete = held.iter().max_by_key(|key| slot_of(key.as_bytes())).unwrap().clone();
        held.remove(&incomplete);
    }
    let is_gone = || cluster.look(3, |node| node.groups().list().iter().all(|it| it.group != 2)).unwrap();
    until(SECOND, is_gone).await;
    assert_set_aside(cluster, held);
}

#[tokio::test(start_paused = true)]
async fn a_replica_of_a_removed_group_keeps_rows_that_only_its_log_has() {
    let cluster = before_a_split(GroupPlan::new(1, 3).keep_empty_for(60 * SECOND)).await;
    let (before, _) = position(&cluster, 3);
    order(&cluster, 2).await.unwrap();
    // The rows arrive in one entry. The power fails before node 3 has stored that it is committed.
    until(SECOND / 1_000, || position(&cluster, 3).1 > before).await;
    cluster.crash(3);
    check_kept_after_a_merge(&cluster, "").await;
}

/// Node 3 shuts down after it has applied the first piece of a move, with nothing else in its log.
async fn with_a_part_of_a_move(plan: GroupPlan) -> Cluster {
    let cluster = before_a_split(plan.move_at_once(8 << 10)).await;
    let lines = cluster.world().lines();
    for (one, other) in [(1, 2), (1, 3), (2, 3)] {
        lines.slow_down(cluster.address(one).ip(), cluster.address(other).ip(), SECOND / 100);
    }
    // Slow reads from the source leave time for a piece to be applied before the next one arrives.
    for reader in 1..=4 {
        for source in 5..=7 {
            lines.slow_down(cluster.address(reader).ip(), cluster.address(source).ip(), 3 * SECOND / 100);
        }
    }
    let first = position(&cluster, 3).0.map(|before| before + 1);
    order(&cluster, 2).await.unwrap();
    until(SECOND / 1_000, || position(&cluster, 3) == (first, first)).await;
    cluster.partition(&[3]);
    cluster.shutdown(3).await;
    cluster.heal();
    cluster
}

#[tokio::test(start_paused = true)]
async fn a_removed_replica_saves_the_part_of_a_move_that_it_has_applied() {
    let cluster = with_a_part_of_a_move(GroupPlan::new(1, 3)).await;
    check_kept_after_a_merge(&cluster, TABLES).await;
}

#[tokio::test(start_paused = true)]
async fn a_replica_of_a_removed_group_keeps_the_part_of_a_move_that_it_has_applied() {
    let cluster = with_a_part_of_a_move(GroupPlan::new(1, 3).keep_empty_for(60 * SECOND)).await;
    check_kept_after_a_merge(&cluster, TABLES).await;
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_saves_slots_that_came_back_empty_on_a_replica_that_missed_the_end_of_its_recovery() {
    let cluster = start_without_spare_entries(9, GroupPlan::new(3, 3).keep_empty_for(120 * SECOND)).await;
    // Removing group 3 raises the plan's epoch, so group 2 will wait for other lost groups before it serves.
    resize(&cluster, 2).await;
    let slots = settled(&cluster, |plan| plan.groups.len() == 2).await.slots.owners()[&2].clone();
    place(&cluster, 1, [5, 8, 9]).await;
    place(&cluster, 2, [3, 8, 9]).await;
    fill(&cluster, 1).await;
    sleep(5 * SECOND).await;
    [8, 9].into_iter().for_each(|id| cluster.crash(id));
    sleep(5 * SECOND).await;
    for id in [8, 9] {
        remove(&cluster, 1, id, true).await;
    }
    recover(&cluster, &[2]).await;
    let voters = |group: usize| {
        cluster.look(1, |node| node.raft_node().plan().unwrap().groups.remove(group - 1).voters).unwrap()
    };
    until(SECOND / 10, || voters(2).len() == 3).await;
    // Group 2 has not learned its slots yet.
    cluster.shutdown(3).await;
    recover(&cluster, &[1]).await;
    place(&cluster, 1, [5, 6, 7]).await;
    let move_replica = async |group: u64, from, to| {
        let order = GroupMove::Replica { from, to };
        cluster.on(1, async move |node| node.move_group(group, order).await).await.unwrap().unwrap();
        until(SECOND, || voters(group as usize).contains(&to)).await;
        sleep(5 * SECOND).await;
    };
    // Node 4 stays a voter while node 3 is down, so group 2 has the three voters that a move needs.
    move_replica(2, 4, if voters(2).contains(&1) { 2 } else { 1 }).await;
    assert_eq!(voters(2), [1, 2, 3, 4]);

    // Group 1 gets the slots and loses them, and some of them move back.
    cluster.crash(7);
    move_replica(1, 7, 4).await;
    resize(&cluster, 1).await;
    [5, 6].into_iter().for_each(|id| cluster.crash(id));
    cluster.restart(7).await.unwrap();
    sleep(5 * SECOND).await;
    for id in [5, 6] {
        remove(&cluster, 1, id, true).await;
    }
    discard(&cluster, 4, 1).await;
    recover(&cluster, &[1]).await;
    until_served(&cluster, &key_in(&slots)).await;
    resize(&cluster, 2).await;
    assert_eq!(names(&cluster, &key_in(&slots)).await, [0; 0]);
    purge_group_2(&cluster, &[1, 2, 4]).await;

    cluster.restart(3).await.unwrap();
    sleep(40 * SECOND).await;
    let lost: BTreeSet<_> =
        (0..KEYS).map(key).filter(|key| slots.contains(slot_of(key.as_bytes()))).collect();
    let saved = cluster.machine(3).program().unwrap().call(|| saved_keys(Cluster::DIRECTORY, 1));
    assert_eq!(&lost - &saved, BTreeSet::new(), "{:?}", set_aside(&cluster, 3, ""));
}

#[tokio::test(start_paused = true)]
async fn a_write_in_doubt_is_not_repeated_at_the_target_after_its_source_is_recovered_or_recreated() {
    for is_recreated in [false, true] {
        let keep_empty_for = if is_recreated { 5 } else { 3_600 };
        let cluster = start(5, GroupPlan::new(2, 3).keep_empty_for(keep_empty_for * SECOND)).await;
        place(&cluster, 1, [1, 2, 4]).await;
        place(&cluster, 2, [4, 3, 5]).await;
        let (client, key) = (cluster.client_of([1, 2]).within(200 * SECOND), key_in(&upper_half()));
        client.write(Set::of(&key, 1)).await.unwrap();
        sleep(5 * SECOND).await;
        if !is_recreated {
            // The survivor has the client's session, but not its second write.
            cluster.crash(3);
            // A read that waits for a new leader would notice the write only after its reply has arrived.
            sleep(5 * SECOND).await;
        }
        let (lines, own) = (cluster.world().lines(), cluster.address_of_clients());
        let nodes = [1, 2, 3, 4, 5].map(|id| cluster.address(id).ip());
        nodes.iter().for_each(|node| lines.slow_down(own, *node, SECOND));
        let losing_the_reply = async {
            eventually(async || read(&cluster, &key).await.value, |value| *value == Some(2)).await;
            for node in nodes {
                lines.block_dials(own, node);
                lines.reset(own, node);
            }
            resize(&cluster, 1).await;
            if is_recreated {
                settled(&cluster, |plan| plan.groups.len() == 1).await;
                resize(&cluster, 2).await;
                cluster.heal();
            } else {
                lose_4_and_5(&cluster).await;
                cluster.heal();
                recover(&cluster, &[2]).await;
            }
        };
        let (written, ()) =
            futures::join!(Box::pin(client.write(Set::of(&key, 2))), Box::pin(losing_the_reply));
        assert!(matches!(written, Err(WriteError::OutcomeUnknown { .. })), "{is_recreated}: {written:?}");
        assert_eq!(names(&cluster, &key).await, [1, 2], "{is_recreated}");
    }
}

/// Stops the cluster, and combines the directories of `survivors`. The new cluster must serve the upper half.
async fn check_combination(cluster: &Cluster, survivors: &[u64]) {
    cluster.ids().into_iter().for_each(|id| cluster.crash(id));
    let workshop = cluster.world().machine();
    let dirs: Vec<String> = survivors.iter().map(|id| format!("/{id}")).collect();
    for (id, dir) in survivors.iter().zip(&dirs) {
        let image = cluster.machine(*id).disk().copy(Cluster::DIRECTORY.as_ref()).unwrap();
        workshop.disk().put(dir.as_ref(), &image);
    }
    let combine = async {
        let (opener, mut all) = (StateOpener::new(Registers::open), Vec::new());
        for dir in dirs {
            all.push(Survivor::open_with(dir, Some(&opener)).await.unwrap());
        }
        let recovery = Survivor::combine(all, None).await.unwrap();
        let chosen = (recovery.id, recovery.dir.clone());
        recovery.carry_out().await.unwrap();
        chosen
    };
    let (id, dir) = workshop.start().run(combine).await.unwrap();
    cluster.machine(id).disk().put(Cluster::DIRECTORY.as_ref(), &workshop.disk().copy(&dir).unwrap());
    cluster.restart(id).await.unwrap();
    let client = cluster.client_of([id]).within(60 * SECOND);
    for key in (0..KEYS).map(key).filter(|key| !is_in_lower_half(key)) {
        let read = client.read(Some(key.clone()), Consistency::Linearizable).await;
        assert_eq!(read.unwrap().value, Some(1), "{key}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_combination_serves_the_rows_of_a_group_that_its_plan_has_removed() {
    let cluster = merged_behind_the_back_of_node_3(GroupPlan::new(2, 3).keep_empty_for(5 * SECOND)).await;
    settled(&cluster, |plan| plan.groups.len() == 1).await;
    sleep(5 * SECOND).await;
    check_combination(&cluster, &[1, 3]).await;
}

#[tokio::test(start_paused = true)]
async fn slots_keep_their_rows_if_the_whole_cluster_is_recovered_while_they_return() {
    for has_plan_changed in [false, true] {
        let (cluster, _, _) = only_the_source_survives().await;
        let mut request = GroupRecovery::of([1, 2]);
        (request.accepts_loss, request.may_be_empty, request.lost_nodes_are_off) = (true, true, true);
        preview(&cluster, request).await;
        let owner = || cluster.look(1, |node| node.raft_node().plan().unwrap().slots.group_of(SLOTS - 1));
        until(SECOND / 1_000, || owner() == Ok(if has_plan_changed { 2 } else { 1 })).await;
        check_combination(&cluster, &[1, 2, 3]).await;
    }
}
