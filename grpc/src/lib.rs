//! Serves [tonic] services on a node's own port, behind its TLS and tokens.
//!
//! ```ignore
//! let builder = builder.routes(|node| openraft_grpc::router(MyServer::new(MyService(node))));
//!
//! // In a handler:
//! let reply = self.0.write_once(command).await.map_err(openraft_grpc::status)?;
//! ```
//!
//! `examples/metastore` is a complete service. If clients keep many streams open on one channel, raise
//! `NodeBuilder::max_streams`.

use std::convert::Infallible;

use axum::Router;
use axum::extract::Request;
use axum::response::IntoResponse;
use openraft_client::api::Effect;
use openraft_client::{ReadError, WriteError};
use tonic::metadata::MetadataValue;
use tonic::server::NamedService;
use tonic::{Code, Status};
use tower_service::Service;

/// Returns routes for the methods of `service`, for `NodeBuilder::routes`. Use [`Router::merge`] to serve several.
///
/// Unlike tonic's own router, this has no fallback. So the node's status page stays, and unknown paths still get a 404, which gRPC
/// clients report as `UNIMPLEMENTED`.
pub fn router<S>(service: S) -> Router
where
    S: Service<Request, Error = Infallible> + NamedService + Clone + Send + Sync + 'static,
    S::Response: IntoResponse,
    S::Future: Send + 'static,
{
    Router::new().route_service(&format!("/{}/{{method}}", S::NAME), service)
}

/// Converts a [`WriteError`] or a [`ReadError`] into a status with the same message.
///
/// | write | code |
/// |---|---|
/// | Not written. Retry after a pause, on any node | `ABORTED` |
/// | Not written, and retrying will not help | `FAILED_PRECONDITION` |
/// | Not written, because its key has moved to another group | `ABORTED`, with [`MOVED`] in the metadata |
/// | Written, but the reply is gone | `UNKNOWN`, with [`WRITTEN`] in the metadata |
/// | The outcome is unknown, or its session is over | `UNKNOWN` |
///
/// gRPC libraries never generate `ABORTED` or `FAILED_PRECONDITION` themselves, so a client can rely on them. **After any
/// other code, the write may have taken effect.** That includes `UNAVAILABLE` and `UNKNOWN`, which a broken connection also
/// gives.
///
/// If your callers pass a retry token, "not written" covers only this call. They must keep their token, unless they get
/// [`MOVED`].
///
/// | read or change feed | code |
/// |---|---|
/// | Try another node | `UNAVAILABLE` |
/// | Retrying will not help | `FAILED_PRECONDITION` |
/// | The feed no longer has the next events | `OUT_OF_RANGE` |
/// | A restore or recovery has lost events that the consumer saw | `DATA_LOSS` |
pub fn status(error: impl HasCode) -> Status {
    let mut status = Status::new(error.grpc_code(), error.to_string());
    if let Some(flag) = error.grpc_flag() {
        status.metadata_mut().insert(flag, MetadataValue::from_static("true"));
    }
    status
}

/// The metadata key by which [`status`] says that a write has taken effect, although its reply is lost. The value is
/// `true`.
pub const WRITTEN: &str = "openraft-written";

/// The metadata key by which [`status`] says that a write's key has left the group. No call with the same retry token has
/// written it or ever will, so the caller needs a new token. The value is `true`.
pub const MOVED: &str = "openraft-moved";

/// An error that [`status`] can convert.
pub trait HasCode: std::error::Error {
    /// Returns its gRPC status code.
    fn grpc_code(&self) -> Code;

    /// Returns a metadata key that says more than the code can. The default is `None`.
    fn grpc_flag(&self) -> Option<&'static str> {
        None
    }
}

impl HasCode for WriteError {
    fn grpc_code(&self) -> Code {
        match (self, self.code().effect()) {
            // An earlier call in the same session may have taken effect.
            (Self::SessionOver { .. }, _) => Code::Unknown,
            (Self::Moved { .. }, _) | (_, Effect::NotTaken | Effect::Overloaded) => Code::Aborted,
            (_, Effect::Refused) => Code::FailedPrecondition,
            // No code means "done, but without a result". Clients would read any specific one as a failure.
            _ => Code::Unknown,
        }
    }

    fn grpc_flag(&self) -> Option<&'static str> {
        match self {
            Self::ReplyDropped => Some(WRITTEN),
            Self::Moved { .. } => Some(MOVED),
            _ => None,
        }
    }
}

impl HasCode for ReadError {
    fn grpc_code(&self) -> Code {
        match self {
            Self::Refused { .. } | Self::LeasesOff => Code::FailedPrecondition,
            Self::FellBehind { .. } => Code::OutOfRange,
            Self::HistoryCut(_) => Code::DataLoss,
            _ => Code::Unavailable,
        }
    }
}

#[cfg(test)]
mod tests {
    use openraft_client::HistoryCut;

    use super::*;

    #[test]
    fn a_write_that_may_have_taken_effect_never_shares_a_code_with_one_that_has_not() {
        let reason = String::new;
        for (error, code) in [
            (WriteError::NotWritten { reason: reason() }, Code::Aborted),
            (WriteError::Overloaded { reason: reason() }, Code::Aborted),
            (WriteError::NoMember { reason: reason() }, Code::Aborted),
            (WriteError::Moved { reason: reason() }, Code::Aborted),
            (WriteError::Refused { reason: reason() }, Code::FailedPrecondition),
            (WriteError::ReplyDropped, Code::Unknown),
            (WriteError::SessionOver { reason: reason() }, Code::Unknown),
            (WriteError::OutcomeUnknown { reason: reason() }, Code::Unknown),
        ] {
            let status = status(error.clone());
            assert_eq!((status.code(), status.message()), (code, &*error.to_string()));
            assert_eq!(status.metadata().contains_key(WRITTEN), error == WriteError::ReplyDropped);
            assert_eq!(status.metadata().contains_key(MOVED), matches!(error, WriteError::Moved { .. }));
        }
    }

    #[test]
    fn a_consumer_can_tell_why_its_feed_has_ended() {
        let errors = [
            ReadError::FellBehind { trimmed: 7 },
            ReadError::HistoryCut(HistoryCut::new(1, 9)),
            ReadError::Unavailable { reason: String::new() },
        ];
        assert_eq!(
            errors.map(|error| status(error).code()),
            [Code::OutOfRange, Code::DataLoss, Code::Unavailable]
        );
    }
}
