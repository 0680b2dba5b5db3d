//! Tracks the events that a watcher has yet to receive. It stores only their places, not their contents.

use std::collections::VecDeque;

use crate::store::{Place, Run};

/// A run extends across fewer unrelated events than this, because skipping them is cheaper than another lookup.
const MAX_RUN_GAP: u64 = 8;

#[derive(Default)]
pub(super) struct Backlog {
    /// In order. They contain all of the watcher's events before `unseen`.
    runs: VecDeque<Run>,
    /// The place from which the history has not been scanned for this watcher. `None` if it is current.
    pub(super) unseen: Option<Place>,
    /// Whether another run did not fit. Scans skip the watcher until it has received some of its events.
    pub(super) is_full: bool,
    /// Up to this revision, the runs may contain any number of unrelated events.
    pub(super) rough_through: i64,
    /// The sequence number of its last event among all events that the hub has examined.
    last_sequence: u64,
}

impl Backlog {
    /// Records the watcher's next event. If that needs a run that does not fit, marks the backlog as full
    /// instead.
    pub(super) fn record(&mut self, place: Place, sequence: u64, max_runs: usize) {
        let has_capacity = self.runs.len() < max_runs;
        let is_near = sequence - self.last_sequence <= MAX_RUN_GAP;
        match self.runs.back_mut() {
            // Only whole revisions are sent, so one must always fit.
            Some(run) if is_near || !has_capacity && run.last.0 == place.0 => run.last = place,
            _ if has_capacity => self.runs.push_back(Run { first: place, last: place }),
            _ => (self.unseen, self.is_full) = (Some(place), true),
        }
        self.last_sequence = sequence;
    }

    /// Records that the watcher's events from `first` up to revision `through` must be looked up in the store.
    pub(super) fn record_roughly(&mut self, first: Place, through: i64) {
        self.runs.push_back(Run { first, last: (through, u32::MAX) });
        self.rough_through = through;
    }

    pub(super) fn is_empty(&self) -> bool {
        self.runs.is_empty()
    }

    /// The last revision, at most `through`, up to which all of the watcher's events are known.
    pub(super) fn known_through(&self, through: i64) -> i64 {
        self.unseen.map_or(through, |unseen| through.min(unseen.0 - 1))
    }

    /// The runs that start no later than [`known_through`](Self::known_through).
    pub(super) fn ready(&self, through: i64) -> impl Iterator<Item = Run> {
        let known = self.known_through(through);
        self.runs.iter().copied().take_while(move |run| run.first.0 <= known)
    }

    /// Drops the delivered events before revision `next`. Returns whether a full backlog has capacity again.
    pub(super) fn pass(&mut self, next: i64, max_runs: usize) -> bool {
        while self.runs.pop_front_if(|run| run.last.0 < next).is_some() {}
        match self.runs.front_mut() {
            Some(run) => run.first = run.first.max((next, 0)),
            None => self.runs.shrink_to(4),
        }
        let has_capacity = self.is_full && self.runs.len() <= max_runs / 2;
        if has_capacity {
            self.is_full = false;
        }
        has_capacity
    }
}
