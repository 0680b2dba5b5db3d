//! The operator: changes the membership, transfers leadership, and replaces lost disks.

use std::sync::atomic::Ordering;

use openraft_adapters::simulation::start;
use openraft_core::{ReadPolicy, TransferError};
use openraft_engine::{BasicNode, MembershipChange, NewNode, TransferRefused};
use rand::Rng;

use super::cluster::Cluster;
use super::coverage::Reached;
use super::subject::Subject;

type Change = MembershipChange<u64, BasicNode>;

impl<S: Subject> Cluster<S> {
    /// Asks the leader, if there is one, to change the membership. The answer is awaited in the background,
    /// without a timeout.
    fn ask_for(&self, change: Change, forced: bool, reached: Option<Reached>) {
        let Some(raft) = self.leader().and_then(|leader| self.raft(leader)) else { return };
        let (observer, changing) = (self.observer.clone(), self.changing.clone());
        observer.note(format!("n{} is asked for {change:?}", raft.replica().node_id));
        changing.fetch_add(1, Ordering::Relaxed);
        start(&self.observer, async move {
            let answer = if forced {
                raft.force_membership_change(change, Vec::new()).await
            } else {
                raft.change_membership(change).await
            };
            changing.fetch_sub(1, Ordering::Relaxed);
            match answer {
                Ok(log_id) => {
                    observer.note(format!("the membership of {log_id} is committed"));
                    reached.into_iter().for_each(|reached| observer.count(reached));
                }
                Err(error) => observer.note(format!("the membership is not changed: {error}")),
            }
        });
    }

    /// Asks the leader to raise the version of the cluster as far as all nodes support.
    fn raise_version(&self) {
        let Some(raft) = self.leader().and_then(|leader| self.raft(leader)) else { return };
        let observer = self.observer.clone();
        start(&self.observer, async move {
            let before = raft.metrics().borrow().membership.membership.version();
            let answer = raft.raise_version(None).await;
            let after = raft.metrics().borrow().membership.membership.version();
            if answer.is_ok() && before < after {
                observer.count(Reached::VersionRaised);
            }
            observer.note(format!("the version is to be raised from {before}: {answer:?}"));
        });
    }

    fn admission(&self, id: u64, promote: bool) -> Change {
        let new =
            NewNode { store_id: self.replica(id).store_id, node: BasicNode::new(format!("n{id}")), promote };
        MembershipChange::AddLearners([(id, new)].into())
    }

    /// Asks for a random membership change. Many of them are refused.
    pub(super) fn change(&mut self) {
        let Some(newest) = self.newest_membership() else { return };
        let lost = self.impaired().iter().any(|replica| newest.membership.knows(replica));
        let ids = self.ids();
        let (id, kind, promote, others) = self.chance.draw(|rng| {
            let others = ids.iter().copied().filter(|_| rng.random_bool(0.7)).collect();
            (ids[rng.random_range(0..ids.len())], rng.random_range(0..11), rng.random_bool(0.8), others)
        });
        let known = newest.membership.knows(&self.replica(id));
        // While the store of a voter is lost, sound voters are not removed: an operator repairs the lost one
        // first.
        let change = match kind {
            // A lost store is not added either.
            0..6 if self.is_destroyed(id) => return,
            0..6 => self.admission(id, promote),
            _ if lost => return,
            10 => return self.raise_version(),
            6 => MembershipChange::AddVoters([id].into()),
            7 => MembershipChange::RemoveVoters([id].into()),
            8 => MembershipChange::ReplaceVoters(others),
            _ => MembershipChange::RemoveNodes([id].into()),
        };
        let again = (self.replica(id).store_id.0 >> 64) > 0 && !known;
        let readmitted = matches!(change, MembershipChange::AddLearners(_)) && again;
        // Some operators force the change, so that the leader does not test whether the voters answer.
        let forced = self.chance.draw(|rng| rng.random_bool(0.5));
        self.ask_for(change, forced, readmitted.then_some(Reached::Readmitted));
    }

    /// Takes the next step to replace a lost store: removes its node, gives the node an empty disk, or adds
    /// it again. Returns whether a store still had to be removed or replaced.
    pub(super) async fn repair(&mut self) -> bool {
        let Some(newest) = self.newest_membership() else { return false };
        let named = self.destroyed().iter().find(|replica| newest.membership.knows(replica)).copied();
        if let Some(replica) = named {
            self.ask_for(MembershipChange::RemoveNodes([replica.node_id].into()), false, None);
            return true;
        }
        let memberships = self.memberships();
        let unnamed = |replica| !memberships.iter().any(|stated| stated.membership.knows(&replica));
        let useless = self.ids().into_iter().find(|id| self.is_destroyed(*id) && unnamed(self.replica(*id)));
        if let Some(id) = useless {
            self.wipe(id).await;
            return true;
        }
        let waiting = self.ids().into_iter().find(|id| {
            *id <= self.settings.nodes
                && !newest.membership.nodes().contains_key(id)
                && !self.is_destroyed(*id)
        });
        if let Some(id) = waiting {
            let again = (self.replica(id).store_id.0 >> 64) > 0;
            self.ask_for(self.admission(id, true), false, again.then_some(Reached::Readmitted));
        }
        false
    }

    /// Asks the leader to hand over, to a given node or to any.
    pub(super) fn transfer(&self, pick: u64) {
        let Some(raft) = self.leader().and_then(|leader| self.raft(leader)) else { return };
        let ids = self.ids();
        let to = (!pick.is_multiple_of(3)).then(|| ids[(pick / 3) as usize % ids.len()]);
        let observer = self.observer.clone();
        start(&self.observer, async move {
            let (from, answer) = (raft.replica().node_id, raft.transfer_leader(to).await);
            match &answer {
                Ok(()) => observer.count(Reached::Transferred),
                Err(TransferError::Refused(TransferRefused::TimedOut { .. })) => {
                    observer.count(Reached::TransferFailed);
                }
                Err(_) => {}
            }
            observer.note(format!("n{from} was to hand over: {answer:?}"));
        });
    }

    /// Asks a node to campaign or to build a snapshot, and then reads from it.
    pub(super) fn trigger(&self, id: u64, elect: bool) {
        let Some(raft) = self.raft(id) else { return };
        start(&self.observer, async move {
            // A node that stops meanwhile does not answer.
            let _ = if elect { raft.trigger().elect().await } else { raft.trigger().snapshot().await };
            let _ = raft.ensure_linearizable(ReadPolicy::ReadIndex).await;
        });
    }
}
