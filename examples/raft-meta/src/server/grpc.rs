//! gRPC: tonic cuts the messages and writes the status.

use std::future::{Ready, ready};

use bytes::{Buf, Bytes};
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use openraft_node::axum::body::Body;
use openraft_node::axum::extract::Request;
use openraft_node::axum::response::Response;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::metadata::MetadataMap;
use tonic::server::{Grpc, StreamingService, UnaryService};
use tonic::{Code, Status, Streaming};

use super::Server;
use super::methods::{Answer, Encoded, Method, needs_leader, reason_of, too_large};
use crate::api::Error;

/// The flag and the length before each message.
const PREFIX_BYTES: usize = 5;

pub(super) async fn call(server: Server, method: &'static Method, request: Request) -> Response {
    let most_bytes = server.shared.settings.max_message_bytes();
    let call = Call { needs_leader: needs_leader(request.headers()), server, method };
    let mut grpc = Grpc::new(Opaque).max_decoding_message_size(most_bytes);
    if method.is_stream() {
        return grpc.streaming(call, request).await.map(Body::new);
    }
    let (head, body) = request.into_parts();
    match call.server.read_body(body, most_bytes + PREFIX_BYTES).await {
        Ok(whole) => grpc.unary(call, Request::from_parts(head, Body::from(whole))).await.map(Body::new),
        Err(error) => refusal(error),
    }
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
    needs_leader: bool,
}

impl UnaryService<Bytes> for Call {
    type Response = Box<dyn Answer>;
    type Future = BoxFuture<'static, Result<tonic::Response<Box<dyn Answer>>, Status>>;

    fn call(&mut self, request: tonic::Request<Bytes>) -> Self::Future {
        let answer =
            self.method.ask(self.server.clone(), self.needs_leader, Encoded::Protobuf(request.into_inner()));
        Box::pin(async { answer.await.map(tonic::Response::new).map_err(status_of) })
    }
}

impl StreamingService<Bytes> for Call {
    type Response = Box<dyn Answer>;
    type ResponseStream = BoxStream<'static, Result<Box<dyn Answer>, Status>>;
    type Future = Ready<Result<tonic::Response<Self::ResponseStream>, Status>>;

    fn call(&mut self, request: tonic::Request<Streaming<Bytes>>) -> Self::Future {
        let most_bytes = self.server.shared.settings.max_message_bytes();
        let requests =
            request.into_inner().map_ok(Encoded::Protobuf).map_err(move |status| match status.code() {
                Code::OutOfRange => too_large(None, most_bytes),
                code => Error::new(code, status.message()),
            });
        let answers = self.method.call(self.server.clone(), self.needs_leader, requests.boxed());
        ready(
            answers
                .map(|answers| tonic::Response::new(answers.map_err(status_of).boxed()))
                .map_err(status_of),
        )
    }
}

/// Leaves the types of messages to the methods, so that tonic's code is compiled once.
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
        out.reserve(answer.protobuf_bytes());
        answer.put_protobuf(out);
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
