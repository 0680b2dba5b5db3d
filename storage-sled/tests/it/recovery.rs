//! A surviving directory that becomes a cluster of its own.

use std::fs;

use openraft_adapters::engine::{
    BasicNode, ClusterId, LogIdOptionExt, Membership, StoreId, StoredMembership, Vote,
};
use openraft_adapters::flushed;
use openraft_adapters::{Entry, EntryPayload, EntryRange, IdentityStore, LogState};
use openraft_storage_sled::{OpenError, SledStore};

use crate::support::{T, append, id, meta, open, options, read_all, run};

fn three(me: StoreId) -> Membership<u64, BasicNode> {
    let stores = [(1, me), (2, StoreId(2)), (3, StoreId(3))];
    Membership::new_initial(stores.map(|(id, store)| (id, store, BasicNode::new(format!("old:{id}")))))
}

/// Two groups of three nodes: one with its membership in the log, one with it in the snapshot before a short
/// log.
async fn member_of_three(dir: &std::path::Path) {
    let store = open(dir);
    store.record_cluster(ClusterId(4)).await.unwrap();
    let membership = three(store.identity().replica.store_id);
    let stated = EntryPayload::Membership(Box::new(membership.clone()));
    let log = store.log(0);
    append(&log, EntryRange::from_entries(vec![Entry::new(id(0, 0), stated)])).await;
    append(&log, run(1, 1..30, 50)).await;
    flushed(|io| log.save_vote(Vote::new(7, 3).into(), io)).await.unwrap();

    let log = store.log(5);
    append(&log, run(1, 0..12, 50)).await;
    let snapshot = openraft_adapters::SnapshotMetaOf::<T> {
        membership: StoredMembership::new(id(0, 0), membership),
        ..meta(9)
    };
    store.snapshots(5).write(snapshot, "state".into()).await.unwrap();
    flushed(|io| log.purge(id(1, 9), io)).await.unwrap();
}

/// What a group holds afterwards: the old log, and behind it a membership of node 1 alone.
fn check_alone(state: &LogState<T>, store_id: StoreId, last: u64, above: u64) {
    let last_log_id = state.last_log_id.unwrap();
    assert_eq!(last_log_id.index, last);
    assert!(last_log_id.leader_id.term > above && last_log_id.leader_id.node_id == 1, "{last_log_id}");
    assert_eq!(state.vote.vote.leader_id(), last_log_id.leader_id, "the log stands under the vote");
    let stated = state.memberships.last().unwrap();
    assert_eq!(stated.log_id, state.last_log_id);
    let nodes = stated.membership.nodes();
    assert_eq!(nodes.keys().copied().collect::<Vec<_>>(), [1]);
    assert_eq!((nodes[&1].store_id, nodes[&1].node.addr.as_str()), (store_id, "new:1"));
}

#[tokio::test]
async fn a_surviving_directory_becomes_a_cluster_of_one_node_with_the_whole_log() {
    let dir = tempfile::tempdir().unwrap();
    member_of_three(dir.path()).await;
    let store = SledStore::<T>::open_existing(dir.path()).unwrap();
    let old = store.identity();
    assert_eq!((old.replica.node_id, old.cluster_name.as_str()), (1, "test"));
    assert_eq!(store.groups().unwrap(), [0, 5]);
    for group in [0, 5] {
        assert_eq!(store.membership(group).await.unwrap().membership, three(old.replica.store_id));
    }
    let new = store.found_new_cluster(BasicNode::new("new:1")).await.unwrap();
    drop(store);

    let store = open(dir.path());
    assert_eq!(store.identity(), new, "an ordinary start finds the new identity");
    assert_ne!(new.replica.store_id, old.replica.store_id);
    assert_ne!(new.cluster_id, old.cluster_id);
    assert_eq!(new.cluster_name, old.cluster_name);
    let (first, second) = (store.log(0), store.log(5));
    check_alone(&first.log_state().await.unwrap(), new.replica.store_id, 30, 7);
    check_alone(&second.log_state().await.unwrap(), new.replica.store_id, 12, 1);
    assert_eq!(read_all(&first, 1).await[..29], (1..30).map(|index| (index, 50)).collect::<Vec<_>>()[..]);
    assert_eq!(store.snapshots(5).current().unwrap().meta.last_log_id.index(), Some(9));
}

#[tokio::test]
async fn the_old_commit_hint_stays_unless_it_proves_that_the_whole_log_is_committed() {
    // The log ends with entry 29 of term 1. The last two hints are what a truncation leaves.
    for (hint, stays) in [(id(1, 20), true), (id(1, 29), false), (id(1, 40), false), (id(2, 40), true)] {
        let dir = tempfile::tempdir().unwrap();
        member_of_three(dir.path()).await;
        let store = SledStore::<T>::open_existing(dir.path()).unwrap();
        store.log(0).save_committed(hint);
        flushed(|io| store.log(0).save_vote(Vote::new(8, 3).into(), io)).await.unwrap();
        store.found_new_cluster(BasicNode::new("new:1")).await.unwrap();
        drop(store);

        let state = open(dir.path()).log(0).log_state().await.unwrap();
        assert_eq!(state.committed, if stays { Some(hint) } else { state.last_log_id }, "{hint}");
    }
}

#[tokio::test]
async fn a_snapshot_that_reaches_beyond_the_log_is_kept_and_the_log_goes_on_behind_it() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let membership = three(store.identity().replica.store_id);
    append(&store.log(0), run(1, 0..5, 50)).await;
    let snapshot = openraft_adapters::SnapshotMetaOf::<T> {
        membership: StoredMembership::new(id(0, 0), membership),
        ..meta(20)
    };
    store.snapshots(0).write(snapshot, "state".into()).await.unwrap();
    let new = store.found_new_cluster(BasicNode::new("new:1")).await.unwrap();
    drop(store);
    let state = open(dir.path()).log(0).log_state().await.unwrap();
    check_alone(&state, new.replica.store_id, 21, 1);
    assert_eq!(state.committed, state.last_log_id);
}

#[tokio::test]
async fn a_longer_log_of_an_earlier_leader_gives_way_to_the_snapshot() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    append(&store.log(0), run(1, 0..30, 50)).await;
    let snapshot = openraft_adapters::SnapshotMetaOf::<T> { last_log_id: Some(id(7, 20)), ..meta(20) };
    store.snapshots(0).write(snapshot, "state".into()).await.unwrap();
    let new = store.found_new_cluster(BasicNode::new("new:1")).await.unwrap();
    drop(store);
    let state = open(dir.path()).log(0).log_state().await.unwrap();
    check_alone(&state, new.replica.store_id, 21, 7);
    assert_eq!(state.committed, state.last_log_id);
}

#[tokio::test]
async fn a_recovery_that_was_cut_short_keeps_nodes_away_and_ends_with_the_identity_that_it_drew() {
    let dir = tempfile::tempdir().unwrap();
    member_of_three(dir.path()).await;
    let marker = dir.path().join("openraft-store");
    let before = fs::read_to_string(&marker).unwrap();
    let store = SledStore::<T>::open_existing(dir.path()).unwrap();
    let new = store.found_new_cluster(BasicNode::new("new:1")).await.unwrap();
    drop(store);

    // As a crash just before the marker's last change leaves it.
    let (content, _) = before.split_once("checksum: ").unwrap();
    let next = format!(
        "{}next-store: {}\nnext-cluster: {}\n",
        content.replace("state: complete", "state: recovering"),
        new.replica.store_id,
        new.cluster_id.unwrap(),
    );
    fs::write(&marker, format!("{next}checksum: {:08x}\n", crc32fast::hash(next.as_bytes()))).unwrap();

    let refused = SledStore::<T>::open(dir.path(), options()).err().unwrap();
    assert!(matches!(refused, OpenError::Recovering { .. }), "{refused}");
    let store = SledStore::<T>::open_existing(dir.path()).unwrap();
    assert_eq!(store.found_new_cluster(BasicNode::new("new:1")).await.unwrap(), new);
    drop(store);
    let store = open(dir.path());
    assert_eq!(store.identity(), new);
    assert_eq!(
        store.log(0).log_state().await.unwrap().last_log_id.index(),
        Some(30),
        "nothing was added twice"
    );
}

#[tokio::test]
async fn what_never_was_in_a_cluster_is_left_as_it_is() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    append(&store.log(0), run(1, 0..5, 50)).await;
    let before = store.identity();
    let error = store.found_new_cluster(BasicNode::new("new:1")).await.unwrap_err();
    assert!(error.to_string().contains("does not belong to a cluster yet"), "{error}");
    drop(store);
    assert_eq!(open(dir.path()).identity(), before);

    let empty = tempfile::tempdir().unwrap();
    for missing in [empty.path().join("none"), empty.path().to_owned()] {
        let error = SledStore::<T>::open_existing(&missing).err().unwrap();
        assert!(matches!(error, OpenError::Missing { .. }), "{error}");
        assert!(fs::read_dir(empty.path()).unwrap().next().is_none(), "nothing is created");
    }
}
