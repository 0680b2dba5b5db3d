//! What is found at an address that is asked a question in JSON. So two processes do not run with the same
//! node id.

use std::time::Duration;

use hyper::StatusCode;
use openraft_client::api::ErrorBody;
use openraft_client::exchange::{Answer, NoAnswer};
use serde::de::DeserializeOwned;

use crate::base::status::NodeStatus;

/// How long a connection and the answer on it may take, each.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(2);

/// What was found at an address.
pub(crate) enum Found<T = NodeStatus> {
    /// No connection was accepted.
    Nobody,
    /// A node of this library, with its answer.
    Node(Box<T>),
    /// A connection was accepted and nothing came on it. A process that hangs, or was stopped, looks like
    /// that.
    Silent,
    /// A node that requires TLS or a token, and was asked without.
    Closed,
    /// A node that cannot answer now, for example one of an earlier release whose connections are all in use.
    /// With its reason.
    Unavailable(String),
    /// Something that is no node of this library, or a node that does not know the question.
    Other,
}

impl<T: DeserializeOwned> From<Result<Answer, NoAnswer>> for Found<T> {
    fn from(asked: Result<Answer, NoAnswer>) -> Self {
        match asked {
            Ok(answer) if answer.requires_tls() || answer.requires_token() => Self::Closed,
            Ok(answer) if answer.status == StatusCode::SERVICE_UNAVAILABLE => {
                ErrorBody::of(&answer.body).map_or(Self::Other, |error| Self::Unavailable(error.message))
            }
            Ok(answer) => serde_json::from_slice(&answer.body).map_or(Self::Other, Self::Node),
            Err(NoAnswer::NotSent(_)) => Self::Nobody,
            Err(NoAnswer::Silent(_)) => Self::Silent,
            Err(_) => Self::Other,
        }
    }
}
