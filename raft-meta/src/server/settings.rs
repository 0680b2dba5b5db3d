//! The configuration of a member.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use openraft_node::axum::http::Uri;

use super::methods::RequestLimits;
use crate::api::PartLimit;

/// The configuration of a member. None of it affects how a command is applied, so members may differ.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// Its name in the list of members.
    pub name: String,
    /// The client URLs that it advertises in that list.
    pub client_urls: Vec<String>,
    /// Whether the members' peer URLs begin with `https`.
    pub peers_use_tls: bool,
    /// A token expires when it has not been used for this long.
    pub token_ttl: Duration,
    /// The cost of hashing a new password, from 4 to 31. Each step doubles the time.
    pub bcrypt_cost: u32,
    /// The largest write. At most [`MOST_REQUEST_BYTES`](Self::MOST_REQUEST_BYTES).
    pub max_request_bytes: usize,
    /// See [`check`](crate::api::check).
    pub max_txn_ops: usize,
    /// How often an idle watcher that asked for progress notifications gets one.
    pub progress_interval: Duration,
    /// How much history this member keeps while it leads. With `None`, only clients compact.
    pub retention: Option<Retention>,
    /// While the stored versions take this many bytes, puts and lease grants are refused.
    pub quota_bytes: Option<u64>,
    /// The cache of the tables.
    pub cache_bytes: usize,
    /// The size of the buffer of recent events, which watchers get without reading the database.
    pub ring_bytes: usize,
}

/// How much history is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retention {
    /// Everything younger than this.
    Time(Duration),
    /// This many revisions.
    Revisions(i64),
}

impl Settings {
    /// The greatest value of `max_request_bytes`.
    pub const MOST_REQUEST_BYTES: usize = 15 << 20;

    /// The largest message that is read at all. Up to this size, a write that is too large gets etcd's own
    /// error.
    pub(super) fn max_message_bytes(&self) -> usize {
        self.max_request_bytes + (512 << 10)
    }

    pub(crate) fn request_limits(&self) -> RequestLimits {
        RequestLimits {
            max_bytes: self.max_message_bytes(),
            parts: PartLimit::for_operations(self.max_txn_ops),
        }
    }
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            name: "default".to_owned(),
            client_urls: Vec::new(),
            peers_use_tls: false,
            token_ttl: Duration::from_secs(300),
            bcrypt_cost: 10,
            max_request_bytes: 3 << 19,
            max_txn_ops: 128,
            progress_interval: Duration::from_secs(5),
            retention: None,
            quota_bytes: None,
            cache_bytes: 64 << 20,
            ring_bytes: 16 << 20,
        }
    }
}

/// Where a member listens, or is reached.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Url {
    /// Whether it begins with `https`.
    pub is_tls: bool,
    /// `host:port`.
    pub address: String,
}

impl FromStr for Url {
    /// Describes the expected format.
    type Err = String;

    fn from_str(url: &str) -> Result<Self, String> {
        let uri: Option<Uri> = url.trim().parse().ok();
        match uri.as_ref().map(|uri| (uri.scheme_str(), uri.host(), uri.port_u16(), uri.path())) {
            Some((Some(scheme @ ("http" | "https")), Some(host), Some(port), "/")) if !host.is_empty() => {
                Ok(Self { is_tls: scheme == "https", address: format!("{host}:{port}") })
            }
            _ => Err("expected a URL such as http://127.0.0.1:2379".to_owned()),
        }
    }
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "http{}://{}", if self.is_tls { "s" } else { "" }, self.address)
    }
}
