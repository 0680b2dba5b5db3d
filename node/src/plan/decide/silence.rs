//! Tracks which nodes answer group 0's leader, and decides which are dead. Each new driver starts counting from zero.
//!
//! Declaring a node dead sets its data moving, so a partition must not be mistaken for it. A node is dead only if:
//!
//! - for the whole of `repair_after`, the leader has not heard from it, and a majority of voters has agreed whenever asked;
//! - no other node has just returned from a long silence, which would suggest that a partition is healing.
//!
//! `placing` adds one more condition before it moves replicas: no other node that a group needs is silent.

use std::collections::BTreeMap;
use std::time::Duration;

use openraft_engine::Timestamp;

use crate::plan::stored::view::PlanView;

/// How long the groups of a removed node wait for it, because `member replace` brings it back with a new store.
const REMOVAL_GRACE_PERIOD: Duration = Duration::from_secs(30);
/// How long no node counts as dead after another has returned from a long silence. The nodes behind a partition come back
/// one by one.
const PARTITION_GRACE_PERIOD: Duration = Duration::from_secs(30);
/// How long a new driver waits for all nodes to answer and record their zones, before it places new groups anyway.
const STARTUP_GRACE_PERIOD: Duration = Duration::from_secs(10);
/// How many times the voters are polled about a silent node during `repair_after`.
const POLLS_UNTIL_DEAD: u32 = 10;
const POLL_INTERVAL_MIN: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Presence {
    /// A member that answers the leader.
    Answers,
    /// A member that does not answer, but does not count as dead.
    Silent,
    Dead,
    /// No longer a member, but within [`REMOVAL_GRACE_PERIOD`].
    JustRemoved,
    Removed,
}

/// The presence of every node at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Presences {
    /// Nodes that are not listed are [`Presence::Removed`].
    pub(crate) nodes: BTreeMap<u64, Presence>,
    /// Whether every member has had time to answer and to write its row.
    pub(crate) are_known: bool,
}

impl Presences {
    pub(crate) fn of(&self, node: u64) -> Presence {
        self.nodes.get(&node).copied().unwrap_or(Presence::Removed)
    }

    pub(crate) fn answers(&self, node: u64) -> bool {
        self.of(node) == Presence::Answers
    }
}

/// A member that does not answer the leader.
struct SilentMember {
    unheard_by_leader_since: Timestamp,
    /// Since this time, every poll has found that a majority of voters does not hear the member.
    unheard_by_majority_since: Timestamp,
    /// When the voters were last polled, or else when the silence began.
    last_poll: Timestamp,
    /// When other nodes returned from a long silence. Only each node's first return counts, so that a flapping node cannot
    /// delay the repair of this member forever.
    returns_of_others: BTreeMap<u64, Timestamp>,
}

impl SilentMember {
    fn new(now: Timestamp) -> Self {
        Self {
            unheard_by_leader_since: now,
            unheard_by_majority_since: now,
            last_poll: now,
            returns_of_others: BTreeMap::new(),
        }
    }

    fn is_dead(&self, repair_after: Duration) -> bool {
        self.is_confirmed_silent_for(repair_after) && !self.may_return_soon()
    }

    /// Only the time up to the last poll counts, and at least one poll must have confirmed the silence.
    fn is_confirmed_silent_for(&self, duration: Duration) -> bool {
        self.last_poll > self.unheard_by_majority_since
            && self.last_poll.since(self.unheard_by_majority_since) >= duration
    }

    /// Whether this member may be about to follow a node that has returned. That remains possible until the voters have been
    /// polled again, at least [`PARTITION_GRACE_PERIOD`] after the return.
    fn may_return_soon(&self) -> bool {
        self.returns_of_others
            .values()
            .any(|returned| self.last_poll.since(*returned) < PARTITION_GRACE_PERIOD)
    }
}

/// What one driver has observed of the nodes.
pub(crate) struct Silences {
    driver_started: Timestamp,
    repair_after: Duration,
    silent: BTreeMap<u64, SilentMember>,
    /// When each node was last seen in the membership, for up to [`REMOVAL_GRACE_PERIOD`].
    last_seen_as_member: BTreeMap<u64, Timestamp>,
}

impl Silences {
    pub(crate) fn new(view: &PlanView, repair_after: Duration, now: Timestamp) -> Self {
        // A new driver cannot know when a desired node was removed, so each gets the full grace period.
        let desired_nodes = view.groups().flat_map(|(_, row)| row.wanted);
        let last_seen_as_member = desired_nodes.map(|node| (node, now)).collect();
        Self { driver_started: now, repair_after, silent: BTreeMap::new(), last_seen_as_member }
    }

    /// Records which members of `view` answer the leader. Returns the silent ones about which the voters must be polled now.
    pub(crate) fn record_responses(
        &mut self,
        view: &PlanView,
        answers: impl Fn(u64) -> bool,
        now: Timestamp,
    ) -> Vec<u64> {
        self.last_seen_as_member.extend(view.node_ids().map(|node| (node, now)));
        self.last_seen_as_member.retain(|_, seen| now.since(*seen) < REMOVAL_GRACE_PERIOD);

        self.record_returns(&answers, now);
        self.silent.retain(|node, _| view.store_of(*node).is_some() && !answers(*node));
        for node in view.node_ids().filter(|node| !answers(*node)) {
            self.silent.entry(node).or_insert_with(|| SilentMember::new(now));
        }
        self.due_for_poll(now)
    }

    /// Finds the nodes that answer again after a long silence, and records their return in every silent member.
    fn record_returns(&mut self, answers: impl Fn(u64) -> bool, now: Timestamp) {
        // The returning node need not have counted as dead. The partition may have cut it off later than the others, or the
        // other voters may have heard from it first.
        let long_silence = self.repair_after / 2;
        let mut returned = Vec::new();
        for (&node, member) in &self.silent {
            if answers(node) && now.since(member.unheard_by_leader_since) >= long_silence {
                returned.push(node);
            }
        }
        for member in self.silent.values_mut() {
            for &node in &returned {
                member.returns_of_others.entry(node).or_insert(now);
            }
        }
    }

    fn due_for_poll(&self, now: Timestamp) -> Vec<u64> {
        let interval = (self.repair_after / POLLS_UNTIL_DEAD).max(POLL_INTERVAL_MIN);
        let due = self.silent.iter().filter(|(_, member)| now.since(member.last_poll) >= interval);
        due.map(|(node, _)| *node).collect()
    }

    /// Records the result of a poll: whether a majority of voters has said that it does not hear `node`.
    pub(crate) fn record_answers(&mut self, node: u64, is_unheard: bool, now: Timestamp) {
        let Some(member) = self.silent.get_mut(&node) else {
            return;
        };
        member.last_poll = now;
        if !is_unheard {
            member.unheard_by_majority_since = now;
            // The count restarts, so each node's next return is a first one again. Recent returns stay, because they may
            // belong to the same partition.
            member.returns_of_others.retain(|_, returned| now.since(*returned) < PARTITION_GRACE_PERIOD);
        }
    }

    pub(crate) fn presences(&self, view: &PlanView, now: Timestamp) -> Presences {
        let nodes = self.last_seen_as_member.keys().map(|node| (*node, self.presence(view, *node))).collect();
        let all_have_reported =
            self.silent.is_empty() && view.node_ids().all(|node| view.node(node).is_some());
        let are_known = all_have_reported || now.since(self.driver_started) >= STARTUP_GRACE_PERIOD;
        Presences { nodes, are_known }
    }

    /// The presence of a node that is a member, or recently was.
    fn presence(&self, view: &PlanView, node: u64) -> Presence {
        if view.store_of(node).is_none() {
            return Presence::JustRemoved;
        }
        match self.silent.get(&node) {
            None => Presence::Answers,
            Some(member) if member.is_dead(self.repair_after) => Presence::Dead,
            Some(_) => Presence::Silent,
        }
    }
}
