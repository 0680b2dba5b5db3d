//! The stream of appends of one group to one peer: messages are sent without waiting for the answers, which come in the
//! same order.

use std::collections::VecDeque;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use async_trait::async_trait;
use openraft_adapters::{
    AppendEntriesRequest, AppendStream, NetworkError, RaftTypeConfig, ReplicaOf, transfer_time,
};
use openraft_engine::{AppendReply, AppendResult};
use tokio::time::{Instant, Sleep, sleep_until};

use super::append_connection::ConnectionShare;
use super::peer::Peer;
use crate::body::fair_queue::Full;
use crate::wire::frame::{Frame, Kind};
use crate::wire::{self, StreamKind, WireError, handshake};

/// A stream of appends. With the first message, it joins the connection that its group uses.
///
/// Messages wait in memory until the connection takes them. The sender's window limits how many there are.
///
/// The peer must answer each message in time: within the stream's deadline, plus the time that the message, and those of
/// other groups on the same connection, take on the slowest line. The time to connect is included. It counts from the
/// sending of the message, or from the last answer if that came later. If an answer is late, the stream breaks. If no
/// other group got an answer either, the connection ends.
pub(crate) struct HttpAppendStream<C: RaftTypeConfig> {
    peer: Peer<C>,
    within: Duration,
    state: StreamState<C>,
    /// Messages without an answer, oldest first.
    waiting: VecDeque<Waiting>,
    last_reply: Option<Instant>,
    timer: Option<Pin<Box<Sleep>>>,
}

struct Waiting {
    id: u64,
    bytes: u64,
    sent: Instant,
    may_take: Duration,
}

enum StreamState<C: RaftTypeConfig> {
    Unused,
    Running(ConnectionShare<C>),
    Broken(NetworkError),
}

impl<C: RaftTypeConfig> HttpAppendStream<C> {
    pub(crate) fn new(peer: Peer<C>, within: Duration) -> Self {
        Self {
            peer,
            within,
            state: StreamState::Unused,
            waiting: VecDeque::new(),
            last_reply: None,
            timer: None,
        }
    }

    /// Breaks the stream. Its messages that were not sent yet are dropped.
    fn fail(&mut self, error: NetworkError) -> NetworkError {
        self.state = StreamState::Broken(error.clone());
        self.waiting.clear();
        error
    }

    fn fail_because(&mut self, reason: String) -> NetworkError {
        let error = NetworkError::unreachable_because(&self.peer.route.name, reason);
        self.fail(error)
    }

    /// Ready when the answer to the oldest message is late. To save work, an answer does not change the timer. The
    /// timer is set again only when it has ended and the oldest message still has time.
    fn poll_deadline(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let Some(oldest) = self.waiting.front() else { return Poll::Pending };
        let deadline = self.last_reply.map_or(oldest.sent, |reply| reply.max(oldest.sent)) + oldest.may_take;
        loop {
            let timer = self.timer.get_or_insert_with(|| Box::pin(sleep_until(deadline)));
            ready!(timer.as_mut().poll(context));
            self.timer = None;
            if Instant::now() >= deadline {
                return Poll::Ready(());
            }
        }
    }

    /// The answer to the oldest message did not come in time.
    fn too_late(&mut self) -> NetworkError {
        let error = self.peer.timed_out(self.within);
        if let (StreamState::Running(share), Some(oldest)) = (&self.state, self.waiting.front())
            && !share.has_answered_since(oldest.sent)
        {
            self.peer.route.broke(StreamKind::Append, &error);
            share.end_connection(&error);
        }
        self.fail(error)
    }

    /// Takes the next answer from the peer that shook hands as `from`.
    fn take(&mut self, from: ReplicaOf<C>, frame: &Frame) -> Result<AppendReply<C::NodeId>, NetworkError> {
        let oldest = self.waiting.front().map(|waiting| waiting.id);
        if oldest != Some(frame.request_id) {
            return Err(self.malformed(format!(
                "it answered append {}, but the oldest one without an answer is {oldest:?}",
                frame.request_id
            )));
        }
        if frame.group != self.peer.group {
            return Err(self.malformed(format!("it answered for the group {}", frame.group)));
        }
        let reply: AppendReply<C::NodeId> = match frame.kind {
            Kind::AppendReply => wire::from_frame(frame).map_err(|e| self.malformed(e.to_string()))?,
            Kind::Error => {
                let error: WireError = wire::from_frame(frame).map_err(|e| self.malformed(e.to_string()))?;
                let error = error.into_network_error(&self.peer.route.name, &self.peer.route.counters);
                if let NetworkError::Refused { .. } = &error {
                    self.peer.acceptance.rejected(&error);
                }
                return Err(self.fail(error));
            }
            other => return Err(self.malformed(format!("an append was answered by a {other:?}"))),
        };
        if !handshake::may_speak(from, self.peer.group, reply.from) {
            return Err(self.malformed(format!("{} answered on the connection of {from}", reply.from)));
        }
        match &reply.result {
            AppendResult::Matched(Some(log_id)) => self.peer.acceptance.taken(log_id.index),
            AppendResult::Refused => self.peer.refuses_its_leader(),
            _ => {}
        }
        let now = Instant::now();
        if let Some(Waiting { bytes, sent, .. }) = self.waiting.pop_front() {
            let since = self.last_reply.map_or(sent, |reply| reply.max(sent));
            self.peer.route.answered(bytes, now - since);
            self.peer.route.counters.of_kind(StreamKind::Append).answered(now - sent);
        }
        self.last_reply = Some(now);
        Ok(reply)
    }

    /// The peer has sent something that it must not send.
    fn malformed(&mut self, reason: String) -> NetworkError {
        tracing::warn!(
            target = self.peer.route.name,
            group = self.peer.group,
            reason,
            "the append stream ends"
        );
        self.fail_because(reason)
    }
}

#[async_trait]
impl<C: RaftTypeConfig> AppendStream<C> for HttpAppendStream<C> {
    fn send(&mut self, request: AppendEntriesRequest<C>) -> Result<(), NetworkError> {
        if let StreamState::Unused = self.state {
            match self.peer.route.appends(self.peer.group).and_then(|connection| connection.join()) {
                Ok(share) => self.state = StreamState::Running(share),
                Err(error) => return Err(self.fail(error)),
            }
        }
        let share = match &self.state {
            StreamState::Running(share) => share,
            StreamState::Broken(error) => return Err(error.clone()),
            StreamState::Unused => unreachable!("the stream has just joined a connection"),
        };
        let id = share.next_id();
        let limit = self.peer.route.options().max_append_bytes;
        let message = match wire::append_to_frame(self.peer.group, id, &request, limit) {
            Ok(message) => message,
            Err(size) => {
                let reason =
                    format!("a message of {size} bytes is over the limit of {limit} (max_append_bytes)");
                tracing::error!(target = self.peer.route.name, reason, "entries cannot be sent");
                return Err(self.fail_because(reason));
            }
        };
        let bytes = request.entries.weight();
        match share.send(id, bytes, message) {
            Ok(others) => {
                let may_take = self.within + transfer_time(others + bytes);
                self.waiting.push_back(Waiting { id, bytes, sent: Instant::now(), may_take });
                Ok(())
            }
            Err(Full) => {
                Err(self.fail_because("the messages of other groups fill the queue to it".to_owned()))
            }
        }
    }

    fn poll_recv(&mut self, context: &mut Context<'_>) -> Poll<Result<AppendReply<C::NodeId>, NetworkError>> {
        let arrival = match &mut self.state {
            StreamState::Broken(error) => return Poll::Ready(Err(error.clone())),
            StreamState::Unused => return Poll::Pending,
            StreamState::Running(share) => share.answers.poll_recv(context),
        };
        let Poll::Ready(arrival) = arrival else {
            ready!(self.poll_deadline(context));
            return Poll::Ready(Err(self.too_late()));
        };
        Poll::Ready(match arrival {
            Some(Ok((from, frame))) => self.take(from, &frame),
            Some(Err(error)) => Err(self.fail(error)),
            None => Err(self.fail_because("the connection was closed".to_owned())),
        })
    }
}
