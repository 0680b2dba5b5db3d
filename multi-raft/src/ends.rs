//! The end of a group: its leader destroys it and tells the former members, and these note it.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::future::{FutureExt, join_all};
use openraft_adapters::{GroupQuestion, GroupRecord, GroupReply, GroupStage, RaftTypeConfig, ReplicaOf};
use openraft_engine::{ClusterId, Replica, StoreId};

use crate::GroupError;
use crate::multi::Inner;
use crate::replica::Running;
use crate::requests::ANSWER_WITHIN;

impl<C: RaftTypeConfig> Inner<C> {
    /// Ends a group that this node leads.
    pub(crate) async fn destroy_led(self: &Arc<Self>, running: &Running<C>) -> Result<(), GroupError> {
        let (group, me) = (running.group, running.raft.replica());
        // With this node as the only member, nobody can continue the group.
        let removed = match running.remove_members(|member| member != me).await {
            Ok(removed) => removed,
            Err(GroupReply::Refused { reason } | GroupReply::NotNow { reason }) => {
                return Err(GroupError::Timeout { group, reason });
            }
            Err(_) => return Err(GroupError::Timeout { group, reason: "the leader is changing".to_owned() }),
        };
        self.stop(running).await;
        // Somebody may have joined meanwhile.
        let untold: BTreeSet<C::Node> =
            removed.into_iter().chain(running.other_members().into_iter().map(|(_, node)| node)).collect();
        tracing::info!(group, "the group was destroyed");
        let stage = GroupStage::Destroyed { untold: untold.into_iter().collect() };
        self.clear(group, GroupRecord { stage, ..running.identity.record() }).await
    }

    /// Notes that the group with the id `ended` has ended, and removes this node's replica of it. Changes nothing unless this node
    /// has or had a replica of that very group. `last_leader` is the replica that has destroyed it, if that one tells.
    pub(crate) async fn note_destroyed(
        self: &Arc<Self>,
        group: u64,
        ended: ClusterId,
        last_leader: Option<ReplicaOf<C>>,
    ) -> Result<(), GroupError> {
        if self.lock().destroyed.contains_key(&group) {
            return Ok(());
        }
        let inner = self.clone();
        let work = async move {
            let running = inner.running(group);
            let (former, has_failed) = {
                let groups = inner.lock();
                (groups.former.get(&group).copied(), groups.failed.contains_key(&group))
            };
            let own = match &running {
                // If it lacks the id, its log may show that it is of that group.
                Some(running) => {
                    running.group_id().or(last_leader.filter(|it| running.knows(it)).map(|_| ended))
                }
                None if has_failed => {
                    let records =
                        inner.parts.store.records().map_err(|error| GroupError::failed(group, error))?;
                    records.get(&group).and_then(GroupRecord::named_group)
                }
                None if former.is_some() => former,
                None => return Ok(()),
            };
            let Some(own) = own else {
                let reason = "this node does not know which group with this number it has".to_owned();
                return Err(GroupError::Timeout { group, reason });
            };
            if own != ended {
                return Ok(());
            }
            if let Some(running) = running {
                inner.stop(&running).await;
            }
            let stage = GroupStage::Destroyed { untold: Vec::new() };
            inner.clear(group, GroupRecord { store_id: StoreId(0), group_id: Some(ended), stage }).await
        };
        self.carry_out(group, work).await
    }

    /// Tells the nodes that may still have a replica of a destroyed group. A node that does not answer is asked once in a call,
    /// and not again if it has left the cluster.
    pub(crate) async fn tell_of_destroyed(self: &Arc<Self>) {
        let destroyed: Vec<_> =
            self.lock().destroyed.iter().map(|(group, record)| (*group, record.clone())).collect();
        let cluster = (self.parts.members)().unwrap_or_default();
        let has_left = |node: &C::Node| !cluster.is_empty() && cluster.values().all(|member| member != node);
        let mut silent = BTreeSet::new();
        for (group, record) in destroyed {
            let GroupStage::Destroyed { untold } = &record.stage else { continue };
            if untold.is_empty() {
                continue;
            }
            let me = Replica { node_id: self.parts.node_id, store_id: record.store_id };
            let asked = untold.iter().filter(|node| !silent.contains(*node)).map(|node| {
                let request = self.question(group, record.group_id, me, GroupQuestion::Destroyed);
                async move { (node, self.ask(&(None, node.clone()), request, ANSWER_WITHIN).await) }.boxed()
            });
            let (asked, mut left): (Vec<_>, _) = (asked.collect(), untold.clone());
            for (node, answer) in join_all(asked).await {
                match answer {
                    Ok(GroupReply::Done { .. }) => left.retain(|other| other != node),
                    Ok(_) => {}
                    Err(_) => drop(silent.insert(node.clone())),
                }
            }
            left.retain(|node| !(silent.contains(node) && has_left(node)));
            if left.len() == untold.len() {
                continue;
            }
            let record = GroupRecord { stage: GroupStage::Destroyed { untold: left }, ..record };
            // If this fails, they are told once more after a restart.
            if let Err(error) = self.parts.store.record(group, Some(record.clone())).await {
                tracing::warn!(group, %error, "could not record which nodes know that the group was destroyed");
            }
            self.lock().destroyed.insert(group, record);
        }
    }

    /// Fails unless a node at one of these addresses has another group than the one with this number that this node knows to have
    /// ended. That one was a twin then, and the node may join the other.
    pub(crate) async fn check_outlives_twin(
        &self,
        group: u64,
        members: &[C::Node],
    ) -> Result<(), GroupError> {
        let record = self.lock().destroyed.get(&group).cloned();
        let Some(GroupRecord { group_id: Some(ended), stage: GroupStage::Destroyed { untold }, .. }) = record
        else {
            return Err(GroupError::Destroyed { group });
        };
        let members: Vec<_> = members.iter().map(|node| (None, node.clone())).collect();
        let asked: Vec<_> =
            members.iter().map(|member| self.inquire(member, group, ANSWER_WITHIN).boxed()).collect();
        let is_other =
            |answer: &_| matches!(answer, Some(GroupReply::Done { group_id }) if *group_id != ended);
        if !join_all(asked).await.iter().any(is_other) {
            return Err(GroupError::Destroyed { group });
        }
        if untold.is_empty() {
            return Ok(());
        }
        // The record is needed until all former members are told.
        let reason = format!(
            "this node has destroyed another group with this number, and has not yet told {untold:?}. Ask again when they \
             have answered, or were removed from the cluster"
        );
        Err(GroupError::Timeout { group, reason })
    }
}
