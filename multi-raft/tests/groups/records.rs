//! Records and logs that do not fit each other, and stores that were set back.

use futures::future::BoxFuture;
use openraft_adapters::TaskHandle;

use super::*;

/// A node that has created the group 7, written 5, and stopped.
async fn stopped_founder() -> Cluster {
    let mut cluster = Cluster::default();
    let node = cluster.start(1).await;
    write(&node.lead(7).await.unwrap(), 5).await;
    cluster.stop(1, node).await;
    cluster
}

async fn set_stage(cluster: &Cluster, stage: GroupStage<BasicNode>) -> GroupRecord<BasicNode> {
    let record = GroupRecord { stage, ..cluster.disks[&1].records().unwrap().remove(&7).unwrap() };
    cluster.disks[&1].record(7, Some(record.clone())).await.unwrap();
    record
}

#[track_caller]
fn assert_failed(node: &Node, words: &str) {
    let status = node.groups().remove(&7);
    assert!(matches!(&status, Some(GroupStatus::Failed { reason }) if reason.contains(words)), "{status:?}");
}

#[tokio::test(start_paused = true)]
async fn a_group_whose_log_is_gone_is_not_created_again() {
    let mut cluster = stopped_founder().await;
    cluster.disks[&1].clear(7).await.unwrap();
    let node = cluster.start(1).await;
    assert_failed(&node, "its log is missing");
    assert!(matches!(node.lead(7).await, Err(GroupError::Failed { .. })));
    assert!(!cluster.has_log(1));
}

/// A crash in `lead` leaves this. So does a store that has lost all later records of a group that the node
/// has left.
#[tokio::test(start_paused = true)]
async fn the_first_record_of_a_group_creates_nothing_and_a_new_call_draws_new_ids() {
    for pause in [0, 5] {
        let mut cluster = stopped_founder().await;
        let first = set_stage(&cluster, GroupStage::Led).await;
        cluster.disks[&1].clear(7).await.unwrap();
        let node = cluster.start(1).await;
        pass(pause).await;
        assert!(node.groups().is_empty() && !cluster.has_log(1), "{:?}", node.groups());
        let group = node.lead(7).await.unwrap();
        assert_ne!(group.replica().store_id, first.store_id);
        assert_ne!(node.replica(7).unwrap().group_id, first.group_id);
        pass(5).await;
        assert!(cluster.has_log(1) && cluster.stage(1).is_some());
    }
}

/// Release 0.2.0 never replaces that record.
#[tokio::test(start_paused = true)]
async fn the_first_record_of_a_group_starts_a_replica_that_has_its_log() {
    let mut cluster = stopped_founder().await;
    set_stage(&cluster, GroupStage::Led).await;
    assert_eq!(write(&leader(&[&cluster.start(1).await], 7).await, 1).await, 6);
}

#[tokio::test(start_paused = true)]
async fn what_a_crash_has_left_of_a_removed_replica_is_deleted_after_the_start_or_before_a_join() {
    for joins in [false, true] {
        let mut cluster = stopped_founder().await;
        set_stage(&cluster, GroupStage::Removed).await;
        let second = cluster.start(2).await;
        write(&second.lead(7).await.unwrap(), 1).await;
        let first = cluster.start(1).await;
        if joins {
            first.join(7, vec![address(2)]).await.unwrap();
        }
        pass(5).await;
        assert_eq!(cluster.has_log(1), joins);
        assert!(!joins || cluster.sum(1) == 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_log_without_a_record_is_reported_and_kept() {
    let mut cluster = stopped_founder().await;
    let record = cluster.disks[&1].records().unwrap().remove(&7);
    cluster.disks[&1].record(7, None).await.unwrap();
    let node = cluster.start(1).await;
    assert_failed(&node, "no record");
    assert!(node.lead(7).await.is_err() && node.join(7, vec![address(2)]).await.is_err());
    assert_eq!(cluster.stage(1), None);
    cluster.stop(1, node).await;
    cluster.disks[&1].record(7, record).await.unwrap();
    assert_eq!(write(&leader(&[&cluster.start(1).await], 7).await, 1).await, 6);
}

#[tokio::test(start_paused = true)]
async fn a_log_that_the_start_has_not_seen_is_not_overwritten_either() {
    let mut cluster = Cluster::default();
    let node = cluster.start(1).await;
    let entry = openraft_adapters::Entry::new(
        LogIdOf::<Types>::new(1, 1, 0),
        openraft_adapters::EntryPayload::Normal(5),
    );
    let (log, entries) = (cluster.disks[&1].log(7), openraft_adapters::EntryRange::from_entries(vec![entry]));
    openraft_adapters::flushed(|io| log.append(entries, io)).await.unwrap();
    node.lead(7).await.unwrap_err();
    assert_failed(&node, "no record");
    assert_eq!(cluster.stage(1), None);
}

#[tokio::test(start_paused = true)]
async fn a_store_that_was_set_back_changes_no_group_and_answers_no_question() {
    let mut cluster = Cluster::default();
    let nodes = cluster.start_three().await;
    let [group, _, of_third] = seven(&nodes).await;
    let (third, before) = (&nodes[2], cluster.disks[&3].records().unwrap());
    cluster.disks[&3].set_back();
    let set_back = |group| Err(GroupError::SetBack { group });
    let calls = async { (third.lead(8).await.map(drop), third.join(8, vec![address(1)]).await.map(drop)) };
    assert_eq!(tokio::time::timeout(Duration::from_secs(1), calls).await, Ok((set_back(8), set_back(8))));
    assert_eq!(third.leave(7).await, set_back(7));
    assert_eq!(third.destroy(7).await, set_back(7));
    let join = GroupQuestion::Join { node: address(1), promote: true };
    for (number, question) in
        [(8, GroupQuestion::StillMember), (8, join), (0, GroupQuestion::Alive { led: vec![7] })]
    {
        let (from, cluster_name) = (group.replica(), "openraft".to_owned());
        let reply =
            cluster.ask(3, Request { group: number, group_id: None, from, cluster_name, question }).await;
        assert!(matches!(&reply, Reply::NotNow { reason } if reason.contains("rolled back")), "{reply:?}");
    }
    nodes[0].destroy(7).await.unwrap();
    pass(60).await;
    assert_eq!(cluster.disks[&3].records().unwrap(), before, "{:?}", of_third.metrics().borrow());
    assert!(cluster.has_log(3));
}

#[tokio::test(start_paused = true)]
async fn a_store_that_was_set_back_deletes_no_log_for_an_old_record() {
    let mut cluster = stopped_founder().await;
    set_stage(&cluster, GroupStage::Removed).await;
    cluster.disks[&1].set_back();
    let _node = cluster.start(1).await;
    pass(10).await;
    assert!(cluster.has_log(1));
}

#[tokio::test(start_paused = true)]
async fn a_store_that_was_set_back_starts_no_replica_from_an_old_record() {
    for stage in [GroupStage::Led, GroupStage::Joined { members: vec![address(2)], promote: true }] {
        let mut cluster = stopped_founder().await;
        set_stage(&cluster, stage).await;
        cluster.disks[&1].clear(7).await.unwrap();
        cluster.disks[&1].set_back();
        assert!(cluster.start(1).await.groups().is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn a_replica_whose_entries_were_contradicted_keeps_them_when_it_is_removed() {
    let mut cluster = Cluster::default();
    let nodes = cluster.start_three().await;
    let [group, ..] = seven(&nodes).await;
    let [_first, _second, third] = nodes;
    cluster.stop(3, third).await;
    let log = cluster.disks[&3].log(7);
    let vote = openraft_engine::SavedVote::contradicted(log.log_state().await.unwrap().vote.vote);
    openraft_adapters::flushed(|io| log.save_vote(vote, io)).await.unwrap();
    group.change_membership(MembershipChange::RemoveNodes([3].into())).await.unwrap();
    // Its node notices that the leader is another one, and asks whether the replica is still a member.
    group.transfer_leader(Some(2)).await.unwrap();
    let _third = cluster.start(3).await;
    pass(60).await;
    assert!(cluster.has_log(3));
}

/// The task that joins a group goes on for five seconds after it was aborted. On another thread, it would go
/// on until its next await.
struct LateAborts;

impl Spawn for LateAborts {
    fn spawn(&self, name: &'static str, task: BoxFuture<'static, ()>) -> TaskHandle {
        let real = tokio::spawn(task).abort_handle();
        if name != "group-arrival" {
            return TaskHandle::new(real);
        }
        let order = tokio::spawn(std::future::pending::<()>());
        let handle = TaskHandle::new(order.abort_handle());
        tokio::spawn(async move {
            order.await.unwrap_err();
            pass(5).await;
            real.abort();
        });
        handle
    }
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_is_removed_while_it_joins_writes_no_record_afterwards() {
    let mut cluster = Cluster { spawner: Some(Arc::new(LateAborts)), ..Cluster::default() };
    let (first, second) = (cluster.start(1).await, cluster.start(2).await);
    tokio::time::timeout(Duration::from_secs(1), second.join(7, vec![address(1)])).await.unwrap_err();
    second.discard(7, |_, _| async { Ok(()) }).await.unwrap();
    first.lead(7).await.unwrap();
    pass(10).await;
    assert!(cluster.stage(2).is_none_or(|stage| !stage.has_replica()), "{:?}", cluster.stage(2));
}

#[tokio::test(start_paused = true)]
async fn a_replica_is_listed_until_its_data_is_gone() {
    for is_discarded in [false, true] {
        let mut cluster = Cluster::default();
        let nodes = cluster.start_three().await;
        let [first, ..] = seven(&nodes).await;
        write(&first, 5).await;
        let removing = async {
            if is_discarded {
                nodes[2]
                    .discard(7, async |_, _| {
                        pass(1).await;
                        Ok(())
                    })
                    .await
                    .unwrap();
            } else {
                first.change_membership(MembershipChange::RemoveNodes(btreeset! { 3 })).await.unwrap();
            }
        };
        let watching = async {
            while cluster.has_log(3) {
                assert!(nodes[2].groups().contains_key(&7), "discarded: {is_discarded}");
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), async { tokio::join!(removing, watching) })
            .await
            .unwrap();
        assert!(nodes[2].groups().is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn a_check_saves_the_state_if_the_log_cannot_be_read_and_its_store_names_no_damage() {
    let mut cluster = Cluster { keeps_logs: true, ..Cluster::default() };
    let node = cluster.start(1).await;
    let raft = node.lead(99).await.unwrap();
    write(&raft, 5).await;
    pass(1).await;
    let applied = raft.metrics().borrow().applied;
    cluster.own_disk.fail_reads("a bad cable");
    let check = node.check(99).await.unwrap();
    assert_eq!((check.last_log_id, check.damage), (applied, None));
    assert_eq!(cluster.disks[&1].snapshots(99).current().unwrap().meta.last_log_id, applied);
}
