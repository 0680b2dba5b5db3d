//! Which nodes answer, and which are dead. Each driver counts the time anew.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::FutureExt;
use futures::future::join_all;
use openraft_client::shared::values;
use openraft_engine::{Replica as Store, Timestamp};

use super::view::View;
use crate::base::message::{Address, LeaderRequest};
use crate::base::sets::is_quorum;

use crate::host::replica::Replica;
use crate::peers::whois;

/// How long the groups of a removed node wait for it. `member replace` brings it back with a new store.
const RETURNS_WITHIN: Duration = Duration::from_secs(30);
/// How long no node counts as dead after a long silence of another has ended. The nodes behind a partition come back one by one.
const FOLLOWS_WITHIN: Duration = Duration::from_secs(30);
/// How long a new driver waits for all nodes to answer and to name their zones, before it places new groups.
const KNOWN_WITHIN: Duration = Duration::from_secs(10);
/// How often the voters are asked about a silent node until it is dead.
const QUESTIONS: u32 = 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Presence {
    Answers,
    Silent,
    Dead,
    JustRemoved,
    Removed,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Presences {
    /// All but the removed nodes.
    pub(super) nodes: BTreeMap<u64, Presence>,
    /// Whether each member has had the time to answer and to write its row.
    pub(super) are_known: bool,
}

impl Presences {
    pub(super) fn of(&self, node: u64) -> Presence {
        self.nodes.get(&node).copied().unwrap_or(Presence::Removed)
    }

    pub(super) fn answers(&self, node: u64) -> bool {
        self.of(node) == Presence::Answers
    }
}

/// A member that does not answer the leader.
struct Silent {
    /// The leader has not heard it since.
    began: Timestamp,
    /// No majority of the voters has heard it since.
    since: Timestamp,
    /// When a majority has last said so.
    confirmed: Timestamp,
    /// When other nodes have come back from a long silence. Only the first return of each counts: a node that comes and
    /// goes must not delay the repair of this member for ever.
    returns: BTreeMap<u64, Timestamp>,
}

impl Silent {
    fn new(now: Timestamp) -> Self {
        Self { began: now, since: now, confirmed: now, returns: BTreeMap::new() }
    }

    /// Whether this member may still follow a node that has come back. If so, it is not dead before the voters have
    /// been asked again, after [`FOLLOWS_WITHIN`].
    fn may_follow(&self) -> bool {
        self.returns.values().any(|at| self.confirmed.since(*at) < FOLLOWS_WITHIN)
    }

    fn has_lasted(&self, time: Duration) -> bool {
        self.confirmed > self.since && self.confirmed.since(self.since) >= time
    }
}

/// What one driver has seen of the nodes.
pub(super) struct Silences {
    began: Timestamp,
    repair_after: Duration,
    silent: BTreeMap<u64, Silent>,
    /// When each node was last a member.
    members: BTreeMap<u64, Timestamp>,
}

impl Silences {
    /// The driver does not know since when the nodes that only the plan names are removed.
    pub(super) fn new(view: &View, repair_after: Duration, now: Timestamp) -> Self {
        let members = view.groups().flat_map(|(_, row)| row.wanted).map(|node| (node, now)).collect();
        Self { began: now, repair_after, silent: BTreeMap::new(), members }
    }

    /// Notes which members of `view` answer the leader. Returns those about which the voters must be asked.
    pub(super) fn note(&mut self, view: &View, answers: impl Fn(u64) -> bool, now: Timestamp) -> Vec<u64> {
        self.members.extend(view.node_ids().map(|node| (node, now)));
        self.members.retain(|_, last| now.since(*last) < RETURNS_WITHIN);
        // The node that comes back need not have counted as dead: the partition may have cut it off later than the
        // others, or the other voters have heard it first.
        let is_long = |silent: &Silent| now.since(silent.began) >= self.repair_after / 2;
        let back = self.silent.iter().filter(|(node, silent)| answers(**node) && is_long(silent));
        for node in Vec::from_iter(back.map(|(node, _)| *node)) {
            self.silent.values_mut().for_each(|other| _ = other.returns.entry(node).or_insert(now));
        }
        self.silent.retain(|node, _| view.store_of(*node).is_some() && !answers(*node));
        for node in view.node_ids().filter(|node| !answers(*node)) {
            self.silent.entry(node).or_insert(Silent::new(now));
        }
        let every = (self.repair_after / QUESTIONS).max(Duration::from_secs(1));
        self.silent
            .iter()
            .filter(|(_, silent)| now.since(silent.confirmed) >= every)
            .map(|(node, _)| *node)
            .collect()
    }

    /// Notes whether a majority of the voters has said that it does not hear `node`.
    pub(super) fn note_answers(&mut self, node: u64, is_unheard: bool, now: Timestamp) {
        if let Some(silent) = self.silent.get_mut(&node) {
            silent.confirmed = now;
            if !is_unheard {
                silent.since = now;
                // The next return of each node is the first of a new silence. A recent one may be part of this silence.
                silent.returns.retain(|_, at| now.since(*at) < FOLLOWS_WITHIN);
            }
        }
    }

    pub(super) fn presences(&self, view: &View, now: Timestamp) -> Presences {
        let presence = |node: u64| match self.silent.get(&node) {
            _ if view.store_of(node).is_none() => Presence::JustRemoved,
            None => Presence::Answers,
            Some(silent) if silent.has_lasted(self.repair_after) && !silent.may_follow() => Presence::Dead,
            Some(_) => Presence::Silent,
        };
        let are_all_there = self.silent.is_empty() && view.node_ids().all(|node| view.node(node).is_some());
        Presences {
            nodes: self.members.keys().map(|node| (*node, presence(*node))).collect(),
            are_known: are_all_there || now.since(self.began) >= KNOWN_WITHIN,
        }
    }
}

/// Whether a majority of the voters says that it does not hear `silent`, which the leader `node` does not.
pub(super) async fn is_unheard(node: &Replica, view: &View, silent: u64) -> bool {
    let (Some(store_id), Some(cluster_id)) = (view.store_of(silent), node.cluster_id()) else { return false };
    let question = postcard::to_stdvec(&LeaderRequest::<()>::Hears(Store { node_id: silent, store_id }))
        .unwrap_or_default();
    let (me, membership) = (node.raft.replica().node_id, &view.members.membership);
    let agrees = async |to: u64| {
        let address = Address { to, cluster_id, within_ms: 2 * whois::WITHIN.as_millis() as u64 };
        let outcome = node.host.forwarder.send(view.address_of(to)?, None, address, &question).await;
        (values::decode(&outcome.into_result().ok()?) == Ok(false)).then_some(to)
    };
    let others = membership.voter_ids().into_iter().filter(|voter| ![me, silent].contains(voter));
    let asked: Vec<_> = others.map(|voter| agrees(voter).boxed()).collect();
    let agreeing: BTreeSet<u64> = join_all(asked).await.into_iter().flatten().chain([me]).collect();
    is_quorum(membership.voters(), |voter| agreeing.contains(&voter))
}
