//! `History`: the node's write statistics for the last ten minutes, and its recent events, for the status page
//! and for reports.
//!
//! There is no sampling task, so this costs an idle node nothing. Instead, the first write in each second
//! records the counters.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};

use openraft_engine::Timestamp;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::base::status::Verdict;

const KEPT_SECONDS: u64 = 600;
const KEPT_EVENTS: usize = 200;

/// Totals since the start: successful writes, their duration in microseconds, and failed writes.
pub(crate) type Totals = [u64; 3];

/// The health status, the number of failures that the cluster can tolerate, and its unreachable nodes.
pub(crate) type HealthSummary = (Verdict, usize, Vec<u64>);

pub(crate) struct History {
    started: Timestamp,
    /// The second after the last mark, counted from the start.
    next_mark: AtomicU64,
    past: Mutex<Past>,
}

#[derive(Default)]
struct Past {
    /// Each second that had a write, with the totals at its beginning.
    marks: VecDeque<(u64, Totals)>,
    events: VecDeque<Event>,
    /// The start and end of each outage, in milliseconds since the node started. The last may be ongoing.
    outages: VecDeque<(u64, Option<u64>)>,
    lacks_leader: bool,
    health: Option<HealthSummary>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Event {
    at_ms: u64,
    /// Whether the event reports a problem.
    is_fault: bool,
    text: String,
}

/// The response to `GET history`. Times are relative to the node's start.
#[cfg(feature = "routes")]
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Recent {
    pub(crate) id: u64,
    now_ms: u64,
    resident_bytes: Option<u64>,
    /// Each second in which the node had writes as a leader, and the [`Totals`] of that second alone.
    writes: Vec<(u64, Totals)>,
    /// The periods in which the node knew no leader, or the last health status was `down`.
    outages: Vec<(u64, Option<u64>)>,
    events: Vec<Event>,
}

impl Past {
    fn push_event(&mut self, at_ms: u64, is_fault: bool, text: String) {
        self.events.push_back(Event { at_ms, is_fault, text });
        self.events.drain(..self.events.len().saturating_sub(KEPT_EVENTS));
        let is_down = self.lacks_leader || matches!(self.health, Some((Verdict::Down, ..)));
        match (self.outages.back_mut().filter(|(_, end)| end.is_none()), is_down) {
            (Some((_, end)), false) => *end = Some(at_ms),
            (None, true) => self.outages.push_back((at_ms, None)),
            _ => {}
        }
        self.outages.drain(..self.outages.len().saturating_sub(KEPT_EVENTS));
    }
}

impl History {
    pub(crate) fn new(started: Timestamp) -> Self {
        let mut past = Past { lacks_leader: true, ..Past::default() };
        past.push_event(0, false, "this node started".to_owned());
        Self { started, next_mark: AtomicU64::new(0), past: Mutex::new(past) }
    }

    fn millis(&self, now: Timestamp) -> u64 {
        now.since(self.started).as_millis() as u64
    }

    /// Call this before a write is counted.
    pub(crate) fn mark(&self, now: Timestamp, totals: impl FnOnce() -> Totals) {
        let second = now.since(self.started).as_secs();
        if second < self.next_mark.load(Ordering::Relaxed) {
            return;
        }
        let mut past = self.past.lock();
        if self.next_mark.fetch_max(second + 1, Ordering::Relaxed) <= second {
            past.marks.push_back((second, totals()));
            while past.marks.pop_front_if(|(then, _)| *then + KEPT_SECONDS < second).is_some() {}
        }
    }

    /// Records the id and term of group 0's leader, or that there is none.
    pub(crate) fn record_leader(&self, now: Timestamp, leader: Option<(u64, u64)>) {
        let mut past = self.past.lock();
        let lacked_leader = std::mem::replace(&mut past.lacks_leader, leader.is_none());
        match (leader, lacked_leader) {
            (Some((id, term)), _) => {
                // The status may have been `down` only because there was no leader.
                past.health.take_if(|(status, ..)| *status == Verdict::Down);
                past.push_event(self.millis(now), false, format!("node {id} is the leader in term {term}"));
            }
            (None, false) => past.push_event(self.millis(now), true, "this node has no leader".to_owned()),
            (None, true) => {}
        }
    }

    /// Records the health status. The node only computes one on request: for the page, the metrics or `health`.
    pub(crate) fn record_health(
        &self,
        now: Timestamp,
        found: Option<HealthSummary>,
        text: impl FnOnce() -> String,
    ) {
        let mut past = self.past.lock();
        if std::mem::replace(&mut past.health, found.clone()) != found {
            past.push_event(self.millis(now), !matches!(found, Some((Verdict::Healthy, ..))), text());
        }
    }

    /// Records an event that is not a fault.
    pub(crate) fn record_event(&self, now: Timestamp, text: &str) {
        self.past.lock().push_event(self.millis(now), false, text.to_owned());
    }

    #[cfg(feature = "routes")]
    pub(crate) fn recent(&self, id: u64, now: Timestamp, totals: impl FnOnce() -> Totals) -> Recent {
        let past = self.past.lock();
        let now_ms = self.millis(now);
        let ends = past.marks.iter().skip(1).map(|(_, totals)| *totals).chain([totals()]);
        let writes = past.marks.iter().zip(ends).map(|((second, before), after)| {
            (*second, std::array::from_fn(|kind| after[kind].saturating_sub(before[kind])))
        });
        Recent {
            id,
            now_ms,
            resident_bytes: crate::base::process::resident_bytes(),
            writes: writes.filter(|(second, _)| second + KEPT_SECONDS >= now_ms / 1_000).collect(),
            outages: past.outages.iter().copied().collect(),
            events: past.events.iter().cloned().collect(),
        }
    }
}

#[cfg(all(test, feature = "routes"))]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Timestamp {
        Timestamp::from_nanos((1_000 + seconds) * 1_000_000_000)
    }

    #[test]
    fn each_second_has_its_own_writes_and_old_ones_are_dropped() {
        let history = History::new(at(0));
        for (second, before) in [(1, 0), (1, 1), (5, 2), (590, 3), (603, 7)] {
            history.mark(at(second), || [before, 10 * before, 0]);
        }
        let writes = |second| history.recent(1, at(second), || [8, 80, 1]).writes;
        assert_eq!(writes(603), [(5, [1, 10, 0]), (590, [4, 40, 0]), (603, [1, 10, 1])]);
        assert_eq!(writes(1_200), [(603, [1, 10, 1])]);
    }

    #[test]
    fn an_outage_lasts_while_there_is_no_leader_or_the_verdict_is_down() {
        let history = History::new(at(0));
        let judge = |second, verdict| {
            history.record_health(at(second), Option::map(verdict, |it| (it, 0, Vec::new())), String::new)
        };
        for (second, leader) in [(1, None), (2, Some((1, 1))), (5, None), (6, None)] {
            history.record_leader(at(second), leader);
        }
        judge(6, Some(Verdict::Down));
        history.record_leader(at(7), Some((2, 2)));
        [(9, Verdict::Down), (10, Verdict::Down), (12, Verdict::Degraded)]
            .into_iter()
            .for_each(|(at, it)| judge(at, Some(it)));
        let recent = history.recent(1, at(20), Totals::default);
        assert_eq!(recent.outages, [(0, Some(2_000)), (5_000, Some(7_000)), (9_000, Some(12_000))]);
        assert_eq!(
            recent.events.iter().map(|event| event.at_ms / 1_000).collect::<Vec<_>>(),
            [0, 2, 5, 6, 7, 9, 12]
        );
    }
}
