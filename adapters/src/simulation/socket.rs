//! `Socket`: one end of a connection on the simulated network.

use std::collections::VecDeque;
use std::fmt;
use std::io::{self, ErrorKind, IoSlice};
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bytes::{Buf, Bytes};
use futures::future::{Either, select};
use parking_lot::Mutex;
use rand::Rng;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::mpsc;
use tokio::task::AbortHandle;
use tokio::time::Instant;

use super::clock::{sleep, sleep_until, virtual_now};
use super::lines::{Lines, Route, RouteState};
use super::process::start;
use crate::system::net::SimulatedSocket;

/// How many bytes may be written and not yet read, in each direction.
const WINDOW_BYTES: usize = 256 << 10;

enum Packet {
    Data(Bytes),
    End,
    Reset,
}

/// What one machine's kernel knows about a connection.
#[derive(Default)]
struct End {
    arrived: VecDeque<Bytes>,
    /// The other side sends nothing more.
    has_ended: bool,
    broken: Option<ErrorKind>,
    /// The program has closed this end.
    is_closed: bool,
    resets_on_close: bool,
    /// Written here, and not yet read at the other end.
    unread_bytes: usize,
    reader: Option<Waker>,
    writer: Option<Waker>,
    watchdog: Option<AbortHandle>,
}

type SharedEnd = Arc<Mutex<End>>;

fn break_connection(end: &SharedEnd, cause: ErrorKind) {
    let mut end = end.lock();
    end.broken.get_or_insert(cause);
    [end.reader.take(), end.writer.take()].into_iter().flatten().for_each(Waker::wake);
}

pub(super) struct Socket {
    lines: Lines,
    route: Route,
    peer: SocketAddr,
    local: SharedEnd,
    remote: SharedEnd,
    /// Each packet with the time of its arrival. `None` after a shutdown.
    sent: Option<mpsc::UnboundedSender<(Instant, Packet)>>,
}

impl fmt::Debug for Socket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Socket(to {})", self.peer)
    }
}

impl Socket {
    /// The two ends of a new connection: the one that has dialled from `from`, and the one that accepts at `to`.
    pub(super) fn pair(lines: &Lines, route: Route, from: SocketAddr, to: SocketAddr) -> (Self, Self) {
        let dialler = SharedEnd::default();
        let accepter = SharedEnd::default();
        (
            Self::new(lines, route, to, &dialler, &accepter),
            Self::new(lines, route.back(), from, &accepter, &dialler),
        )
    }

    /// Creates one end, and starts the task that delivers what it sends.
    fn new(lines: &Lines, route: Route, peer: SocketAddr, local: &SharedEnd, remote: &SharedEnd) -> Self {
        let (sent, packets) = mpsc::unbounded_channel();
        start(lines.record(), deliver_packets(lines.clone(), route, packets, local.clone(), remote.clone()));
        Self {
            lines: lines.clone(),
            route,
            peer,
            local: local.clone(),
            remote: remote.clone(),
            sent: Some(sent),
        }
    }

    fn send(&self, packet: Packet) {
        if let Some(sent) = &self.sent {
            // Sending only fails if the delivery task has ended, which means that the connection is broken.
            let _ = sent.send((virtual_now() + self.lines.delay(self.route), packet));
        }
    }

    /// Waits until there are bytes to read. Returns `false` at the end of the stream.
    fn poll_arrived(end: &mut End, context: &Context<'_>) -> Poll<io::Result<bool>> {
        match end.broken {
            _ if !end.arrived.is_empty() => Poll::Ready(Ok(true)),
            _ if end.has_ended => Poll::Ready(Ok(false)),
            Some(cause) => Poll::Ready(Err(cause.into())),
            None => {
                end.reader = Some(context.waker().clone());
                Poll::Pending
            }
        }
    }
}

/// Delivers the packets of one direction, in order.
async fn deliver_packets(
    lines: Lines,
    route: Route,
    mut packets: mpsc::UnboundedReceiver<(Instant, Packet)>,
    from: SharedEnd,
    to: SharedEnd,
) {
    while let Some((due, mut packet)) = packets.recv().await {
        if due > virtual_now() {
            sleep_until(due).await;
        }
        if let Packet::Data(bytes) = &packet {
            lines.until_it_fits(route, bytes.len()).await;
        }
        let was_delayed = lines.route_state(route) == RouteState::Silent;
        match lines.wait_while(RouteState::Silent, route).await {
            RouteState::Open => {}
            RouteState::Reset => return break_connection(&from, ErrorKind::ConnectionReset),
            RouteState::Unsent | RouteState::Silent => return,
        }
        // A kernel that has abandoned the connection does not retransmit this packet.
        let sender = from.lock();
        if sender.broken.is_some() || (was_delayed && sender.is_closed && sender.resets_on_close) {
            packet = Packet::Reset;
        }
        drop(sender);
        let mut end = to.lock();
        match packet {
            Packet::Data(_) if end.is_closed || end.broken.is_some() => {
                drop(end);
                return break_connection(&from, ErrorKind::ConnectionReset);
            }
            Packet::Data(bytes) => {
                lines.record().step(bytes.len());
                end.arrived.push_back(bytes);
            }
            Packet::End => end.has_ended = true,
            Packet::Reset => {
                drop(end);
                return break_connection(&to, ErrorKind::ConnectionReset);
            }
        }
        if let Some(reader) = end.reader.take() {
            reader.wake();
        }
    }
}

/// Breaks the connection when the other machine has been silent for too long, or has forgotten it.
async fn watch(lines: Lines, route: Route, end: SharedEnd, silence: Duration) {
    loop {
        lines.wait_while(RouteState::Open, route).await;
        let changed = lines.wait_while(RouteState::Silent, route);
        match select(pin!(changed), pin!(sleep(silence))).await {
            Either::Left((RouteState::Open, _)) => {}
            Either::Left((_, next_probe)) => {
                next_probe.await;
                return break_connection(&end, ErrorKind::ConnectionReset);
            }
            Either::Right(_) => return break_connection(&end, ErrorKind::TimedOut),
        }
    }
}

impl SimulatedSocket for Socket {
    fn peer(&self) -> SocketAddr {
        self.peer
    }

    fn poll_peek(&self, context: &mut Context<'_>) -> Poll<io::Result<Option<u8>>> {
        let mut end = self.local.lock();
        ready!(Self::poll_arrived(&mut end, context))?;
        Poll::Ready(Ok(end.arrived.front().map(|bytes| bytes[0])))
    }

    fn break_after(&self, silence: Duration) {
        let watchdog =
            start(self.lines.record(), watch(self.lines.clone(), self.route, self.local.clone(), silence));
        if let Some(earlier) = self.local.lock().watchdog.replace(watchdog) {
            earlier.abort();
        }
    }

    fn reset_on_close(&self) {
        self.local.lock().resets_on_close = true;
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut end = self.local.lock();
        let mut read = 0;
        ready!(Self::poll_arrived(&mut end, context))?;
        while buffer.remaining() > 0
            && let Some(bytes) = end.arrived.front_mut()
        {
            let count = bytes.len().min(buffer.remaining());
            buffer.put_slice(&bytes[..count]);
            bytes.advance(count);
            read += count;
            if bytes.is_empty() {
                end.arrived.pop_front();
            }
        }
        drop(end);
        let mut sender = self.remote.lock();
        sender.unread_bytes -= read;
        if let Some(writer) = sender.writer.take() {
            writer.wake();
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let mut end = self.local.lock();
        if let Some(cause) = end.broken {
            return Poll::Ready(Err(cause.into()));
        }
        if self.sent.is_none() {
            return Poll::Ready(Err(ErrorKind::BrokenPipe.into()));
        }
        let capacity = WINDOW_BYTES - end.unread_bytes;
        if capacity == 0 {
            end.writer = Some(context.waker().clone());
            return Poll::Pending;
        }
        let mut bytes = Vec::new();
        for slice in slices {
            bytes.extend_from_slice(&slice[..slice.len().min(capacity - bytes.len())]);
        }
        let written = bytes.len();
        let mut bytes = Bytes::from(bytes);
        end.unread_bytes += written;
        drop(end);
        // Packet boundaries need not match message boundaries.
        if written > 1 && self.lines.chance().one_in(8) {
            let split = self.lines.chance().draw(|rng| rng.random_range(1..written));
            self.send(Packet::Data(bytes.split_to(split)));
        }
        if written > 0 {
            self.send(Packet::Data(bytes));
        }
        Poll::Ready(Ok(written))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.send(Packet::End);
        self.sent = None;
        Poll::Ready(Ok(()))
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        let mut end = self.local.lock();
        end.is_closed = true;
        if let Some(watchdog) = end.watchdog.take() {
            watchdog.abort();
        }
        // Like Linux, this resets a connection that is closed with unread bytes.
        let resets = end.resets_on_close || !end.arrived.is_empty();
        drop(end);
        self.send(if resets { Packet::Reset } else { Packet::End });
    }
}
