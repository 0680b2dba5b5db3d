//! The files of a store keep their owner when root works on them: the node's user must be able to open them
//! afterwards.

use std::fs::{self, Metadata};
use std::path::Path;

/// Whether this process is root's, and `owner` is a file of another user.
#[cfg(unix)]
pub(crate) fn can_give_to(owner: &Metadata) -> bool {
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
pub(crate) fn can_give_to(_: &Metadata) -> bool {
    false
}

#[cfg(not(unix))]
pub(crate) fn give(_: &Path, _: &Metadata) {}
