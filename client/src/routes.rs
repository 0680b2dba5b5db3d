//! `Routes`: what a client knows of each group that it has asked.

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
    /// Once a node has told it.
    pub(crate) slots: Mutex<Option<SlotMap>>,
    /// Whether the nodes have said that there is no plan. Then the keys of the application choose no group.
    pub(crate) lacks_plan: AtomicBool,
    pub(crate) suspects: Suspects,
    pub(crate) cluster: Cluster,
}

/// Each group has a leader and sessions of its own.
pub(crate) struct Route {
    pub(crate) group: u64,
    pub(crate) targets: Targets,
    pub(crate) sessions: Sessions,
    /// The last [id](crate::api::GROUP_ID_HEADER) that a node has told.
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

    /// A node has said that a slot is not where this client has looked for it.
    pub(crate) fn forget_slots(&self) {
        *self.slots.lock() = None;
        self.lacks_plan.store(false, Ordering::Relaxed);
    }

    pub(crate) fn of(&self, group: u64) -> Arc<Route> {
        let new = || Route {
            group,
            targets: Targets::new(self.addresses.clone()),
            sessions: Sessions::default(),
            id: Mutex::default(),
        };
        self.groups.lock().entry(group).or_insert_with(|| Arc::new(new())).clone()
    }
}

impl Route {
    /// A node has answered with the id `reported` to a request with the id `sent`. A late answer changes nothing.
    pub(crate) fn record_id(&self, sent: Option<&HeaderValue>, reported: Option<&HeaderValue>) {
        if let Some(reported) = reported.filter(|reported| Some(*reported) != sent) {
            let mut id = self.id.lock();
            if id.as_ref() == sent {
                // A copy, because the value shares the buffer of its connection.
                *id = HeaderValue::from_bytes(reported.as_bytes()).ok();
            }
        }
    }

    /// The whole path of `call`, which may have a query. It has the group 0 only if it `names_group_0`, because release 0.2.0
    /// refuses that.
    pub(crate) fn path(&self, call: &str, slot: Option<u16>, names_group_0: bool) -> String {
        let separator = if call.contains('?') { '&' } else { '?' };
        match (self.group, slot) {
            (0, _) if !names_group_0 => format!("{APP_PATH}{call}"),
            (group, None) => format!("{APP_PATH}{call}{separator}group={group}"),
            (group, Some(slot)) => format!("{APP_PATH}{call}{separator}group={group}&slot={slot}"),
        }
    }
}
