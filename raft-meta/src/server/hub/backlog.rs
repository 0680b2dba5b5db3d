//! `Backlog`: where the events are that one watcher has yet to get. It has their places, and none of their bytes.

use std::collections::VecDeque;

use crate::store::{Place, Run};

/// A run goes on across fewer events of other keys than these. Passing them costs less than a search.
const MAX_RUN_GAP: u64 = 8;

#[derive(Default)]
pub(super) struct Backlog {
    /// In their order. They have all its events before `unseen`.
    runs: VecDeque<Run>,
    /// From here on, nobody has looked for its events yet. `None` if it is current.
    pub(super) unseen: Option<Place>,
    /// Whether it has no room for another run. Nobody looks for its events until it has got some.
    pub(super) is_full: bool,
    /// Up to this revision, the runs may have any number of other events.
    pub(super) rough_through: i64,
    /// The number of its last event among all that were looked at.
    last_sequence: u64,
}

impl Backlog {
    /// Notes its next event, which was the `sequence`th. If that would be a run too many, the backlog is full instead.
    pub(super) fn record(&mut self, place: Place, sequence: u64, max_runs: usize) {
        let (has_capacity, is_near) =
            (self.runs.len() < max_runs, sequence - self.last_sequence <= MAX_RUN_GAP);
        match self.runs.back_mut() {
            // Only whole revisions are sent, so one must always fit.
            Some(run) if is_near || !has_capacity && run.last.0 == place.0 => run.last = place,
            _ if has_capacity => self.runs.push_back(Run { first: place, last: place }),
            _ => (self.unseen, self.is_full) = (Some(place), true),
        }
        self.last_sequence = sequence;
    }

    /// Its events from `first` on and up to the revision `through` can be found only in the store.
    pub(super) fn record_roughly(&mut self, first: Place, through: i64) {
        self.runs.push_back(Run { first, last: (through, u32::MAX) });
        self.rough_through = through;
    }

    pub(super) fn is_empty(&self) -> bool {
        self.runs.is_empty()
    }

    /// The last revision, up to `through`, of which all its events are known.
    pub(super) fn known_through(&self, through: i64) -> i64 {
        self.unseen.map_or(through, |unseen| through.min(unseen.0 - 1))
    }

    /// The runs that begin in those revisions.
    pub(super) fn ready(&self, through: i64) -> impl Iterator<Item = Run> {
        let known = self.known_through(through);
        self.runs.iter().copied().take_while(move |run| run.first.0 <= known)
    }

    /// It has got all events before the revision `next`. Returns whether it was full, and has room again.
    pub(super) fn pass(&mut self, next: i64, max_runs: usize) -> bool {
        while self.runs.pop_front_if(|run| run.last.0 < next).is_some() {}
        match self.runs.front_mut() {
            Some(run) => run.first = run.first.max((next, 0)),
            None => self.runs.shrink_to(4),
        }
        let has_capacity = self.is_full && self.runs.len() <= max_runs / 2;
        self.is_full &= !has_capacity;
        has_capacity
    }
}
