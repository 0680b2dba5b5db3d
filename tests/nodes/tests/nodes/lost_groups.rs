//! The recovery of groups that have lost their majority, while the rest of the cluster serves.

use openraft_adapters::simulation::sleep;
use openraft_node::{Consistency, GroupPlan, GroupRecovery, LostGroup, LostState, Node, Removal, Verdict};
use openraft_node_simulation::{Ledger, Write};

use crate::plans::{check, fill, health, settled, start, until};
use crate::{Cluster, SECOND};

async fn order(cluster: &Cluster, id: u64, group: u64, accepts_loss: bool, may_be_empty: bool) -> LostGroup {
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

async fn until_recovered(cluster: &Cluster, id: u64, group: u64) {
    for _ in 0..60 {
        sleep(SECOND).await;
        if look(cluster, id, group).await.state == LostState::HasMajority {
            return;
        }
    }
    panic!("{:?}", look(cluster, id, group).await);
}

async fn remove(cluster: &Cluster, asked: u64, id: u64, despite_groups: bool) {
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

fn has_set_aside(cluster: &Cluster, id: u64) -> bool {
    cluster.machine(id).disk().copy(&crate::file("set-aside-group-1-1")).is_some()
}

/// Five nodes with one group. Returns its voters, and then the other nodes.
async fn one_group(replicas: u8, is_on_disk: bool) -> (Cluster, [u64; 5]) {
    let cluster = start(5, GroupPlan::new(1, replicas), is_on_disk).await;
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
    assert!(found.detail.contains(&format!("waits for the node {second}")), "{found:?}");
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
    until(SECOND / 100, || wanted().unwrap() == [heir]).await;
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
    let (cluster, [heir, second, lost, gone, other]) = one_group(4, false).await;
    for name in 2..=40 {
        cluster.client().group(1).write(Write::filling(name, 0, 200_000)).await.unwrap();
    }
    sleep(SECOND).await;
    lose(&cluster, other, [lost, gone]).await;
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
