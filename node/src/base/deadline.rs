//! The time by which a client needs its answer. Writes, changes and reads that are made for its request end
//! before that, so that the client learns the reason, and not only that its time is over.
//!
//! The deadline belongs to the future of the request. So it holds in the application's routes too, but not in
//! tasks that they start.
//!
//! A time counts from the arrival of the request, which may be late. So the caller of an operator's request also
//! states its end on this node's clock (`client/src/exchange/order.rs`), and the request is not begun after that.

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

/// Why a request is not begun.
pub(crate) const DEADLINE_PASSED: &str = "the request's deadline passed before it could start";

/// The pause before the next attempt to reach the leader.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(20);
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
pub(crate) type WithDeadline<F> = TaskLocalFuture<Option<Deadline>, F>;

/// Why a request is answered at once, and not carried out.
pub(crate) enum Rejection {
    /// Its caller has asked for this moment.
    Clock(Moment),
    /// Its caller has given up.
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
    /// The deadline of a request that has just arrived. `node` gives the store of the node and the time of its start, unless
    /// it has ended.
    pub(crate) fn of_request(
        headers: &HeaderMap,
        env: &Env,
        node: impl FnOnce() -> Option<(StoreId, Timestamp)>,
    ) -> Result<Option<Self>, Rejection> {
        let stated = Self::of(headers, env);
        let Some((until, (store_id, started))) =
            headers.get(UNTIL_HEADER).and_then(|until| Some((until, node()?)))
        else {
            return Ok(stated);
        };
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

    /// The deadline by the time that a request states, which has just arrived.
    fn of(headers: &HeaderMap, env: &Env) -> Option<Self> {
        let within = Duration::from_millis(headers.get(WITHIN_HEADER)?.to_str().ok()?.parse().ok()?);
        Some(Self { env: env.clone(), at: env.now() + (within - MAX_MARGIN.min(within / 10)) })
    }
}

/// Lets `deadline` hold while `request` runs.
pub(crate) fn with_deadline<F: Future>(deadline: Option<Deadline>, request: F) -> WithDeadline<F> {
    DEADLINE.scope(deadline, request)
}

/// The time for a call whose own limit is `limit_ms`. It is less if the call is made for a client that waits
/// less.
pub(crate) fn cap_timeout_ms(limit_ms: u64) -> Duration {
    cap_timeout(Duration::from_millis(limit_ms))
}

/// Like [`cap_timeout_ms`].
pub(crate) fn cap_timeout(limit: Duration) -> Duration {
    let left =
        DEADLINE.try_with(|deadline| deadline.as_ref().map(|Deadline { env, at }| at.since(env.now())));
    left.ok().flatten().unwrap_or(Duration::MAX).min(limit)
}

/// Lets `work` have a deadline `limit` from now, unless it has an earlier one.
pub(crate) fn with_timeout<F: Future>(env: &Env, limit: Duration, work: F) -> WithDeadline<F> {
    let now = env.now();
    with_deadline(Some(Deadline { env: env.clone(), at: now + cap_timeout(limit) }), work)
}

/// The time is over.
pub(crate) struct Elapsed;

/// Like [`Env::timeout`], but `work` takes no step at `end` or later. A timeout gives it one more, however long
/// the process was paused.
pub(crate) async fn before<T>(
    env: &Env,
    end: Timestamp,
    work: impl Future<Output = T>,
) -> Result<T, Elapsed> {
    let mut work = pin!(work);
    let in_time = poll_fn(|context| match env.now() < end {
        true => work.as_mut().poll(context).map(Ok),
        false => Poll::Ready(Err(Elapsed)),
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
