//! `JoinedAnswers`: sends responses that become ready together in a single write.
//!
//! h2 flushes after every response above a certain size, and tokio runs a connection as soon as the first
//! response wakes it. So the connection first yields to let other ready requests finish, and its output is
//! buffered until it has nothing more to do. No timer is involved.
//!
//! HTTP/1.1 has one response at a time, and treats a connection as idle once it has flushed, so nothing is
//! buffered there.

use std::error::Error;
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Context, Poll, ready};

use http::Version;
use openraft_adapters::Tuning;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::task::coop::unconstrained;

/// The most bytes that are buffered. A larger write is not copied.
const HELD_BYTES: usize = 64 << 10;
/// The largest buffer that an idle connection keeps.
const KEPT_BYTES: usize = 4 << 10;

type BoxError = Box<dyn Error + Send + Sync>;

/// Joins the answers on one connection of hyper. Give hyper the [`socket`](Self::socket), let each request
/// pass through [`requests`](Self::requests), and await the connection only through [`drive`](Self::drive).
pub struct JoinedAnswers<S> {
    held: Arc<Mutex<Held<S>>>,
    requests: OpenRequests,
    has_yielded: bool,
}

/// The socket of [`JoinedAnswers`]. In HTTP/2, a flush only promises that `drive` sends the bytes.
pub struct HeldSocket<S>(Arc<Mutex<Held<S>>>);

/// Tracks a connection's requests whose responses have not started. Each of them holds a clone.
#[derive(Clone, Default)]
pub struct OpenRequests(Arc<Seen>);

#[derive(Default)]
struct Seen {
    http2: AtomicBool,
    answer: AtomicBool,
}

struct Held<S> {
    socket: S,
    bytes: Vec<u8>,
    /// How many of `bytes` the socket has accepted.
    sent: usize,
    needs_flush: bool,
    joins: bool,
}

impl OpenRequests {
    /// Counts a request until `answering` has ended.
    pub fn count<F: Future>(
        &self,
        version: Version,
        answering: F,
    ) -> impl Future<Output = F::Output> + use<F> {
        let Self(seen) = self.clone();
        seen.http2.store(version == Version::HTTP_2, Relaxed);
        async move {
            let answer = answering.await;
            seen.answer.store(true, Relaxed);
            answer
        }
    }

    /// Whether a response has become ready since the last call, and others may soon follow.
    fn may_follow(&self) -> bool {
        // `JoinedAnswers` and the service each have a clone.
        self.0.answer.swap(false, Relaxed) && Arc::strong_count(&self.0) > 2
    }
}

impl<S: AsyncWrite + Unpin> JoinedAnswers<S> {
    /// Wraps the `socket` of a connection.
    pub fn new(socket: S) -> Self {
        let held = Held { socket, bytes: Vec::new(), sent: 0, needs_flush: false, joins: false };
        Self { held: Arc::new(Mutex::new(held)), requests: OpenRequests::default(), has_yielded: false }
    }

    /// Returns the socket for the connection to read and write.
    pub fn socket(&self) -> HeldSocket<S> {
        HeldSocket(self.held.clone())
    }

    /// Returns the request tracker for the connection's service.
    pub fn requests(&self) -> OpenRequests {
        self.requests.clone()
    }

    /// Runs `connection` to its end.
    ///
    /// # Errors
    /// If the connection fails, or a write to its socket does.
    ///
    /// # Cancellation
    /// The future may be dropped at any time. The next call continues where it left off.
    pub async fn drive(
        &mut self,
        mut connection: Pin<&mut impl Future<Output = Result<(), BoxError>>>,
    ) -> Result<(), BoxError> {
        poll_fn(|context| {
            let joins = self.requests.0.http2.load(Relaxed) && Tuning::JoinAnswers.is_on();
            self.held.lock().joins = joins;
            self.has_yielded = !self.has_yielded && joins && self.requests.may_follow();
            if self.has_yielded {
                context.waker().wake_by_ref();
                return Poll::Pending;
            }
            let polled = connection.as_mut().poll(context);
            // Reads may have used up the task's budget, and would again at each poll.
            let flushing = unconstrained(poll_fn(|context| self.held.lock().flush(context)));
            match (polled, pin!(flushing).poll(context)) {
                (Poll::Pending, Poll::Ready(Err(error))) => Poll::Ready(Err(error.into())),
                // A connection that closes cleanly has shut down its socket, which flushes everything.
                (polled, _) => polled,
            }
        })
        .await
    }
}

impl<S: AsyncWrite + Unpin> Held<S> {
    fn send(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.sent < self.bytes.len() {
            match ready!(Pin::new(&mut self.socket).poll_write(context, &self.bytes[self.sent..]))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                taken => self.sent += taken,
            }
        }
        self.sent = 0;
        self.bytes.clear();
        Poll::Ready(Ok(()))
    }

    fn flush(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.needs_flush {
            ready!(self.send(context))?;
            ready!(Pin::new(&mut self.socket).poll_flush(context))?;
            self.needs_flush = false;
            self.bytes.shrink_to(KEPT_BYTES);
        }
        Poll::Ready(Ok(()))
    }

    fn write(&mut self, context: &mut Context<'_>, parts: &[IoSlice<'_>]) -> Poll<io::Result<usize>> {
        let length: usize = parts.iter().map(|part| part.len()).sum();
        let capacity = if self.joins { HELD_BYTES } else { 0 };
        self.needs_flush = true;
        if self.bytes.len() + length > capacity {
            ready!(self.send(context))?;
        }
        if length > capacity {
            return Pin::new(&mut self.socket).poll_write_vectored(context, parts);
        }
        parts.iter().for_each(|part| self.bytes.extend_from_slice(part));
        Poll::Ready(Ok(length))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for HeldSocket<S> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0.lock().socket).poll_read(cx, buf)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for HeldSocket<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.0.lock().write(cx, &[IoSlice::new(buf)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.0.lock().write(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut held = self.0.lock();
        if held.joins { Poll::Ready(Ok(())) } else { held.flush(cx) }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut held = self.0.lock();
        ready!(held.flush(cx))?;
        Pin::new(&mut held.socket).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::task::Waker;
    use std::time::Duration;

    use futures::FutureExt;
    use rand::rngs::SmallRng;
    use rand::{Rng, SeedableRng};
    use tokio::io::{AsyncReadExt, AsyncWriteExt, BufWriter, duplex};
    use tokio::time::timeout;

    use super::*;

    const LONG: Duration = Duration::from_secs(60);

    fn having_had<S: AsyncWrite + Unpin>(version: Version, socket: S) -> JoinedAnswers<S> {
        let joined = JoinedAnswers::new(socket);
        joined.requests().count(version, async {}).now_or_never().unwrap();
        joined
    }

    /// Keeps each write apart.
    #[derive(Default)]
    struct Writes(Vec<Vec<u8>>);

    impl AsyncWrite for Writes {
        fn poll_write(mut self: Pin<&mut Self>, _: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
            self.0.push(buf.to_vec());
            Poll::Ready(Ok(buf.len()))
        }

        fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }

        fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }
    }

    #[test]
    fn answers_leave_in_one_write_and_the_connection_yields_once_only_if_others_are_open() {
        for (others, polls) in [(0, 1), (1, 2)] {
            let mut joined = JoinedAnswers::new(Writes::default());
            let (mut socket, requests, held) = (joined.socket(), joined.requests(), joined.held.clone());
            let _open: Vec<_> =
                (0..others).map(|_| requests.count(Version::HTTP_2, pending::<()>())).collect();
            let connection = pin!(async {
                for answer in [b"one", b"two"] {
                    socket.write_all(answer).await?;
                    socket.flush().await?;
                }
                pending().await
            });
            let mut driving = pin!(joined.drive(connection));
            for _ in 0..polls {
                assert!(held.lock().socket.0.is_empty());
                requests.count(Version::HTTP_2, async {}).now_or_never().unwrap();
                assert!(driving.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
            }
            assert_eq!(held.lock().socket.0, [b"onetwo"]);
        }
    }

    /// The socket has a buffer of its own, as with TLS.
    #[tokio::test(start_paused = true)]
    async fn a_slow_reader_gets_every_byte_in_order_whether_the_connection_then_waits_or_ends() {
        for seed in 0..20 {
            let mut random = SmallRng::seed_from_u64(seed);
            let length =
                |random: &mut SmallRng| [9, 3_000, 2 * HELD_BYTES].map(|most| random.random_range(1..most));
            let lengths = (0..4).flat_map(|_| length(&mut random)).chain([5]);
            let answers: Vec<_> = lengths.zip(0..).map(|(length, byte)| vec![byte; length]).collect();
            let (near, mut far) = duplex(1_000);
            let mut joined = having_had(Version::HTTP_2, BufWriter::new(near));
            let (mut socket, held, sent) = (joined.socket(), joined.held.clone(), answers.concat());
            tokio::spawn(async move {
                let connection = async {
                    for answer in answers {
                        socket.write_all(&answer).await?;
                        socket.flush().await?;
                        assert!(held.lock().bytes.len() <= HELD_BYTES);
                    }
                    if seed % 2 == 0 { Ok(socket.shutdown().await?) } else { pending().await }
                };
                joined.drive(pin!(connection)).await.unwrap();
            });
            let mut got = vec![0; sent.len()];
            timeout(LONG, far.read_exact(&mut got)).await.unwrap().unwrap();
            assert!(got == sent, "seed {seed}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn in_http_1_a_flush_waits_for_the_client() {
        let (near, _far) = duplex(1);
        let mut joined = having_had(Version::HTTP_11, BufWriter::new(near));
        let mut socket = joined.socket();
        let connection = pin!(async {
            socket.write_all(b"answer").await?;
            Ok(socket.flush().await?)
        });
        assert!(timeout(LONG, joined.drive(connection)).await.is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn a_held_write_that_fails_ends_the_connection() {
        let mut joined = having_had(Version::HTTP_2, duplex(1).0);
        let mut socket = joined.socket();
        let connection = pin!(async {
            socket.write_all(b"answer").await.unwrap();
            pending().await
        });
        assert!(timeout(LONG, joined.drive(connection)).await.unwrap().is_err());
    }
}
