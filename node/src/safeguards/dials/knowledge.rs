//! The results of this node's latest dials, and what its peers have reported. There is no I/O here.
//!
//! Each round forgets the nodes that are no longer peers, so nothing here outlives a node's membership for long.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openraft_engine::{ClusterId, Timestamp};
use parking_lot::{Mutex, MutexGuard};

use super::slow_disk::SlowDisk;
use crate::host::Host;
use crate::peers::report::Dial;

/// A shared handle to a node's [`DialResults`].
#[derive(Clone, Default)]
pub(crate) struct Dials(Arc<Mutex<DialResults>>);

impl Dials {
    pub(crate) fn on(host: &Host) -> &Self {
        host.features.get()
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, DialResults> {
        self.0.lock()
    }
}

/// The dials that a peer has reported.
#[derive(Clone, Debug)]
pub(super) struct ReportedDials {
    pub(super) received_at: Timestamp,
    /// By the id of the node that was dialled.
    pub(super) dials: BTreeMap<u64, Dial>,
    /// How long the peer's last round took. It cannot repeat a dial any sooner.
    pub(super) round_duration: Duration,
}

/// This node's latest dial of one peer.
struct DialAttempt {
    ended_at: Timestamp,
    failure: Option<String>,
    /// See [`Dial::failing_for`].
    failing_since: Option<Timestamp>,
}

impl DialAttempt {
    fn failing_for(&self) -> Duration {
        self.failing_since.map_or(Duration::ZERO, |since| self.ended_at.since(since))
    }

    fn to_dial(&self, now: Timestamp) -> Dial {
        Dial {
            connected: self.failure.is_none(),
            age: now.since(self.ended_at),
            failing_for: self.failing_for(),
        }
    }
}

/// What this node knows from its dials and from its peers' reports. All maps and sets are by node id.
#[derive(Default)]
pub(crate) struct DialResults {
    /// Whether this node dials its peers at all. It does not with a custom transport.
    pub(super) is_enabled: bool,
    attempts: BTreeMap<u64, DialAttempt>,
    /// How long the last round of dials and report requests took.
    pub(super) round_duration: Duration,
    /// The peers that answered the last request for a report, perhaps on a connection that was opened long ago.
    pub(super) reports: BTreeMap<u64, ReportedDials>,
    /// The last address at which each peer has answered.
    pub(super) last_working_addresses: BTreeMap<u64, String>,
    /// The limit on a state's size that each peer reported last.
    pub(super) state_limits: BTreeMap<u64, u64>,
    /// Messages that explain why this node still leads, although others cannot dial it.
    pub(super) reasons_for_leading: Vec<String>,
    /// The peers at whose addresses the last request found a node that is alone, and so may be a duplicate.
    pub(crate) lone_nodes: BTreeSet<u64>,
    /// The peers that have reported a slow disk, or no space for new data.
    pub(super) with_bad_disks: BTreeSet<u64>,
    pub(super) local_disk: SlowDisk,
    /// The peers at whose addresses a second cluster was found, each with the id of that cluster.
    pub(super) in_second_cluster: BTreeMap<u64, ClusterId>,
}

impl DialResults {
    /// Records that a dial of node `id` has ended. `is_leader` says whether that node leads one of this node's groups.
    pub(super) fn record_dial(&mut self, now: Timestamp, id: u64, is_leader: bool, failure: Option<String>) {
        let mut failing_since = None;
        if is_leader && failure.is_some() {
            let first_failure = self.attempts.get(&id).and_then(|attempt| attempt.failing_since);
            failing_since = Some(first_failure.unwrap_or(now));
        }
        self.attempts.insert(id, DialAttempt { ended_at: now, failure, failing_since });
    }

    /// Returns which of the `peers` to dial next, and forgets all nodes that are not `peers`.
    ///
    /// Normally these are the leaders, and the peers whose last dial failed. If a leader's last dial failed, all peers are
    /// dialled, because any of them may have to take over.
    pub(super) fn plan_dials(&mut self, peers: &BTreeSet<u64>, leaders: &BTreeSet<u64>) -> BTreeSet<u64> {
        let mut due = peers.clone();
        let has_leader_failed = leaders.iter().any(|id| self.has_failed(*id));
        if !has_leader_failed {
            due.retain(|id| leaders.contains(id) || self.has_failed(*id));
        }
        self.attempts.retain(|id, _| due.contains(id));
        self.forget_all_but(peers);
        due
    }

    fn forget_all_but(&mut self, peers: &BTreeSet<u64>) {
        self.reports.retain(|id, _| peers.contains(id));
        self.last_working_addresses.retain(|id, _| peers.contains(id));
        self.state_limits.retain(|id, _| peers.contains(id));
        self.lone_nodes.retain(|id| peers.contains(id));
        self.with_bad_disks.retain(|id| peers.contains(id));
        self.in_second_cluster.retain(|id, _| peers.contains(id));
    }

    /// Whether this node's last dial of node `id` failed.
    pub(super) fn has_failed(&self, id: u64) -> bool {
        self.attempts.get(&id).is_some_and(|attempt| attempt.failure.is_some())
    }

    /// Records that node `id` has answered at `address`.
    pub(crate) fn record_answer(&mut self, id: u64, address: &str) {
        // Forwarded requests call this too, so it allocates only if the address has changed.
        if self.last_working_addresses.get(&id).is_none_or(|known| known != address) {
            self.last_working_addresses.insert(id, address.to_owned());
        }
    }

    /// This node's dials, as it reports them.
    pub(super) fn dials(&self, now: Timestamp) -> BTreeMap<u64, Dial> {
        self.attempts.iter().map(|(id, attempt)| (*id, attempt.to_dial(now))).collect()
    }

    /// The nodes whose last dial failed, either from this node or from a peer that has reported it.
    pub(crate) fn undialled(&self) -> BTreeSet<u64> {
        let mut undialled = BTreeSet::new();
        for (id, attempt) in &self.attempts {
            if attempt.failure.is_some() {
                undialled.insert(*id);
            }
        }
        for (id, dial) in self.reports.values().flat_map(|report| &report.dials) {
            if !dial.connected {
                undialled.insert(*id);
            }
        }
        undialled
    }

    /// The nodes that should not lead.
    pub(crate) fn avoided(&self) -> BTreeSet<u64> {
        self.undialled().union(&self.with_bad_disks).copied().collect()
    }

    /// The messages that the cluster's health report must include.
    pub(crate) fn faults(&self) -> Vec<String> {
        self.lost_leaders().into_values().chain(self.second_cluster_messages()).collect()
    }

    /// One message for each member that is in a second cluster.
    fn second_cluster_messages(&self) -> impl Iterator<Item = String> {
        self.in_second_cluster.iter().map(|(id, cluster_id)| second_cluster_message(*id, *cluster_id))
    }

    /// How many members are in a second cluster.
    pub(crate) fn members_in_second_cluster(&self) -> usize {
        self.in_second_cluster.len()
    }

    /// The leaders that this node has failed to dial more than once in a row, each with a message that says why.
    pub(crate) fn lost_leaders(&self) -> BTreeMap<u64, String> {
        let mut lost = BTreeMap::new();
        for (id, attempt) in &self.attempts {
            if let Some(failure) = &attempt.failure
                && !attempt.failing_for().is_zero()
            {
                lost.insert(*id, format!("cannot connect to the leader, node {id}: {failure}"));
            }
        }
        lost
    }

    /// The message for `leader`, if it is lost and no earlier connection to it works either. Nothing can be forwarded then.
    pub(crate) fn why_cut_off(&self, leader: u64) -> Option<String> {
        if self.reports.contains_key(&leader) {
            return None;
        }
        self.lost_leaders().remove(&leader)
    }

    /// The messages for [`NodeStatus::waiting_for`](crate::NodeStatus::waiting_for).
    pub(crate) fn waiting_for(&self) -> Vec<String> {
        let mut messages = Vec::new();
        messages.extend(self.lost_leaders().values().map(|reason| format!("for a connection: {reason}")));
        messages.extend(self.reasons_for_leading.iter().map(|reason| format!("for connections: {reason}")));
        messages.extend(self.second_cluster_messages().map(|reason| format!("for an operator: {reason}")));
        messages
    }
}

/// The message for an operator when the cluster `cluster_id` has a node at the address of member `id`.
pub(super) fn second_cluster_message(id: u64, cluster_id: ClusterId) -> String {
    format!(
        "a second cluster, {cluster_id}, has a node at the address of node {id}: it was re-bootstrapped, \
         restored or recovered, and may serve different data. Stop the wrong cluster's nodes, keep their \
         directories, and let them join the right cluster on new directories"
    )
}

#[cfg(test)]
mod tests {
    use maplit::{btreemap, btreeset};

    use super::*;

    fn time(seconds: u64) -> Timestamp {
        Timestamp::ZERO + Duration::from_secs(seconds)
    }

    fn reported(second: u64, dials: BTreeMap<u64, Dial>) -> ReportedDials {
        ReportedDials { received_at: time(second), dials, round_duration: Duration::ZERO }
    }

    fn refused() -> Option<String> {
        Some("refused".to_owned())
    }

    #[test]
    fn only_consecutive_failures_to_dial_a_leader_count() {
        let mut results = DialResults::default();
        // The second, whether node 1 leads, whether the dial fails, and for how many seconds it has been
        // failing.
        for (now, leads, fails, failing_for) in [
            (0, true, true, 0),
            (3, true, true, 3),
            (4, true, false, 0),
            (5, true, true, 0),
            (9, false, true, 0),
            (20, true, true, 0),
            (26, true, true, 6),
        ] {
            results.record_dial(time(now), 1, leads, if fails { refused() } else { None });
            let age = Duration::from_secs(2);
            let failing_for = Duration::from_secs(failing_for);
            assert_eq!(
                results.dials(time(now + 2))[&1],
                Dial { connected: !fails, age, failing_for },
                "at {now}"
            );
            assert_eq!(results.why_cut_off(1).is_some(), !failing_for.is_zero(), "at {now}");
        }
        results.reports.insert(1, reported(26, BTreeMap::new()));
        assert_eq!(results.why_cut_off(1), None, "an old connection works");
        assert_eq!(results.waiting_for().len(), 1);
    }

    #[test]
    fn followers_are_dialled_while_a_leader_is_unreachable_and_until_they_answer() {
        let mut results = DialResults::default();
        let all = btreeset! { 1, 2, 3 };
        assert_eq!(results.plan_dials(&all, &btreeset! { 1 }), btreeset! { 1 });
        results.record_dial(time(0), 1, true, refused());
        assert_eq!(results.plan_dials(&all, &btreeset! { 1 }), all);
        assert_eq!(results.plan_dials(&all, &btreeset! { 2 }), btreeset! { 1, 2 });
        assert_eq!(results.undialled(), btreeset! { 1 });
        results.record_dial(time(1), 1, false, None);
        assert_eq!(results.plan_dials(&all, &btreeset! { 2 }), btreeset! { 2 });
        assert_eq!(results.undialled(), btreeset! {});
    }

    #[test]
    fn a_node_is_undialled_as_long_as_any_member_says_so() {
        let mut results = DialResults::default();
        let failed = Dial { connected: false, age: Duration::ZERO, failing_for: Duration::ZERO };
        results.record_dial(time(0), 1, true, None);
        results.reports.insert(2, reported(0, btreemap! { 1 => failed }));
        assert_eq!(results.undialled(), btreeset! { 1 });
        results.plan_dials(&btreeset! { 1 }, &btreeset! { 1 });
        assert_eq!(results.undialled(), btreeset! {}, "node 2 has left");
    }
}
