//! Replaces a state that is lost or fenced, and monitors the free space for an on-disk state.
//!
//! A node whose state is lost transfers its leadership, and then asks the other members in turn for a
//! snapshot. [`repair`](super::repair) paces the attempts, and resubmits the entries after the snapshot.

use std::collections::BTreeSet;
use std::sync::Arc;

use openraft_adapters::{
    EntryRange, Fenced, LogIdOf, RaftLogReader, RaftTypeConfig, SnapshotAccess, SnapshotMetaOf, StateFault,
    StorageError, StoredMembershipOf,
};
use openraft_engine::{LogIdOptionExt, Timestamp};

use super::RaftCore;
use super::pending_calls::NO_CALLER;
use crate::Fatal;
use crate::log::fetch::NoSnapshot;
use crate::log::reader::LogReader;

/// How many bytes of entries are applied to a received snapshot per batch.
const REPLAY_BYTES: u64 = 8 << 20;

impl<C: RaftTypeConfig> RaftCore<C> {
    /// Tells the engine whether the disk has space to retain the entries that follow a snapshot being sent.
    pub(super) fn check_free_space(&mut self) {
        if let Some(state) = self.state_machine.durable() {
            // The next check is at the next checkpoint, and the state grows along with the log.
            let growth = self.config.snapshot_every_bytes.unwrap_or(0).saturating_mul(2);
            self.engine.keep_for_transfers(state.has_room(growth));
        }
    }

    /// Handles a fault reported by the state. If `stopped_at` is set, applying has stopped before that entry.
    pub(super) fn handle_state_fault(&mut self, stopped_at: Option<u64>) -> Result<(), Fatal> {
        if let Some(next) = stopped_at {
            self.handle_apply_stopped(next);
            self.check_state()?;
            // A snapshot may already have replaced the state, but only a repair resubmits the entries.
            self.awake.repair.cause.get_or_insert_with(|| {
                StorageError::message(format!("applying entry {next}"), "the state is lost")
            });
            return Ok(());
        }
        self.kept.owes_checkpoint = true;
        self.checkpoint_if_owed();
        self.check_state()
    }

    /// A state that requests a checkpoint gets one attempt, which may have to wait for a snapshot that is
    /// being built or installed.
    pub(super) fn checkpoint_if_owed(&mut self) {
        if !self.kept.owes_checkpoint {
            return;
        }
        let is_needed = self.state_machine.durable().is_some_and(|state| state.needs_checkpoint());
        if !is_needed || self.engine.replace_snapshot() {
            self.kept.owes_checkpoint = false;
        }
    }

    /// Tells the engine whether the state is lost.
    pub(super) fn check_state(&mut self) -> Result<(), Fatal> {
        let id = self.me.node_id;
        let was_lost = self.engine.has_lost_state();
        match self.state_machine.fault() {
            Some(StateFault::Lost(cause)) if !was_lost => {
                if !self.state_machine.durable().is_some_and(|state| state.is_dropped()) {
                    tracing::error!(
                        %id, error = %cause, group = self.group,
                        "the state is lost; requesting a copy from other members"
                    );
                }
                self.engine.handle_state_lost(true);
                self.awake.repair.cause = Some(cause);
            }
            Some(StateFault::Failed(cause)) => return Err(Fatal::Storage(cause)),
            // The engine must learn of the snapshot first.
            None if was_lost && !self.awake.repair.is_installing() => {
                tracing::warn!(%id, group = self.group, "took over the state of another node: check this node's disk");
                self.engine.handle_state_lost(false);
                self.awake.repair.stop_fetching();
            }
            _ => {}
        }
        Ok(())
    }

    /// Makes one attempt to fetch a replacement for the lost state.
    pub(super) fn replace_state(&mut self, now: Timestamp, cause: StorageError) -> Result<(), Fatal> {
        let members = &self.engine.membership().membership;
        let mut others = possible_donors::<C>(self.engine.memberships(), self.me.node_id);
        if others.is_empty() {
            return Err(Fatal::Storage(cause));
        }
        let fenced = self.state_machine.fenced();
        if let Some(Fenced { donors, fetches, .. }) = &fenced {
            others.retain(|id| donors.iter().any(|donor| donor.node_id == *id && members.knows(donor)));
            self.engine.handle_state_holders(&others);
            if !fetches {
                others.clear();
            }
        }
        if self.engine.is_leader() && !self.engine.holds_proposals() {
            if self.awake.repair.tries_to_hand_over() {
                self.transfer_leader(now, NO_CALLER, None);
            } else {
                self.engine.resign_without_state(now);
            }
        }
        let is_arriving = self.state_machine.durable().is_some_and(|state| state.is_receiving_replacement());
        let may_fetch = !self.engine.is_leader() && !self.awake.repair.is_installing() && !is_arriving;
        if may_fetch && self.engine.misfit().is_none() {
            let purged = self.engine.purged();
            let end = self.engine.applied().next_index();
            // Any snapshot that reaches the log can be replayed up to the last applied entry, unless that
            // part of the log is corrupt.
            let is_corrupt = self.engine.damaged().is_some_and(|first| first < end);
            // A fenced state may have diverged by applying these very entries. While a leader is active, the
            // donors will soon have applied them all.
            let avoids_replay = fenced.is_some() && self.engine.is_promised(now);
            let covers = if is_corrupt || avoids_replay { end } else { purged.next_index() };
            let access = self.state_machine.access().cloned();
            let replay = access.map(|access| Replay { access, log: self.reader.clone(), purged, end });
            self.fetch_from(&others, covers, replay);
        }
        self.execute(None)
    }
}

/// The other nodes in `memberships`. A node whose removal is not known to be committed may have the only
/// remaining state.
pub(crate) fn possible_donors<C: RaftTypeConfig>(
    memberships: &[StoredMembershipOf<C>],
    me: C::NodeId,
) -> Vec<C::NodeId> {
    let all: BTreeSet<_> = memberships.iter().flat_map(|stored| stored.membership.nodes().keys()).collect();
    all.into_iter().copied().filter(|id| *id != me).collect()
}

/// Replays the log onto a lagging member's snapshot before it is installed, up to what this node had applied.
/// The state thus never goes back, and a majority that has all the data can do this without a leader.
pub(super) struct Replay<C: RaftTypeConfig> {
    access: Arc<dyn SnapshotAccess<C>>,
    log: Arc<LogReader<C>>,
    purged: Option<LogIdOf<C>>,
    /// The index after the last entry that was applied.
    end: u64,
}

impl<C: RaftTypeConfig> Replay<C> {
    pub(super) async fn onto(self, mut meta: SnapshotMetaOf<C>) -> Result<SnapshotMetaOf<C>, NoSnapshot> {
        while let Some(last) = meta.last_log_id.filter(|last| last.index + 1 < self.end) {
            if Some(last) != self.purged
                && self.read(last.index, 0).await?.iter().all(|entry| entry.log_id != last)
            {
                return Err(NoSnapshot::NotYet);
            }
            meta =
                self.access.apply_to_received(&meta, self.read(last.index + 1, REPLAY_BYTES).await?).await?;
        }
        Ok(meta)
    }

    /// Fails if the log was purged meanwhile.
    async fn read(&self, first: u64, max_bytes: u64) -> Result<EntryRange<C>, StorageError> {
        let read = self.log.read(first..self.end, max_bytes).await;
        read.map_err(|error| StorageError::new(format!("reading entry {first} to apply it again"), &error))
    }
}
