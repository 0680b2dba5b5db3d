//! The recovery of groups that have lost their majority, while the rest of the cluster serves.

use openraft_adapters::simulation::sleep;
use openraft_node::{
    Consistency, Examination, GroupPlan, GroupRecovery, LostGroup, LostState, Node, Protocol, ReadPolicy,
    Removal, TestCluster, Verdict,
};
use openraft_node_simulation::{Ledger, Write};

use crate::plans::{check, fill, health, settled, start, until};
use crate::tools::{journal, try_tool};
use crate::{Cluster, SECOND};

pub(crate) async fn order(
    cluster: &Cluster,
    id: u64,
    group: u64,
    accepts_loss: bool,
    may_be_empty: bool,
) -> LostGroup {
    let mut order = GroupRecovery::of([group]);
    (order.accepts_loss, order.may_be_empty) = (accepts_loss, may_be_empty);
    cluster
        .on(id, async |node| node.raft_node().recover_groups(order).await)
        .await
        .unwrap()
        .unwrap()
        .remove(0)
}

async fn look(cluster: &Cluster, id: u64, group: u64) -> LostGroup {
    order(cluster, id, group, false, false).await
}

pub(crate) async fn until_recovered(cluster: &Cluster, id: u64, group: u64) {
    for _ in 0..60 {
        sleep(SECOND).await;
        if look(cluster, id, group).await.state == LostState::HasMajority {
            return;
        }
    }
    panic!("{:?}", look(cluster, id, group).await);
}

pub(crate) async fn remove<A: Protocol>(cluster: &TestCluster<A>, asked: u64, id: u64, despite_groups: bool) {
    let mut how = Removal::of(id);
    how.despite_groups = despite_groups;
    cluster.on(asked, async move |node| node.raft_node().remove(how).await).await.unwrap().unwrap();
}

fn role(cluster: &Cluster, id: u64, group: u64) -> Option<String> {
    cluster
        .look(id, |node| node.groups().list())
        .unwrap()
        .into_iter()
        .find(|info| info.group == group)
        .map(|it| it.role)
}

pub(crate) fn has_set_aside(cluster: &Cluster, id: u64) -> bool {
    cluster.machine(id).disk().copy(&crate::file("set-aside-group-1-1")).is_some()
}

/// Five nodes with one group. Returns its voters, and then the other nodes.
pub(crate) async fn one_group(replicas: u8, is_on_disk: bool) -> (Cluster, [u64; 5]) {
    filled(start(5, GroupPlan::new(1, replicas), is_on_disk).await, replicas).await
}

async fn filled(cluster: Cluster, replicas: u8) -> (Cluster, [u64; 5]) {
    let voters = settled(&cluster, 1, |plan| plan.groups[0].voters.len() == usize::from(replicas))
        .await
        .groups
        .remove(0)
        .voters;
    let mut nodes = [1, 2, 3, 4, 5];
    nodes.sort_by_key(|id| !voters.contains(id));
    fill(&cluster.client(), [1]).await;
    sleep(SECOND).await;
    (cluster, nodes)
}

#[tokio::test(start_paused = true)]
async fn a_group_goes_on_from_its_best_survivor_and_the_other_one_keeps_its_files() {
    for is_on_disk in [false, true] {
        let (cluster, [behind, best, lost, gone, other]) = one_group(4, is_on_disk).await;
        let client = cluster.client_of([other]).group(1);
        cluster.crash(behind);
        client.write(Write::named(2)).await.unwrap();
        [lost, gone].into_iter().for_each(|id| cluster.crash(id));
        // It must not catch up from a leader.
        cluster.crash(best);
        for id in [behind, best] {
            cluster.restart(id).await.unwrap();
        }
        sleep(5 * SECOND).await;
        assert_eq!(health(&cluster, other).await.verdict, Some(Verdict::Down));
        for id in [lost, gone] {
            let refused = order(&cluster, other, 1, true, true).await;
            assert!(
                refused.state == LostState::Refused && refused.detail.contains("still has"),
                "{refused:?}"
            );
            remove(&cluster, other, id, false).await;
        }
        let found = look(&cluster, other, 1).await;
        assert!(
            found.survivors[&best] > found.survivors[&behind] && found.detail.contains("are lost"),
            "{found:?}"
        );
        sleep(60 * SECOND).await;
        assert_eq!(look(&cluster, other, 1).await, found, "a look changes nothing");

        order(&cluster, other, 1, true, false).await;
        until_recovered(&cluster, other, 1).await;
        assert_eq!(client.read(0, Consistency::Linearizable).await, Ok(Some(2)));
        client.write(Write::named(3)).await.unwrap();
        settled(&cluster, other, |plan| plan.groups[0].voters.len() == 3).await;
        assert!(has_set_aside(&cluster, behind) && !has_set_aside(&cluster, best));
        assert_eq!(health(&cluster, other).await.verdict, Some(Verdict::Healthy));
        cluster.crash(best);
        assert_eq!(client.read(0, Consistency::Linearizable).await, Ok(Some(3)));
    }
}

#[tokio::test(start_paused = true)]
async fn a_survivor_that_has_stopped_does_not_run_again_before_the_others_have() {
    let (cluster, [first, second, lost, gone, other]) = one_group(4, false).await;
    for id in [lost, gone] {
        cluster.crash(id);
    }
    for id in [lost, gone] {
        remove(&cluster, other, id, false).await;
    }
    // It dies when it gets the order.
    cluster.on(second, async move |node| node.transfer_leader(Some(other)).await).await.unwrap().unwrap();
    sleep(SECOND).await;
    cluster.machine(second).disk().cut_power_after(0);
    order(&cluster, other, 1, true, false).await;
    sleep(5 * SECOND).await;
    let found = look(&cluster, other, 1).await;
    assert!(found.detail.contains(&format!("is waiting for node {second}")), "{found:?}");
    // With the lost nodes it would be a majority, and nobody tells them of the recovery.
    cluster.crash(first);
    cluster.partition(&[first, lost, gone]);
    for id in [first, lost, gone] {
        cluster.restart(id).await.unwrap();
    }
    assert_eq!(role(&cluster, first, 1).as_deref(), Some("failed"));
    assert!(cluster.client_of([lost, gone]).group(1).write(Write::named(2)).await.is_err());
    cluster.heal();
    cluster.restart(second).await.unwrap();
    until_recovered(&cluster, other, 1).await;
    check(&cluster.client_of([other]), [1]).await;
}

#[tokio::test(start_paused = true)]
async fn lost_members_that_come_back_serve_no_client_that_knows_the_new_id_and_stop_when_they_hear_of_it() {
    let (cluster, [survivor, lost, gone, other, _]) = one_group(3, false).await;
    let client = cluster.client_of([lost, other]).group(1);
    [lost, gone].into_iter().for_each(|id| cluster.crash(id));
    for id in [lost, gone] {
        remove(&cluster, other, id, false).await;
    }
    cluster.restart(lost).await.unwrap();
    let refused = order(&cluster, other, 1, true, false).await;
    assert!(refused.state == LostState::Refused && refused.detail.contains("still answers"), "{refused:?}");
    cluster.crash(lost);
    order(&cluster, other, 1, true, false).await;
    until_recovered(&cluster, other, 1).await;
    client.write(Write::named(2)).await.unwrap();

    let members: Vec<u64> = (1..=5).filter(|id| ![lost, gone].contains(id)).collect();
    members.iter().for_each(|id| cluster.crash(*id));
    for id in [lost, gone] {
        cluster.restart(id).await.unwrap();
    }
    check(&cluster.client_of([lost]), [1]).await;
    assert!(
        client.read(0, Consistency::Stale).await.is_err() && client.write(Write::named(3)).await.is_err()
    );
    for id in members {
        cluster.restart(id).await.unwrap();
    }
    sleep(15 * SECOND).await;
    assert_eq!([lost, gone].map(|id| role(&cluster, id, 1)), [(); 2].map(|()| Some("failed".to_owned())));
    assert_eq!(client.read(0, Consistency::Linearizable).await, Ok(Some(2)));
    assert!(role(&cluster, survivor, 1).is_some_and(|role| role != "failed"));
}

#[tokio::test(start_paused = true)]
async fn a_group_of_which_nothing_is_left_stays_down_unless_it_may_be_empty() {
    let (cluster, [lost, other, ..]) = one_group(1, false).await;
    let client = cluster.client_of([other]).group(1);
    client.write(Write::named(2)).await.unwrap();
    cluster.crash(lost);
    remove(&cluster, other, lost, true).await;
    assert_eq!(order(&cluster, other, 1, true, false).await.state, LostState::NothingLeft);
    sleep(120 * SECOND).await;
    assert_eq!(health(&cluster, other).await.leaderless, [1]);
    order(&cluster, other, 1, true, true).await;
    until_recovered(&cluster, other, 1).await;
    assert_eq!(client.read(0, Consistency::Linearizable).await, Ok(None));
    client.write(Write::named(3)).await.unwrap();
}

async fn lose(cluster: &Cluster, asked: u64, lost: [u64; 2]) {
    lost.into_iter().for_each(|id| cluster.crash(id));
    for id in lost {
        remove(cluster, asked, id, false).await;
    }
}

#[tokio::test(start_paused = true)]
async fn if_the_heir_dies_as_the_only_copy_the_group_goes_on_from_the_other_survivor() {
    let (cluster, [heir, second, lost, gone, other]) = one_group(4, false).await;
    lose(&cluster, other, [lost, gone]).await;
    order(&cluster, other, 1, true, false).await;
    let wanted = || cluster.look(heir, |node| node.raft_node().plan().unwrap().groups.remove(0).wanted);
    until(SECOND / 1_000, || !wanted().unwrap().contains(&second)).await;
    cluster.crash(heir);
    sleep(10 * SECOND).await;
    remove(&cluster, other, heir, true).await;
    let found = look(&cluster, other, 1).await;
    assert!(found.survivors.contains_key(&second) && found.detail.contains("older replicas"), "{found:?}");
    order(&cluster, other, 1, true, false).await;
    until_recovered(&cluster, other, 1).await;
    check(&cluster.client_of([other]), [1]).await;
}

#[tokio::test(start_paused = true)]
async fn if_the_heir_dies_while_a_learner_catches_up_the_group_goes_on_from_the_other_survivor() {
    // Only an heir of release 0.3.0 sends its log in parts. A later one sends a snapshot.
    let cluster = Cluster::start_with(5, 1, |_, builder| {
        builder.serve_clients().plan(GroupPlan::new(1, 4)).keep_indexes_at_cuts()
    });
    let (cluster, [heir, second, lost, gone, other]) = filled(cluster.await, 4).await;
    for name in 2..=40 {
        cluster.client().group(1).write(Write::filling(name, 0, 200_000)).await.unwrap();
    }
    sleep(SECOND).await;
    lose(&cluster, other, [lost, gone]).await;
    // The log takes several round trips, and each must last longer than the metrics lag behind.
    cluster.world().lines().slow_down(cluster.address(heir).ip(), cluster.address(other).ip(), SECOND / 50);
    order(&cluster, other, 1, true, false).await;
    let has_entries =
        |node: &Node<Ledger>| node.group(1).is_some_and(|it| it.status().last_log_index.is_some());
    until(SECOND / 10_000, || cluster.look(other, has_entries).unwrap()).await;
    cluster.partition(&[heir]);
    cluster.crash(heir);
    sleep(10 * SECOND).await;
    let last = cluster.look(other, |node| node.group(1).unwrap().status().last_log_index).unwrap();
    assert!(last < Some(40), "the learner has only a part: {last:?}");
    remove(&cluster, other, heir, true).await;
    let found = look(&cluster, other, 1).await;
    assert!(found.survivors.contains_key(&second), "{found:?}");
    order(&cluster, other, 1, true, false).await;
    until_recovered(&cluster, other, 1).await;
    assert_eq!(cluster.client_of([other]).group(1).read(0, Consistency::Linearizable).await, Ok(Some(40)));
}

#[tokio::test(start_paused = true)]
async fn no_group_begins_empty_while_a_member_is_silent() {
    let (cluster, [lost, other, silent, ..]) = one_group(1, false).await;
    cluster.crash(lost);
    remove(&cluster, other, lost, true).await;
    cluster.crash(silent);
    let refused = order(&cluster, other, 1, true, true).await;
    assert!(
        refused.state == LostState::Refused && refused.detail.contains(&format!("node {silent}")),
        "{refused:?}"
    );
    cluster.restart(silent).await.unwrap();
    sleep(10 * SECOND).await;
    assert_eq!(look(&cluster, other, 1).await.state, LostState::NothingLeft);
}

#[tokio::test(start_paused = true)]
async fn a_group_that_was_shown_with_a_survivor_does_not_begin_empty_when_that_is_lost() {
    let (cluster, [survivor, lost, gone, other, _]) = one_group(3, false).await;
    lose(&cluster, other, [lost, gone]).await;
    cluster.on(other, async move |node| node.transfer_leader(Some(other)).await).await.unwrap().unwrap();
    sleep(SECOND).await;
    cluster.machine(survivor).disk().cut_power_after(0);
    order(&cluster, other, 1, true, true).await;
    remove(&cluster, other, survivor, true).await;
    sleep(60 * SECOND).await;
    assert_eq!(look(&cluster, other, 1).await.state, LostState::NothingLeft);
}

#[tokio::test(start_paused = true)]
async fn a_survivor_that_cannot_move_its_files_aside_keeps_the_group_from_no_other_node() {
    let (cluster, [_, second, lost, gone, other]) = one_group(4, true).await;
    lose(&cluster, other, [lost, gone]).await;
    order(&cluster, other, 1, true, false).await;
    // While it runs, it would fetch the state of the other survivor.
    until(SECOND / 100, || role(&cluster, second, 1).as_deref() == Some("failed")).await;
    let (machine, journal) = (cluster.machine(second), crate::file("app-states/1/1/journal"));
    machine.disk().write_back();
    machine.disk().spoil_block(&journal, machine.disk().used_blocks(&journal)[0]);
    until_recovered(&cluster, other, 1).await;
    sleep(30 * SECOND).await;
    let plan = cluster.look(other, |node| node.raft_node().plan()).unwrap().unwrap();
    assert!(plan.groups[0].voters.contains(&other) && !has_set_aside(&cluster, second), "{plan:?}");
}

#[tokio::test(start_paused = true)]
async fn a_group_with_a_majority_and_one_outside_the_plan_are_not_recovered() {
    let (cluster, [_, _, lost, other, _]) = one_group(3, false).await;
    cluster
        .on(other, async |node: Node<Ledger>| node.groups().lead(7).await.map(drop))
        .await
        .unwrap()
        .unwrap();
    cluster.crash(lost);
    remove(&cluster, other, lost, false).await;
    assert_eq!(order(&cluster, other, 1, true, true).await.state, LostState::HasMajority);
    assert_eq!(order(&cluster, other, 7, true, true).await.state, LostState::Refused);
    let voters = settled(&cluster, other, |_| true).await.groups.remove(0).voters;
    assert!(voters.len() == 3 && !voters.iter().any(|id| has_set_aside(&cluster, *id)));
}

/// Like `one_group(4, _)`, but the first node lacks the write 2, and the third and fourth are lost and removed.
async fn two_survivors() -> (Cluster, [u64; 3]) {
    let (cluster, [behind, best, lost, gone, other]) = one_group(4, false).await;
    cluster.crash(behind);
    cluster.client_of([other]).group(1).write(Write::named(2)).await.unwrap();
    [lost, gone, best].into_iter().for_each(|id| cluster.crash(id));
    for id in [behind, best] {
        cluster.restart(id).await.unwrap();
    }
    sleep(5 * SECOND).await;
    lose(&cluster, other, [lost, gone]).await;
    cluster.on(other, async move |node| node.transfer_leader(Some(other)).await).await.unwrap().unwrap();
    sleep(SECOND).await;
    (cluster, [behind, best, other])
}

async fn value(cluster: &Cluster, id: u64) -> Option<u64> {
    cluster.client_of([id]).group(1).read(0, Consistency::Linearizable).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn the_best_survivor_is_not_passed_over_when_it_restarts_on_a_slow_disk() {
    for millis in [100, 300, 700] {
        let (cluster, [_, best, other]) = two_survivors().await;
        cluster.machine(best).disk().cut_power_after(0);
        order(&cluster, other, 1, true, false).await;
        sleep(5 * SECOND).await;
        cluster.machine(best).disk().slow_down_syncs(millis * SECOND / 1_000);
        cluster.restart(best).await.unwrap();
        until_recovered(&cluster, other, 1).await;
        assert_eq!(value(&cluster, other).await, Some(2), "with syncs of {millis} ms");
    }
}

#[tokio::test(start_paused = true)]
async fn a_recovery_that_loses_the_survivor_that_it_has_named_waits_for_another_order() {
    let (cluster, [behind, best, other]) = two_survivors().await;
    cluster.machine(best).disk().cut_power_after(0);
    order(&cluster, other, 1, true, false).await;
    sleep(5 * SECOND).await;
    remove(&cluster, other, best, true).await;
    sleep(30 * SECOND).await;
    let found = look(&cluster, other, 1).await;
    assert!(found.state == LostState::Recoverable && found.survivors.keys().eq([&behind]), "{found:?}");
    order(&cluster, other, 1, true, false).await;
    until_recovered(&cluster, other, 1).await;
    assert_eq!(value(&cluster, other).await, Some(1));
}

/// A group with the writes 1 to 9, which fill many blocks of the log, and whose last two voters are lost and removed.
async fn long_log(replicas: u8, is_on_disk: bool) -> (Cluster, [u64; 5]) {
    let (cluster, nodes) = one_group(replicas, is_on_disk).await;
    let client = cluster.client().group(1);
    for name in 2..=9 {
        client.write(Write::filling(name, 0, 40_000)).await.unwrap();
    }
    sleep(SECOND).await;
    let (last, other) = (usize::from(replicas) - 1, nodes[4]);
    lose(&cluster, other, [nodes[last - 1], nodes[last]]).await;
    cluster.on(other, async move |node| node.transfer_leader(Some(other)).await).await.unwrap().unwrap();
    sleep(SECOND).await;
    (cluster, nodes)
}

/// Changes a bit in one of the writes of `long_log`, after so many `tenths` of the log.
fn damage_an_entry(cluster: &Cluster, id: u64, tenths: usize) {
    let disk = cluster.machine(id).disk().clone();
    disk.write_back();
    let mut files = disk.files(&crate::file("log"));
    files.retain(|(path, _)| path.extension().is_some_and(|it| it == "segment"));
    let blocks =
        files.iter().flat_map(|(path, _)| disk.used_blocks(path).into_iter().map(move |block| (path, block)));
    let blocks: Vec<_> = blocks.collect();
    let (path, block) = blocks[blocks.len() * tenths / 10];
    disk.flip_bit(path, block, 9_999);
}

async fn take_snapshot(cluster: &Cluster, id: u64) {
    let take = async |node: Node<Ledger>| node.group(1).unwrap().raft().trigger().snapshot().await;
    assert_eq!(cluster.on(id, take).await, Ok(Ok(true)));
    sleep(SECOND).await;
}

/// From now on, the log does not make up for the state.
async fn purge(cluster: &Cluster, id: u64) {
    take_snapshot(cluster, id).await;
    let purge = async |node: Node<Ledger>| node.group(1).unwrap().raft().trigger().purge().await;
    assert_eq!(cluster.on(id, purge).await, Ok(Ok(true)));
    sleep(SECOND).await;
}

/// Makes the state on disk unreadable, or changes a bit in the snapshot of a state in memory.
fn damage_the_state(cluster: &Cluster, id: u64, is_on_disk: bool) {
    let disk = cluster.machine(id).disk().clone();
    disk.write_back();
    if is_on_disk {
        let journal = journal(cluster, id, 1);
        return disk.used_blocks(&journal).into_iter().for_each(|block| disk.spoil_block(&journal, block));
    }
    let (path, bytes) = disk.files(&crate::file("snapshots")).pop().unwrap();
    disk.flip_bit(&path, bytes / 2 / 4_096, bytes / 2 % 4_096 * 8);
}

#[tokio::test(start_paused = true)]
async fn a_survivor_saves_what_only_its_state_has_before_it_stops() {
    for (is_on_disk, is_after_the_look) in [(false, false), (false, true), (true, false), (true, true)] {
        let (cluster, [survivor, .., other]) = long_log(3, is_on_disk).await;
        if is_after_the_look {
            look(&cluster, other, 1).await;
        }
        damage_an_entry(&cluster, survivor, 5);
        order(&cluster, other, 1, true, false).await;
        until_recovered(&cluster, other, 1).await;
        settled(&cluster, other, |plan| plan.groups[0].voters.len() == 3).await;
        cluster.crash(survivor);
        assert_eq!(value(&cluster, other).await, Some(9));
    }
}

#[tokio::test(start_paused = true)]
async fn a_survivor_that_cannot_save_its_state_is_not_stopped() {
    let (cluster, [survivor, .., other]) = long_log(3, false).await;
    look(&cluster, other, 1).await;
    damage_an_entry(&cluster, survivor, 5);
    cluster.machine(survivor).disk().set_full(true);
    order(&cluster, other, 1, true, false).await;
    sleep(40 * SECOND).await;
    assert!(cluster.look(survivor, |node| node.group(1).is_some()).unwrap());
    cluster.machine(survivor).disk().heal();
    until_recovered(&cluster, other, 1).await;
    assert_eq!(value(&cluster, other).await, Some(9));
}

#[tokio::test(start_paused = true)]
async fn a_log_is_cut_at_damage_that_nobody_can_repair_and_the_look_says_so() {
    let (cluster, [survivor, .., other]) = long_log(3, false).await;
    let whole = look(&cluster, other, 1).await.survivors[&survivor];
    cluster.shutdown(survivor).await;
    damage_an_entry(&cluster, survivor, 5);
    cluster.restart(survivor).await.unwrap();
    sleep(5 * SECOND).await;
    let found = look(&cluster, other, 1).await;
    let cut = whole.index - found.survivors[&survivor].index;
    assert!((1..9).contains(&cut) && found.detail.contains("is corrupt"), "{found:?}");
    order(&cluster, other, 1, true, false).await;
    until_recovered(&cluster, other, 1).await;
    assert_eq!(value(&cluster, other).await, Some(9 - cut));
}

#[tokio::test(start_paused = true)]
async fn damage_that_comes_after_the_order_is_not_cut_off_without_another_one() {
    let (cluster, [survivor, .., other]) = long_log(3, false).await;
    cluster.machine(survivor).disk().cut_power_after(0);
    order(&cluster, other, 1, true, false).await;
    sleep(5 * SECOND).await;
    damage_an_entry(&cluster, survivor, 5);
    cluster.restart(survivor).await.unwrap();
    sleep(30 * SECOND).await;
    let found = look(&cluster, other, 1).await;
    assert!(found.state == LostState::Recoverable && found.detail.contains("has stopped"), "{found:?}");
    order(&cluster, other, 1, true, false).await;
    until_recovered(&cluster, other, 1).await;
    assert!((Some(1)..Some(9)).contains(&value(&cluster, other).await));
}

#[tokio::test(start_paused = true)]
async fn two_survivors_fill_the_damage_of_each_other() {
    let (cluster, [first, second, .., other]) = long_log(4, false).await;
    for (id, tenths) in [(first, 4), (second, 7)] {
        cluster.shutdown(id).await;
        damage_an_entry(&cluster, id, tenths);
    }
    for id in [first, second] {
        cluster.restart(id).await.unwrap();
    }
    sleep(5 * SECOND).await;
    order(&cluster, other, 1, true, false).await;
    until_recovered(&cluster, other, 1).await;
    assert_eq!(value(&cluster, other).await, Some(9));
}

#[tokio::test(start_paused = true)]
async fn a_survivor_whose_state_on_disk_is_damaged_is_neither_stopped_nor_taken_for_nothing() {
    let (cluster, [survivor, .., other]) = long_log(3, true).await;
    purge(&cluster, survivor).await;
    damage_the_state(&cluster, survivor, true);
    let found = order(&cluster, other, 1, true, true).await;
    assert!(found.state == LostState::Refused && found.detail.contains("is corrupt"), "{found:?}");
    sleep(10 * SECOND).await;
    assert!(cluster.look(survivor, |node| node.group(1).is_some()).unwrap());
}

#[tokio::test(start_paused = true)]
async fn a_group_of_two_goes_on_from_one_replica_when_the_other_was_set_back() {
    let (cluster, [sound, old, other, ..]) = one_group(2, false).await;
    let (machine, directory) = (cluster.machine(old), crate::file(""));
    cluster.shutdown(old).await;
    let copy = machine.disk().copy(&directory).unwrap();
    cluster.restart(old).await.unwrap();
    cluster.client().group(1).write(Write::named(2)).await.unwrap();
    let change = async move |node: Node<Ledger>| node.write(Write::named(7)).await;
    cluster.on(other, change).await.unwrap().unwrap();
    sleep(SECOND).await;
    cluster.shutdown(old).await;
    machine.disk().put(&directory, &copy);
    cluster.restart(old).await.unwrap();
    sleep(15 * SECOND).await;
    let refused = look(&cluster, other, 1).await;
    let advice = format!("member remove {old} --despite-groups");
    assert!(refused.state == LostState::Refused && refused.detail.contains(&advice), "{refused:?}");
    cluster.crash(old);
    remove(&cluster, other, old, true).await;
    assert!(look(&cluster, other, 1).await.survivors.keys().eq([&sound]));
    order(&cluster, other, 1, true, false).await;
    until_recovered(&cluster, other, 1).await;
    assert_eq!(value(&cluster, other).await, Some(2));
}

#[tokio::test(start_paused = true)]
async fn an_order_is_not_noted_if_less_is_left_than_its_look_has_shown() {
    let (cluster, [behind, best, other]) = two_survivors().await;
    let mut order = GroupRecovery::of([1]);
    order.accepts_loss = true;
    order.at_least.insert(1, look(&cluster, other, 1).await.survivors[&best]);
    cluster.crash(best);
    remove(&cluster, other, best, true).await;
    let found = cluster.on(other, async |node| node.raft_node().recover_groups(order).await).await;
    assert!(found.unwrap().unwrap()[0].detail.contains("will not be recovered with less"));
    sleep(10 * SECOND).await;
    assert_ne!(role(&cluster, behind, 1).as_deref(), Some("failed"));
    assert_eq!(look(&cluster, other, 1).await.state, LostState::Recoverable);
}

#[tokio::test(start_paused = true)]
async fn a_replaced_replica_confirms_nothing_while_it_is_read_before_its_stop() {
    let (cluster, [lost, other, ..]) = one_group(1, false).await;
    cluster.crash(lost);
    remove(&cluster, other, lost, true).await;
    order(&cluster, other, 1, true, true).await;
    until_recovered(&cluster, other, 1).await;
    cluster.partition(&[lost]);
    cluster.restart(lost).await.unwrap();
    sleep(5 * SECOND).await;
    let group = cluster.look(lost, |node| node.group(1).unwrap()).unwrap();
    let confirmed = async |name| {
        let group = group.clone();
        let calls = async move |_| {
            [
                group.write(Write::named(name)).await.is_ok(),
                group.raft().client_write(Write::named(name + 1)).await.is_ok(),
                group.read(0, Consistency::Linearizable).await.is_ok(),
                group.raft().ensure_linearizable(ReadPolicy::ReadIndex).await.is_ok(),
            ]
        };
        cluster.on(lost, calls).await.unwrap()
    };
    assert_eq!(confirmed(2).await, [true; 4], "nobody has told it");
    cluster.machine(lost).disk().slow_down_reads(60 * SECOND);
    cluster.heal();
    sleep(15 * SECOND).await;
    assert_eq!(confirmed(4).await, [false; 4]);
    assert_eq!(role(&cluster, lost, 1).as_deref(), Some("leader"), "it is still being read");
    cluster.machine(lost).disk().heal();
    sleep(70 * SECOND).await;
    assert_eq!(role(&cluster, lost, 1).as_deref(), Some("failed"));
}

/// Starts another machine under the id of a removed one.
async fn join_anew(cluster: &Cluster, id: u64) {
    cluster.machine(id).disk().remove(Cluster::DIRECTORY.as_ref());
    cluster.join(id).await.unwrap();
    sleep(10 * SECOND).await;
}

#[tokio::test(start_paused = true)]
async fn a_lost_member_whose_address_nobody_knows_any_more_needs_the_word_of_the_operator() {
    let (cluster, [lost, other, ..]) = one_group(1, false).await;
    cluster.crash(lost);
    remove(&cluster, other, lost, true).await;
    join_anew(&cluster, lost).await;
    let refused = order(&cluster, other, 1, true, true).await;
    assert!(
        refused.state == LostState::Refused && refused.detail.contains("--lost-nodes-are-off"),
        "{refused:?}"
    );
    let mut order = GroupRecovery::of([1]);
    (order.accepts_loss, order.may_be_empty, order.lost_nodes_are_off) = (true, true, true);
    cluster.on(other, async |node| node.raft_node().recover_groups(order).await).await.unwrap().unwrap();
    until_recovered(&cluster, other, 1).await;
}

#[tokio::test(start_paused = true)]
async fn a_survivor_knows_that_the_successor_of_a_lost_member_has_its_address() {
    let (cluster, [_, lost, gone, other, _]) = one_group(3, false).await;
    lose(&cluster, other, [lost, gone]).await;
    join_anew(&cluster, lost).await;
    let found = look(&cluster, other, 1).await;
    assert!(found.state == LostState::Recoverable && !found.detail.contains("machine"), "{found:?}");
    order(&cluster, other, 1, true, false).await;
    until_recovered(&cluster, other, 1).await;
    check(&cluster.client_of([other]), [1]).await;
}

/// Orders a recovery that `halted` has stopped for, and that waits for `late`. Both are switched off then.
async fn halt_only(cluster: &Cluster, halted: u64, late: u64, other: u64) {
    cluster.machine(late).disk().cut_power_after(0);
    order(cluster, other, 1, true, false).await;
    until(SECOND / 100, || role(cluster, halted, 1).as_deref() == Some("failed")).await;
    cluster.shutdown(halted).await;
}

#[tokio::test(start_paused = true)]
async fn a_survivor_that_has_stopped_reads_its_state_on_disk_again_after_a_restart() {
    let (cluster, [first, second, .., other]) = long_log(4, true).await;
    purge(&cluster, first).await;
    halt_only(&cluster, first, second, other).await;
    damage_the_state(&cluster, first, true);
    cluster.restart(first).await.unwrap();
    sleep(10 * SECOND).await;
    assert!(!look(&cluster, other, 1).await.survivors.contains_key(&first));
    cluster.restart(second).await.unwrap();
    until_recovered(&cluster, other, 1).await;
    assert_eq!(value(&cluster, other).await, Some(9));
}

#[tokio::test(start_paused = true)]
async fn a_log_is_not_cut_off_before_its_checkpoint() {
    let (cluster, [first, second, .., other]) = long_log(4, true).await;
    take_snapshot(&cluster, first).await;
    halt_only(&cluster, first, second, other).await;
    damage_the_state(&cluster, first, true);
    damage_an_entry(&cluster, first, 5);
    cluster.restart(first).await.unwrap();
    sleep(10 * SECOND).await;
    let found = look(&cluster, other, 1).await;
    assert!(!found.survivors.contains_key(&first), "{found:?}");
}

#[tokio::test(start_paused = true)]
async fn a_whole_log_makes_up_for_the_damaged_state_of_a_survivor_that_has_stopped() {
    for is_on_disk in [false, true] {
        let (cluster, [first, second, .., other]) = long_log(4, is_on_disk).await;
        take_snapshot(&cluster, first).await;
        halt_only(&cluster, first, second, other).await;
        damage_the_state(&cluster, first, is_on_disk);
        cluster.restart(first).await.unwrap();
        sleep(10 * SECOND).await;
        remove(&cluster, other, second, true).await;
        until_recovered(&cluster, other, 1).await;
        assert_eq!(value(&cluster, other).await, Some(9));
    }
}

#[tokio::test(start_paused = true)]
async fn a_whole_log_makes_up_for_a_damaged_state_before_the_order_too() {
    for is_on_disk in [false, true] {
        let (cluster, [survivor, .., other]) = long_log(3, is_on_disk).await;
        take_snapshot(&cluster, survivor).await;
        damage_the_state(&cluster, survivor, is_on_disk);
        if !is_on_disk {
            cluster.crash(survivor);
            cluster.restart(survivor).await.unwrap();
            sleep(5 * SECOND).await;
            assert_eq!(role(&cluster, survivor, 1).as_deref(), Some("failed"));
        }
        let first = look(&cluster, other, 1).await;
        sleep(SECOND).await;
        assert_eq!(look(&cluster, other, 1).await.state, LostState::Recoverable, "{first:?}");
        order(&cluster, other, 1, true, false).await;
        until_recovered(&cluster, other, 1).await;
        assert_eq!(value(&cluster, other).await, Some(9));
    }
}

#[tokio::test(start_paused = true)]
async fn the_entries_behind_the_damage_are_copied_before_they_are_cut_off() {
    let (cluster, [survivor, .., other]) = long_log(3, false).await;
    let whole = look(&cluster, other, 1).await.survivors[&survivor];
    cluster.shutdown(survivor).await;
    for tenths in [3, 7] {
        damage_an_entry(&cluster, survivor, tenths);
    }
    cluster.restart(survivor).await.unwrap();
    sleep(5 * SECOND).await;
    let kept = look(&cluster, other, 1).await.survivors[&survivor];
    order(&cluster, other, 1, true, false).await;
    until_recovered(&cluster, other, 1).await;
    cluster.shutdown(survivor).await;
    let read = async { Examination::read(crate::file("set-aside-cut-group-1-1")).await.unwrap().groups };
    let runs = try_tool(&cluster, survivor, read).await.unwrap();
    let entries: u64 = runs.iter().map(|run| run.entries).sum();
    assert_eq!((runs.len(), entries), (2, whole.index - kept.index - 2), "{runs:?}");
    assert_eq!(runs[1].last_log_id, Some(whole));
}
