//! What tools do with the directory of a stopped node: read it, set it aside, and work on it as root.

use std::fs;

use openraft_adapters::engine::{BasicNode, Vote};
use openraft_adapters::{GroupStore, IdentityStore, flushed};
use openraft_storage_sled::{OpenError, SledStore, set_aside};

use crate::support::{T, files, format, meta, open, options, run};
use crate::upgrade::{content, content_of, in_format, write_logs};

#[tokio::test]
async fn a_reader_finds_everything_in_every_format_and_changes_nothing() {
    for number in 3..=7 {
        let dir = tempfile::tempdir().unwrap();
        write_logs(dir.path()).await;
        let expected = content(dir.path()).await;
        in_format(dir.path(), number).await;
        fs::write(dir.path().join("snap.FFFFFFFFFFFFFFF0.generating"), "half").unwrap();
        if number >= 6 {
            fs::write(dir.path().join("snapshots/2-9.part"), "half").unwrap();
        }
        let before = files(dir.path());
        let [store, second] = [(); 2].map(|()| SledStore::<T>::open_read_only(dir.path()).unwrap());
        assert_eq!((content_of(&store).await, store.format()), (expected.clone(), number));
        assert_eq!((store.is_set_back(), store.damage(), store.failure()), (false, Vec::new(), None));
        let refusals = [
            store.put_app("a", b"other").await,
            flushed(|io| store.log(1).save_vote(Vote::new(9, 1).into(), io)).await,
            flushed(|io| store.log(5).append(run(1, 0..1, 1), io)).await,
            store.snapshots(2).write(meta(40), "state".into()).await,
            store.snapshots(2).remove_all().await,
            store.clear(2).await,
        ];
        for refusal in refusals {
            assert!(refusal.unwrap_err().to_string().contains("opened read-only"));
        }
        store.found_new_cluster(BasicNode::new("new:1")).await.unwrap_err();
        drop((store, second));
        assert_eq!(files(dir.path()), before, "format {number}");
        assert_eq!((content(dir.path()).await, format(dir.path())), (expected, "format: 7".to_owned()));
    }
}

#[test]
fn a_reader_and_a_node_keep_each_other_away() {
    let dir = tempfile::tempdir().unwrap();
    let node = open(dir.path());
    assert!(matches!(SledStore::<T>::open_read_only(dir.path()).err(), Some(OpenError::InUse { .. })));
    drop(node);
    let _reader = SledStore::<T>::open_read_only(dir.path()).unwrap();
    assert!(matches!(SledStore::<T>::open(dir.path(), options()).err(), Some(OpenError::InUse { .. })));
}

#[tokio::test]
async fn a_damaged_snapshot_stays_until_a_later_one_is_there() {
    let dir = tempfile::tempdir().unwrap();
    open(dir.path()).snapshots(1).write(meta(5), "state".into()).await.unwrap();
    let damaged = ["1-2", "2-1"].map(|name| dir.path().join("snapshots").join(name));
    damaged.iter().for_each(|path| fs::write(path, "no snapshot").unwrap());
    for opener in [SledStore::<T>::open_read_only, SledStore::<T>::open_existing] {
        let store = opener(dir.path()).unwrap();
        assert_eq!([1, 2, 3].map(|group| store.snapshots(group).is_lost()), [false, true, false]);
        assert_eq!((store.damage().len(), store.snapshot_groups()), (2, vec![1]));
        assert!(damaged.iter().all(|path| path.exists()));
    }
    let snapshots = open(dir.path()).snapshots(2);
    snapshots.write(meta(5), "state".into()).await.unwrap();
    assert!(!snapshots.is_lost());
    drop(snapshots);
    drop(open(dir.path()));
    assert_eq!(damaged.map(|path| path.exists()), [true, false]);
}

#[tokio::test]
async fn a_store_that_is_set_aside_is_whole_and_makes_room_for_a_new_one() {
    let dir = tempfile::tempdir().unwrap();
    write_logs(dir.path()).await;
    let before = content(dir.path()).await;
    fs::write(dir.path().join("ledger"), "of the application").unwrap();
    let store = open(dir.path());
    assert!(matches!(set_aside(dir.path()), Err(OpenError::InUse { .. })));
    let old = store.identity();
    drop(store);

    let first = set_aside(dir.path()).unwrap();
    assert!(matches!(set_aside(dir.path()), Err(OpenError::Missing { .. })));
    assert!(matches!(SledStore::<T>::open_existing(dir.path()).err(), Some(OpenError::Missing { .. })));
    let store = open(dir.path());
    assert!(store.identity() != old && store.groups().unwrap().is_empty());
    drop(store);

    // This one does not open any more.
    fs::remove_file(dir.path().join("openraft-store")).unwrap();
    assert!(matches!(SledStore::<T>::open(dir.path(), options()).err(), Some(OpenError::Foreign { .. })));
    assert!(set_aside(dir.path()).unwrap().join("db").exists());
    let mut names: Vec<_> =
        fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    names.sort();
    assert_eq!(names, ["ledger", "lock", "set-aside-1", "set-aside-2"]);
    assert_eq!(content(&first).await, before);

    fs::create_dir(dir.path().join("unfinished-restore")).unwrap();
    let refused = SledStore::<T>::open(dir.path(), options()).err().unwrap().to_string();
    assert!(refused.contains("run the same restore again"), "{refused}");
}

#[test]
fn what_never_was_a_store_is_not_set_aside() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("db"), "of another program").unwrap();
    let before = files(dir.path());
    for dir in [dir.path(), &dir.path().join("none")] {
        assert!(matches!(set_aside(dir), Err(OpenError::Missing { .. })));
    }
    assert_eq!(files(dir.path()), before);
}

#[cfg(unix)]
#[tokio::test]
#[ignore = "needs root"]
async fn what_root_writes_belongs_to_the_owner_of_the_store() {
    use std::os::unix::fs::{MetadataExt, chown};
    const USER: u32 = 4711;
    // The directory may be root's, as the top of a volume is.
    for owner_of_dir in [USER, 0] {
        let dir = tempfile::tempdir().unwrap();
        open(dir.path()).snapshots(0).write(meta(5), "state".into()).await.unwrap();
        files(dir.path()).keys().for_each(|path| chown(path, Some(USER), Some(USER)).unwrap());
        chown(dir.path(), Some(owner_of_dir), None).unwrap();
        fs::remove_file(dir.path().join("lock")).unwrap();
        let ledger = dir.path().join("ledger");
        fs::write(&ledger, "of the application").unwrap();
        let check = || {
            for path in files(dir.path()).into_keys().filter(|path| path != dir.path()) {
                let (found, owner) = (fs::metadata(&path).unwrap(), if path == ledger { 0 } else { USER });
                assert_eq!((found.uid(), found.gid()), (owner, owner), "{}", path.display());
            }
        };
        SledStore::<T>::go_back(dir.path()).await.unwrap();
        check();
        let store = SledStore::<T>::open_existing(dir.path()).unwrap();
        store.found_new_cluster(BasicNode::new("new:1")).await.unwrap();
        store.snapshots(0).write(meta(6), "state".into()).await.unwrap();
        drop(store);
        drop(SledStore::<T>::open_read_only(dir.path()).unwrap());
        check();
    }
}
