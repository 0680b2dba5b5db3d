//! The sizes of a node's states, and the limit on them.
//!
//! The leader checks a write against the size of its own state before appending it. Sizes differ between nodes,
//! so `apply` must not depend on them. Writes in flight can push the state past the limit.

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::future::BoxFuture;
use openraft_adapters::Env;
use openraft_client::{Protocol, UsageScan};
use openraft_engine::Timestamp;

use super::groups::GroupStates;
use super::usage::UsagePacer;
use super::{SharedState, StateSettings};
use crate::base::usage::{ScanError, ScannedStep};
use crate::host::group_info::GroupLoad;
use crate::host::replica::Replica;
use crate::plan::stored::rows::LAYOUT;
use crate::safeguards::space::footprints::StateFootprint;
use crate::safeguards::space::{Estimate, Growth, StateSizes};

/// Counts the disk space that one command needs in a state. `None` if the state cannot be read.
type Count<A> = Box<dyn FnOnce(SharedState<A>) -> BoxFuture<'static, Option<u64>> + Send>;
/// See `NodeBuilder::command_cost`.
pub(crate) type CostOf<A> = Arc<dyn Fn(&<A as Protocol>::Command) -> Option<Count<A>> + Send + Sync>;

pub(crate) struct Sizes<A: Protocol> {
    states: GroupStates<A>,
    limit: Option<u64>,
    adds_data: Option<fn(&A::Command) -> bool>,
    cost: Option<CostOf<A>>,
    usage_pacer: Arc<UsagePacer>,
}

impl<A: Protocol> Sizes<A> {
    pub(crate) fn of(states: GroupStates<A>, settings: &StateSettings<A>) -> Arc<dyn StateSizes> {
        Arc::new(Self {
            states,
            limit: settings.limit,
            adds_data: settings.adds_data,
            cost: settings.cost.clone(),
            usage_pacer: Arc::default(),
        })
    }
}

impl<A: Protocol> StateSizes for Sizes<A> {
    fn sizes(&self) -> Vec<u64> {
        self.states.all().iter().filter_map(|(_, state)| state.gauges().size()).collect()
    }

    fn footprints(&self) -> Vec<u64> {
        self.states.all().iter().filter_map(|(_, state)| state.gauges().footprint()).collect()
    }

    fn unused_bytes(&self) -> u64 {
        self.states.all().iter().map(|(_, state)| state.gauges().unused_bytes()).sum()
    }

    fn loads(&self, started: Timestamp, now: Timestamp) -> BTreeMap<u64, GroupLoad> {
        let mut loads = BTreeMap::new();
        for (group, state) in &self.states.all() {
            let gauges = state.gauges();
            let [writes_per_s, reads_per_s] = gauges.traffic.rates(started, now);
            let load =
                GroupLoad { bytes: gauges.size(), disk_bytes: gauges.footprint(), writes_per_s, reads_per_s };
            loads.insert(*group, load);
        }
        loads
    }

    fn limit(&self) -> Option<u64> {
        self.limit
    }

    fn growth_of(&self, command: &dyn Any) -> Growth {
        let Some(adds_data) = self.adds_data else { return Growth::Unclassified };
        let command = command.downcast_ref().expect("a node has one type of commands");
        if adds_data(command) { Growth::AddsData } else { Growth::AddsNothing }
    }

    fn estimate(&self, group: u64, command: &dyn Any) -> Option<Estimate> {
        let count = self.cost.as_ref()?(command.downcast_ref().expect("a node has one type of commands"))?;
        let state = self.states.get(group)?;
        Some(Estimate { state_bytes: state.gauges().footprint(), bytes: count(state) })
    }

    fn check_limit(&self, group: u64) -> Result<(), String> {
        let Some(limit) = self.limit else { return Ok(()) };
        let size = self.states.get(group).and_then(|state| state.gauges().size());
        match size.filter(|size| *size >= limit) {
            None => Ok(()),
            Some(size) => Err(format!(
                "the state is {size} bytes, and its limit is {limit}: delete data, or raise the limit on all \
                 nodes"
            )),
        }
    }

    fn waiting(&self) -> BTreeSet<u64> {
        let all = self.states.all().into_iter();
        all.filter(|(_, state)| state.gauges().is_waiting_for_space()).map(|(group, _)| group).collect()
    }

    fn reusable_bytes(&self) -> BTreeMap<u64, u64> {
        let all =
            self.states.all().into_iter().map(|(group, state)| (group, state.gauges().reusable_bytes()));
        all.filter(|(_, bytes)| *bytes > 0).collect()
    }

    fn footprint_of(&self, group: u64) -> Option<StateFootprint> {
        let state = self.states.get(group)?;
        if state.gauges().is_about_to_be_dropped() { None } else { Some(state.gauges().state_footprint()) }
    }

    fn is_dropped(&self, group: u64) -> bool {
        self.states.get(group).is_some_and(|state| state.gauges().is_dropped())
    }

    fn with_unused_pages(&self) -> BTreeMap<u64, StateFootprint> {
        let all =
            self.states.all().into_iter().map(|(group, state)| (group, state.gauges().state_footprint()));
        all.filter(|(_, footprint)| footprint.unused_bytes > 0).collect()
    }

    fn has_plan(&self) -> bool {
        self.states.get(0).is_some_and(|state| state.gauges().plan().get(LAYOUT).is_some())
    }

    fn scan_usage<'a>(
        &self,
        env: &'a Env,
        group: u64,
        scan: UsageScan,
    ) -> BoxFuture<'a, Result<ScannedStep, ScanError>> {
        let state = self.states.get(group);
        let pacer = self.usage_pacer.clone();
        Box::pin(async move {
            let state = state.ok_or(ScanError::NotRunning)?;
            pacer.step(env, state, scan).await
        })
    }

    fn rebuild<'a>(&self, node: &'a Replica, group: u64) -> BoxFuture<'a, Result<(), String>> {
        let state = self.states.get(group);
        Box::pin(async move {
            match state {
                Some(state) => state.rebuild(node).await,
                None => Err(format!("this node has no running replica of group {group}")),
            }
        })
    }
}
