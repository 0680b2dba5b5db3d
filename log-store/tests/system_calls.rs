//! What the store asks of the real system. The tests of power failures run on a disk in memory, and cannot
//! see this.
//!
//! These tests start processes, which hold the open files of their parent for a moment. So they are a program
//! of their own: in another one, they would keep the stores of other tests locked.
#![cfg(target_os = "linux")]
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

use std::fs::{self, File, Permissions};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use openraft_adapters::engine::{LogId, Vote};
use openraft_adapters::{IoFlushed, RaftLogStorage, declare_raft_types};
use openraft_log_store::{LogOptions, LogStore};

declare_raft_types!(T: D = bytes::Bytes);

/// Some user other than root.
const USER: u32 = 61_234;
/// Tells a test that it is the traced process, and names its directory.
const TRACED: &str = "LOG_STORE_TRACED_IN";
const SPARE: &str = "00000002.segment";

fn open(dir: &Path) -> LogStore<T> {
    LogStore::open(dir, LogOptions::default()).unwrap()
}

fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

/// Runs the test `name` once more under `strace`, not as root, where it does `work` in a directory with this
/// `mode`. Returns the writes and syncs of each thread, or `None` in the traced process and on a developer's
/// machine without `strace`.
fn trace(name: &str, mode: u32, work: fn(&Path)) -> Option<Vec<Vec<String>>> {
    if let Some(dir) = std::env::var_os(TRACED) {
        work(Path::new(&dir));
        return None;
    }
    let [traces, outer] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let dir = outer.path().join("parent");
    fs::create_dir(&dir).unwrap();
    for (path, mode) in [(traces.path(), 0o777), (outer.path(), 0o755), (&dir, mode)] {
        fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
    }
    let mut strace = Command::new("strace");
    strace.args(["-ff", "-y", "-e", "trace=write,pwrite64,fsync,fdatasync,syncfs", "-o"]);
    // The other user may not be allowed to reach this program by its path.
    strace.arg(traces.path().join("thread")).args(["/proc/self/fd/0", "--exact", name]);
    strace.stdin(File::open(std::env::current_exe().unwrap()).unwrap()).env(TRACED, &dir).current_dir(&outer);
    if is_root() {
        strace.uid(USER).gid(USER).env("PATH", "/usr/local/bin:/usr/bin:/bin");
    }
    let output = strace.output();
    fs::set_permissions(&dir, Permissions::from_mode(0o700)).unwrap();
    let output = match output {
        Err(error) if error.kind() == ErrorKind::NotFound && std::env::var_os("CI").is_none() => {
            eprintln!("strace is not installed: {name} is left out");
            return None;
        }
        output => output.expect("strace runs"),
    };
    assert!(output.status.success(), "{output:?}");
    let threads =
        fs::read_dir(&traces).unwrap().map(|file| fs::read_to_string(file.unwrap().path()).unwrap());
    Some(threads.map(|lines| lines.lines().filter_map(call).collect()).collect())
}

/// `fsync(3</tmp/x/parent/log>) = 0` becomes `fsync log`.
fn call(line: &str) -> Option<String> {
    let (call, rest) = line.split_once('(')?;
    let (path, _) = rest.split_once('<')?.1.split_once('>')?;
    let file = path.rsplit('/').next()?;
    path.contains("/parent").then(|| format!("{call} {file}"))
}

#[test]
fn every_write_is_synced_before_anything_relies_on_it() {
    let work = |dir: &Path| {
        let (store, (tell, told)) = (open(&dir.join("log")), std::sync::mpsc::channel());
        for nth in 0..3 {
            let (mut file, tell) = (File::create(dir.join("acknowledged")).unwrap(), tell.clone());
            let done = IoFlushed::new(move |result| tell.send((result, file.write_all(b"!"))).unwrap());
            match nth {
                0 | 1 => store.log(1).save_vote(Vote::new(1 + nth, 1).into(), done),
                _ => store.log(1).purge(LogId::new(1, 1, 5), done),
            }
            assert!(matches!(told.recv(), Ok((Ok(()), Ok(())))));
        }
        drop(store);
        LogStore::<T>::remove_evidence(&dir.join("log")).unwrap();
    };
    let Some(mut threads) = trace("every_write_is_synced_before_anything_relies_on_it", 0o777, work) else {
        return;
    };
    // Whether the spare file is made before the store is closed is up to the scheduler.
    threads.iter_mut().for_each(|calls| calls.retain(|call| !call.ends_with(SPARE)));
    let opener = [
        // The new directory, its path, and its listing.
        "fsync parent, fsync parent, fsync log",
        // Each file is durable with its name before it is used.
        "write evidence-0, fsync evidence-0, fsync log, pwrite64 evidence-0, fdatasync evidence-0",
        "write evidence-1, fsync evidence-1, fsync log, pwrite64 evidence-1, fdatasync evidence-1",
        &["write 00000001.segment"; 16].join(", "),
        "fsync 00000001.segment, fsync log",
        // The first round, with the copy of the header.
        "pwrite64 00000001.segment, pwrite64 00000001.segment, fdatasync 00000001.segment",
        "pwrite64 evidence-0, fdatasync evidence-0, pwrite64 evidence-1, fdatasync evidence-1",
        // The next start makes durable what it is going to read.
        "fsync log, fsync evidence-0, fsync evidence-1, fsync 00000001.segment",
        // The evidence is removed.
        "fsync log",
    ];
    let writer = [
        // A round is named in a file of the evidence and in the segment. A vote waits for the sync of that file.
        "pwrite64 00000001.segment, fdatasync 00000001.segment",
        "pwrite64 evidence-0, pwrite64 00000001.segment, fdatasync evidence-0, write acknowledged",
        "pwrite64 00000001.segment, fdatasync 00000001.segment",
        "pwrite64 evidence-1, pwrite64 00000001.segment, fdatasync evidence-1, write acknowledged",
        // For another round, the file is synced later.
        "pwrite64 00000001.segment, fdatasync 00000001.segment",
        "pwrite64 evidence-0, pwrite64 00000001.segment, write acknowledged, fdatasync evidence-0",
    ];
    for expected in [opener.join(", "), writer.join(", ")] {
        assert!(
            threads.iter().any(|calls| calls.join(", ") == expected),
            "{expected} is not in {threads:#?}"
        );
    }
}

/// Otherwise a round would wait behind all of it.
#[test]
fn a_spare_file_is_synced_in_slices() {
    let work = |dir: &Path| {
        let _store = open(dir);
        while !fs::metadata(dir.join(SPARE)).is_ok_and(|file| file.len() == 1 << 20) {
            std::thread::sleep(std::time::Duration::from_millis(10));
        }
    };
    let Some(threads) = trace("a_spare_file_is_synced_in_slices", 0o777, work) else { return };
    let slice = |sync| [vec![format!("write {SPARE}"); 4], vec![format!("{sync} {SPARE}")]].concat();
    let expected = ["fdatasync", "fdatasync", "fdatasync", "fsync"].map(slice).concat();
    assert!(threads.iter().any(|calls| calls.starts_with(&expected)), "{threads:#?}");
}

#[test]
fn a_log_is_created_durably_in_a_parent_that_cannot_be_listed() {
    let name = "a_log_is_created_durably_in_a_parent_that_cannot_be_listed";
    let Some(threads) = trace(name, 0o333, |dir| drop(open(&dir.join("log")))) else { return };
    assert!(
        threads.iter().any(|calls| calls.first().is_some_and(|first| first == "syncfs log")),
        "{threads:#?}"
    );
}

#[test]
fn what_root_creates_belongs_to_the_owner_of_the_directory() {
    if !is_root() {
        return eprintln!("only root can create files for another user: left out");
    }
    let dir = tempfile::tempdir().unwrap();
    chown(&dir, Some(USER), Some(USER + 1)).unwrap();
    let log = dir.path().join("node/log");
    drop(open(&log));
    let files: Vec<_> = fs::read_dir(&log).unwrap().map(|file| file.unwrap().path()).collect();
    assert!(files.len() >= 4, "{files:?}");
    for path in files.iter().chain([&log, &dir.path().join("node")]) {
        let found = path.metadata().unwrap();
        assert_eq!((found.uid(), found.gid()), (USER, USER + 1), "{}", path.display());
    }
}
