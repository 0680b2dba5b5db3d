//! The names of everything that a store has in its directory.

use openraft_adapters::system::data_dir::SET_ASIDE;

/// The marker, which says whose directory this is.
pub(crate) const MARKER: &str = "openraft-store";
/// The next marker, while it is written.
pub(crate) const NEW_MARKER: &str = "openraft-store.new";
/// The file that is locked while a process has the directory open.
pub(crate) const LOCK_FILE: &str = "lock";
/// A restore builds its store in this subdirectory. While it exists, no empty store may be created.
pub(crate) const RESTORE: &str = "unfinished-restore";
/// The directory with the segments of the logs.
pub(crate) const LOG: &str = "log";
/// The directory with the snapshots.
pub(crate) const SNAPSHOTS: &str = "snapshots";
/// The directory with the states of applications that keep theirs on disk.
pub(crate) const APP_STATES: &str = "app-states";
/// A node's list of states that must not be used. The store only touches this file to set it aside.
pub(crate) const FENCED_STATES: &str = "fenced-states";
/// The ballast file. It has no content, so it stays when a store is set aside, and serves the next one.
pub(crate) const BALLAST: &str = "ballast";
/// If this file exists, a store may be created next to unrelated files.
pub(crate) const SHARED: &str = "shared-directory";
/// The high-water mark of sled's log.
pub(crate) const HIGH_WATER_MARK_FILE: &str = "db-evidence";
/// The suffix of a subdirectory's name until all its files are in it.
pub(crate) const UNFINISHED: &str = ".part";
/// sled's log.
pub(crate) const DB: &str = "db";
/// sled's settings.
pub(crate) const CONF: &str = "conf";
/// sled's directory for large pages, which stays empty.
pub(crate) const BLOBS: &str = "blobs";

/// Whether sled treats a file with this name as its own.
pub(crate) fn belongs_to_sled(name: &str) -> bool {
    name == DB || name == CONF || name.starts_with("snap.")
}

/// Whether a file or directory with this name is part of the database, including its high-water mark.
pub(crate) fn belongs_to_database(name: &str) -> bool {
    belongs_to_sled(name) || [BLOBS, HIGH_WATER_MARK_FILE].contains(&name)
}

/// When sled opens, it writes its page table under this name and then renames it. After a crash, it would
/// mistake a partly written file for the newest table.
pub(crate) fn is_half_written(name: &str) -> bool {
    name.starts_with("snap.") && name.ends_with(".generating")
}

/// Whether a file or directory with this name holds a part of the store. The lock does not.
pub(crate) fn belongs_to_store(name: &str) -> bool {
    let others = [BLOBS, MARKER, NEW_MARKER, HIGH_WATER_MARK_FILE, LOG, SNAPSHOTS, APP_STATES];
    belongs_to_sled(name) || others.contains(&name)
}

/// The number in the name of a store that was set aside.
pub(crate) fn set_aside_number(name: &str) -> Option<u32> {
    name.strip_prefix(SET_ASIDE)?.parse().ok()
}

/// Whether this is the name of a store that was set aside, here or by a tool that keeps a copy.
pub(crate) fn is_set_aside(name: &str) -> bool {
    name.starts_with(SET_ASIDE) && !is_being_set_aside(name)
}

/// Whether this is the name of a store that is being set aside.
pub(crate) fn is_being_set_aside(name: &str) -> bool {
    name.strip_suffix(UNFINISHED).and_then(set_aside_number).is_some()
}
