//! `Peer`: the node at the other end of the transport. It records what arrives, and gives fixed replies.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use openraft_engine::{
    AppendReply, AppendResult, HeartbeatReply, HeartbeatRequest, LogId, ReadIndexReply, ReadIndexRequest,
    SnapshotReply, TimeoutNowReply, TimeoutNowRequest, Vote, VoteReply, VoteRequest,
};
use tokio::sync::watch;

use crate::{
    AppendEntriesRequest, FormReply, FormRequest, FormationServer, JoinReply, JoinRequest, JoinServer,
    RaftServer, RaftTypeConfig, ReplicaOf, ServerError, SnapshotHeaderOf, SnapshotReplyOf, SnapshotSink,
    StorageError,
};

/// The suite's stand-in for a node. Your server must pass every incoming message to it.
pub struct Peer<C: RaftTypeConfig> {
    me: ReplicaOf<C>,
    pub(super) seen: watch::Sender<Seen>,
    pub(super) behavior: watch::Sender<Behavior>,
}

#[derive(Default)]
pub(super) struct Seen {
    /// The requests and the replies, in their `Debug` forms.
    pub(super) exchanges: Vec<(String, String)>,
    /// The entries of all appends, in their stored form.
    pub(super) entries: Vec<u8>,
    /// What the last sink has received, and how many snapshots were finished.
    pub(super) content: Vec<u8>,
    pub(super) finished: usize,
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Behavior {
    Answers,
    /// Appends and chunks of snapshots wait.
    HasSlowDisk,
    Silent,
    Overloaded,
}

impl Behavior {
    fn delays_reply(self, needs_disk: bool) -> bool {
        self == Self::Silent || (needs_disk && self == Self::HasSlowDisk)
    }
}

type Answer<T> = BoxFuture<'static, Result<T, ServerError>>;

const PROMISE: Duration = Duration::from_millis(1_234);

impl<C: RaftTypeConfig> fmt::Debug for Peer<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Peer({:?})", self.me)
    }
}

impl<C: RaftTypeConfig> Peer<C> {
    pub(super) fn new(me: ReplicaOf<C>) -> Arc<Self> {
        Arc::new(Self { me, seen: watch::Sender::default(), behavior: watch::Sender::new(Behavior::Answers) })
    }

    fn record<T: fmt::Debug>(&self, request: &dyn fmt::Debug, reply: T) -> T {
        self.seen.send_modify(|seen| seen.exchanges.push((format!("{request:?}"), format!("{reply:?}"))));
        reply
    }

    fn answer<T: fmt::Debug + Send + 'static>(
        &self,
        request: &dyn fmt::Debug,
        reply: T,
        needs_disk: bool,
    ) -> Answer<T> {
        let reply = self.record(request, reply);
        let mut behavior = self.behavior.subscribe();
        async move {
            match behavior
                .wait_for(|behavior| !behavior.delays_reply(needs_disk))
                .await
                .map(|behavior| *behavior)
            {
                Ok(Behavior::Overloaded) | Err(_) => Err(ServerError::Overloaded),
                Ok(_) => Ok(reply),
            }
        }
        .boxed()
    }

    /// Differs from the vote in any request.
    fn own_vote(&self) -> Vote<C::NodeId> {
        Vote { term: 1 << 52, node_id: self.me.node_id, committed: true }
    }

    fn last_log_id(&self) -> LogId<C::NodeId> {
        LogId::new(6, self.me.node_id, 1 << 51)
    }
}

impl<C: RaftTypeConfig> RaftServer<C> for Peer<C> {
    fn append_entries(&self, request: AppendEntriesRequest<C>) -> Answer<AppendReply<C::NodeId>> {
        self.seen.send_modify(|seen| seen.entries.extend(request.entries.encoded().concat()));
        let position = request.header.position;
        let result = AppendResult::Matched(request.entries.last_log_id());
        self.answer(
            &request.header,
            AppendReply { from: self.me, vote: self.own_vote(), position, result, promised: PROMISE },
            true,
        )
    }

    fn heartbeat(&self, request: HeartbeatRequest<C::NodeId>) -> Answer<HeartbeatReply<C::NodeId>> {
        let vote = self.own_vote();
        let position = request.position;
        self.answer(
            &request,
            HeartbeatReply { from: self.me, vote, position, accepted: true, promised: PROMISE },
            false,
        )
    }

    fn vote(&self, request: VoteRequest<C::NodeId>) -> Answer<VoteReply<C::NodeId>> {
        let vote = self.own_vote();
        let last_log_id = Some(self.last_log_id());
        self.answer(
            &request,
            VoteReply { from: self.me, pre_vote: true, vote, granted: true, last_log_id, removed: true },
            false,
        )
    }

    fn timeout_now(&self, request: TimeoutNowRequest<C::NodeId>) -> Answer<TimeoutNowReply<C::NodeId>> {
        self.answer(&request, TimeoutNowReply { from: self.me, vote: self.own_vote(), accepted: true }, false)
    }

    fn read_index(&self, request: ReadIndexRequest<C::NodeId>) -> Answer<ReadIndexReply<C::NodeId>> {
        self.answer(&request, ReadIndexReply { from: self.me, result: Ok(self.last_log_id()) }, false)
    }

    fn begin_snapshot(&self, _: SnapshotHeaderOf<C>) -> Answer<Box<dyn SnapshotSink>> {
        self.seen.send_modify(|seen| seen.content.clear());
        let sink = Sink { seen: self.seen.clone(), behavior: self.behavior.subscribe() };
        async move { Ok(Box::new(sink) as _) }.boxed()
    }

    fn finish_snapshot(
        &self,
        header: SnapshotHeaderOf<C>,
        _: Box<dyn SnapshotSink>,
    ) -> Answer<SnapshotReplyOf<C>> {
        self.seen.send_modify(|seen| seen.finished += 1);
        let result = AppendResult::Matched(header.meta.last_log_id);
        self.answer(
            &header,
            SnapshotReply { from: self.me, vote: self.own_vote(), position: header.position, result },
            true,
        )
    }
}

#[async_trait]
impl<C: RaftTypeConfig> FormationServer<C> for Peer<C> {
    async fn form(&self, request: FormRequest<C::NodeId>) -> FormReply<C::NodeId> {
        let known = [self.me, request.from].map(|replica| (replica.node_id, replica.store_id)).into();
        self.record(&request, FormReply::Recorded { from: self.me, known })
    }
}

#[async_trait]
impl<C: RaftTypeConfig> JoinServer<C> for Peer<C> {
    async fn join(&self, request: JoinRequest<C::NodeId, C::Node>) -> JoinReply<C::Node> {
        self.record(&request, JoinReply::AskLeader { node: request.node.clone() })
    }
}

struct Sink {
    seen: watch::Sender<Seen>,
    behavior: watch::Receiver<Behavior>,
}

#[async_trait]
impl SnapshotSink for Sink {
    async fn write_at(&mut self, offset: u64, chunk: Bytes) -> Result<(), StorageError> {
        if offset != self.seen.borrow().content.len() as u64 {
            return Err(StorageError::message(
                "receiving a snapshot",
                "its chunks must come in order, without gaps",
            ));
        }
        self.seen.send_modify(|seen| seen.content.extend_from_slice(&chunk));
        // This only fails if the peer was dropped, and then the check is over.
        let _ = self.behavior.wait_for(|behavior| *behavior != Behavior::HasSlowDisk).await;
        Ok(())
    }

    async fn finish(self: Box<Self>) -> Result<(), StorageError> {
        Ok(())
    }

    async fn abort(self: Box<Self>) {}
}
