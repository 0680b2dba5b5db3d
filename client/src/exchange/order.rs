//! Admin requests with a deadline: a node must not start one after its caller has given up.
//!
//! A request can be delayed indefinitely, on a broken link or in the socket of a paused process. So "within
//! five seconds" does not tell the node when the caller gives up, and the two machines' clocks may disagree.
//! Instead, the caller reads the node's clock and states the deadline on that clock:
//!
//! 1. The request has `?` in [`UNTIL_HEADER`]. The node does nothing, and answers 428 with [`CLOCK_HEADER`].
//! 2. The caller adds its remaining time, and sends the request again with that [`Moment`].
//!
//! The node reads its clock before the caller reads its own, so the moment is never later than the caller's
//! deadline. Earlier releases ignore the header, and execute the first request.

use std::fmt;
use std::time::Duration;

use hyper::StatusCode;
use hyper::header::HeaderValue;
use openraft_engine::{HumanTime, StoreId};

use super::{Answer, Exchange, NoAnswer, Request};
use crate::api::WITHIN_HEADER;

/// The request header with the [`Moment`] from which the node must not start it, or with [`ASKS_FOR_CLOCK`].
pub const UNTIL_HEADER: &str = "openraft-until";
/// The value of [`UNTIL_HEADER`] by which a caller asks for the node's clock.
pub const ASKS_FOR_CLOCK: &str = "?";
/// The response header in which the node reports its current [`Moment`].
pub const CLOCK_HEADER: &str = "openraft-clock";

/// A time on the clock of one node, as `STORE/MILLISECONDS`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Moment {
    /// Identifies the node. Behind a load balancer, the second request may reach a different one.
    pub store_id: StoreId,
    /// The time since the node's start.
    pub uptime: Duration,
}

impl Moment {
    /// Creates the moment at which the node with this store has been running for `uptime`.
    pub fn new(store_id: StoreId, uptime: Duration) -> Self {
        Self { store_id, uptime }
    }

    /// Parses a header value. Returns `None` if it is not a moment.
    pub fn of(header: &HeaderValue) -> Option<Self> {
        let (store, milliseconds) = header.to_str().ok()?.split_once('/')?;
        let store_id = StoreId(u128::from_str_radix(store, 16).ok()?);
        Some(Self { store_id, uptime: Duration::from_millis(milliseconds.parse().ok()?) })
    }

    /// Formats the moment as a header value, rounded down to milliseconds.
    pub fn to_header(self) -> HeaderValue {
        HeaderValue::try_from(self.to_string()).expect("it has only digits, letters and a slash")
    }
}

impl fmt::Display for Moment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}/{}", self.store_id.0, milliseconds(self.uptime))
    }
}

fn milliseconds(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

impl Exchange {
    /// Like [`ask`](Self::ask), but the node only starts the request `within` this time, however late it
    /// arrives. The response may take up to `margin` longer. This costs a second round trip. Nodes on release
    /// 0.3.0 or earlier start the request whenever it arrives.
    ///
    /// # Errors
    /// Fails like [`ask`](Self::ask).
    pub async fn order(
        &self,
        target: &str,
        request: Request,
        within: Duration,
        margin: Duration,
    ) -> Result<Answer, NoAnswer> {
        if within.is_zero() {
            return Err(NoAnswer::NotSent("the deadline has already passed".to_owned()));
        }
        let end = self.env.now() + within;
        let first = request.clone().header(UNTIL_HEADER, HeaderValue::from_static(ASKS_FOR_CLOCK));
        let answer = self.ask(target, first, within.saturating_add(margin)).await?;
        if answer.status != StatusCode::PRECONDITION_REQUIRED {
            return Ok(answer);
        }
        let Some(clock) = answer.headers.get(CLOCK_HEADER).and_then(Moment::of) else { return Ok(answer) };
        let left = end.since(self.env.now());
        if left.is_zero() {
            return Err(NoAnswer::NotSent(format!(
                "it did not report its clock within {}",
                HumanTime(within)
            )));
        }
        let until = Moment { uptime: clock.uptime.saturating_add(left), ..clock };
        let request =
            request.header(UNTIL_HEADER, until.to_header()).header(WITHIN_HEADER, milliseconds(left).into());
        self.ask(target, request, left.saturating_add(margin)).await.map_err(|error| match error {
            NoAnswer::Silent(_) => NoAnswer::Silent(within.saturating_add(margin)),
            error => error,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_moment_is_read_as_it_was_written_and_a_changed_one_is_refused_or_read_as_another() {
        let mut state = 1_u128;
        let mut draw = || {
            state = state.wrapping_mul(0x2360_ed05_1fc6_5da4_4385_df64_9fcc_f645).wrapping_add(1);
            state >> (state >> 121)
        };
        for _ in 0..2_000 {
            let moment = Moment::new(StoreId(draw()), Duration::from_millis(draw() as u64));
            assert_eq!(Moment::of(&moment.to_header()), Some(moment));
            let mut changed = moment.to_string().into_bytes();
            let at = draw() as usize % changed.len();
            changed[at] = b" /?-.z\xff"[draw() as usize % 7];
            let read = Moment::of(&HeaderValue::from_bytes(&changed).unwrap());
            assert!(read != Some(moment) || changed == moment.to_string().as_bytes(), "{changed:?}");
        }
        assert_eq!(Moment::of(&HeaderValue::from_static(ASKS_FOR_CLOCK)), None);
    }
}
