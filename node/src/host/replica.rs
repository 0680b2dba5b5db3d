//! `Replica`: a node's part in one group, which may be group 0.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;

use bytes::Bytes;
use hyper::body::Body;
use openraft_engine::{BasicNode, ClusterId};
use openraft_multi::Standing;
use tokio::sync::watch;

use super::{Host, Phase};
use crate::base::bodies::{self, BodyError};
use crate::base::status::Details;
use crate::bootstrap::waiting::Waiting;
use crate::erased::groups::AnyGroupReplica;
use crate::erased::raft::AnyRaft;

pub(crate) struct Replica {
    pub(crate) host: Arc<Host>,
    pub(crate) raft: Arc<dyn AnyRaft>,
    pub(crate) standing: watch::Receiver<Standing>,
    /// What the replica waited for when it was started; see [`waiting`](Self::waiting).
    pub(crate) initial_waiting: Waiting,
    pub(crate) of: WhichGroup,
}

/// The group to which a replica belongs.
pub(crate) enum WhichGroup {
    /// Group 0, which every node has. The node stops when this replica is dropped.
    Owned(Group0Details),
    /// Group 0, for a task that must not keep the node running.
    Borrowed,
    /// The group with this number.
    Other(u64),
}

/// The parts of the status that only group 0 has.
pub(crate) struct Group0Details {
    /// The list of nodes with which this one was started.
    pub(crate) listed: BTreeMap<u64, BasicNode>,
    /// The part of the status that comes from the application.
    pub(crate) details: Details,
}

impl Drop for Replica {
    fn drop(&mut self) {
        if self.group_0_details().is_some() {
            self.host.close();
        }
    }
}

impl Replica {
    /// Another handle to the replica of group 0. Dropping it does not stop the node.
    pub(crate) fn borrowed(&self) -> Self {
        Self {
            host: self.host.clone(),
            raft: self.raft.clone(),
            standing: self.standing.clone(),
            initial_waiting: self.initial_waiting.clone(),
            of: WhichGroup::Borrowed,
        }
    }

    /// A handle to the running `replica` of `group`, which is not group 0.
    pub(crate) fn of_group(host: &Arc<Host>, group: u64, replica: AnyGroupReplica) -> Self {
        Self {
            host: host.clone(),
            raft: replica.raft,
            standing: replica.standing,
            initial_waiting: Waiting::Joining(replica.waiting),
            of: WhichGroup::Other(group),
        }
    }

    /// This node's running replica of `group`, which may be 0. `self` must be the replica of group 0.
    pub(crate) fn raft_of(&self, group: u64) -> Option<Arc<dyn AnyRaft>> {
        debug_assert_eq!(self.group(), None, "only group 0 knows the node's other replicas");
        if group == 0 {
            return Some(self.raft.clone());
        }
        Some(self.host.groups()?.replica(group)?.raft)
    }

    /// Runs `work` on a separate task until the node starts to shut down.
    pub(crate) fn run_until_closing<F>(&self, name: &'static str, work: impl FnOnce(Self) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let work = Box::pin(work(self.borrowed()));
        let closing = self.host.reached(Phase::Closing);
        self.host.env.spawn(name, async move {
            tokio::select! {
                biased;
                () = closing => {}
                () = work => {}
            }
        });
    }

    /// See [`RaftNode::closing`](crate::RaftNode::closing).
    pub(crate) async fn closing(&self) {
        self.host.reached(Phase::Closing).await;
    }

    /// `None` unless this is the handle that owns group 0.
    pub(crate) fn group_0_details(&self) -> Option<&Group0Details> {
        match &self.of {
            WhichGroup::Owned(details) => Some(details),
            WhichGroup::Borrowed | WhichGroup::Other(_) => None,
        }
    }

    /// The group's number, or `None` for group 0.
    pub(crate) fn group(&self) -> Option<u64> {
        match self.of {
            WhichGroup::Owned(_) | WhichGroup::Borrowed => None,
            WhichGroup::Other(group) => Some(group),
        }
    }

    /// What the replica is waiting for while it is not a member yet.
    pub(crate) fn waiting(&self) -> Waiting {
        let rejoining = self.group_0_details().and_then(|_| self.host.rejoining.waiting.borrow().clone());
        rejoining.unwrap_or_else(|| self.initial_waiting.clone())
    }

    /// See [`RaftNode::read_body`](crate::RaftNode::read_body).
    pub(crate) async fn read_body<B>(&self, body: B, limit: u64) -> Result<Bytes, BodyError>
    where
        B: Body<Data = Bytes, Error: Display> + Unpin,
    {
        let reserve = |bytes| Ok(Box::new(self.raft.reserve(bytes)?) as Box<dyn Send>);
        bodies::read(body, limit, &self.host.env, &self.host.body_memory, &reserve).await
    }

    /// The id of the cluster, or of the group. `None` if the replica belongs to none yet, or the node was
    /// shut down.
    pub(crate) fn cluster_id(&self) -> Option<ClusterId> {
        match self.group() {
            Some(group) => self.host.groups()?.replica(group)?.group_id,
            None => self.host.cluster_id(),
        }
    }
}
