//! Directories whose logs and snapshots are in sled, as release 0.1.0 keeps them: the upgrade, the way back,
//! and what a crash leaves of both.

use std::path::Path;
use std::time::Duration;

use openraft_adapters::engine::{
    BasicNode, ClusterVersion, LogId, Membership, SavedVote, StoreId, StoredMembership, Vote,
};
use openraft_adapters::{Entry, EntryPayload, EntryRange, IdentityStore, flushed};
use openraft_log_store::LogStore;
use openraft_storage_sled::{GoBackError, OpenError, Release, SledStore};
use openraft_test_support::files::copy_dir;

use crate::support::{T, append, format, id, meta, normal, open, options, raw, run, state_format};

const HEAD: u8 = 0x10;
const RECORD: u8 = 0x20;
const CURRENT: u8 = 0x13;
const MANIFEST: u8 = 0x30;
const CHUNK: u8 = 0x31;

async fn go_back(dir: &Path) {
    SledStore::<T>::go_back(dir).await.unwrap();
}

fn stated(term: u64, index: u64, version: ClusterVersion) -> EntryRange<T> {
    let members = Membership::new_initial([(1, StoreId(index.into()), BasicNode::new("a:1"))]);
    let stated = EntryPayload::Membership(Box::new(members.with_version(version)));
    EntryRange::from_entries(vec![Entry::new(id(term, index), stated)])
}

/// Logs of every shape: with memberships and leaders, purged, emptied by a purge, and with a vote alone.
pub(crate) async fn write_logs(dir: &Path) {
    let store = open(dir);
    store.put_app("a", b"note").await.unwrap();
    store.snapshots(2).write(meta(30), vec![7; 100_000].into()).await.unwrap();
    let log = store.log(1);
    append(&log, stated(1, 0, ClusterVersion::FIRST)).await;
    append(&log, run(1, 1..100, 700)).await;
    append(&log, stated(2, 100, ClusterVersion::FIRST)).await;
    append(&log, EntryRange::from_entries(vec![normal(2, 101, 300_000), normal(2, 102, 9_000)])).await;
    append(&log, run(3, 103..120, 0)).await;
    let log = store.log(2);
    append(&log, run(1, 0..50, 900)).await;
    log.save_committed(id(1, 44));
    flushed(|io| log.purge(id(1, 30), io)).await.unwrap();
    let log = store.log(3);
    append(&log, run(1, 0..5, 10)).await;
    flushed(|io| log.purge(LogId::new(4, 2, 70), io)).await.unwrap();
    let vote = SavedVote { vote: Vote::new_committed(9, 3), promise_cap: Duration::from_millis(1500) };
    flushed(|io| store.log(u64::MAX).save_vote(vote, io)).await.unwrap();
}

/// All that the logs hold, in words.
pub(crate) async fn content(dir: &Path) -> Vec<String> {
    content_of(&open(dir)).await
}

pub(crate) async fn content_of(store: &SledStore<T>) -> Vec<String> {
    assert!(!store.is_set_back(), "{:?}", store.damage());
    let mut said = vec![format!("{:?} {:?}", store.identity(), store.get_app("a").unwrap())];
    for group in store.groups().unwrap() {
        let log = store.log(group);
        let state = log.log_state().await.unwrap();
        let first = state.purged.map_or(0, |purged| purged.index + 1);
        let end = state.last_log_id.map_or(0, |last| last.index + 1);
        let entries = log.reader().read(first..end, u64::MAX).await.unwrap();
        let entries: Vec<_> = entries.iter().map(|entry| format!("{entry:?}")).collect();
        said.push(format!("group {group}: {state:?} {entries:?}"));
        if let Some(snapshot) = store.snapshots(group).current() {
            let content = snapshot.source.read_at(0, usize::MAX).await.unwrap();
            said.push(format!("its snapshot: {:?} {:x}", snapshot.meta, crc32fast::hash(&content)));
        }
    }
    said
}

/// Gives a directory of this release an earlier format. Versions between the releases had the formats 4
/// and 5.
pub(crate) async fn in_format(dir: &Path, number: u32) {
    if number == 7 {
        return;
    }
    let kept = tempfile::tempdir().unwrap();
    copy_dir(dir, kept.path());
    LogStore::<T>::remove_evidence(&kept.path().join("log")).unwrap();
    go_back(dir).await;
    for (name, since) in [("log", 5), ("snapshots", 6)] {
        if number >= since {
            copy_dir(&kept.path().join(name), &dir.join(name));
        }
    }
    state_format(dir, number);
}

#[tokio::test]
async fn the_way_back_and_the_upgrade_keep_everything() {
    let dir = tempfile::tempdir().unwrap();
    write_logs(dir.path()).await;
    let before = content(dir.path()).await;
    assert_eq!(before.len(), 6, "the identity, four groups and a snapshot");
    for _ in 0..2 {
        go_back(dir.path()).await;
        assert_eq!(format(dir.path()), "format: 3");
        assert_eq!(Release::oldest_for(dir.path()).unwrap(), Some(Release::V0_1));
        for moved in ["log", "snapshots", "db-evidence"] {
            assert!(!dir.path().join(moved).exists(), "{moved} is removed");
        }
        assert_eq!(raw(dir.path()).scan_prefix([HEAD]).count(), 4);
        assert_eq!(content(dir.path()).await, before);
        assert_eq!(format(dir.path()), "format: 7");
    }
    go_back(dir.path()).await;
    go_back(dir.path()).await;
    assert_eq!(content(dir.path()).await, before, "a second time changes nothing");
}

#[tokio::test]
async fn after_the_upgrade_logs_and_snapshots_vanish_from_sled() {
    let dir = tempfile::tempdir().unwrap();
    write_logs(dir.path()).await;
    go_back(dir.path()).await;
    let left = |dir: &Path| {
        let db = raw(dir);
        [HEAD, 0x11, 0x12, RECORD, CURRENT, MANIFEST, CHUNK]
            .map(|kind| db.scan_prefix([kind]).count())
            .iter()
            .sum::<usize>()
    };
    assert!(left(dir.path()) > 10);
    // A store that is closed at once does not finish this. The next one goes on.
    while left(dir.path()) > 0 {
        let store = open(dir.path());
        store.put_app("b", b"another").await.unwrap();
    }
}

#[tokio::test]
async fn segments_beside_a_marker_of_an_earlier_format_are_never_continued() {
    let dir = tempfile::tempdir().unwrap();
    write_logs(dir.path()).await;
    // Such segments are left by an upgrade that was cut short. Then release 0.1.0 wrote to sled.
    let old = tempfile::tempdir().unwrap();
    copy_dir(&dir.path().join("log"), &old.path().join("log"));
    append(&open(dir.path()).log(2), run(5, 50..60, 10)).await;
    let newer = content(dir.path()).await;
    go_back(dir.path()).await;
    copy_dir(&old.path().join("log"), &dir.path().join("log"));
    assert_eq!(content(dir.path()).await, newer);
}

#[tokio::test]
async fn once_the_marker_is_replaced_what_is_left_in_sled_does_not_count() {
    let dir = tempfile::tempdir().unwrap();
    write_logs(dir.path()).await;
    go_back(dir.path()).await;
    let old = tempfile::tempdir().unwrap();
    copy_dir(dir.path(), old.path());
    append(&open(dir.path()).log(2), run(5, 50..60, 10)).await;
    let newer = content(dir.path()).await;
    // As if an upgrade to format 6 had been cut short before it removed anything.
    let [from, to] = [dir.path(), old.path()];
    state_format(to, 6);
    copy_dir(&from.join("log"), &to.join("log"));
    copy_dir(&from.join("snapshots"), &to.join("snapshots"));
    go_back(old.path()).await;
    assert_eq!(content(old.path()).await, newer);
}

#[tokio::test]
async fn what_a_crash_of_release_0_1_0_left_beside_a_log_is_not_part_of_it() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    append(&store.log(1), run(1, 0..10, 20)).await;
    append(&store.log(2), run(1, 0..400, 200)).await;
    drop(store);
    go_back(dir.path()).await;
    let heads: Vec<_> = raw(dir.path()).scan_prefix([HEAD]).map(Result::unwrap).collect();
    // An append, a truncation and a purge that were cut short leave records that the head does not count.
    let store = open(dir.path());
    append(&store.log(1), run(2, 10..400, 200)).await;
    flushed(|io| store.log(2).purge(id(1, 399), io)).await.unwrap();
    drop(store);
    go_back(dir.path()).await;
    let db = raw(dir.path());
    let (key, value) = &heads[0];
    db.insert(key, value).unwrap();
    db.flush().unwrap();
    drop(db);
    let store = open(dir.path());
    let state = store.log(1).log_state().await.unwrap();
    assert_eq!((state.last_log_id, state.leader_starts), (Some(id(1, 9)), vec![id(1, 0)]));
    append(&store.log(1), run(3, 10..12, 20)).await;
}

#[tokio::test]
async fn a_damaged_log_in_sled_is_reported_and_stays_as_it_is() {
    let whole = tempfile::tempdir().unwrap();
    let log = open(whole.path()).log(9);
    append(&log, run(1, 0..300, 200)).await;
    drop(log);
    go_back(whole.path()).await;
    for (kind, removed, words) in [
        (RECORD, false, "checksum"),
        (RECORD, true, "is missing"),
        (HEAD, false, "checksum"),
        (HEAD, true, "it is missing"),
    ] {
        let dir = tempfile::tempdir().unwrap();
        copy_dir(whole.path(), dir.path());
        let db = raw(dir.path());
        let (key, value) = db.scan_prefix([kind]).last().unwrap().unwrap();
        if removed {
            db.remove(key).unwrap();
        } else {
            let mut value = value.to_vec();
            *value.last_mut().unwrap() ^= 4;
            db.insert(key, value).unwrap();
        }
        db.flush().unwrap();
        drop(db);
        let error = SledStore::<T>::open(dir.path(), options()).err().unwrap();
        let said = error.to_string();
        assert!(matches!(error, OpenError::Damaged { .. }), "{said}");
        assert!(said.contains("group 9") && said.contains(words), "{words:?}: {said}");
        assert_eq!(format(dir.path()), "format: 3");
        assert!(raw(dir.path()).scan_prefix([RECORD]).count() > 5, "nothing is removed");
    }
}

#[tokio::test]
async fn after_the_version_was_raised_the_way_back_leads_to_release_0_2_0() {
    let in_log = tempfile::tempdir().unwrap();
    append(&open(in_log.path()).log(1), stated(1, 0, ClusterVersion::STATED)).await;
    let in_snapshot = tempfile::tempdir().unwrap();
    let store = open(in_snapshot.path());
    let members = Membership::new_initial([(1, StoreId(1), BasicNode::new("a:1"))]);
    let mut received = meta(10);
    received.membership = StoredMembership::new(id(1, 3), members.with_version(ClusterVersion::STATED));
    store.snapshots(1).write(received, "new".into()).await.unwrap();
    flushed(|io| store.log(1).purge(id(1, 10), io)).await.unwrap();
    drop(store);
    for dir in [in_log, in_snapshot] {
        let before = content(dir.path()).await;
        assert_eq!(Release::oldest_for(dir.path()).unwrap(), None);
        for _ in 0..2 {
            go_back(dir.path()).await;
            assert_eq!(format(dir.path()), "format: 6");
            assert_eq!(Release::oldest_for(dir.path()).unwrap(), Some(Release::V0_2));
            assert!(!["db-evidence", "log/evidence-0"].iter().any(|name| dir.path().join(name).exists()));
        }
        assert_eq!(content(dir.path()).await, before);
    }
}

#[tokio::test]
async fn from_a_version_that_release_0_2_0_does_not_know_there_is_no_way_back() {
    let dir = tempfile::tempdir().unwrap();
    append(&open(dir.path()).log(1), stated(1, 0, ClusterVersion(7))).await;
    let refused = SledStore::<T>::go_back(dir.path()).await.unwrap_err();
    assert!(matches!(refused, GoBackError::Raised { version: ClusterVersion(7) }), "{refused}");
    assert_eq!(format(dir.path()), "format: 7");
}

/// Flips a bit in the middle of the `n`th value of this `kind` in sled.
fn flip(dir: &Path, kind: u8, n: usize) {
    let db = raw(dir);
    let (key, value) = db.scan_prefix([kind]).nth(n).expect("there are so many").unwrap();
    let mut value = value.to_vec();
    let middle = value.len() / 2;
    value[middle] ^= 4;
    db.insert(key, value).unwrap();
    db.flush().unwrap();
}

#[tokio::test]
async fn a_directory_with_segments_and_with_snapshots_in_sled_is_upgraded() {
    let dir = tempfile::tempdir().unwrap();
    write_logs(dir.path()).await;
    let before = content(dir.path()).await;
    in_format(dir.path(), 5).await;
    assert_eq!(content(dir.path()).await, before);
    assert_eq!(format(dir.path()), "format: 7");
}

#[tokio::test]
async fn what_is_damaged_of_a_snapshot_in_sled_stays_damaged_and_the_rest_is_moved() {
    let dir = tempfile::tempdir().unwrap();
    let whole: Vec<u8> = (0..400_000u32).map(|n| (n / 1000) as u8).collect();
    for group in [1, 2, 3] {
        open(dir.path()).snapshots(group).write(meta(5), whole.clone().into()).await.unwrap();
    }
    go_back(dir.path()).await;
    flip(dir.path(), CHUNK, 20);
    flip(dir.path(), MANIFEST, 2);
    for _ in 0..2 {
        let store = open(dir.path());
        let damaged = store.snapshots(1).current().unwrap().source;
        let readable =
            async |at: u64| damaged.read_at(at, 1).await.is_ok_and(|read| read[0] == whole[at as usize]);
        let mut lost = 0;
        for at in (0..400_000).step_by(65_536) {
            lost += u32::from(!readable(at).await);
        }
        assert!((1..=2).contains(&lost), "{lost} chunks are damaged");
        assert_eq!(store.snapshots(2).current().unwrap().source.read_at(0, 400_000).await.unwrap(), whole);
        assert!(store.snapshots(3).is_lost());
    }
}
