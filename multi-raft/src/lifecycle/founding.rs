//! `Founder`: creates a group, after it has asked the other members of the cluster whether the group is new.
//!
//! This prevents the usual mistake: an application that calls `lead` at every start, on a node that has left
//! the group or has lost its disk. It is not a guarantee, because members that do not respond are skipped.
//! What protects the original group from a duplicate is its id.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use litemap::LiteMap;
use openraft_adapters::{GroupReply, GroupStage, RaftTypeConfig};
use openraft_engine::{ClusterId, Timestamp};
use parking_lot::Mutex;

use crate::concurrent::all_pass;
use crate::erased::raft::{Action, AnyRaft};
use crate::error::GroupError;
use crate::lifecycle::replicas::Replicas;
use crate::peers::has_replica;

/// How long a member may take to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// The timeout for a member that has not responded recently, so that a dead node does not cost a second for
/// each of thousands of groups.
const SILENT_ANSWER_TIMEOUT: Duration = Duration::from_millis(100);
/// How long a member counts as silent.
const SILENT_FOR: Duration = Duration::from_secs(10);
/// The pause before a retry.
const PAUSE: Duration = Duration::from_millis(20);

pub(crate) struct Founder<C: RaftTypeConfig> {
    /// When the groups of this node were started.
    started: Timestamp,
    /// The nodes that recently failed to answer an inquiry, and until when they count as silent.
    silent: Mutex<LiteMap<C::NodeId, Timestamp>>,
}

impl<C: RaftTypeConfig> Founder<C> {
    pub(crate) fn new(started: Timestamp) -> Self {
        Self { started, silent: Mutex::default() }
    }

    /// See [`MultiRaft::lead`](crate::MultiRaft::lead).
    pub(crate) async fn lead(
        self: &Arc<Self>,
        replicas: &Arc<Replicas<C>>,
        group: u64,
    ) -> Result<Arc<dyn AnyRaft<C>>, GroupError> {
        replicas.wait_until_restored(group).await?;
        replicas.check_available(group)?;
        if let Some(running) = replicas.running(group) {
            return Ok(running.raft.clone());
        }
        let founder = self.clone();
        let owned = replicas.clone();
        replicas.run_change(group, Box::pin(async move { founder.found(&owned, group).await })).await
    }

    /// Creates the group with this node as its only member, and waits until it leads. The caller must hold
    /// the group's change.
    async fn found(&self, replicas: &Replicas<C>, group: u64) -> Result<Arc<dyn AnyRaft<C>>, GroupError> {
        replicas.check_available(group)?;
        if let Some(running) = replicas.running(group) {
            return Ok(running.raft.clone());
        }
        replicas.lock().founding.insert(group);
        let created = async {
            replicas.changes.until_stopped(self.check_that_new(replicas, group)).await??;
            let group_id = replicas.parts.store.draw().map_err(|error| GroupError::failed(group, error))?;
            replicas.create(group, Some(ClusterId(group_id)), GroupStage::Led).await
        };
        let created = created.await;
        replicas.lock().founding.remove(&group);
        let raft = created?.raft.clone();
        raft.trigger(Action::Elect).await.map_err(|fatal| GroupError::failed(group, fatal))?;
        raft.wait_for_leader().await.map_err(|error| GroupError::failed(group, error))?;
        Ok(raft)
    }

    async fn check_that_new(&self, replicas: &Replicas<C>, group: u64) -> Result<(), GroupError> {
        let env = &replicas.parts.env;
        let mut others = loop {
            match (replicas.parts.members)() {
                Some(members) => break members,
                // A node with a new directory learns the members only shortly after it starts.
                None if env.now() < self.started + replicas.parts.call_timeout() => env.sleep(PAUSE).await,
                None => break Default::default(),
            }
        };
        others.remove(&replicas.parts.node_id);
        // A node that is alone in its cluster, as after a recovery, has nobody to join.
        if !others.is_empty() && replicas.lock().former(group).is_some() {
            return Err(GroupError::Exists { group, reason: "this node has left it".to_owned() });
        }
        let asked = others.into_iter().map(|(id, node)| self.check_with(replicas, group, id, node).boxed());
        all_pass(asked.collect()).await
    }

    /// Fails if the node `id` has a group with this number. If both nodes are creating one, the node with the
    /// lower id wins.
    async fn check_with(
        &self,
        replicas: &Replicas<C>,
        group: u64,
        id: C::NodeId,
        node: C::Node,
    ) -> Result<(), GroupError> {
        let env = &replicas.parts.env;
        let member = (Some(id), node);
        let deadline = env.now() + replicas.parts.call_timeout();
        loop {
            let is_silent = self.silent.lock().get(&id).is_some_and(|until| env.now() < *until);
            let timeout = if is_silent { SILENT_ANSWER_TIMEOUT } else { ANSWER_TIMEOUT };
            let begun = env.now();
            let Some(reply) = replicas.peers().inquire(&member, group, timeout).await else {
                // A node that refuses the connection costs no time, and may be back for the next inquiry.
                if env.now().since(begun) >= ANSWER_TIMEOUT {
                    self.silent.lock().insert(id, env.now() + SILENT_FOR);
                }
                return Ok(());
            };
            self.silent.lock().remove(&id);
            match reply {
                reply if has_replica(&reply) => return Err(exists_on(group, id, "has a replica")),
                GroupReply::Ended { .. } | GroupReply::Destroyed => {
                    return Err(GroupError::Destroyed { group });
                }
                GroupReply::Creating if id < replicas.parts.node_id || env.now() >= deadline => {
                    return Err(exists_on(group, id, "is creating it"));
                }
                // The other node has the higher id and will give up, unless it asked this node before this
                // call began.
                GroupReply::Creating => env.sleep(PAUSE).await,
                _ => return Ok(()),
            }
        }
    }
}

fn exists_on(group: u64, id: impl Display, what: &str) -> GroupError {
    GroupError::Exists { group, reason: format!("node {id} {what}") }
}
