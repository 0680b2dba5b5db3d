//! Operations on a node's data directory that the stores and the offline tools share. All calls block.

use std::fs::Metadata;
use std::io;
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::{Path, PathBuf};

use super::fs::{self, Entry, File, Open};
use super::is_simulated;

/// The name prefix of subdirectories with data that was set aside. The store leaves these alone.
pub const SET_ASIDE: &str = "set-aside-";
/// The whole content of a snapshot that only marks how far an on-disk state is durable.
pub const CHECKPOINT: &[u8] = b"openraft checkpoint 1: the state is in app-states\n";

/// The subdirectories `set-aside-KIND-N` of a node's directory. The numbers begin with 1.
#[derive(Clone, Debug)]
pub struct SetAside {
    dir: PathBuf,
    kind: String,
}

impl SetAside {
    /// The subdirectories of this kind in `dir`.
    pub fn new(dir: &Path, kind: impl Into<String>) -> Self {
        Self { dir: dir.to_owned(), kind: kind.into() }
    }

    /// The subdirectories for the states of `group`, whether on disk or from memory.
    pub fn states(dir: &Path, group: u64) -> Self {
        Self::new(dir, format!("state-{group}"))
    }

    /// The first name that is free.
    pub fn free(&self) -> PathBuf {
        self.places().find(|place| !fs::exists(place)).expect("no directory has so many entries")
    }

    /// The existing subdirectories before the first free name, oldest first.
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

/// The user and the group to which root gives the files that it creates in a node's directory. Otherwise the
/// node could not start after an operator has run a tool as root.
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
        found
            .find(|metadata| metadata.uid() != 0)
            .map(|metadata| Self { user: metadata.uid(), group: metadata.gid() })
    }

    /// Takes ownership of a file or directory if it belongs to root. Symbolic links are not followed.
    ///
    /// A failure only logs a warning. The data is intact, `chown` fixes the problem, and the caller may be
    /// past a step that cannot be undone: stopping there would leave a recovery half done.
    pub fn take(self, path: &Path) {
        if path.symlink_metadata().is_ok_and(|metadata| may_change_owner(&metadata))
            && let Err(error) = lchown(path, Some(self.user), Some(self.group))
        {
            tracing::warn!(
                path = %path.display(), user = self.user, %error,
                "this path is owned by root, and its owner could not be changed to the node's user"
            );
        }
    }
}

/// A file with a second hard link could be any of root's files, so it is left alone.
fn may_change_owner(metadata: &Metadata) -> bool {
    metadata.uid() == 0 && (metadata.is_dir() || metadata.nlink() == 1)
}

/// Hands a file or directory that root has just created to the [owner](Owner::take) of its parent directory.
pub fn inherit_owner(path: &Path) {
    if let Some(owner) = Owner::of_first([path.with_file_name(".")]) {
        owner.take(path);
    }
}

/// Copies a directory whose disk may be failing. The copy is private, and [inherits its owner](inherit_owner).
///
/// Files are read from the device, so that a check of the copy is a check of the original.
/// Symbolic links are followed: a log may be on a disk of its own. Pipes, sockets and devices are left out.
#[derive(Clone, Copy, Debug)]
pub struct DirCopy {
    /// Whether each file and directory is synced when it has been written.
    pub durable: bool,
    /// Selects the files and directories that are not copied.
    pub left_out: fn(&Path) -> bool,
    /// Selects the files that are copied as empty files.
    pub emptied: fn(&Path) -> bool,
}

impl DirCopy {
    /// Copies the contents of `from` into the empty directory `to`. Unreadable blocks become zeros. Returns
    /// their number.
    ///
    /// # Errors
    /// If anything else cannot be read or written. The original may be modified next, so no file may be
    /// skipped silently.
    pub fn copy(&self, from: &Path, to: &Path) -> io::Result<u64> {
        let mut unreadable = 0;
        for source in fs::list(from)?.into_iter().filter(|source| !(self.left_out)(source)) {
            let copy = to.join(source.file_name().unwrap_or_default());
            let entry = fs::entry(&source)
                .map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", source.display())))?;
            unreadable += match entry {
                Entry::Dir => {
                    fs::create_dir(&copy, 0o700)?;
                    inherit_owner(&copy);
                    self.sync_dir(&copy.with_file_name("."))?;
                    self.copy(&source, &copy)?
                }
                Entry::File(_) => self.copy_file(&source, &copy)?,
                Entry::Other => 0,
            };
        }
        self.sync_dir(to).map(|()| unreadable)
    }

    /// Opens `path` for reading. Returns `None` if its content is not to be copied.
    fn open_input(&self, path: &Path) -> io::Result<Option<File>> {
        if (self.emptied)(path) { Ok(None) } else { File::open_uncached(path).map(Some) }
    }

    fn copy_file(&self, from: &Path, to: &Path) -> io::Result<u64> {
        // Either order would do. But a simulated disk draws from its seed at each call, and recorded seeds
        // must repeat.
        let (input, mut output) = if self.durable {
            let output = File::private(to, Open::New)?;
            (self.open_input(from)?, output)
        } else {
            let input = self.open_input(from)?;
            (input, File::private(to, Open::New)?)
        };
        let blocks = match input {
            Some(input) => {
                fs::copy_readable(|bytes, offset| input.read_at(bytes, offset), input.len()?, &mut output)?
            }
            None => 0,
        };
        if blocks > 0 {
            tracing::warn!(
                file = %from.display(), blocks,
                "unreadable blocks were filled with zeros in the copy"
            );
        }
        inherit_owner(to);
        if self.durable {
            output.sync_all()?;
        }
        Ok(blocks)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        if self.durable { fs::sync_dir(dir) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{chown, symlink};

    use super::*;

    #[test]
    fn each_kind_that_is_set_aside_counts_from_one() {
        let dir = tempfile::tempdir().unwrap();
        let path_of = |name: &str| dir.path().join(name);
        for name in ["set-aside-state-7-1", "set-aside-state-7-2", "set-aside-group-7.partial"] {
            std::fs::create_dir(path_of(name)).unwrap();
        }
        let (states, groups) = (SetAside::states(dir.path(), 7), SetAside::new(dir.path(), "group-7"));
        assert_eq!(states.taken(), ["set-aside-state-7-1", "set-aside-state-7-2"].map(path_of));
        assert_eq!(
            [states.free(), groups.free()],
            ["set-aside-state-7-3", "set-aside-group-7-1"].map(path_of)
        );
        assert_eq!(groups.partial(), path_of("set-aside-group-7.partial"));
    }

    const COPY: DirCopy = DirCopy {
        durable: true,
        left_out: |path| path.ends_with("left out"),
        emptied: |path| path.ends_with("emptied"),
    };

    #[test]
    fn a_copy_has_what_its_caller_wants_also_behind_links() {
        for durable in [false, true] {
            let [from, elsewhere, to] = [(); 3].map(|()| tempfile::tempdir().unwrap());
            for name in ["whole", "emptied", "left out"] {
                std::fs::write(elsewhere.path().join(name), name).unwrap();
            }
            symlink(elsewhere.path(), from.path().join("log")).unwrap();
            assert_eq!(DirCopy { durable, ..COPY }.copy(from.path(), to.path()).unwrap(), 0);

            let log = to.path().join("log");
            assert_eq!(fs::own_entry(&log).unwrap(), Entry::Dir);
            let read = ["whole", "emptied", "left out"].map(|name| fs::read_to_string(&log.join(name)).ok());
            assert_eq!(read, [Some("whole".to_owned()), Some(String::new()), None]);
        }
    }

    #[test]
    fn a_copy_fails_and_names_the_file_that_it_cannot_look_at() {
        let [from, to] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let circle = from.path().join("circle");
        symlink(&circle, &circle).unwrap();
        let error = COPY.copy(from.path(), to.path()).unwrap_err().to_string();
        assert!(error.contains(circle.to_str().unwrap()), "{error}");
    }

    #[test]
    #[ignore = "needs root"]
    fn what_root_writes_changes_its_owner_and_what_a_link_names_does_not() {
        let (dir, elsewhere) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let path_of = |name: &str| dir.path().join(name);
        let [hard, soft] = ["hard", "soft"].map(|name| elsewhere.path().join(name));
        for path in [&hard, &soft, &path_of("new"), &path_of("foreign")] {
            std::fs::write(path, "").unwrap();
        }
        std::fs::create_dir(path_of("dir")).unwrap();
        std::fs::hard_link(&hard, path_of("hard")).unwrap();
        symlink(&soft, path_of("soft")).unwrap();
        chown(path_of("foreign"), Some(7), Some(8)).unwrap();
        chown(dir.path(), Some(4711), Some(4712)).unwrap();

        let owners = ["new", "dir", "hard", "soft", "foreign"].map(|name| {
            inherit_owner(&path_of(name));
            path_of(name).metadata().map(|found| (found.uid(), found.gid())).unwrap()
        });
        assert_eq!(owners, [(4711, 4712), (4711, 4712), (0, 0), (0, 0), (7, 8)]);
    }
}
