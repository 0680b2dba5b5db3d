//! `ListedEntry`: what an entry of a stopped node's log is, without the application's data.

use std::ops::Range;
use std::path::Path;

use openraft_adapters::{Entry, EntryPayload};
use openraft_engine::{LogIdOptionExt, RaftEntry};
use openraft_storage_sled::SledStore;
use serde::Serialize;

use super::{Examination, ExaminationError, open};
use crate::base::any_types::AnyTypes;

/// A summary of one log entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct ListedEntry {
    /// The entry's index in the log.
    pub index: u64,
    /// The term in which the entry was written. `None` if the entry is corrupt.
    pub term: Option<u64>,
    /// One of `write`, `members`, `plan`, `blank` or `damaged`.
    pub kind: &'static str,
    /// The entry's stored size, in bytes.
    pub bytes: u64,
    /// The voters and learners of a membership entry, or why the entry cannot be read.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub detail: String,
}

impl ListedEntry {
    fn of(entry: &Entry<AnyTypes>) -> Self {
        let (kind, detail) = match &entry.payload {
            EntryPayload::Normal(_) => ("write", String::new()),
            EntryPayload::Blank if entry.plan_change().is_some() => ("plan", String::new()),
            EntryPayload::Blank => ("blank", String::new()),
            EntryPayload::Membership(members) => {
                let learners: Vec<_> = members.nodes().keys().filter(|id| !members.is_voter(id)).collect();
                ("members", format!("voters {:?}, learners {learners:?}", members.voters()))
            }
        };
        Self {
            index: entry.log_id.index,
            term: Some(entry.log_id.leader_id.term),
            kind,
            bytes: entry.size(),
            detail,
        }
    }
}

impl Examination {
    /// Lists the entries at `indexes` in a stopped node's log of `group`. This does not modify the directory.
    ///
    /// # Errors
    /// The same as for [`read`](Self::read).
    pub async fn entries(
        dir: impl AsRef<Path>,
        group: u64,
        indexes: Range<u64>,
    ) -> Result<Vec<ListedEntry>, ExaminationError> {
        let store = open(dir.as_ref(), SledStore::open_read_only).await??;
        let (log, mut listed) = (store.log(group), Vec::new());
        let (state, reader) = (log.log_state().await?, log.reader());
        let (mut index, end) =
            (indexes.start.max(state.purged.next_index()), indexes.end.min(state.last_log_id.next_index()));
        while index < end {
            // An error may concern any of the entries.
            let many = reader.read(index..end, 1 << 20).await;
            let read = if many.is_ok() { many } else { reader.read(index..index + 1, 1).await };
            match read {
                Ok(entries) if entries.first_index() == Some(index) => {
                    listed.extend(entries.iter().map(ListedEntry::of))
                }
                failed => {
                    let detail =
                        failed.map_or_else(|error| error.to_string(), |_| "it is missing".to_owned());
                    listed.push(ListedEntry { index, term: None, kind: "damaged", bytes: 0, detail });
                }
            }
            index = listed.last().map_or(end, |last| last.index + 1);
        }
        Ok(listed)
    }
}
