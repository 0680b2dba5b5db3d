//! Chooses the node that a client asks next: the leader if one is known, and otherwise each address in turn.

use std::collections::BTreeMap;
use std::time::Duration;

use openraft_engine::Timestamp;
use parking_lot::Mutex;

/// How long a client avoids a leader that is in its address list but unreachable. Other nodes forward to the
/// leader in the meantime.
const AVOIDED_FOR: Duration = Duration::from_secs(60);

/// The addresses that a client was given, and the leader if a node has reported one. All of the client's
/// requests share this.
#[derive(Debug)]
pub struct Targets {
    addresses: Vec<String>,
    hints: Mutex<LeaderHints>,
}

#[derive(Debug, Default)]
struct LeaderHints {
    /// The index of the address to use while no leader is known.
    next: usize,
    /// The most recently reported leader. It is cleared when that node fails.
    leader: Option<String>,
    /// The last leader that failed.
    doubted: Option<String>,
    /// Leaders that this process could not reach, each with the time of the last attempt.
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

    /// Records that a node has reported `leader`, unless that address is being [avoided](Self::avoid).
    pub fn leads(&self, leader: &str, now: Timestamp) {
        let mut hints = self.hints.lock();
        let is_usable = match hints.avoided.get(leader) {
            Some(&last_attempt) => {
                now >= last_attempt + AVOIDED_FOR && self.addresses.iter().any(|listed| listed == leader)
            }
            None => true,
        };
        if is_usable {
            hints.leader = Some(leader.to_owned());
        }
    }

    /// Records that `target` has failed, and moves on to the next address, unless another request has already
    /// done so.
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

    /// Like [`failed`](Self::failed), for an unreachable node when other nodes can forward the client's
    /// requests. If it is the leader, it is avoided for a while. A leader that is not in the address list is
    /// avoided permanently, because nodes may use addresses among themselves that clients cannot reach.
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
