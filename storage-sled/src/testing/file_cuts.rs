//! Power failures at every step of what this crate writes itself, and a disk that fails once.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::FutureExt;
use openraft_adapters::engine::{LogId, SnapshotMeta};
use openraft_adapters::{IdentityStore, SnapshotMetaOf};
use rustix::io::Errno;
use tempfile::tempdir;

use super::test_disk::{Step, TestDisk, after_each_cut, copy};
use crate::db::high_water_mark;
use crate::directory::disk::{Disk, System};
use crate::directory::marker::{HIGH_WATER_MARKS, Marker, SNAPSHOT_FILES};
use crate::directory::{aside, files, names};
use crate::opening::SledOptions;
use crate::snapshot::{self, dir as snapshot_dir};
use crate::store::SledStore;

openraft_adapters::declare_raft_types!(T: D = Vec<u8>);

fn open_on(disk: Arc<dyn Disk>, dir: &Path) -> Arc<SledStore<T>> {
    let options = SledOptions { segment_size_bytes: 1 << 20, ..SledOptions::new(1, "cuts") };
    SledStore::open_on(disk, dir, options).unwrap()
}

fn open(dir: &Path) -> Arc<SledStore<T>> {
    open_on(Arc::new(System), dir)
}

fn meta(last: u8) -> SnapshotMetaOf<T> {
    let last_log_id = Some(LogId::new(1, 1, last.into()));
    SnapshotMeta { last_log_id, membership: Default::default(), snapshot_id: last.to_string() }
}

/// The byte of which the current snapshot of group 1 consists; 0 if there is none.
fn snapshot_in(dir: &Path) -> u8 {
    let disk: Arc<dyn Disk> = Arc::new(System);
    let snapshots = snapshot_dir::load::<T>(&disk, dir).unwrap();
    assert_eq!(snapshots.corruption, [""; 0]);
    let Some(found) = snapshots.found.get(&1) else { return 0 };
    let snapshot = found.current.as_ref().unwrap();
    let (file, len) = (snapshot.open().unwrap(), snapshot.manifest.len);
    let read = |bytes: &mut [u8], at| file.read_at(bytes, at);
    let content = snapshot::file::content(len, 0, len, &read).unwrap();
    assert_eq!(snapshot.manifest.meta, meta(content[0]));
    content[0]
}

/// Without a runtime, the store does all its work on the caller's thread, so the steps have one order.
#[test]
fn a_snapshot_is_the_old_or_the_new_one_after_a_power_cut_and_the_new_one_once_its_call_has_returned() {
    let (dir, before) = (tempdir().unwrap(), tempdir().unwrap());
    let disk = TestDisk::new(dir.path());
    let store = open_on(disk.clone(), dir.path());
    let snapshots = store.snapshots(1);
    // How many steps there were when each snapshot had become the current one.
    let mut returned = vec![(disk.steps().len(), 0)];
    let calls = async {
        snapshots.write(meta(1), vec![1; 1_000].into()).await.unwrap();
        returned.push((disk.steps().len(), 1));
        let mut sink = snapshots.sink(&meta(2));
        sink.write_at(0, vec![2; 300_000].into()).await.unwrap();
        sink.finish().await.unwrap();
        snapshots.install(&meta(2)).await.unwrap();
        returned.push((disk.steps().len(), 2));
        snapshots.remove_all().await.unwrap();
        returned.push((disk.steps().len(), 0));
    };
    calls.now_or_never().unwrap();
    let steps = disk.steps();
    for pair in returned.windows(2) {
        let [(begun, old), (ended, new)] = [pair[0], pair[1]];
        for cut in begun..=ended {
            after_each_cut(before.path(), &steps[..cut], |dir| {
                let found = snapshot_in(dir);
                // While the snapshots of a group are removed, the one before may show again.
                let may_show = cut < ended && (found == old || (new == 0 && found == 1));
                assert!(found == new || may_show, "snapshot {found} after {cut} of {ended} steps");
            });
        }
    }
}

#[test]
fn the_marker_is_the_old_or_the_new_one_after_a_power_cut_and_the_new_one_once_it_is_written() {
    let (dir, before) = (tempdir().unwrap(), tempdir().unwrap());
    let old = Marker::sample(1 << 20);
    let new = Marker { format: HIGH_WATER_MARKS, ..old.clone() };
    old.write(&System, dir.path()).unwrap();
    copy(dir.path(), before.path());
    let disk = TestDisk::new(dir.path());
    new.write(&*disk, dir.path()).unwrap();
    let steps = disk.steps();
    for cut in 0..=steps.len() {
        after_each_cut(before.path(), &steps[..cut], |dir| {
            let found = Marker::read(dir).unwrap().unwrap();
            assert!(found == new || (found == old && cut < steps.len()), "{found:?} after {cut} steps");
        });
    }
}

#[tokio::test]
async fn a_power_cut_anywhere_in_the_upgrade_from_format_6_sets_no_store_back() {
    let (dir, before) = (tempdir().unwrap(), tempdir().unwrap());
    let store = open(dir.path());
    store.put_app("a", b"note").await.unwrap();
    store.handle.shared.change_marker(|marker| marker.format = SNAPSHOT_FILES).unwrap();
    drop(store);
    high_water_mark::remove(&System, dir.path()).unwrap();
    let marker = fs::read(dir.path().join(names::MARKER)).unwrap();
    let disk = TestDisk::new(dir.path());
    assert_eq!(open_on(disk.clone(), dir.path()).format(), HIGH_WATER_MARKS);
    // sled's files and the log as the upgrade has left them: it syncs both before its first own write.
    copy(dir.path(), before.path());
    high_water_mark::remove(&System, before.path()).unwrap();
    fs::write(before.path().join(names::MARKER), marker).unwrap();
    let steps = disk.steps();
    let first = steps.iter().position(|step| matches!(step, Step::Create(_))).unwrap();
    let db = steps.iter().position(|step| *step == Step::Open(names::DB.into())).unwrap();
    assert_eq!(steps[first - 1], Step::Sync { file: db });
    for cut in first..=steps.len() {
        after_each_cut(before.path(), &steps[..cut], |dir| {
            let store = open(dir);
            let found = (store.is_set_back(), store.format(), store.get_app("a").unwrap());
            assert_eq!(found, (false, HIGH_WATER_MARKS, Some(b"note".to_vec())), "after {cut} steps");
        });
    }
}

#[tokio::test]
async fn the_evidence_is_written_after_the_barrier_and_is_durable_before_the_completion() {
    let (dir, before) = (tempdir().unwrap(), tempdir().unwrap());
    drop(open(dir.path()));
    copy(dir.path(), before.path());
    let batches = |dir: &Path| high_water_mark::read(dir).unwrap().unwrap().batches;
    let disk = TestDisk::new(dir.path());
    let store = open_on(disk.clone(), dir.path());
    let opened = disk.steps();
    let db = opened.iter().position(|step| *step == Step::Open(names::DB.into())).unwrap();
    assert!(opened.contains(&Step::Sync { file: db }), "an opening makes durable what it has found");
    for old in (batches(dir.path())..).take(3) {
        let begun = disk.steps().len();
        store.put_app("a", &old.to_le_bytes()).await.unwrap();
        let steps = disk.steps();
        assert_eq!(steps[begun], Step::Sync { file: db });
        for cut in begun..=steps.len() {
            after_each_cut(before.path(), &steps[..cut], |dir| {
                let found = batches(dir);
                assert!(found == old + 1 || (found == old && cut < steps.len()), "{found} after {cut} steps");
            });
        }
    }
}

#[test]
fn after_a_power_cut_a_store_is_in_its_place_or_set_aside_whole() {
    let (dir, before) = (tempdir().unwrap(), tempdir().unwrap());
    let old = open(dir.path()).identity();
    copy(dir.path(), before.path());
    let names = |dir: &Path| -> Vec<PathBuf> {
        files::list_store(dir)
            .unwrap()
            .iter()
            .map(|path| path.strip_prefix(dir).unwrap().to_owned())
            .collect()
    };
    let disk = TestDisk::new(dir.path());
    aside::set_aside_on(&*disk, dir.path()).unwrap();
    let steps = disk.steps();
    // The subsets of the cuts before the middle one are among its own.
    let middle = steps.iter().rposition(|step| *step == Step::SyncDir("set-aside-1.part".into())).unwrap();
    for cut in (1..=4).chain(middle..=steps.len()) {
        after_each_cut(before.path(), &steps[..cut], |dir| {
            let finished = aside::finish(&System, dir).unwrap();
            assert!(finished.is_none() || cut < steps.len(), "it is durable when it returns");
            assert_eq!((names(dir), names(&dir.join("set-aside-1"))), (Vec::new(), names(before.path())));
        });
    }
    for finish_by_opening in [false, true] {
        // The marker is moved, and sled's files are not.
        after_each_cut(before.path(), &steps[..4], |dir| {
            if !finish_by_opening {
                assert_eq!(crate::set_aside(dir).unwrap(), dir.join("set-aside-1"));
            }
            assert_ne!(open(dir).identity(), old);
            assert_eq!(open(&dir.join("set-aside-1")).identity(), old);
        });
    }
}

#[tokio::test]
async fn after_a_disk_has_failed_once_no_write_is_acknowledged_any_more() {
    // The barrier, the write of the evidence, and its sync.
    for calls in 0..3 {
        let dir = tempdir().unwrap();
        let disk = TestDisk::new(dir.path());
        let store = open_on(disk.clone(), dir.path());
        disk.fail_once(calls, Errno::IO);
        let first = store.put_app("a", b"1").await.unwrap_err();
        let steps = disk.steps();
        assert_eq!(store.put_app("b", b"2").await, Err(first.clone()));
        assert_eq!((store.failure(), disk.steps()), (Some(first), steps), "nothing is tried again");
        drop(store);
        assert!(!open(dir.path()).is_set_back());
    }
}

#[tokio::test]
async fn a_snapshot_waits_for_an_inode() {
    let dir = tempdir().unwrap();
    let disk = TestDisk::new(dir.path());
    let store = open_on(disk.clone(), dir.path());
    disk.fail_once(0, Errno::NOSPC);
    store.snapshots(1).write(meta(1), vec![1; 10].into()).await.unwrap();
    assert_eq!(snapshot_in(dir.path()), 1);
}
