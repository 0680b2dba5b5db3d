//! The answer to a request, whether this crate or the application gives it.

use std::error::Error;

use bytes::Bytes;
use http::Response;
use http_body_util::Either;
use http_body_util::combinators::UnsyncBoxBody;

use crate::body::FrameBody;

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
