//! The gRPC transport. tonic frames the messages of streams. A unary answer is framed here, because it may come
//! in pieces.
//!
//! Requests may be compressed with gzip. Answers never are, which every client must accept.

use std::convert::Infallible;
use std::future::{Ready, ready};
use std::io::Read;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};
use flate2::read::MultiGzDecoder;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use http_body_util::StreamBody;
use hyper::body::Frame;
use openraft_node::axum::body::Body;
use openraft_node::axum::extract::Request;
use openraft_node::axum::http::header::CONTENT_TYPE;
use openraft_node::axum::http::{HeaderMap, HeaderName, HeaderValue};
use openraft_node::axum::response::Response;
use openraft_node::network_http::OnDrop;
use tonic::codec::{Codec, CompressionEncoding, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::metadata::MetadataMap;
use tonic::server::{Grpc, StreamingService};
use tonic::{Code, Status, Streaming};

use super::filler::completed;
use super::methods::{Context, Encoded, Method, reason_of, timeout_of, too_large};
use super::{Answer, Pieces, Server};
use crate::api::Error;

/// The flag and the length before each message.
const PREFIX_BYTES: usize = 5;
/// The most that is preallocated for the first piece of an answer.
const RESERVED_BYTES: usize = 512 << 10;
/// An answer up to this size does not count against the budget for responses.
const UNTRACKED_BYTES: usize = 32 << 10;
const SNAPSHOT: &str = "/etcdserverpb.Maintenance/Snapshot";

pub(super) async fn call(server: Server, method: &'static Method, mut request: Request) -> Response {
    let server = server.on_connection_of(&mut request);
    let mut response = answer(server, method, request).await.unwrap_or_else(refusal);
    response
        .headers_mut()
        .insert(HeaderName::from_static("grpc-accept-encoding"), HeaderValue::from_static("gzip"));
    response
}

async fn answer(server: Server, method: &'static Method, request: Request) -> Result<Response, Error> {
    let timeout = timeout_of(request.headers())?;
    if !method.is_stream() {
        return unary(server, method, timeout, request).await;
    }
    let grpc = Grpc::new(Opaque).max_decoding_message_size(server.shared.settings.max_message_bytes());
    let responses = server.shared.responses.clone();
    let call = Call { context: Context::of(&request), server, method, timeout };
    let response = grpc.accept_compressed(CompressionEncoding::Gzip).streaming(call, request).await;
    // A backup holds one message at a time, and cannot be resumed.
    if method.grpc == SNAPSHOT {
        return Ok(response.map(Body::new));
    }
    Ok(response.map(|body| Body::new(responses.track(body, OnDrop::InviteRetry))))
}

async fn unary(
    server: Server,
    method: &'static Method,
    timeout: Option<Duration>,
    request: Request,
) -> Result<Response, Error> {
    let context = Context::of(&request);
    let max_bytes = server.shared.settings.max_message_bytes();
    let deadline = timeout.map(|timeout| server.shared.env.now() + timeout);
    let has_gzip = match request.headers().get("grpc-encoding").map(HeaderValue::as_bytes) {
        None | Some(b"identity") => false,
        Some(b"gzip") => true,
        Some(_) => {
            return Err(Error::new(Code::Unimplemented, "raft-meta only supports gzip compression"));
        }
    };
    let message = match only_message(server.read_body(request.into_body(), max_bytes + PREFIX_BYTES).await?)?
    {
        (false, message) => message,
        // Read it as a body again, so that its inflated size counts against the memory for bodies.
        (true, message) if has_gzip => {
            server.read_body(inflate(&message, max_bytes)?.into(), max_bytes).await?
        }
        (true, _) => {
            return Err(Error::new(
                Code::Internal,
                "the message is compressed, but grpc-encoding does not say how",
            ));
        }
    };
    let shared = server.shared.clone();
    let answer = method.ask_until(server, context, deadline, Encoded::Protobuf(message)).await?;
    let length = u32::try_from(answer.protobuf_bytes()).map_err(|_| {
        Error::new(
            Code::ResourceExhausted,
            "the response exceeds gRPC's 4 GiB message limit: read the range in pages",
        )
    })?;
    let mut first = Vec::with_capacity(PREFIX_BYTES + RESERVED_BYTES.min(length as usize));
    first.put_u8(0);
    first.put_u32(length);
    answer.put_protobuf(&mut first);
    let left = u64::from(length).saturating_sub((first.len() - PREFIX_BYTES) as u64);
    let more = answer.more_protobuf().map(|pieces| completed(pieces, left));
    let is_small = more.is_none() && first.len() <= UNTRACKED_BYTES;
    let later_frames = stream::unfold(Some(more), next_frame);
    let body = if is_small {
        let frames = stream::iter([Frame::data(first.into())]).chain(later_frames);
        Body::new(StreamBody::new(frames.map(Ok::<_, Infallible>)))
    } else {
        // Unused capacity would not be counted.
        first.shrink_to_fit();
        let later = StreamBody::new(later_frames.map(Ok::<_, Infallible>).boxed());
        Body::new(shared.responses.track(later, OnDrop::Refuse).starting_with(first.into()))
    };
    let mut response = Response::new(body);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    Ok(response)
}

/// Produces the frames after the first one: any further pieces, and then the trailers. The outer `Option` is
/// `None` once the trailers have been sent.
async fn next_frame(pieces: Option<Option<Pieces>>) -> Option<(Frame<Bytes>, Option<Option<Pieces>>)> {
    let Some(mut pieces) = pieces? else { return Some((trailers(None), None)) };
    Some(match pieces.try_next().await {
        Ok(Some(piece)) => (Frame::data(piece), Some(Some(pieces))),
        end => (trailers(end.err()), None),
    })
}

/// Extracts the single message of a unary request. Returns whether it is compressed, and its bytes.
fn only_message(body: Bytes) -> Result<(bool, Bytes), Error> {
    match body.split_first_chunk::<PREFIX_BYTES>() {
        Some((&[flag @ (0 | 1), ref length @ ..], rest))
            if u32::from_be_bytes(*length) as usize == rest.len() =>
        {
            Ok((flag == 1, body.slice(PREFIX_BYTES..)))
        }
        _ => Err(Error::new(Code::Internal, "the request is not exactly one complete message")),
    }
}

fn inflate(compressed: &[u8], max_bytes: usize) -> Result<Vec<u8>, Error> {
    let mut message = Vec::new();
    match MultiGzDecoder::new(compressed).take(max_bytes as u64 + 1).read_to_end(&mut message) {
        Ok(bytes) if bytes > max_bytes => Err(too_large(None, max_bytes)),
        Ok(_) => Ok(message),
        Err(error) => Err(Error::new(Code::Internal, format!("the message is not valid gzip: {error}"))),
    }
}

fn trailers(error: Option<Error>) -> Frame<Bytes> {
    let mut trailers = match error {
        Some(error) => refusal(error).into_parts().0.headers,
        None => {
            HeaderMap::from_iter([(HeaderName::from_static("grpc-status"), HeaderValue::from_static("0"))])
        }
    };
    trailers.remove(CONTENT_TYPE);
    Frame::trailers(trailers)
}

pub(super) fn refusal(error: Error) -> Response {
    status_of(error).into_http()
}

fn status_of(error: Error) -> Status {
    Status::with_metadata(error.code, &*error.message, MetadataMap::from_headers(reason_of(&error)))
}

struct Call {
    server: Server,
    method: &'static Method,
    context: Context,
    timeout: Option<Duration>,
}

impl StreamingService<Bytes> for Call {
    type Response = Box<dyn Answer>;
    type ResponseStream = BoxStream<'static, Result<Box<dyn Answer>, Status>>;
    type Future = Ready<Result<tonic::Response<Self::ResponseStream>, Status>>;

    fn call(&mut self, request: tonic::Request<Streaming<Bytes>>) -> Self::Future {
        let max_bytes = self.server.shared.settings.max_message_bytes();
        let requests =
            request.into_inner().map_ok(Encoded::Protobuf).map_err(move |status| match status.code() {
                Code::OutOfRange => too_large(None, max_bytes),
                code => Error::new(code, status.message()),
            });
        let answers = self.method.call_within(
            self.server.clone(),
            self.context.clone(),
            self.timeout,
            requests.boxed(),
        );
        ready(
            answers
                .map(|answers| tonic::Response::new(answers.map_err(status_of).boxed()))
                .map_err(status_of),
        )
    }
}

/// A codec that leaves message types to the methods, so that tonic's code is compiled only once.
struct Opaque;

impl Codec for Opaque {
    type Encode = Box<dyn Answer>;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for Opaque {
    type Item = Box<dyn Answer>;
    type Error = Status;

    fn encode(&mut self, answer: Box<dyn Answer>, out: &mut EncodeBuf<'_>) -> Result<(), Status> {
        let mut bytes = Vec::new();
        answer.put_protobuf(&mut bytes);
        out.put_slice(&bytes);
        Ok(())
    }
}

impl Decoder for Opaque {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, message: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(message.copy_to_bytes(message.remaining())))
    }
}
