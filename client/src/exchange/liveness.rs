//! Closes a connection whose peer has stopped, but keeps one that is merely slow.
//!
//! An HTTP/2 ping queues behind the data written before it, so on a slow link its reply can be late even
//! though the node is running. TCP timeouts do not help either, because the kernel of a stopped process still
//! acknowledges data. So pings only serve to make the node send something, and two things count as signs of
//! life: bytes arrive, or a blocked write makes progress.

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
/// Silence is measured in ticks. If this process itself stalls, that counts as one tick, however long it
/// lasts.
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
    /// The number of ticks since the last sign of life.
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

    /// Inspects the result of a write. One that completes after being blocked is a sign of life.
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
