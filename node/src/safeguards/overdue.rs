//! The deadlines that have stopped expiring in the groups that this node leads. `state::disk::overdue` finds them, and the
//! health status reports them.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;

use crate::base::sets::named;
use crate::host::Host;

/// For each table of deadlines, the groups in which it is overdue.
pub(crate) type OverdueTables = BTreeMap<String, BTreeSet<u64>>;

/// The result of this node's last check.
#[derive(Default)]
pub(crate) struct OverdueDeadlines(pub(crate) Mutex<OverdueTables>);

impl OverdueDeadlines {
    pub(crate) fn on(host: &Host) -> &Self {
        host.features.get()
    }
}

/// Combines the reports of several nodes into one message per table.
pub(crate) fn describe<'a>(reports: impl Iterator<Item = &'a OverdueTables>) -> Vec<String> {
    let mut combined = OverdueTables::new();
    for (table, groups) in reports.flatten() {
        combined.entry(table.clone()).or_default().extend(groups);
    }
    let mut messages = Vec::new();
    for (table, groups) in combined {
        messages.push(format!(
            "the deadlines in table {table:?} are not expiring in {}: check that the application calls \
             `NodeBuilder::expiry` and passes each tick to `expire`, and that an expiry uses only the rows of \
             its own key",
            named("group", &groups)
        ));
    }
    messages
}
