//! Response types: for HTTP requests, whether this crate or the application serves them, and for stream
//! messages.

use std::error::Error;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use http::Response;
use http_body_util::Either;
use http_body_util::combinators::UnsyncBoxBody;
use openraft_adapters::ServerError;
use serde::Serialize;

use crate::body::FrameBody;
use crate::wire;
use crate::wire::frame::Kind;

pub(super) type BoxError = Box<dyn Error + Send + Sync>;
/// The body of an answer of this crate, or of the application.
pub(super) type AnyBody = Either<FrameBody, UnsyncBoxBody<Bytes, HandlerError>>;
pub(super) type Answered = Result<Response<AnyBody>, HandlerError>;

/// Any error of a handler. With a bare [`BoxError`], the compiler cannot prove that a connection is `Send`.
pub(super) struct HandlerError(BoxError);

impl HandlerError {
    pub(super) fn of(error: impl Into<BoxError>) -> Self {
        Self(error.into())
    }
}

impl From<HandlerError> for BoxError {
    fn from(failed: HandlerError) -> Self {
        failed.0
    }
}

/// The kind and the payload of the answer to a message on a stream, or why the core gives none.
pub(super) type CoreAnswer = Result<(Kind, Vec<u8>), ServerError>;
pub(super) type Answering = BoxFuture<'static, CoreAnswer>;

/// Encodes the reply of a core when it comes.
pub(super) fn encoded<A: Serialize + 'static>(
    kind: Kind,
    reply: BoxFuture<'static, Result<A, ServerError>>,
) -> Answering {
    reply.map(move |reply| reply.map(|reply| (kind, wire::to_payload(&reply)))).boxed()
}
