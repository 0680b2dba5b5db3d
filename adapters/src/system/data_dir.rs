//! What the stores and the offline tools do alike in a node's data directory. All calls block.

use std::fs::Metadata;
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::Path;

use super::is_simulated;

/// The user and the group to which root gives the files that it creates in a node's directory. Otherwise the node could
/// not start after an operator has run a tool as root.
#[derive(Clone, Copy, Debug)]
pub struct Owner {
    user: u32,
    group: u32,
}

impl Owner {
    /// The owner of the first of `paths` that exists and is not root's. A simulated disk has no owners.
    pub fn of_first(paths: impl IntoIterator<Item = impl AsRef<Path>>) -> Option<Self> {
        if is_simulated() {
            return None;
        }
        let mut found = paths.into_iter().filter_map(|path| path.as_ref().metadata().ok());
        found.find(|it| it.uid() != 0).map(|it| Self { user: it.uid(), group: it.gid() })
    }

    /// Takes a file or a directory, if it is root's. A symbolic link is not followed.
    ///
    /// A failure is only a warning. The data is sound, `chown` mends it, and the caller may be past a step that cannot be
    /// undone: stopping there would leave half a recovery.
    pub fn take(self, path: &Path) {
        // A file with a second hard link may be any file of root.
        let is_ours = |found: Metadata| found.uid() == 0 && (found.is_dir() || found.nlink() == 1);
        if path.symlink_metadata().is_ok_and(is_ours)
            && let Err(error) = lchown(path, Some(self.user), Some(self.group))
        {
            tracing::warn!(path = %path.display(), user = self.user, %error, "this belongs to root, and cannot be given to the node's user");
        }
    }
}

/// Gives what root has just created to the [owner](Owner::take) of the directory in which it is.
pub fn inherit_owner(path: &Path) {
    if let Some(owner) = Owner::of_first([path.with_file_name(".")]) {
        owner.take(path);
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{chown, symlink};

    use super::*;

    #[test]
    #[ignore = "needs root"]
    fn what_root_writes_changes_its_owner_and_what_a_link_names_does_not() {
        let (dir, elsewhere) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let at = |name: &str| dir.path().join(name);
        let [hard, soft] = ["hard", "soft"].map(|name| elsewhere.path().join(name));
        for path in [&hard, &soft, &at("new"), &at("foreign")] {
            std::fs::write(path, "").unwrap();
        }
        std::fs::create_dir(at("dir")).unwrap();
        std::fs::hard_link(&hard, at("hard")).unwrap();
        symlink(&soft, at("soft")).unwrap();
        chown(at("foreign"), Some(7), Some(8)).unwrap();
        chown(dir.path(), Some(4711), Some(4712)).unwrap();

        let owners = ["new", "dir", "hard", "soft", "foreign"].map(|name| {
            inherit_owner(&at(name));
            at(name).metadata().map(|found| (found.uid(), found.gid())).unwrap()
        });
        assert_eq!(owners, [(4711, 4712), (4711, 4712), (0, 0), (0, 0), (7, 8)]);
    }
}
