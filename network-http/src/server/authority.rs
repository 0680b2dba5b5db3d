//! Serves clients whose `:authority` is not a host and port. etcd's Go client 3.5.0 sends `#initially=[…]`, and
//! gRPC's C core sends a whole list of addresses. etcd ignores the field, but the `h2` crate resets such calls.
//!
//! A client sends the same authority in every call, so only the first header block of a connection is decoded.
//! If it is valid, all further bytes pass through untouched. Otherwise every header block is rewritten with a
//! valid authority and without compression.
//!
//! The HTTP/2 preface is always passed on in one piece. Since 0.1.22, hyper-util takes a part of it for an invalid HTTP/1
//! request, and closes the connection.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, BufMut, BytesMut};
use http::uri::Authority;
use loona_hpack::Decoder;
use loona_hpack::encoder::encode_integer;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The limits that the server announces to its HTTP/2 clients.
#[doc(hidden)]
#[derive(Clone, Copy, Debug)]
pub struct AnnouncedLimits {
    /// The maximum size of a request's headers.
    pub head_bytes: u32,
    /// The maximum size of a frame.
    pub frame_bytes: u32,
}

/// Up to this multiple of their limit, oversized headers only fail their own call. Beyond it, the client is treated as
/// hostile, as h2 does.
const HELD_HEAD_FACTOR: usize = 4;
/// A client that sends more than this before its first request is not waiting for the server.
const MAX_BYTES_BEFORE_REQUEST: usize = 4 << 10;
/// HTTP/2 counts this for each field, besides its name and value.
const BYTES_PER_FIELD: usize = 32;
/// The byte that encodes `accept-encoding: gzip, deflate`, and the size that HTTP/2 counts for that field.
const FILLER: (u8, usize) = (0x90, 60);

pub(super) const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// A frame begins with its length in three bytes, its kind, its flags, and its stream in four bytes.
pub(super) const FRAME_HEAD_BYTES: usize = 9;
/// The size of rewritten frames, which every server accepts.
pub(super) const FRAME_BYTES: usize = 16 << 10;
/// The size of HPACK's table, which is the default of HTTP/2.
const TABLE_BYTES: usize = 4 << 10;
const HEADERS: u8 = 1;
const CONTINUATION: u8 = 9;
const END_STREAM: u8 = 0x1;
const END_HEADERS: u8 = 0x4;
const PADDED: u8 = 0x8;
const PRIORITY: u8 = 0x20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mode {
    BeforePreface,
    BeforeFirstHead,
    Rewriting,
    Passing,
}

/// Transforms the client's bytes into those that the server reads. It does no I/O.
struct Rewriter {
    limits: AnnouncedLimits,
    mode: Mode,
    input: BytesMut,
    /// How many bytes of `input` are frames of an incomplete header block. `block` holds their payload.
    held: usize,
    block: Vec<u8>,
    decoder: Decoder<'static>,
}

impl Rewriter {
    fn new(limits: AnnouncedLimits) -> Self {
        let mut decoder = Decoder::new();
        decoder.set_max_allowed_table_size(TABLE_BYTES);
        Self {
            limits,
            mode: Mode::BeforePreface,
            input: BytesMut::new(),
            held: 0,
            block: Vec::new(),
            decoder,
        }
    }

    fn push(&mut self, bytes: &[u8]) {
        self.input.extend_from_slice(bytes);
    }

    fn awaits_first_request(&self) -> bool {
        matches!(self.mode, Mode::BeforePreface | Mode::BeforeFirstHead)
    }

    /// Reads more input from `stream`. Returns `false` at its end.
    fn poll_input<S: AsyncRead + Unpin>(
        &mut self,
        stream: &mut S,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<bool>> {
        let mut buffer = [0; 4 << 10];
        let mut arrived = ReadBuf::new(&mut buffer);
        ready!(Pin::new(stream).poll_read(cx, &mut arrived))?;
        self.push(arrived.filled());
        Poll::Ready(Ok(!arrived.filled().is_empty()))
    }

    /// The next bytes for the server, if enough have arrived. An error ends the connection.
    fn take(&mut self) -> io::Result<Option<BytesMut>> {
        match (self.step(), self.mode) {
            (Some(bytes), _) => Ok(Some(bytes).filter(|bytes| !bytes.is_empty())),
            (None, Mode::Rewriting) => {
                Err(io::Error::new(io::ErrorKind::InvalidData, "a request has invalid headers"))
            }
            // Either the client speaks HTTP/1, or the server will report the problem itself.
            (None, _) => {
                self.mode = Mode::Passing;
                self.take()
            }
        }
    }

    /// Returns an empty buffer if more input is needed, and `None` if the input is not understood.
    fn step(&mut self) -> Option<BytesMut> {
        match self.mode {
            Mode::Passing => return Some(std::mem::take(&mut self.input)),
            Mode::BeforePreface if self.input.starts_with(PREFACE) => {
                self.mode = Mode::BeforeFirstHead;
                return Some(self.input.split_to(PREFACE.len()));
            }
            Mode::BeforePreface => return PREFACE.starts_with(&self.input).then(BytesMut::new),
            Mode::BeforeFirstHead | Mode::Rewriting => {}
        }
        while let Some((&[a, b, c, kind, flags, ref stream @ ..], rest)) =
            self.input[self.held..].split_first_chunk::<FRAME_HEAD_BYTES>()
        {
            let length = u32::from_be_bytes([0, a, b, c]) as usize;
            let max_held_bytes = HELD_HEAD_FACTOR * self.limits.head_bytes as usize;
            if length > self.limits.frame_bytes as usize || self.held > max_held_bytes {
                return None;
            }
            let Some(payload) = rest.get(..length) else { break };
            self.block.extend(match (kind, self.held) {
                (HEADERS, 0) => fragment_of(payload, flags)?,
                (_, 0) => return Some(self.input.split_to(FRAME_HEAD_BYTES + length)),
                (CONTINUATION, _) if *stream == self.input[5..FRAME_HEAD_BYTES] => payload,
                _ => return None,
            });
            self.held += FRAME_HEAD_BYTES + length;
            if flags & END_HEADERS != 0 {
                return self.finish_head();
            }
        }
        Some(BytesMut::new())
    }

    fn finish_head(&mut self) -> Option<BytesMut> {
        let head_bytes = self.limits.head_bytes as usize;
        let mut rewritten = Vec::new();
        let mut is_changed = false;
        let mut counted = 0;
        let mut pseudo_bytes = 0;
        let decoded = self.decoder.decode_with_cb(&std::mem::take(&mut self.block), |name, value| {
            let is_wrong = *name == *b":authority" && Authority::try_from(&*value).is_err();
            let value = if is_wrong { &b"localhost"[..] } else { &value[..] };
            is_changed |= is_wrong;
            counted += name.len() + value.len() + BYTES_PER_FIELD;
            // Bound the output, because each input byte can expand to a long field.
            if counted < head_bytes {
                rewritten.push(0);
                for text in [&name[..], value] {
                    rewritten.extend(encode_integer(text.len(), 7));
                    rewritten.extend(text);
                }
                if name.starts_with(b":") {
                    pseudo_bytes = rewritten.len();
                }
            }
        });
        if decoded.is_err() || self.mode == Mode::BeforeFirstHead && !is_changed {
            return None;
        }
        if counted >= head_bytes {
            // Send a short block that the server counts as too large, so that it answers this call with 431.
            rewritten.truncate(pseudo_bytes);
            rewritten.resize(pseudo_bytes + head_bytes.div_ceil(FILLER.1), FILLER.0);
        }
        self.mode = Mode::Rewriting;
        let old = self.input.split_to(std::mem::take(&mut self.held));
        let mut frames = BytesMut::new();
        let mut rest = &rewritten[..];
        let mut kind = HEADERS;
        let mut flags = old[4] & END_STREAM;
        while frames.is_empty() || !rest.is_empty() {
            let piece = rest.split_off(..rest.len().min(FRAME_BYTES))?;
            frames.put_uint(piece.len() as u64, 3);
            frames.put_slice(&[kind, if rest.is_empty() { flags | END_HEADERS } else { flags }]);
            frames.put_slice(&old[5..FRAME_HEAD_BYTES]);
            frames.put_slice(piece);
            kind = CONTINUATION;
            flags = 0;
        }
        Some(frames)
    }
}

/// Extracts the header block fragment from a `HEADERS` frame.
fn fragment_of(mut payload: &[u8], flags: u8) -> Option<&[u8]> {
    let padding = if flags & PADDED == 0 { 0 } else { usize::from(*payload.split_off_first()?) };
    payload.get(if flags & PRIORITY == 0 { 0 } else { 5 }..payload.len().checked_sub(padding)?)
}

/// A connection whose invalid authorities are rewritten.
#[doc(hidden)]
pub struct RewritingStream<S> {
    stream: S,
    /// `None` once it is known that the client needs no rewriting.
    rewriter: Option<Rewriter>,
    unread: BytesMut,
}

impl<S> RewritingStream<S> {
    /// Wraps a connection that has not been read yet.
    pub fn new(stream: S, limits: AnnouncedLimits) -> Self {
        Self { stream, rewriter: Some(Rewriter::new(limits)), unread: BytesMut::new() }
    }
}

impl<S: AsyncRead + Unpin> RewritingStream<S> {
    /// Waits until the client has begun a request. Nothing is consumed, and this may be cancelled.
    ///
    /// This tells gRPC clients from probes. gRPC's libraries choose a connection only once the server has sent its HTTP/2
    /// settings, whereas HTTP clients send their request immediately.
    ///
    /// # Errors
    /// Fails if the connection ends first.
    pub async fn until_first_request(&mut self) -> io::Result<()> {
        poll_fn(|cx| self.poll_first_request(cx)).await
    }

    fn poll_first_request(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Some(rewriter) = &mut self.rewriter else { return Poll::Ready(Ok(())) };
        while rewriter.awaits_first_request() && self.unread.len() < MAX_BYTES_BEFORE_REQUEST {
            if let Some(bytes) = rewriter.take()? {
                self.unread.extend_from_slice(&bytes);
            } else if rewriter.awaits_first_request() && !ready!(rewriter.poll_input(&mut self.stream, cx))? {
                return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into()));
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for RewritingStream<S> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, out: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let Self { stream, rewriter: slot, unread } = self.get_mut();
        while unread.is_empty() {
            let Some(rewriter) = slot else { return Pin::new(stream).poll_read(cx, out) };
            match rewriter.take()? {
                Some(bytes) => *unread = bytes,
                None if rewriter.mode == Mode::Passing => {
                    *slot = None;
                    *unread = BytesMut::new();
                }
                None => {
                    if !ready!(rewriter.poll_input(stream, cx))? {
                        return Poll::Ready(Ok(()));
                    }
                }
            }
        }
        let length = unread.len().min(out.remaining());
        out.put_slice(&unread[..length]);
        unread.advance(length);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for RewritingStream<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        pieces: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, pieces)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use loona_hpack::Encoder;
    use rand::rngs::SmallRng;
    use rand::{Rng, SeedableRng};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    const HEAD_BYTES: usize = 256 << 10;
    const LIMITS: AnnouncedLimits =
        AnnouncedLimits { head_bytes: HEAD_BYTES as u32, frame_bytes: FRAME_BYTES as u32 };

    fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
        [&(payload.len() as u32).to_be_bytes()[1..], &[kind, flags, 0, 0, 0, 1], payload].concat()
    }

    /// Two calls with data between them. The first has padding, a priority, and a second frame.
    fn calls(authority: &[u8], token: &[u8]) -> Vec<u8> {
        let mut encoder = Encoder::new();
        let [first, second] =
            [0, 1].map(|_| encoder.encode([(&b":authority"[..], authority), (b"token", token)]));
        let padded = [&[2, 0, 0, 0, 0, 16], &first[..5], &[0, 0]].concat();
        let (begun, ended) =
            (frame(HEADERS, PADDED | PRIORITY, &padded), frame(CONTINUATION, END_HEADERS, &first[5..]));
        [
            PREFACE.to_vec(),
            frame(4, 0, &[]),
            begun,
            ended,
            frame(0, 0, b"data"),
            frame(HEADERS, END_HEADERS | END_STREAM, &second),
        ]
        .concat()
    }

    /// Gives `input` to a rewriter in pieces of any length.
    fn rewritten(mut input: &[u8], random: &mut SmallRng) -> io::Result<Vec<u8>> {
        let (mut rewriter, mut out) = (Rewriter::new(LIMITS), Vec::new());
        while let Some(piece) =
            input.split_off(..input.len().min(random.random_range(1..40))).filter(|it| !it.is_empty())
        {
            rewriter.push(piece);
            while let Some(bytes) = rewriter.take()? {
                out.extend(bytes);
            }
        }
        Ok(out)
    }

    #[test]
    fn only_a_connection_with_a_wrong_authority_is_changed_and_keeps_all_else() {
        let random = &mut SmallRng::seed_from_u64(1);
        for valid in [calls(b"host:1", b"t"), b"POST /v3/kv/put HTTP/1.1\r\n".to_vec()] {
            assert_eq!(rewritten(&valid, random).unwrap(), valid);
        }
        let head = b"\0\x0a:authority\x09localhost\0\x05token\x01t";
        let (first, second) =
            (frame(HEADERS, END_HEADERS, head), frame(HEADERS, END_HEADERS | END_STREAM, head));
        let expected = [PREFACE.to_vec(), frame(4, 0, &[]), first, frame(0, 0, b"data"), second].concat();
        assert_eq!(rewritten(&calls(b"#initially=[a:1;b:2]", b"t"), random).unwrap(), expected);
    }

    #[tokio::test]
    async fn waiting_for_the_first_request_ends_with_its_headers_and_loses_no_byte() {
        let input = calls(b"host:1", b"t");
        let greeting_bytes = PREFACE.len() + FRAME_HEAD_BYTES;
        let (mut client, server) = tokio::io::duplex(1 << 10);
        let mut server = RewritingStream::new(server, LIMITS);
        client.write_all(&input[..greeting_bytes]).await.unwrap();
        assert!(server.until_first_request().now_or_never().is_none());

        client.write_all(&input[greeting_bytes..]).await.unwrap();
        drop(client);
        server.until_first_request().await.unwrap();
        let mut received = Vec::new();
        server.read_to_end(&mut received).await.unwrap();
        assert_eq!(received, input);
    }

    #[tokio::test]
    async fn waiting_for_the_first_request_fails_if_the_client_leaves() {
        let error = RewritingStream::new(PREFACE, LIMITS).until_first_request().await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::UnexpectedEof);
    }

    #[test]
    fn an_oversized_head_stays_oversized_and_the_connection_goes_on() {
        let block =
            Encoder::new().encode([(&b":authority"[..], &b"a:1,b:2"[..]), (b"long", &[b'x'; 300_000])]);
        let frames = block.chunks(FRAME_BYTES).enumerate().flat_map(|(at, piece)| {
            frame(
                if at == 0 { HEADERS } else { CONTINUATION },
                if piece.len() < FRAME_BYTES { END_HEADERS } else { 0 },
                piece,
            )
        });
        let input = [PREFACE.to_vec(), frames.collect(), frame(0, 0, b"data")].concat();
        let out = rewritten(&input, &mut SmallRng::seed_from_u64(1)).unwrap();
        let head = out[PREFACE.len() + FRAME_HEAD_BYTES..].strip_suffix(&frame(0, 0, b"data")[..]).unwrap();
        let fields = Decoder::new().decode(head).unwrap();
        assert_eq!(fields[0].1, b"localhost");
        assert!(
            fields.iter().map(|(name, value)| name.len() + value.len() + BYTES_PER_FIELD).sum::<usize>()
                > HEAD_BYTES
        );
    }

    #[test]
    fn no_changed_input_makes_it_panic_or_depend_on_the_borders_of_reads() {
        for seed in 0..2_000 {
            let (random, mut input) = (&mut SmallRng::seed_from_u64(seed), calls(b"a:1,b:2", &[b't'; 200]));
            for _ in 0..random.random_range(1..4) {
                let at = random.random_range(PREFACE.len()..input.len());
                input[at] = random.random();
            }
            assert_eq!(rewritten(&input, random).ok(), rewritten(&input, random).ok(), "seed {seed}");
        }
    }
}
