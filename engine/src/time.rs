//! `Timestamp`: an instant of a monotonic clock. The driver reads the clock and passes the instant to the
//! engine.

use std::fmt;
use std::time::Duration;

/// A monotonic instant: nanoseconds since an origin that the node's clock chose when it started.
///
/// Instants of different processes, or from before and after a restart, cannot be compared. They are never
/// sent or stored.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Timestamp(u64);

impl Timestamp {
    /// The clock's origin.
    pub const ZERO: Timestamp = Timestamp(0);

    /// The instant `nanos` nanoseconds after the clock's origin.
    pub const fn from_nanos(nanos: u64) -> Self {
        Self(nanos)
    }

    /// Nanoseconds since the clock's origin.
    pub const fn as_nanos(self) -> u64 {
        self.0
    }

    /// The earliest of these deadlines, or `None` if none is set.
    #[inline]
    pub fn earliest<const N: usize>(deadlines: [Option<Timestamp>; N]) -> Option<Timestamp> {
        // This runs in every turn, and takes fewer instructions than `flatten().min()`.
        let earliest =
            deadlines.iter().fold(u64::MAX, |min, deadline| min.min(deadline.map_or(u64::MAX, |at| at.0)));
        (earliest < u64::MAX || deadlines.iter().any(Option::is_some)).then_some(Timestamp(earliest))
    }

    /// The time from `earlier` to `self`; zero if `earlier` is not before `self`.
    pub fn since(self, earlier: Timestamp) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}

impl std::ops::Add<Duration> for Timestamp {
    type Output = Timestamp;

    /// Saturates at the greatest instant, some 580 years after the origin.
    fn add(self, rhs: Duration) -> Timestamp {
        Timestamp(self.0.saturating_add(u64::try_from(rhs.as_nanos()).unwrap_or(u64::MAX)))
    }
}

impl fmt::Debug for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", Duration::from_nanos(self.0))
    }
}

/// Formats a duration for messages: `300 ms`, `2.5 s`, `10 s`, `5 minutes`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HumanTime(pub Duration);

impl fmt::Display for HumanTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ms = (self.0.as_secs_f64() * 1000.0).round() as u64;
        let (unit, name) = match ms {
            0..1_000 => return write!(f, "{ms} ms"),
            1_000..120_000 => (1_000, "s"),
            _ => (60_000, "minutes"),
        };
        let tenths = (ms * 10 + unit / 2) / unit;
        match tenths % 10 {
            0 => write!(f, "{} {name}", tenths / 10),
            fraction => write!(f, "{}.{fraction} {name}", tenths / 10),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_earliest_deadline_is_none_only_if_none_is_set() {
        let values = [None, Some(0), Some(7), Some(u64::MAX)].map(|nanos| nanos.map(Timestamp::from_nanos));
        for one in values {
            for other in values {
                assert_eq!(Timestamp::earliest([one, None, other]), one.into_iter().chain(other).min());
            }
        }
    }

    #[test]
    fn timestamps_add_durations_and_a_difference_is_never_negative() {
        let (early, late) = (Timestamp::from_nanos(7), Timestamp::from_nanos(10));
        assert_eq!((early.as_nanos(), early + Duration::from_nanos(3)), (7, late));
        assert_eq!((late.since(early), early.since(late)), (Duration::from_nanos(3), Duration::ZERO));
    }

    #[test]
    fn a_time_for_people_has_the_digits_that_matter() {
        for (ns, words) in [
            (2_999_999_750, "3 s"),
            (999_999_999, "1 s"),
            (300_000_000, "300 ms"),
            (2_460_000_000, "2.5 s"),
            (119_940_000_000, "119.9 s"),
            (120_000_000_000, "2 minutes"),
            (150_000_000_000, "2.5 minutes"),
            (0, "0 ms"),
        ] {
            assert_eq!(HumanTime(Duration::from_nanos(ns)).to_string(), words);
        }
    }
}
