//! A database that is behind the rest of its directory, and other parts that are gone.

use std::fs;
use std::path::Path;

use openraft_adapters::engine::{BasicNode, ClusterId, ClusterVersion, Membership, SavedVote, StoreId, Vote};
use openraft_adapters::{
    Entry, EntryPayload, EntryRange, GroupRecord, GroupStage, GroupStore, IdentityStore, flushed,
};
use openraft_storage_sled::{GoBackError, OpenError, SledStore};
use openraft_test_support::files::copy_dir;
use tempfile::TempDir;

use crate::support::{T, append, files, format, id, meta, open, options, raw};

/// Gives `group` a log in which this node has the store `store_id`.
async fn begin(store: &SledStore<T>, group: u64, store_id: StoreId) {
    let members = Membership::new_initial([(1, store_id, BasicNode::new("a:1"))]);
    let stated = EntryPayload::Membership(Box::new(members.with_version(ClusterVersion::SESSIONS)));
    append(&store.log(group), EntryRange::from_entries(vec![Entry::new(id(0, 0), stated)])).await;
}

async fn lead(store: &SledStore<T>, group: u64) {
    let store_id = StoreId(group.into());
    let record = GroupRecord { store_id, group_id: Some(ClusterId(8)), stage: GroupStage::Led };
    store.record(group, Some(record)).await.unwrap();
    begin(store, group, store_id).await;
}

/// A node that has created the group 7, left it, and created the group 8. The second directory is a copy from
/// before it left.
pub(crate) async fn history() -> (TempDir, TempDir) {
    let (dir, older) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let store = open(dir.path());
    store.record_cluster(ClusterId(4)).await.unwrap();
    begin(&store, 0, store.identity().replica.store_id).await;
    lead(&store, 7).await;
    fs::copy(dir.path().join("db"), older.path().join("db")).unwrap();
    fs::copy(dir.path().join("db-evidence"), older.path().join("db-evidence")).unwrap();
    store.clear(7).await.unwrap();
    store.record(7, None).await.unwrap();
    lead(&store, 8).await;
    (dir, older)
}

fn put_back(older: &TempDir, dir: &TempDir) {
    fs::copy(older.path().join("db"), dir.path().join("db")).unwrap();
}

/// A reader and a node find the loss, and the node remembers it.
async fn check_set_back(dir: &Path, words: &str) {
    let before = files(dir);
    let reader = SledStore::<T>::open_read_only(dir).unwrap();
    assert!(reader.is_set_back() && reader.damage()[0].contains(words), "{:?}", reader.damage());
    drop(reader);
    assert_eq!(files(dir), before);
    assert!(open(dir).damage()[0].contains(words));
    let store = open(dir);
    store.put_app("a", b"later").await.unwrap();
    drop(store);
    let store = open(dir);
    assert!(store.is_set_back() && store.log(7).is_set_back());
    assert!(store.log(0).log_state().await.unwrap().vote.is_set_back());
}

#[tokio::test]
async fn no_changed_bit_and_no_cut_of_db_loses_a_record_unnoticed() {
    let (whole, _) = history().await;
    let db = fs::read(whole.path().join("db")).unwrap();
    let len = db.iter().rposition(|byte| *byte != 0).unwrap() + 1;
    let (mut set_back, mut refused) = (0, 0);
    for at in (0..len).step_by(len / 40) {
        let mut changed = db.clone();
        changed[at] ^= 1 << (at % 8);
        for bytes in [&changed[..], &db[..at]] {
            let dir = tempfile::tempdir().unwrap();
            copy_dir(whole.path(), dir.path());
            fs::write(dir.path().join("db"), bytes).unwrap();
            match SledStore::<T>::open(dir.path(), options()) {
                Ok(store) if store.is_set_back() => set_back += 1,
                Ok(store) => {
                    let found =
                        (Vec::from_iter(store.records().unwrap().into_keys()), store.identity().cluster_id);
                    assert_eq!(found, (vec![8], Some(ClusterId(4))), "byte {at} of {}", bytes.len());
                }
                Err(error) => {
                    assert!(error.to_string().contains("move the directory aside"), "byte {at}: {error}");
                    let store = SledStore::<T>::open_existing(dir.path()).unwrap();
                    store.found_new_cluster(BasicNode::new("new:1")).await.unwrap();
                    assert_eq!(Vec::from_iter(store.records().unwrap().into_keys()), [8], "byte {at}");
                    refused += 1;
                }
            }
        }
    }
    assert!(set_back > 20 && refused > 0, "{set_back} were set back, {refused} refused");
}

#[tokio::test]
async fn an_older_copy_of_db_sets_the_store_back() {
    let (dir, older) = history().await;
    put_back(&older, &dir);
    check_set_back(dir.path(), "db contains only 3 of its 5 writes").await;
}

#[tokio::test]
async fn an_older_copy_of_db_with_its_evidence_is_shown_by_a_log_without_a_record() {
    let (dir, older) = history().await;
    copy_dir(older.path(), dir.path());
    check_set_back(dir.path(), "group 8 has a log").await;
}

#[tokio::test]
async fn a_value_that_is_lost_before_later_ones_sets_the_store_back() {
    let (dir, _) = history().await;
    let db = raw(dir.path());
    let key = db.scan_prefix([0x04]).keys().next().unwrap().unwrap();
    db.remove(key).unwrap();
    db.flush().unwrap();
    drop(db);
    check_set_back(dir.path(), "does not contain the values").await;
}

#[tokio::test]
async fn a_store_without_its_evidence_or_its_log_is_set_back() {
    let (dir, _) = history().await;
    fs::remove_file(dir.path().join("db-evidence")).unwrap();
    check_set_back(dir.path(), "db-evidence is corrupt or missing").await;
    let (dir, _) = history().await;
    fs::remove_dir_all(dir.path().join("log")).unwrap();
    check_set_back(dir.path(), "log is empty or missing").await;
    let (dir, _) = history().await;
    for name in ["log/evidence-0", "log/evidence-1"] {
        fs::remove_file(dir.path().join(name)).unwrap();
    }
    assert!(open(dir.path()).is_set_back());
}

#[tokio::test]
async fn a_db_that_is_empty_or_gone_is_refused_and_nothing_is_put_in_its_place() {
    let (dir, _) = history().await;
    let db = dir.path().join("db");
    fs::write(&db, "").unwrap();
    for left in [Some(0), None] {
        let error = SledStore::<T>::open(dir.path(), options()).err().unwrap();
        assert!(matches!(error, OpenError::Damaged { .. }) && error.to_string().contains("aside"), "{error}");
        assert_eq!(fs::metadata(&db).ok().map(|file| file.len()), left);
        let _ = fs::remove_file(&db);
    }
}

#[tokio::test]
async fn at_the_upgrade_a_log_without_its_record_shows_a_db_that_is_behind() {
    let (dir, older) = history().await;
    let sound = tempfile::tempdir().unwrap();
    copy_dir(dir.path(), sound.path());
    // A program that keeps no records uses the directory's store id in all its groups.
    let store = open(sound.path());
    begin(&store, 9, store.identity().replica.store_id).await;
    drop(store);
    SledStore::<T>::go_back(sound.path()).await.unwrap();
    assert!(!open(sound.path()).is_set_back());

    SledStore::<T>::go_back(sound.path()).await.unwrap();
    fs::copy(sound.path().join("openraft-store"), dir.path().join("openraft-store")).unwrap();
    put_back(&older, &dir);
    assert_eq!(format(dir.path()), "format: 6");
    check_set_back(dir.path(), "group 8 has a log").await;
}

#[tokio::test]
async fn a_recovery_keeps_the_groups_that_have_a_log_whatever_the_records_say_and_clears_all_marks() {
    let (dir, older) = history().await;
    put_back(&older, &dir);
    let store = SledStore::<T>::open_existing(dir.path()).unwrap();
    assert_eq!(Vec::from_iter(store.records().unwrap().into_keys()), [7]);
    assert!(GroupStore::is_set_back(&*store) && store.logged_groups().unwrap() == [0, 8]);
    flushed(|io| store.log(8).save_vote(SavedVote::contradicted(Vote::new(3, 2)), io)).await.unwrap();
    flushed(|io| store.log(9).save_vote(SavedVote::set_back(Vote::new(3, 2)), io)).await.unwrap();
    let new = store.found_new_cluster(BasicNode::new("new:1")).await.unwrap();
    drop(store);

    let store = open(dir.path());
    assert!(!store.is_set_back() && !store.has_lost_votes(), "{:?}", store.damage());
    let records =
        Vec::from_iter(store.records().unwrap().into_iter().map(|(group, of)| (group, of.store_id)));
    assert_eq!(records, [(8, new.replica.store_id)]);
    for group in [0, 8, 9] {
        let vote = store.log(group).log_state().await.unwrap().vote;
        assert!(!vote.is_set_back() && !vote.is_contradicted(), "group {group}: {vote:?}");
    }
}

#[tokio::test]
async fn a_recovery_does_not_bring_back_a_replica_whose_removal_was_cut_short() {
    for stage in [GroupStage::Removed, GroupStage::Destroyed { untold: Vec::new() }] {
        let (dir, _) = history().await;
        let store = open(dir.path());
        let ended = GroupRecord { stage, ..store.records().unwrap()[&8].clone() };
        store.record(8, Some(ended.clone())).await.unwrap();
        store.found_new_cluster(BasicNode::new("new:1")).await.unwrap();
        assert_eq!(store.records().unwrap(), [(8, ended)].into());
    }
}

#[tokio::test]
async fn a_store_that_has_lost_its_log_is_recovered_from_its_snapshot() {
    let dir = tempfile::tempdir().unwrap();
    open(dir.path()).snapshots(0).write(meta(5), "state".into()).await.unwrap();
    fs::remove_dir_all(dir.path().join("log")).unwrap();
    let store = SledStore::<T>::open_existing(dir.path()).unwrap();
    store.found_new_cluster(BasicNode::new("new:1")).await.unwrap();
    drop(store);
    let store = open(dir.path());
    let state = store.log(0).log_state().await.unwrap();
    let term = state.vote.vote.term;
    assert!(term >= openraft_adapters::LEAST_TERM_AFTER_CUT, "{term}");
    assert_eq!(
        (store.is_set_back(), state.purged, state.last_log_id),
        (false, Some(id(1, 5)), Some(id(term, 6)))
    );
}

#[tokio::test]
async fn a_store_that_is_set_back_or_contradicted_cannot_go_back() {
    let (dir, older) = history().await;
    put_back(&older, &dir);
    let refused = SledStore::<T>::go_back(dir.path()).await.unwrap_err();
    assert!(matches!(refused, GoBackError::SetBack), "{refused}");
    assert_eq!(format(dir.path()), "format: 7");

    let (dir, _) = history().await;
    let log = open(dir.path()).log(8);
    flushed(|io| log.save_vote(SavedVote::contradicted(Vote::new(3, 2)), io)).await.unwrap();
    drop(log);
    let refused = SledStore::<T>::go_back(dir.path()).await.unwrap_err();
    assert!(matches!(refused, GoBackError::Contradicted { group: 8 }), "{refused}");
    assert_eq!(format(dir.path()), "format: 7");
}
