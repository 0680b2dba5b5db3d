//! The directory `snapshots/` of a store: each file is a snapshot, and its name says of which group. `GROUP-NUMBER` is complete,
//! `GROUP-NUMBER.part` is being written, or waits to be installed.
//!
//! A group usually has one complete snapshot. After a crash there may be two, and the one that covers more counts.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use litemap::LiteMap;
use openraft_adapters::RaftTypeConfig;
use openraft_log_store::system::{create_private_dir, sync_dir};

use crate::snapshot_file::SnapshotFile;

/// What a start finds of a group.
pub(crate) struct Found<C: RaftTypeConfig> {
    /// `None` if the snapshot is lost.
    pub(crate) current: Option<SnapshotFile<C>>,
    /// The greatest number in use.
    pub(crate) number: u64,
}

pub(crate) fn dir(store: &Path) -> PathBuf {
    store.join("snapshots")
}

pub(crate) fn path(store: &Path, group: u64, number: u64) -> PathBuf {
    dir(store).join(format!("{group}-{number}"))
}

/// Creates the directory if it is missing.
pub(crate) fn create(store: &Path) -> io::Result<()> {
    create_private_dir(&dir(store))
}

/// Removes the directory with all snapshots.
pub(crate) fn remove(store: &Path) -> io::Result<()> {
    match fs::remove_dir_all(dir(store)) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed.and_then(|()| sync_dir(store)),
    }
}

/// The group and the number in the name of a complete snapshot.
fn numbers(path: &Path) -> Option<(u64, u64)> {
    let (group, number) = path.file_name()?.to_str()?.split_once('-')?;
    Some((group.parse().ok()?, number.parse().ok()?))
}

/// Removes the complete snapshots of `group`. It is durable when this returns.
pub(crate) fn remove_group(store: &Path, group: u64) -> io::Result<()> {
    let dir = dir(store);
    for entry in fs::read_dir(&dir)? {
        let path = entry?.path();
        if numbers(&path).is_some_and(|(of, _)| of == group) {
            fs::remove_file(path)?;
        }
    }
    sync_dir(&dir)
}

/// Finds the current snapshot of each group, and removes all others.
pub(crate) fn load<C: RaftTypeConfig>(store: &Path) -> io::Result<LiteMap<u64, Found<C>>> {
    let dir = dir(store);
    create(store)?;
    // An earlier process may have been killed after it had renamed a file, and before this.
    sync_dir(&dir)?;
    let (mut found, mut lost) = (LiteMap::<u64, Found<C>>::new(), Vec::new());
    for entry in fs::read_dir(&dir)? {
        let path = entry?.path();
        let Some((group, number)) = numbers(&path) else {
            if path.extension().is_some_and(|extension| extension == "part") {
                fs::remove_file(&path)?;
            }
            continue;
        };
        let of_group = found.entry(group).or_insert(Found { current: None, number });
        of_group.number = number.max(of_group.number);
        let snapshot = match SnapshotFile::read(&File::open(&path)?, path.clone()) {
            Ok(snapshot) => snapshot,
            Err(error) => {
                tracing::error!(path = %path.display(), %error, "a snapshot is damaged and is not used");
                lost.push((group, path));
                continue;
            }
        };
        // Of two that cover the same, the later one counts: it may have replaced one that was damaged.
        let rank =
            |snapshot: &SnapshotFile<C>| (snapshot.manifest.meta.last_log_id, numbers(snapshot.path()));
        match &of_group.current {
            Some(current) if rank(current) > rank(&snapshot) => snapshot.remove(),
            _ => {
                if let Some(old) = of_group.current.replace(snapshot) {
                    old.remove();
                }
            }
        }
    }
    // Keep a damaged snapshot until its group has an intact one.
    for (group, path) in lost {
        if found[&group].current.is_some() {
            fs::remove_file(path)?;
        }
    }
    Ok(found)
}
