//! The sizes of a node's states, and the limit on them.
//!
//! The leader judges a write before it appends it, by the size of its own state. Sizes differ between nodes, so
//! `apply` must not depend on them. Writes that are under way can take the state beyond the limit.

use std::sync::Arc;

use openraft_client::Protocol;

use super::groups::GroupStates;
use crate::order::message::Proposal;

/// See [`NodeBuilder::state_limit`](crate::NodeBuilder::state_limit).
pub(crate) struct StateLimit<A: Protocol> {
    pub(crate) bytes: u64,
    pub(crate) adds_data: fn(&A::Command) -> bool,
}

impl<A: Protocol> Clone for StateLimit<A> {
    fn clone(&self) -> Self {
        Self { bytes: self.bytes, adds_data: self.adds_data }
    }
}

/// The states of a node, without the application's types.
pub(crate) trait StateSizes: Send + Sync {
    /// The size of each state that knows it, in bytes.
    fn sizes(&self) -> Vec<u64>;

    fn limit(&self) -> Option<u64>;

    /// Fails with the reason if the state of `group` has no room for `proposal`.
    fn admit(&self, group: u64, proposal: &Proposal) -> Result<(), String>;
}

pub(crate) struct Sizes<A: Protocol> {
    states: GroupStates<A>,
    limit: Option<StateLimit<A>>,
}

impl<A: Protocol> Sizes<A> {
    pub(crate) fn of(states: GroupStates<A>, limit: Option<StateLimit<A>>) -> Arc<dyn StateSizes> {
        Arc::new(Self { states, limit })
    }
}

impl<A: Protocol> StateSizes for Sizes<A> {
    fn sizes(&self) -> Vec<u64> {
        self.states.all().iter().filter_map(|state| state.gauges().size()).collect()
    }

    fn limit(&self) -> Option<u64> {
        self.limit.as_ref().map(|limit| limit.bytes)
    }

    fn admit(&self, group: u64, proposal: &Proposal) -> Result<(), String> {
        let Some(limit) = &self.limit else { return Ok(()) };
        let command = proposal.as_any().downcast_ref().expect("a node has one type of commands");
        let size = self.states.get(group).and_then(|state| state.gauges().size());
        match size.filter(|size| *size >= limit.bytes && (limit.adds_data)(command)) {
            None => Ok(()),
            Some(size) => Err(format!(
                "the state has {size} bytes, and its limit is {}: delete data, or raise the limit on all nodes",
                limit.bytes
            )),
        }
    }
}
