//! `Peers`: the leaders and voters of all groups of a node, by node. They are read again only after a change,
//! so idle groups cost no work.

use std::collections::{BTreeMap, BTreeSet};

use openraft_engine::{LogId, Vote};

use crate::erased::metrics::Metrics;
use crate::host::replica::Replica;

#[derive(Default)]
pub(super) struct Peers {
    /// The revision at which they were read.
    revision: Option<Revision>,
    /// The other nodes that lead a group of this node, or vote in one together with it.
    pub(super) addresses: BTreeMap<u64, String>,
    /// Those of them that lead.
    pub(super) leaders: BTreeSet<u64>,
    /// The groups that this node leads, by their voter sets.
    pub(super) led: BTreeMap<Vec<BTreeSet<u64>>, Vec<Led>>,
}

/// A group that this node leads. It may be the group 0.
pub(super) struct Led {
    pub(super) group: u64,
    pub(super) term: u64,
}

/// Changes when the peers may have changed.
#[derive(PartialEq)]
struct Revision {
    of_groups: Option<u64>,
    // The rest is that of the group 0.
    membership: Option<LogId<u64>>,
    vote: Vote<u64>,
    leader: Option<u64>,
    takes_part: bool,
}

fn takes_part(metrics: &Metrics) -> bool {
    metrics.fatal.is_none() && !metrics.removed
}

impl Peers {
    pub(super) fn update(&mut self, node: &Replica) {
        let own = node.raft.metrics();
        let revision = Some(Revision {
            of_groups: node.host.groups().map(|groups| groups.revision()),
            membership: own.membership.log_id,
            vote: own.vote,
            leader: own.current_leader,
            takes_part: takes_part(&own),
        });
        if revision == self.revision {
            return;
        }
        *self = Self { revision, ..Self::default() };
        self.add(0, &own);
        for (group, raft) in node.host.running_groups() {
            self.add(group, &raft.metrics());
        }
        // A node that has moved tells the group 0 first.
        for (id, member) in own.membership.membership.nodes() {
            if let Some(address) = self.addresses.get_mut(id) {
                address.clone_from(&member.node.addr);
            }
        }
    }

    fn add(&mut self, group: u64, metrics: &Metrics) {
        if !takes_part(metrics) {
            return;
        }
        let (me, membership) = (metrics.id, &metrics.membership.membership);
        for (id, member) in membership.nodes().iter().filter(|(id, _)| **id != me) {
            let leads = metrics.current_leader == Some(*id);
            if leads || (membership.is_voter(&me) && membership.is_voter(id)) {
                self.addresses.entry(*id).or_insert_with(|| member.node.addr.clone());
                self.leaders.extend(leads.then_some(*id));
            }
        }
        if metrics.leads() {
            let led = Led { group, term: metrics.vote.term };
            self.led.entry(membership.voters().to_vec()).or_default().push(led);
        }
    }
}
