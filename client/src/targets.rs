//! `Targets`: which node the client asks next.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

/// For how long the client avoids a leader in its list that it could not reach. Other nodes forward to the leader meanwhile.
const AVOIDED_FOR: Duration = Duration::from_secs(60);

pub(crate) struct Targets {
    /// The addresses that the client was given.
    pub(crate) addresses: Vec<String>,
    learned: Mutex<Learned>,
}

#[derive(Default)]
struct Learned {
    /// How often a node was given up for the next one of the list.
    turns: usize,
    leader: Option<String>,
    /// Leaders that this process could not reach, and when it tried last.
    unreachable: BTreeMap<String, Instant>,
}

impl Targets {
    pub(crate) fn new(addresses: Vec<String>) -> Self {
        Self { addresses, learned: Mutex::default() }
    }

    fn learned(&self) -> MutexGuard<'_, Learned> {
        self.learned.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The leader, as far as it is known, or the next node of the list.
    pub(crate) fn current(&self) -> Option<String> {
        let learned = self.learned();
        let listed = self.addresses.get(learned.turns % self.addresses.len().max(1));
        learned.leader.as_ref().or(listed).cloned()
    }

    /// A node has named the leader. An unreachable one that is not in the list is avoided for ever, because the nodes may use
    /// addresses among themselves that clients cannot reach.
    pub(crate) fn learn(&self, leader: &str, now: Instant) {
        let mut learned = self.learned();
        let may_be_back = |tried: &Instant| {
            now >= *tried + AVOIDED_FOR && self.addresses.iter().any(|listed| listed == leader)
        };
        if learned.unreachable.get(leader).is_none_or(may_be_back) {
            learned.leader = Some(leader.to_owned());
        }
    }

    /// The next attempt goes to another node.
    pub(crate) fn give_up(&self, target: &str, reachable: bool, now: Instant) {
        let mut learned = self.learned();
        if learned.leader.take_if(|leader| leader == target).is_none() {
            learned.turns = learned.turns.wrapping_add(1);
        } else if !reachable {
            learned.unreachable.insert(target.to_owned(), now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leader_that_was_unreachable_is_asked_again_later_if_it_is_in_the_list() {
        for (leader, asked_later) in [("b:1", "b:1"), ("internal:1", "a:1")] {
            let (targets, now) = (Targets::new(vec!["a:1".to_owned(), "b:1".to_owned()]), Instant::now());
            targets.learn(leader, now);
            assert_eq!(targets.current().unwrap(), leader);
            targets.give_up(leader, false, now);
            targets.learn(leader, now + AVOIDED_FOR / 2);
            assert_eq!(targets.current().unwrap(), "a:1");
            targets.learn(leader, now + AVOIDED_FOR);
            assert_eq!(targets.current().unwrap(), asked_later);
        }
    }
}
