//! `RaftNode`: a running node with any log store, state machine and network. It sends writes to the leader, confirms
//! reads, and stops in order.

use std::fmt::Display;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use hyper::body::Body;
use openraft_adapters::{ClientSession, FormationServer, JoinServer, ReplicaOf};
use openraft_client::{Consistency, ReadError, WriteError};
use openraft_core::{Config, Fatal, Raft, WriteReply};
use openraft_engine::{BasicNode, ClusterVersion, LogId, MembershipChange};
use openraft_multi::MultiRaft;
use openraft_network_http::{SnapshotTransfers, Traffic};
use tokio::sync::oneshot;

use crate::error::ReadyError;
use crate::host::Host;
use crate::host::replica::Replica;
use crate::http::bodies::{self, BodyError};
use crate::order::message::{Order, removal};
use crate::parts::NodeTypeConfig;

/// A handle to a running node with any log store, state machine, network and clock. In addition to
/// [`Raft`](openraft_core::Raft), such a node forms or joins its cluster, has a server, and sends writes to the leader.
///
/// The handle is cheap to clone. When the last one is dropped, the node stops, and does not wait for unfinished
/// requests; [`shutdown`](RaftNode::shutdown) does.
pub struct RaftNode<C: NodeTypeConfig> {
    pub(crate) replica: Arc<Replica<C>>,
}

impl<C: NodeTypeConfig> Clone for RaftNode<C> {
    fn clone(&self) -> Self {
        Self { replica: self.replica.clone() }
    }
}

impl<C: NodeTypeConfig> std::fmt::Debug for RaftNode<C> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "RaftNode({} at {})", self.raft().replica(), self.host().address)
    }
}

/// A reference to a node that does not keep it running.
pub(crate) struct WeakNode<C: NodeTypeConfig>(Weak<Replica<C>>);

impl<C: NodeTypeConfig> Clone for WeakNode<C> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<C: NodeTypeConfig> WeakNode<C> {
    /// `None` if the last handle of the node was dropped.
    pub(crate) fn upgrade(&self) -> Option<RaftNode<C>> {
        self.0.upgrade().map(|replica| RaftNode { replica })
    }
}

impl<C: NodeTypeConfig> RaftNode<C> {
    pub(crate) fn downgrade(&self) -> WeakNode<C> {
        WeakNode(Arc::downgrade(&self.replica))
    }

    pub(crate) fn host(&self) -> &Host<C> {
        &self.replica.host
    }

    /// Runs `work` on a task of its own, so that it is finished even if the caller gives up. `None` if that task has ended early.
    pub(crate) async fn detached<T: Send + 'static>(
        &self,
        name: &'static str,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        let (tell, told) = oneshot::channel();
        self.host().env.spawn(name, async move {
            // The caller may have given up.
            let _ = tell.send(work.await);
        });
        told.await.ok()
    }

    /// The handle to Raft itself, for example for metrics, membership changes, leader transfers and snapshots. It
    /// implements `RaftServer`, which a network of your own needs.
    pub fn raft(&self) -> &Raft<C> {
        &self.replica.raft
    }

    /// The groups of this node, besides its own. `None` if the node was shut down, or cannot have any: it needs a store for groups
    /// and the network over HTTP/2.
    pub fn groups(&self) -> Option<MultiRaft<C>> {
        self.host().groups()
    }

    /// This node's replica of `group`. It does not keep the node running.
    pub(crate) fn of_group(&self, group: u64) -> Option<Self> {
        Some(Self { replica: Arc::new(Replica::of_group(&self.replica.host, group)?) })
    }

    /// The counters of what this node sends to each of its peers. A node with a [network of its own](crate::NodeBuilder::network)
    /// counts nothing.
    pub fn traffic(&self) -> &Traffic<u64> {
        &self.host().traffic
    }

    /// The snapshots that this node sends to others and receives from them.
    pub fn snapshot_transfers(&self) -> &SnapshotTransfers {
        &self.host().transfers
    }

    /// The configuration with which the node was started.
    pub fn config(&self) -> &Config {
        &self.host().config
    }

    /// The id of this node, and the id of its store.
    pub fn replica(&self) -> ReplicaOf<C> {
        self.raft().replica()
    }

    /// The address at which the other nodes reach this one, as `host:port`.
    pub fn address(&self) -> &str {
        &self.host().address
    }

    /// Answers nodes that ask to form a cluster. A network of your own needs it. `None` after the node was shut down.
    pub fn formation_server(&self) -> Option<Arc<dyn FormationServer<C>>> {
        self.host().open().as_ref().map(|open| open.formation.clone())
    }

    /// Answers nodes that ask to join the cluster. A network of your own needs it. `None` after the node was shut down.
    pub fn join_server(&self) -> Option<Arc<dyn JoinServer<C>>> {
        self.host().open().as_ref().map(|open| open.join.clone())
    }

    /// Reads the body of a request into memory, if it has at most `limit` bytes. Use this in your routes: axum's extractors,
    /// such as `Bytes` and `Json`, wait for a silent client for ever, and know nothing of the memory budget.
    ///
    /// The body must arrive at 8 KiB a second, and takes memory of the budget while it does. `docs/limits.md` has the rules.
    ///
    /// ```no_run
    /// # use openraft_node::{BodyError, NodeTypeConfig, RaftNode};
    /// # #[cfg(feature = "routes")]
    /// async fn upload<C: NodeTypeConfig>(
    ///     node: RaftNode<C>,
    ///     body: openraft_node::axum::body::Body,
    /// ) -> Result<String, BodyError> {
    ///     let bytes = node.read_body(body, 1 << 20).await?;
    ///     Ok(format!("{} bytes", bytes.len()))
    /// }
    /// ```
    ///
    /// # Errors
    /// See [`BodyError`].
    ///
    /// # Cancellation
    /// The future may be dropped at any time.
    pub async fn read_body<B>(&self, body: B, limit: u64) -> Result<Bytes, BodyError>
    where
        B: Body<Data = Bytes, Error: Display> + Unpin,
    {
        let host = self.host();
        let reserve = |bytes| match self.raft().reserve(bytes) {
            Ok(reservation) => Ok(Box::new(reservation) as Box<dyn Send>),
            Err(error) => Err(error.to_string()),
        };
        bodies::read(body, limit, &host.env, &host.room_for_bodies, &reserve).await
    }

    /// Writes a proposal. When this returns, the proposal is durable on a quorum, and the leader has applied it.
    ///
    /// Every node accepts writes and sends them to the leader. If there is no leader, it waits for one. The time limit
    /// is `write_timeout_ms`. Until then, the node tries again if the proposal was certainly not accepted, but never if
    /// it may have been. It begins no further attempt in the last second, or the last quarter of a shorter time: if that
    /// attempt timed out, the outcome would be unknown.
    ///
    /// # Errors
    /// See [`WriteError`]: it says whether nothing was written, or the outcome is unknown.
    ///
    /// # Cancellation
    /// If the future is dropped, the write may still take effect.
    pub async fn write(&self, data: C::D) -> Result<WriteReply<C>, WriteError> {
        self.write_in(None, data).await
    }

    /// Writes in `session` if there is one.
    pub(crate) async fn write_in(
        &self,
        session: Option<ClientSession>,
        data: C::D,
    ) -> Result<WriteReply<C>, WriteError> {
        let order = match session {
            Some(session) => Order::WriteInSession(session, data),
            None => Order::Write(data),
        };
        let (log_id, reply): (LogId<u64>, C::R) = self.order(order).await?;
        Ok(WriteReply { log_id, reply })
    }

    /// Opens a client session, in which a write takes effect once even if it is repeated. Every node can do this. The session
    /// that this returns has the number 0: before each write, add 1.
    ///
    /// A session is for one write at a time. It expires an hour after its last write.
    ///
    /// ```no_run
    /// # use openraft_node::{NodeTypeConfig, RaftNode, WriteError};
    /// # async fn run<C: NodeTypeConfig<D = u64>>(node: RaftNode<C>) -> Result<(), WriteError> {
    /// let mut session = node.open_session().await?;
    /// for amount in [5, 7] {
    ///     session.sequence += 1;
    ///     node.write_in_session(session, amount).await?;
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Like [`write`](Self::write), and [`WriteError::NoSessions`] if the cluster has a version without sessions.
    ///
    /// # Cancellation
    /// The future may be dropped at any time.
    pub async fn open_session(&self) -> Result<ClientSession, WriteError> {
        let mut drawn = [0; 16];
        getrandom::fill(&mut drawn)
            .map_err(|error| WriteError::Refused { reason: format!("no random number: {error}") })?;
        let session = ClientSession { client_id: u128::from_le_bytes(drawn), sequence: 0 };
        let _: LogId<u64> = self.order(Order::OpenSession(session.client_id)).await?;
        Ok(session)
    }

    /// Like [`write`](Self::write), in a client session. If the outcome of an attempt is unknown, the node repeats the write
    /// until `write_timeout_ms` is over, because in a session it takes effect only once. If the outcome is unknown even then,
    /// call this again with the same session, number and proposal, on any node.
    ///
    /// # Errors
    /// Like [`write`](Self::write), [`WriteError::SessionOver`] and [`WriteError::ReplyDropped`].
    ///
    /// # Cancellation
    /// If the future is dropped, the write may still take effect until the next one of the session does.
    pub async fn write_in_session(
        &self,
        session: ClientSession,
        data: C::D,
    ) -> Result<WriteReply<C>, WriteError> {
        self.write_in(Some(session), data).await
    }

    /// Changes the members of the cluster. Returns the index of the committed entry with the new membership, or `None`
    /// if the node to remove is not a member. Every node accepts changes. If another change is under way, this waits
    /// for it. The change must be one that may be repeated, because the node may send it more than once.
    ///
    /// # Errors
    /// Like [`write`](Self::write). If the outcome is unknown, it is safe to ask again. A change is refused if too few
    /// of the present voters, or of the new ones, answer, because the cluster would stop. It is also refused if it removes
    /// a node that a group needs; see [`remove_member`](Self::remove_member).
    ///
    /// # Cancellation
    /// If the future is dropped, the change may still take effect.
    pub async fn change_members(
        &self,
        change: MembershipChange<u64, BasicNode>,
    ) -> Result<Option<u64>, WriteError> {
        self.change_unless_needed(change, false).await
    }

    /// Like [`change_members`](Self::change_members), but the voters are not asked for an answer before the change
    /// begins. If no majority of the new voters runs, **the cluster accepts no writes and no further changes** until
    /// enough of them are started.
    ///
    /// # Errors
    /// Like [`change_members`](Self::change_members), but a change is not refused because voters do not answer.
    ///
    /// # Cancellation
    /// If the future is dropped, the change may still take effect.
    pub async fn force_change_members(
        &self,
        change: MembershipChange<u64, BasicNode>,
    ) -> Result<Option<u64>, WriteError> {
        self.change_unless_needed(change, true).await
    }

    /// Removes the node `id` from the cluster, whether it is a voter or not. It may also be this node or the leader. If
    /// it is not a member, this returns `Ok`. The removed node learns of it
    /// ([`RaftMetrics::removed`](openraft_core::RaftMetrics::removed)), and may then be stopped.
    ///
    /// # Errors
    /// Like [`change_members`](Self::change_members). The last voter cannot be removed. Nor can a node that has the
    /// only copy of a group, or votes in one whose other voters are no majority; only voters that answer and are in the
    /// cluster count. [`remove`](Self::remove) can skip that check.
    ///
    /// # Cancellation
    /// If the future is dropped, the node may still be removed.
    pub async fn remove_member(&self, id: u64) -> Result<(), WriteError> {
        self.change_members(removal(id)).await.map(|_| ())
    }

    /// Like [`remove_member`](Self::remove_member), but the other voters are not asked for an answer before the removal
    /// begins; see [`force_change_members`](Self::force_change_members).
    ///
    /// # Errors
    /// Like [`force_change_members`](Self::force_change_members).
    ///
    /// # Cancellation
    /// If the future is dropped, the node may still be removed.
    pub async fn force_remove_member(&self, id: u64) -> Result<(), WriteError> {
        self.force_change_members(removal(id)).await.map(|_| ())
    }

    /// Asks the leader to hand its leadership to the voter `to`. With `None`, the target is the reachable voter that
    /// has most of the log. Returns the id of the previous leader. Every node accepts this.
    ///
    /// # Errors
    /// Like [`write`](Self::write). If the transfer was refused or failed, the leader continues to lead.
    ///
    /// # Cancellation
    /// If the future is dropped, the transfer may still take place.
    pub async fn transfer_leader(&self, to: Option<u64>) -> Result<u64, WriteError> {
        self.order(Order::Transfer(to)).await
    }

    /// Raises the version of the cluster, as the last step of an upgrade. With `None`, raises it to the newest version
    /// that all members know. Returns the version that the cluster then has. From then on, no node can go back to a
    /// release that does not know this version. Every node accepts this.
    ///
    /// # Errors
    /// Like [`change_members`](Self::change_members). It is also refused if a member does not answer or does not know
    /// the version.
    ///
    /// # Cancellation
    /// If the future is dropped, the version may still be raised.
    pub async fn raise_version(&self, to: Option<ClusterVersion>) -> Result<ClusterVersion, WriteError> {
        self.order(Order::RaiseVersion(to)).await
    }

    /// Makes sure that a read of this node's state is as new as `consistency` requires. When this returns, this node
    /// has applied everything that was committed when the call was made, except with [`Consistency::Stale`]. Every node
    /// can do this.
    ///
    /// # Errors
    /// If no leader confirms the read within `read_timeout_ms`, or if `consistency` is a lease and leases are off.
    ///
    /// # Cancellation
    /// The future may be dropped at any time.
    pub async fn confirm_read(&self, consistency: Consistency) -> Result<(), ReadError> {
        self.confirmed(consistency).await.map(drop)
    }

    /// Waits until this node has formed or joined its cluster, and knows a leader. This may take any time, for example
    /// if other nodes are never started: use a timeout of your own.
    ///
    /// # Errors
    /// If this can no longer happen: the node has stopped, was removed, or was permanently refused.
    ///
    /// # Cancellation
    /// The future may be dropped at any time.
    pub async fn ready(&self) -> Result<(), ReadyError> {
        let (mut metrics, mut standing) = (self.raft().metrics(), self.replica.standing.clone());
        loop {
            let (fatal, leader) = {
                let metrics = metrics.borrow_and_update();
                (metrics.fatal.clone(), metrics.current_leader)
            };
            standing.borrow_and_update();
            if let Some(fatal) = fatal {
                return Err(ReadyError::Stopped(self.host().why_stopped(fatal)));
            }
            if let Some(reason) = self.why_no_member() {
                return Err(ReadyError::NoMember { reason });
            }
            if leader.is_some() {
                return Ok(());
            }
            tokio::select! {
                biased;
                changed = metrics.changed() => if changed.is_err() {
                    return Err(ReadyError::Stopped(self.stopped().await));
                },
                // If the sender was dropped, this branch is disabled, and the last value stays valid.
                Ok(()) = standing.changed() => {}
            }
        }
    }

    /// Waits until the node has stopped, and returns the reason, for example that its storage failed or that the
    /// application panicked. After [`Fatal::Replaced`], shut it down and start it again.
    pub async fn stopped(&self) -> Fatal {
        let ended = self.raft().wait_for_event(|_| false).await;
        self.host().why_stopped(ended.err().unwrap_or(Fatal::Stopped))
    }
}
