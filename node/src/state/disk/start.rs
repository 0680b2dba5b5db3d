//! The start of a [`DiskMachine`]: opens the newest state, and does what the [`Verdict`] says.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use openraft_adapters::{LogIdOf, Snapshot, SnapshotSink, StateFault, StorageError};
use openraft_engine::{Lineage, LogIds};
use openraft_storage_sled::{StateOwner, StatePlace};

use super::app::DiskApp;
use super::checkpoint;
use super::error::StateError;
use super::incoming::Sink;
use super::machine::DiskMachine;
use super::records::Stored;
use super::site::{OpenDatabase, Site};
use super::verdict::{Surroundings, Verdict};
use crate::base::any_types::AnyTypes;
use crate::base::pipe::CHUNK_BYTES;
use crate::base::threads::CHANGES;
use crate::base::types::NodeTypes;
use crate::budget::disk::Purpose;

pub(crate) const OF_ANOTHER_HISTORY: &str = "committed log entries contradict it, so the log and the state \
    are copies from different times. Put the right files back, or move that directory aside: the node then \
    fetches the state from the other members";

impl<A: DiskApp> DiskMachine<A> {
    /// Returns the last applied entry. For a lost state, that is the one of its checkpoint.
    pub(super) async fn start(&mut self) -> Result<Option<LogIdOf<NodeTypes<A>>>, StorageError> {
        let ended = || StorageError::message("opening the state", "the node has stopped");
        let store = self.context.store.upgrade().ok_or_else(ended)?;
        let log = store.log(self.group).log_state().await?;
        let site = match self.state.site() {
            // The core asks again after it has installed the snapshot of another member.
            Ok(site) => site,
            Err(_) => {
                let owner = StateOwner { group: self.group, store_id: store.store_id_of(self.group)? };
                self.state.settle(|in_use| Site {
                    place: StatePlace::new(store.dir(), self.group),
                    owner,
                    opener: self.opener.clone(),
                    env: self.context.env.clone(),
                    budget: self.context.budget.clone(),
                    last_number: AtomicU64::new(0),
                    _store: store.clone(),
                    _in_use: in_use,
                })
            }
        };
        self.state.record_shortage(None);
        let mut unusable = None;
        if self.ledger.is_none() {
            let of_thread = site.clone();
            match CHANGES.run(false, move || open_newest(&of_thread)).await {
                Ok(Some((opened, stored))) => drop(self.adopt(opened, &stored).await?),
                Ok(None) => {}
                Err(error) if error.is_damage() => unusable = Some(site.failed("opening", error)),
                Err(error) => return Err(self.state.failed(&site, "opening", &error)),
            }
        }
        let stored = self.snapshots.current();
        let surroundings = Surroundings::new(&log, checkpoint::kind_of(stored.as_ref()).await);
        self.checkpoint = stored.as_ref().map(|stored| stored.meta.clone());
        let mut lineage = self.checkpoint.as_ref().map(Lineage::of).unwrap_or_default();
        if let Some(applied) = self.position().and_then(|position| position.applied) {
            let log_ids = LogIds::new(log.purged, log.leader_starts.clone(), log.last_log_id);
            // The entries since the checkpoint are not applied again.
            lineage.record_log(&log_ids, applied);
        }
        *self.state.lineage.lock() = lineage;
        match surroundings.judge(self.position().map(|position| position.applied)) {
            Verdict::Continue => {}
            Verdict::Checkpoint => {
                let applied = self.position().and_then(|position| position.applied);
                if surroundings.is_outrun_by(applied)
                    && !site.place.lacks_checkpoint()
                    && !store.is_set_back()
                {
                    tracing::error!(
                        group = self.group, dir = %site.place.dir().display(),
                        "the state has entries that the log has lost: the rest of the directory is an older copy"
                    );
                    store.mark_set_back().await?;
                }
                self.make_checkpoint().await?;
            }
            Verdict::CatchUp => {
                self.sync().await?;
                self.checkpoint =
                    self.position().map(|position| position.meta()).filter(|meta| meta.last_log_id.is_some());
            }
            Verdict::Create => {
                if let Some(error) = unusable {
                    tracing::error!(group = self.group, %error, "rebuilding the state from the log");
                    self.state.report(StateFault::Lost(error));
                }
                self.state.wait_for_space("creating", Purpose::Checkpoint, 0).await?;
                let part = CHANGES
                    .run(false, {
                        let site = site.clone();
                        move || site.make(None)
                    })
                    .await;
                self.install(part.map_err(|error| self.state.failed(&site, "creating", &error))?).await?;
                self.checkpoint = None;
            }
            Verdict::Import => match self.import(stored.expect("the verdict has seen it")).await? {
                Ok(()) => self.make_checkpoint().await?,
                Err(unreadable) => return self.lose(unreadable, log.purged),
            },
            Verdict::Lost => {
                let cause =
                    unusable.unwrap_or_else(|| site.failed("opening", why_lost(self.ledger.is_some())));
                return self.lose(cause, log.purged);
            }
            Verdict::Foreign => return Err(site.failed("opening", OF_ANOTHER_HISTORY)),
        }
        self.note_checkpoint().await;
        Ok(self.position().and_then(|position| position.applied))
    }

    /// The node can vote without a state if its checkpoint tells it who the members are. Otherwise the core
    /// fetches a snapshot before it starts.
    fn lose(
        &mut self,
        cause: StorageError,
        purged: Option<LogIdOf<NodeTypes<A>>>,
    ) -> Result<Option<LogIdOf<NodeTypes<A>>>, StorageError> {
        self.state.report(StateFault::Lost(cause.clone()));
        let covered = self.checkpoint.as_ref().and_then(|meta| meta.last_log_id);
        covered.filter(|covered| Some(*covered) >= purged).map(Some).ok_or(cause)
    }

    /// Restores a snapshot of the store. The inner error says that it cannot be read.
    async fn import(
        &mut self,
        Snapshot { meta, source }: Snapshot<NodeTypes<A>>,
    ) -> Result<Result<(), StorageError>, StorageError> {
        tracing::info!(
            group = self.group,
            snapshot = meta.name(),
            "restoring the state on disk from the stored snapshot"
        );
        let (mut sink, mut offset) = (Sink::open(&self.state, &meta)?, 0);
        loop {
            let chunk = match source.read_at(offset, CHUNK_BYTES).await {
                Ok(chunk) => chunk,
                Err(unreadable) => return Ok(Err(unreadable)),
            };
            let length = chunk.len() as u64;
            sink.write_at(offset, chunk).await?;
            offset += length;
            if length == 0 || offset >= source.len() {
                break;
            }
        }
        sink.finish().await?;
        self.install_received(&meta).await.map(Ok)
    }
}

pub(crate) fn why_lost(is_there: bool) -> String {
    let what = if is_there { "it is older than the log and the checkpoint allow" } else { "it is missing" };
    format!("{what}. If no other member has it, restore a backup")
}

/// Opens the state that counts, if there is one, and checks whose it is.
fn open_newest(site: &Arc<Site>) -> Result<Option<(OpenDatabase, Stored)>, StateError> {
    let place = &site.place;
    let newest = place.numbers()?.pop();
    site.last_number.store(newest.unwrap_or(0), Ordering::Relaxed);
    place.remove_unfinished()?;
    let Some(number) = newest else { return Ok(None) };
    let (opened, mut stored) = site.open_from_device(number)?;
    let found = stored.position.owner;
    if found != site.owner {
        if !place.was_owned_by(found)? {
            return Err(StateError::new(foreign(found, site.owner)));
        }
        stored.position.owner = site.owner;
        opened.database().store(stored.position.records(&mut stored.sessions::<AnyTypes>()?, false))?;
        opened.database().sync()?;
        place.forget_former_owners()?;
    }
    site.set_others_aside(number);
    Ok(Some((opened, stored)))
}

/// Says that a state is of another replica.
pub(super) fn foreign(found: StateOwner, expected: StateOwner) -> String {
    format!(
        "it belongs to another replica: {found}, not {expected}. Put the right files back, or move that \
         directory aside: the node then fetches the state from the other members"
    )
}
