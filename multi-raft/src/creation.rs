//! Creates a group from a list of nodes that all make the same call.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::{FutureExt, join_all};
use openraft_adapters::{GroupReply, RaftTypeConfig};
use openraft_core::Raft;

use crate::multi::Inner;
use crate::requests::{ANSWER_WITHIN, Addressee, has_replica};
use crate::{GroupError, MultiRaft, preferred_leader};

/// The pause before all nodes are asked again.
const PAUSE: Duration = Duration::from_millis(100);

impl<C: RaftTypeConfig> MultiRaft<C> {
    /// Creates the group `group` with these voters. Call it on each of them, with the same list, in any order. It returns when the
    /// group has as many voters as the list. This may take any time, because all listed nodes must run: use a timeout of your own.
    /// If this node has a replica of the group already, it returns that one at once. So a program may call this at every start.
    ///
    /// The [`preferred_leader`] [leads](Self::lead) the new group, and the others [join](Self::join) it. It does so only after all
    /// others have answered that they have no replica. So a node that has lost its disk does not create a second group while
    /// another listed node has the first.
    ///
    /// # Errors
    /// See [`GroupError`].
    ///
    /// # Cancellation
    /// If the future is dropped, a replica that was created stays, and goes on joining.
    pub async fn create(
        &self,
        group: u64,
        mut voters: BTreeMap<C::NodeId, C::Node>,
    ) -> Result<Raft<C>, GroupError> {
        self.inner.restored(group).await?;
        self.inner.may_have(group)?;
        if let Some(raft) = self.group(group) {
            return Ok(raft);
        }
        let (inner, me, count) = (&self.inner, self.inner.parts.node_id, voters.len());
        let is_first = preferred_leader(group, &voters.keys().copied().collect()) == Some(me);
        if voters.remove(&me).is_none() {
            let reason = format!("node {me} is not in the list: add it, or let it join the group");
            return Err(GroupError::Refused { group, reason });
        }
        let others: Vec<_> = voters.iter().map(|(id, node)| (Some(*id), node.clone())).collect();
        let raft = loop {
            match inner.changes.until_stopped(inner.exists(group, &others)).await?? {
                Some(true) => break self.join(group, voters.into_values().collect()).await?,
                Some(false) if is_first => break self.lead(group).await?,
                _ => inner.parts.env.sleep(PAUSE).await,
            }
        };
        let complete = raft.wait_for_event(
            |metrics| matches!(metrics.membership.membership.voters(), [voters] if voters.len() >= count),
        );
        complete.await.map_err(|fatal| GroupError::failed(group, fatal))?;
        Ok(raft)
    }
}

impl<C: RaftTypeConfig> Inner<C> {
    /// Whether one of these nodes has the group. `None` if that is not certain.
    async fn exists(&self, group: u64, nodes: &[Addressee<C>]) -> Result<Option<bool>, GroupError> {
        let asked: Vec<_> =
            nodes.iter().map(|node| self.inquire(node, group, ANSWER_WITHIN).boxed()).collect();
        let answers = join_all(asked).await;
        // Another node may have destroyed a twin.
        if answers.iter().flatten().any(has_replica) {
            return Ok(Some(true));
        }
        let mut exists = Some(false);
        for answer in answers {
            match answer {
                Some(GroupReply::NoReplica { .. }) => {}
                Some(GroupReply::Ended { .. } | GroupReply::Destroyed) => {
                    return Err(GroupError::Destroyed { group });
                }
                Some(GroupReply::Refused { reason }) => return Err(GroupError::Refused { group, reason }),
                _ => exists = None,
            }
        }
        Ok(exists)
    }
}
