//! Reads request bodies in such a way that a slow client cannot stall the node.
//!
//! - A body must arrive at [`MIN_RATE`]. It is aborted once it lags behind by [`MAX_LAG`].
//! - It is charged to the memory budget as its bytes arrive, not by the size that its sender announces.
//! - It never waits for memory. If there is too little, lagging bodies are evicted, or else it is refused.
//! - Together, the bodies always leave part of the budget for log entries.

pub(crate) mod memory;
#[cfg(test)]
mod tests;

use std::fmt::Display;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt;
use hyper::StatusCode;
use hyper::body::Body;
use openraft_adapters::Env;
use openraft_client::api::Code;
use openraft_core::Config;
use openraft_engine::{HumanTime, Timestamp};

use self::memory::{BodyMemory, Reserve, Upload};

/// In bytes per second.
const MIN_RATE: u64 = 8 << 10;
/// The same as the time that a client has to send the request head.
const MAX_LAG: Duration = Duration::from_secs(30);
/// A body up to this size is not charged to the budget, so small requests are read no matter how much other
/// clients hold. A connection's buffers are larger than this anyway.
pub(crate) const FREE_BYTES: usize = 16 << 10;
/// How much of a refused body is read and discarded. A client that is still sending when its connection closes
/// may never see the response.
const MAX_DISCARDED_BYTES: u64 = 64 << 20;

/// The reason a request body could not be read. Returned from a route, it becomes a response in the node's
/// standard error format.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum BodyError {
    /// The body is larger than the route allows.
    #[error("the request body is larger than {limit} bytes")]
    TooLarge {
        /// The size of the body in bytes, or `None` if it was not read to the end.
        size: Option<u64>,
        /// The maximum size in bytes.
        limit: u64,
    },
    /// The body fell too far behind the minimum transfer rate, or was behind when another request needed its
    /// memory.
    #[error(
        "the request body arrived at less than {} KiB per second and fell {} behind; nothing was done",
        MIN_RATE >> 10,
        HumanTime(*behind)
    )]
    TooSlow {
        /// How far the body had fallen behind.
        behind: Duration,
    },
    /// The node has no memory available for the body right now.
    #[error("{reason}")]
    Overloaded {
        /// A message that names the limit that was reached.
        reason: String,
    },
    /// The connection broke, or the client gave up.
    #[error("the request body is incomplete: {cause}")]
    Incomplete {
        /// A description of what happened.
        cause: String,
    },
}

impl BodyError {
    /// Returns the error code that a node responds with for this error.
    pub fn code(&self) -> Code {
        match self {
            Self::TooLarge { .. } => Code::Refused,
            Self::TooSlow { .. } | Self::Incomplete { .. } => Code::NotProposed,
            Self::Overloaded { .. } => Code::Overloaded,
        }
    }

    /// Returns the HTTP status that a node responds with for this error.
    pub fn status(&self) -> StatusCode {
        match self {
            Self::TooLarge { .. } => StatusCode::PAYLOAD_TOO_LARGE,
            Self::TooSlow { .. } => StatusCode::REQUEST_TIMEOUT,
            Self::Overloaded { .. } => StatusCode::TOO_MANY_REQUESTS,
            Self::Incomplete { .. } => StatusCode::BAD_REQUEST,
        }
    }
}

#[cfg(feature = "routes")]
impl axum::response::IntoResponse for BodyError {
    fn into_response(self) -> axum::response::Response {
        let body = openraft_client::api::ErrorBody::new(self.code(), self.to_string());
        (self.status(), axum::Json(body)).into_response()
    }
}

/// Creates the memory for a node's bodies. If the budget barely fits the largest entry, their share is zero, but
/// two ordinary bodies must still be able to overlap.
pub(crate) fn memory_for(config: &Config) -> BodyMemory {
    BodyMemory::new(share_of(config)).at_least(config.memory_budget_bytes / 8)
}

/// How many bytes of the budget all bodies together may take. They leave a quarter of the memory for entries, and
/// at least a leader's largest message, so that a follower can always accept what its leader sends.
fn share_of(config: &Config) -> u64 {
    let for_entries = config.memory_budget_bytes / 2;
    let largest_entry = config.max_proposal_bytes.saturating_add(openraft_adapters::ENTRY_OVERHEAD_BYTES);
    for_entries.saturating_sub((for_entries / 4).max(largest_entry).max(config.replication.max_append_bytes))
}

/// The time up to which a body has kept up with the minimum rate, after `bytes` more have arrived at `now`. Being
/// fast earns no credit: a body that stalls starts to lag immediately.
fn advance_pace(before: Timestamp, bytes: usize, now: Timestamp) -> Timestamp {
    now.min(before + Duration::from_nanos((bytes as u64).saturating_mul(1_000_000_000) / MIN_RATE))
}

pub(crate) async fn read<B>(
    mut body: B,
    limit: u64,
    env: &Env,
    memory: &BodyMemory,
    reserve: Reserve<'_>,
) -> Result<Bytes, BodyError>
where
    B: Body<Data = Bytes, Error: Display> + Unpin,
{
    let mut upload = Upload::new(memory, reserve);
    let announced = body.size_hint().lower();
    // The bytes so far, or why they are being discarded.
    let mut arrived =
        if announced > limit { Err(BodyError::TooLarge { size: None, limit }) } else { Ok(BytesMut::new()) };
    let mut size = 0;
    let mut on_pace_until = env.now();
    loop {
        let frame = tokio::select! {
            biased;
            () = upload.evicted() => None,
            frame = body.frame() => Some(frame),
            () = async { env.sleep_until(on_pace_until + MAX_LAG).await } => None,
        };
        let chunk = match frame {
            Some(Some(Ok(frame))) => frame.into_data().unwrap_or_default(),
            Some(Some(Err(error))) => {
                return Err(arrived.err().unwrap_or(BodyError::Incomplete { cause: error.to_string() }));
            }
            Some(None) => break,
            None => {
                return Err(arrived
                    .err()
                    .unwrap_or(BodyError::TooSlow { behind: env.now().since(on_pace_until) }));
            }
        };
        let now = env.now();
        size += chunk.len() as u64;
        on_pace_until = advance_pace(on_pace_until, chunk.len(), now);
        arrived = arrived.and_then(|mut bytes| {
            if size > limit {
                return Err(BodyError::TooLarge { size: None, limit });
            }
            // A complete body does not wait for anything, and its write reserves its own memory.
            if size > FREE_BYTES as u64 && !body.is_end_stream() {
                upload.hold(size, on_pace_until, now).map_err(|reason| BodyError::Overloaded { reason })?;
            }
            bytes.extend_from_slice(&chunk);
            Ok(bytes)
        });
        if let Err(error) = &arrived {
            upload.release();
            if size > limit.saturating_add(MAX_DISCARDED_BYTES) {
                return Err(error.clone());
            }
        }
    }
    if size > limit {
        return Err(BodyError::TooLarge { size: Some(size), limit });
    }
    if size < announced {
        return Err(BodyError::Incomplete { cause: format!("it ended after {size} of {announced} bytes") });
    }
    arrived.map(BytesMut::freeze)
}
