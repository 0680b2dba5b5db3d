//! `Routes`: what a client knows of each group that it has asked.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::api::APP_PATH;
use crate::sessions::Sessions;
use crate::targets::Targets;

pub(crate) struct Routes {
    addresses: Vec<String>,
    groups: Mutex<BTreeMap<u64, Arc<Route>>>,
}

/// Each group has a leader and sessions of its own.
pub(crate) struct Route {
    pub(crate) group: u64,
    pub(crate) targets: Targets,
    pub(crate) sessions: Sessions,
}

impl Routes {
    pub(crate) fn new(addresses: Vec<String>) -> Self {
        Self { addresses, groups: Mutex::default() }
    }

    pub(crate) fn of(&self, group: u64) -> Arc<Route> {
        let new =
            || Route { group, targets: Targets::new(self.addresses.clone()), sessions: Sessions::default() };
        self.groups.lock().entry(group).or_insert_with(|| Arc::new(new())).clone()
    }
}

impl Route {
    /// The whole path of `call`, which may have a query. The group 0 is not named, because release 0.2.0 refuses
    /// that.
    pub(crate) fn path(&self, call: &str) -> String {
        match (self.group, call.contains('?')) {
            (0, _) => format!("{APP_PATH}{call}"),
            (group, true) => format!("{APP_PATH}{call}&group={group}"),
            (group, false) => format!("{APP_PATH}{call}?group={group}"),
        }
    }
}
