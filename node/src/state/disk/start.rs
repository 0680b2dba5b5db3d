//! Starts a [`DiskMachine`]: opens the newest state on disk, and carries out the [`StartupDecision`] on it.
//!
//! The core may start the same machine several times: after a full disk, and after it has installed another
//! member's snapshot in place of a lost state. So each step keeps what an earlier attempt has set up.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use openraft_adapters::{LogState, Snapshot, SnapshotSink, StateFault, StorageError};
use openraft_engine::{Lineage, LogId, LogIds};
use openraft_storage_sled::{SledStore, StateOwner, StatePlace};

use super::app::DiskApp;
use super::checkpoint;
use super::decision::{StartupDecision, StoreContents};
use super::error::StateError;
use super::incoming::Sink;
use super::machine::DiskMachine;
use super::records::{Position, Stored};
use super::site::{OpenDatabase, Site};
use crate::base::any_types::AnyTypes;
use crate::base::pipe::CHUNK_BYTES;
use crate::base::threads::APPLY;
use crate::base::types::NodeTypes;
use crate::budget::disk::Purpose;

pub(crate) const OF_ANOTHER_HISTORY: &str = "committed log entries contradict it, so the log and the state \
    are copies from different times. Put the right files back, or move that directory aside: the node then \
    fetches the state from the other members";

/// The outcome of restoring the state from the stored snapshot.
enum Import {
    Restored,
    SnapshotUnreadable(StorageError),
}

impl<A: DiskApp> DiskMachine<A> {
    /// Returns the last applied entry. If the state is lost, returns the last entry of its checkpoint.
    pub(super) async fn start(&mut self) -> Result<Option<LogId<u64>>, StorageError> {
        let Some(store) = self.context.store.upgrade() else {
            return Err(StorageError::message("opening the state", "the node has stopped"));
        };
        let log = store.log(self.group).log_state().await?;
        let site = self.attach_site(&store)?;
        self.state.clear_shortage();
        let corruption = self.open_state(&site).await?;

        let snapshot = self.snapshots.current();
        let store_contents = StoreContents::new(&log, checkpoint::kind_of(snapshot.as_ref()).await);
        self.startup_checkpoint = snapshot.as_ref().map(|snapshot| snapshot.meta.clone());
        self.restore_lineage(&log);

        match store_contents.decide(self.position().map(|position| position.applied)) {
            StartupDecision::Continue => {}
            StartupDecision::Checkpoint => {
                if store_contents.is_outrun_by(self.applied()) {
                    self.mark_if_rolled_back(&site, &store).await?;
                }
                self.make_checkpoint().await?;
            }
            StartupDecision::CatchUp => {
                self.sync().await?;
                // The core must not see a checkpoint that is ahead of the state.
                let meta = self.position().map(Position::meta);
                self.startup_checkpoint = meta.filter(|meta| meta.last_log_id.is_some());
            }
            StartupDecision::Create => self.create_empty_state(&site, corruption).await?,
            StartupDecision::Import => match self.import(snapshot.expect("the verdict has seen it")).await? {
                Import::Restored => self.make_checkpoint().await?,
                Import::SnapshotUnreadable(cause) => return self.start_without_state(cause, log.purged),
            },
            StartupDecision::Lost => {
                let state_exists = self.ledger.is_some();
                let cause = corruption.unwrap_or_else(|| site.error("opening", why_lost(state_exists)));
                return self.start_without_state(cause, log.purged);
            }
            StartupDecision::Foreign => return Err(site.error("opening", OF_ANOTHER_HISTORY)),
        }
        self.mark_checkpointed().await;
        Ok(self.applied())
    }

    /// Returns the replica's [`Site`], which the first attempt creates.
    fn attach_site(&self, store: &Arc<SledStore<NodeTypes<A>>>) -> Result<Arc<Site>, StorageError> {
        if let Ok(site) = self.state.site() {
            return Ok(site);
        }
        let owner = StateOwner { group: self.group, store_id: store.store_id_of(self.group)? };
        Ok(self.state.set_site(|in_use| Site {
            place: StatePlace::new(store.dir(), self.group),
            owner,
            opener: self.opener.clone(),
            env: self.context.env.clone(),
            budget: self.context.budget.clone(),
            last_number: AtomicU64::new(0),
            _store: store.clone(),
            _in_use: in_use,
        }))
    }

    /// Puts the newest state on disk into service, if there is one and no state is open yet.
    ///
    /// Corruption is returned as `Ok(Some(_))`, because the state can then be rebuilt or fetched.
    async fn open_state(&mut self, site: &Arc<Site>) -> Result<Option<StorageError>, StorageError> {
        if self.ledger.is_some() {
            return Ok(None);
        }
        let thread_site = site.clone();
        match APPLY.run(false, move || open_newest(&thread_site)).await {
            Ok(Some((opened, stored))) => {
                self.adopt(opened, &stored).await?;
                Ok(None)
            }
            Ok(None) => Ok(None),
            Err(error) if error.is_damage() => Ok(Some(site.error("opening", error))),
            Err(error) => Err(self.state.record_error(site, "opening", &error)),
        }
    }

    /// Takes the lineage from the checkpoint, and extends it to the last applied entry. The entries in between
    /// are not applied again, so they would otherwise be missing from it.
    fn restore_lineage(&self, log: &LogState<NodeTypes<A>>) {
        let mut lineage = self.startup_checkpoint.as_ref().map(Lineage::of).unwrap_or_default();
        if let Some(applied) = self.applied() {
            let log_ids = LogIds::new(log.purged, log.leader_starts.clone(), log.last_log_id);
            lineage.record_log(&log_ids, applied);
        }
        *self.state.lineage.lock() = lineage;
    }

    /// Handles a state that is ahead of both the log and the checkpoint. An interrupted installation or history
    /// cut explains that, and leaves a marker. Without the marker, the store has been rolled back.
    async fn mark_if_rolled_back(
        &mut self,
        site: &Site,
        store: &Arc<SledStore<NodeTypes<A>>>,
    ) -> Result<(), StorageError> {
        if site.place.lacks_checkpoint() || store.is_set_back() {
            return Ok(());
        }
        tracing::error!(
            group = self.group, dir = %site.place.dir().display(),
            "the state has entries that the log has lost: the rest of the directory is an older copy"
        );
        store.mark_set_back().await?;
        Ok(())
    }

    /// Installs an empty state, to which the core then applies the whole log. `corruption` is why the previous
    /// state cannot be used, if there was one.
    async fn create_empty_state(
        &mut self,
        site: &Arc<Site>,
        corruption: Option<StorageError>,
    ) -> Result<(), StorageError> {
        if let Some(error) = corruption {
            tracing::error!(group = self.group, %error, "rebuilding the state from the log");
            self.state.report(StateFault::Lost(error));
        }
        self.state.wait_for_space("creating", Purpose::Checkpoint, 0).await?;
        let thread_site = site.clone();
        let staged = APPLY.run(false, move || thread_site.stage(None)).await;
        let staged = staged.map_err(|error| self.state.record_error(site, "creating", &error))?;
        self.install(staged).await?;
        self.startup_checkpoint = None;
        Ok(())
    }

    /// Reports the state as lost.
    ///
    /// If the checkpoint covers all purged entries, the node knows who the members are, and can start and vote
    /// without a state. Otherwise this fails, and the core fetches a snapshot before it starts.
    fn start_without_state(
        &self,
        cause: StorageError,
        purged: Option<LogId<u64>>,
    ) -> Result<Option<LogId<u64>>, StorageError> {
        self.state.report(StateFault::Lost(cause.clone()));
        let checkpointed = self.startup_checkpoint.as_ref().and_then(|meta| meta.last_log_id);
        if checkpointed.is_some() && checkpointed >= purged { Ok(checkpointed) } else { Err(cause) }
    }

    /// Restores the state from a full snapshot in the store, as if another member had sent it.
    async fn import(&mut self, snapshot: Snapshot<NodeTypes<A>>) -> Result<Import, StorageError> {
        let Snapshot { meta, source } = snapshot;
        tracing::info!(
            group = self.group,
            snapshot = meta.name(),
            "restoring the state on disk from the stored snapshot"
        );
        let mut sink = Sink::open(&self.state, &meta, self.state.begin_transfer()?)?;
        let mut offset = 0;
        loop {
            let chunk = match source.read_at(offset, CHUNK_BYTES).await {
                Ok(chunk) => chunk,
                Err(cause) => return Ok(Import::SnapshotUnreadable(cause)),
            };
            let length = chunk.len() as u64;
            sink.write_at(offset, chunk).await?;
            offset += length;
            if length == 0 || offset >= source.len() {
                break;
            }
        }
        sink.finish().await?;
        self.install_received(&meta).await?;
        Ok(Import::Restored)
    }
}

/// Explains [`StartupDecision::Lost`] to an operator.
pub(crate) fn why_lost(state_exists: bool) -> String {
    let problem =
        if state_exists { "it is older than the log and the checkpoint allow" } else { "it is missing" };
    format!("{problem}. If no other member has it, restore a backup")
}

/// Opens the complete state with the highest number, if there is one, and checks that it belongs to this
/// replica. Removes unfinished states, and sets older ones aside.
fn open_newest(site: &Arc<Site>) -> Result<Option<(OpenDatabase, Stored)>, StateError> {
    let newest = site.place.numbers()?.pop();
    site.last_number.store(newest.unwrap_or(0), Ordering::Relaxed);
    site.place.remove_unfinished()?;
    let Some(number) = newest else { return Ok(None) };
    let (opened, mut stored) = site.open_from_device(number)?;
    if stored.position.owner != site.owner {
        take_ownership(site, &opened, &mut stored)?;
    }
    site.set_others_aside(number);
    Ok(Some((opened, stored)))
}

/// Rewrites the owner in a state's records, after a recovery has given the replica a new store id. Fails unless
/// the recovery has listed the recorded owner as a former one.
fn take_ownership(site: &Site, opened: &OpenDatabase, stored: &mut Stored) -> Result<(), StateError> {
    let recorded_owner = stored.position.owner;
    if !site.place.was_owned_by(recorded_owner)? {
        return Err(StateError::new(wrong_owner_message(recorded_owner, site.owner)));
    }
    stored.position.owner = site.owner;
    let mut sessions = stored.sessions::<AnyTypes>()?;
    opened.database().store(stored.position.records(&mut sessions, false))?;
    // The new owner must be durable before the list of former ones is removed.
    opened.database().sync()?;
    site.place.forget_former_owners()?;
    Ok(())
}

pub(super) fn wrong_owner_message(found: StateOwner, expected: StateOwner) -> String {
    format!(
        "it belongs to another replica: {found}, not {expected}. Put the right files back, or move that \
         directory aside: the node then fetches the state from the other members"
    )
}
