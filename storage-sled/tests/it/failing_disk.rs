//! A disk that fails for a while: what the page cache kept of a failed write must not pass for what the
//! device holds.

use std::fs::{self, File};
use std::io::Write;
use std::path::PathBuf;
use std::process::Command;

use openraft_adapters::StorageError;
use openraft_storage_sled::{SledOptions, SledStore};

use crate::support::{T, append, read_all, run};

fn sh(command: &str) -> String {
    let output = Command::new("sh").args(["-ec", command]).output().unwrap();
    assert!(output.status.success(), "{command}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

/// A file system on a device whose blocks are in memory, as long as there is room. Then the device fails.
struct Device {
    dir: PathBuf,
    device: String,
    /// The file with the size of the device's largest request, and what it said before. The setting outlives
    /// the device.
    request_size: (String, String),
}

impl Device {
    fn new(dir: PathBuf) -> Self {
        let at = dir.display();
        sh(&format!("mkdir {at}/blocks {at}/disk; mount -t tmpfs -o size=48m blocks {at}/blocks"));
        sh(&format!(
            "truncate -s 400M {at}/blocks/device; mkfs.ext4 -q -b 4096 -O ^has_journal {at}/blocks/device"
        ));
        let device = sh(&format!("losetup -f --show {at}/blocks/device"));
        // The loop driver reports a request as done if a part of it was. So each request is one page.
        let name = device.trim_start_matches("/dev/");
        let setting = format!("/sys/block/{name}/queue/max_sectors_kb");
        let request_size = (setting.clone(), fs::read_to_string(&setting).unwrap());
        let device = Self { dir, device, request_size };
        fs::write(setting, "4").unwrap();
        device.mount();
        device
    }

    fn mount(&self) {
        sh(&format!("mount {} {}/disk", self.device, self.dir.display()));
    }

    fn unmount(&self) {
        sh(&format!("umount {}/disk", self.dir.display()));
    }

    fn path(&self) -> PathBuf {
        self.dir.join("disk/store")
    }

    /// From now on the device takes no new blocks.
    fn fail(&self) {
        let mut file = File::create(self.dir.join("blocks/filler")).unwrap();
        let block = [1; 4096];
        while file.write_all(&block).is_ok() {}
    }

    fn work_again(&self) {
        fs::remove_file(self.dir.join("blocks/filler")).unwrap();
    }
}

impl Drop for Device {
    fn drop(&mut self) {
        let at = self.dir.display();
        let _ = Command::new("umount").arg(format!("{at}/disk")).status();
        let _ = fs::write(&self.request_size.0, &self.request_size.1);
        let _ = Command::new("losetup").args(["-d", &self.device]).status();
        let _ = Command::new("umount").arg(format!("{at}/blocks")).status();
    }
}

/// Leaves notes in sled from number `first` on, until there are `end` or one fails. Returns the number of the
/// next one.
async fn leave_notes(store: &SledStore<T>, first: u64, end: u64) -> Result<u64, (u64, StorageError)> {
    for n in first..end {
        store.put_app(&n.to_string(), &[n as u8; 8_000]).await.map_err(|error| (n, error))?;
    }
    Ok(end)
}

/// How many notes there are.
fn held(store: &SledStore<T>) -> u64 {
    (0..).take_while(|n| store.get_app(&n.to_string()).unwrap() == Some(vec![*n as u8; 8_000])).count() as u64
}

/// Needs the privilege to mount, and loop devices. `.ci/run` runs it where it has both.
#[tokio::test]
#[ignore = "needs a device that fails"]
async fn what_a_failed_disk_did_not_take_is_not_there_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let device = Device::new(dir.path().to_owned());
    let try_open = || SledStore::<T>::open(&device.path(), SledOptions::new(1, "failing"));
    let open = || try_open().unwrap();

    let store = open();
    append(&store.log(1), run(1, 0..50, 1_000)).await;
    let next = leave_notes(&store, 0, 10).await.unwrap();
    device.fail();
    let (next, failure) = leave_notes(&store, next, u64::MAX).await.unwrap_err();
    println!("{next} notes were acknowledged; then: {failure}");
    // The blocks of the log are there already.
    append(&store.log(1), run(1, 50..100, 1_000)).await;
    drop(store);
    device.work_again();

    // The node starts again, acknowledges more, and loses its power.
    let store = try_open().unwrap_or_else(|refused| {
        // Some kernels cannot read a block whose write has failed, until the file system is mounted again.
        assert!(refused.to_string().contains("remount the disk"), "{refused}");
        device.unmount();
        device.mount();
        open()
    });
    assert!(!store.is_set_back(), "{:?}", store.damage());
    let found = held(&store);
    println!("{found} notes are found after the restart");
    assert!(found >= next, "{found} of {next} acknowledged notes");
    let next = leave_notes(&store, found, found + 20).await.unwrap();
    append(&store.log(1), run(1, 100..120, 1_000)).await;
    drop(store);
    device.unmount();
    device.mount();
    let store = open();
    assert_eq!((held(&store), read_all(&store.log(1), 0).await.len()), (next, 120));
}
