//! What a node reports about its resources: its free space, and whatever keeps it from accepting writes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openraft_adapters::system::limits::open_files;
use serde::{Deserialize, Serialize};

use super::Capacity;
use super::footprints::StateFootprint;
use crate::base::sets::named;
use crate::budget::Budget;
use crate::budget::disk::{Disk, Purpose, Space};
use crate::host::Host;
use crate::host::replica::Replica;
use crate::peers::report::{DIALS_PATH, Report};
use crate::peers::whois::Found;

/// What keeps a node from accepting writes. Nodes send this to each other, except on release 0.3.0.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Shortages {
    /// The free bytes on its disk, if only the reserve is left.
    pub(crate) disk_bytes: Option<u64>,
    /// The groups that have stopped applying entries until there is free disk space.
    pub(crate) waiting: BTreeSet<u64>,
    /// The groups whose leaders have left it behind for lack of space. Release 0.5.0 does not send this field or the next.
    pub(crate) behind: BTreeSet<u64>,
    /// The group with the most unused space in a file that cannot be rewritten, if only the reserve is left.
    pub(crate) bloated: Option<Bloat>,
    /// The groups that it leads, and whose states have reached the size limit.
    pub(crate) at_limit: BTreeSet<u64>,
    /// Why its log or its database accepts no more writes.
    pub(crate) failure: Option<String>,
    /// How many files it has open, and its limit, if it is running out of them.
    pub(crate) files: Option<(u64, u64)>,
}

/// A file of tables that cannot give back its unused pages, because the disk has no space for a copy of the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Bloat {
    group: u64,
    unused_bytes: u64,
    /// How much more free space the copy needs.
    missing_bytes: u64,
}

impl Bloat {
    /// The worst such file on a node that has no space for background work.
    fn on(host: &Host) -> Option<Self> {
        let disk = host.budget.disk()?;
        if disk.allowance(Purpose::Move) > 0 {
            return None;
        }
        let states = Capacity::on(host).states.as_ref()?.with_unused_pages();
        let bloated = states.into_iter().filter_map(|(group, state)| Self::of(group, state, &disk));
        bloated.max_by_key(|bloat| bloat.unused_bytes)
    }

    fn of(group: u64, state: StateFootprint, disk: &Disk) -> Option<Self> {
        // Steady writes need the rest, and the tables would not rewrite the file for it either.
        let is_worthwhile = state.unused_bytes > disk.unit.max(state.used_bytes / 2);
        let missing_bytes = disk.shortfall(Purpose::Apply, state.used_bytes);
        if !is_worthwhile || missing_bytes == 0 {
            return None;
        }
        Some(Self { group, unused_bytes: state.unused_bytes, missing_bytes })
    }

    fn advice(self, id: u64) -> String {
        format!(
            "the file of group {0} on node {id} has {1} MiB unused, and rewriting it needs {2} MiB more free space: free that \
             much, or replace the file with a copy from the other voters by running `raftctl rebuild-state {0} --node {id}`",
            self.group,
            self.unused_bytes >> 20,
            self.missing_bytes.div_ceil(1 << 20)
        )
    }
}

impl Shortages {
    /// The messages for the health report about node `id`. Each one says what to do.
    pub(crate) fn advice(&self, id: u64) -> impl Iterator<Item = String> + use<> {
        let mut messages = Vec::new();
        if let Some(cause) = &self.failure {
            messages.push(format!("node {id} accepts no more writes until it is restarted: {cause}"));
        }
        if !self.waiting.is_empty() {
            messages.push(format!(
                "the disk of node {id} is full, so it cannot apply entries in {}: free some disk space",
                named("group", &self.waiting)
            ));
        } else if let Some(bytes) = self.disk_bytes {
            messages.push(format!(
                "the disk of node {id} has {} MiB left, so its files cannot grow: free some disk space",
                bytes >> 20
            ));
        }
        if !self.behind.is_empty() {
            messages.push(format!(
                "node {id} has no space for the latest entries of {}, and does not count towards their fault tolerance: free \
                 some disk space, or delete data",
                named("group", &self.behind)
            ));
        }
        messages.extend(self.bloated.map(|bloat| bloat.advice(id)));
        if !self.at_limit.is_empty() {
            messages.push(format!(
                "node {id} refuses new data in {}, because the state has reached its limit: delete data, or raise the limit",
                named("group", &self.at_limit)
            ));
        }
        if let Some((open, limit)) = self.files {
            messages.push(format!(
                "node {id} is running out of open files, with {open} of {limit} in use: raise its limit (LimitNOFILE or \
                 ulimit -n) and restart it"
            ));
        }
        messages.into_iter()
    }
}

/// Returns the shortages of the whole node. `node` must be the replica of group 0.
pub(crate) fn of(node: &Replica) -> Shortages {
    let budget = &node.host.budget;
    Shortages {
        disk_bytes: free_bytes_if_full(budget),
        waiting: groups_waiting_for_space(&node.host),
        behind: Capacity::on(&node.host).left_behind.groups_of(node.raft.replica().node_id),
        bloated: if budget.is_full() { Bloat::on(&node.host) } else { None },
        at_limit: led_groups_at_limit(node),
        failure: budget.probe().failure(),
        files: open_files().filter(|open| budget.files.is_running_out(*open)).zip(budget.files.limit),
    }
}

fn free_bytes_if_full(budget: &Budget) -> Option<u64> {
    let disk = budget.disk()?;
    if budget.is_full() { Some(disk.free) } else { None }
}

fn groups_waiting_for_space(host: &Host) -> BTreeSet<u64> {
    Capacity::on(host).states.as_ref().map(|states| states.waiting()).unwrap_or_default()
}

fn led_groups_at_limit(node: &Replica) -> BTreeSet<u64> {
    let mut groups = BTreeSet::new();
    if let Some(states) = &Capacity::on(&node.host).states
        && states.limit().is_some()
    {
        for (group, raft) in node.host.running_groups().chain([(0, node.raft.clone())]) {
            if states.check_limit(group).is_err() && raft.metrics().leads() {
                groups.insert(group);
            }
        }
    }
    groups
}

/// Each message completes "the node is waiting", for disk space. Only the status of group 0 shows them.
pub(crate) fn space_wait_reasons(node: &Replica) -> Vec<String> {
    let mut reasons = Vec::new();
    if node.group().is_some() {
        return reasons;
    }
    let id = node.raft.replica().node_id;
    let waiting = groups_waiting_for_space(&node.host);
    if !waiting.is_empty() {
        reasons.push(format!("for free space on its disk, to apply entries in {}", named("group", &waiting)));
    }
    let behind = Capacity::on(&node.host).left_behind.groups_of(id);
    if !behind.is_empty() {
        reasons.push(format!("for free space on its disk, to catch up in {}", named("group", &behind)));
    }
    reasons.extend(Bloat::on(&node.host).map(|bloat| format!("for an operator: {}", bloat.advice(id))));
    reasons
}

/// How many bytes this node has left for new data, if that is known.
pub(crate) fn spare_bytes(host: &Host) -> Option<u64> {
    space(host).map(|space| space.for_new_data())
}

/// What this node reports about its disk.
pub(crate) fn space(host: &Host) -> Option<Space> {
    // Under a quota, the file system still shows free space, and only a waiting state reveals that there is none.
    if !groups_waiting_for_space(host).is_empty() {
        return Some(Space::Exhausted);
    }
    space_on_disk(host)
}

/// Measures the free space on the disk and inside the states' files. Returns `None` if the store cannot measure it.
///
/// New data waits for the space that unflushed changes may take. So if that is a good part of it, this starts their flush.
pub(super) fn space_on_disk(host: &Host) -> Option<Space> {
    let space = Space::measured(host.budget.disk()?, || reusable_bytes(host));
    if space.needs_flush() {
        host.budget.start_flush();
    }
    Some(space)
}

fn reusable_bytes(host: &Host) -> BTreeMap<u64, u64> {
    Capacity::on(host).states.as_ref().map(|states| states.reusable_bytes()).unwrap_or_default()
}

/// Asks node `id` for its report. Returns `None` if none arrives within `timeout`, or if another node answers.
pub(crate) async fn report_of(host: &Host, id: u64, address: &str, timeout: Duration) -> Option<Report> {
    match host.env.timeout(timeout, host.forwarder.ask::<Report>(address, DIALS_PATH)).await {
        Ok(Found::Node(report)) if report.id == id => Some(*report),
        _ => None,
    }
}

/// Like [`report_of`], but also returns `None` if the node belongs to another cluster, or to none yet.
pub(super) async fn report_of_member(
    host: &Host,
    id: u64,
    address: &str,
    timeout: Duration,
) -> Option<Report> {
    let report = report_of(host, id, address, timeout).await?;
    if report.cluster_id == host.cluster_id() { Some(report) } else { None }
}
