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
    /// The rows of `slots` in the replica `found`, up to the entry `last`. `None` if there are no slots, or if the
    /// application has not read the replica's state.
    pub(super) fn of(dir: &Path, found: &GroupExamination, last: LogId<u64>, slots: SlotSet) -> Option<Self> {
        let state = found.state.as_ref()?;
        if !state.is_used || slots.is_empty() {
            return None;
        }
        let first_unapplied = state.applied.next_index();
        let mut end = last.index + 1;
        for corrupt in &found.damaged_entries {
            if corrupt.end > first_unapplied {
                end = end.min(corrupt.start);
            }
        }
        Some(Self { dir: dir.to_owned(), group: found.group, slots, entries: first_unapplied..end })
    }

    pub(super) fn describe(&self) -> String {
        let Self { dir, group, slots, .. } = self;
        format!(
            "the rows that {} has of slots {slots} are written to set-aside-rows-group-{group}-*.jsonl in the new \
             node's directory",
            dir.display()
        )
    }

    /// Applies the remaining entries to a copy of the state in `source`, and writes the rows to the directory `to`.
    pub(super) async fn save(&self, source: &Survivor, to: &Path) -> Result<(), StorageError> {
        let Self { dir, group, slots, mut entries } = self.clone();
        let action = format!("setting aside the rows that {} has of slots {slots}", dir.display());
        let opener = source.opener.as_ref().expect("the application has read this state");
        let state = stored_state(&source.store, group, opener)?;
        let to = to.to_owned();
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
