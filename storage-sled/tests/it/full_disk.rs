//! A disk without room or without inodes, and one that is read-only. The tests mount their own, so `.ci/run`
//! runs them as the root of a namespace.

use std::fs::{self, File};
use std::io::Write;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use openraft_adapters::flushed;
use openraft_storage_sled::{SledOptions, SledStore};

use crate::support::{T, format, meta, open, read_all, run};
use crate::upgrade::{content, content_of, in_format, write_logs};

/// A file system of 60 MiB in memory.
struct SmallDisk(tempfile::TempDir);

impl SmallDisk {
    fn new() -> Self {
        let below = std::env::var_os("SMALL_DISK").expect("SMALL_DISK names a directory");
        let disk = Self(tempfile::tempdir_in(below).unwrap());
        disk.mount("size=60m,nr_inodes=200");
        disk
    }

    fn mount(&self, options: &str) {
        let status =
            Command::new("mount").args(["-t", "tmpfs", "-o", options, "small"]).arg(self.0.path()).status();
        assert!(status.unwrap().success(), "mount -o {options}");
    }

    fn store(&self) -> PathBuf {
        self.0.path().join("store")
    }

    fn filler(&self) -> PathBuf {
        let dir = self.0.path().join("filler");
        fs::create_dir_all(&dir).unwrap();
        dir
    }

    fn use_all_room(&self) {
        let mut file = File::options().create(true).append(true).open(self.filler().join("large")).unwrap();
        while file.write_all(&[1; 4096]).is_ok() {}
    }

    fn use_all_inodes(&self) {
        let dir = self.filler();
        assert!((0..200).any(|number| File::create(dir.join(number.to_string())).is_err()));
    }

    fn free(&self) {
        fs::remove_dir_all(self.filler()).unwrap();
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(self.0.path()).status();
    }
}

#[tokio::test]
#[ignore = "needs a small disk"]
async fn on_a_full_disk_nothing_more_is_acknowledged_until_there_is_room() {
    let disk = SmallDisk::new();
    let open = || SledStore::<T>::open(&disk.store(), SledOptions::new(1, "small")).unwrap();
    let log = open().log(1);
    fs::write(disk.filler().join("large"), vec![1; 30 << 20]).unwrap();
    let mut acknowledged = 0;
    // The log has used all the room when it does not answer any more. It may also be slow, which does no harm
    // here.
    loop {
        let append = flushed(|io| log.append(run(1, acknowledged..acknowledged + 10, 10_000), io));
        let Ok(result) = tokio::time::timeout(Duration::from_secs(10), append).await else { break };
        result.unwrap();
        acknowledged += 10;
    }
    drop(log);
    disk.use_all_room();

    let store = open();
    let (log, snapshots) = (store.log(1), store.snapshots(1));
    let found = read_all(&log, 0).await.len() as u64;
    assert!([acknowledged, acknowledged + 10].contains(&found), "{found} of {acknowledged} entries");
    // It is larger than what is left of the log's files.
    let waiting = flushed(|io| log.append(run(1, found..found + 10, 1 << 20), io));
    let mut waiting = Box::pin(waiting);
    assert!(tokio::time::timeout(Duration::from_secs(1), &mut waiting).await.is_err());
    let refused = snapshots.write(meta(3), vec![1; 1 << 20].into()).await.unwrap_err().to_string();
    assert!(refused.contains("writing a snapshot") && refused.contains("MiB free"), "{refused}");
    assert_eq!((store.failure(), store.is_set_back()), (None, false));
    disk.mount("remount,size=200m");
    snapshots.write(meta(3), vec![1; 1 << 20].into()).await.unwrap();
    waiting.await.unwrap();
    assert_eq!(read_all(&log, 0).await.len() as u64, found + 10);
}

#[tokio::test]
#[ignore = "needs a small disk"]
async fn on_a_full_disk_a_store_of_any_format_opens_and_its_writes_wait() {
    for (number, fill) in [3, 5, 6, 7]
        .into_iter()
        .flat_map(|number| [SmallDisk::use_all_room, SmallDisk::use_all_inodes].map(|fill| (number, fill)))
    {
        let disk = SmallDisk::new();
        let dir = disk.store();
        write_logs(&dir).await;
        let before = content(&dir).await;
        in_format(&dir, number).await;
        fill(&disk);
        assert_eq!(content(&dir).await, before, "format {number}");
        assert_eq!(format(&dir), format!("format: {number}"));

        let store = open(&dir);
        let mut waiting = Box::pin(store.put_app("b", b"later"));
        assert!(tokio::time::timeout(Duration::from_millis(100), &mut waiting).await.is_err());
        disk.free();
        let written = waiting.await;
        match &written {
            Ok(()) => assert!(number >= 6 && store.get_app("b").unwrap().is_some()),
            Err(error) => {
                assert!(number < 6 && error.to_string().contains("restart the node"), "{error}")
            }
        }
        drop(store);
        let store = open(&dir);
        assert_eq!((store.is_set_back(), store.format()), (false, 7));
        assert_eq!(
            (content_of(&store).await, store.get_app("b").unwrap().is_some()),
            (before, written.is_ok())
        );
    }
}

#[tokio::test]
#[ignore = "needs a small disk"]
async fn a_full_disk_that_is_read_only_can_be_read() {
    for number in [3, 6, 7] {
        let disk = SmallDisk::new();
        write_logs(&disk.store()).await;
        let before = content(&disk.store()).await;
        in_format(&disk.store(), number).await;
        disk.use_all_room();
        // sled's threads may hold its file a little longer.
        let remount =
            || Command::new("mount").args(["-o", "remount,ro"]).arg(disk.0.path()).status().unwrap();
        assert!((0..100).any(|_| remount().success()));
        let store = SledStore::<T>::open_read_only(&disk.store()).unwrap();
        assert_eq!(content_of(&store).await, before, "format {number}");
    }
}
