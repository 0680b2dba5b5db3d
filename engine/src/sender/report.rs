//! What a follower's answers mean to the engine.

use std::time::Duration;

use crate::{LogId, LogIdOptionExt, Node, NodeId, Progress, Replica, ReplicationTarget, Vote};

/// A follower's promise to a leader: for some time, it does not campaign and grants its vote to no other
/// node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Promised {
    /// The position in the message that the follower answered. The promise began no earlier than the leader
    /// drew this position.
    pub position: u64,
    /// How long the promise lasts, by the follower's clock.
    pub within: Duration,
}

/// What a replication task has learned of its follower since its last report, merged into one value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ReplicationReport<NID> {
    /// The session of the task. Reports of earlier sessions are ignored.
    pub session: u64,
    /// The follower, with its store. Only this store's answers count.
    pub target: Replica<NID>,
    /// The last entry that is known to be durable on the follower.
    pub matched: Option<LogId<NID>>,
    /// The greatest position that the follower has confirmed. It confirms positions only under this leader's
    /// vote.
    pub confirmed: u64,
    /// The lowest index that the task still needs from the leader's log.
    pub needed: u64,
    /// Whether the follower answers.
    pub reachable: bool,
    /// The follower's latest promise, if it gave one.
    pub promised: Option<Promised>,
    /// The follower's vote, if it is greater than this leader's.
    pub higher_vote: Option<Vote<NID>>,
}

impl<NID: NodeId> ReplicationReport<NID> {
    /// The report of a session in which nothing has happened yet.
    pub fn empty(session: u64, target: Replica<NID>) -> Self {
        Self {
            session,
            target,
            matched: None,
            confirmed: 0,
            needed: 0,
            reachable: true,
            promised: None,
            higher_vote: None,
        }
    }

    /// The report for a reachable follower `target` with this `progress`. For drivers without a
    /// [`Sender`](crate::Sender).
    pub fn new<N: Node>(target: &ReplicationTarget<NID, N>, progress: &Progress<NID>) -> Self {
        let matched = progress.matched();
        let needed = progress.needed();
        Self { matched, needed, ..Self::empty(target.session, target.replica) }
    }

    /// Adds the information from a reply to a message that was sent under the vote `own`. A reply under that
    /// same vote confirms the message's position and gives a promise. One under a greater vote deposes this
    /// leader. For drivers without a [`Sender`](crate::Sender).
    #[must_use]
    pub fn answered(self, own: Vote<NID>, vote: Vote<NID>, position: u64, promised: Duration) -> Self {
        let mut answered = self;
        if answered.observe_vote(own, vote) {
            answered.confirm(position, promised);
        }
        answered
    }

    /// Returns whether a reply's `vote` is the leader's own. Records it in the report if it is greater.
    pub(super) fn observe_vote(&mut self, own_vote: Vote<NID>, vote: Vote<NID>) -> bool {
        if vote > own_vote {
            self.higher_vote = greater_vote(self.higher_vote, Some(vote));
        }
        vote == own_vote
    }

    /// Records that the follower has replied to a message with `position`, and has promised not to vote for
    /// anyone else for the duration `within`.
    pub(super) fn confirm(&mut self, position: u64, within: Duration) {
        self.confirmed = self.confirmed.max(position);
        let promised = (!within.is_zero()).then_some(Promised { position, within });
        self.promised = later_promise(self.promised, promised);
    }

    /// Merges a newer report into one that the engine has not seen yet. Monotonic fields keep the greater value,
    /// and the others take the newer one. A report from another session or store replaces this one.
    pub fn join(&mut self, newer: Self) {
        if newer.session != self.session || newer.target != self.target {
            *self = newer;
            return;
        }
        *self = Self {
            matched: greater_index(self.matched, newer.matched),
            confirmed: self.confirmed.max(newer.confirmed),
            promised: later_promise(self.promised, newer.promised),
            higher_vote: greater_vote(self.higher_vote, newer.higher_vote),
            ..newer
        };
    }
}

/// Of two log ids of one log, the greater.
pub(super) fn greater_index<NID>(a: Option<LogId<NID>>, b: Option<LogId<NID>>) -> Option<LogId<NID>> {
    if b.next_index() > a.next_index() { b } else { a }
}

/// Of two log ids of one log, the lesser.
pub(super) fn lesser_index<NID>(a: Option<LogId<NID>>, b: Option<LogId<NID>>) -> Option<LogId<NID>> {
    if b.next_index() < a.next_index() { b } else { a }
}

/// Of two promises, the one for the later position.
fn later_promise(a: Option<Promised>, b: Option<Promised>) -> Option<Promised> {
    [a, b].into_iter().flatten().max_by_key(|promised| promised.position)
}

/// The greater vote, or the first if they are incomparable. Either one means that the leader is deposed.
fn greater_vote<NID: NodeId>(a: Option<Vote<NID>>, b: Option<Vote<NID>>) -> Option<Vote<NID>> {
    match (a, b) {
        (Some(old), Some(new)) if new > old => b,
        (Some(_), _) => a,
        (None, _) => b,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn joined_reports_keep_the_greatest_of_what_only_grows_and_the_newer_of_the_rest() {
        let promised = |position| Some(Promised { position, within: Duration::from_millis(1) });
        let first = ReplicationReport {
            matched: Some(LogId::new(1, 1, 9)),
            confirmed: 5,
            promised: promised(4),
            higher_vote: Some(Vote::new(4, 2)),
            needed: 10,
            ..ReplicationReport::empty(1, Replica::default())
        };
        let second = ReplicationReport {
            matched: Some(LogId::new(1, 1, 8)),
            confirmed: 4,
            promised: promised(5),
            higher_vote: Some(Vote::new(4, 3)),
            reachable: false,
            needed: 3,
            ..first
        };
        let mut held = first;
        held.join(second);
        assert_eq!(
            held,
            ReplicationReport { reachable: false, needed: 3, promised: promised(5), ..first },
            "votes of one term cannot be compared: the first stays"
        );
        held.join(ReplicationReport { promised: promised(3), higher_vote: Some(Vote::new(5, 3)), ..second });
        assert_eq!((held.promised, held.higher_vote), (promised(5), Some(Vote::new(5, 3))));
    }

    #[test]
    fn a_report_of_another_session_replaces_all() {
        let first = ReplicationReport::<u64>::empty(1, Replica::default());
        let mut held = ReplicationReport { confirmed: 5, ..first };
        let other = ReplicationReport { session: 2, ..first };
        held.join(other);
        assert_eq!(held, other);
    }
}
