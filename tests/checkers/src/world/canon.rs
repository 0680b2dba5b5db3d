//! Decides when two worlds count as equal, so that a search visits each state once.
//!
//! What can make no difference any more is not compared:
//!
//! - clocks and deadlines, because any deadline may expire at any time ([`super::Step::Due`]);
//! - the order in which messages were sent, because any of them may arrive next;
//! - *spent* messages, whose arrival can change nothing ([`World::is_spent`]).

use std::hash::{Hash, Hasher};

use openraft_engine::Vote;

use super::message::{Envelope, Message, Stamp};
use super::node::Node;
use super::{World, task};

/// A hash that is the same for equal values, in every run.
pub(super) fn fingerprint(value: &impl Hash) -> u64 {
    let seeds = (0x243f_6a88_85a3_08d3, 0x1319_8a2e_0370_7344, 0xa409_3822_299f_31d0, 0x082e_fa98_ec4e_6c89);
    ahash::RandomState::with_seeds(seeds.0, seeds.1, seeds.2, seeds.3).hash_one(value)
}

/// A message whose arrival can still change something.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Live {
    /// Whether a later message of the same link has arrived already.
    pub late: bool,
    link: (u64, u64),
    fingerprint: u64,
}

impl World {
    /// The messages whose arrival can still change something, sorted. If `ordered`, the messages of a link
    /// are in the order in which they were sent, but for those that were overtaken.
    pub fn live_messages(&self, ordered: bool) -> Vec<Live> {
        let live = self.messages().iter().filter(|envelope| !self.is_spent(envelope));
        let mut live: Vec<(Live, u64)> = live
            .map(|envelope| {
                let late = ordered && self.is_late(envelope);
                let order = if ordered && !late { envelope.number } else { 0 };
                let live =
                    Live { late, link: (envelope.from, envelope.to), fingerprint: envelope.fingerprint() };
                (live, order)
            })
            .collect();
        live.sort_unstable_by_key(|(live, order)| (live.late, live.link, *order, live.fingerprint));
        live.into_iter().map(|(live, _)| live).collect()
    }

    /// Whether a message that was sent later on the same link has arrived already.
    pub fn is_late(&self, envelope: &Envelope) -> bool {
        self.arrived.get(&(envelope.from, envelope.to)).is_some_and(|arrived| envelope.number < *arrived)
    }

    /// Whether the arrival of this message can change nothing, neither now nor later. This is true for:
    ///
    /// - A reply to a replication task that no longer waits for it. Its session and number are never used
    ///   again.
    /// - A request of a task that would ignore the reply, if the receiver has a greater vote *on its disk*
    ///   and so refuses it.
    /// - A reply to a vote request, if the candidate's disk shows that the campaign is over, and the reply
    ///   has no newer term.
    /// - An order to campaign that the receiver refuses because of the vote on its disk.
    /// - An answer that nobody waits for.
    pub fn is_spent(&self, envelope: &Envelope) -> bool {
        let Some(to) = self.nodes.get(&envelope.to) else { return true };
        let disk = to.disk().durable.vote;
        let refused = |vote: Vote<u64>| disk > vote;
        let unread = |leader: u64, follower: u64, stamp: &Stamp, kind| {
            self.nodes.get(&leader).is_none_or(|leader| !leader.awaits(follower, stamp, kind))
        };
        let (from, to_id) = (envelope.from, envelope.to);
        match &envelope.message {
            Message::Heartbeat(stamp, request) => {
                refused(request.vote) && unread(from, to_id, stamp, task::RequestKind::Heartbeat)
            }
            Message::Append(stamp, header, _) => {
                refused(header.vote) && unread(from, to_id, stamp, task::RequestKind::Append)
            }
            Message::Snapshot(stamp, header, _) => {
                refused(header.vote) && unread(from, to_id, stamp, task::RequestKind::Snapshot)
            }
            Message::HeartbeatReply(stamp, _) => unread(to_id, from, stamp, task::RequestKind::Heartbeat),
            Message::AppendReply(stamp, _) => unread(to_id, from, stamp, task::RequestKind::Append),
            Message::SnapshotReply(stamp, _) => unread(to_id, from, stamp, task::RequestKind::Snapshot),
            Message::VoteReply(asked, reply) => {
                let over = disk.term > asked.term || (disk.term == asked.term && disk != *asked);
                over && reply.vote.term <= disk.term
            }
            Message::TimeoutNow(request) => refused(request.vote),
            Message::TimeoutNowReply(_) => true,
            Message::ReadIndexReply(number, _) => !to.asks(*number),
            Message::VoteRequest(_) | Message::ReadIndex(..) => false,
        }
    }
}

impl PartialEq for World {
    fn eq(&self, other: &Self) -> bool {
        self.is_same_but_for_messages(other) && self.live_messages(false) == other.live_messages(false)
    }
}

impl Eq for World {}

impl Hash for World {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.live_messages(false).hash(state);
        self.hash_all_but_messages(state);
    }
}

impl World {
    /// Whether the worlds are equal, apart from the messages under way.
    pub fn is_same_but_for_messages(&self, other: &World) -> bool {
        (&self.settings, &self.nodes, &self.history) == (&other.settings, &other.nodes, &other.history)
    }

    /// Hashes everything but the messages under way.
    pub fn hash_all_but_messages<H: Hasher>(&self, state: &mut H) {
        self.nodes.values().map(|node| node.fingerprint()).for_each(|node| state.write_u64(node));
        self.history.hash(state);
    }
}

impl Node {
    /// Whether the read index request with this number still waits for an answer.
    fn asks(&self, number: u64) -> bool {
        self.questions().any(|asked| asked == number)
    }

    /// Whether the task for `follower` still waits for the reply to this message.
    fn awaits(&self, follower: u64, stamp: &Stamp, kind: task::RequestKind) -> bool {
        self.life == stamp.life && self.tasks().any(|(id, task)| id == follower && task.awaits(stamp, kind))
    }
}
