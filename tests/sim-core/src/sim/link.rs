//! What one node sends to another: calls, streams of appends, and snapshots. A message that was sent arrives
//! even if its sender has stopped since.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use async_trait::async_trait;
use futures::FutureExt;
use futures::future::BoxFuture;
use openraft_adapters::simulation::{sleep, sleep_until, start, virtual_now};
use openraft_adapters::{
    AppendEntriesRequest, AppendStream, Env, LogPart, NetworkError, RaftNetwork, RaftServer, RaftTypeConfig,
    ReadLogRequest, ReadSnapshotRequest, ServerError, SnapshotHeaderOf, SnapshotPart, SnapshotReplyOf,
    SnapshotSource, transfer_time,
};
use openraft_engine::{
    AppendReply, BasicNode, ClusterVersion, HeartbeatReply, HeartbeatRequest, ReadIndexReply,
    ReadIndexRequest, Replica, TimeoutNowReply, TimeoutNowRequest, VoteReply, VoteRequest,
};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use super::coverage::Reached;
use super::network::Network;
use super::trace::Message;

/// After this many breaks, the sender of a snapshot gives up.
const MAX_RECONNECTS: u32 = 10;

type AppendAnswer = Result<AppendReply<u64>, NetworkError>;

/// A call that may arrive more than once.
type Call<C, T> =
    Arc<dyn Fn(Arc<dyn RaftServer<C>>) -> BoxFuture<'static, Result<T, ServerError>> + Send + Sync>;

/// The link from one node to another, for one group.
pub(super) struct Link<C: RaftTypeConfig> {
    network: Network<C>,
    from: u64,
    to: u64,
    group: u64,
    env: Env,
}

impl<C: RaftTypeConfig> Clone for Link<C> {
    fn clone(&self) -> Self {
        let (network, env) = (self.network.clone(), self.env.clone());
        Self { network, from: self.from, to: self.to, group: self.group, env }
    }
}

impl<C: RaftTypeConfig<NodeId = u64, Node = BasicNode>> Link<C> {
    pub(super) fn new(network: Network<C>, (from, to): (u64, u64), group: u64, env: Env) -> Self {
        Self { network, from, to, group, env }
    }

    fn unreachable(&self, why: impl ToString) -> NetworkError {
        NetworkError::unreachable_because(self.to, why)
    }

    fn refused(&self, error: &ServerError) -> NetworkError {
        NetworkError::unreachable(self.to, error)
    }

    /// The result of `exchange`, or an error if that takes too long.
    async fn timeout<T>(
        &self,
        within: Duration,
        exchange: impl Future<Output = Result<T, NetworkError>>,
    ) -> Result<T, NetworkError> {
        let timeout = NetworkError::Timeout { target: self.to.to_string(), after: within };
        self.env.timeout(within, exchange).await.unwrap_or(Err(timeout))
    }

    /// Like [`call`](Self::call), for requests with large answers. They arrive at most once, and no invariant
    /// checks them.
    async fn ask<T>(
        &self,
        within: Duration,
        call: impl FnOnce(&dyn RaftServer<C>) -> BoxFuture<'static, Result<T, ServerError>>,
    ) -> Result<T, NetworkError> {
        let (network, from, to) = (&self.network, self.from, self.to);
        let exchange = async {
            sleep(network.delay(from, to)).await;
            let server = network.server(to, self.group).ok_or_else(|| self.unreachable("it is down"))?;
            if !network.passes(from, to) {
                std::future::pending::<()>().await;
            }
            let answer = call(&*server).await.map_err(|error| self.refused(&error));
            sleep(network.delay(to, from)).await;
            if !network.passes(to, from) {
                std::future::pending::<()>().await;
            }
            answer
        };
        self.timeout(within, exchange).await
    }

    /// Sends a call and waits for its answer. If the call or the answer is lost, the caller waits until the
    /// timeout.
    async fn call<T>(&self, message: Message, within: Duration, call: Call<C, T>) -> Result<T, NetworkError>
    where
        T: Into<Message> + Copy + Send + 'static,
    {
        let (answered, answer) = oneshot::channel();
        if self.network.arrives_twice() {
            start(self.network.observer(), self.clone().carry(message, call.clone(), None));
        }
        start(self.network.observer(), self.clone().carry(message, call, Some(answered)));
        let exchange = async {
            match answer.await {
                Ok(answer) => answer,
                Err(_) => std::future::pending().await,
            }
        };
        self.timeout(within, exchange).await
    }

    /// Delivers a call, and sends the answer back.
    async fn carry<T: Into<Message> + Copy>(
        self,
        message: Message,
        call: Call<C, T>,
        answered: Option<oneshot::Sender<Result<T, NetworkError>>>,
    ) {
        let (network, from, to) = (&self.network, self.from, self.to);
        sleep(network.delay(from, to)).await;
        if answered.is_none() {
            sleep(network.delay(from, to)).await;
        }
        if !network.passes(from, to) {
            return;
        }
        let answer = match network.server(to, self.group) {
            None => Err(self.unreachable("it is down")),
            Some(server) => {
                network.delivered(from, to, message);
                call(server).await.map_err(|error| self.refused(&error))
            }
        };
        if let Ok(answer) = &answer {
            self.answers(message, (*answer).into());
        }
        let Some(answered) = answered else { return };
        sleep(network.delay(to, from)).await;
        if !network.passes(to, from) {
            return;
        }
        if let Ok(answer) = &answer {
            network.delivered(to, from, *answer);
        }
        // The caller may have given up.
        let _ = answered.send(answer);
    }

    /// Checks `answer` as soon as the node gives it, in a task of its own. The sender's task may be paused,
    /// and the node's disk may have changed by the time it goes on.
    fn checked(
        &self,
        asked: Message,
        answer: BoxFuture<'static, Result<AppendReply<u64>, ServerError>>,
    ) -> impl Future<Output = Result<AppendReply<u64>, ServerError>> + use<C> {
        let (link, (answered, checked)) = (self.clone(), oneshot::channel());
        start(self.network.observer(), async move {
            let answer = answer.await;
            if let Ok(answer) = &answer {
                link.answers(asked, (*answer).into());
            }
            // The sender may have given up.
            let _ = answered.send(answer);
        });
        checked.map(|answer| answer.expect("the task runs until it has the answer"))
    }

    /// Checks the answer of a node: what it confirms must be durable.
    fn answers(&self, asked: Message, answer: Message) {
        self.network.observer().invariants(|invariants| match (asked, answer) {
            (Message::Vote(asked), Message::VoteReply(reply)) => invariants.votes(&asked, &reply),
            (Message::Heartbeat(asked), Message::HeartbeatReply(reply)) => {
                invariants.answers_heartbeat(asked.to, &reply);
            }
            (Message::Append { header, .. }, Message::AppendReply(reply)) => {
                invariants.answers_append(header.to, &reply);
            }
            _ => {}
        });
    }

    /// Waits until the transfer of a snapshot to `server` can continue after a break, with the same content
    /// and the same sink. This fails if the receiver has restarted meanwhile, or after [`MAX_RECONNECTS`]
    /// attempts.
    async fn resume(&self, server: &Arc<dyn RaftServer<C>>) -> Result<(), NetworkError> {
        let (network, from, to) = (&self.network, self.from, self.to);
        for _ in 0..MAX_RECONNECTS {
            let Some(pause) = network.pause_of_snapshot() else { break };
            sleep(pause).await;
            if !network.server(to, self.group).is_some_and(|now| Arc::ptr_eq(&now, server)) {
                return Err(self.unreachable("it has stopped, and lost what it had of the snapshot"));
            }
            if network.passes(from, to) {
                return Ok(());
            }
        }
        Err(self.unreachable("the snapshot's stream broke"))
    }

    fn leads(&self, vote: openraft_engine::Vote<u64>) {
        self.network.observer().invariants(|invariants| invariants.leads(vote));
    }

    fn offers(&self, request: &AppendEntriesRequest<C>) {
        let target = Replica { node_id: self.to, store_id: request.header.to };
        self.leads(request.header.vote);
        self.network.observer().invariants(|invariants| invariants.offered(target, request.entries.weight()));
    }
}

fn append_message<C>(request: &AppendEntriesRequest<C>) -> Message
where
    C: RaftTypeConfig<NodeId = u64, Node = BasicNode>,
{
    let (last, entries) = (request.entries.last_log_id(), request.entries.len());
    Message::Append { header: request.header, last, entries }
}

#[async_trait]
impl<C: RaftTypeConfig<NodeId = u64, Node = BasicNode>> RaftNetwork<C> for Link<C> {
    /// All nodes run the same program.
    fn known_version(&self) -> Option<ClusterVersion> {
        Some(ClusterVersion::NEWEST)
    }

    async fn vote(
        &self,
        request: VoteRequest<u64>,
        within: Duration,
    ) -> Result<VoteReply<u64>, NetworkError> {
        self.network.observer().invariants(|invariants| invariants.asks_for_vote(&request));
        self.call(request.into(), within, Arc::new(move |server| server.vote(request))).await
    }

    async fn heartbeat(
        &self,
        request: HeartbeatRequest<u64>,
        within: Duration,
    ) -> Result<HeartbeatReply<u64>, NetworkError> {
        self.leads(request.vote);
        self.call(request.into(), within, Arc::new(move |server| server.heartbeat(request))).await
    }

    async fn timeout_now(
        &self,
        request: TimeoutNowRequest<u64>,
        within: Duration,
    ) -> Result<TimeoutNowReply<u64>, NetworkError> {
        self.call(request.into(), within, Arc::new(move |server| server.timeout_now(request))).await
    }

    async fn read_index(
        &self,
        request: ReadIndexRequest<u64>,
        within: Duration,
    ) -> Result<ReadIndexReply<u64>, NetworkError> {
        self.call(request.into(), within, Arc::new(move |server| server.read_index(request))).await
    }

    async fn read_log(
        &self,
        request: ReadLogRequest<u64>,
        within: Duration,
    ) -> Result<LogPart<C>, NetworkError> {
        let answer = self.ask(within, move |server| server.read_log(request)).await;
        if matches!(answer, Ok(LogPart::Purged)) {
            self.network.observer().count(Reached::RotPurged);
        }
        answer
    }

    async fn read_snapshot(
        &self,
        request: ReadSnapshotRequest<u64>,
        within: Duration,
    ) -> Result<Option<SnapshotPart<C>>, NetworkError> {
        self.ask(within, move |server| server.read_snapshot(request)).await
    }

    async fn append(&self, request: AppendEntriesRequest<C>, within: Duration) -> AppendAnswer {
        self.offers(&request);
        let message = append_message(&request);
        self.call(message, within, Arc::new(move |server| server.append_entries(request.clone()))).await
    }

    fn append_stream(self: Arc<Self>, within: Duration) -> Box<dyn AppendStream<C>> {
        let (requests, queue) = mpsc::unbounded_channel();
        let (answers_tx, answers) = mpsc::unbounded_channel();
        let link = (*self).clone();
        start(self.network.observer(), pump(link.clone(), queue, answers_tx));
        let may_take = VecDeque::new();
        Box::new(Stream { link, within, requests, answers, arrives: virtual_now(), may_take, current: None })
    }

    async fn snapshot(
        &self,
        header: SnapshotHeaderOf<C>,
        source: Box<dyn SnapshotSource>,
        within: Duration,
    ) -> Result<SnapshotReplyOf<C>, NetworkError> {
        let refused = |error: ServerError| self.refused(&error);
        let broken = |error: openraft_adapters::StorageError| NetworkError::unreachable(self.to, &error);
        let (network, from, to) = (&self.network, self.from, self.to);
        self.leads(header.vote);
        sleep(network.delay(from, to)).await;
        let server = network.server(to, self.group).ok_or_else(|| self.unreachable("it is down"))?;
        // A node that crashes meanwhile never answers.
        let begun = server.begin_snapshot(header.clone()).map(|begun| begun.map_err(refused));
        let mut sink = self.timeout(within, begun).await?;
        let mut offset = 0;
        let chunk = 1 + source.len() as usize / 4;
        while offset < source.len() {
            sleep(network.delay(from, to) / 2).await;
            if !network.passes(from, to) {
                network.observer().count(Reached::SnapshotBroken);
                self.resume(&server).await?;
                network.observer().count(Reached::SnapshotResumed);
            }
            let bytes = source.read_at(offset, chunk).await.map_err(broken)?;
            sleep(network.transfer(bytes.len() as u64)).await;
            network.delivered(from, to, Message::SnapshotChunk { offset, bytes: bytes.len() });
            offset += bytes.len() as u64;
            let written = sink.write_at(offset - bytes.len() as u64, bytes);
            self.timeout(within, written.map(|written| written.map_err(broken))).await?;
        }
        sleep(network.delay(from, to)).await;
        if !network.passes(from, to) {
            return Err(self.unreachable("the snapshot's stream broke at its end"));
        }
        network.delivered(from, to, Message::Snapshot { vote: header.vote, last: header.meta.last_log_id });
        // The receiver has the whole snapshot now, and installs it even if the sender stops.
        let (answered, answer) = oneshot::channel();
        let link = self.clone();
        start(network.observer(), async move {
            let Ok(reply) = server.finish_snapshot(header, sink).await else { return };
            sleep(link.network.delay(link.to, link.from)).await;
            if link.network.passes(link.to, link.from) {
                link.network.delivered(link.to, link.from, reply);
                let _ = answered.send(reply);
            }
        });
        let broke = |_| self.unreachable("the snapshot's stream broke on the way back");
        self.timeout(within, answer.map(|reply| reply.map_err(broke))).await
    }
}

/// Delivers the messages of a stream in order, even if their sender has stopped. When the stream breaks, the
/// message that is under way is lost, with all later ones.
async fn pump<C: RaftTypeConfig<NodeId = u64, Node = BasicNode>>(
    link: Link<C>,
    mut queue: mpsc::UnboundedReceiver<(Instant, AppendEntriesRequest<C>)>,
    answers: mpsc::UnboundedSender<BoxFuture<'static, AppendAnswer>>,
) {
    let (from, to) = (link.from, link.to);
    while let Some((arrives, request)) = queue.recv().await {
        let network = link.network.clone();
        sleep_until(arrives).await;
        let Some(server) = network.server(to, link.group).filter(|_| network.passes(from, to)) else {
            if network.server(to, link.group).is_some() {
                network.observer().count(Reached::StreamBroken);
            }
            network.observer().note(format!("n{from} > n{to}  the append stream breaks"));
            return;
        };
        let message = append_message(&request);
        network.delivered(from, to, message);
        let (answer, link) = (link.checked(message, server.append_entries(request)), link.clone());
        let carried = async move {
            let answer = answer.await.map_err(|error| link.refused(&error))?;
            sleep(link.network.delay(to, from) / 2).await;
            if !link.network.passes(to, from) {
                return Err(link.unreachable("the stream broke on the way back"));
            }
            link.network.delivered(to, from, answer);
            Ok(answer)
        };
        // If the sender no longer waits for answers, the messages arrive anyway.
        if let Err(unwanted) = answers.send(carried.boxed()) {
            start(network.observer(), async move {
                let _ = unwanted.0.await;
            });
        }
    }
}

struct Stream<C: RaftTypeConfig> {
    link: Link<C>,
    within: Duration,
    requests: mpsc::UnboundedSender<(Instant, AppendEntriesRequest<C>)>,
    answers: mpsc::UnboundedReceiver<BoxFuture<'static, AppendAnswer>>,
    /// When the last message arrives. No message overtakes another one.
    arrives: Instant,
    /// For each message without an answer, how long its data may need.
    may_take: VecDeque<Duration>,
    /// The answer that `poll_recv` waits for. It is kept here, so that a dropped call loses no answer.
    current: Option<BoxFuture<'static, AppendAnswer>>,
}

#[async_trait]
impl<C: RaftTypeConfig<NodeId = u64, Node = BasicNode>> AppendStream<C> for Stream<C> {
    fn send(&mut self, request: AppendEntriesRequest<C>) -> Result<(), NetworkError> {
        self.link.offers(&request);
        let delay = self.link.network.delay(self.link.from, self.link.to) / 2;
        let bytes = request.entries.weight();
        self.arrives = self.arrives.max(virtual_now() + delay) + self.link.network.transfer(bytes);
        self.may_take.push_back(transfer_time(bytes));
        let sent = self.requests.send((self.arrives, request));
        sent.map_err(|_| self.link.unreachable("the stream is broken"))
    }

    fn poll_recv(&mut self, context: &mut Context<'_>) -> Poll<AppendAnswer> {
        if self.current.is_none() {
            let Some(next) = ready!(self.answers.poll_recv(context)) else {
                return Poll::Ready(Err(self.link.unreachable("the stream is broken")));
            };
            let within = self.within + self.may_take.pop_front().unwrap_or_default();
            let link = self.link.clone();
            self.current = Some(async move { link.timeout(within, next).await }.boxed());
        }
        let answer = ready!(self.current.as_mut().expect("just put there").poll_unpin(context));
        self.current = None;
        Poll::Ready(answer)
    }
}
