//! etcd's files in `member/`, and the takeover record, which is also kept there so that it survives a lost
//! store.

use std::collections::BTreeSet;
use std::fs::{self, File, TryLockError};
use std::io::{self, ErrorKind, Read};
use std::path::{Path, PathBuf};

use openraft_ctl::exit::Failure;
use serde::{Deserialize, Serialize};

use super::wal::{self, EtcdMember, RestoredLog};
use crate::program::directory::write_atomically;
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
pub(in crate::program) struct TakeoverRecord {
    /// A digest of the data and the member list.
    pub(super) digest: String,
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

/// The directory `member/` of a data directory.
#[derive(Clone)]
pub(in crate::program) struct EtcdFiles(PathBuf);

/// The output of `etcdutl snapshot restore`, locked against other processes.
pub(in crate::program) struct Restored {
    pub(super) database: File,
    pub(super) own: EtcdMember,
    pub(super) members: Vec<EtcdMember>,
}

impl EtcdFiles {
    pub(in crate::program) fn of(data: &Path) -> Self {
        Self(data.join("member"))
    }

    fn failed(&self) -> impl Fn(io::Error) -> Failure {
        move |error| Failure::error(format!("{} cannot be used: {error}", self.0.display()))
    }

    fn database(&self) -> PathBuf {
        self.0.join("snap/db")
    }

    pub(super) fn record(&self) -> Result<Option<TakeoverRecord>, Failure> {
        match fs::read(self.0.join(RECORD_FILE)) {
            Err(error) if [ErrorKind::NotFound, ErrorKind::NotADirectory].contains(&error.kind()) => Ok(None),
            text => text.and_then(|text| Ok(Some(serde_json::from_slice(&text)?))).map_err(|error| {
                Failure::error(format!("{} cannot be read: {error}", self.0.join(RECORD_FILE).display()))
            }),
        }
    }

    pub(super) fn save(&self, record: &TakeoverRecord) -> Result<(), Failure> {
        write_atomically(&self.0, RECORD_FILE, &serde_json::to_vec(record).expect("a note is valid JSON"))
            .map_err(self.failed())
    }

    /// Whether etcd's database is out of the way. If etcd is started again, it makes a new one.
    pub(super) fn is_retired(&self) -> bool {
        !self.database().exists()
    }

    /// Whether the files come from a restore that ran after the takeover in `record`.
    pub(super) fn is_restored_again(&self, record: &TakeoverRecord) -> bool {
        record.has_retired && !self.is_retired() && self.log().is_some()
    }

    fn log(&self) -> Option<RestoredLog> {
        let mut log = Vec::new();
        File::open(self.0.join("wal").join(FIRST_LOG)).ok()?.take(LOG_BYTES).read_to_end(&mut log).ok()?;
        wal::read(&log)
    }

    /// Returns `None` unless a completed restore created the files, and etcd has not run on them.
    pub(super) fn restored(&self) -> Result<Option<Restored>, Failure> {
        if self.0.join(SUPERSEDED).exists() || self.0.join(RETIRED).exists() || self.is_retired() {
            return Ok(None);
        }
        let mut database = File::open(self.database()).map_err(self.failed())?;
        // etcd takes the same lock before it writes anything.
        let is_in_use = matches!(database.try_lock(), Err(TryLockError::WouldBlock));
        // etcd prepares a second file as soon as it starts.
        let has_one_log = fs::read_dir(self.0.join("wal")).is_ok_and(|files| files.count() == 1);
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
        let bytes = database.metadata().map_err(self.failed())?.len();
        let index = Import::open(&mut database, bytes).and_then(|mut import| import.applied_index());
        let index = index.map_err(|error| {
            Failure::error(format!("{} cannot be used: {error}", self.database().display()))
        })?;
        let own =
            members.iter().find(|member| member.id == own_id).cloned().expect("the log lists its own member");
        // A restore writes this index last.
        Ok((index == members.len() as u64).then_some(Restored { database, own, members }))
    }

    /// Makes sure that these files are never taken over. etcd can still start on them.
    pub(in crate::program) fn supersede(&self) -> Result<(), Failure> {
        if self.log().is_some() && !self.0.join(SUPERSEDED).exists() {
            tracing::warn!(
                "the restored data in {} is ignored, because there is a store beside it",
                self.0.display()
            );
            write_atomically(&self.0, SUPERSEDED, &[]).map_err(self.failed())?;
        }
        Ok(())
    }

    /// Moves etcd's files to where neither etcd nor a later takeover finds them. Call it again after a crash.
    /// The empty `wal` directory stays, because RKE2 recognizes an initialized member by it.
    pub(super) fn retire(&self, record: &mut TakeoverRecord) -> Result<(), Failure> {
        if record.has_retired {
            return Ok(());
        }
        self.move_aside().map_err(self.failed())?;
        record.has_retired = true;
        self.save(record)
    }

    fn move_aside(&self) -> io::Result<()> {
        let retired = self.0.join(RETIRED);
        let wal = self.0.join("wal");
        if !self.is_retired() {
            fs::rename(self.0.join("snap"), &retired)?;
        }
        File::open(&self.0)?.sync_all()?;
        if wal.join(FIRST_LOG).exists() && retired.exists() {
            fs::rename(wal.join(FIRST_LOG), retired.join(FIRST_LOG))?;
            File::open(&wal)?.sync_all()?;
        }
        Ok(())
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
