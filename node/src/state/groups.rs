//! `GroupStates`: the states of all groups of a node.

use std::sync::{Arc, Weak};

use async_trait::async_trait;
use litemap::LiteMap;
use openraft_adapters::{HistoryCut, PlanKey, PlanTable};
use openraft_client::Protocol;
use openraft_multi::StateMachines;
use parking_lot::Mutex;

use super::{AnyState, Context, SharedState, StateKind};
use crate::base::types::NodeTypes;
use crate::plan::local::Tables;

/// The states of all groups, as long as their replicas run.
pub(crate) struct GroupStates<A: Protocol> {
    states: Arc<Mutex<WeakStates<A>>>,
    #[cfg(feature = "sled")]
    pub(crate) departures: Arc<crate::plan::local::departures::Departures>,
    #[cfg(feature = "sled")]
    pub(crate) node: Arc<super::node_link::NodeLink>,
}

type WeakStates<A> = LiteMap<u64, Weak<dyn AnyState<A>>>;

impl<A: Protocol> Clone for GroupStates<A> {
    fn clone(&self) -> Self {
        Self {
            states: self.states.clone(),
            #[cfg(feature = "sled")]
            departures: self.departures.clone(),
            #[cfg(feature = "sled")]
            node: self.node.clone(),
        }
    }
}

impl<A: Protocol> GroupStates<A> {
    pub(crate) fn new() -> Self {
        Self {
            states: Arc::default(),
            #[cfg(feature = "sled")]
            departures: Arc::default(),
            #[cfg(feature = "sled")]
            node: Arc::default(),
        }
    }

    pub(crate) fn insert(&self, group: u64, state: &SharedState<A>) {
        let mut all = self.states.lock();
        // Clean up only now and then, because there may be thousands of groups.
        if all.len().is_power_of_two() {
            all.retain(|_, state| state.strong_count() > 0);
        }
        all.insert(group, Arc::downgrade(state));
    }

    pub(crate) fn get(&self, group: u64) -> Option<SharedState<A>> {
        self.states.lock().get(&group)?.upgrade()
    }

    pub(crate) fn all(&self) -> Vec<(u64, SharedState<A>)> {
        self.states.lock().iter().filter_map(|(group, state)| Some((*group, state.upgrade()?))).collect()
    }

    /// Returns the factory for the other groups' state machines, which registers each new state here.
    pub(crate) fn machines(
        &self,
        kind: Arc<dyn StateKind<A>>,
        context: Arc<Context<A>>,
    ) -> StateMachines<NodeTypes<A>> {
        let states = self.clone();
        Box::new(move |group, snapshots| {
            let state = kind.new_state();
            states.insert(group, &state);
            kind.machine(&context, group, state, snapshots)
        })
    }
}

#[async_trait]
impl<A: Protocol> Tables for GroupStates<A> {
    fn table(&self, group: u64) -> PlanTable {
        self.get(group).map(|state| state.gauges().plan()).unwrap_or_default()
    }

    async fn until_row(&self, group: u64, key: PlanKey) {
        match self.get(group) {
            Some(state) => state.gauges().until_row(key).await,
            None => std::future::pending().await,
        }
    }

    fn cuts(&self, group: u64) -> Vec<HistoryCut> {
        self.get(group).map(|state| state.gauges().cuts()).unwrap_or_default()
    }

    fn size(&self, group: u64) -> Option<u64> {
        self.get(group)?.gauges().size()
    }
}
