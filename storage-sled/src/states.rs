//! The directory `app-states/` of a store: the files of applications that keep their state on disk.
//!
//! `GROUP/NUMBER/` is a complete state, and the one with the highest number is current. A new state is built in
//! `GROUP/ID.part/`, and renamed once it is durable. All calls block.
#![allow(clippy::missing_errors_doc)] // Each returns the errors of the file system.

use std::fmt;
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};

use openraft_adapters::engine::StoreId;
use openraft_adapters::system::data_dir::{DirCopy, SetAside};
use openraft_adapters::system::fs::{self, Entry, File, Open};
use openraft_adapters::system::random;
use openraft_log_store::system::forget_cached;
use serde::{Deserialize, Serialize};

use crate::directory::files::{Temporary, files_len, temporary};
use crate::directory::names::{APP_STATES, UNFINISHED};

/// Lists the identities that this replica had before a recovery, one per line.
const FORMER_OWNERS: &str = "recovered-from";
/// A line in that file that matches every owner. It is written to the copy of a discarded replica.
const ANY_OWNER: &str = "any";
/// An empty file that exists from before a state is completed until it has its checkpoint.
const WITHOUT_CHECKPOINT: &str = "without-checkpoint";
/// How states are copied. For a file that a migration has retired, only the name matters.
const COPY: DirCopy = DirCopy {
    durable: false,
    left_out: |_| false,
    emptied: |path| path.extension().is_some_and(|end| end == "migrated"),
};

/// The replica to which a state belongs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateOwner {
    /// Its group.
    pub group: u64,
    /// Its store.
    pub store_id: StoreId,
}

impl fmt::Display for StateOwner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "group {} of store {}", self.group, self.store_id)
    }
}

/// Where one group of a node has its state.
#[derive(Clone, Debug)]
pub struct StatePlace {
    store: PathBuf,
    group: u64,
}

impl StatePlace {
    /// The place of `group` in the node's directory `store`. It need not exist.
    pub fn new(store: &Path, group: u64) -> Self {
        Self { store: store.to_owned(), group }
    }

    /// The group.
    pub fn group(&self) -> u64 {
        self.group
    }

    /// The directory of the group.
    pub fn dir(&self) -> PathBuf {
        self.store.join(APP_STATES).join(self.group.to_string())
    }

    /// The directory of the state with this number.
    pub fn state(&self, number: u64) -> PathBuf {
        self.dir().join(number.to_string())
    }

    /// The numbers of the complete states, in ascending order.
    pub fn numbers(&self) -> io::Result<Vec<u64>> {
        let paths = self.list()?;
        let mut numbers: Vec<u64> =
            paths.iter().filter_map(|path| path.file_name()?.to_str()?.parse().ok()).collect();
        numbers.sort_unstable();
        Ok(numbers)
    }

    fn list(&self) -> io::Result<Vec<PathBuf>> {
        match fs::list(&self.dir()) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
            listed => listed,
        }
    }

    /// The total size of a state's files.
    pub fn bytes(&self, number: u64) -> io::Result<u64> {
        files_len(&self.state(number))
    }

    /// Evicts a state from the page cache, so that the next reads come from the device. After a failed sync, the
    /// cache may hold data that the device lacks.
    pub fn forget_cached(&self, number: u64) -> io::Result<()> {
        // An earlier process may have been killed between renaming the state and syncing the directory.
        sync_dir(&self.dir())?;
        visit(&self.state(number), &mut |path| forget_cached(&File::open(path)?, path))
    }

    /// Creates an empty directory for a new state.
    pub fn begin(&self) -> io::Result<PathBuf> {
        let part = self.dir().join(format!("{:016x}{UNFINISHED}", u64::from_le_bytes(random()?)));
        self.create()?;
        fs::create_dir(&part, 0o700).map(|()| part)
    }

    /// Creates the directory of the group, durably.
    pub fn create(&self) -> io::Result<()> {
        fs::create_dir_all(&self.dir(), 0o700)?;
        sync_dir(&self.store.join(APP_STATES))?;
        sync_dir(&self.store)
    }

    /// Makes everything in `part` durable, and then makes it the state with this number.
    pub fn complete(&self, part: &Path, number: u64) -> io::Result<()> {
        visit(part, &mut |path| File::open(path)?.sync_all())?;
        self.note_lack_of_checkpoint()?;
        fs::rename(part, &self.state(number))?;
        sync_dir(&self.dir())
    }

    /// Durably records that the newest state is about to get ahead of the log and the checkpoint.
    pub fn note_lack_of_checkpoint(&self) -> io::Result<()> {
        File::private(&self.dir().join(WITHOUT_CHECKPOINT), Open::Any)?.sync_all()?;
        sync_dir(&self.dir())
    }

    /// Whether the newest state may contain entries that neither the log nor a checkpoint covers.
    pub fn lacks_checkpoint(&self) -> bool {
        fs::exists(&self.dir().join(WITHOUT_CHECKPOINT))
    }

    /// Records that the newest state has its checkpoint, or does not need one.
    pub fn note_checkpoint(&self) -> io::Result<()> {
        self.remove_file(WITHOUT_CHECKPOINT)
    }

    /// The free space on the disk of `dir` in bytes, or `u64::MAX` if the system does not report it.
    pub fn room_in(dir: &Path) -> u64 {
        crate::directory::disk::free_space(dir)
    }

    /// Copies a state into the system's temporary directory, because a database may write when it is opened.
    /// Also returns the number of blocks that could not be read.
    pub fn temporary_copy(&self, number: u64) -> io::Result<(StateCopy, u64)> {
        let copy = StateCopy(temporary(&self.store, self.bytes(number)?).map_err(io::Error::other)?);
        COPY.copy(&self.state(number), copy.path()).map(|unreadable| (copy, unreadable))
    }

    /// Durably copies all states to a place that has none, whose replica then adopts them. Returns the number of
    /// blocks that could not be read.
    pub fn copy_to(&self, to: &Self) -> io::Result<u64> {
        to.create()?;
        let unreadable = COPY.copy(&self.dir(), &to.dir())?;
        visit(&to.dir(), &mut |path| File::open(path)?.sync_all())?;
        to.add_line(ANY_OWNER).map(|()| unreadable)
    }

    /// Removes the states that a crash has left unfinished.
    pub fn remove_unfinished(&self) -> io::Result<()> {
        for path in self.list()? {
            if !path.to_string_lossy().ends_with(UNFINISHED) {
                continue;
            }
            match fs::remove_dir_all(&path) {
                // An earlier attempt of the same start may still be removing it.
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                removed => removed?,
            }
        }
        Ok(())
    }

    /// Removes a state that has no successor. It is renamed first, so that a restart never opens a part of its files.
    pub fn discard(&self, number: u64) -> io::Result<()> {
        let renamed = self.dir().join(format!("{number}{UNFINISHED}"));
        fs::rename(&self.state(number), &renamed)?;
        sync_dir(&self.dir())?;
        fs::remove_dir_all(&renamed)
    }

    /// Moves a state into a subdirectory of the node's directory, and returns its path.
    pub fn set_aside(&self, number: u64) -> io::Result<PathBuf> {
        let aside = SetAside::states(&self.store, self.group).free();
        fs::rename(&self.state(number), &aside)?;
        sync_dir(&self.store)?;
        sync_dir(&self.dir()).map(|()| aside)
    }

    pub(crate) fn set_all_aside(&self) -> io::Result<()> {
        for number in self.numbers()? {
            self.set_aside(number)?;
        }
        Ok(())
    }

    /// Removes all states of the group, durably.
    pub(crate) fn remove(&self) -> io::Result<()> {
        fs::remove_dir_all(&self.dir())?;
        sync_dir(&self.store.join(APP_STATES))
    }

    /// Whether a recovery has assigned the state of `owner` to this replica.
    pub fn was_owned_by(&self, owner: StateOwner) -> io::Result<bool> {
        Ok(self.former_owners()?.lines().any(|line| line == ANY_OWNER || line == owner.to_string()))
    }

    fn former_owners(&self) -> io::Result<String> {
        match fs::read_uncached(&self.dir().join(FORMER_OWNERS)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(String::new()),
            read => Ok(String::from_utf8_lossy(&read?).into_owned()),
        }
    }

    /// Records that the replica `owner` is about to get a new store id. Does nothing if there is no state.
    pub fn add_former_owner(&self, owner: StateOwner) -> io::Result<()> {
        if !fs::exists(&self.dir()) {
            return Ok(());
        }
        if self.was_owned_by(owner)? {
            // An earlier call may have been killed before its sync.
            return sync_dir(&self.dir());
        }
        self.add_line(&owner.to_string())
    }

    fn add_line(&self, owner: &str) -> io::Result<()> {
        let path = self.dir().join(FORMER_OWNERS);
        let new = path.with_extension("new");
        let text = format!("{}{owner}\n", self.former_owners()?);
        let mut file = File::private(&new, Open::Emptied)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        fs::rename(&new, &path)?;
        sync_dir(&self.dir())
    }

    /// Call this once the state durably names its current owner.
    pub fn forget_former_owners(&self) -> io::Result<()> {
        self.remove_file(FORMER_OWNERS)
    }

    fn remove_file(&self, name: &str) -> io::Result<()> {
        match fs::remove_file(&self.dir().join(name)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            removed => removed.and_then(|()| sync_dir(&self.dir())),
        }
    }
}

/// A directory that is removed when this is dropped.
pub struct StateCopy(Temporary);

impl StateCopy {
    /// Where it is.
    pub fn path(&self) -> &Path {
        self.0.path()
    }
}

/// Calls `each` for all files below `dir`, and syncs all directories.
fn visit(dir: &Path, each: &mut dyn FnMut(&Path) -> io::Result<()>) -> io::Result<()> {
    for path in fs::list(dir)? {
        match fs::entry(&path)? {
            Entry::Dir => visit(&path, each)?,
            Entry::File(_) => each(&path)?,
            Entry::Other => {}
        }
    }
    sync_dir(dir)
}

/// Waits for a descriptor, because a failure would leave a rename in doubt.
fn sync_dir(dir: &Path) -> io::Result<()> {
    crate::directory::disk::with_descriptor(|| fs::sync_dir(dir))
}
