//! `Targets`: which node a client asks next. It is the leader if one is known, otherwise one address after
//! the other.

use std::collections::BTreeMap;
use std::time::Duration;

use openraft_engine::Timestamp;
use parking_lot::Mutex;

/// For how long a client avoids a leader in its list that it could not reach. Other nodes forward to the
/// leader meanwhile.
const AVOIDED_FOR: Duration = Duration::from_secs(60);

/// The addresses that a client was given, and the leader if a node has named it. All requests of the client
/// share this.
#[derive(Debug)]
pub struct Targets {
    addresses: Vec<String>,
    hints: Mutex<LeaderHints>,
}

#[derive(Debug, Default)]
struct LeaderHints {
    /// A position in the addresses.
    next: usize,
    /// The leader that was named last. It is removed when that node fails.
    leader: Option<String>,
    /// The last leader that failed.
    doubted: Option<String>,
    /// Leaders that this process could not reach, and when it tried last.
    avoided: BTreeMap<String, Timestamp>,
}

impl Targets {
    /// No leader is known at first.
    pub fn new(addresses: Vec<String>) -> Self {
        Self { addresses, hints: Mutex::default() }
    }

    /// The addresses as given.
    pub fn addresses(&self) -> &[String] {
        &self.addresses
    }

    /// The node to ask now. `None` if there is no address.
    pub fn current(&self) -> Option<String> {
        let hints = self.hints.lock();
        hints.leader.as_ref().or(self.addresses.get(hints.next)).cloned()
    }

    /// Whether a leader is known.
    pub fn knows_leader(&self) -> bool {
        self.hints.lock().leader.is_some()
    }

    /// The last leader that failed.
    pub fn doubted(&self) -> Option<String> {
        self.hints.lock().doubted.clone()
    }

    /// Notes that a node has named `leader`, unless that one is [avoided](Self::avoid).
    pub fn leads(&self, leader: &str, now: Timestamp) {
        let mut hints = self.hints.lock();
        let may_be_back = |tried: &Timestamp| {
            now >= *tried + AVOIDED_FOR && self.addresses.iter().any(|listed| listed == leader)
        };
        if hints.avoided.get(leader).is_none_or(may_be_back) {
            hints.leader = Some(leader.to_owned());
        }
    }

    /// Notes that `target` has failed. The next address is asked from now on, unless another request has
    /// noted this already.
    pub fn failed(&self, target: &str) {
        let mut hints = self.hints.lock();
        match &hints.leader {
            Some(leader) if leader == target => hints.doubted = hints.leader.take(),
            Some(_) => return,
            None => {}
        }
        if self.addresses.get(hints.next).is_some_and(|next| next == target) {
            hints.next = (hints.next + 1) % self.addresses.len();
        }
    }

    /// Like [`failed`](Self::failed), for a node that cannot be reached and a client whose requests other
    /// nodes forward. If it is the leader, it is avoided for a while. One that is not in the list is avoided
    /// for ever, because the nodes may use addresses among themselves that clients cannot reach.
    pub fn avoid(&self, target: &str, now: Timestamp) {
        let mut hints = self.hints.lock();
        if hints.leader.as_deref() == Some(target) {
            hints.avoided.insert(target.to_owned(), now);
        }
        drop(hints);
        self.failed(target);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Timestamp = Timestamp::ZERO;

    fn targets() -> Targets {
        Targets::new(vec!["a".into(), "b".into(), "c".into()])
    }

    #[test]
    fn addresses_are_asked_in_turn_until_a_leader_is_known() {
        let targets = targets();
        assert_eq!(targets.current().unwrap(), "a");
        targets.failed("a");
        assert_eq!(targets.current().unwrap(), "b");
        targets.leads("c", NOW);
        assert_eq!(targets.current().unwrap(), "c");
        targets.failed("c");
        assert_eq!(targets.current().unwrap(), "b");
    }

    #[test]
    fn two_requests_that_fail_on_one_node_skip_only_that_node() {
        let targets = targets();
        targets.failed("a");
        targets.failed("a");
        assert_eq!(targets.current().unwrap(), "b");
    }

    #[test]
    fn a_late_failure_of_an_old_leader_does_not_forget_the_new_one() {
        let targets = targets();
        targets.leads("b", NOW);
        targets.leads("c", NOW);
        targets.failed("b");
        assert_eq!(targets.current().unwrap(), "c");
    }

    #[test]
    fn a_leader_that_is_also_the_next_address_is_not_asked_again_at_once() {
        let targets = targets();
        targets.leads("a", NOW);
        targets.failed("a");
        assert_eq!(targets.current().unwrap(), "b");
    }

    #[test]
    fn a_leader_that_was_unreachable_is_asked_again_later_if_it_is_in_the_list() {
        for (leader, asked_later) in [("b", "b"), ("internal", "a")] {
            let targets = targets();
            targets.leads(leader, NOW);
            assert_eq!(targets.current().unwrap(), leader);
            targets.avoid(leader, NOW);
            targets.leads(leader, NOW + AVOIDED_FOR / 2);
            assert_eq!(targets.current().unwrap(), "a");
            targets.leads(leader, NOW + AVOIDED_FOR);
            assert_eq!(targets.current().unwrap(), asked_later);
        }
    }
}
