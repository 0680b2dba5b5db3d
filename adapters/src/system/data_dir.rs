//! What the stores and the offline tools do alike in a node's data directory. All calls block.

use std::fs::Metadata;
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::{Path, PathBuf};

use super::{fs, is_simulated};

/// The name of a subdirectory with data that was set aside begins with this. The store leaves these alone.
pub const SET_ASIDE: &str = "set-aside-";

/// The subdirectories `set-aside-KIND-N` of a node's directory. The numbers begin with 1.
#[derive(Clone, Debug)]
pub struct SetAside {
    dir: PathBuf,
    kind: String,
}

impl SetAside {
    /// Those of this kind in `dir`.
    pub fn new(dir: &Path, kind: impl Into<String>) -> Self {
        Self { dir: dir.to_owned(), kind: kind.into() }
    }

    /// Those for the states of `group`, on disk or from memory.
    pub fn states(dir: &Path, group: u64) -> Self {
        Self::new(dir, format!("state-{group}"))
    }

    /// The first name that is free.
    pub fn free(&self) -> PathBuf {
        self.places().find(|place| !fs::exists(place)).expect("no directory has so many entries")
    }

    /// Those before the first free name, the oldest first.
    pub fn taken(&self) -> Vec<PathBuf> {
        self.places().take_while(|place| fs::exists(place)).collect()
    }

    /// A name without a number, for a copy that is not complete yet.
    pub fn partial(&self) -> PathBuf {
        self.dir.join(format!("{SET_ASIDE}{}.partial", self.kind))
    }

    fn places(&self) -> impl Iterator<Item = PathBuf> {
        (1..=u64::MAX).map(|number| self.dir.join(format!("{SET_ASIDE}{}-{number}", self.kind)))
    }
}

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
    fn each_kind_that_is_set_aside_counts_from_one() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        for name in ["set-aside-state-7-1", "set-aside-state-7-2", "set-aside-group-7.partial"] {
            std::fs::create_dir(at(name)).unwrap();
        }
        let (states, groups) = (SetAside::states(dir.path(), 7), SetAside::new(dir.path(), "group-7"));
        assert_eq!(states.taken(), ["set-aside-state-7-1", "set-aside-state-7-2"].map(at));
        assert_eq!([states.free(), groups.free()], ["set-aside-state-7-3", "set-aside-group-7-1"].map(at));
        assert_eq!(groups.partial(), at("set-aside-group-7.partial"));
    }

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
