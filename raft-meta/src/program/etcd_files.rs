//! etcd's files in `member/`, and the marker that keeps etcd from starting there.
//!
//! If an upgrade or a rollback puts etcd's image back, etcd must not serve. Without a log it would bootstrap an empty store,
//! and with its old log it would serve stale data. It exits if the only `*.wal` file has a name that it cannot parse, which is
//! what the marker is. Beside a real log the marker has no effect, so that log must be moved aside. Nothing is ever deleted.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use openraft_node::adapters::system::data_dir::inherit_owner;
use openraft_node::adapters::system::fs::{self, File, LockKind};

use super::directory::{if_found, write_atomically};
use crate::store::is_blank_database;

const MARKER: &str = "used-by-raft-meta.wal";
const MARKER_TEXT: &[u8] =
    b"raft-meta uses this directory. This file stops etcd, which would serve an empty store.\n";
/// The suffix of a file that was renamed where it is, because it could not be moved.
const MOVED_SUFFIX: &str = ".moved";
/// What a file system has in its root directory, which `member/wal` may be.
const LOST_AND_FOUND: &str = "lost+found";
const DIRECTORY_MODE: u32 = 0o700;

/// The directory `member/` of a data directory.
#[derive(Clone)]
pub(super) struct EtcdFiles(PathBuf);

fn name_of(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

/// Empty if there is no such directory.
fn entries_of(dir: &Path) -> io::Result<Vec<PathBuf>> {
    Ok(if_found(fs::list(dir))?.unwrap_or_default())
}

impl EtcdFiles {
    pub(super) fn of(data: &Path) -> Self {
        Self(data.join("member"))
    }

    pub(super) fn path(&self) -> &Path {
        &self.0
    }

    pub(super) fn wal(&self) -> PathBuf {
        self.0.join("wal")
    }

    fn snap(&self) -> PathBuf {
        self.0.join("snap")
    }

    pub(super) fn database(&self) -> PathBuf {
        self.snap().join("db")
    }

    /// The files that etcd has created in `wal/`: the segments of its log, oldest first, and any that it has prepared.
    pub(super) fn log_files(&self) -> io::Result<Vec<PathBuf>> {
        let mut files = entries_of(&self.wal())?;
        files.retain(|path| {
            let name = name_of(path);
            name != MARKER && name != LOST_AND_FOUND && !name.contains(MOVED_SUFFIX)
        });
        Ok(files)
    }

    fn segments(&self) -> io::Result<Vec<PathBuf>> {
        let mut files = self.log_files()?;
        files.retain(|path| path.extension().is_some_and(|extension| extension == "wal"));
        Ok(files)
    }

    pub(super) fn has_marker(&self) -> bool {
        fs::exists(&self.wal().join(MARKER))
    }

    pub(super) fn has_log(&self) -> bool {
        !self.segments().is_ok_and(|segments| segments.is_empty())
    }

    /// Whether there is a database of etcd. The blank one that etcd creates before it fails on the marker does not count.
    pub(super) fn has_database(&self) -> bool {
        if !fs::exists(&self.database()) {
            return false;
        }
        let was_etcd_stopped = self.has_marker() && !self.has_log();
        !(was_etcd_stopped && self.is_database_blank())
    }

    fn is_database_blank(&self) -> bool {
        let Ok(database) = File::open(self.database()) else { return false };
        let Ok(bytes) = database.len() else { return false };
        is_blank_database(database, bytes).unwrap_or(false)
    }

    /// Whether etcd could start with data here.
    pub(super) fn has_data(&self) -> bool {
        self.has_log() || self.has_database()
    }

    /// Whether `member/` exists only because of the marker, or of the empty `wal/` that is left if it is omitted.
    pub(super) fn is_made_by_member(&self, omits_marker: bool) -> bool {
        let is_usual = |path: &PathBuf| *path == self.wal() || *path == self.snap();
        let has_empty_wal = fs::list(&self.wal()).is_ok_and(|entries| entries.is_empty());
        (self.has_marker() || omits_marker && has_empty_wal)
            && !self.has_data()
            && self.wal_has_no_moved_files()
            && entries_of(&self.0).is_ok_and(|entries| entries.iter().all(is_usual))
    }

    fn wal_has_no_moved_files(&self) -> bool {
        entries_of(&self.wal())
            .is_ok_and(|entries| entries.iter().all(|path| !name_of(path).contains(MOVED_SUFFIX)))
    }

    /// Whether a process has locked the database, as a running etcd does.
    pub(super) fn is_in_use(&self) -> bool {
        File::open(self.database()).is_ok_and(|database| {
            matches!(database.try_lock(LockKind::Shared), Err(std::fs::TryLockError::WouldBlock))
        })
    }

    /// Durable on return.
    pub(super) fn write_marker(&self) -> io::Result<()> {
        if self.has_marker() {
            // An earlier process may have been killed before its sync.
            return fs::sync_dir(&self.wal());
        }
        create_dir(&self.0)?;
        create_dir(&self.wal())?;
        // The unfinished file must not be in `wal/`, where it would look like a sign that etcd has run.
        write_atomically(&self.0, MARKER, MARKER_TEXT)?;
        let written = self.0.join(MARKER);
        let marker = self.wal().join(MARKER);
        match fs::rename(&written, &marker) {
            Err(error) if is_on_another_disk(&error) => {
                fs::copy_content(&written, &marker)?;
                fs::remove_file(&written)?;
            }
            renamed => renamed?,
        }
        inherit_owner(&marker);
        fs::sync_dir(&self.wal())
    }

    /// Leaves `wal/` without the marker. RKE2 recognizes an initialized member by that directory.
    pub(super) fn omit_marker(&self) -> io::Result<()> {
        create_dir(&self.0)?;
        create_dir(&self.wal())?;
        if_found(fs::remove_file(&self.wal().join(MARKER)))?;
        fs::sync_dir(&self.wal())
    }

    /// Fails unless files in `wal/` can be renamed.
    pub(super) fn check_log_can_move(&self) -> io::Result<()> {
        // With this suffix, a probe that a crash leaves behind does not count as a file of etcd.
        let probe = self.wal().join(format!("probe{MOVED_SUFFIX}"));
        File::create(&probe)?;
        fs::remove_file(&probe)
    }

    /// Renames the blank database of an etcd that the marker has stopped. Without the marker, it would count as newer data.
    pub(super) fn rename_blank_database(&self) -> io::Result<()> {
        if self.has_database() || !fs::exists(&self.database()) {
            return Ok(());
        }
        tracing::warn!(
            "etcd was started on this directory, and has exited: check which image your installer uses"
        );
        rename_in_place(&self.database())?;
        fs::sync_dir(&self.snap())
    }

    /// Renames `snap/` to `target`, durably. If it is a mount point, only the database is renamed, where it is.
    pub(super) fn move_database(&self, target: &Path) -> io::Result<()> {
        match fs::rename(&self.snap(), target) {
            Err(error) if is_on_another_disk(&error) => {
                rename_in_place(&self.database())?;
                fs::sync_dir(&self.snap())
            }
            renamed => renamed.and_then(|()| fs::sync_dir(&self.0)),
        }
    }

    /// Moves the segments of the log into the directory `target`, durably. On a disk of their own, they are renamed there instead.
    ///
    /// The oldest go first, so that a crash never leaves a log that lacks its end.
    pub(super) fn move_log(&self, target: &Path) -> io::Result<()> {
        let segments = self.segments()?;
        if segments.is_empty() {
            return Ok(());
        }
        create_dir(target)?;
        for segment in segments {
            let moved = target.join(name_of(&segment));
            let renamed =
                if fs::exists(&moved) { rename_in_place(&segment) } else { fs::rename(&segment, &moved) };
            match renamed {
                Err(error) if is_on_another_disk(&error) => rename_in_place(&segment)?,
                renamed => renamed?,
            }
        }
        fs::sync_dir(target)?;
        fs::sync_dir(&self.wal())
    }

    /// The first of `name`, `name-2` and so on in `member/` that has no database yet. A retry thus uses the same one.
    pub(super) fn free_directory(&self, name: &str) -> PathBuf {
        free_path(&self.0.join(name), |dir| fs::exists(&dir.join("snap")))
    }
}

/// Whether a rename has failed because its source is a mount point, or is on another file system than its target.
fn is_on_another_disk(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::CrossesDevices | ErrorKind::ResourceBusy)
}

/// Does nothing if `dir` exists. Durable on return.
pub(super) fn create_dir(dir: &Path) -> io::Result<()> {
    if !fs::exists(dir) {
        fs::create_dir(dir, DIRECTORY_MODE)?;
        inherit_owner(dir);
    }
    dir.parent().map_or(Ok(()), fs::sync_dir)
}

fn rename_in_place(file: &Path) -> io::Result<()> {
    fs::rename(file, &free_path(&with_suffix(file, MOVED_SUFFIX), fs::exists))
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    path.with_file_name(name_of(path) + suffix)
}

fn free_path(wanted: &Path, is_taken: fn(&Path) -> bool) -> PathBuf {
    let mut path = wanted.to_owned();
    let mut number = 1;
    while is_taken(&path) {
        number += 1;
        path = with_suffix(wanted, &format!("-{number}"));
    }
    path
}
