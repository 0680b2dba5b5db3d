//! `Promise`: what a heartbeat asks for and what its answer gives, and how one `Duration` in the messages
//! encodes it.
//!
//! The messages of release 0.1.0 have no field for quiescence. So it is encoded by adding [`QUIESCE`] to the
//! promise, which gives a value that no leader of that release asks for. A follower of that release cuts it down
//! to its usual promise, which means that it declines to quiesce.

use std::time::Duration;

/// The smallest encoded promise that means quiescence.
const QUIESCE: Duration = Duration::from_secs(1 << 32);

/// A follower's promise not to vote for some time, as a leader asks for it or as the follower gives it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Promise {
    /// Only the promise.
    Plain(Duration),
    /// In a request, asks the follower to also quiesce for this long. In a reply, the follower agrees to quiesce
    /// for the requested time, and this is the length of its promise.
    Quiesce(Duration),
}

impl Promise {
    /// Reads the field `promise` or `promised` of a message.
    #[inline]
    pub(crate) fn decode(field: Duration) -> Self {
        field.checked_sub(QUIESCE).map_or(Self::Plain(field), Self::Quiesce)
    }

    /// The value for such a field.
    #[inline]
    pub(crate) fn encode(self) -> Duration {
        match self {
            Self::Plain(time) => time,
            Self::Quiesce(time) => QUIESCE + time,
        }
    }

    /// How long the promise lasts.
    #[inline]
    pub(crate) fn time(self) -> Duration {
        let (Self::Plain(time) | Self::Quiesce(time)) = self;
        time
    }

    /// The same promise, but for no longer than `longest`.
    #[inline]
    pub(crate) fn at_most(self, longest: Duration) -> Self {
        match self {
            Self::Plain(time) => Self::Plain(time.min(longest)),
            Self::Quiesce(time) => Self::Quiesce(time.min(longest)),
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
            (Promise::Quiesce(Duration::ZERO), 4_294_967_296),
            (Promise::Quiesce(SECOND), 4_294_967_297),
        ] {
            assert_eq!(promise.encode(), Duration::from_secs(seconds));
            assert_eq!(Promise::decode(promise.encode()), promise);
        }
        assert_eq!(Promise::decode(Duration::MAX).encode(), Duration::MAX);
    }

    #[test]
    fn a_shortened_promise_still_states_rest() {
        assert_eq!(Promise::Quiesce(2 * SECOND).at_most(SECOND), Promise::Quiesce(SECOND));
        assert_eq!(Promise::Plain(2 * SECOND).at_most(SECOND), Promise::Plain(SECOND));
        assert_eq!(Promise::Plain(SECOND).at_most(2 * SECOND), Promise::Plain(SECOND));
    }
}
