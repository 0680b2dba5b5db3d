//! The time by which a client needs its answer. Writes, orders and reads that are made for its request end
//! before that, so that the client learns the reason, and not only that its time is over.
//!
//! The deadline belongs to the future of the request. So it holds in the application's routes too, but not in
//! tasks that they start.

use std::time::Duration;

use hyper::HeaderMap;
use openraft_adapters::Env;
use openraft_client::api::WITHIN_HEADER;
use openraft_engine::Timestamp;
use tokio::task::futures::TaskLocalFuture;

/// How long before the client's deadline the node answers: a tenth of the time, and at most this.
const MAX_MARGIN: Duration = Duration::from_millis(500);

tokio::task_local! {
    static DEADLINE: Option<Deadline>;
}

/// It has its clock with it, because a route may call another node of the process.
pub(crate) struct Deadline {
    env: Env,
    at: Timestamp,
}

/// The future of a request, with the deadline of its client.
pub(crate) type InTime<F> = TaskLocalFuture<Option<Deadline>, F>;

impl Deadline {
    /// The deadline that a request states, which has just arrived.
    pub(crate) fn of(headers: &HeaderMap, env: &Env) -> Option<Self> {
        let within = Duration::from_millis(headers.get(WITHIN_HEADER)?.to_str().ok()?.parse().ok()?);
        Some(Self { env: env.clone(), at: env.now() + (within - MAX_MARGIN.min(within / 10)) })
    }
}

/// Lets `deadline` hold while `request` runs.
pub(crate) fn in_time<F: Future>(deadline: Option<Deadline>, request: F) -> InTime<F> {
    DEADLINE.scope(deadline, request)
}

/// The time for a call whose own limit is `limit_ms`. It is less if the call is made for a client that waits
/// less.
pub(crate) fn time_for(limit_ms: u64) -> Duration {
    let left =
        DEADLINE.try_with(|deadline| deadline.as_ref().map(|Deadline { env, at }| at.since(env.now())));
    left.ok().flatten().unwrap_or(Duration::MAX).min(Duration::from_millis(limit_ms))
}

#[cfg(test)]
mod tests {
    use hyper::header::{HeaderName, HeaderValue};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_call_ends_a_little_before_its_client_gives_up_and_never_after_its_own_limit() {
        for (stated, expected) in
            [("0", 0), ("1000", 900), ("9000", 8_500), ("18446744073709551615", 600_000), ("-1", 600_000)]
        {
            let header = (HeaderName::from_static(WITHIN_HEADER), HeaderValue::from_static(stated));
            let deadline = Deadline::of(&HeaderMap::from_iter([header]), &Env::tokio());
            let time = in_time(deadline, async { time_for(600_000) }).await;
            assert_eq!(time.as_millis(), expected, "{stated}");
        }
        assert_eq!(time_for(7), Duration::from_millis(7));
    }
}
