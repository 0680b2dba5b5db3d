//! How a request has ended.

use hyper::{HeaderMap, Response, StatusCode};
use openraft_client::api::Effect;
use openraft_client::{ReadError, WriteError};

/// How a request has ended, for [`OpenRequest::finish`](crate::OpenRequest::finish).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RequestOutcome {
    /// It was executed. The application's reply may still say no.
    Ok,
    /// It was invalid, or the application refused it. Retrying will not help.
    Rejected,
    /// The caller lacks the credentials or the permission for it.
    Denied,
    /// It had no effect, because there was no leader or this node cannot serve.
    Unavailable,
    /// It had no effect, because the node or the leader is overloaded.
    Overloaded,
    /// It failed in a way that leaves its effect open.
    Unknown,
    /// The caller gave up. A write may still take effect.
    Cancelled,
}

impl RequestOutcome {
    pub(crate) const ALL: [Self; 7] = [
        Self::Ok,
        Self::Rejected,
        Self::Denied,
        Self::Unavailable,
        Self::Overloaded,
        Self::Unknown,
        Self::Cancelled,
    ];

    /// Returns its name in logs and metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Rejected => "rejected",
            Self::Denied => "denied",
            Self::Unavailable => "unavailable",
            Self::Overloaded => "overloaded",
            Self::Unknown => "unknown",
            Self::Cancelled => "cancelled",
        }
    }

    pub(crate) fn of_effect(effect: Effect) -> Self {
        match effect {
            Effect::Done => Self::Ok,
            Effect::NotTaken => Self::Unavailable,
            Effect::Overloaded => Self::Overloaded,
            Effect::Refused => Self::Rejected,
            _ => Self::Unknown,
        }
    }

    /// What the head of an HTTP or gRPC response says.
    pub(crate) fn of_response<B>(response: &Response<B>) -> Self {
        if let Some(outcome) = Self::of_grpc_status(response.headers()) {
            return outcome;
        }
        match response.status() {
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => Self::Denied,
            StatusCode::TOO_MANY_REQUESTS => Self::Overloaded,
            StatusCode::SERVICE_UNAVAILABLE => Self::Unavailable,
            status if status.is_client_error() => Self::Rejected,
            status if status.is_server_error() => Self::Unknown,
            _ => Self::Ok,
        }
    }

    /// What the headers or trailers of a gRPC response say, if anything.
    pub(crate) fn of_grpc_status(headers: &HeaderMap) -> Option<Self> {
        headers.get("grpc-status").map(|code| Self::of_grpc_code(code.as_bytes()))
    }

    fn of_grpc_code(code: &[u8]) -> Self {
        match code {
            b"0" => Self::Ok,
            // PERMISSION_DENIED and UNAUTHENTICATED.
            b"7" | b"16" => Self::Denied,
            // RESOURCE_EXHAUSTED.
            b"8" => Self::Overloaded,
            // CANCELLED, UNKNOWN, DEADLINE_EXCEEDED, INTERNAL, UNAVAILABLE and DATA_LOSS.
            b"1" | b"2" | b"4" | b"13" | b"14" | b"15" => Self::Unknown,
            _ => Self::Rejected,
        }
    }
}

impl From<&WriteError> for RequestOutcome {
    fn from(error: &WriteError) -> Self {
        match error {
            // An earlier call in the same session may have taken effect.
            WriteError::SessionOver { .. } => Self::Unknown,
            _ => Self::of_effect(error.code().effect()),
        }
    }
}

impl From<&ReadError> for RequestOutcome {
    fn from(error: &ReadError) -> Self {
        match error {
            ReadError::Refused { .. }
            | ReadError::LeasesOff
            | ReadError::Moved { .. }
            | ReadError::FellBehind { .. }
            | ReadError::HistoryCut(_) => Self::Rejected,
            _ => Self::Unavailable,
        }
    }
}
