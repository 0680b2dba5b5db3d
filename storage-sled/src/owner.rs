//! The files of a store keep their owner when root works on them: the node's user must be able to open them afterwards.

use std::fs::{self, Metadata};
use std::path::Path;

use crate::files;
use crate::marker::{self, LOCK_FILE};

/// Gives the files of the store that belong to root to the owner of the marker, or else to that of the directory. This is for
/// the files that sled creates, and for those that an interrupted command has left.
pub(crate) fn restore(dir: &Path) {
    let owners = [dir.join(marker::FILE), dir.to_owned()].map(fs::metadata);
    let Some(owner) = owners.into_iter().flatten().find(can_give_to) else { return };
    let mut paths = files::of_store(dir).unwrap_or_default();
    paths.push(dir.join(LOCK_FILE));
    while let Some(path) = paths.pop() {
        give(&path, &owner);
        if fs::symlink_metadata(&path).is_ok_and(|found| found.is_dir()) {
            paths.extend(fs::read_dir(&path).into_iter().flatten().flatten().map(|entry| entry.path()));
        }
    }
}

/// Whether this process is root's, and `owner` is a file of another user.
#[cfg(unix)]
fn can_give_to(owner: &Metadata) -> bool {
    rustix::process::geteuid().is_root() && std::os::unix::fs::MetadataExt::uid(owner) != 0
}

/// Gives a file or directory of root to the user and the group of `owner`.
#[cfg(unix)]
pub(crate) fn give(path: &Path, owner: &Metadata) {
    use std::os::unix::fs::{MetadataExt, lchown};
    // A file with a second name may be any file of root.
    let is_ours = |found: Metadata| found.uid() == 0 && (found.is_dir() || found.nlink() == 1);
    if can_give_to(owner)
        && fs::symlink_metadata(path).is_ok_and(is_ours)
        && let Err(error) = lchown(path, Some(owner.uid()), Some(owner.gid()))
    {
        tracing::warn!(path = %path.display(), user = owner.uid(), %error, "a file cannot be given to the owner of the store");
    }
}

#[cfg(not(unix))]
fn can_give_to(_: &Metadata) -> bool {
    false
}

#[cfg(not(unix))]
pub(crate) fn give(_: &Path, _: &Metadata) {}
