//! What a client knows about the cluster, and about each group that it has used.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use hyper::header::HeaderValue;
use parking_lot::Mutex;

use crate::SlotMap;
use crate::api::APP_PATH;
use crate::cluster::Cluster;
use crate::sessions::Sessions;
use crate::suspects::Suspects;
use crate::targets::Targets;

pub(crate) struct Routes {
    addresses: Vec<String>,
    groups: Mutex<BTreeMap<u64, Arc<Route>>>,
    /// The cached slot map, once a node has supplied it.
    pub(crate) slots: Mutex<Option<SlotMap>>,
    /// Whether the nodes have reported that there is no plan. The application's keys then do not affect
    /// routing.
    pub(crate) lacks_plan: AtomicBool,
    pub(crate) suspects: Suspects,
    pub(crate) cluster: Cluster,
}

/// The client's state for one group, which has its own leader and sessions.
pub(crate) struct Route {
    pub(crate) group: u64,
    pub(crate) targets: Targets,
    pub(crate) sessions: Sessions,
    /// The last [group id](crate::api::GROUP_ID_HEADER) that a node has reported.
    pub(crate) id: Mutex<Option<HeaderValue>>,
}

impl Routes {
    pub(crate) fn new(addresses: Vec<String>) -> Self {
        Self {
            addresses,
            groups: Mutex::default(),
            slots: Mutex::default(),
            lacks_plan: AtomicBool::new(false),
            suspects: Suspects::default(),
            cluster: Cluster::default(),
        }
    }

    /// Drops the cached slot map, so that the next request fetches it again.
    pub(crate) fn forget_slots(&self) {
        *self.slots.lock() = None;
        self.lacks_plan.store(false, Ordering::Relaxed);
    }

    /// Returns the route to `group`, creating it on first use.
    pub(crate) fn of(&self, group: u64) -> Arc<Route> {
        self.groups
            .lock()
            .entry(group)
            .or_insert_with(|| Arc::new(Route::new(group, &self.addresses)))
            .clone()
    }
}

impl Route {
    fn new(group: u64, addresses: &[String]) -> Self {
        Self {
            group,
            targets: Targets::new(addresses.to_vec()),
            sessions: Sessions::default(),
            id: Mutex::default(),
        }
    }

    /// Records the group id that a node `reported` in response to a request that had the id `sent`. A late
    /// response is ignored if the id has changed in the meantime.
    pub(crate) fn record_id(&self, sent: Option<&HeaderValue>, reported: Option<&HeaderValue>) {
        if let Some(reported) = reported.filter(|reported| Some(*reported) != sent) {
            let mut id = self.id.lock();
            if id.as_ref() == sent {
                // Make a deep copy, because a received header shares its connection's buffer.
                *id = HeaderValue::from_bytes(reported.as_bytes()).ok();
            }
        }
    }

    /// Returns the full path for `call`, which may have a query string. Group 0 is only spelled out if
    /// `names_group_0` is set, because release 0.2.0 refuses that.
    pub(crate) fn path(&self, call: &str, slot: Option<u16>, names_group_0: bool) -> String {
        let separator = if call.contains('?') { '&' } else { '?' };
        match (self.group, slot) {
            (0, _) if !names_group_0 => format!("{APP_PATH}{call}"),
            (group, None) => format!("{APP_PATH}{call}{separator}group={group}"),
            (group, Some(slot)) => format!("{APP_PATH}{call}{separator}group={group}&slot={slot}"),
        }
    }
}
