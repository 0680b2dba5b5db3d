//! Implements `RaftServer` for `Raft`: the calls that come from other nodes.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use futures::FutureExt;
use futures::future::{BoxFuture, ready};
use openraft_adapters::{
    AppendEntriesRequest, LogPart, RaftServer, RaftTypeConfig, ReadError, ReadLogRequest,
    ReadSnapshotRequest, ServerError, Snapshot, SnapshotHeaderOf, SnapshotPart, SnapshotReplyOf,
    SnapshotSink, VoteOf,
};
use openraft_engine::{
    AppendReply, ClusterVersion, HeartbeatReply, HeartbeatRequest, LogIdOptionExt, Misfit, ReadIndexReply,
    ReadIndexRequest, TimeoutNowReply, TimeoutNowRequest, VoteReply, VoteRequest,
};
use tokio::sync::oneshot;

use crate::Raft;
use crate::handle::HandleState;
use crate::inbox::gate::GatePermit;
use crate::inbox::message::{PeerCall, RaftMsg};
use crate::log::fetch::REPAIR_BYTES;
use crate::log::reader::Intact;

impl<C: RaftTypeConfig> Raft<C> {
    /// Sends a peer's message to the core and waits for the answer. Refuses it if too many messages from
    /// peers wait already.
    fn ask<T: Send + 'static>(
        &self,
        message: impl FnOnce(PeerCall<T>) -> RaftMsg<C>,
    ) -> BoxFuture<'static, Result<T, ServerError>> {
        match self.shared.peer_messages.enter() {
            Some(permit) => self.ask_from(permit, 0, message),
            None => ready(Err(ServerError::Overloaded)).boxed(),
        }
    }

    /// `reserved` is the number of bytes that the message holds in the budget.
    fn ask_from<T: Send + 'static>(
        &self,
        permit: GatePermit,
        reserved: u64,
        message: impl FnOnce(PeerCall<T>) -> RaftMsg<C>,
    ) -> BoxFuture<'static, Result<T, ServerError>> {
        let (tx, rx) = oneshot::channel();
        if let Err(fatal) = self.send(message(PeerCall::new(tx, permit))) {
            self.shared.budget.release(reserved);
            return ready(Err(ServerError::Stopped(fatal.redacted().to_string()))).boxed();
        }
        // The future has only a weak reference, so that a waiting peer does not keep the node running.
        let shared = Arc::downgrade(&self.shared);
        async move { rx.await.map_err(|_| stopped(shared.upgrade())) }.boxed()
    }
}

fn stopped<C: RaftTypeConfig>(shared: Option<Arc<HandleState<C>>>) -> ServerError {
    let cause = shared.map(|shared| Raft::of(shared).fatal()).unwrap_or(crate::Fatal::Stopped);
    ServerError::Stopped(cause.redacted().to_string())
}

impl<C: RaftTypeConfig> RaftServer<C> for Raft<C> {
    fn cluster_version(&self) -> ClusterVersion {
        self.shared.metrics.borrow().membership.membership.version()
    }

    fn append_entries(
        &self,
        request: AppendEntriesRequest<C>,
    ) -> BoxFuture<'static, Result<AppendReply<C::NodeId>, ServerError>> {
        let Some(permit) = self.shared.peer_messages.enter() else {
            return ready(Err(ServerError::Overloaded)).boxed();
        };
        let weight = request.entries.weight();
        let state = if weight > 0 { self.shared.durable.as_ref().and_then(Weak::upgrade) } else { None };
        let is_backlogged =
            state.is_some_and(|state| self.shared.budget.holds_more_than(state.backlog_limit()));
        if is_backlogged || self.shared.budget.try_hold(weight).is_err() {
            return self.ask_from(permit, 0, |tx| RaftMsg::AppendOverBudget { header: request.header, tx });
        }
        self.ask_from(permit, weight, |tx| RaftMsg::AppendEntries { request, tx })
    }

    fn heartbeat(
        &self,
        request: HeartbeatRequest<C::NodeId>,
    ) -> BoxFuture<'static, Result<HeartbeatReply<C::NodeId>, ServerError>> {
        self.ask(|tx| RaftMsg::Heartbeat { request, tx })
    }

    fn timeout_now(
        &self,
        request: TimeoutNowRequest<C::NodeId>,
    ) -> BoxFuture<'static, Result<TimeoutNowReply<C::NodeId>, ServerError>> {
        self.ask(|tx| RaftMsg::TimeoutNow { request, tx })
    }

    fn read_index(
        &self,
        request: ReadIndexRequest<C::NodeId>,
    ) -> BoxFuture<'static, Result<ReadIndexReply<C::NodeId>, ServerError>> {
        self.ask(|tx| RaftMsg::ReadIndex { request, tx })
    }

    fn vote(
        &self,
        request: VoteRequest<C::NodeId>,
    ) -> BoxFuture<'static, Result<VoteReply<C::NodeId>, ServerError>> {
        self.ask(|tx| RaftMsg::Vote { request, tx })
    }

    fn read_log(
        &self,
        request: ReadLogRequest<C::NodeId>,
    ) -> BoxFuture<'static, Result<LogPart<C>, ServerError>> {
        let Some(permit) = self.shared.peer_messages.enter() else {
            return ready(Err(ServerError::Overloaded)).boxed();
        };
        let ReadLogRequest { from, indexes, max_bytes, must_apply } = request;
        let end = self.shared.metrics.borrow().last_log.next_index().min(indexes.end);
        let log = self.shared.log.upgrade();
        let shared = Arc::downgrade(&self.shared);
        let group = self.group();
        async move {
            let _permit = permit;
            let Some(log) = log else { return Err(stopped(shared.upgrade())) };
            if indexes.start >= end {
                return Ok(LogPart::Missing);
            }
            match log.read_intact(indexes.start..end, max_bytes.min(REPAIR_BYTES)).await {
                Ok(Intact::Entries(entries)) => Ok(LogPart::Entries(entries)),
                Ok(Intact::Corrupt(_)) => Ok(LogPart::Missing),
                Err(ReadError::Compacted { .. }) => {
                    if let Some(shared) = shared.upgrade()
                        && must_apply
                    {
                        // If this node does not lead, the core does nothing.
                        let _ = shared.inbox.send(RaftMsg::SnapshotWanted { by: from });
                    }
                    Ok(LogPart::Purged)
                }
                // Not a refusal, which the requester would consider permanent, and which might stop it.
                Err(error) => {
                    tracing::warn!(
                        to = %from.node_id, %error, group,
                        "cannot read entries that a member requested"
                    );
                    Ok(LogPart::Missing)
                }
            }
        }
        .boxed()
    }

    fn read_snapshot(
        &self,
        request: ReadSnapshotRequest<C::NodeId>,
    ) -> BoxFuture<'static, Result<Option<SnapshotPart<C>>, ServerError>> {
        let Some(permit) = self.shared.peer_messages.enter() else {
            return ready(Err(ServerError::Overloaded)).boxed();
        };
        // This node's history conflicts with the others', so its state must not spread.
        if self.shared.metrics.borrow().misfit == Some(Misfit::Contradicted) {
            return ready(Ok(None)).boxed();
        }
        let snapshots = self.shared.snapshots.upgrade();
        let shared = Arc::downgrade(&self.shared);
        async move {
            let _permit = permit;
            let Some(snapshots) = snapshots else { return Err(stopped(shared.upgrade())) };
            if snapshots.fenced().is_some() {
                snapshots.end_loan(request.from.node_id);
                return Ok(None);
            }
            let current = snapshots.lend(request.from.node_id, request.offset).await;
            let rebuild = if current.is_err() { RaftMsg::SnapshotCorrupt } else { RaftMsg::BuildSnapshot };
            let lent = current.ok().flatten();
            let Some(lent) = lent.filter(|lent| lent.meta.last_log_id.next_index() >= request.covers) else {
                snapshots.end_loan(request.from.node_id);
                if let Some(shared) = shared.upgrade() {
                    // The peer will retry, and get the new snapshot.
                    let _ = shared.inbox.send(rebuild);
                }
                return Ok(None);
            };
            let Snapshot { meta, source } = &*lent;
            let length = source.len();
            let max_bytes = request.max_bytes.min(REPAIR_BYTES) as usize;
            let content = if request.offset < length {
                source.read_at(request.offset, max_bytes).await
            } else {
                Ok(Bytes::new())
            };
            let has_more = content
                .as_ref()
                .is_ok_and(|part| !part.is_empty() && request.offset + (part.len() as u64) < length);
            if !has_more {
                snapshots.end_loan(request.from.node_id);
            }
            // If the content is corrupt, the source has already notified the core.
            Ok(content.ok().map(|content| SnapshotPart { meta: meta.clone(), length, content }))
        }
        .boxed()
    }

    fn begin_snapshot(
        &self,
        header: SnapshotHeaderOf<C>,
    ) -> BoxFuture<'static, Result<Box<dyn SnapshotSink>, ServerError>> {
        let Some(permit) = self.shared.peer_messages.enter() else {
            return ready(Err(ServerError::Overloaded)).boxed();
        };
        let snapshots = self.shared.snapshots.upgrade();
        let shared = Arc::downgrade(&self.shared);
        async move {
            let Some(snapshots) = snapshots else { return Err(stopped(shared.upgrade())) };
            if snapshots.fenced().is_some_and(|fenced| !fenced.donors.contains(&header.from)) {
                let reason =
                    "this state is fenced, and the leader's state is not known to match the majority";
                return Err(ServerError::Refused(reason.to_owned()));
            }
            let sink = snapshots.sink(header.meta).await;
            drop(permit);
            sink.map_err(|error| ServerError::Refused(format!("cannot receive a snapshot now: {error}")))
        }
        .boxed()
    }

    fn outvoted(&self, vote: VoteOf<C>) -> BoxFuture<'static, ()> {
        let mut metrics = self.shared.metrics.clone();
        async move {
            // An error means that the core has ended.
            let _ = metrics.wait_for(|metrics| metrics.vote > vote).await;
        }
        .boxed()
    }

    fn finish_snapshot(
        &self,
        header: SnapshotHeaderOf<C>,
        sink: Box<dyn SnapshotSink>,
    ) -> BoxFuture<'static, Result<SnapshotReplyOf<C>, ServerError>> {
        let shared = Arc::downgrade(&self.shared);
        async move {
            let finished = sink.finish().await;
            finished.map_err(|error| {
                ServerError::Refused(format!("the received snapshot cannot be stored: {error}"))
            })?;
            let Some(shared) = shared.upgrade() else { return Err(stopped::<C>(None)) };
            let answer = Raft::of(shared).ask(|tx| RaftMsg::InstallSnapshot { header, tx });
            answer.await
        }
        .boxed()
    }
}
