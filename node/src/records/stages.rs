//! Divides the duration of a request among its stages. There is no I/O here.

use std::fmt::Write;
use std::time::Duration;

use hyper::header::{HeaderName, HeaderValue};
use openraft_engine::Timestamp;

/// The response header in which a node reports the stages of a forwarded request: microseconds in the order of [`Stage::ALL`],
/// separated by commas. Releases up to 0.5.0 neither send nor read it.
pub(crate) const STAGES_HEADER: HeaderName = HeaderName::from_static("openraft-stages");

/// Add variants only at the end, because of [`STAGES_HEADER`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// Waiting for the body, a leader, a permit or disk space, and any time that belongs to no other stage.
    Queue,
    /// On the way to another node and back.
    Forward,
    /// From the proposal until a quorum has the entry.
    Commit,
    /// From then until the entry is applied.
    Apply,
    /// Making sure that the state is fresh enough for a read.
    Confirm,
    /// Reading the state.
    Query,
    /// From the result until the response begins.
    Response,
}

impl Stage {
    pub(crate) const ALL: [Self; 7] =
        [Self::Queue, Self::Forward, Self::Commit, Self::Apply, Self::Confirm, Self::Query, Self::Response];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Queue => "queue",
            Self::Forward => "forward",
            Self::Commit => "commit",
            Self::Apply => "apply",
            Self::Confirm => "confirm",
            Self::Query => "query",
            Self::Response => "response",
        }
    }
}

/// The time that was spent in each stage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct StageTimes {
    nanos: [u64; Stage::ALL.len()],
}

impl StageTimes {
    pub(crate) fn get(&self, stage: Stage) -> Duration {
        Duration::from_nanos(self.nanos[stage as usize])
    }

    pub(crate) fn add(&mut self, stage: Stage, time: Duration) {
        let added = u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
        self.nanos[stage as usize] = self.nanos[stage as usize].saturating_add(added);
    }

    pub(crate) fn total(&self) -> Duration {
        Stage::ALL.into_iter().map(|stage| self.get(stage)).sum()
    }

    pub(crate) fn to_header(self) -> HeaderValue {
        let mut text = String::with_capacity(32);
        for nanos in self.nanos {
            write!(text, "{},", nanos / 1_000).expect("a string takes any text");
        }
        text.pop();
        let mut header = HeaderValue::try_from(text).expect("digits and commas are valid in a header");
        // No two values are alike, so keep them out of the connection's compression table.
        header.set_sensitive(true);
        header
    }

    /// Ignores the stages that a later release has added.
    pub(crate) fn from_header(header: &HeaderValue) -> Option<Self> {
        let mut times = Self::default();
        for (stage, micros) in Stage::ALL.into_iter().zip(header.to_str().ok()?.split(',')) {
            times.add(stage, Duration::from_micros(micros.parse().ok()?));
        }
        Some(times)
    }
}

/// Tracks the stage of one request. The times of its stages always add up to the time since its start.
#[derive(Clone, Copy, Debug)]
pub(super) struct Stopwatch {
    stage: Stage,
    since: Timestamp,
    times: StageTimes,
}

impl Stopwatch {
    pub(super) fn new(now: Timestamp) -> Self {
        Self { stage: Stage::Queue, since: now, times: StageTimes::default() }
    }

    pub(super) fn stage(&self) -> Stage {
        self.stage
    }

    /// More work follows, so the time since the last result was not spent on the response.
    pub(super) fn resume(&mut self) {
        if self.stage == Stage::Response {
            self.stage = Stage::Queue;
        }
    }

    pub(super) fn enter(&mut self, stage: Stage, now: Timestamp) {
        self.resume();
        self.times.add(self.stage, now.since(self.since));
        // The core reads the clock once per turn, so its `now` may be older.
        self.since = self.since.max(now);
        self.stage = stage;
    }

    /// Moves time from the current stage to those in which it was spent `elsewhere`.
    pub(super) fn attribute(&mut self, elsewhere: &StageTimes, now: Timestamp) {
        for stage in Stage::ALL {
            if stage == Stage::Response {
                continue;
            }
            let part = elsewhere.get(stage).min(now.since(self.since));
            self.times.add(stage, part);
            self.since = self.since + part;
        }
    }

    pub(super) fn read(&self, now: Timestamp) -> StageTimes {
        let mut times = self.times;
        times.add(self.stage, now.since(self.since));
        times
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::SmallRng;
    use rand::{Rng, SeedableRng};

    use super::*;

    fn at(ms: u64) -> Timestamp {
        Timestamp::ZERO + Duration::from_millis(ms)
    }

    fn millis(times: StageTimes) -> [u128; 7] {
        Stage::ALL.map(|stage| times.get(stage).as_millis())
    }

    #[test]
    fn the_pause_before_a_retry_is_queueing_and_only_the_last_pause_is_the_response() {
        let mut stopwatch = Stopwatch::new(at(0));
        stopwatch.enter(Stage::Forward, at(1));
        stopwatch.enter(Stage::Response, at(3));
        stopwatch.enter(Stage::Commit, at(23));
        stopwatch.enter(Stage::Apply, at(30));
        stopwatch.enter(Stage::Response, at(34));
        assert_eq!(millis(stopwatch.read(at(35))), [21, 2, 7, 4, 0, 0, 1]);
    }

    #[test]
    fn forwarding_keeps_only_the_time_that_the_other_node_does_not_account_for() {
        let mut stopwatch = Stopwatch::new(at(0));
        stopwatch.enter(Stage::Forward, at(1));
        let of_leader =
            StageTimes::from_header(&HeaderValue::from_static("1000,0,5000,2000,0,0,1000,77")).unwrap();
        stopwatch.attribute(&of_leader, at(13));
        assert_eq!(millis(stopwatch.read(at(13))), [2, 4, 5, 2, 0, 0, 0]);
    }

    #[test]
    fn the_stages_add_up_to_the_duration_whatever_another_node_reports() {
        let mut random = SmallRng::seed_from_u64(1);
        let pieces =
            ["0", "7", "1500", "18446744073709551615", "99999999999999999999", ",", ",", ",", "-", " ", "x"];
        let mut stopwatch = Stopwatch::new(at(0));
        let mut parsed_count = 0;
        for now in 0..5_000 {
            let length = random.random_range(0..8);
            let text: String = (0..length).map(|_| pieces[random.random_range(0..pieces.len())]).collect();
            if let Some(times) = StageTimes::from_header(&HeaderValue::try_from(text).unwrap()) {
                parsed_count += 1;
                stopwatch.attribute(&times, at(now));
            }
            let stage = Stage::ALL[random.random_range(0..Stage::ALL.len())];
            stopwatch.enter(stage, at(now.saturating_sub(random.random_range(0..3))));
            assert_eq!(stopwatch.read(at(now)).total(), Duration::from_millis(now));
        }
        assert!(parsed_count > 100, "{parsed_count}");
    }

    #[test]
    fn a_header_keeps_whole_microseconds() {
        let mut times = StageTimes::default();
        times.add(Stage::Commit, Duration::from_micros(1_234));
        times.add(Stage::Response, Duration::from_secs(9));
        assert_eq!(StageTimes::from_header(&times.to_header()), Some(times));
    }
}
