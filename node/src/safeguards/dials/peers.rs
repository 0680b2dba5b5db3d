//! The leaders and voters of all groups on this node, summarized by node. The summary is rebuilt only after a change, so
//! idle groups cost nothing.

use std::collections::{BTreeMap, BTreeSet};

use openraft_engine::{LogId, Vote};

use crate::erased::metrics::Metrics;
use crate::host::replica::Replica;

#[derive(Default)]
pub(super) struct Peers {
    /// The revision that the other fields were built from.
    revision: Option<Revision>,
    /// The other nodes that lead one of this node's groups, or are voters in a group in which it is a voter too.
    pub(super) addresses: BTreeMap<u64, String>,
    /// The nodes in `addresses` that lead one of this node's groups.
    pub(super) leaders: BTreeSet<u64>,
    /// The learners of the groups that this node leads, unless they are in `addresses`. Only their free space matters.
    pub(super) learners: BTreeMap<u64, String>,
    /// The groups that this node leads, by their voter sets.
    pub(super) led_groups: BTreeMap<Vec<BTreeSet<u64>>, Vec<LedGroup>>,
}

/// A group that this node leads, which may be group 0.
pub(super) struct LedGroup {
    pub(super) group: u64,
    pub(super) term: u64,
}

/// Changes whenever the peers may have changed.
#[derive(PartialEq)]
struct Revision {
    other_groups: Option<u64>,
    // The remaining fields describe group 0.
    membership: Option<LogId<u64>>,
    vote: Vote<u64>,
    leader: Option<u64>,
    is_active: bool,
}

/// Whether the replica has neither failed nor been removed.
fn is_active(metrics: &Metrics) -> bool {
    metrics.fatal.is_none() && !metrics.removed
}

impl Peers {
    /// Rebuilds the summary if anything has changed. `node` must be the replica of group 0.
    pub(super) fn update(&mut self, node: &Replica) {
        let group_0 = node.raft.metrics();
        let revision = Some(Revision {
            other_groups: node.host.groups().map(|groups| groups.revision()),
            membership: group_0.membership.log_id,
            vote: group_0.vote,
            leader: group_0.current_leader,
            is_active: is_active(&group_0),
        });
        if revision == self.revision {
            return;
        }

        *self = Self { revision, ..Self::default() };
        self.add_group(0, &group_0);
        for (group, raft) in node.host.running_groups() {
            self.add_group(group, &raft.metrics());
        }
        self.learners.retain(|id, _| !self.addresses.contains_key(id));
        // Prefer the addresses in group 0, because a node that has moved updates that group first.
        for (id, member) in group_0.membership.membership.nodes() {
            if let Some(address) = self.addresses.get_mut(id) {
                address.clone_from(&member.node.addr);
            }
        }
    }

    fn add_group(&mut self, group: u64, metrics: &Metrics) {
        if !is_active(metrics) {
            return;
        }
        let me = metrics.id;
        let membership = &metrics.membership.membership;
        for (id, member) in membership.nodes().iter().filter(|(id, _)| **id != me) {
            let is_leader = metrics.current_leader == Some(*id);
            let is_fellow_voter = membership.is_voter(&me) && membership.is_voter(id);
            if is_leader || is_fellow_voter {
                self.addresses.entry(*id).or_insert_with(|| member.node.addr.clone());
            }
            if metrics.leads() && !membership.is_voter(id) {
                self.learners.insert(*id, member.node.addr.clone());
            }
            if is_leader {
                self.leaders.insert(*id);
            }
        }
        if metrics.leads() {
            let led = LedGroup { group, term: metrics.vote.term };
            self.led_groups.entry(membership.voters().to_vec()).or_default().push(led);
        }
    }
}
