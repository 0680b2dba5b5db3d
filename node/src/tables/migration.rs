//! Moves the state of a former [`DiskApp`](crate::DiskApp) into tables.
//!
//! The tables are built in a subdirectory. Once they are durable and verified, the old file is renamed, so that
//! an older version of the application cannot continue with it. From then on, any file with the old name is
//! ignored. Finally, the tables move up into the state's directory.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use openraft_adapters::system::fs::{self, Entry};
use openraft_storage_sled::StatePlace;
use openraft_tables::{Error, ErrorKind as TableErrorKind, Pool, Store, Writer};

use crate::state::disk::app::Opening;
use crate::state::disk::error::StateError;
use crate::state::disk::records::RECORDS;

const UNFINISHED: &str = "migrating";
const MIGRATED: &str = "migrated";
const CACHE_BYTES: usize = 4 << 20;

type Records = Vec<(Vec<u8>, Vec<u8>)>;
type Copy = fn(&Path, &mut Writer) -> Result<Records, StateError>;

/// Converts the database of a former [`DiskApp`](crate::DiskApp) into tables when its node starts.
#[derive(Clone, Copy, Debug)]
pub struct Migration {
    file: &'static str,
    copy: Copy,
}

impl Migration {
    /// Creates a migration that calls `copy` with the path of `file`, if a state's directory contains that
    /// file and no tables.
    ///
    /// `copy` must put all rows into the tables, and return what
    /// [`DiskApp::records`](crate::DiskApp::records) used to return. It must verify the file first, or
    /// existing corruption would be stored under valid checksums.
    ///
    /// The node waits until the disk has enough free space for a second copy of the file, and starts over
    /// after a crash. When it is done, it appends `.migrated` to the file's name, and you can delete the
    /// file.
    pub fn new(file: &'static str, copy: Copy) -> Self {
        Self { file, copy }
    }

    pub(super) fn run_if_due(self, opening: &Opening) -> Result<(), StateError> {
        let dir = &opening.directory;
        let unfinished = dir.join(UNFINISHED);
        if !Store::is_in(dir)? {
            match (length_of(&dir.join(self.file))?, length_of(&self.kept_in(dir))?) {
                (Some(bytes), None) => self.prepare(opening, bytes)?,
                (Some(_), Some(_)) if !Store::is_in(&unfinished)? => {
                    let file = self.file;
                    return Err(StateError::damaged(format!(
                        "its tables are missing. If {file} holds the state, move {file}.{MIGRATED} out of \
                         the directory"
                    )));
                }
                _ => {}
            }
            if Store::is_in(&unfinished)? {
                // A killed process may have renamed the old file without syncing the directory.
                fs::sync_dir(dir)?;
                Store::relocate(&unfinished, dir)?;
            }
        }
        remove(&unfinished)
    }

    fn kept_in(self, dir: &Path) -> PathBuf {
        dir.join(format!("{}.{MIGRATED}", self.file))
    }

    /// Builds the tables in the subdirectory from the old file, whose size is `bytes`, and renames that file.
    fn prepare(self, Opening { group, directory, reporter }: &Opening, bytes: u64) -> Result<(), StateError> {
        let former = directory.join(self.file);
        let unfinished = directory.join(UNFINISHED);
        // Migrate one group at a time, or several would count on the same free space.
        let _turn = reporter.turn_to_migrate();
        remove(&unfinished)?;
        // Also ask the file system, because an offline tool has no node that tracks the disk.
        if !reporter.has_room(bytes) || StatePlace::room_in(directory) < bytes {
            let file = self.file;
            let mib = bytes.div_ceil(1 << 20);
            return Err(StateError::no_room(format!(
                "migrating {file} into tables needs up to {mib} MiB, but the disk does not have that much \
                 free space"
            )));
        }
        tracing::info!(group, file = %former.display(), bytes, "migrating the state into tables");
        fs::create_dir(&unfinished, 0o700)?;
        fs::sync_dir(directory)?;
        // If the cleanup fails, the next attempt removes the files.
        self.fill(&former, &unfinished, reporter.pool()).inspect_err(|_| drop(remove(&unfinished)))?;
        let kept = self.kept_in(directory);
        fs::rename(&former, &kept)?;
        tracing::info!(
            group, file = %kept.display(),
            "migrated the state into tables; you can delete this file once the node is serving"
        );
        Ok(())
    }

    fn fill(self, former: &Path, dir: &Path, pool: &Pool) -> Result<(), StateError> {
        let store = Store::open(dir, pool, CACHE_BYTES).map_err(of_new_file)?;
        // Keep the errors of `copy` separate, because they concern the old file.
        let mut copied = Ok(());
        let loaded = store.load(|tables| {
            match (self.copy)(former, tables) {
                Ok(records) => {
                    for (key, value) in &records {
                        tables.put(RECORDS, key, value);
                    }
                }
                Err(error) => copied = Err(error),
            }
            Ok(())
        });
        loaded.map_err(of_new_file).and(copied)?;
        store.sync().and_then(|()| store.verify()).map_err(of_new_file)
    }
}

/// Converts an error of the new tables. Corruption in them does not mean that the state is corrupt.
fn of_new_file(error: Error) -> StateError {
    match error.kind() {
        TableErrorKind::Damaged => {
            StateError::new(format!("migrating the state into tables failed: {error}"))
        }
        _ => error.into(),
    }
}

fn length_of(file: &Path) -> Result<Option<u64>, StateError> {
    match fs::entry(file) {
        Ok(Entry::File(bytes)) => Ok(Some(bytes)),
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error.into()),
        _ => Ok(None),
    }
}

fn remove(dir: &Path) -> Result<(), StateError> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => Ok(removed?),
    }
}

fn is_foreign(path: &Path) -> bool {
    path.extension().is_none_or(|extension| extension != MIGRATED && extension != "new")
}

/// Fails if `dir` has another database's files but no tables. Creating tables there would hide those files
/// from a later migration.
pub(super) fn check_nothing_is_left(dir: &Path) -> Result<(), StateError> {
    match fs::list(dir)?.into_iter().find(|path| is_foreign(path)) {
        Some(file) if !Store::is_in(dir)? => Err(StateError::new(format!(
            "it has no tables, but contains {}: run the application that wrote this file, or one with a \
             TableApp::migration for it",
            file.display()
        ))),
        _ => Ok(()),
    }
}
