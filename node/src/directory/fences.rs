//! `Fences`: records in a file which of a node's replicas have diverged from the majority.

use std::collections::BTreeMap;
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use openraft_adapters::system::data_dir::SetAside;
use openraft_adapters::system::fs::{self, File, Open};
use openraft_adapters::{Fenced, StateFence, StorageError};
use openraft_engine::{Replica, StoreId};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::NodeDirectory;
use super::markers::{read_marker, write_marker};

/// The store takes this file along when it is set aside.
pub(crate) const FILE: &str = "fenced-states";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Stage {
    /// The replica is fenced, and is fetching the majority's state.
    Fetches,
    /// It has received that state, and is serving.
    Replaced,
    /// It has diverged again, and stays fenced until an operator intervenes.
    DiffersAgain,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FenceRecord {
    /// The record does not apply to a later replica of the group.
    store_id: StoreId,
    pub(crate) stage: Stage,
    /// The entry as of which the state has diverged.
    pub(crate) index: u64,
    donors: Vec<Replica<u64>>,
}

impl FenceRecord {
    fn fenced(&self) -> Option<Fenced<u64>> {
        let next = match self.stage {
            Stage::Replaced => return None,
            Stage::Fetches => "the node is waiting for the majority's state",
            Stage::DiffersAgain => {
                "it was already replaced once, so an operator must step in (see `raftctl health`)"
            }
        };
        let cause = format!(
            "it differs from the majority of voters as of entry {}; {next}. This is recorded in the file \
             `{FILE}` in the data directory",
            self.index
        );
        let mut fenced = Fenced::new(StorageError::message("using the state", cause), self.donors.clone());
        fenced.fetches = self.stage == Stage::Fetches;
        Some(fenced)
    }

    /// Fences a copy of the state, which is group 0 of the store in `dir`. This call blocks.
    #[cfg(feature = "sled")]
    pub(crate) fn write_for_copy(self, dir: &Path, store_id: StoreId) -> io::Result<()> {
        write_marker(dir, FILE, &FenceRecords::from([(0, Self { store_id, donors: Vec::new(), ..self })]))
    }
}

/// By group number.
type FenceRecords = BTreeMap<u64, FenceRecord>;

fn read(dir: &Path) -> Result<FenceRecords, String> {
    read_marker(dir, FILE).map(Option::unwrap_or_default).map_err(|cause| {
        format!(
            "{} records this node's diverged states, but cannot be read ({cause}): move that file aside, and \
             the states will be compared again",
            dir.join(FILE).display()
        )
    })
}

/// For the offline tools: why the state of a replica in `dir` must not be used, if it is fenced.
#[cfg(feature = "sled")]
pub(crate) fn why_fenced(dir: &Path, group: u64, store_id: StoreId) -> Option<String> {
    let record = match read(dir) {
        Ok(mut records) => records.remove(&group)?,
        Err(unreadable) => return Some(unreadable),
    };
    if record.store_id != store_id || record.stage == Stage::Replaced {
        return None;
    }
    Some(format!(
        "its state differs from the majority of voters as of entry {} (to use it anyway, move {} aside)",
        record.index,
        dir.join(FILE).display()
    ))
}

#[derive(Default)]
pub(crate) struct Fences {
    /// Unset if fencing is disabled.
    dir: OnceLock<PathBuf>,
    records: Mutex<FenceRecords>,
    /// The records that are in the file.
    saved: Mutex<FenceRecords>,
    /// Whether the last attempt to write the file has failed.
    has_failed: AtomicBool,
}

impl Fences {
    /// Enables fencing. Call this before the first replica starts. An error is a message for the operator.
    pub(crate) fn open(&self, dir: &Path) -> Result<(), String> {
        let records = read(dir)?;
        *self.records.lock() = records.clone();
        *self.saved.lock() = records;
        self.dir.get_or_init(|| dir.to_owned());
        Ok(())
    }

    /// Creates the fence for a replica that is starting, if fencing is enabled.
    pub(crate) fn make(&self, group: u64, store_id: StoreId) -> Option<Arc<StateFence<u64>>> {
        self.dir.get()?;
        let fence = Arc::new(StateFence::default());
        if let Some(fenced) = self.record_for(group, store_id).and_then(|record| record.fenced()) {
            fence.raise(fenced);
        }
        Some(fence)
    }

    pub(crate) fn record_for(&self, group: u64, store_id: StoreId) -> Option<FenceRecord> {
        self.records.lock().get(&group).filter(|record| record.store_id == store_id).cloned()
    }

    /// The record of a fenced replica of the node in `dir`. A failed replica does not report its store, so any record
    /// for its group counts then.
    #[cfg(feature = "sled")]
    pub(crate) fn of_fenced(
        &self,
        dir: &Path,
        group: u64,
        store_id: Option<StoreId>,
    ) -> Result<Option<FenceRecord>, String> {
        let record = match self.dir.get() {
            Some(_) => self.records.lock().get(&group).cloned(),
            // An earlier run may have fenced states.
            None => read(dir)?.remove(&group),
        };
        Ok(record.filter(|record| {
            record.stage != Stage::Replaced && store_id.is_none_or(|id| id == record.store_id)
        }))
    }

    pub(crate) fn groups(&self) -> Vec<u64> {
        self.records.lock().keys().copied().collect()
    }

    /// Fences a state that differs from that of the `donors` as of the entry at `index`.
    pub(crate) fn raise(
        &self,
        (group, store_id): (u64, StoreId),
        fence: &StateFence<u64>,
        index: u64,
        donors: Vec<Replica<u64>>,
    ) {
        let stage =
            if self.record_for(group, store_id).is_some() { Stage::DiffersAgain } else { Stage::Fetches };
        let record = FenceRecord { store_id, stage, index, donors };
        self.records.lock().insert(group, record.clone());
        fence.raise(record.fenced().expect("both stages are fenced"));
    }

    /// Adds or updates donors, because the original ones may have left the group.
    pub(crate) fn add_donors(
        &self,
        group: u64,
        fence: &StateFence<u64>,
        more: impl Iterator<Item = Replica<u64>>,
    ) {
        let mut records = self.records.lock();
        let Some(FenceRecord { donors, .. }) = records.get_mut(&group) else { return };
        for donor in more {
            match donors.iter_mut().find(|known| known.node_id == donor.node_id) {
                Some(known) => *known = donor,
                None => donors.push(donor),
            }
        }
        fence.set_donors(donors.clone());
    }

    /// Updates the record of a running replica. Returns whether its state was replaced since the last call. If the
    /// node stops before this is saved, the replica is fenced again after the restart.
    pub(crate) fn follow(&self, group: u64, store_id: StoreId, is_raised: bool) -> bool {
        let mut records = self.records.lock();
        match records.get_mut(&group) {
            Some(record) if record.store_id != store_id => {
                records.remove(&group);
                false
            }
            Some(record) if !is_raised => {
                std::mem::replace(&mut record.stage, Stage::Replaced) != Stage::Replaced
            }
            _ => false,
        }
    }

    /// Makes the records durable, if they have changed.
    pub(crate) async fn save(&self, dir: &Arc<NodeDirectory>) {
        let records = self.records.lock().clone();
        if records == *self.saved.lock() {
            return;
        }
        let written = records.clone();
        let result = dir.change_markers(move |dir| write_marker(dir, FILE, &written)).await;
        let had_failed = self.has_failed.swap(result.is_err(), Ordering::Relaxed);
        match result {
            Ok(()) => *self.saved.lock() = records,
            Err(_) if had_failed => {}
            Err(error) => tracing::error!(
                %error, "cannot write the file `{FILE}` yet. Do not restart this node: it would serve its \
                    diverged state until the next comparison"
            ),
        }
    }

    /// Whether a state that differs from the majority's is fenced.
    pub(crate) fn is_enabled(&self) -> bool {
        self.dir.get().is_some()
    }
}

/// Saves an in-memory state, which `write` serializes, in the same kind of subdirectory as an on-disk state. This
/// call blocks.
pub(crate) fn set_state_aside(
    dir: &Path,
    group: u64,
    write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> io::Result<()> {
    let aside = SetAside::states(dir, group).free();
    fs::create_dir(&aside, 0o700)?;
    let written = File::private(&aside.join("snapshot"), Open::New).and_then(|mut file| {
        let mut out = BufWriter::new(&mut file);
        write(&mut out).and_then(|()| out.flush())?;
        drop(out);
        file.sync_all().and_then(|()| fs::sync_dir(&aside)).and_then(|()| fs::sync_dir(dir))
    });
    match &written {
        Ok(()) => tracing::warn!(
            group,
            to = %aside.display(),
            "moved an old state aside; keep it until the cluster serves all your data without it"
        ),
        // The state is still in memory, and the next attempt writes it again.
        Err(_) => drop(fs::remove_dir_all(&aside)),
    }
    written
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_fence_lasts_over_a_restart_only_for_its_store_and_a_cut_file_is_an_error() {
        let dir = tempfile::tempdir().unwrap();
        let opened = || {
            let fences = Fences::default();
            fences.open(dir.path()).map(|()| fences)
        };
        let (fences, store) = (opened().unwrap(), StoreId(u128::MAX));
        let fence = fences.make(7, store).unwrap();
        fences.raise((7, store), &fence, 9, vec![Replica { node_id: 2, store_id: store }]);
        fences.save(&NodeDirectory::new(Some(dir.path().to_owned()))).await;
        assert!(fence.is_raised());
        assert_eq!(opened().unwrap().make(7, store).unwrap().fenced(), fence.fenced());
        assert!(!opened().unwrap().make(7, StoreId(1)).unwrap().is_raised());

        let whole = std::fs::read(dir.path().join(FILE)).unwrap();
        for length in 0..whole.len() {
            std::fs::write(dir.path().join(FILE), &whole[..length]).unwrap();
            assert!(opened().err().unwrap().contains("move that file aside"), "{length}");
        }
    }
}
