//! `Progress`: the flow control of one follower. It decides what to send next, tracks what is in flight, and
//! applies replies.
//!
//! ```text
//!            match                     log begins after next
//!   Probe ----------> Replicate ------------------------------> Snapshot
//!     ^  <----------      |                                        |
//!     |   conflict, busy, |                        installed: Replicate
//!     |   break           |                        failed: Probe
//! ```
//!
//! In Probe, the leader has one message in flight, because it is only guessing where the two logs diverge. In
//! Replicate, it pipelines as far as the windows allow. Messages travel on an ordered stream: replies arrive in
//! the same order, and a broken stream loses all messages from some point on. If a message is rejected, those
//! after it will be too. The leader still waits for their replies, because they are on the stream, but ignores
//! them.
//!
//! Only the follower's replication task owns this value. It has no I/O, so scenarios and the exhaustive
//! search can run it together with the engine.

#[cfg(test)]
mod tests;
#[cfg(test)]
mod twin;

use std::collections::VecDeque;
use std::ops::Range;

use crate::{AppendResult, LogId, LogIdOptionExt, NodeId};

/// How much may be in flight to one follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ProgressWindows {
    /// The maximum size of the entries in flight, in bytes. Only a single entry larger than `max_append_bytes`
    /// may exceed it. A message is sent only if a full one would fit, or if no entries are in flight.
    pub max_inflight_bytes: u64,
    /// The maximum number of messages in flight, plus one probe after a conflict. At least one.
    pub max_inflight_messages: usize,
    /// The maximum size of the entries in one message, in bytes, unless it has a single entry.
    pub max_append_bytes: u64,
    /// One message carries at most this many entries. At least one.
    pub max_append_entries: u64,
}

/// Where a probe aims.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Aim {
    /// At the end of the leader's log as it was when replication began. A follower that holds it, as most do
    /// after an election, takes the entries that come with the probe.
    Guess,
    /// The follower may not answer at all, so the probe carries no entries.
    Retry,
    /// At the position that the follower has given as its hint.
    Hint,
}

/// The state of the replication to a follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ProgressState {
    /// Searching for the last entry that both logs have, one message at a time.
    Probe(Aim),
    /// Pipelining appends.
    Replicate,
    /// The entries that the follower lacks are purged. It gets a snapshot, and nothing else until that is done.
    Snapshot {
        /// The lowest index that the leader's log should keep meanwhile.
        needed: u64,
    },
}

/// A message to be sent: the entries of a range, or as many of them as fit, from its beginning on.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct AppendPlan<NID> {
    /// Indexes of the entries to send; empty for a probe without entries. The message goes out with the log
    /// id before `entries.start` as its `prev_log_id`, entries or none.
    pub entries: Range<u64>,
    /// The limit on the total weight of the entries, in bytes. A single entry may exceed it.
    pub max_bytes: u64,
    /// The log id before `entries.start`, where it is known; otherwise the log has to be asked.
    pub prev_log_id: Option<Option<LogId<NID>>>,
}

/// The effect of a valid reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ReplyEffect<NID> {
    /// The follower has accepted the whole message.
    Matched,
    /// The logs differ before the message; a probe is due. The leader's entries with a greater leader id than
    /// the hint's need not be tried: see [`Progress::lower_probe`].
    Conflict {
        /// The follower's hint.
        hint: Option<LogId<NID>>,
    },
    /// The follower is not accepting entries. Nothing is sent until [`Progress::resume`].
    Paused,
    /// A reply to a message that was already abandoned. Nothing changed.
    Stale,
}

/// A reply that a correct follower cannot have sent. It is ignored; drop the stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum UntruthfulReply<NID: NodeId> {
    /// No message waits for a reply.
    #[error("received a reply with no request outstanding")]
    Unsolicited,
    /// The follower acknowledges entries that were not sent to it.
    #[error("it claims to match up to {claimed:?}, but was sent the log up to {sent:?}")]
    MatchedBeyondSent {
        /// What it claims.
        claimed: Option<LogId<NID>>,
        /// The last log id that was sent.
        sent: Option<LogId<NID>>,
    },
    /// The follower lacks entries that it has acknowledged as durable.
    #[error(
        "it no longer has entries up to {matched:?}, which it acknowledged as durable: was its data lost?"
    )]
    DeniesMatched {
        /// What it acknowledged.
        matched: Option<LogId<NID>>,
    },
}

/// A message in flight.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Inflight<NID> {
    prev: Option<LogId<NID>>,
    /// The last entry, or `prev` if there is none.
    last: Option<LogId<NID>>,
    bytes: u64,
    /// An earlier message was not accepted, so the reply to this one is ignored.
    stale: bool,
}

/// The flow control of one follower. It decides what to send next, tracks what is in flight, and applies
/// replies.
///
/// It probes with one message at a time until it knows where the two logs diverge. Then it pipelines as far as
/// the windows allow. After a conflict, a pause or a broken stream, it probes again. If the follower needs
/// purged entries, it sends a snapshot. Messages travel on an ordered stream: replies arrive in the same order,
/// and a broken stream loses all messages from some point on.
///
/// - getters: [`matched`](Self::matched), [`next`](Self::next), [`state`](Self::state),
///   [`needed`](Self::needed), ...
/// - sending: [`next_send`](Self::next_send) says what to send, [`sent`](Self::sent) that it was.
/// - `on_*`: what happened. [`resume`](Self::resume): a pause is over.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Progress<NID> {
    windows: ProgressWindows,
    state: ProgressState,
    /// Never goes back, and `0 <= matched.next_index() <= next`.
    matched: Option<LogId<NID>>,
    /// The first index to send next. Advances with each message in Replicate; stays while probing.
    next: u64,
    paused: bool,
    inflight: VecDeque<Inflight<NID>>,
}

impl<NID: NodeId> Progress<NID> {
    /// A follower of whom nothing is known, under a leader whose last entry is `last` now.
    pub fn new(last: Option<LogId<NID>>, windows: ProgressWindows) -> Self {
        Self {
            windows,
            state: ProgressState::Probe(Aim::Guess),
            matched: None,
            next: last.next_index(),
            paused: false,
            inflight: VecDeque::new(),
        }
    }

    /// A follower whose durable log is known to equal the leader's up to `matched`, with nothing in flight.
    pub(crate) fn resume_at(matched: Option<LogId<NID>>, windows: ProgressWindows) -> Self {
        Self { state: ProgressState::Replicate, matched, ..Self::new(matched, windows) }
    }

    /// The follower's durable log equals the leader's up to here.
    pub fn matched(&self) -> Option<LogId<NID>> {
        self.matched
    }

    /// The first index to send next.
    pub fn next(&self) -> u64 {
        self.next
    }

    /// Whether the leader is probing, replicating or sending a snapshot.
    pub fn state(&self) -> ProgressState {
        self.state
    }

    /// Whether nothing is sent until [`resume`](Self::resume).
    pub fn is_paused(&self) -> bool {
        self.paused
    }

    /// How many messages wait for a reply.
    pub fn inflight_messages(&self) -> usize {
        self.inflight.len()
    }

    /// The size of the entries in flight, in bytes.
    pub fn inflight_bytes(&self) -> u64 {
        self.inflight.iter().map(|message| message.bytes).sum()
    }

    /// The lowest index that the leader's log should keep for this follower.
    pub fn needed(&self) -> u64 {
        match self.state {
            ProgressState::Snapshot { needed } => needed,
            ProgressState::Probe(_) | ProgressState::Replicate => self.matched.next_index(),
        }
    }

    /// The next message to send, if the leader's log ends before index `end`. `None` if there is nothing to
    /// send, or it must wait. This changes nothing: call [`sent`](Self::sent) after sending.
    pub fn next_send(&self, end: u64) -> Option<AppendPlan<NID>> {
        if self.paused {
            return None;
        }
        let entries = match self.state {
            ProgressState::Snapshot { .. } => return None,
            ProgressState::Probe(_) if self.inflight.iter().any(|message| !message.stale) => return None,
            ProgressState::Probe(Aim::Retry) => self.next..self.next,
            ProgressState::Probe(Aim::Guess | Aim::Hint) => self.next..end.max(self.next),
            ProgressState::Replicate if end <= self.next || !self.window_is_open() => return None,
            ProgressState::Replicate => self.next..end,
        };
        let max_end = self.next.saturating_add(self.windows.max_append_entries.max(1));
        Some(AppendPlan {
            entries: entries.start..entries.end.min(max_end),
            max_bytes: self.windows.max_append_bytes,
            prev_log_id: self.known_prev(),
        })
    }

    fn window_is_open(&self) -> bool {
        let bytes = self.inflight_bytes();
        self.inflight.len() < self.windows.max_inflight_messages.max(1)
            && (bytes == 0
                || bytes.saturating_add(self.windows.max_append_bytes) <= self.windows.max_inflight_bytes)
    }

    /// The log id before `next`, if this value has seen it.
    fn known_prev(&self) -> Option<Option<LogId<NID>>> {
        let last_sent = self.inflight.back().filter(|message| !message.stale).map(|message| message.last);
        [Some(self.matched), last_sent].into_iter().flatten().find(|id| id.next_index() == self.next)
    }

    /// A message was sent as [`next_send`](Self::next_send) planned it: `prev` as its `prev_log_id`, the
    /// entries up to `last` (which is `prev` if there are none), weighing `bytes`.
    ///
    /// # Panics
    /// If the message does not begin at [`next`](Self::next): that is the caller's mistake.
    pub fn sent(&mut self, prev: Option<LogId<NID>>, last: Option<LogId<NID>>, bytes: u64) {
        assert_eq!(prev.next_index(), self.next, "a message begins at next: {self:?}");
        assert!(last.next_index() >= self.next, "{last:?} does not follow {prev:?}");
        self.inflight.push_back(Inflight { prev, last, bytes, stale: false });
        if self.state == ProgressState::Replicate {
            self.next = last.next_index();
        }
    }

    /// Handles the reply to the oldest message in flight.
    ///
    /// # Errors
    /// If the reply cannot be true. Its message then stops being in flight, and nothing else changes.
    pub fn on_reply(&mut self, result: AppendResult<NID>) -> Result<ReplyEffect<NID>, UntruthfulReply<NID>> {
        let message = self.inflight.pop_front().ok_or(UntruthfulReply::Unsolicited)?;
        if message.stale {
            return Ok(ReplyEffect::Stale);
        }
        match result {
            AppendResult::Matched(claimed) => self.on_matched(&message, claimed),
            AppendResult::Conflict { hint } => self.on_conflict(&message, hint),
            AppendResult::Busy | AppendResult::Refused | AppendResult::HigherVote => {
                self.pause();
                Ok(ReplyEffect::Paused)
            }
        }
    }

    fn on_matched(
        &mut self,
        message: &Inflight<NID>,
        claimed: Option<LogId<NID>>,
    ) -> Result<ReplyEffect<NID>, UntruthfulReply<NID>> {
        // One flush may cover several messages, so a reply may acknowledge the entries of any message in flight.
        let sent = self.inflight.iter().rev().find(|later| !later.stale).map_or(message.last, |m| m.last);
        let beyond = UntruthfulReply::MatchedBeyondSent { claimed, sent };
        if claimed.next_index() > sent.next_index() {
            return Err(beyond);
        }
        let known = [message.prev, message.last].into_iter().chain(self.inflight.iter().map(|m| m.last));
        for id in known.chain([self.matched]) {
            if id.next_index() == claimed.next_index() && id != claimed {
                return Err(beyond);
            }
        }
        self.raise_matched(claimed);
        if claimed.next_index() < message.last.next_index() {
            // The follower has accepted only part of the message, so the later ones leave a gap. If it has
            // accepted nothing, pause, because an immediate retry could loop forever.
            let accepted_nothing = claimed.next_index() <= message.prev.next_index();
            self.give_up_inflight();
            self.probe_again();
            self.paused = accepted_nothing;
            return Ok(if accepted_nothing { ReplyEffect::Paused } else { ReplyEffect::Matched });
        }
        self.next = self.next.max(self.matched.next_index());
        if let ProgressState::Probe(_) = self.state {
            self.state = ProgressState::Replicate;
        }
        Ok(ReplyEffect::Matched)
    }

    /// Raises `matched`, which never decreases.
    fn raise_matched(&mut self, matched: Option<LogId<NID>>) {
        if matched.next_index() > self.matched.next_index() {
            self.matched = matched;
        }
    }

    fn on_conflict(
        &mut self,
        message: &Inflight<NID>,
        hint: Option<LogId<NID>>,
    ) -> Result<ReplyEffect<NID>, UntruthfulReply<NID>> {
        // It does not hold `prev`, so the common part ends before it, whatever the hint says.
        let probe = hint.next_index().min(message.prev.next_index().saturating_sub(1));
        if message.prev.is_none() || probe < self.matched.next_index() {
            return Err(UntruthfulReply::DeniesMatched { matched: self.matched });
        }
        self.give_up_inflight();
        self.next = probe;
        self.state = ProgressState::Probe(Aim::Hint);
        Ok(ReplyEffect::Conflict { hint })
    }

    /// Moves the probe back to `next` after a conflict, because the leader's entries from there on have greater
    /// leader ids than the hint. The probe never moves forward, nor below what is known to match.
    pub fn lower_probe(&mut self, next: u64) {
        if self.state == ProgressState::Probe(Aim::Hint) {
            self.next = self.next.min(next).max(self.matched.next_index());
        }
    }

    /// The stream broke, or a message timed out. Nothing that is in flight will be answered.
    pub fn on_broken(&mut self) {
        self.inflight.clear();
        self.probe_again();
    }

    /// The next entries for this follower are purged: the leader's log begins at `first`.
    pub fn on_compacted(&mut self, first: u64) {
        if first <= self.next {
            return;
        }
        match self.state {
            ProgressState::Probe(Aim::Guess | Aim::Retry) => {
                // The follower may have the purged entries. Probe it before sending a whole snapshot.
                self.state = ProgressState::Probe(Aim::Retry);
                self.next = first;
            }
            ProgressState::Probe(Aim::Hint) | ProgressState::Replicate => {
                self.give_up_inflight();
                self.state = ProgressState::Snapshot { needed: first };
            }
            ProgressState::Snapshot { .. } => {}
        }
    }

    /// The follower lacks an entry that it had acknowledged, and that the leader's log does not have any
    /// more.
    pub fn on_snapshot_wanted(&mut self) {
        if !matches!(self.state, ProgressState::Snapshot { .. }) {
            self.give_up_inflight();
            self.state = ProgressState::Snapshot { needed: 0 };
        }
    }

    /// The snapshot that is being sent ends with `last`: what follows it will be needed.
    pub fn on_snapshot_chosen(&mut self, last: Option<LogId<NID>>) {
        if let ProgressState::Snapshot { needed } = &mut self.state {
            *needed = last.next_index();
        }
    }

    /// The follower has installed, durably, the snapshot that ends with `last`.
    pub fn on_snapshot_done(&mut self, last: Option<LogId<NID>>) {
        let ProgressState::Snapshot { .. } = self.state else { return };
        self.raise_matched(last);
        self.next = self.matched.next_index();
        self.state = ProgressState::Replicate;
    }

    /// The snapshot was refused or not answered. The follower may have installed it anyway, so the next probe
    /// aims at its end. A probe at the last match would succeed in either case, and so reveal nothing.
    pub fn on_snapshot_failed(&mut self) {
        if let ProgressState::Snapshot { needed } = self.state {
            self.next = self.next.max(needed);
            self.state = ProgressState::Probe(Aim::Retry);
        }
    }

    /// Allows sending again after a [`ReplyEffect::Paused`].
    pub fn resume(&mut self) {
        self.paused = false;
    }

    fn pause(&mut self) {
        self.give_up_inflight();
        self.probe_again();
        self.paused = true;
    }

    /// After Replicate, probing begins at the last match. An unanswered probe is repeated unchanged: there is
    /// no match yet, and the first entries of the log may be purged.
    fn probe_again(&mut self) {
        match self.state {
            ProgressState::Replicate => self.next = self.matched.next_index(),
            ProgressState::Probe(_) => self.next = self.next.max(self.matched.next_index()),
            ProgressState::Snapshot { .. } => return,
        }
        self.state = ProgressState::Probe(Aim::Retry);
    }

    fn give_up_inflight(&mut self) {
        for message in &mut self.inflight {
            message.stale = true;
        }
    }
}
