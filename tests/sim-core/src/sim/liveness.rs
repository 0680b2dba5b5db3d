//! The end of a run. First only a quorum is healed, and must serve the clients. Then everything is healed,
//! and all nodes must agree.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft_adapters::simulation::{sleep, virtual_now};
use openraft_engine::Replica;
use rand::seq::SliceRandom;

use super::cluster::Cluster;
use super::coverage::Reached;
use super::subject::Subject;
use super::workload::Clients;

/// The time, in virtual time, in which a healed quorum must serve every client and bring its reachable
/// members up to date, and in which all nodes of a healed cluster must agree. It is enough for several
/// elections and for a snapshot transfer that fails once.
const BOUND: Duration = Duration::from_secs(60);

/// How often this is checked.
const GLANCE: Duration = Duration::from_millis(50);

/// How many operations of each client must succeed.
const SERVED: u64 = 2;

/// A voter set of a membership that may be in force.
#[derive(Debug)]
struct VoterSet {
    size: usize,
    /// The voters whose stores are neither lost nor damaged.
    able: Vec<u64>,
    /// The learners that a leader may promote at any time.
    joining: Vec<u64>,
}

impl VoterSet {
    /// Whether these nodes are a quorum of the set. They must be one even if exactly those learners are
    /// promoted that are not among them: a leader may promote learners just before they are cut off.
    fn has_quorum_in(&self, drawn: &[u64]) -> bool {
        let able = self.able.iter().filter(|id| drawn.contains(id)).count();
        let joining = self.joining.iter().filter(|id| !drawn.contains(id)).count();
        able > (self.size + joining) / 2
    }
}

impl<S: Subject> Cluster<S> {
    /// Draws nodes that contain a quorum of every voter set that may be in force. Nodes with damaged records
    /// are left out if there is a quorum without them. If there is none, all nodes are drawn, because they
    /// must repair each other.
    fn draw_quorum(&mut self) -> Vec<u64> {
        let (impaired, lost) = (self.impaired(), self.destroyed().clone());
        self.draw_quorum_without(&impaired, false)
            .or_else(|| self.draw_quorum_without(&lost, true))
            .unwrap_or_default()
    }

    fn draw_quorum_without(&mut self, impaired: &BTreeSet<Replica<u64>>, all: bool) -> Option<Vec<u64>> {
        let committed = self.observer.invariants(|invariants| invariants.committed_membership());
        let memberships = self.memberships();
        let open = memberships.iter().filter(|stated| stated.log_id >= committed);
        let sets: Vec<_> = open
            .flat_map(|stated| {
                let membership = &stated.membership;
                let able = |id: &u64| {
                    let named = Replica { node_id: *id, store_id: membership.nodes()[id].store_id };
                    self.replica(*id) == named && !impaired.contains(&named)
                };
                let wishes = membership.nodes().iter().filter(|(id, member)| member.promote && able(id));
                let wishes: Vec<u64> = wishes.map(|(id, _)| *id).collect();
                let sets = membership.voters().iter().map(|set| VoterSet {
                    size: set.len(),
                    able: set.iter().copied().filter(able).collect(),
                    joining: wishes.iter().copied().filter(|id| !set.contains(id)).collect(),
                });
                sets.collect::<Vec<_>>()
            })
            .collect();
        let whole = |id: &u64| !impaired.contains(&self.replica(*id));
        let mut order: Vec<u64> = self.ids().into_iter().filter(whole).collect();
        self.chance.draw(|rng| order.shuffle(rng));
        let holds_quorums = |drawn: &[u64]| sets.iter().all(|set| set.has_quorum_in(drawn));
        let mut drawn = Vec::new();
        for id in order {
            if !all && !sets.is_empty() && holds_quorums(&drawn) {
                break;
            }
            drawn.push(id);
        }
        if !holds_quorums(&drawn) && !all {
            return None;
        }
        if !holds_quorums(&drawn) {
            // No cluster could serve then. That is a mistake of the simulation, not of the library.
            self.observer
                .fail(format!("the faults have left no quorum, only {drawn:?}: of {sets:?} all are needed"));
        }
        Some(drawn)
    }

    /// Repairs everything on these nodes, and starts those that do not run.
    async fn mend(&mut self, nodes: &[u64]) {
        for id in nodes {
            self.disk(*id).heal();
        }
        self.revive(nodes).await;
    }

    /// Restarts those of these nodes that have ended.
    async fn revive(&mut self, nodes: &[u64]) {
        self.bury().await;
        for id in nodes {
            if !self.is_up(*id) && !self.is_destroyed(*id) {
                self.start(*id).await;
            }
        }
    }

    /// Whether all members among these nodes have applied the entry at `upto`, and no membership change is
    /// under way.
    fn up_to_date(&self, nodes: &[u64], upto: u64) -> bool {
        // The leader of the latest term may be a node that was not healed, but still works.
        let leader = self.leader().and_then(|id| self.raft(id)).map(|raft| raft.metrics().borrow().clone());
        let Some(leader) = leader.filter(|leader| leader.membership.log_id <= leader.committed) else {
            return false;
        };
        let membership = &leader.membership.membership;
        let reached = |id: u64| id == leader.id || self.network.is_whole(id, leader.id);
        let members = nodes.iter().filter(|id| membership.knows(&self.replica(**id)) && reached(**id));
        let applied = |id: &u64| self.raft(*id).and_then(|raft| raft.metrics().borrow().applied);
        !membership.is_joint()
            && members.into_iter().all(|id| applied(id).is_some_and(|applied| applied.index >= upto))
    }

    /// Waits until every client is served and all of these nodes have caught up. Fails the run if this takes
    /// longer than [`BOUND`].
    async fn await_service(&mut self, nodes: &[u64], clients: &Clients<S>, repairs: bool) {
        let before = clients.served();
        let deadline = virtual_now() + BOUND;
        let mut goal = None;
        loop {
            if self.observer.violation().is_some() {
                return;
            }
            self.revive(nodes).await;
            let repaired = !repairs || self.changing.load(Ordering::Relaxed) > 0 || !self.repair().await;
            let now = clients.served();
            let served = now.iter().zip(&before).all(|(now, before)| *now >= before + SERVED);
            if served && goal.is_none() {
                goal = self.observer.invariants(|invariants| invariants.committed_end()).checked_sub(1);
            }
            if repaired && goal.is_some_and(|goal| self.up_to_date(nodes, goal)) {
                return;
            }
            if virtual_now() >= deadline {
                self.tell_state();
                let words =
                    if served { "not all nodes have caught up" } else { "not every client is served" };
                let who = if repairs {
                    "the healed cluster".to_owned()
                } else {
                    format!("the healed quorum {nodes:?}")
                };
                return self.observer.fail(format!("{words} by {who} within {BOUND:?} of virtual time"));
            }
            sleep(GLANCE).await;
        }
    }

    /// Writes the metrics of all nodes into the trace.
    fn tell_state(&self) {
        for id in self.ids() {
            let words = match self.raft(id).map(|raft| raft.metrics().borrow().clone()) {
                Some(metrics) => format!("at the end n{id}: {metrics:?}"),
                None => format!("at the end n{id} is down"),
            };
            self.observer.note(words);
        }
    }

    /// Heals a quorum and nothing else. It must elect a leader, serve every client, and bring the members
    /// that it reaches up to date.
    pub(super) async fn heal_a_quorum(&mut self, clients: &Clients<S>) {
        let quorum = self.draw_quorum();
        self.observer.note(format!("healed are {quorum:?}"));
        self.network.heal_among(&quorum);
        if self.chance.one_in(2) {
            // Cuts the quorum off from all other nodes.
            self.cut_apart(&quorum, true);
        }
        self.mend(&quorum).await;
        self.await_service(&quorum, clients, false).await;
        if self.observer.violation().is_none() {
            self.observer.count(Reached::HealedQuorum);
        }
    }

    /// Heals everything, and replaces lost stores. All nodes must agree in the end.
    pub(super) async fn heal_all(&mut self, clients: &Clients<S>) {
        self.observer.note("everything is healed".to_owned());
        let ids = self.ids();
        self.network.heal_among(&ids);
        self.mend(&ids).await;
        self.await_service(&ids, clients, true).await;
    }
}
