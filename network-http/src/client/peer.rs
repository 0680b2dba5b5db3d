//! One peer, as the core of one group calls it: encodes the requests, and decodes the answers.

use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::FutureExt;
use openraft_adapters::{
    AppendEntriesRequest, AppendStream, IdentityStore, LogPart, NetworkError, RaftNetwork, RaftTypeConfig,
    ReadLogRequest, ReadSnapshotRequest, ReplicaOf, SendSnapshot, SnapshotHeaderOf, SnapshotPart,
    SnapshotReplyOf, SnapshotSource,
};
use openraft_engine::{
    AppendReply, AppendResult, ClusterVersion, HeartbeatReply, HeartbeatRequest, NodeId, ReadIndexReply,
    ReadIndexRequest, Replica, TimeoutNowReply, TimeoutNowRequest, VoteReply, VoteRequest,
};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use super::append::AppendSender;
use super::group_route::GroupRoute;
use super::snapshot::{self, Answered, Outgoing};
use crate::wire::frame::{Frame, Kind};
use crate::wire::repair::{self, Decoded, RepairRequest, Wanted};
use crate::wire::{self, Hello, handshake};

/// The network of one group to one peer.
pub(super) struct Peer<C: RaftTypeConfig> {
    pub(super) node_id: C::NodeId,
    /// The identity of this node.
    pub(super) identity: Arc<dyn IdentityStore<C>>,
    pub(super) to: GroupRoute,
}

/// Decodes an answer for `group`, which has come on a connection to `peer`.
///
/// # Errors
/// If it does not decode, or if the sender that it names (`from`) is not `peer`.
fn decode_answer<NID: NodeId, A: DeserializeOwned>(
    frame: &Frame,
    peer: Replica<NID>,
    group: u64,
    from: fn(&A) -> Replica<NID>,
) -> Result<A, String> {
    let answer: A = wire::from_frame(frame).map_err(|error| error.to_string())?;
    let stated = from(&answer);
    if !handshake::may_speak(peer, group, stated) {
        return Err(format!("{stated} replied on the connection to {peer}"));
    }
    Ok(answer)
}

impl<C: RaftTypeConfig> Peer<C> {
    /// Sends one request on the control connection, and waits for its answer.
    async fn call<Q: Serialize + Sync, A: DeserializeOwned>(
        &self,
        kinds: (Kind, Kind),
        request: &Q,
        within: Duration,
        from: fn(&A) -> ReplicaOf<C>,
    ) -> Result<A, NetworkError> {
        let (control, frame) = self.to.call(kinds, wire::to_payload(request), within).await?;
        let peer = Replica { node_id: self.node_id, store_id: control.peer_store };
        decode_answer(&frame, peer, self.to.group, from).map_err(|reason| control.close(&reason))
    }

    /// Asks the peer for a copy of data that is corrupt on this node.
    async fn ask_for<T>(
        &self,
        wanted: Wanted<C::NodeId>,
        within: Duration,
        decode: fn(&Bytes) -> Decoded<T>,
    ) -> Result<T, NetworkError> {
        let route = &self.to.route;
        let hello = Hello::new(self.identity.identity(), self.node_id);
        let request = wire::to_payload(&RepairRequest { hello, group: self.to.group, wanted });
        let answer = route.ask_for_repair(request, within).await?;
        let answer = decode(&answer).map_err(|error| {
            NetworkError::unreachable_because(&route.name, format!("its reply cannot be decoded: {error}"))
        })?;
        answer.map_err(|error| error.into_network_error(&route.name, &route.counters))
    }

    fn new_stream(&self, within: Duration) -> HttpAppendStream<C> {
        HttpAppendStream { node_id: self.node_id, sender: AppendSender::new(self.to.clone(), within) }
    }

    /// Sends a snapshot on a connection on which the peer has agreed to take one.
    fn send_snapshot(&self, connection: snapshot::Connection) -> SendSnapshot<C> {
        let node_id = self.node_id;
        let group = self.to.group;
        Box::new(move |header: SnapshotHeaderOf<C>, source: Box<dyn SnapshotSource>| {
            let description = wire::to_payload(&(&header, source.len()));
            let outgoing = Outgoing { snapshot_id: header.meta.name().to_owned(), description, source };
            snapshot::send(connection, outgoing)
                .map(move |sent| snapshot_reply::<C>(sent?, node_id, group))
                .boxed()
        })
    }
}

/// Decodes the answer of `node_id` to a snapshot of `group`, and ends the transfer.
fn snapshot_reply<C: RaftTypeConfig>(
    transfer: Answered,
    node_id: C::NodeId,
    group: u64,
) -> Result<SnapshotReplyOf<C>, NetworkError> {
    let peer = Replica { node_id, store_id: transfer.peer_store() };
    let reply = match decode_answer(&transfer.frame, peer, group, |reply: &SnapshotReplyOf<C>| reply.from) {
        Ok(reply) => reply,
        Err(reason) => return Err(transfer.malformed(reason)),
    };
    match &reply.result {
        AppendResult::Matched(_) => transfer.installed(),
        other => transfer.declined(other),
    }
    Ok(reply)
}

#[async_trait]
impl<C: RaftTypeConfig> RaftNetwork<C> for Peer<C> {
    fn known_version(&self) -> Option<ClusterVersion> {
        self.to.route.known_version()
    }

    fn retry_soon(&self) {
        self.to.route.outage.retry_soon();
    }

    async fn vote(
        &self,
        request: VoteRequest<C::NodeId>,
        within: Duration,
    ) -> Result<VoteReply<C::NodeId>, NetworkError> {
        self.call((Kind::Vote, Kind::VoteReply), &request, within, |r: &VoteReply<C::NodeId>| r.from).await
    }

    async fn heartbeat(
        &self,
        request: HeartbeatRequest<C::NodeId>,
        within: Duration,
    ) -> Result<HeartbeatReply<C::NodeId>, NetworkError> {
        let kinds = (Kind::Heartbeat, Kind::HeartbeatReply);
        let reply = self.call(kinds, &request, within, |r: &HeartbeatReply<C::NodeId>| r.from).await?;
        if !reply.accepted && reply.vote == request.vote {
            self.to.refuses_its_leader();
        }
        Ok(reply)
    }

    async fn timeout_now(
        &self,
        request: TimeoutNowRequest<C::NodeId>,
        within: Duration,
    ) -> Result<TimeoutNowReply<C::NodeId>, NetworkError> {
        let kinds = (Kind::TimeoutNow, Kind::TimeoutNowReply);
        self.call(kinds, &request, within, |r: &TimeoutNowReply<C::NodeId>| r.from).await
    }

    async fn read_index(
        &self,
        request: ReadIndexRequest<C::NodeId>,
        within: Duration,
    ) -> Result<ReadIndexReply<C::NodeId>, NetworkError> {
        let kinds = (Kind::ReadIndex, Kind::ReadIndexReply);
        self.call(kinds, &request, within, |r: &ReadIndexReply<C::NodeId>| r.from).await
    }

    async fn read_log(
        &self,
        request: ReadLogRequest<C::NodeId>,
        within: Duration,
    ) -> Result<LogPart<C>, NetworkError> {
        self.ask_for(Wanted::Entries(request), within, repair::decode_entries).await
    }

    async fn read_snapshot(
        &self,
        request: ReadSnapshotRequest<C::NodeId>,
        within: Duration,
    ) -> Result<Option<SnapshotPart<C>>, NetworkError> {
        self.ask_for(Wanted::Snapshot(request), within, repair::decode_snapshot).await
    }

    async fn append(
        &self,
        request: AppendEntriesRequest<C>,
        within: Duration,
    ) -> Result<AppendReply<C::NodeId>, NetworkError> {
        let mut stream = self.new_stream(within);
        let call = async {
            stream.send(request)?;
            stream.recv().await
        };
        timeout(within, call).await.unwrap_or_else(|_| Err(self.to.timed_out(within)))
    }

    fn append_stream(self: Arc<Self>, within: Duration) -> Box<dyn AppendStream<C>> {
        Box::new(self.new_stream(within))
    }

    async fn snapshot(
        &self,
        header: SnapshotHeaderOf<C>,
        source: Box<dyn SnapshotSource>,
        within: Duration,
    ) -> Result<SnapshotReplyOf<C>, NetworkError> {
        let send = self.send_snapshot(snapshot::offer(self.to.clone(), within).await?);
        send(header, source).await
    }

    async fn offer_snapshot(self: Arc<Self>, within: Duration) -> Result<SendSnapshot<C>, NetworkError> {
        Ok(self.send_snapshot(snapshot::offer(self.to.clone(), within).await?))
    }
}

/// The stream of appends to the node `node_id`.
struct HttpAppendStream<C: RaftTypeConfig> {
    node_id: C::NodeId,
    sender: AppendSender,
}

#[async_trait]
impl<C: RaftTypeConfig> AppendStream<C> for HttpAppendStream<C> {
    fn send(&mut self, request: AppendEntriesRequest<C>) -> Result<(), NetworkError> {
        let id = self.sender.next_id()?;
        let group = self.sender.peer.group;
        let limit = self.sender.peer.route.options().max_append_bytes;
        match wire::append_to_frame(group, id, &request, limit) {
            Ok(message) => self.sender.send(id, request.entries.weight(), message),
            Err(size) => Err(self.sender.too_large(size, limit)),
        }
    }

    fn poll_recv(&mut self, context: &mut Context<'_>) -> Poll<Result<AppendReply<C::NodeId>, NetworkError>> {
        let (store_id, frame) = ready!(self.sender.poll_answer(context))?;
        let peer = Replica { node_id: self.node_id, store_id };
        let group = self.sender.peer.group;
        let reply = decode_answer(&frame, peer, group, |reply: &AppendReply<C::NodeId>| reply.from)
            .map_err(|reason| self.sender.malformed(reason))?;
        match &reply.result {
            AppendResult::Matched(Some(log_id)) => self.sender.peer.acceptance.acknowledged(log_id.index),
            AppendResult::Refused => self.sender.peer.refuses_its_leader(),
            _ => {}
        }
        self.sender.answered();
        Poll::Ready(Ok(reply))
    }
}
