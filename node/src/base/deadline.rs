//! The deadline of a client's request. Writes, membership changes and reads on its behalf give up a little
//! earlier, so that the client learns the reason instead of just timing out.
//!
//! The deadline is local to the request's future. So it also applies in the application's routes, but not in
//! tasks that they spawn.
//!
//! A timeout counts from the request's arrival, which may be delayed. So an admin request also carries an absolute
//! deadline on this node's clock (`client/src/exchange/order.rs`), after which it is not started.

use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::Full;
use hyper::{HeaderMap, Response, StatusCode};
use openraft_adapters::Env;
use openraft_client::api::{Code, WITHIN_HEADER};
use openraft_client::shared::order::{ASKS_FOR_CLOCK, CLOCK_HEADER, Moment, UNTIL_HEADER};
use openraft_engine::{StoreId, Timestamp};
use tokio::task::futures::TaskLocalFuture;

use super::answers::refusal;

/// The error message for a request that is too late to start.
pub(crate) const DEADLINE_PASSED: &str = "the request's deadline passed before it could start";

/// The pause before the next attempt to reach the leader.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(20);
/// The node responds a tenth of the timeout before the client's deadline, but at most this much earlier.
const MAX_MARGIN: Duration = Duration::from_millis(500);

tokio::task_local! {
    static DEADLINE: Option<Deadline>;
}

/// Carries its own clock, because a route may call another node in the same process.
pub(crate) struct Deadline {
    env: Env,
    at: Timestamp,
}

/// A request's future, with its client's deadline in scope.
pub(crate) type WithDeadline<F> = TaskLocalFuture<Option<Deadline>, F>;

/// Why a request is answered immediately instead of being executed.
pub(crate) enum Rejection {
    /// The caller has asked for this node's clock.
    Clock(Moment),
    /// The caller has already given up.
    Late,
}

impl Rejection {
    pub(crate) fn answer(self) -> Response<Full<Bytes>> {
        let Self::Clock(now) = self else { return refusal(Code::NotProposed, DEADLINE_PASSED) };
        let mut answer =
            refusal(Code::NotProposed, "resend the request with a deadline based on this node's clock");
        *answer.status_mut() = StatusCode::PRECONDITION_REQUIRED;
        answer.headers_mut().insert(CLOCK_HEADER, now.to_header());
        answer
    }
}

impl Deadline {
    /// The deadline of a request that has just arrived. `node` returns the node's store id and start time, or `None`
    /// if the node has stopped.
    pub(crate) fn of_request(
        headers: &HeaderMap,
        env: &Env,
        node: impl FnOnce() -> Option<(StoreId, Timestamp)>,
    ) -> Result<Option<Self>, Rejection> {
        let stated = Self::of(headers, env);
        let Some(until) = headers.get(UNTIL_HEADER) else { return Ok(stated) };
        let Some((store_id, started)) = node() else { return Ok(stated) };
        let now = Moment::new(store_id, env.now().since(started));
        if until == ASKS_FOR_CLOCK {
            return Err(Rejection::Clock(now));
        }
        match Moment::of(until).filter(|until| until.store_id == now.store_id) {
            None => Ok(stated),
            Some(until) if until.uptime <= now.uptime => Err(Rejection::Late),
            Some(until) => {
                let at = started + until.uptime;
                Ok(Some(Self { env: env.clone(), at: stated.map_or(at, |stated| stated.at.min(at)) }))
            }
        }
    }

    /// The deadline that follows from the timeout header of a request that has just arrived.
    fn of(headers: &HeaderMap, env: &Env) -> Option<Self> {
        let within = Duration::from_millis(headers.get(WITHIN_HEADER)?.to_str().ok()?.parse().ok()?);
        Some(Self { env: env.clone(), at: env.now() + (within - MAX_MARGIN.min(within / 10)) })
    }
}

/// Runs `request` with `deadline` in scope.
pub(crate) fn with_deadline<F: Future>(deadline: Option<Deadline>, request: F) -> WithDeadline<F> {
    DEADLINE.scope(deadline, request)
}

/// Like [`cap_timeout`], with the limit in milliseconds.
pub(crate) fn cap_timeout_ms(limit_ms: u64) -> Duration {
    cap_timeout(Duration::from_millis(limit_ms))
}

/// Shortens a call's own `limit` to the time that is left until the current deadline, if there is one.
pub(crate) fn cap_timeout(limit: Duration) -> Duration {
    let left =
        DEADLINE.try_with(|deadline| deadline.as_ref().map(|Deadline { env, at }| at.since(env.now())));
    left.ok().flatten().unwrap_or(Duration::MAX).min(limit)
}

/// Runs `work` with a deadline of `limit` from now, unless an earlier one is in scope.
pub(crate) fn with_timeout<F: Future>(env: &Env, limit: Duration, work: F) -> WithDeadline<F> {
    let now = env.now();
    with_deadline(Some(Deadline { env: env.clone(), at: now + cap_timeout(limit) }), work)
}

/// The deadline has passed.
pub(crate) struct Elapsed;

/// Like [`Env::timeout`], but never polls `work` at or after `end`. An ordinary timeout polls it once more, no
/// matter how long the process was paused.
pub(crate) async fn before<T>(
    env: &Env,
    end: Timestamp,
    work: impl Future<Output = T>,
) -> Result<T, Elapsed> {
    let mut work = pin!(work);
    let in_time = poll_fn(|context| {
        if env.now() < end { work.as_mut().poll(context).map(Ok) } else { Poll::Ready(Err(Elapsed)) }
    });
    env.timeout(end.since(env.now()), in_time).await.unwrap_or(Err(Elapsed))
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
            let time = with_deadline(deadline, async { cap_timeout_ms(600_000) }).await;
            assert_eq!(time.as_millis(), expected, "{stated}");
        }
        assert_eq!(cap_timeout_ms(7), Duration::from_millis(7));
    }
}
