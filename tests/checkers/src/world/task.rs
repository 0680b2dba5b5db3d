//! The leader's replication task for one follower. It uses the engine's real [`Sender`], a log in memory, and
//! messages that whoever drives the world delivers.
//!
//! Where `line_rate_loop` uses streams and futures, this task numbers its messages. By the numbers it matches
//! each reply to its message, and notices replies that arrive out of order.

use std::collections::VecDeque;
use std::hash::{Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

use openraft_engine::{
    AppendPlan, AppendReply, HeartbeatReply, LeaderId, LeaderNews, LogIdOptionExt, Lost, Next, Progress,
    RaftEntry, ReplicationReport, Sender, SenderConfig, SnapshotReply, Timestamp,
};

use super::disk::Image;
use super::entry::Entry;
use super::message::{Message, Stamp};
use super::node::Snapshot;
use super::time::At;

/// The timeout of a heartbeat or an append.
pub const RPC_TIMEOUT: Duration = Duration::from_millis(300);

/// The timeout of a snapshot.
pub const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(3);

/// The pause after a failure.
pub const RETRY_AFTER: Duration = Duration::from_millis(100);

/// The kind of a message that waits for a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RequestKind {
    Heartbeat,
    Append,
    Snapshot,
}

/// The replication task for one follower.
#[derive(Clone, Debug)]
pub struct Task {
    pub(super) session: u64,
    /// How often the leader had started.
    life: u64,
    sender: Sender<u64>,
    /// Counts the append streams of the session.
    stream: u64,
    /// Counts the messages.
    number: u64,
    /// The numbers of the heartbeats and appends without a reply, in the order in which they were sent.
    heartbeats: VecDeque<u64>,
    appends: VecDeque<u64>,
    snapshot: Option<(u64, At)>,
}

impl PartialEq for Task {
    fn eq(&self, other: &Self) -> bool {
        self.numbers() == other.numbers() && self.sender.protocol_state() == other.sender.protocol_state()
    }
}

impl Eq for Task {}

impl Hash for Task {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.numbers().hash(state);
        self.sender.protocol_state().hash(state);
    }
}

impl Task {
    pub(super) fn new(config: SenderConfig<u64>, life: u64) -> Self {
        Self {
            session: config.session,
            life,
            sender: Sender::new(config),
            stream: 0,
            number: 0,
            heartbeats: VecDeque::new(),
            appends: VecDeque::new(),
            snapshot: None,
        }
    }

    fn numbers(&self) -> impl Eq + Hash + '_ {
        (self.session, self.stream, self.number, &self.heartbeats, &self.appends, self.snapshot)
    }

    /// The state of the flow control.
    pub fn progress(&self) -> &Progress<u64> {
        self.sender.progress()
    }

    /// Whether it sends neither appends nor snapshots until a pause ends.
    pub fn is_paused(&self) -> bool {
        self.sender.is_paused()
    }

    /// Whether it waits for the reply to this message.
    pub(super) fn awaits(&self, stamp: &Stamp, kind: RequestKind) -> bool {
        stamp.session == self.session
            && match kind {
                RequestKind::Heartbeat => self.heartbeats.contains(&stamp.number),
                RequestKind::Append => stamp.stream == self.stream && self.appends.contains(&stamp.number),
                RequestKind::Snapshot => self.snapshot.is_some_and(|(number, _)| number == stamp.number),
            }
    }

    /// Whether it waits for any reply.
    pub fn waits(&self) -> bool {
        !self.heartbeats.is_empty() || !self.appends.is_empty() || self.snapshot.is_some()
    }

    /// Whether the last message was answered.
    pub fn is_reachable(&self) -> bool {
        self.sender.report().reachable
    }

    pub(super) fn report(&self) -> ReplicationReport<u64> {
        self.sender.report()
    }

    pub(super) fn update(&mut self, news: LeaderNews<u64>) {
        self.sender.update(news);
    }

    /// The next time at which a message times out or a pause ends.
    pub(super) fn next_deadline(&self) -> Option<Timestamp> {
        let snapshot = self.snapshot.map(|(_, sent)| sent.0 + SNAPSHOT_TIMEOUT);
        [self.sender.next_deadline(), snapshot].into_iter().flatten().min()
    }

    /// Handles the deadlines that have passed at `now`.
    pub(super) fn expire(&mut self, now: Timestamp) {
        let Lost { heartbeats, appends } = self.sender.expire(now);
        if heartbeats {
            self.heartbeats.clear();
        }
        if appends {
            self.close_stream();
        }
        if self.snapshot.is_some_and(|(_, sent)| sent.0 + SNAPSHOT_TIMEOUT <= now) {
            self.snapshot = None;
            self.sender.on_snapshot_lost(now);
        }
    }

    /// Gives up everything under way, whatever the clock says.
    pub(super) fn lose_everything(&mut self, now: Timestamp) {
        if !self.heartbeats.is_empty() {
            self.heartbeats.clear();
            self.sender.on_heartbeat_lost(now);
        }
        if self.snapshot.take().is_some() {
            self.sender.on_snapshot_lost(now);
        }
        self.break_stream(now);
    }

    fn break_stream(&mut self, now: Timestamp) {
        self.sender.on_broken(now);
        self.close_stream();
    }

    fn close_stream(&mut self) {
        self.stream += 1;
        self.appends.clear();
    }

    /// Whether a message waits for the end of a pause.
    pub fn has_pause(&self) -> bool {
        self.sender.has_pause()
    }

    pub(super) fn end_pauses(&mut self) {
        self.sender.end_pauses();
    }

    /// Does what the sender asks for. Returns the messages to send.
    pub(super) fn send(&mut self, now: Timestamp, log: &Image, snapshot: Option<&Snapshot>) -> Vec<Message> {
        let mut out = Vec::new();
        while let Some(next) = self.sender.next(now) {
            match next {
                Next::Heartbeat(request) => {
                    let stamp = self.next_stamp();
                    self.heartbeats.push_back(stamp.number);
                    out.push(Message::Heartbeat(stamp, request));
                }
                Next::Read(plan) => out.extend(self.send_append(now, log, plan)),
                Next::FindProbe { low, high, limit } => {
                    self.sender.probe_at(find_probe(log, low, high, limit))
                }
                Next::Snapshot => match snapshot {
                    None => self.sender.on_snapshot_failed(now),
                    Some(Snapshot { meta, content }) => {
                        if let Ok(header) = self.sender.snapshot(now, meta.clone()) {
                            let stamp = self.next_stamp();
                            self.snapshot = Some((stamp.number, At(now)));
                            out.push(Message::Snapshot(stamp, header, content.clone()));
                        }
                    }
                },
            }
        }
        out
    }

    fn next_stamp(&mut self) -> Stamp {
        self.number += 1;
        Stamp { life: self.life, session: self.session, stream: self.stream, number: self.number }
    }

    fn send_append(&mut self, now: Timestamp, log: &Image, plan: AppendPlan<u64>) -> Option<Message> {
        let begin = log.purged.next_index();
        let start = plan.entries.start;
        if start < begin {
            self.sender.on_compacted(now, begin);
            return None;
        }
        let prev = match start.checked_sub(1) {
            None => None,
            Some(index) if Some(index) == log.purged.index() => log.purged,
            Some(index) => Some(log.entries[&index].log_id),
        };
        let mut bytes = 0;
        let mut entries: Vec<Arc<Entry>> = Vec::new();
        for (_, entry) in log.entries.range(plan.entries) {
            if !entries.is_empty() && bytes + entry.size() > plan.max_bytes {
                break;
            }
            bytes += entry.size();
            entries.push(entry.clone());
        }
        let last = entries.last().map(|entry| entry.log_id).or(prev);
        let header = self.sender.append(now, prev, last, bytes, Duration::ZERO);
        let stamp = self.next_stamp();
        self.appends.push_back(stamp.number);
        Some(Message::Append(stamp, header, entries))
    }

    pub(super) fn on_heartbeat_reply(&mut self, stamp: Stamp, reply: &HeartbeatReply<u64>, now: Timestamp) {
        let Some(nth) = self.heartbeats.iter().position(|number| *number == stamp.number) else { return };
        match self.sender.on_heartbeat_reply(now, nth, reply) {
            Ok(()) => drop(self.heartbeats.drain(..=nth)),
            Err(_) => self.heartbeats.clear(),
        }
    }

    pub(super) fn on_append_reply(&mut self, stamp: Stamp, reply: &AppendReply<u64>, now: Timestamp) {
        let Some(oldest) = self.appends.front().filter(|_| stamp.stream == self.stream) else { return };
        // A repeated reply, or one to a message that arrived out of order.
        if stamp.number < *oldest {
            return;
        }
        // Replies of a stream arrive in order, unless the stream is broken.
        if stamp.number > *oldest {
            return self.break_stream(now);
        }
        self.appends.pop_front();
        if self.sender.on_append_reply(now, reply).is_err() {
            self.close_stream();
        }
    }

    pub(super) fn on_snapshot_reply(&mut self, stamp: Stamp, reply: &SnapshotReply<u64>, now: Timestamp) {
        if self.snapshot.is_some_and(|(number, _)| number == stamp.number) {
            self.snapshot = None;
            // An error needs no handling here: the sender has already noted that it cannot trust the reply.
            let _ = self.sender.on_snapshot_reply(now, reply);
        }
    }
}

/// The index after the last entry whose leader id is not greater than `limit`. Purged entries count as such.
fn find_probe(log: &Image, low: u64, high: u64, limit: Option<LeaderId<u64>>) -> u64 {
    let exceeds = |(_, entry): &(&u64, &Arc<Entry>)| Some(entry.log_id.leader_id) > limit;
    log.entries.range(low..high).find(exceeds).map_or(high, |(index, _)| *index)
}
