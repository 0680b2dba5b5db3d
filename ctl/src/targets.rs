//! Chooses the node to ask next: the leader if it is known, otherwise one endpoint after the other.

use std::sync::{Mutex, MutexGuard, PoisonError};

/// The endpoints, and the leader if a node has named it. All requests of a client share this.
pub(crate) struct Targets {
    endpoints: Vec<String>,
    state: Mutex<TargetsState>,
}

struct TargetsState {
    /// A position in `endpoints`.
    next: usize,
    /// The address of the leader that was named last. It is removed when that node fails.
    leader: Option<String>,
    /// The last leader that failed.
    doubted: Option<String>,
}

impl Targets {
    /// # Panics
    /// If there are no endpoints.
    pub(crate) fn new(endpoints: Vec<String>) -> Self {
        assert!(!endpoints.is_empty(), "a client needs at least one endpoint");
        Self { endpoints, state: Mutex::new(TargetsState { next: 0, leader: None, doubted: None }) }
    }

    /// All endpoints.
    pub(crate) fn endpoints(&self) -> &[String] {
        &self.endpoints
    }

    /// The node to ask now.
    pub(crate) fn current(&self) -> String {
        let state = self.lock();
        state.leader.clone().unwrap_or_else(|| self.endpoints[state.next].clone())
    }

    /// Whether a leader is known.
    pub(crate) fn knows_leader(&self) -> bool {
        self.lock().leader.is_some()
    }

    /// The last leader that failed.
    pub(crate) fn doubted(&self) -> Option<String> {
        self.lock().doubted.clone()
    }

    /// Notes that a node has named `address` as the leader.
    pub(crate) fn leads(&self, address: &str) {
        self.lock().leader = Some(address.to_owned());
    }

    /// Notes that `target` has failed. The next endpoint is asked from now on, unless another request has noted this already.
    pub(crate) fn failed(&self, target: &str) {
        let mut state = self.lock();
        match &state.leader {
            Some(leader) if leader == target => state.doubted = state.leader.take(),
            Some(_) => return,
            None => {}
        }
        if self.endpoints[state.next] == target {
            state.next = (state.next + 1) % self.endpoints.len();
        }
    }

    fn lock(&self) -> MutexGuard<'_, TargetsState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn targets() -> Targets {
        Targets::new(vec!["a".into(), "b".into(), "c".into()])
    }

    #[test]
    fn endpoints_are_asked_in_turn_until_a_leader_is_known() {
        let targets = targets();
        assert_eq!(targets.current(), "a");
        targets.failed("a");
        assert_eq!(targets.current(), "b");
        targets.leads("c");
        assert_eq!(targets.current(), "c");
        targets.failed("c");
        assert_eq!(targets.current(), "b");
    }

    #[test]
    fn two_requests_that_fail_on_one_node_skip_only_that_node() {
        let targets = targets();
        targets.failed("a");
        targets.failed("a");
        assert_eq!(targets.current(), "b");
    }

    #[test]
    fn a_late_failure_of_an_old_leader_does_not_forget_the_new_one() {
        let targets = targets();
        targets.leads("b");
        targets.leads("c");
        targets.failed("b");
        assert_eq!(targets.current(), "c");
    }

    #[test]
    fn a_leader_that_is_also_the_next_endpoint_is_not_asked_again_at_once() {
        let targets = targets();
        targets.leads("a");
        targets.failed("a");
        assert_eq!(targets.current(), "b");
    }
}
