//! `Promise`: what a heartbeat asks for and what its answer gives, and how one `Duration` in the messages
//! encodes it.
//!
//! The messages of release 0.1.0 have no field for rest. So rest is stated as a promise that no leader of
//! that release asks for: [`REST`] is added to it. A follower of that release shortens it to its usual
//! promise, and so answers that it does not rest.

use std::time::Duration;

/// The least encoded promise that means rest.
const REST: Duration = Duration::from_secs(1 << 32);

/// A follower's promise not to vote for some time, as a leader asks for it or as the follower gives it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Promise {
    /// Only the promise.
    Plain(Duration),
    /// In a request: the follower should also rest for this time. In an answer: it rests for the time that
    /// was asked, and promises this one.
    WithRest(Duration),
}

impl Promise {
    /// Reads the field `promise` or `promised` of a message.
    #[inline]
    pub(crate) fn decode(field: Duration) -> Self {
        field.checked_sub(REST).map_or(Self::Plain(field), Self::WithRest)
    }

    /// The value for such a field.
    #[inline]
    pub(crate) fn encode(self) -> Duration {
        match self {
            Self::Plain(time) => time,
            Self::WithRest(time) => REST + time,
        }
    }

    /// How long the promise lasts.
    #[inline]
    pub(crate) fn time(self) -> Duration {
        let (Self::Plain(time) | Self::WithRest(time)) = self;
        time
    }

    /// The same promise, but for no longer than `longest`.
    #[inline]
    pub(crate) fn at_most(self, longest: Duration) -> Self {
        match self {
            Self::Plain(time) => Self::Plain(time.min(longest)),
            Self::WithRest(time) => Self::WithRest(time.min(longest)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn rest_is_encoded_as_a_promise_of_more_than_a_century() {
        for (promise, seconds) in [
            (Promise::Plain(Duration::ZERO), 0),
            (Promise::Plain(SECOND), 1),
            (Promise::WithRest(Duration::ZERO), 4_294_967_296),
            (Promise::WithRest(SECOND), 4_294_967_297),
        ] {
            assert_eq!(promise.encode(), Duration::from_secs(seconds));
            assert_eq!(Promise::decode(promise.encode()), promise);
        }
        assert_eq!(Promise::decode(Duration::MAX).encode(), Duration::MAX);
    }

    #[test]
    fn a_shortened_promise_still_states_rest() {
        assert_eq!(Promise::WithRest(2 * SECOND).at_most(SECOND), Promise::WithRest(SECOND));
        assert_eq!(Promise::Plain(2 * SECOND).at_most(SECOND), Promise::Plain(SECOND));
        assert_eq!(Promise::Plain(SECOND).at_most(2 * SECOND), Promise::Plain(SECOND));
    }
}
