//! Writes the frames of an HTTP/2 connection to its socket together.
//!
//! When a batch of writes is committed, all its requests get their answers at once. HTTP/2 would write most
//! of them one by one, and a write to a socket costs as much as the rest of a small request.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, BytesMut};
use openraft_adapters::Tuning;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// What a client sends first on an HTTP/2 connection begins with this. No request of HTTP/1.1 does.
const HTTP2_PREFACE: &[u8] = b"PRI ";

/// How many bytes wait at most for others to be written with them.
const MAX_HELD_BYTES: usize = 16 * 1024;

/// A stream that holds the small writes of HTTP/2 until they are flushed. HTTP/1.1 passes unchanged: it has
/// one request at a time.
#[derive(Debug)]
pub(crate) struct Gathering<S> {
    stream: S,
    /// Whether it is HTTP/2; `None` before the first byte.
    http2: Option<bool>,
    held: BytesMut,
}

impl<S> Gathering<S> {
    pub(crate) fn new(stream: S) -> Self {
        Self { stream, http2: None, held: BytesMut::new() }
    }

    pub(crate) fn get_ref(&self) -> &S {
        &self.stream
    }

    /// Notes the protocol, of which `bytes` are the first ones in one direction.
    fn is_http2(&mut self, bytes: &[u8]) -> bool {
        *self.http2.get_or_insert_with(|| bytes.starts_with(HTTP2_PREFACE))
    }

    /// Whether `bytes` may be held.
    fn gathers(&mut self, bytes: &[u8]) -> bool {
        self.is_http2(bytes) && (Tuning::GatherFrames.is_on() || !self.held.is_empty())
    }
}

impl<S: AsyncWrite + Unpin> Gathering<S> {
    fn poll_write_held(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.held.is_empty() {
            match ready!(Pin::new(&mut self.stream).poll_write(cx, &self.held))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => self.held.advance(written),
            }
        }
        // A node may have thousands of idle connections.
        self.held = BytesMut::new();
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Gathering<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(cx, buf))?;
        if self.http2.is_none() && buf.filled().len() > before {
            self.is_http2(&buf.filled()[before..]);
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Gathering<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        if !self.gathers(buf) {
            return Pin::new(&mut self.stream).poll_write(cx, buf);
        }
        if self.held.len() + buf.len() <= MAX_HELD_BYTES {
            self.held.extend_from_slice(buf);
            return Poll::Ready(Ok(buf.len()));
        }
        // The head of a large frame goes with the frame.
        while !self.held.is_empty() {
            let Self { stream, held, .. } = &mut *self;
            let both = [IoSlice::new(held), IoSlice::new(buf)];
            let written = ready!(Pin::new(stream).poll_write_vectored(cx, &both))?;
            if written == 0 {
                return Poll::Ready(Ok(0));
            }
            if written > held.len() {
                let of_buf = written - held.len();
                held.clear();
                return Poll::Ready(Ok(of_buf));
            }
            held.advance(written);
        }
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let first = bufs.iter().find(|buf| !buf.is_empty()).map_or(&[][..], |buf| buf);
        match self.gathers(first) {
            true => self.poll_write(cx, first),
            false => Pin::new(&mut self.stream).poll_write_vectored(cx, bufs),
        }
    }

    fn is_write_vectored(&self) -> bool {
        // HTTP/2 then copies small bodies behind their heads, so that many of them come in one call.
        self.http2 != Some(true) || !Tuning::GatherFrames.is_on()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_write_held(cx))?;
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_write_held(cx))?;
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use tokio::io::AsyncWriteExt;

    use super::*;

    /// Keeps what is written to it. It takes at most `most` bytes at once, and none at every third call.
    #[derive(Default)]
    struct Narrow {
        most: usize,
        calls: usize,
        writes: Vec<Vec<u8>>,
    }

    impl AsyncWrite for Narrow {
        fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
            self.calls += 1;
            if self.calls.is_multiple_of(3) {
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
            let taken = buf.len().min(self.most);
            self.writes.push(buf[..taken].to_vec());
            Poll::Ready(Ok(taken))
        }

        fn poll_write_vectored(
            self: Pin<&mut Self>,
            cx: &mut Context<'_>,
            bufs: &[IoSlice<'_>],
        ) -> Poll<io::Result<usize>> {
            self.poll_write(cx, &bufs.iter().flat_map(|buf| buf.to_vec()).collect::<Vec<_>>())
        }

        fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }

        fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }
    }

    #[tokio::test]
    async fn http2_writes_once_when_it_flushes() {
        let mut stream = Gathering::new(Narrow { most: usize::MAX, ..Narrow::default() });
        stream.write_all(b"PRI * HTTP/2.0").await.unwrap();
        stream.write_all(b", and more").await.unwrap();
        stream.flush().await.unwrap();
        assert_eq!(stream.get_ref().writes, [b"PRI * HTTP/2.0, and more"]);
    }

    #[tokio::test]
    async fn http1_writes_at_once() {
        let mut stream = Gathering::new(Narrow { most: usize::MAX, ..Narrow::default() });
        stream.write_all(b"GET / HTTP/1.1").await.unwrap();
        stream.write_all(b"PRI ").await.unwrap();
        assert_eq!(stream.get_ref().writes, [&b"GET / HTTP/1.1"[..], b"PRI "]);
    }

    proptest! {
        #[test]
        fn nothing_is_lost_or_moved(
            sizes in prop::collection::vec((0..3 * MAX_HELD_BYTES, any::<bool>()), 1..12),
            most in 1_000..2 * MAX_HELD_BYTES,
        ) {
            let mut stream = Gathering::new(Narrow { most, ..Narrow::default() });
            let mut sent = HTTP2_PREFACE.to_vec();
            let writing = async {
                stream.write_all(HTTP2_PREFACE).await?;
                for (number, (size, flushed)) in sizes.into_iter().enumerate() {
                    let piece: Vec<u8> = (number..number + size).map(|byte| byte as u8).collect();
                    stream.write_all(&piece).await?;
                    sent.extend(piece);
                    if flushed {
                        stream.flush().await?;
                    }
                }
                stream.shutdown().await
            };
            let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
            runtime.block_on(writing).unwrap();
            prop_assert_eq!(stream.get_ref().writes.concat(), sent);
        }
    }
}
