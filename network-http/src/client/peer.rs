//! One peer, as the core of one group uses it: a thin handle to the route that all groups share.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use openraft_adapters::{
    AppendEntriesRequest, AppendStream, LogPart, NetworkError, RaftNetwork, RaftTypeConfig, ReadLogRequest,
    ReadSnapshotRequest, SendSnapshot, SnapshotHeaderOf, SnapshotPart, SnapshotReplyOf, SnapshotSource,
};
use openraft_engine::{
    AppendReply, ClusterVersion, HeartbeatReply, HeartbeatRequest, ReadIndexReply, ReadIndexRequest,
    TimeoutNowReply, TimeoutNowRequest, VoteReply, VoteRequest,
};
use tokio::time::timeout;

use super::append::HttpAppendStream;
use super::outage::Acceptance;
use super::route::Route;
use super::snapshot;
use crate::wire::frame::Kind;
use crate::wire::repair::{self, Wanted};

/// The network of one group to one peer. Clones are the same handle.
pub(crate) struct Peer<C: RaftTypeConfig> {
    pub(crate) route: Arc<Route<C>>,
    pub(crate) group: u64,
    pub(crate) acceptance: Arc<Acceptance>,
}

impl<C: RaftTypeConfig> Clone for Peer<C> {
    fn clone(&self) -> Self {
        Self { route: self.route.clone(), group: self.group, acceptance: self.acceptance.clone() }
    }
}

impl<C: RaftTypeConfig> Peer<C> {
    pub(crate) fn new(route: Arc<Route<C>>, group: u64) -> Self {
        let acceptance = Arc::new(Acceptance::new(route.outage.clone(), group));
        Self { route, group, acceptance }
    }

    /// The replica answered, but does not follow this node, although this node is its leader.
    pub(crate) fn refuses_its_leader(&self) {
        let reason = "it does not follow its leader; its own status says why".to_owned();
        self.acceptance.rejected(&NetworkError::Refused { target: self.route.name.clone(), reason });
    }

    /// Sends one request on the control connection, and waits for its answer.
    async fn call<Q, A>(
        &self,
        kinds: (Kind, Kind),
        request: &Q,
        within: Duration,
        from: impl FnOnce(&A) -> openraft_engine::Replica<C::NodeId>,
    ) -> Result<A, NetworkError>
    where
        Q: serde::Serialize + Sync,
        A: serde::de::DeserializeOwned,
    {
        let payload = crate::wire::to_payload(request);
        let call = async {
            let control = self.route.control().await?;
            #[cfg(feature = "next-release")]
            if self.route.version() >= ClusterVersion::MADE_UP {
                control.send_made_up();
            }
            control.call(self.group, kinds, &payload, from).await
        };
        timeout(within, call).await.unwrap_or_else(|_| Err(self.timed_out(within)))
    }

    pub(crate) fn timed_out(&self, after: Duration) -> NetworkError {
        NetworkError::Timeout { target: self.route.name.clone(), after }
    }
}

#[async_trait]
impl<C: RaftTypeConfig> RaftNetwork<C> for Peer<C> {
    fn known_version(&self) -> Option<ClusterVersion> {
        self.route.known_version()
    }

    async fn vote(
        &self,
        request: VoteRequest<C::NodeId>,
        within: Duration,
    ) -> Result<VoteReply<C::NodeId>, NetworkError> {
        self.call((Kind::Vote, Kind::VoteReply), &request, within, |r: &VoteReply<_>| r.from).await
    }

    async fn heartbeat(
        &self,
        request: HeartbeatRequest<C::NodeId>,
        within: Duration,
    ) -> Result<HeartbeatReply<C::NodeId>, NetworkError> {
        let kinds = (Kind::Heartbeat, Kind::HeartbeatReply);
        let reply = self.call(kinds, &request, within, |r: &HeartbeatReply<_>| r.from).await?;
        if !reply.accepted && reply.vote == request.vote {
            self.refuses_its_leader();
        }
        Ok(reply)
    }

    async fn timeout_now(
        &self,
        request: TimeoutNowRequest<C::NodeId>,
        within: Duration,
    ) -> Result<TimeoutNowReply<C::NodeId>, NetworkError> {
        let kinds = (Kind::TimeoutNow, Kind::TimeoutNowReply);
        self.call(kinds, &request, within, |r: &TimeoutNowReply<_>| r.from).await
    }

    async fn read_index(
        &self,
        request: ReadIndexRequest<C::NodeId>,
        within: Duration,
    ) -> Result<ReadIndexReply<C::NodeId>, NetworkError> {
        let kinds = (Kind::ReadIndex, Kind::ReadIndexReply);
        self.call(kinds, &request, within, |r: &ReadIndexReply<_>| r.from).await
    }

    async fn read_log(
        &self,
        request: ReadLogRequest<C::NodeId>,
        within: Duration,
    ) -> Result<LogPart<C>, NetworkError> {
        self.route.ask_for(self.group, Wanted::Entries(request), within, repair::decode_entries).await
    }

    async fn read_snapshot(
        &self,
        request: ReadSnapshotRequest<C::NodeId>,
        within: Duration,
    ) -> Result<Option<SnapshotPart<C>>, NetworkError> {
        self.route.ask_for(self.group, Wanted::Snapshot(request), within, repair::decode_snapshot).await
    }

    async fn append(
        &self,
        request: AppendEntriesRequest<C>,
        within: Duration,
    ) -> Result<AppendReply<C::NodeId>, NetworkError> {
        let mut stream = HttpAppendStream::new(self.clone(), within);
        let call = async {
            stream.send(request)?;
            stream.recv().await
        };
        timeout(within, call).await.unwrap_or_else(|_| Err(self.timed_out(within)))
    }

    fn append_stream(self: Arc<Self>, within: Duration) -> Box<dyn AppendStream<C>> {
        Box::new(HttpAppendStream::new((*self).clone(), within))
    }

    async fn snapshot(
        &self,
        header: SnapshotHeaderOf<C>,
        source: Box<dyn SnapshotSource>,
        within: Duration,
    ) -> Result<SnapshotReplyOf<C>, NetworkError> {
        let send = snapshot::offer(self.clone(), within).await?;
        send(header, source).await
    }

    async fn offer_snapshot(self: Arc<Self>, within: Duration) -> Result<SendSnapshot<C>, NetworkError> {
        snapshot::offer((*self).clone(), within).await
    }
}
