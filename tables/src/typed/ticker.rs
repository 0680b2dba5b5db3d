//! `Ticker`: decides when a leader writes a [`Tick`], and how much time it reports. It has no I/O and no
//! clock.

use std::collections::BTreeMap;
use std::time::Duration;

use super::deadlines::{Clock, Reading, Step, Tick};
use super::hold::Hold;

/// The pause between two checks. It is longer if there are many clocks to read.
const PAUSE: Duration = Duration::from_millis(100);
const PAUSE_PER_CLOCK: Duration = Duration::from_micros(50);
/// The next leader does not know the time since the last tick. So a clock is advanced after a quarter of the
/// time to its next deadline, within these bounds.
const SAVED_EVERY: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(60)];
/// How long a clock gets no ticks after `apply` has ignored one.
const IGNORED_FOR: Duration = Duration::from_secs(10);
const MAX_STEPS: usize = 128;
/// How many deadlines a tick may handle, unless expiry is falling behind.
const USUAL_ROWS: usize = 512;
/// How far ticks grow for a backlog alone. Applying one must not hold up the group for long.
const BACKLOG_ROWS: usize = 4_096;
/// One tick is in flight at a time, so it must be able to handle as many deadlines as the writes beside it can set. Ticks grow by
/// this much more for each of those, up to [`MAX_ROWS`].
const ROWS_PER_WRITE: usize = 4;
const MAX_ROWS: usize = 1 << 16;
/// Ticks grow once they have left work undone for this long. A short burst is spread over small ones, which delay writes less.
const GROW_AFTER: Duration = Duration::from_millis(500);

/// Measures the time that passes during one leader's term.
#[doc(hidden)]
#[derive(Debug, Default)]
pub struct Ticker {
    /// For each tick's mark: when this leader measured the tick, or first saw it. Neither is earlier than the
    /// time that the tick reported.
    since: BTreeMap<u64, Duration>,
    paused_until: Duration,
    /// The steps of the tick that was applied since the last check.
    applied: Vec<Step>,
    /// By table and slot: until when the clock gets no ticks.
    ignored: BTreeMap<(String, Option<u16>), Duration>,
    /// Since when every tick has left work undone.
    behind_since: Option<Duration>,
    /// How many deadlines the last tick could handle.
    rows: usize,
    /// How many other entries were applied while that tick was in flight.
    concurrent_writes: usize,
    /// `None` if the group's history was never cut.
    hold: Option<Hold>,
    /// Whether a tick is due only to record that the hold is over.
    must_record_end_of_hold: bool,
}

#[doc(hidden)]
#[derive(Debug, PartialEq, Eq)]
pub enum Next {
    Write(Tick),
    /// Check again once the state has changed, but within these bounds.
    Wait {
        at_least: Duration,
        at_most: Option<Duration>,
    },
}

impl Ticker {
    /// A ticker for a group whose history resumed at this index after a restore or recovery.
    pub fn after_cut(resumed_at: u64) -> Self {
        Self { hold: Some(Hold::after_cut(resumed_at)), ..Self::default() }
    }

    /// Call this once a client's command has been applied in this term.
    pub fn note_client_write(&mut self) {
        self.end_hold();
    }

    fn is_held(&self) -> bool {
        self.hold.as_ref().is_some_and(|hold| !hold.is_over())
    }

    fn end_hold(&mut self) {
        if let Some(hold) = &mut self.hold
            && !hold.is_over()
        {
            hold.end();
            // The time since the last ticks belongs to the hold.
            self.since.clear();
        }
    }

    /// Call this when a tick has been applied.
    pub fn note_applied(&mut self, tick: Tick) {
        self.applied = tick.steps;
    }

    /// Call this with the number of other entries that were applied while a tick was in flight.
    pub fn note_concurrent_writes(&mut self, count: u64) {
        self.concurrent_writes = usize::try_from(count).unwrap_or(usize::MAX);
    }

    /// Suspends the clocks that the last tick should have advanced but did not, so that they neither fill the
    /// log nor starve the others.
    fn back_off_ignored_clocks(&mut self, clocks: &[Clock], now: Duration) {
        self.ignored.retain(|_, until| now < *until);
        for Step { table, slot, after, arms, .. } in std::mem::take(&mut self.applied) {
            // A clock that was deleted and created again has no mark either, but it has newer deadlines.
            let is_unchanged = clocks.iter().any(|clock| {
                (clock.slot, clock.reading.mark) == (slot, after)
                    && clock.table == table
                    && (after != 0 || clock.reading.waiting == arms)
            });
            if is_unchanged {
                if !self.ignored.keys().any(|(other, _)| *other == table) {
                    tracing::warn!(
                        table,
                        "these deadlines never expire, because `apply` does not pass ticks to their `expire`"
                    );
                }
                self.ignored.insert((table, slot), now + IGNORED_FOR);
            }
        }
    }

    /// `now` must be measured after the `clocks` were read, and `random` must be new.
    pub fn next(&mut self, mut clocks: Vec<Clock>, now: Duration, random: u64) -> Next {
        self.back_off_ignored_clocks(&clocks, now);
        if self.is_held() && self.hold.as_ref().is_some_and(|hold| hold.is_due_to_end(&clocks, now)) {
            self.end_hold();
        }
        self.must_record_end_of_hold =
            self.hold.as_ref().is_some_and(|hold| hold.has_unrecorded_end(&clocks));
        self.since = clocks
            .iter()
            .map(|clock| clock.reading.mark)
            .map(|mark| (mark, self.since.get(&mark).copied().unwrap_or(now)))
            .collect();
        let pause = PAUSE + PAUSE_PER_CLOCK * clocks.len() as u32;
        let soonest = clocks.iter().map(|clock| self.time_until_tick(clock, now)).min();
        clocks.retain(|clock| self.time_until_tick(clock, now).is_zero());
        if clocks.is_empty() {
            return Next::Wait { at_least: soonest.map_or(pause, |left| left.min(pause)), at_most: soonest };
        }
        clocks.sort_by_key(|clock| self.since[&clock.reading.mark]);
        let steps: Vec<_> = clocks.iter().take(MAX_STEPS).map(|clock| self.step_for(clock, now)).collect();
        self.resize_ticks(clocks.iter().any(|clock| clock.reading.is_behind), now);
        let mark = self.hold.as_ref().map_or(random, |hold| hold.mark(random));
        let tick = Tick { mark: mark | 1, most_rows: (self.rows / steps.len()) as u32, steps };
        self.since.insert(tick.mark, now);
        if clocks.len() <= MAX_STEPS && now >= self.paused_until {
            self.paused_until = now + pause;
        }
        Next::Write(tick)
    }

    fn resize_ticks(&mut self, is_behind: bool, now: Duration) {
        if is_behind {
            let since = *self.behind_since.get_or_insert(now);
            if now.saturating_sub(since) >= GROW_AFTER {
                self.rows *= 2;
            }
        } else {
            self.behind_since = None;
            self.rows /= 2;
        }
        let for_writers = self.concurrent_writes.saturating_mul(ROWS_PER_WRITE);
        let max_rows = BACKLOG_ROWS.saturating_add(for_writers).min(MAX_ROWS);
        self.rows = self.rows.clamp(USUAL_ROWS, max_rows);
    }

    fn time_since_tick(&self, clock: &Clock, now: Duration) -> Duration {
        now.saturating_sub(self.since[&clock.reading.mark])
    }

    fn time_until_tick(&self, clock: &Clock, now: Duration) -> Duration {
        match self.ignored.get(&(clock.table.clone(), clock.slot)) {
            Some(until) => until.saturating_sub(now),
            None if clock.reading.is_behind => Duration::ZERO,
            None if self.must_record_end_of_hold => self.paused_until.saturating_sub(now),
            None => interval(clock.reading)
                .saturating_sub(self.time_since_tick(clock, now))
                .max(self.paused_until.saturating_sub(now)),
        }
    }

    fn step_for(&self, clock: &Clock, now: Duration) -> Step {
        let passed = if self.is_held() { Duration::ZERO } else { self.time_since_tick(clock, now) };
        Step {
            table: clock.table.clone(),
            slot: clock.slot,
            after: clock.reading.mark,
            passed_us: passed.as_micros() as u64,
            arms: clock.reading.waiting,
        }
    }
}

/// How long after its last tick a clock needs the next one.
pub(super) fn interval(Reading { now_us, waiting, due_us, .. }: Reading) -> Duration {
    match due_us {
        Some(due_us) if waiting.is_none() => {
            let left = Duration::from_micros(due_us.saturating_sub(now_us));
            left.min((left / 4).clamp(SAVED_EVERY[0], SAVED_EVERY[1]))
        }
        _ => Duration::ZERO,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backlog_gets_large_ticks_only_beside_many_writes() {
        for (concurrent_writes, expected_rows) in [(0, 4_096), (500, 6_096), (u64::MAX, 65_536)] {
            let mut ticker = Ticker::default();
            ticker.note_concurrent_writes(concurrent_writes);
            for second in 0..20 {
                ticker.resize_ticks(true, Duration::from_secs(second));
            }
            assert_eq!(ticker.rows, expected_rows);
        }
    }
}
