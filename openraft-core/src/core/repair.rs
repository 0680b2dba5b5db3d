//! Repairs corrupt log entries with copies from other members.
//!
//! The log store learns that entries are corrupt when a read hits them. The core requests them from one
//! member after another, the leader first, and stores them again. Two entries with the same log id are
//! identical, so any member will do, and no leader is needed. Meanwhile the node stays up: applying stops
//! before the first corrupt entry, and the engine neither campaigns nor acknowledges anything from there on.
//!
//! If no member sends the entry, a snapshot replaces it:
//!
//! | the entry | the snapshot |
//! |---|---|
//! | is applied here | this node builds its own |
//! | is purged elsewhere, and this node is in contact with a leader | the leader sends it |
//! | is purged elsewhere, and there is no leader | this node fetches it from a member that purged the entry |

use std::ops::Range;
use std::time::Duration;

use litemap::LiteMap;
use openraft_adapters::{
    EntryRange, IoFlushed, LogPart, NetworkError, RaftTypeConfig, ReadLogRequest, ReplicaOf, SnapshotMetaOf,
    StorageError, TaskHandle,
};
use openraft_engine::{LogIdOptionExt, Replica, Timestamp};

use super::RaftCore;
use super::lost_state::Replay;
use super::pending_calls::NO_CALLER;
use crate::Fatal;
use crate::inbox::message::{Notification, RaftMsg};
use crate::log::fetch::{Donor, NoSnapshot, REPAIR_BYTES};

/// The pause before the next attempt, if no member could send the entries.
const PAUSE: Duration = Duration::from_millis(500);

/// The state of the repair in progress.
pub(super) struct Repair<C: RaftTypeConfig> {
    /// Why an entry could not be read, or why the state is lost. `None` if there is nothing to repair.
    pub(super) cause: Option<StorageError>,
    /// What is being waited for.
    step: Step<C>,
    /// The members that could not help since the last repair or pause.
    asked: LiteMap<C::NodeId, NoEntry>,
    /// How often a member was asked for its snapshot.
    fetches: usize,
    /// Applying has stopped before this entry.
    stopped_at: Option<u64>,
    /// A snapshot is being installed, so nothing may be applied.
    installing: bool,
    has_tried_to_hand_over: bool,
}

enum Step<C: RaftTypeConfig> {
    None,
    /// A member was asked for entries.
    Asked {
        from: C::NodeId,
        number: u64,
    },
    /// The entries of this member are being stored.
    Stores {
        from: C::NodeId,
        entries: Range<u64>,
    },
    /// No member could help. They are asked again at this time.
    Pauses(Timestamp),
    /// A member's snapshot is being received.
    Fetches {
        _task: Fetching,
    },
}

/// The task that receives a snapshot. It uses the store, so it ends with the core.
struct Fetching(TaskHandle);

impl Drop for Fetching {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Why a member did not send the entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NoEntry {
    /// It runs an earlier release, or its network cannot do this.
    Unsupported,
    /// It has purged the entry.
    Purged,
    /// It does not have the entry, or does not answer.
    Missing,
}

impl<C: RaftTypeConfig> Default for Repair<C> {
    fn default() -> Self {
        Self {
            cause: None,
            step: Step::None,
            asked: LiteMap::new(),
            fetches: 0,
            stopped_at: None,
            installing: false,
            has_tried_to_hand_over: false,
        }
    }
}

impl<C: RaftTypeConfig> Repair<C> {
    /// Ends the repair, because it is complete or impossible.
    fn end(&mut self) {
        *self = Self { installing: self.installing, ..Self::default() };
    }

    /// Whether the state machine waits for a repair.
    pub(super) fn stops_applying(&self) -> bool {
        self.stopped_at.is_some()
    }

    /// When members are asked again.
    pub(super) fn deadline(&self) -> Option<Timestamp> {
        match self.step {
            Step::Pauses(until) => Some(until),
            _ => None,
        }
    }

    pub(super) fn set_installing(&mut self, installing: bool) {
        self.installing = installing;
    }

    /// Whether a leader without a state should try a transfer, which it does once.
    pub(super) fn tries_to_hand_over(&mut self) -> bool {
        !std::mem::replace(&mut self.has_tried_to_hand_over, true)
    }

    /// Cancels the fetch, because a leader's snapshot has arrived first.
    pub(super) fn stop_fetching(&mut self) {
        if let Step::Fetches { .. } = self.step {
            self.step = Step::None;
        }
    }

    pub(super) fn is_installing(&self) -> bool {
        self.installing
    }

    /// Whether no repair is under way or waits for another attempt.
    pub(super) fn is_done(&self) -> bool {
        self.cause.is_none()
            && matches!(self.step, Step::None)
            && self.stopped_at.is_none()
            && !self.installing
    }
}

impl<C: RaftTypeConfig> RaftCore<C> {
    /// Starts a repair after a read has hit a corrupt entry.
    pub(super) fn handle_corruption(&mut self, cause: StorageError) {
        if self.awake.repair.cause.is_none() {
            tracing::error!(
                id = %self.me.node_id, error = %cause, group = self.group,
                "log entries are corrupt; requesting them from other members"
            );
            self.awake.repair.cause = Some(cause);
        }
    }

    /// The state machine has applied everything before the entry `next`, which cannot be read.
    pub(super) fn handle_apply_stopped(&mut self, next: u64) {
        self.awake.repair.stopped_at = Some(next);
        self.turn.apply = None;
    }

    /// The state machine holds the entry `next`, until the group has decided whether to skip it. The flushed entries stop
    /// counting against the memory budget, which must have space for that decision.
    pub(super) fn handle_apply_held(&mut self, next: u64) {
        self.handle_apply_stopped(next);
        self.engine.begin_hold();
        self.refuse_learner_reads();
        self.tail.settle(self.engine.flushed().next_index());
    }

    /// Offers a held entry to the state machine again. Returns whether one was held.
    pub(super) fn release_hold(&mut self) -> bool {
        let was_held = self.engine.is_apply_held();
        self.engine.end_hold();
        // A repair resumes at the end of the turn. While a snapshot is being installed, this is called again afterwards.
        if self.awake.repair.cause.is_none() {
            self.resume_applying();
        }
        was_held
    }

    /// At the end of each turn: takes the next step of a repair.
    #[inline]
    pub(super) fn repair(&mut self, now: Timestamp) -> Result<(), Fatal> {
        match &self.awake.repair.cause {
            Some(cause) => self.continue_repair(now, cause.clone()),
            None => Ok(()),
        }
    }

    #[cold]
    fn continue_repair(&mut self, now: Timestamp, cause: StorageError) -> Result<(), Fatal> {
        let corrupt = self.report_corruption(now)?;
        self.resume_applying();
        let is_lost = self.engine.has_lost_state();
        match (&self.awake.repair.step, corrupt) {
            (Step::Asked { .. } | Step::Stores { .. } | Step::Fetches { .. }, _) => {}
            (Step::Pauses(until), _) if is_lost && now < *until => {}
            (_, _) if is_lost => {
                self.awake.repair.step = Step::Pauses(now + PAUSE);
                return self.replace_state(now, cause);
            }
            // A snapshot is being installed. The entries after it must be resubmitted afterwards.
            (_, None) if self.awake.repair.stopped_at.is_some() => {}
            (_, None) => {
                tracing::info!(
                    id = %self.me.node_id, group = self.group,
                    "no known corrupt log entries remain"
                );
                self.awake.repair.end();
            }
            (Step::Pauses(until), Some(_)) if now < *until => {}
            (_, Some(corrupt)) => return self.request_entries(now, corrupt, cause),
        }
        Ok(())
    }

    /// Reports the log's corruption to the engine, repeating while the engine purges in response. Returns the
    /// first range of corrupt entries that remains.
    fn report_corruption(&mut self, now: Timestamp) -> Result<Option<Range<u64>>, Fatal> {
        loop {
            let corrupt = self.first_corrupt_range();
            // Of the entries that the snapshot covers, report the last one, so that one purge removes them
            // all.
            let covered = self.engine.snapshot().min(self.engine.applied()).next_index();
            let reported =
                corrupt.as_ref().map(|range| range.end.min(covered).saturating_sub(1).max(range.start));
            if self.engine.damaged() == reported {
                return Ok(corrupt);
            }
            self.engine.handle_damage(now, reported);
            self.execute(None)?;
        }
    }

    /// The first range of corrupt entries that is still part of the engine's log.
    fn first_corrupt_range(&self) -> Option<Range<u64>> {
        let log = self.engine.purged().next_index()..self.engine.last_log_id().next_index();
        self.log
            .damaged()
            .into_iter()
            .map(|range| range.start.max(log.start)..range.end.min(log.end))
            .find(|range| !range.is_empty())
    }

    /// Resubmits the remaining entries once the entry at which applying stopped has been repaired or released.
    fn resume_applying(&mut self) {
        let repair = &mut self.awake.repair;
        let Some(next) = repair.stopped_at else { return };
        let must_wait = repair.installing || self.engine.has_lost_state() || self.engine.is_apply_held();
        if must_wait || self.engine.damaged().is_some_and(|first| first <= next) {
            return;
        }
        repair.stopped_at = None;
        let next = next.max(self.engine.applied().next_index());
        self.turn.apply =
            self.engine.apply_ordered().filter(|upto| upto.index >= next).map(|upto| (next, upto));
    }

    /// Requests the corrupt entries from the next member.
    fn request_entries(
        &mut self,
        now: Timestamp,
        corrupt: Range<u64>,
        cause: StorageError,
    ) -> Result<(), Fatal> {
        if let Step::Pauses(_) = self.awake.repair.step {
            self.awake.repair.asked.clear();
            self.awake.repair.step = Step::None;
        }
        let leader = self.engine.leader();
        let asked = &self.awake.repair.asked;
        let members = self.engine.membership().membership.nodes();
        let others = members.iter().filter(|(id, _)| **id != self.me.node_id && !asked.contains_key(id));
        // The leader sorts first, because `false` is less than `true`.
        let next = others.min_by_key(|(id, _)| (Some(**id) != leader, **id));
        let Some(donor) = next.map(|(id, _)| *id).and_then(|id| self.donor(id)) else {
            return self.handle_no_donor(now, corrupt.start, cause);
        };
        let request = ReadLogRequest {
            from: self.me,
            must_apply: corrupt.start >= self.engine.applied().next_index(),
            indexes: corrupt,
            max_bytes: REPAIR_BYTES,
        };
        let number = self.kept.serial.next_number();
        let inbox = self.inbox.clone();
        self.awake.repair.step = Step::Asked { from: donor.replica.node_id, number };
        self.env.spawn("repair", async move {
            let answer = donor.entries(request).await;
            // Sending fails only if the core has ended.
            let _ = inbox.send(RaftMsg::LogRead { number, answer });
        });
        Ok(())
    }

    /// A client for the member `id`, or `None` if it is no longer a member.
    fn donor(&mut self, id: C::NodeId) -> Option<Donor<C>> {
        let mut newest_first = self.engine.memberships().iter().rev();
        let member = newest_first.find_map(|stored| stored.membership.nodes().get(&id))?.clone();
        Some(Donor {
            me: self.me,
            replica: Replica { node_id: id, store_id: member.store_id },
            network: self.network(id, &member.node),
            timeout: self.config.replication.rpc_timeout,
        })
    }

    /// Called when every member has been asked, and none has sent the entry `first`.
    fn handle_no_donor(&mut self, now: Timestamp, first: u64, cause: StorageError) -> Result<(), Fatal> {
        let is_applied = first < self.engine.applied().next_index();
        let repair = &mut self.awake.repair;
        if !is_applied && repair.asked.values().all(|reason| *reason == NoEntry::Unsupported) {
            // No member can ever send the entry. Continue as with a store that cannot be repaired.
            if repair.stopped_at.is_some() {
                return Err(Fatal::Storage(cause));
            }
            repair.end();
            self.engine.handle_damage(now, None);
            return self.execute(None);
        }
        tracing::warn!(
            id = %self.me.node_id, entry = first, group = self.group,
            "no other member has sent the corrupt entry yet; retrying"
        );
        repair.step = Step::Pauses(now + PAUSE);
        if is_applied {
            // The state may be the only good copy of the entry's effect.
            self.engine.trigger_snapshot();
        } else if self.engine.is_leader() {
            // If no voter can take over, this node remains the leader.
            self.transfer_leader(now, NO_CALLER, None);
        } else if !self.engine.is_promised(now) && !repair.installing && self.engine.misfit().is_none() {
            self.fetch_snapshot(first);
        }
        self.execute(None)
    }

    /// Starts to receive the snapshot of a member that has purged the entry `first`, if there is one.
    fn fetch_snapshot(&mut self, first: u64) {
        let purged = self.awake.repair.asked.iter().filter(|(_, reason)| **reason == NoEntry::Purged);
        let members: Vec<_> = purged.map(|(id, _)| *id).collect();
        self.fetch_from(&members, first + 1, None);
    }

    /// Starts fetching a snapshot that covers the entries before `covers` from one of `members`. Successive
    /// attempts rotate through them, because a member's snapshot may be corrupt too.
    pub(super) fn fetch_from(&mut self, members: &[C::NodeId], covers: u64, replay: Option<Replay<C>>) {
        let repair = &mut self.awake.repair;
        let Some(turn) = repair.fetches.checked_rem(members.len()) else { return };
        repair.fetches += 1;
        let Some(donor) = self.donor(members[turn]) else { return };
        let snapshots = self.state_machine.snapshots().downgrade();
        let inbox = self.inbox.clone();
        let group = self.group;
        let env = self.env.clone();
        let attempts = self.awake.repair.fetches;
        let task = self.env.spawn("fetch-snapshot", async move {
            let started = env.now();
            let fetched = async {
                let begun = donor.begin_snapshot(covers).await?;
                let sink = snapshots.upgrade().ok_or(NoSnapshot::NotYet)?.sink(begun.meta.clone()).await?;
                let meta = donor.receive_snapshot(begun, sink).await?;
                match replay {
                    Some(replay) => replay.onto(meta).await,
                    None => Ok(meta),
                }
            };
            let meta = fetched.await.inspect_err(|error| {
                tracing::warn!(
                    id = %donor.me.node_id, from = %donor.replica.node_id, %error, group,
                    "could not fetch a snapshot to repair the corruption"
                );
            });
            if let Err(NoSnapshot::Storage(_)) = meta {
                env.sleep(pause_after_unstored_snapshot(env.now().since(started), attempts)).await;
            }
            // Sending fails only if the core has ended.
            let _ = inbox.send(RaftMsg::SnapshotFetched { meta: meta.ok() });
        });
        self.awake.repair.step = Step::Fetches { _task: Fetching(task) };
    }

    /// Handles the end of a snapshot fetch. `meta` is `None` if it failed.
    pub(super) fn handle_snapshot_fetched(&mut self, now: Timestamp, meta: Option<SnapshotMetaOf<C>>) {
        self.awake.repair.step = Step::Pauses(now + PAUSE);
        if let Some(meta) = meta {
            self.engine.handle_fetched_snapshot(now, NO_CALLER, meta);
        }
    }

    /// Handles the outcome of a request for entries.
    pub(super) fn handle_log_read(&mut self, number: u64, answer: Result<LogPart<C>, NetworkError>) {
        let Step::Asked { from, number: asked } = self.awake.repair.step else { return };
        if number != asked {
            return;
        }
        let reason = match answer {
            Ok(LogPart::Entries(entries)) => {
                let matching = self.matching_prefix(entries);
                if !matching.is_empty() {
                    return self.store_repaired(from, matching);
                }
                NoEntry::Missing
            }
            Ok(LogPart::Purged) => NoEntry::Purged,
            Err(NetworkError::Refused { .. }) => NoEntry::Unsupported,
            Ok(LogPart::Missing) | Err(_) => NoEntry::Missing,
        };
        let repair = &mut self.awake.repair;
        repair.asked.insert(from, reason);
        repair.step = Step::None;
    }

    /// Overwrites corrupt entries with the copies that the member `from` has sent.
    fn store_repaired(&mut self, from: C::NodeId, entries: EntryRange<C>) {
        let indexes = entries.first_index().unwrap_or(0)..entries.end_index().unwrap_or(0);
        self.awake.repair.step = Step::Stores { from, entries: indexes };
        let inbox = self.inbox.clone();
        let flushed = IoFlushed::new(move |result| inbox.notify(Notification::EntriesRepaired { result }));
        self.reader.repair(entries, flushed);
    }

    /// The leading entries whose log ids match this node's log, limited to those that the log store holds.
    /// Entries may have been purged or replaced since they were requested.
    fn matching_prefix(&self, entries: EntryRange<C>) -> EntryRange<C> {
        let Some(first) = entries.first_index() else { return entries };
        let same = entries.iter().zip(first..).take_while(|(entry, index)| {
            entry.log_id.index == *index && self.engine.log_id_at(*index) == Some(entry.log_id)
        });
        let end = (first + same.count() as u64).min(self.engine.flushed().next_index());
        let begin = first.max(self.engine.purged().next_index());
        if begin < end { entries.slice(begin..end) } else { EntryRange::empty() }
    }

    /// Handles the result of storing repaired entries.
    pub(super) fn handle_repaired(&mut self, result: Result<(), StorageError>) -> Result<(), Fatal> {
        result?;
        let step = std::mem::replace(&mut self.awake.repair.step, Step::None);
        if let Step::Stores { from, entries } = step {
            let count = entries.end - entries.start;
            self.kept.repaired_entries += count;
            if let Some(host) = &self.host {
                host.counters.record_repair(count);
            }
            tracing::warn!(
                id = %self.me.node_id, %from, ?entries, group = self.group,
                "corrupt log entries were repaired: check this node's disk"
            );
        }
        self.awake.repair.asked.clear();
        Ok(())
    }

    /// A follower cannot apply an entry that is purged here: it needs a snapshot.
    pub(super) fn send_snapshot_to(&mut self, follower: ReplicaOf<C>) {
        if let Some(replication) = self.awake.replications.get(&follower.node_id) {
            replication.handle.send_snapshot();
            // An update wakes the replication task.
            self.awake.notices.entries();
        }
    }
}

/// How long to wait after a fetch that has `wasted` this time on a snapshot that could not be stored. The disk is probably too
/// small, so the next attempt would only fill it again.
fn pause_after_unstored_snapshot(wasted: Duration, attempts: usize) -> Duration {
    const MAX_DOUBLINGS: usize = 6;
    const MAX_PAUSE: Duration = Duration::from_secs(60);
    wasted.saturating_mul(1 << attempts.min(MAX_DOUBLINGS)).min(MAX_PAUSE)
}
