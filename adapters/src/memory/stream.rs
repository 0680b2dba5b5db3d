//! Streams of appends: a fast one for connections without faults, and one whose messages can be lost or
//! delayed.

use std::collections::VecDeque;
use std::future::pending;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use async_trait::async_trait;
use futures::FutureExt;
use futures::future::BoxFuture;
use futures::stream::{FuturesOrdered, StreamExt};
use openraft_engine::{AppendReply, Timestamp};
use tokio::sync::mpsc;

use super::faults::{Fate, MessageKind};
use super::link::{Direction, MemNetwork};
use super::router::{Route, gone};
use crate::{
    Alarm, AppendEntriesRequest, AppendStream, Env, NetworkError, RaftServer, RaftTypeConfig, ServerError,
};

type ReplyOf<C> = AppendReply<<C as RaftTypeConfig>::NodeId>;

/// The timeout of the oldest unanswered message. All messages of a stream have the same timeout, so one timer is
/// enough. It is only set again after it has fired for a message that was already answered.
#[derive(Default)]
struct OldestDeadline(Alarm);

impl OldestDeadline {
    /// Ready when `deadline` has passed.
    fn poll(&mut self, env: &Env, deadline: Timestamp, cx: &mut Context<'_>) -> Poll<()> {
        loop {
            self.0.arm(env, deadline);
            ready!(self.0.poll(cx, None));
            if env.now() >= deadline {
                return Poll::Ready(());
            }
        }
    }
}

/// A message that has no reply yet.
struct InFlight<C: RaftTypeConfig> {
    deadline: Timestamp,
    /// `None` if the message or its reply is lost.
    reply: Option<BoxFuture<'static, Result<ReplyOf<C>, ServerError>>>,
}

/// A stream without faults. It checks the topology only after a change.
pub(super) struct OpenStream<C: RaftTypeConfig> {
    link: MemNetwork<C>,
    within: Duration,
    version: u64,
    /// The receiver. `None` once the connection has been cut, which loses all later messages.
    server: Option<Arc<dyn RaftServer<C>>>,
    /// Whether the connection back to the sender has been cut, which loses all replies.
    replies_lost: bool,
    in_flight: VecDeque<InFlight<C>>,
    oldest: OldestDeadline,
    broken: Option<NetworkError>,
}

impl<C: RaftTypeConfig> OpenStream<C> {
    pub(super) fn new(
        link: MemNetwork<C>,
        within: Duration,
        version: u64,
        server: Option<Arc<dyn RaftServer<C>>>,
    ) -> Self {
        let replies_lost = link.shared.is_cut(link.to, link.from);
        let oldest = OldestDeadline::default();
        let in_flight = VecDeque::new();
        let mut stream =
            Self { link, within, version, server, replies_lost, in_flight, oldest, broken: None };
        if stream.server.is_none() {
            stream.follow_topology();
        }
        stream
    }

    fn follow_topology(&mut self) {
        let MemNetwork { from, to, .. } = self.link;
        self.version = self.link.shared.version();
        match (self.link.shared.route(from, to, self.link.group), &self.server) {
            (Route::Gone, _) => self.broken = Some(gone(to)),
            (Route::Faulty, _) => {
                self.broken = Some(NetworkError::unreachable_because(to, "faults were set meanwhile"));
            }
            (Route::Open(now), Some(before)) if !Arc::ptr_eq(&now, before) => {
                self.broken = Some(NetworkError::unreachable_because(to, "the node was started again"));
            }
            (Route::Cut, _) => self.server = None,
            (Route::Open(_), _) => {}
        }
        if self.link.shared.is_cut(to, from) {
            // Replies that have not arrived yet are lost, and so are all later ones.
            self.replies_lost = true;
            for message in &mut self.in_flight {
                message.reply = None;
            }
        }
    }

    fn check(&mut self) -> Result<(), NetworkError> {
        if self.version != self.link.shared.version() {
            self.follow_topology();
        }
        self.broken.clone().map_or(Ok(()), Err)
    }

    fn poll_reply(&mut self, cx: &mut Context<'_>) -> Poll<Result<ReplyOf<C>, NetworkError>> {
        let Some(message) = self.in_flight.front_mut() else { return Poll::Pending };
        let answer = match &mut message.reply {
            Some(reply) => reply.poll_unpin(cx),
            None => Poll::Pending,
        };
        if let Poll::Ready(answer) = answer {
            self.in_flight.pop_front();
            return Poll::Ready(answer.map_err(|error| self.link.refusal(error)));
        }
        let deadline = message.deadline;
        self.oldest.poll(&self.link.env, deadline, cx).map(|()| Err(self.link.timeout(self.within)))
    }
}

#[async_trait]
impl<C: RaftTypeConfig> AppendStream<C> for OpenStream<C> {
    fn send(&mut self, request: AppendEntriesRequest<C>) -> Result<(), NetworkError> {
        self.check()?;
        let mut reply = self.server.as_ref().map(|server| server.append_entries(request));
        if self.replies_lost {
            // The server has received the request, but its reply never arrives.
            reply = None;
        }
        self.in_flight.push_back(InFlight { deadline: self.link.env.now() + self.within, reply });
        Ok(())
    }

    fn poll_recv(&mut self, cx: &mut Context<'_>) -> Poll<Result<ReplyOf<C>, NetworkError>> {
        let result = match self.check() {
            Err(error) => Err(error),
            Ok(()) => ready!(self.poll_reply(cx)),
        };
        if let Err(error) = &result {
            self.broken = Some(error.clone());
        }
        Poll::Ready(result)
    }
}

/// A stream with faults for requests and replies. Messages still arrive in order.
pub(super) struct FaultyStream<C: RaftTypeConfig> {
    link: MemNetwork<C>,
    within: Duration,
    version: u64,
    requests: mpsc::UnboundedSender<(Timestamp, AppendEntriesRequest<C>)>,
    /// Whether a message was lost. All later ones are then lost too.
    lost: bool,
    /// The replies that will come, in order, from the task that delivers the requests.
    delivered: mpsc::UnboundedReceiver<BoxFuture<'static, Result<ReplyOf<C>, NetworkError>>>,
    replies: FuturesOrdered<BoxFuture<'static, Result<ReplyOf<C>, NetworkError>>>,
    deadlines: VecDeque<Timestamp>,
    oldest: OldestDeadline,
    broken: Option<NetworkError>,
}

impl<C: RaftTypeConfig> FaultyStream<C> {
    pub(super) fn new(link: MemNetwork<C>, within: Duration, version: u64) -> Self {
        let (requests, queue) = mpsc::unbounded_channel();
        let (deliveries, delivered) = mpsc::unbounded_channel();
        link.env.spawn("mem-stream", deliver_in_order(link.clone(), queue, deliveries));
        Self {
            link,
            within,
            version,
            requests,
            lost: false,
            delivered,
            replies: FuturesOrdered::new(),
            deadlines: VecDeque::new(),
            oldest: OldestDeadline::default(),
            broken: None,
        }
    }

    fn check(&mut self) -> Result<(), NetworkError> {
        let version = self.link.shared.version();
        if self.version != version {
            self.version = version;
            match self.link.shared.route(self.link.from, self.link.to, self.link.group) {
                // `fate` takes cuts into account for each message.
                Route::Faulty => {}
                Route::Gone => self.broken = Some(gone(self.link.to)),
                Route::Cut | Route::Open(_) => {
                    let reason = "faults were cleared meanwhile";
                    self.broken = Some(NetworkError::unreachable_because(self.link.to, reason));
                }
            }
        }
        self.broken.clone().map_or(Ok(()), Err)
    }

    fn poll_reply(&mut self, cx: &mut Context<'_>) -> Poll<Result<ReplyOf<C>, NetworkError>> {
        while let Poll::Ready(Some(reply)) = self.delivered.poll_recv(cx) {
            self.replies.push_back(reply);
        }
        if let Poll::Ready(Some(reply)) = self.replies.poll_next_unpin(cx) {
            self.deadlines.pop_front();
            return Poll::Ready(reply);
        }
        let Some(deadline) = self.deadlines.front() else { return Poll::Pending };
        self.oldest.poll(&self.link.env, *deadline, cx).map(|()| Err(self.link.timeout(self.within)))
    }
}

/// Delivers the requests of one stream, each when it is due, and in order. Continues after the stream was
/// dropped until all requests are delivered: a message may arrive after the sender has given up.
async fn deliver_in_order<C: RaftTypeConfig>(
    link: MemNetwork<C>,
    mut queue: mpsc::UnboundedReceiver<(Timestamp, AppendEntriesRequest<C>)>,
    deliveries: mpsc::UnboundedSender<BoxFuture<'static, Result<ReplyOf<C>, NetworkError>>>,
) {
    let connected_to = link.shared.server(link.to, link.group);
    while let Some((due, request)) = queue.recv().await {
        if link.env.now() < due {
            link.env.sleep_until(due).await;
        }
        if link.shared.is_cut(link.from, link.to) {
            // This message and all later ones are lost. The sender only notices when it times out.
            while queue.recv().await.is_some() {}
            return;
        }
        let server = match (link.shared.server(link.to, link.group), &connected_to) {
            (Some(now), Some(then)) if Arc::ptr_eq(&now, then) => now,
            _ => {
                let broken = gone(link.to);
                let _ = deliveries.send(Box::pin(async { Err(broken) }));
                return;
            }
        };
        let answer = server.append_entries(request);
        let link = link.clone();
        let reply = async move {
            let answer = answer.await.map_err(|error| link.refusal(error))?;
            match link.fate(MessageKind::Append, Direction::Reply) {
                Fate::Deliver => {}
                Fate::Delay(delay) => link.env.sleep(delay).await,
                Fate::Drop => pending().await,
            }
            Ok(answer)
        };
        // Sending fails only if the stream was dropped.
        let _ = deliveries.send(Box::pin(reply));
    }
}

#[async_trait]
impl<C: RaftTypeConfig> AppendStream<C> for FaultyStream<C> {
    fn send(&mut self, request: AppendEntriesRequest<C>) -> Result<(), NetworkError> {
        self.check()?;
        let now = self.link.env.now();
        self.deadlines.push_back(now + self.within);
        let delay = match self.link.fate(MessageKind::Append, Direction::Request) {
            Fate::Deliver => Duration::ZERO,
            Fate::Delay(delay) => delay,
            Fate::Drop => {
                self.lost = true;
                return Ok(());
            }
        };
        if !self.lost {
            // Sending fails only if the task has ended. It has then reported an error to this stream.
            let _ = self.requests.send((now + delay, request));
        }
        Ok(())
    }

    fn poll_recv(&mut self, cx: &mut Context<'_>) -> Poll<Result<ReplyOf<C>, NetworkError>> {
        let result = match self.check() {
            Err(error) => Err(error),
            Ok(()) => ready!(self.poll_reply(cx)),
        };
        if let Err(error) = &result {
            self.broken = Some(error.clone());
        }
        Poll::Ready(result)
    }
}
