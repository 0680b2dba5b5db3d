//! Ends a connection whose other end has stopped, and keeps one that is only slow.
//!
//! A ping of HTTP/2 waits behind the data that was written before it. So on a slow line its answer may come
//! late although the node runs. The limits of TCP do not help either: the kernel of a stopped process still
//! acknowledges what it gets. So pings only make the node say something, and two things count as signs of
//! life: bytes arrive, or a write that was blocked goes on.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use openraft_adapters::Env;
use openraft_engine::HumanTime;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// A node that has sent nothing for this time gets a ping.
pub(super) const PING_AFTER: Duration = Duration::from_secs(1);
/// The silence is counted in ticks. If this process is held up itself, that is one tick, however long it
/// takes.
const TICK: Duration = Duration::from_millis(500);
const SILENT_TICKS: u32 = 8;

/// Counts the signs of life on one connection.
#[derive(Clone, Default)]
pub(super) struct SignsOfLife(Arc<AtomicU64>);

impl SignsOfLife {
    pub(super) fn count(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// A stream that fails after some seconds without a sign of life.
pub(super) struct Watched<S> {
    stream: S,
    env: Env,
    tick: BoxFuture<'static, ()>,
    /// How many ticks there were since the last sign of life.
    silent_ticks: u32,
    /// Whether the last write had to wait.
    blocked: bool,
    signs: SignsOfLife,
}

impl<S> Watched<S> {
    pub(super) fn new(stream: S, env: Env, signs: SignsOfLife) -> Self {
        Self { stream, tick: env.sleep(TICK), env, silent_ticks: 0, blocked: false, signs }
    }

    fn record_sign(&mut self) {
        self.silent_ticks = 0;
        self.signs.0.fetch_add(1, Ordering::Relaxed);
    }

    /// Ready when the silence has lasted too long.
    fn poll_silence<T>(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<T>> {
        // The first tick may come right after the sign of life.
        while self.silent_ticks <= SILENT_TICKS {
            ready!(self.tick.poll_unpin(cx));
            self.tick = self.env.sleep(TICK);
            self.silent_ticks += 1;
        }
        let message = format!("it has been unresponsive for {}", HumanTime(TICK * SILENT_TICKS));
        Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, message)))
    }

    fn written<T>(&mut self, cx: &mut Context<'_>, result: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if result.is_pending() {
            self.blocked = true;
            return self.poll_silence(cx);
        }
        if std::mem::take(&mut self.blocked) {
            self.record_sign();
        }
        result
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Watched<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let result = Pin::new(&mut self.stream).poll_read(cx, buf);
        if result.is_pending() {
            return self.poll_silence(cx);
        }
        self.record_sign();
        result
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Watched<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let result = Pin::new(&mut self.stream).poll_write(cx, buf);
        self.written(cx, result)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let result = Pin::new(&mut self.stream).poll_write_vectored(cx, bufs);
        self.written(cx, result)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let result = Pin::new(&mut self.stream).poll_flush(cx);
        self.written(cx, result)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let result = Pin::new(&mut self.stream).poll_shutdown(cx);
        self.written(cx, result)
    }
}
