//! Classifies what responds to a JSON query at an address. Among other things, this keeps two processes from running
//! with the same node id.

use std::time::Duration;

use hyper::StatusCode;
use openraft_client::api::ErrorBody;
use openraft_client::exchange::{Answer, NoAnswer};
use serde::de::DeserializeOwned;

use crate::base::status::NodeStatus;

/// The timeout for connecting, and again for the response.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(2);

/// What was found at an address.
pub(crate) enum Found<T = NodeStatus> {
    /// No connection was accepted.
    Nobody,
    /// A node of this library, with its response.
    Node(Box<T>),
    /// A connection was accepted, but nothing arrived on it. A process that hangs or is suspended looks like this.
    Silent,
    /// A node that requires TLS or a token, which the query did not use.
    Closed,
    /// A node that cannot respond right now, with its reason. For example, a node of an earlier release whose
    /// connections are all in use.
    Unavailable(String),
    /// Something that is not a node of this library, or a node that does not support the query.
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
