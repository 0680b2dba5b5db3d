//! The connection from one node to another, for single calls and snapshots. `stream` has the streams of
//! appends.

use std::future::{Future, pending};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::future::BoxFuture;
use openraft_engine::{
    AppendReply, ClusterVersion, HeartbeatReply, HeartbeatRequest, ReadIndexReply, ReadIndexRequest,
    TimeoutNowReply, TimeoutNowRequest, VoteReply, VoteRequest,
};
use tokio::sync::oneshot;

use super::faults::{Fate, MessageKind, Transit};
use super::router::{Route, RouterState, gone};
use super::stream::{FaultyStream, OpenStream};
use crate::{
    AppendEntriesRequest, AppendStream, Env, LogPart, NetworkError, RaftNetwork, RaftServer, RaftTypeConfig,
    ReadLogRequest, ReadSnapshotRequest, ServerError, SnapshotHeaderOf, SnapshotPart, SnapshotReplyOf,
    SnapshotSink, SnapshotSource,
};

/// The size of the chunks in which a snapshot is sent. Chunks allow faults to strike in the middle of a
/// transfer.
const SNAPSHOT_CHUNK_BYTES: usize = 64 << 10;

/// The connection from one node to another.
pub(super) struct MemNetwork<C: RaftTypeConfig> {
    pub(super) shared: Arc<RouterState<C>>,
    pub(super) from: C::NodeId,
    pub(super) to: C::NodeId,
    pub(super) group: u64,
    pub(super) env: Env,
}

impl<C: RaftTypeConfig> Clone for MemNetwork<C> {
    fn clone(&self) -> Self {
        Self {
            shared: self.shared.clone(),
            from: self.from,
            to: self.to,
            group: self.group,
            env: self.env.clone(),
        }
    }
}

/// Delivers a message after `delay`, in a separate task, so that it arrives even if the sender has stopped
/// waiting. `delivery` returns `None` if the message is lost. The sender then waits until it times out.
pub(super) async fn deliver_late<T: Send + 'static>(
    env: &Env,
    delay: Duration,
    delivery: impl Future<Output = Option<T>> + Send + 'static,
) -> Option<T> {
    let (mut answer_tx, answer_rx) = oneshot::channel();
    let arrival = env.sleep(delay);
    env.spawn("mem-message", async move {
        arrival.await;
        match delivery.await {
            // The sender may have stopped waiting.
            Some(answer) => drop(answer_tx.send(answer)),
            None => answer_tx.closed().await,
        }
    });
    answer_rx.await.ok()
}

/// Which way a message goes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Direction {
    Request,
    Reply,
}

type ServerResult<T> = Result<T, ServerError>;

impl<C: RaftTypeConfig> MemNetwork<C> {
    /// The error that the caller gets for an error of the server.
    pub(super) fn refusal(&self, error: ServerError) -> NetworkError {
        match error {
            ServerError::Refused(reason) => NetworkError::Refused { target: self.to.to_string(), reason },
            ServerError::Overloaded | ServerError::Stopped(_) => NetworkError::unreachable(self.to, &error),
        }
    }

    pub(super) fn timeout(&self, after: Duration) -> NetworkError {
        NetworkError::Timeout { target: self.to.to_string(), after }
    }

    pub(super) fn fate(&self, kind: MessageKind, direction: Direction) -> Fate {
        let reply = direction == Direction::Reply;
        let (from, to) = if reply { (self.to, self.from) } else { (self.from, self.to) };
        self.shared.fate(&Transit { from, to, kind, reply })
    }

    /// Sends one request and returns its answer.
    async fn call<T: Send + 'static>(
        &self,
        kind: MessageKind,
        within: Duration,
        deliver: impl FnOnce(&dyn RaftServer<C>) -> BoxFuture<'static, ServerResult<T>> + Send + 'static,
    ) -> Result<T, NetworkError> {
        let exchange = async {
            let answer = match self.shared.route(self.from, self.to, self.group) {
                Route::Gone => return Err(gone(self.to)),
                Route::Cut => pending().await,
                Route::Open(server) => deliver(&*server).await,
                Route::Faulty => self.deliver_with_faults(kind, deliver).await?,
            };
            if matches!(answer, Err(ServerError::Stopped(_))) {
                return answer.map_err(|error| self.refusal(error));
            }
            match self.fate(kind, Direction::Reply) {
                Fate::Deliver => {}
                Fate::Delay(delay) => self.env.sleep(delay).await,
                Fate::Drop => pending().await,
            }
            answer.map_err(|error| self.refusal(error))
        };
        self.env.timeout(within, exchange).await.unwrap_or_else(|_| Err(self.timeout(within)))
    }

    async fn deliver_with_faults<T: Send + 'static>(
        &self,
        kind: MessageKind,
        deliver: impl FnOnce(&dyn RaftServer<C>) -> BoxFuture<'static, ServerResult<T>> + Send + 'static,
    ) -> Result<ServerResult<T>, NetworkError> {
        let delay = match self.fate(kind, Direction::Request) {
            Fate::Deliver => Duration::ZERO,
            Fate::Delay(delay) => delay,
            Fate::Drop => pending().await,
        };
        if delay.is_zero() {
            let server = self.shared.server(self.to, self.group).ok_or_else(|| gone(self.to))?;
            return Ok(deliver(&*server).await);
        }
        let shared = self.shared.clone();
        let Self { from, to, group, .. } = *self;
        let delivery = async move {
            match shared.server(to, group) {
                Some(_) if shared.is_cut(from, to) => None,
                Some(server) => Some(Ok(deliver(&*server).await)),
                None => Some(Err(gone(to))),
            }
        };
        deliver_late(&self.env, delay, delivery).await.unwrap_or_else(|| Err(gone(self.to)))
    }

    /// Handles one part of a snapshot: the request, then `step`, then the answer. Faults may lose or delay
    /// request and answer.
    async fn snapshot_step<T>(
        &self,
        within: Duration,
        step: impl Future<Output = Result<T, NetworkError>> + Send,
    ) -> Result<T, NetworkError> {
        let exchange = async {
            self.apply_snapshot_faults(Direction::Request).await?;
            let result = step.await?;
            self.apply_snapshot_faults(Direction::Reply).await?;
            Ok(result)
        };
        self.env.timeout(within, exchange).await.unwrap_or_else(|_| Err(self.timeout(within)))
    }

    async fn apply_snapshot_faults(&self, direction: Direction) -> Result<(), NetworkError> {
        if self.shared.server(self.to, self.group).is_none() {
            return Err(gone(self.to));
        }
        match self.fate(MessageKind::Snapshot, direction) {
            Fate::Deliver => {}
            Fate::Delay(delay) => self.env.sleep(delay).await,
            Fate::Drop => pending().await,
        }
        Ok(())
    }

    async fn send_chunks(
        &self,
        sink: &mut dyn SnapshotSink,
        source: &dyn SnapshotSource,
        within: Duration,
    ) -> Result<(), NetworkError> {
        let mut offset = 0;
        while offset < source.len() {
            let chunk = source
                .read_at(offset, SNAPSHOT_CHUNK_BYTES)
                .await
                .map_err(|error| NetworkError::unreachable(self.to, &error))?;
            if chunk.is_empty() && source.len() == crate::UNKNOWN_LENGTH {
                break;
            }
            if chunk.is_empty() {
                let reason = format!("the snapshot ends at {offset} instead of {}", source.len());
                return Err(NetworkError::unreachable_because(self.to, reason));
            }
            let length = chunk.len() as u64;
            let written = async {
                let written = sink.write_at(offset, chunk).await;
                written.map_err(|error| NetworkError::unreachable(self.to, &error))
            };
            self.snapshot_step(within, written).await?;
            offset += length;
        }
        Ok(())
    }
}

#[async_trait]
impl<C: RaftTypeConfig> RaftNetwork<C> for MemNetwork<C> {
    /// All nodes run the same binary.
    fn known_version(&self) -> Option<ClusterVersion> {
        Some(ClusterVersion::NEWEST)
    }

    async fn vote(
        &self,
        request: VoteRequest<C::NodeId>,
        within: Duration,
    ) -> Result<VoteReply<C::NodeId>, NetworkError> {
        self.call(MessageKind::Vote, within, move |server| server.vote(request)).await
    }

    async fn heartbeat(
        &self,
        request: HeartbeatRequest<C::NodeId>,
        within: Duration,
    ) -> Result<HeartbeatReply<C::NodeId>, NetworkError> {
        self.call(MessageKind::Heartbeat, within, move |server| server.heartbeat(request)).await
    }

    async fn timeout_now(
        &self,
        request: TimeoutNowRequest<C::NodeId>,
        within: Duration,
    ) -> Result<TimeoutNowReply<C::NodeId>, NetworkError> {
        self.call(MessageKind::TimeoutNow, within, move |server| server.timeout_now(request)).await
    }

    async fn read_index(
        &self,
        request: ReadIndexRequest<C::NodeId>,
        within: Duration,
    ) -> Result<ReadIndexReply<C::NodeId>, NetworkError> {
        self.call(MessageKind::ReadIndex, within, move |server| server.read_index(request)).await
    }

    /// [`Faults`](super::Faults) sees this request as a [`MessageKind::ReadIndex`].
    async fn read_log(
        &self,
        request: ReadLogRequest<C::NodeId>,
        within: Duration,
    ) -> Result<LogPart<C>, NetworkError> {
        self.call(MessageKind::ReadIndex, within, move |server| server.read_log(request)).await
    }

    async fn read_snapshot(
        &self,
        request: ReadSnapshotRequest<C::NodeId>,
        within: Duration,
    ) -> Result<Option<SnapshotPart<C>>, NetworkError> {
        self.call(MessageKind::Snapshot, within, move |server| server.read_snapshot(request)).await
    }

    async fn append(
        &self,
        request: AppendEntriesRequest<C>,
        within: Duration,
    ) -> Result<AppendReply<C::NodeId>, NetworkError> {
        self.call(MessageKind::Append, within, move |server| server.append_entries(request)).await
    }

    fn append_stream(self: Arc<Self>, within: Duration) -> Box<dyn AppendStream<C>> {
        let link = (*self).clone();
        // Read the version first. If the topology changes after that, the stream notices it.
        let version = self.shared.version();
        match self.shared.route(self.from, self.to, self.group) {
            Route::Open(server) => Box::new(OpenStream::new(link, within, version, Some(server))),
            Route::Gone | Route::Cut => Box::new(OpenStream::new(link, within, version, None)),
            Route::Faulty => Box::new(FaultyStream::new(link, within, version)),
        }
    }

    async fn snapshot(
        &self,
        header: SnapshotHeaderOf<C>,
        source: Box<dyn SnapshotSource>,
        within: Duration,
    ) -> Result<SnapshotReplyOf<C>, NetworkError> {
        let server = self.shared.server(self.to, self.group).ok_or_else(|| gone(self.to))?;
        let begun =
            async { server.begin_snapshot(header.clone()).await.map_err(|error| self.refusal(error)) };
        let mut sink = self.snapshot_step(within, begun).await?;
        if let Err(error) = self.send_chunks(&mut *sink, &*source, within).await {
            sink.abort().await;
            return Err(error);
        }
        let finished =
            async { server.finish_snapshot(header, sink).await.map_err(|error| self.refusal(error)) };
        self.snapshot_step(within, finished).await
    }
}
