//! Merges small HTTP/2 data frames before the server reads them.
//!
//! h2 counts each unread frame as at least 256 bytes, and closes the whole connection when that overhead reaches half of its
//! window. gRPC for Go sends each message in its own frame. So after a stall of the server, or while it reads a stream slowly,
//! about 17,000 messages would end the connection, long before flow control stops the client.
//!
//! Such frames arrive many to a read. Neighbors that belong to the same stream are joined in place, which changes neither the
//! stream's bytes nor what flow control counts.

use std::error::Error;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::authority::{FRAME_BYTES, FRAME_HEAD_BYTES, PREFACE};

const DATA: u8 = 0;
/// h2 charges for frames below this size.
const SMALL_BYTES: usize = 256;

/// The header of a frame: its length in three bytes, its kind, its flags, and its stream in four bytes.
#[derive(Clone, Copy, Debug, Default)]
struct FrameHead([u8; FRAME_HEAD_BYTES]);

impl FrameHead {
    fn payload_bytes(self) -> usize {
        u32::from_be_bytes([0, self.0[0], self.0[1], self.0[2]]) as usize
    }

    /// Frames with flags are left alone, because they have padding or end their stream. So are empty ones, which h2 limits.
    fn is_mergeable(self) -> bool {
        self.0[3] == DATA && self.0[4] == 0 && (1..SMALL_BYTES).contains(&self.payload_bytes())
    }

    fn has_same_stream(self, other: Self) -> bool {
        self.0[5..] == other.0[5..]
    }
}

/// Where the next byte of the connection belongs.
#[derive(Clone, Copy, Debug)]
enum Position {
    Preface { matched_bytes: usize },
    Head { head: FrameHead, received_bytes: usize },
    Payload { remaining_bytes: usize },
    NotHttp2,
}

const BETWEEN_FRAMES: Position = Position::Head { head: FrameHead([0; FRAME_HEAD_BYTES]), received_bytes: 0 };

/// The last frame in the output, if more may be added to it.
struct OpenFrame {
    head: FrameHead,
    offset: usize,
    payload_bytes: usize,
}

impl Position {
    /// Merges the frames that lie wholly within `bytes`, and returns the new length. It is never 0 unless `bytes` is empty.
    fn merge(&mut self, bytes: &mut [u8]) -> usize {
        let mut read = 0;
        let mut written = 0;
        let mut open: Option<OpenFrame> = None;
        while read < bytes.len() {
            let Some(head) = self.whole_mergeable_frame(&bytes[read..]) else {
                let length = self.advance(&bytes[read..]);
                if read != written {
                    bytes.copy_within(read..read + length, written);
                }
                read += length;
                written += length;
                open = None;
                continue;
            };
            let payload_bytes = head.payload_bytes();
            let end = read + FRAME_HEAD_BYTES + payload_bytes;
            match &mut open {
                Some(frame)
                    if frame.head.has_same_stream(head)
                        && frame.payload_bytes + payload_bytes <= FRAME_BYTES =>
                {
                    frame.payload_bytes += payload_bytes;
                    let length = (frame.payload_bytes as u32).to_be_bytes();
                    bytes[frame.offset..][..3].copy_from_slice(&length[1..]);
                    read += FRAME_HEAD_BYTES;
                }
                _ => open = Some(OpenFrame { head, offset: written, payload_bytes }),
            }
            if read != written {
                bytes.copy_within(read..end, written);
            }
            written += end - read;
            read = end;
        }
        written
    }

    fn whole_mergeable_frame(&self, bytes: &[u8]) -> Option<FrameHead> {
        let Self::Head { received_bytes: 0, .. } = self else { return None };
        let (head, rest) = bytes.split_first_chunk()?;
        let head = FrameHead(*head);
        if head.is_mergeable() && head.payload_bytes() <= rest.len() { Some(head) } else { None }
    }

    /// Moves past the current preface, header or payload, or past all of `bytes`. Returns by how many bytes.
    fn advance(&mut self, bytes: &[u8]) -> usize {
        match *self {
            Self::NotHttp2 => bytes.len(),
            Self::Preface { matched_bytes } => {
                let expected = &PREFACE[matched_bytes..];
                let length = expected.len().min(bytes.len());
                *self = if bytes[..length] != expected[..length] {
                    Self::NotHttp2
                } else if length == expected.len() {
                    BETWEEN_FRAMES
                } else {
                    Self::Preface { matched_bytes: matched_bytes + length }
                };
                length
            }
            Self::Head { mut head, received_bytes } => {
                let length = (FRAME_HEAD_BYTES - received_bytes).min(bytes.len());
                head.0[received_bytes..][..length].copy_from_slice(&bytes[..length]);
                *self = if received_bytes + length == FRAME_HEAD_BYTES {
                    Self::before_payload(head.payload_bytes())
                } else {
                    Self::Head { head, received_bytes: received_bytes + length }
                };
                length
            }
            Self::Payload { remaining_bytes } => {
                let length = remaining_bytes.min(bytes.len());
                *self = Self::before_payload(remaining_bytes - length);
                length
            }
        }
    }

    fn before_payload(remaining_bytes: usize) -> Self {
        if remaining_bytes == 0 { BETWEEN_FRAMES } else { Self::Payload { remaining_bytes } }
    }
}

/// A connection whose small data frames are merged.
#[doc(hidden)]
pub struct MergingStream<S> {
    stream: S,
    position: Position,
}

impl<S> MergingStream<S> {
    /// Wraps a connection that has not been read yet.
    pub fn new(stream: S) -> Self {
        Self { stream, position: Position::Preface { matched_bytes: 0 } }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for MergingStream<S> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, out: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let Self { stream, position } = self.get_mut();
        let start = out.filled().len();
        ready!(Pin::new(stream).poll_read(cx, out))?;
        let length = position.merge(&mut out.filled_mut()[start..]);
        out.set_filled(start + length);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for MergingStream<S> {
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

/// If `error` means that h2 has closed a connection because of small frames all the same, returns a warning for the log. That
/// takes thousands of messages that arrive one by one, or alternate between streams.
#[doc(hidden)]
pub fn small_frames_warning(error: &(dyn Error + 'static)) -> Option<&'static str> {
    let mut causes = std::iter::successors(Some(error), |&error| error.source());
    let reset = causes.find_map(|cause| cause.downcast_ref::<h2::Error>())?;
    if reset.is_library() && reset.is_go_away() && reset.to_string().contains("too_many_data_frames") {
        Some(
            "its client had sent too many small messages that were not read yet: it should wait for responses, or batch them",
        )
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::SmallRng;
    use rand::{Rng, SeedableRng};

    use super::*;

    #[derive(Clone, Debug, PartialEq)]
    struct Frame {
        kind: u8,
        flags: u8,
        stream: u8,
        payload: Vec<u8>,
    }

    fn encode(frames: &[Frame]) -> Vec<u8> {
        let mut bytes = PREFACE.to_vec();
        for Frame { kind, flags, stream, payload } in frames {
            bytes.extend(&(payload.len() as u32).to_be_bytes()[1..]);
            bytes.extend([*kind, *flags, 0, 0, 0, *stream]);
            bytes.extend(payload);
        }
        bytes
    }

    fn decode(bytes: &[u8]) -> Vec<Frame> {
        let mut frames = Vec::new();
        let mut rest = bytes.strip_prefix(PREFACE).unwrap();
        while !rest.is_empty() {
            let head = FrameHead(*rest.first_chunk().unwrap());
            let (payload, following) = rest[FRAME_HEAD_BYTES..].split_at(head.payload_bytes());
            frames.push(Frame { kind: rest[3], flags: rest[4], stream: rest[8], payload: payload.to_vec() });
            rest = following;
        }
        frames
    }

    /// What the frames mean: all neighboring data of a stream is joined.
    fn meaning(frames: Vec<Frame>) -> Vec<Frame> {
        let is_plain = |frame: &Frame| frame.kind == DATA && frame.flags == 0 && !frame.payload.is_empty();
        let mut joined: Vec<Frame> = Vec::new();
        for frame in frames {
            match joined.last_mut() {
                Some(last) if is_plain(last) && is_plain(&frame) && last.stream == frame.stream => {
                    last.payload.extend(frame.payload);
                }
                _ => joined.push(frame),
            }
        }
        joined
    }

    fn merge_in_reads(mut input: &[u8], mut read_bytes: impl FnMut() -> usize) -> Vec<u8> {
        let mut position = Position::Preface { matched_bytes: 0 };
        let mut output = Vec::new();
        while !input.is_empty() {
            let mut read = input.split_off(..read_bytes().min(input.len())).unwrap().to_vec();
            let length = position.merge(&mut read);
            assert!(length > 0, "an empty read would end the connection");
            output.extend(&read[..length]);
        }
        output
    }

    #[test]
    fn a_burst_of_messages_becomes_a_few_frames_that_every_server_accepts() {
        let burst = vec![Frame { kind: DATA, flags: 0, stream: 1, payload: vec![7; 15] }; 10_000];
        let merged = decode(&merge_in_reads(&encode(&burst), || 64 << 10));
        assert!(merged.len() < 20, "{} frames", merged.len());
        assert!(merged.iter().all(|frame| frame.payload.len() <= FRAME_BYTES));
        assert_eq!(meaning(merged), meaning(burst));
    }

    #[test]
    fn merging_never_changes_the_meaning_wherever_the_reads_end() {
        for seed in 0..1_000 {
            let mut random = SmallRng::seed_from_u64(seed);
            let mut frames = Vec::new();
            for _ in 0..40 {
                let length = [0, 1, 9, 15, SMALL_BYTES - 1, SMALL_BYTES][random.random_range(0..6)];
                frames.push(Frame {
                    kind: if random.random_ratio(1, 8) { 1 } else { DATA },
                    flags: if random.random_ratio(1, 8) { 1 } else { 0 },
                    stream: if random.random_ratio(1, 8) { 3 } else { 1 },
                    // Small values make payloads look like headers.
                    payload: (0..length).map(|_| random.random_range(0..2)).collect(),
                });
            }
            let longest_read = [3, 40, 4_000][random.random_range(0..3)];
            let merged = merge_in_reads(&encode(&frames), || random.random_range(1..longest_read));
            assert_eq!(meaning(decode(&merged)), meaning(frames), "seed {seed}");
        }
    }

    #[test]
    fn http_1_is_left_alone_even_if_its_body_looks_like_frames() {
        let frames = encode(&vec![Frame { kind: DATA, flags: 0, stream: 1, payload: vec![7] }; 3]);
        let request = [b"POST / HTTP/1.1\r\n\r\n".as_slice(), &frames].concat();
        assert_eq!(merge_in_reads(&request, || 1_000), request);
    }
}
