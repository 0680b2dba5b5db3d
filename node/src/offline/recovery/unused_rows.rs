//! Writes the rows that a combination cannot use to files in the new node's directory, before anything else changes.

use std::ops::Range;
use std::path::{Path, PathBuf};

use openraft_adapters::StorageError;
use openraft_client::SlotSet;
use openraft_engine::{LogId, LogIdOptionExt};

use super::Survivor;
use super::states::blocking;
use crate::base::pipe::CHUNK_BYTES;
use crate::offline::examination::group::GroupExamination;
use crate::offline::examination::state::stored_state;
use crate::state::disk::salvage::Salvage;

/// Rows in a replica that the new cluster does not get.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct UnusedRows {
    pub(super) dir: PathBuf,
    group: u64,
    slots: SlotSet,
    /// The readable entries that its state has not applied.
    entries: Range<u64>,
}

impl UnusedRows {
    /// `None` unless the application has read the replica's state.
    pub(super) fn of(dir: &Path, found: &GroupExamination, last: LogId<u64>, slots: SlotSet) -> Option<Self> {
        let next =
            found.state.as_ref().filter(|state| state.is_used && !slots.is_empty())?.applied.next_index();
        let corrupt = found.damaged_entries.iter().filter(|range| range.end > next);
        let end = corrupt.map(|range| range.start).fold(last.index + 1, u64::min);
        Some(Self { dir: dir.to_owned(), group: found.group, slots, entries: next..end })
    }

    pub(super) fn describe(&self) -> String {
        let Self { dir, group, slots, .. } = self;
        format!(
            "the rows that {} has of slots {slots} are written to set-aside-rows-group-{group}-*.jsonl in the new \
             node's directory",
            dir.display()
        )
    }

    /// Reads them in `source`, and writes them to the directory `to`.
    pub(super) async fn save(&self, source: &Survivor, to: &Path) -> Result<(), StorageError> {
        let Self { dir, group, slots, mut entries } = self.clone();
        let action = format!("setting aside the rows that {} has of slots {slots}", dir.display());
        let opener = source.opener.as_ref().expect("the application has read this state");
        let (state, to) = (stored_state(&source.store, group, opener)?, to.to_owned());
        let mut salvage = blocking(&action, move || Salvage::begin(&state, slots, to)).await?;
        let log = source.store.log(group).reader();
        while !entries.is_empty() {
            let read = log.read(entries.clone(), CHUNK_BYTES as u64).await;
            let read = read.map_err(|error| StorageError::new(&action, &error))?;
            entries.start =
                read.end_index().ok_or_else(|| StorageError::message(&action, "entries are missing"))?;
            salvage = blocking(&action, move || salvage.replay(&read)).await?;
        }
        blocking(&action, move || salvage.finish()).await
    }
}
