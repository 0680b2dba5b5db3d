//! Recognizes the files of a restore in `member/`, and retires them. The takeover record is kept there too, so that it
//! survives a lost store.

use std::collections::BTreeSet;
use std::fs::TryLockError;
use std::io::{self, ErrorKind, Read};

use openraft_ctl::exit::Failure;
use openraft_node::StateError;
use openraft_node::adapters::system::fs::{self, File, LockKind};
use serde::{Deserialize, Serialize};

use super::wal::{self, EtcdMember, RestoredLog};
use crate::program::directory::write_atomically;
use crate::program::etcd_files::EtcdFiles;
use crate::store::Import;

const RECORD_FILE: &str = "raft-meta-takeover";
/// Marks that another store was started in this directory, so etcd's data in it is older.
const SUPERSEDED: &str = "raft-meta-superseded";
/// Once `snap` has been renamed to this, the data is never converted again.
const RETIRED: &str = "taken-over";
const FIRST_LOG: &str = "0000000000000000-0000000000000000.wal";
/// How much of the preallocated log is read. A restore fills far less, and etcd would append right after that.
const LOG_BYTES: u64 = 1 << 20;

/// What a member has learned and decided about its restored directory. This is a stored format.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(expecting = "struct Note")] // The name that parse errors show.
pub(super) struct TakeoverRecord {
    /// A digest of the data and the member list.
    pub(super) digest: String,
    /// The fingerprint of the snapshot alone. Release 0.5.0 does not record it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) snapshot: Option<String>,
    /// This member's own peer address, and the names and addresses of the others.
    pub(super) address: String,
    pub(super) others: Vec<(String, String)>,
    /// Members of a cluster that still had a leader after this restore.
    pub(super) old_peers: BTreeSet<String>,
    /// If this member converts the data: its id, followed by those that it has reserved for the others.
    pub(super) ids: Vec<u64>,
    /// The same ids, once they are final. The members that join pass them on, in case the converter is down.
    pub(super) reserved: Vec<u64>,
    /// The new cluster's id, until a majority of these members are its voters.
    pub(super) lacks_voters: Option<String>,
    /// Whether etcd's files have been retired, so that any others are from a later restore.
    pub(super) has_retired: bool,
}

/// The output of `etcdutl snapshot restore`.
pub(super) struct Restored {
    /// The database, which is locked against other processes while it is open.
    _lock: File,
    pub(super) own: EtcdMember,
    pub(super) members: Vec<EtcdMember>,
}

impl EtcdFiles {
    fn failed(&self) -> impl Fn(io::Error) -> Failure {
        move |error| Failure::error(format!("{} cannot be used: {error}", self.path().display()))
    }

    pub(super) fn record(&self) -> Result<Option<TakeoverRecord>, Failure> {
        let path = self.path().join(RECORD_FILE);
        match fs::read(&path) {
            Err(error) if [ErrorKind::NotFound, ErrorKind::NotADirectory].contains(&error.kind()) => Ok(None),
            text => text
                .and_then(|text| Ok(Some(serde_json::from_slice(&text)?)))
                .map_err(|error| Failure::error(format!("{} cannot be read: {error}", path.display()))),
        }
    }

    pub(super) fn save(&self, record: &TakeoverRecord) -> Result<(), Failure> {
        let text = serde_json::to_vec(record).expect("a record is valid JSON");
        write_atomically(self.path(), RECORD_FILE, &text).map_err(self.failed())
    }

    /// Whether the files come from a restore that ran after the takeover in `record`.
    pub(super) fn is_restored_again(&self, record: &TakeoverRecord) -> bool {
        record.has_retired && self.is_fresh_restore()
    }

    /// Whether there is a database, with a log to which etcd has added nothing since a restore.
    pub(in crate::program) fn is_fresh_restore(&self) -> bool {
        self.has_database() && self.log().is_some()
    }

    fn log(&self) -> Option<RestoredLog> {
        let mut log = Vec::new();
        File::open(self.wal().join(FIRST_LOG)).ok()?.take(LOG_BYTES).read_to_end(&mut log).ok()?;
        wal::read(&log)
    }

    pub(super) fn open_database(&self) -> Result<Import<File>, StateError> {
        let database = File::open(self.database())?;
        let bytes = database.len()?;
        Import::open(database, bytes)
    }

    /// Returns `None` unless a completed restore created the files, and etcd has not run on them.
    pub(super) fn restored(&self) -> Result<Option<Restored>, Failure> {
        let is_outdated = [SUPERSEDED, RETIRED].iter().any(|name| fs::exists(&self.path().join(name)));
        if is_outdated || !self.has_database() {
            return Ok(None);
        }
        let database = File::open(self.database()).map_err(self.failed())?;
        // etcd takes the same lock before it writes anything.
        let is_in_use = matches!(database.try_lock(LockKind::Exclusive), Err(TryLockError::WouldBlock));
        // etcd prepares a second file as soon as it starts.
        let has_one_log = self.log_files().is_ok_and(|files| files.len() == 1);
        let Some(RestoredLog { own_id, members }) = self.log() else { return Ok(None) };
        if !has_one_log {
            return Ok(None);
        }
        if is_in_use {
            return Err(Failure::error(format!(
                "{} is in use by another process",
                self.database().display()
            )));
        }
        let index = self.open_database().and_then(|mut import| import.applied_index());
        let index = index.map_err(|error| {
            Failure::error(format!("{} cannot be used: {error}", self.database().display()))
        })?;
        // A restore writes this index last.
        if index != members.len() as u64 {
            return Ok(None);
        }
        let own =
            members.iter().find(|member| member.id == own_id).cloned().expect("the log lists its own member");
        Ok(Some(Restored { _lock: database, own, members }))
    }

    /// Makes sure that these files are never taken over. etcd can still start on them.
    pub(in crate::program) fn supersede(&self) -> Result<(), Failure> {
        if self.log().is_some() && !fs::exists(&self.path().join(SUPERSEDED)) {
            tracing::warn!(
                "the restored data in {} is ignored, because there is a store beside it",
                self.path().display()
            );
            write_atomically(self.path(), SUPERSEDED, &[]).map_err(self.failed())?;
        }
        Ok(())
    }

    /// Moves etcd's files to where neither etcd nor a later takeover finds them. This is the first step that etcd cannot
    /// start after. Call it again after a crash.
    pub(super) fn retire(&self, record: &mut TakeoverRecord, omits_marker: bool) -> Result<(), Failure> {
        if record.has_retired {
            return Ok(());
        }
        self.move_to_retired(omits_marker).map_err(self.failed())?;
        record.has_retired = true;
        self.save(record)
    }

    fn move_to_retired(&self, omits_marker: bool) -> io::Result<()> {
        if omits_marker {
            self.check_log_can_move()?;
        } else {
            // The marker has no effect yet, and proves the same.
            self.write_marker()?;
        }
        let retired = self.path().join(RETIRED);
        if self.has_database() {
            self.move_database(&retired)?;
        }
        // An earlier process may have been killed before it synced that rename.
        fs::sync_dir(self.path())?;
        self.move_log(&retired)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_note_of_release_0_5_0_is_read() {
        let text = r#"{"digest":"ab","address":"a:1","others":[["b","b:1"]],"old_peers":["c:1"],"ids":[7,8],"reserved":[7,8],"lacks_voters":"9f","has_retired":true}"#;
        assert_eq!(
            serde_json::to_string(&serde_json::from_str::<TakeoverRecord>(text).unwrap()).unwrap(),
            text
        );
    }
}
