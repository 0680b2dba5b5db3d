//! A store's `snapshots/` directory. Each file is a snapshot, named after its group. `GROUP-NUMBER` is complete.
//! `GROUP-NUMBER.part` is being written, or is waiting to be installed.
//!
//! A group usually has one complete snapshot. After a crash there may be two, and the one that covers more of
//! the log wins.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use litemap::LiteMap;
use openraft_adapters::system::fs::{self, File, sync_dir};
use openraft_adapters::{LogIdOf, RaftTypeConfig};

use super::file::SnapshotFile;
use crate::directory::disk::Disk;
use crate::directory::{files, names};

/// The snapshots found when a store is opened.
pub(crate) struct FoundSnapshots<C: RaftTypeConfig> {
    pub(crate) found: LiteMap<u64, FoundGroup<C>>,
    /// A description of each lost snapshot.
    pub(crate) corruption: Vec<String>,
    /// The files that are not needed.
    obsolete: Vec<PathBuf>,
}

/// What was found for one group.
pub(crate) struct FoundGroup<C: RaftTypeConfig> {
    /// `None` if the snapshot is lost.
    pub(crate) current: Option<SnapshotFile<C>>,
    /// The greatest number in use.
    pub(crate) number: u64,
}

pub(crate) fn dir(store: &Path) -> PathBuf {
    store.join(names::SNAPSHOTS)
}

pub(crate) fn path(store: &Path, group: u64, number: u64) -> PathBuf {
    dir(store).join(format!("{group}-{number}"))
}

/// Removes the directory with all snapshots.
pub(crate) fn remove(store: &Path) -> io::Result<()> {
    match fs::remove_dir_all(&dir(store)) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed.and_then(|()| sync_dir(store)),
    }
}

/// The group and the number in the name of a complete snapshot.
pub(super) fn numbers(path: &Path) -> Option<(u64, u64)> {
    let (group, number) = path.file_name()?.to_str()?.split_once('-')?;
    Some((group.parse().ok()?, number.parse().ok()?))
}

/// Removes the complete snapshots of `group`. The removal is durable when this returns.
pub(crate) fn remove_group(disk: &dyn Disk, store: &Path, group: u64) -> io::Result<()> {
    let dir = dir(store);
    for path in files::list(&dir, |name| numbers(Path::new(name)).is_some_and(|(of, _)| of == group))? {
        disk.remove(&path)?;
    }
    disk.sync_dir(&dir)
}

/// Finds the current snapshot of each group, and removes all others.
pub(crate) fn load<C: RaftTypeConfig>(disk: &Arc<dyn Disk>, store: &Path) -> io::Result<FoundSnapshots<C>> {
    // This also syncs `store`, which nothing else does when starting on a full disk.
    disk.create_dir(&dir(store))?;
    // An earlier process may have been killed between renaming a file and syncing the directory.
    disk.sync_dir(&dir(store))?;
    let snapshots = survey(disk, store)?;
    snapshots.obsolete.iter().try_for_each(|path| disk.remove(path))?;
    Ok(snapshots)
}

/// Finds the current snapshot of each group, and changes nothing.
pub(crate) fn survey<C: RaftTypeConfig>(disk: &Arc<dyn Disk>, store: &Path) -> io::Result<FoundSnapshots<C>> {
    let paths = match files::list(&dir(store), |_| true) {
        Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
        paths => paths?,
    };
    let mut found = LiteMap::<u64, FoundGroup<C>>::new();
    let mut lost = Vec::new();
    let mut obsolete = Vec::new();
    for path in paths {
        let Some((group, number)) = numbers(&path) else {
            if path.extension().is_some_and(|extension| extension == "part") {
                obsolete.push(path);
            }
            continue;
        };
        let found_group = found.entry(group).or_insert(FoundGroup { current: None, number });
        found_group.number = number.max(found_group.number);
        let snapshot = match SnapshotFile::read(disk.clone(), &File::open_uncached(&path)?, path.clone()) {
            Ok(snapshot) => snapshot,
            Err(error) => {
                tracing::error!(path = %path.display(), %error, "ignoring a corrupt snapshot");
                lost.push((group, path, error));
                continue;
            }
        };
        let other = match &found_group.current {
            Some(current) if rank(current) > rank(&snapshot) => Some(snapshot),
            _ => found_group.current.replace(snapshot),
        };
        if let Some(other) = other {
            obsolete.push(other.path().to_owned());
        }
    }
    // Keep a corrupt snapshot until its group has a later, intact one: the disk may be able to read it again.
    let mut corruption = Vec::new();
    for (group, path, error) in lost {
        if found[&group].current.as_ref().is_some_and(|current| numbers(current.path()) > numbers(&path)) {
            obsolete.push(path);
        } else {
            corruption.push(format!("the snapshot {} of group {group} is corrupt: {error}", path.display()));
        }
    }
    Ok(FoundSnapshots { found, corruption, obsolete })
}

/// The snapshot with the highest rank is a group's current one. If two cover the same entries, the later one
/// wins, because it may have replaced a corrupt one.
fn rank<C: RaftTypeConfig>(snapshot: &SnapshotFile<C>) -> (Option<LogIdOf<C>>, Option<(u64, u64)>) {
    (snapshot.manifest.meta.last_log_id, numbers(snapshot.path()))
}
