//! `Shortages`: what keeps a node from taking writes, as it tells that to the other members.

use std::collections::BTreeSet;
use std::time::Duration;

use openraft_adapters::system::limits::open_files;
use serde::{Deserialize, Serialize};

use super::Capacity;
use crate::base::sets::named;
use crate::budget::disk::Space;
use crate::host::Host;
use crate::host::replica::Replica;
use crate::peers::report::{DIALS_PATH, Report};
use crate::peers::whois::Found;

/// Release 0.3.0 tells none of this.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Shortages {
    /// How many bytes are left on its disk, if that is no more than the reserve.
    pub(crate) disk_bytes: Option<u64>,
    /// The groups whose states apply nothing until the disk has room.
    pub(crate) waiting: BTreeSet<u64>,
    /// The groups that it leads, and whose states have reached the limit.
    pub(crate) at_limit: BTreeSet<u64>,
    /// Why its log or its database takes no more writes.
    pub(crate) failure: Option<String>,
    /// How many files it has open, and its limit, if it is running out of them.
    pub(crate) files: Option<(u64, u64)>,
}

impl Shortages {
    /// What the verdict says of the node `id`, in sentences that say what to do.
    pub(crate) fn advice(&self, id: u64) -> impl Iterator<Item = String> + use<> {
        let failed = self
            .failure
            .as_ref()
            .map(|cause| format!("node {id} accepts no more writes until it is restarted: {cause}"));
        let full = match (self.waiting.is_empty(), self.disk_bytes) {
            (false, _) => Some(format!(
                "the disk of node {id} is full, so it cannot apply entries in {}: free some disk space",
                named("group", &self.waiting)
            )),
            (true, Some(bytes)) => Some(format!(
                "the disk of node {id} has {} MiB left, so its files cannot grow: free some disk space",
                bytes >> 20
            )),
            (true, None) => None,
        };
        let limited = (!self.at_limit.is_empty()).then(|| {
            format!(
                "node {id} refuses new data in {}, because the state has reached its limit: delete data, or raise the limit",
                named("group", &self.at_limit)
            )
        });
        let files = self.files.map(|(open, limit)| {
            format!(
                "node {id} is running out of open files, with {open} of {limit} in use: raise its limit (LimitNOFILE or \
                 ulimit -n) and restart it"
            )
        });
        [failed, full, limited, files].into_iter().flatten()
    }
}

/// Those of the whole node. Call this on the replica of the group 0.
pub(crate) fn of(node: &Replica) -> Shortages {
    let (budget, states) = (&node.host.budget, &Capacity::on(&node.host).states);
    let at_limit = states.iter().filter(|states| states.limit().is_some()).flat_map(|states| {
        let replicas = node.host.running_groups().chain([(0, node.raft.clone())]);
        replicas.filter(|(group, raft)| states.check_limit(*group).is_err() && raft.metrics().leads())
    });
    Shortages {
        disk_bytes: budget.disk().filter(|_| budget.is_full()).map(|disk| disk.free),
        waiting: states.as_ref().map(|states| states.waiting()).unwrap_or_default(),
        at_limit: at_limit.map(|(group, _)| group).collect(),
        failure: budget.probe().failure(),
        files: open_files().filter(|open| budget.files.is_running_out(*open)).zip(budget.files.limit),
    }
}

/// For the status of the group 0: the states of this node that wait for room.
pub(crate) fn waits_for_room(node: &Replica) -> Option<String> {
    let waiting = Capacity::on(&node.host).states.as_ref().filter(|_| node.group().is_none())?.waiting();
    let groups = (!waiting.is_empty()).then(|| named("group", &waiting))?;
    Some(format!("for room on its disk, to apply entries in {groups}"))
}

/// How many bytes this node has left for new data, if its disk says so.
pub(crate) fn spare_bytes(host: &Host) -> Option<u64> {
    space(host).map(|space| space.for_new_data())
}

/// What this node reports about its disk. Under a quota, only a state that waits shows that there is no space.
pub(crate) fn space(host: &Host) -> Option<Space> {
    let waits = Capacity::on(host).states.as_ref().is_some_and(|states| !states.waiting().is_empty());
    if waits { Some(Space::Exhausted) } else { space_on_disk(host) }
}

/// What the disk and the files of the states have left.
pub(super) fn space_on_disk(host: &Host) -> Option<Space> {
    let reusable =
        || Capacity::on(host).states.as_ref().map(|states| states.reusable_bytes()).unwrap_or_default();
    Some(Space::measured(host.budget.disk()?, reusable))
}

/// Asks the node `id` for its report. `None` if that does not come `within` this time.
pub(crate) async fn report_of(host: &Host, id: u64, address: &str, within: Duration) -> Option<Report> {
    match host.env.timeout(within, host.forwarder.ask::<Report>(address, DIALS_PATH)).await {
        Ok(Found::Node(report)) if report.id == id => Some(*report),
        _ => None,
    }
}
