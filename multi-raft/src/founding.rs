//! How a node makes sure that a group is new before it creates it: it asks the other members of its cluster.
//!
//! This prevents the usual mistake, a program that calls `lead` at every start on a node that has left the group or has lost its
//! disk. It proves nothing, because members that do not answer are passed over. What protects the first group from a twin is its id.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::stream::{FuturesUnordered, TryStreamExt};
use openraft_adapters::{GroupReply, GroupStage, RaftTypeConfig};
use openraft_core::Raft;
use openraft_engine::ClusterId;

use crate::GroupError;
use crate::multi::Inner;
use crate::requests::has_replica;

/// How long a member may take to answer.
const ANSWER_WITHIN: Duration = Duration::from_secs(1);
/// The same for a member that has not answered lately. So a dead node does not cost a second for each of thousands of groups.
const SILENT_ANSWER_WITHIN: Duration = Duration::from_millis(100);
/// How long a member counts as silent.
const SILENT_FOR: Duration = Duration::from_secs(10);
/// The pause before something is asked again.
const PAUSE: Duration = Duration::from_millis(20);

impl<C: RaftTypeConfig> Inner<C> {
    /// Creates the group with this node as its only member, and waits until it leads. Call this in a change of the group.
    pub(crate) async fn found(self: &Arc<Self>, group: u64) -> Result<Raft<C>, GroupError> {
        self.may_have(group)?;
        if let Some(running) = self.running(group) {
            return Ok(running.raft.clone());
        }
        self.lock().founding.insert(group);
        let created = async {
            self.changes.until_stopped(self.check_that_new(group)).await??;
            let group_id = self.parts.store.draw().map_err(|error| GroupError::failed(group, error))?;
            self.create(group, Some(ClusterId(group_id)), GroupStage::Led).await
        };
        let created = created.await;
        self.lock().founding.remove(&group);
        let raft = created?.raft.clone();
        raft.trigger().elect().await.map_err(|fatal| GroupError::failed(group, fatal))?;
        raft.wait(None).leader().await.map_err(|error| GroupError::failed(group, error))?;
        Ok(raft)
    }

    async fn check_that_new(&self, group: u64) -> Result<(), GroupError> {
        let env = &self.parts.env;
        let mut others = loop {
            match (self.parts.members)() {
                Some(members) => break members,
                // A node with a new directory learns who the members are some moments after its start.
                None if env.now() < self.started + self.patience() => env.sleep(PAUSE).await,
                None => break Default::default(),
            }
        };
        others.remove(&self.parts.node_id);
        // A node that is alone in its cluster, as after a recovery, has nobody whom it could join.
        if !others.is_empty() && self.lock().former.contains_key(&group) {
            return Err(GroupError::Exists { group, reason: "this node has left it".to_owned() });
        }
        let asked = others.into_iter().map(|(id, node)| self.check_with(group, id, node).boxed());
        asked.collect::<FuturesUnordered<_>>().try_collect().await
    }

    /// Fails if the node `id` has a group with this number. If it is creating one too, the node with the lower id goes on.
    async fn check_with(&self, group: u64, id: C::NodeId, node: C::Node) -> Result<(), GroupError> {
        let (env, member) = (&self.parts.env, (Some(id), node));
        let end = env.now() + self.patience();
        let exists = |what: &str| Err(GroupError::Exists { group, reason: format!("node {id} {what}") });
        loop {
            let is_silent = self.lock().silent.get(&id).is_some_and(|until| env.now() < *until);
            let (within, begun) = (if is_silent { SILENT_ANSWER_WITHIN } else { ANSWER_WITHIN }, env.now());
            let Some(reply) = self.inquire(&member, group, within).await else {
                // A node that refuses the connection costs no time, and may be back at the next question.
                if env.now().since(begun) >= ANSWER_WITHIN {
                    self.lock().silent.insert(id, env.now() + SILENT_FOR);
                }
                return Ok(());
            };
            self.lock().silent.remove(&id);
            match reply {
                reply if has_replica(&reply) => return exists("has a replica"),
                GroupReply::Ended { .. } | GroupReply::Destroyed => {
                    return Err(GroupError::Destroyed { group });
                }
                GroupReply::Creating if id < self.parts.node_id || env.now() >= end => {
                    return exists("is creating it");
                }
                // It gives way, unless it has asked this node before this one began.
                GroupReply::Creating => env.sleep(PAUSE).await,
                _ => return Ok(()),
            }
        }
    }
}
