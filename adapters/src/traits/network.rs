//! The traits for the network: calls to one peer, a stream for appends, and the server that answers them.

use std::collections::VecDeque;
use std::fmt;
use std::future::{pending, poll_fn, ready};
use std::ops::Range;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use openraft_engine::{
    AppendHeader, AppendReply, ClusterVersion, HeartbeatReply, HeartbeatRequest, ReadIndexReply,
    ReadIndexRequest, Replica, TimeoutNowReply, TimeoutNowRequest, VoteReply, VoteRequest,
};
use serde::{Deserialize, Serialize};

use crate::{
    EntryRange, NetworkError, RaftTypeConfig, ServerError, SnapshotHeaderOf, SnapshotMetaOf, SnapshotReplyOf,
    SnapshotSink, SnapshotSource, VoteOf,
};

/// An AppendEntries message.
pub struct AppendEntriesRequest<C: RaftTypeConfig> {
    /// The sender, its vote, and the entry before the first one of `entries`.
    pub header: AppendHeader<C::NodeId>,
    /// The entries after `header.prev_log_id`, without a gap. There may be none.
    pub entries: EntryRange<C>,
}

impl<C: RaftTypeConfig> Clone for AppendEntriesRequest<C> {
    fn clone(&self) -> Self {
        Self { header: self.header, entries: self.entries.clone() }
    }
}

impl<C: RaftTypeConfig> fmt::Debug for AppendEntriesRequest<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AppendEntriesRequest")
            .field("header", &self.header)
            .field("entries", &self.entries)
            .finish()
    }
}

/// A node asks another one for entries, because its own copies of them are corrupt.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadLogRequest<NID> {
    /// The node that asks.
    pub from: Replica<NID>,
    /// The indexes of the entries.
    pub indexes: Range<u64>,
    /// The maximum total weight of the returned entries, in bytes. A single entry may exceed it.
    pub max_bytes: u64,
    /// Whether the node needs the entries in order to apply them. If the leader has purged them, it then
    /// sends its snapshot.
    pub must_apply: bool,
}

/// The answer to a [`ReadLogRequest`].
pub enum LogPart<C: RaftTypeConfig> {
    /// Entries from the first index on. There is at least one. The asking node's log may have different
    /// entries at these indexes, so it compares the log ids.
    Entries(EntryRange<C>),
    /// The first entry was purged, because a snapshot covers it.
    Purged,
    /// The log ends before the first entry, or this copy is corrupt too.
    Missing,
}

impl<C: RaftTypeConfig> Clone for LogPart<C> {
    fn clone(&self) -> Self {
        match self {
            Self::Entries(entries) => Self::Entries(entries.clone()),
            Self::Purged => Self::Purged,
            Self::Missing => Self::Missing,
        }
    }
}

impl<C: RaftTypeConfig> fmt::Debug for LogPart<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Entries(entries) => f.debug_tuple("Entries").field(entries).finish(),
            Self::Purged => f.write_str("Purged"),
            Self::Missing => f.write_str("Missing"),
        }
    }
}

/// A node asks another one for a part of its snapshot, because its own state cannot be restored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadSnapshotRequest<NID> {
    /// The node that asks.
    pub from: Replica<NID>,
    /// The snapshot must cover all entries before this index. If it does not, the other node builds a newer
    /// one.
    pub covers: u64,
    /// The first byte of the part.
    pub offset: u64,
    /// The maximum size of the part, in bytes.
    pub max_bytes: u64,
}

/// The answer to a [`ReadSnapshotRequest`].
pub struct SnapshotPart<C: RaftTypeConfig> {
    /// Describes the snapshot. If it differs from that of the previous part, the transfer starts over.
    pub meta: SnapshotMetaOf<C>,
    /// The length of the whole content, in bytes, or [`UNKNOWN_LENGTH`](crate::UNKNOWN_LENGTH).
    pub length: u64,
    /// The content from the offset on. Empty only at the end.
    pub content: Bytes,
}

impl<C: RaftTypeConfig> fmt::Debug for SnapshotPart<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "SnapshotPart({:?}, {} of {} bytes)",
            self.meta.snapshot_id,
            self.content.len(),
            self.length
        )
    }
}

/// The slowest link on which a cluster must work, in bytes per second. A message that makes less progress than
/// this counts as lost.
pub const LOWEST_RATE: u64 = 64 * 1024;

/// How long `bytes` take on the slowest link.
pub fn transfer_time(bytes: u64) -> Duration {
    Duration::from_millis(bytes.saturating_mul(1000) / LOWEST_RATE)
}

/// Creates the connections to a node's peers. The core keeps it until it stops.
pub trait RaftNetworkFactory<C: RaftTypeConfig>: Send + Sync + 'static {
    /// Returns the network to the peer `target`; `node` has its address. This must return immediately: the
    /// connection is established when it is first needed, and re-established when it breaks.
    fn network(&self, target: C::NodeId, node: &C::Node) -> Arc<dyn RaftNetwork<C>>;

    /// The same network for another group. A node can have replicas of several groups; each message says to
    /// which group it belongs. `None`, the default, means that this network carries only one group.
    fn for_group(&self, _group: u64) -> Option<Arc<dyn RaftNetworkFactory<C>>> {
        None
    }

    /// Notifies the network of the cluster version: at startup and after each change, before any message that
    /// uses the new version. An adapter that knows its peers' versions should not send to a peer that does
    /// not support this one. The default does nothing.
    fn use_version(&self, _version: ClusterVersion) {}
}

/// The network to one peer. Calls may run concurrently, and small ones must not wait behind a large message.
///
/// `within` is the timeout for a call. When it expires, the adapter returns [`NetworkError::Timeout`]. If a
/// future is dropped, its message may still arrive.
#[async_trait]
pub trait RaftNetwork<C: RaftTypeConfig>: Send + Sync + 'static {
    /// The newest cluster version that the peer is known to support, or `None` if it has not answered yet. The
    /// cluster version is never raised beyond this. So with the default, `None`, it is never raised.
    fn known_version(&self) -> Option<ClusterVersion> {
        None
    }

    /// A hint that a caller is waiting for the peer, which has not answered recently. A network that backs
    /// off after a failed connection attempt may retry early. It should keep its minimum backoff, because
    /// this may be called often. Must not block. The default does nothing.
    fn retry_soon(&self) {}

    /// Asks the peer for its vote.
    ///
    /// # Errors
    /// If there was no answer. The peer may have granted the vote.
    async fn vote(
        &self,
        request: VoteRequest<C::NodeId>,
        within: Duration,
    ) -> Result<VoteReply<C::NodeId>, NetworkError>;

    /// Tells the peer that the sender leads. Must not wait behind appends or snapshots.
    ///
    /// # Errors
    /// If there was no answer.
    async fn heartbeat(
        &self,
        request: HeartbeatRequest<C::NodeId>,
        within: Duration,
    ) -> Result<HeartbeatReply<C::NodeId>, NetworkError>;

    /// Tells the peer to campaign immediately, because the sender is transferring its leadership to it.
    ///
    /// # Errors
    /// If there was no answer. The peer may still campaign.
    async fn timeout_now(
        &self,
        request: TimeoutNowRequest<C::NodeId>,
        within: Duration,
    ) -> Result<TimeoutNowReply<C::NodeId>, NetworkError>;

    /// Asks the leader up to which entry a follower must have applied before it serves a linearizable read.
    /// Must not wait behind appends or snapshots.
    ///
    /// # Errors
    /// If there was no answer. It is safe to ask again.
    async fn read_index(
        &self,
        request: ReadIndexRequest<C::NodeId>,
        within: Duration,
    ) -> Result<ReadIndexReply<C::NodeId>, NetworkError>;

    /// Sends entries and waits for the answer.
    ///
    /// # Errors
    /// If there was no answer. The entries may have been stored.
    async fn append(
        &self,
        request: AppendEntriesRequest<C>,
        within: Duration,
    ) -> Result<AppendReply<C::NodeId>, NetworkError>;

    /// Reads entries from the peer's log. A node calls this if its own copies of them are corrupt.
    ///
    /// With the default, no peer is asked, and the node stops if it cannot read an entry that it must apply.
    ///
    /// # Errors
    /// If there was no answer. [`NetworkError::Refused`] if the peer, or this network, does not support this.
    async fn read_log(
        &self,
        request: ReadLogRequest<C::NodeId>,
        within: Duration,
    ) -> Result<LogPart<C>, NetworkError> {
        let _ = (request, within);
        let reason = "this network cannot read the logs of peers".to_owned();
        Err(NetworkError::Refused { target: "the peer".to_owned(), reason })
    }

    /// Reads a part of the peer's snapshot. A node calls this when it starts, if it cannot restore its own
    /// state. `None`: the peer has no such snapshot yet.
    ///
    /// With the default, no peer is asked, and the node does not start.
    ///
    /// # Errors
    /// Like [`read_log`](Self::read_log).
    async fn read_snapshot(
        &self,
        request: ReadSnapshotRequest<C::NodeId>,
        within: Duration,
    ) -> Result<Option<SnapshotPart<C>>, NetworkError> {
        let _ = (request, within);
        let reason = "this network cannot read the snapshots of peers".to_owned();
        Err(NetworkError::Refused { target: "the peer".to_owned(), reason })
    }

    /// Opens an ordered stream of appends, on which many messages may wait for their replies. The default
    /// implementation sends one message at a time with [`append`](RaftNetwork::append). `within` is the time
    /// limit for each message. It begins when the message is sent, or with the last reply if that is later. A
    /// network that knows the speed of its links adds the [time](transfer_time) that the data may take.
    fn append_stream(self: Arc<Self>, within: Duration) -> Box<dyn AppendStream<C>> {
        Box::new(OneByOne {
            network: Arc::new(move |request| {
                let this = self.clone();
                Box::pin(async move { this.append(request, within).await })
            }),
            queue: VecDeque::new(),
            current: None,
        })
    }

    /// Asks the peer to accept a snapshot, and waits until it has capacity for one. A leader calls this
    /// before it opens the snapshot, and then sends it with the returned function. The peer's capacity is
    /// released when that function is dropped or has finished. `within` is the same as for
    /// [`snapshot`](RaftNetwork::snapshot), but waiting for capacity may take longer. The default does not
    /// ask the peer.
    ///
    /// # Errors
    /// If the peer cannot be reached, or refuses every snapshot.
    async fn offer_snapshot(self: Arc<Self>, within: Duration) -> Result<SendSnapshot<C>, NetworkError> {
        Ok(Box::new(move |header, source| {
            Box::pin(async move { self.snapshot(header, source, within).await })
        }))
    }

    /// Sends a snapshot on a stream of its own, in chunks with checksums. Waits until the peer has installed
    /// or refused it. `within` is the time limit for each chunk, and for the answer after the last one. A
    /// network that knows the speed of its links adds the [time](transfer_time) that the data may take.
    ///
    /// # Errors
    /// If the stream breaks, `source` fails, or there is no answer.
    async fn snapshot(
        &self,
        header: SnapshotHeaderOf<C>,
        source: Box<dyn SnapshotSource>,
        within: Duration,
    ) -> Result<SnapshotReplyOf<C>, NetworkError>;
}

/// Sends a snapshot to a peer that has reserved capacity for it: see [`RaftNetwork::offer_snapshot`] and
/// [`RaftNetwork::snapshot`].
pub type SendSnapshot<C> = Box<
    dyn FnOnce(
            SnapshotHeaderOf<C>,
            Box<dyn SnapshotSource>,
        ) -> BoxFuture<'static, Result<SnapshotReplyOf<C>, NetworkError>>
        + Send,
>;

/// An ordered stream of appends to one peer, and of its replies.
#[async_trait]
pub trait AppendStream<C: RaftTypeConfig>: Send + 'static {
    /// Queues a message. Never waits: the sender limits how much it has in flight.
    ///
    /// # Errors
    /// If the stream is broken. It cannot be repaired: open another one.
    fn send(&mut self, request: AppendEntriesRequest<C>) -> Result<(), NetworkError>;

    /// Returns the reply to the oldest message that has none yet. If the reply is not there, the task of
    /// `context` is woken when it arrives or when the stream breaks. Never ready while no message waits for a
    /// reply. This is a poll function because it is called with every message, and a future for each call
    /// would cost time.
    ///
    /// # Errors
    /// If the stream is broken. Messages without a reply may have arrived.
    fn poll_recv(&mut self, context: &mut Context<'_>) -> Poll<Result<AppendReply<C::NodeId>, NetworkError>>;

    /// Waits for the next reply; see [`poll_recv`](AppendStream::poll_recv).
    ///
    /// # Errors
    /// Like [`poll_recv`](AppendStream::poll_recv).
    ///
    /// # Cancellation
    /// The future may be dropped at any time; no reply is lost.
    async fn recv(&mut self) -> Result<AppendReply<C::NodeId>, NetworkError> {
        poll_fn(|context| self.poll_recv(context)).await
    }
}

type AppendCall<C> = Arc<
    dyn Fn(
            AppendEntriesRequest<C>,
        ) -> BoxFuture<'static, Result<AppendReply<<C as RaftTypeConfig>::NodeId>, NetworkError>>
        + Send
        + Sync,
>;

/// An append stream that uses single calls, one at a time.
struct OneByOne<C: RaftTypeConfig> {
    network: AppendCall<C>,
    queue: VecDeque<AppendEntriesRequest<C>>,
    current: Option<BoxFuture<'static, Result<AppendReply<C::NodeId>, NetworkError>>>,
}

#[async_trait]
impl<C: RaftTypeConfig> AppendStream<C> for OneByOne<C> {
    fn send(&mut self, request: AppendEntriesRequest<C>) -> Result<(), NetworkError> {
        self.queue.push_back(request);
        Ok(())
    }

    fn poll_recv(&mut self, context: &mut Context<'_>) -> Poll<Result<AppendReply<C::NodeId>, NetworkError>> {
        if self.current.is_none() {
            let Some(request) = self.queue.pop_front() else { return Poll::Pending };
            self.current = Some((self.network)(request));
        }
        let reply = ready!(self.current.as_mut().expect("just set").poll_unpin(context));
        self.current = None;
        Poll::Ready(reply)
    }
}

/// Answers the messages of other nodes. The server side of a network adapter calls it. The `Raft` handle
/// implements it.
///
/// An implementation accepts the message during the call, before the future is polled. So the messages of a
/// stream are handled in order of arrival, while earlier ones are still waiting for their answers.
pub trait RaftServer<C: RaftTypeConfig>: Send + Sync + 'static {
    /// The cluster version, according to this node's log. An adapter should refuse a peer that does not
    /// support this version.
    fn cluster_version(&self) -> ClusterVersion {
        ClusterVersion::FIRST
    }

    /// Handles an append.
    fn append_entries(
        &self,
        request: AppendEntriesRequest<C>,
    ) -> BoxFuture<'static, Result<AppendReply<C::NodeId>, ServerError>>;

    /// Handles a heartbeat.
    fn heartbeat(
        &self,
        request: HeartbeatRequest<C::NodeId>,
    ) -> BoxFuture<'static, Result<HeartbeatReply<C::NodeId>, ServerError>>;

    /// Handles a vote request.
    fn vote(
        &self,
        request: VoteRequest<C::NodeId>,
    ) -> BoxFuture<'static, Result<VoteReply<C::NodeId>, ServerError>>;

    /// Handles a leader's request to campaign immediately.
    fn timeout_now(
        &self,
        request: TimeoutNowRequest<C::NodeId>,
    ) -> BoxFuture<'static, Result<TimeoutNowReply<C::NodeId>, ServerError>>;

    /// Handles a follower's request for the read index.
    fn read_index(
        &self,
        request: ReadIndexRequest<C::NodeId>,
    ) -> BoxFuture<'static, Result<ReadIndexReply<C::NodeId>, ServerError>>;

    /// Returns entries of this node's log, for a node whose own copies of them are corrupt. The default refuses.
    fn read_log(
        &self,
        request: ReadLogRequest<C::NodeId>,
    ) -> BoxFuture<'static, Result<LogPart<C>, ServerError>> {
        let _ = request;
        ready(Err(ServerError::Refused("this node does not serve entries to other nodes".to_owned()))).boxed()
    }

    /// Returns a part of this node's snapshot, for a node that cannot restore its own state. The default
    /// refuses.
    fn read_snapshot(
        &self,
        request: ReadSnapshotRequest<C::NodeId>,
    ) -> BoxFuture<'static, Result<Option<SnapshotPart<C>>, ServerError>> {
        let _ = request;
        ready(Err(ServerError::Refused("this node does not serve snapshots to other nodes".to_owned())))
            .boxed()
    }

    /// Opens a sink for the snapshot that `header` describes.
    fn begin_snapshot(
        &self,
        header: SnapshotHeaderOf<C>,
    ) -> BoxFuture<'static, Result<Box<dyn SnapshotSink>, ServerError>>;

    /// Completes when this node stops accepting a snapshot that is sent under `vote`: it has a later vote, or
    /// its core has stopped. The server then ends the transfer. The default never completes.
    fn outvoted(&self, vote: VoteOf<C>) -> BoxFuture<'static, ()> {
        let _ = vote;
        pending().boxed()
    }

    /// Finishes the sink, which must have received the whole content, and installs the snapshot.
    fn finish_snapshot(
        &self,
        header: SnapshotHeaderOf<C>,
        sink: Box<dyn SnapshotSink>,
    ) -> BoxFuture<'static, Result<SnapshotReplyOf<C>, ServerError>>;
}
