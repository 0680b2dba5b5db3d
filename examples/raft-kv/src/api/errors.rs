//! The errors of the HTTP interface: JSON with a code, a message and, if known, the leader's address.

use axum::Json;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};

use crate::limits::LimitError;
use crate::state::NO_VERSION;
use crate::wire::{BAD_KEY, ErrorBody, ErrorCode};

/// An error response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ApiError(pub(crate) ErrorBody);

impl ApiError {
    pub(super) fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        Self(ErrorBody { code, message: message.into(), leader: None, version: None })
    }

    /// Adds the leader's address.
    pub(super) fn with_leader(mut self, leader: Option<String>) -> Self {
        self.0.leader = leader;
        self
    }

    /// The key has the version `current`, not `wanted`.
    pub(super) fn version_mismatch(key: &str, wanted: u64, current: u64) -> Self {
        let found = describe_version(current);
        let wanted = describe_version(wanted);
        let message = format!("the key {key:?} has {found}, not {wanted}; nothing was changed");
        Self(ErrorBody { code: ErrorCode::VersionMismatch, message, leader: None, version: Some(current) })
    }
}

/// Describes the version of a key for an error message.
pub(super) fn describe_version(version: u64) -> String {
    match version {
        NO_VERSION => "no value".to_owned(),
        version => format!("version {version}"),
    }
}

/// The HTTP status for each code. It is enough to decide what to do: 504 is a timeout, 503 is temporary, and
/// with 4xx the caller must change the request.
pub(super) fn http_status(code: ErrorCode) -> StatusCode {
    match code {
        ErrorCode::NotFound | ErrorCode::UnknownRoute => StatusCode::NOT_FOUND,
        ErrorCode::MethodNotAllowed => StatusCode::METHOD_NOT_ALLOWED,
        BAD_KEY | ErrorCode::BadQuery | ErrorCode::BadBody => StatusCode::BAD_REQUEST,
        ErrorCode::ValueTooLarge => StatusCode::PAYLOAD_TOO_LARGE,
        ErrorCode::NotLeader => StatusCode::MISDIRECTED_REQUEST,
        ErrorCode::TransferFailed | ErrorCode::ChangeRefused | ErrorCode::VersionMismatch => {
            StatusCode::CONFLICT
        }
        ErrorCode::PreconditionFailed => StatusCode::PRECONDITION_FAILED,
        ErrorCode::NotProposed | ErrorCode::OutcomeUnknown | ErrorCode::ReadTimedOut => {
            StatusCode::GATEWAY_TIMEOUT
        }
        ErrorCode::Overloaded | ErrorCode::Stopped | ErrorCode::NotReady => StatusCode::SERVICE_UNAVAILABLE,
        ErrorCode::Other => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

impl From<LimitError> for ApiError {
    fn from(error: LimitError) -> Self {
        let code = match error {
            LimitError::EmptyKey | LimitError::KeyTooLarge(_) => BAD_KEY,
            LimitError::ValueTooLarge(_) => ErrorCode::ValueTooLarge,
        };
        Self::new(code, error.to_string())
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        (http_status(self.0.code), Json(self.0)).into_response()
    }
}
