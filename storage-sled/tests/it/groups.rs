//! The records of a node's groups.

use openraft_adapters::engine::{BasicNode, ClusterId, StoreId, Vote};
use openraft_adapters::{GroupRecord, GroupStage, GroupStore, IdentityStore, flushed};
use openraft_storage_sled::SledStore;

use crate::support::{T, append, meta, open, read_all, run};

fn record(store: u128) -> GroupRecord<BasicNode> {
    let members = vec![BasicNode::new("other:1")];
    let stage = GroupStage::Joined { members, promote: true };
    GroupRecord { store_id: StoreId(store), group_id: Some(ClusterId(8)), stage }
}

#[tokio::test]
async fn records_survive_and_a_cleared_group_holds_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    for group in [7, 8] {
        store.record(group, Some(record(group.into()))).await.unwrap();
        append(&GroupStore::log(&*store, group), run(1, 0..9, 100)).await;
        store.snapshots(group).write(meta(5), "state".into()).await.unwrap();
    }
    flushed(|io| store.log(7).save_vote(Vote::new(5, 1).into(), io)).await.unwrap();
    store.clear(7).await.unwrap();
    store.record(7, None).await.unwrap();
    drop(store);

    let store = open(dir.path());
    assert_eq!(store.records().unwrap(), [(8, record(8))].into());
    assert_eq!(store.groups().unwrap(), [8]);
    let state = store.log(7).log_state().await.unwrap();
    assert_eq!((state.last_log_id, state.vote.vote), (None, Vote::default()));
    assert!(store.snapshots(7).current().is_none());
    assert_eq!(read_all(&store.log(8), 0).await.len(), 9);
    assert!(store.snapshots(8).current().is_some());
    assert_ne!(store.draw().unwrap(), store.draw().unwrap());

    // A start asks for this again, for each group that was ever destroyed.
    let before = (store.metrics(), store.log_metrics());
    store.clear(7).await.unwrap();
    assert_eq!((store.metrics(), store.log_metrics()), before, "nothing is written");
}

#[tokio::test]
async fn a_recovery_makes_the_node_the_only_member_of_its_groups_and_skips_those_it_had_not_joined() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let me = store.identity().replica.store_id;
    store.record_cluster(ClusterId(4)).await.unwrap();
    for (group, store_id) in [(0, me), (7, StoreId(77))] {
        let members = [(1, store_id), (2, StoreId(2)), (3, StoreId(3))];
        let members = members.map(|(id, store)| (id, store, BasicNode::new(format!("old:{id}"))));
        let membership = openraft_adapters::engine::Membership::new_initial(members);
        let stated = openraft_adapters::EntryPayload::Membership(Box::new(membership));
        let entry = openraft_adapters::Entry::new(crate::support::id(0, 0), stated);
        append(&store.log(group), openraft_adapters::EntryRange::from_entries(vec![entry])).await;
    }
    store.record(7, Some(record(77))).await.unwrap();
    store.record(9, Some(record(99))).await.unwrap();
    flushed(|io| store.log(9).save_vote(Vote::new(5, 2).into(), io)).await.unwrap();
    drop(store);

    let store = SledStore::<T>::open_existing(dir.path()).unwrap();
    let new = store.found_new_cluster(BasicNode::new("new:1")).await.unwrap();
    let records = store.records().unwrap();
    assert_eq!((records[&7].store_id, records[&7].stage.clone()), (new.replica.store_id, GroupStage::Led));
    assert_eq!(records[&9], record(99));
    let state = store.log(7).log_state().await.unwrap();
    let nodes = state.memberships.last().unwrap().membership.nodes().clone();
    assert_eq!(
        nodes.into_iter().map(|(id, node)| (id, node.store_id)).collect::<Vec<_>>(),
        [(1, new.replica.store_id)]
    );
}

#[tokio::test]
async fn a_log_is_old_when_others_have_filled_two_segments_since_and_until_it_is_purged() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let [idle, tiny, busy, new] = [7, 8, 9, 10].map(|group| store.log(group));
    append(&idle, run(1, 0..100, 1_000)).await;
    append(&tiny, run(1, 0..2, 1_000)).await;
    assert_eq!(store.old_logs(), [].into());
    for first in (0..40).step_by(2) {
        append(&busy, run(1, first..first + 2, 100_000)).await;
    }
    append(&new, run(1, 0..100, 1_000)).await;
    let old = store.old_logs();
    assert_eq!(old.keys().collect::<Vec<_>>(), [&7, &9]);
    assert!((100_000..110_000).contains(&old[&7]), "{old:?}");

    drop((idle, tiny, busy, new, store));
    let store = open(dir.path());
    assert_eq!(store.old_logs(), old, "after a restart");
    flushed(|io| store.log(7).purge(crate::support::id(1, 99), io)).await.unwrap();
    assert_eq!(store.old_logs().keys().collect::<Vec<_>>(), [&9]);
}

#[tokio::test]
async fn the_way_back_leaves_no_stage_that_earlier_releases_lack() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let members = vec![BasicNode::new("other:1")];
    let stage = GroupStage::Asking { members, promote: true, group_id: ClusterId(8) };
    let unadmitted = GroupRecord { group_id: None, ..record(7) };
    store.record(7, Some(GroupRecord { stage, ..unadmitted.clone() })).await.unwrap();
    store.record(8, Some(record(8))).await.unwrap();
    drop(store);

    SledStore::<T>::go_back(dir.path()).await.unwrap();
    let store = SledStore::<T>::open_read_only(dir.path()).unwrap();
    assert_eq!(store.records().unwrap(), [(7, unadmitted), (8, record(8))].into());
}
