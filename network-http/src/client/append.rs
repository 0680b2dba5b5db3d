//! One group's append stream to one peer. Messages are pipelined, and their replies arrive in the same order.

use std::collections::VecDeque;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use openraft_adapters::{NetworkError, transfer_time};
use openraft_engine::StoreId;
use tokio::time::{Instant, Sleep, sleep_until};

use super::append_connection::ConnectionShare;
use super::group_route::GroupRoute;
use crate::body::fair_queue::{Full, Message};
use crate::wire::frame::{Frame, Kind};
use crate::wire::{self, StreamKind, WireError};

/// A stream of appends. With the first message, it joins the connection that its group uses.
///
/// Messages wait in memory until the connection takes them. The sender's window limits how many there are.
///
/// The peer must answer each message within the stream's timeout, plus the time that the slowest supported
/// link needs for it and for other groups' messages on the same connection. That includes the time to
/// connect. The clock starts when the message is sent, or at the previous reply if that came later. A late
/// reply breaks the stream, and also closes the connection if no other group got a reply either.
pub(crate) struct AppendSender {
    pub(crate) peer: GroupRoute,
    within: Duration,
    state: StreamState,
    /// Messages without an answer, oldest first.
    waiting: VecDeque<Waiting>,
    last_reply: Option<Instant>,
    timer: Option<Pin<Box<Sleep>>>,
}

struct Waiting {
    id: u64,
    bytes: u64,
    sent: Instant,
    time_limit: Duration,
}

enum StreamState {
    Unused,
    Running(ConnectionShare),
    Broken(NetworkError),
}

impl AppendSender {
    pub(crate) fn new(peer: GroupRoute, within: Duration) -> Self {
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

    /// Ready when the reply to the oldest message is overdue. To save work, replies do not reset the timer.
    /// It is only set again if it fires while the oldest message still has time.
    fn poll_deadline(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let Some(oldest) = self.waiting.front() else { return Poll::Pending };
        let deadline =
            self.last_reply.map_or(oldest.sent, |reply| reply.max(oldest.sent)) + oldest.time_limit;
        loop {
            let timer = self.timer.get_or_insert_with(|| Box::pin(sleep_until(deadline)));
            ready!(timer.as_mut().poll(context));
            self.timer = None;
            if Instant::now() >= deadline {
                return Poll::Ready(());
            }
        }
    }

    /// Breaks the stream, because the reply to the oldest message is overdue.
    fn too_late(&mut self) -> NetworkError {
        let error = self.peer.timed_out(self.within);
        if let StreamState::Running(share) = &self.state
            && let Some(oldest) = self.waiting.front()
            && !share.has_answered_since(oldest.sent)
        {
            self.peer.route.broke(StreamKind::Append, &error);
            share.end_connection(&error);
        }
        self.fail(error)
    }

    /// The id for the next message. The first call joins the connection.
    pub(crate) fn next_id(&mut self) -> Result<u64, NetworkError> {
        if let StreamState::Unused = self.state {
            match self.peer.route.appends(self.peer.group).and_then(|connection| connection.join()) {
                Ok(share) => self.state = StreamState::Running(share),
                Err(error) => return Err(self.fail(error)),
            }
        }
        Ok(self.share()?.next_id())
    }

    fn share(&self) -> Result<&ConnectionShare, NetworkError> {
        match &self.state {
            StreamState::Running(share) => Ok(share),
            StreamState::Broken(error) => Err(error.clone()),
            StreamState::Unused => {
                unreachable!("a stream joins a connection before its first message has an id")
            }
        }
    }

    /// Sends the message `id`, whose entries weigh `bytes`.
    pub(crate) fn send(&mut self, id: u64, bytes: u64, message: Message) -> Result<(), NetworkError> {
        let queued = self.share()?.send(id, bytes, message);
        match queued {
            Ok(others) => {
                let time_limit = self.within + transfer_time(others + bytes);
                self.waiting.push_back(Waiting { id, bytes, sent: Instant::now(), time_limit });
                Ok(())
            }
            Err(Full) => {
                Err(self.fail_because("its send queue is full of other groups' messages".to_owned()))
            }
        }
    }

    /// Breaks the stream, because a message of `size` bytes is over the `limit`.
    pub(crate) fn too_large(&mut self, size: usize, limit: u32) -> NetworkError {
        let reason = format!("a message of {size} bytes exceeds the limit of {limit} (max_append_bytes)");
        tracing::error!(
            target = self.peer.route.name,
            reason,
            group = self.peer.group,
            "cannot send entries"
        );
        self.fail_because(reason)
    }

    /// The answer to the oldest message, and the store that the peer stated in the handshake. The caller
    /// decodes it, and then calls [`answered`](Self::answered) or [`malformed`](Self::malformed).
    pub(crate) fn poll_answer(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<(StoreId, Frame), NetworkError>> {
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
            Some(Ok((store, frame))) => self.check(&frame).map(|()| (store, frame)),
            Some(Err(error)) => Err(self.fail(error)),
            None => Err(self.fail_because("the connection was closed".to_owned())),
        })
    }

    /// Checks that `frame` is the reply to the oldest message.
    fn check(&mut self, frame: &Frame) -> Result<(), NetworkError> {
        let oldest = self.waiting.front().map(|waiting| waiting.id);
        if oldest != Some(frame.request_id) {
            return Err(self.malformed(format!(
                "it answered append {}, but the oldest outstanding append is {oldest:?}",
                frame.request_id
            )));
        }
        if frame.group != self.peer.group {
            return Err(self.malformed(format!("it answered for group {}", frame.group)));
        }
        match frame.kind {
            Kind::AppendReply => Ok(()),
            Kind::Error => {
                let error: WireError = wire::from_frame(frame).map_err(|e| self.malformed(e.to_string()))?;
                let error = error.into_network_error(&self.peer.route.name, &self.peer.route.counters);
                if let NetworkError::Refused { .. } = &error {
                    self.peer.acceptance.rejected(&error);
                }
                Err(self.fail(error))
            }
            other => Err(self.malformed(format!("unexpected {other:?} frame in response to an append"))),
        }
    }

    /// Records that the oldest message was answered.
    pub(crate) fn answered(&mut self) {
        let now = Instant::now();
        if let Some(Waiting { bytes, sent, .. }) = self.waiting.pop_front() {
            let since = self.last_reply.map_or(sent, |reply| reply.max(sent));
            self.peer.route.answered(bytes, now - since);
            self.peer.route.counters.of_kind(StreamKind::Append).answered(now - sent);
        }
        self.last_reply = Some(now);
    }

    /// Breaks the stream, because the peer violated the protocol.
    pub(crate) fn malformed(&mut self, reason: String) -> NetworkError {
        tracing::warn!(
            target = self.peer.route.name,
            group = self.peer.group,
            reason,
            "closing the append stream"
        );
        self.fail_because(reason)
    }
}
