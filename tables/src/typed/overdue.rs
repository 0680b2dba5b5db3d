//! `OverdueDetector`: notices deadlines that were postponed, or whose clock has stopped for whatever reason. It has no
//! clock of its own.
//!
//! It is independent of the [`Ticker`](super::Ticker), so it also works if the application never starts one. It only
//! compares what it reads from one check to the next.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::deadlines::Clock;
use super::ticker::interval;
use crate::error::Error;
use crate::view::View;

/// How late a tick must be before its clock counts as stopped.
const GRACE: Duration = Duration::from_secs(10);

/// Watches the clocks of one group, on its leader.
#[doc(hidden)]
#[derive(Debug, Default)]
pub struct OverdueDetector {
    /// By table and slot.
    clocks: BTreeMap<(String, Option<u16>), Watched>,
}

/// A value that every applied tick changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Progress {
    /// The mark of the last tick.
    Ticked(u64),
    /// The clock has had no tick. It may have been deleted and created again since the last check, but then its oldest
    /// deadline has another version.
    New { oldest_version: u64 },
}

#[derive(Clone, Copy, Debug)]
struct Watched {
    progress: Progress,
    /// The first check that saw this progress.
    seen_at: Duration,
    /// The first check at which a tick should have followed.
    late_since: Option<Duration>,
}

impl OverdueDetector {
    /// Whether the last check found no clocks. The next can then wait until the tables change.
    pub fn is_idle(&self) -> bool {
        self.clocks.is_empty()
    }

    /// Returns the names of the tables with a stopped clock or a postponed deadline. `now` must never decrease.
    ///
    /// # Errors
    /// If a read fails.
    pub fn check(&mut self, tables: &View, now: Duration) -> Result<BTreeSet<String>, Error> {
        let earlier = std::mem::take(&mut self.clocks);
        let mut overdue = BTreeSet::new();
        for clock in tables.clocks()? {
            let Some(progress) = progress_of(&clock, tables)? else { continue };
            if clock.has_postponed(tables)? {
                overdue.insert(clock.table.clone());
            }
            let name = (clock.table, clock.slot);
            let mut watched = match earlier.get(&name) {
                Some(watched) if watched.progress == progress => *watched,
                _ => Watched { progress, seen_at: now, late_since: None },
            };
            if clock.reading.is_behind || now - watched.seen_at >= interval(clock.reading) {
                watched.late_since.get_or_insert(now);
            }
            if watched.late_since.is_some_and(|since| now - since >= GRACE) {
                overdue.insert(name.0.clone());
            }
            self.clocks.insert(name, watched);
        }
        Ok(overdue)
    }
}

/// `None` for a new clock whose deadlines have all been cancelled.
fn progress_of(clock: &Clock, tables: &View) -> Result<Option<Progress>, Error> {
    if clock.reading.mark != 0 {
        return Ok(Some(Progress::Ticked(clock.reading.mark)));
    }
    Ok(clock.oldest_waiting(tables)?.map(|oldest_version| Progress::New { oldest_version }))
}
