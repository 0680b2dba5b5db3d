//! Lists the entries of a stopped node's log, one [`ListedEntry`] each. The application's data is never decoded.

use std::ops::Range;
use std::path::Path;

use openraft_adapters::{Entry, EntryPayload};
use openraft_engine::{LogIdOptionExt, RaftEntry};
use openraft_storage_sled::SledStore;
use serde::Serialize;

use super::reading::BATCH_BYTES_MAX;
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

    fn unreadable(index: u64, detail: String) -> Self {
        Self { index, term: None, kind: "damaged", bytes: 0, detail }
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
        let log = store.log(group);
        let log_state = log.log_state().await?;
        let reader = log.reader();
        let mut next = indexes.start.max(log_state.purged.next_index());
        let end = indexes.end.min(log_state.last_log_id.next_index());

        let mut listed = Vec::new();
        while next < end {
            let mut result = reader.read(next..end, BATCH_BYTES_MAX).await;
            if result.is_err() {
                // The error may be about any entry in the batch, so try the first one alone.
                result = reader.read(next..next + 1, 1).await;
            }
            match result {
                Ok(entries) if entries.first_index() == Some(next) => {
                    listed.extend(entries.iter().map(ListedEntry::of));
                }
                Ok(_) => listed.push(ListedEntry::unreadable(next, "it is missing".to_owned())),
                Err(error) => listed.push(ListedEntry::unreadable(next, error.to_string())),
            }
            next = listed.last().map_or(end, |last| last.index + 1);
        }
        Ok(listed)
    }
}
