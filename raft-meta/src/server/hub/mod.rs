//! `Hub`: the last events, and which watchers they concern.
//!
//! A watcher has no queue, but a [`Backlog`] of places. One that is *current* is told of each new event that it wants, so a
//! compaction does not end a watcher to which nothing has happened. One that *lags* waits for a scan of the history, which all
//! such watchers share. A stream is woken only for events of its own. One lock covers the backlogs, the revision, and the adding
//! of a watcher.

mod backlog;
mod spans;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;

use openraft_node::adapters::Tuning;
use tokio::sync::Notify;

use self::backlog::Backlog;
use self::spans::{Spans, WatcherId};
use super::notices::{SharedEvent, WatcherEvent};
use crate::api::{Event, KeyValue};
use crate::store::{Head, Page, Place, Run, Selection};

/// How many runs all watchers have together, about, and the bounds on the share of each.
const TOTAL_RUNS: usize = 1 << 20;
const RUNS_PER_WATCHER: (usize, usize) = (4, 4_096);
/// A step of a scan ends when it has looked at so many events and watchers. Writes wait for its lock.
const MAX_CHECKS_PER_STEP: usize = 16_384;
/// An event is encoded in advance for so many watchers. That doubles its room in the ring.
const MIN_WATCHERS_TO_ENCODE: usize = 4;

const FIRST_WATCHER: WatcherId = (0, i64::MIN);

pub(super) struct Hub {
    revision: i64,
    compacted: i64,
    auth_revision: u64,
    /// All events from the revision `ring_from` on, and perhaps some of the one before.
    ring: VecDeque<(Place, Arc<SharedEvent>)>,
    ring_from: i64,
    ring_bytes: usize,
    max_ring_bytes: usize,
    watching: Watching,
    /// Where the scans of the ring and of the store go on. Each sweeps upwards, and then returns to the oldest watcher.
    ring_cursor: Place,
    store_cursor: Place,
    last_stream: u64,
}

/// A watcher whose backlog is full is neither current nor lagging.
#[derive(Default)]
struct Watching {
    watchers: BTreeMap<WatcherId, Watcher>,
    current: Spans,
    lagging: Spans,
    /// The lagging ones, by where their scan begins.
    unseen: BTreeSet<(Place, WatcherId)>,
    streams: BTreeMap<u64, Stream>,
    /// How many runs they may have together.
    runs: usize,
    /// How many events were looked at.
    examined: u64,
    /// Is told when a watcher begins to lag.
    has_lagging: Arc<Notify>,
}

struct Watcher {
    selection: Selection,
    start: i64,
    backlog: Backlog,
}

#[derive(Default)]
struct Stream {
    /// The watchers that have events to get.
    due: BTreeSet<i64>,
    /// Whether it is also woken when a scan has found nothing for it.
    awaits_scan: bool,
    wake: Arc<Notify>,
}

/// What a watcher gets next.
pub(super) enum Next {
    /// These events are all before this revision.
    Events(Vec<WatcherEvent>, i64),
    /// These runs are in the store, and are whole up to this revision.
    Stored(Vec<Run>, i64),
}

impl Stream {
    fn settle(&mut self, id: i64, backlog: &Backlog) {
        if backlog.ready(i64::MAX).next().is_none() {
            self.due.remove(&id);
        } else if self.due.insert(id) && self.due.len() == 1 {
            self.wake.notify_one();
        }
        if std::mem::take(&mut self.awaits_scan) {
            self.wake.notify_one();
        }
    }
}

impl Watching {
    fn max_runs(&self) -> usize {
        (self.runs / self.watchers.len().max(1)).clamp(RUNS_PER_WATCHER.0, RUNS_PER_WATCHER.1)
    }

    /// Lets `change` move a watcher's backlog, and files the watcher accordingly.
    fn change(&mut self, id: WatcherId, change: impl FnOnce(&mut Backlog)) {
        let Watcher { selection: Selection { span, .. }, backlog, .. } =
            self.watchers.get_mut(&id).expect("it is known");
        let lagged_at = backlog.unseen.filter(|unseen| self.unseen.remove(&(*unseen, id)));
        change(backlog);
        match backlog.unseen.filter(|_| !backlog.is_full) {
            Some(unseen) => {
                self.unseen.insert((unseen, id));
                if lagged_at.is_none() {
                    self.current.remove(id, span);
                    self.lagging.add(id, span);
                    self.has_lagging.notify_waiters();
                }
            }
            None => {
                self.lagging.remove(id, span);
                if backlog.is_full { self.current.remove(id, span) } else { self.current.add(id, span) }
            }
        }
        self.streams.get_mut(&id.0).expect("a stream ends after its watchers").settle(id.1, backlog);
    }

    /// Tells the current watchers of a new event. Returns how many want it.
    fn notify_current(&mut self, place: Place, kv: &KeyValue) -> usize {
        let (max_runs, mut full, mut told) = (self.max_runs(), Vec::new(), 0);
        self.examined += 1;
        for id in self.current.near(&kv.key) {
            let Watcher { selection, start, backlog } = self.watchers.get_mut(&id).expect("it is known");
            if place.0 >= *start && selection.wants(kv) {
                told += 1;
                let was_empty = backlog.is_empty();
                backlog.record(place, self.examined, max_runs);
                full.extend(backlog.is_full.then_some(id));
                if was_empty {
                    self.streams
                        .get_mut(&id.0)
                        .expect("a stream ends after its watchers")
                        .settle(id.1, backlog);
                }
            }
        }
        full.into_iter().for_each(|id| self.change(id, |_| {}));
        told
    }

    /// One step of a scan through `events`, which are all from `from` to before `end`. Returns where it has stopped.
    fn scan<'a>(
        &mut self,
        (from, end): (Place, Place),
        events: impl Iterator<Item = (Place, &'a KeyValue)>,
        revision: i64,
    ) -> Place {
        let (max_runs, mut examined, mut next) = (self.max_runs(), 0, end);
        for (place, kv) in events {
            if examined >= MAX_CHECKS_PER_STEP {
                next = place;
                break;
            }
            (self.examined, examined) = (self.examined + 1, examined + 1);
            for id in self.lagging.near(&kv.key) {
                let Watcher { selection, backlog, .. } = self.watchers.get_mut(&id).expect("it is known");
                let is_unseen = backlog.unseen.is_some_and(|unseen| (from..=place).contains(&unseen));
                if is_unseen && !backlog.is_full && selection.wants(kv) {
                    backlog.record(place, self.examined, max_runs);
                }
                examined += 1;
            }
        }
        let passed: Vec<_> =
            self.unseen.range((from, FIRST_WATCHER)..(next, FIRST_WATCHER)).copied().collect();
        for (before, id) in passed {
            // One that has become full has moved its place itself.
            if self.watchers[&id].backlog.is_full {
                self.unseen.remove(&(before, id));
            }
            self.change(id, |backlog| {
                if !backlog.is_full {
                    backlog.unseen = (next.0 <= revision).then_some(next);
                }
            });
        }
        next
    }

    /// Where the first watcher lags within `places`.
    fn first_unseen(&self, places: impl RangeBounds<Place>) -> Option<Place> {
        let from = places.start_bound().map(|place| (*place, FIRST_WATCHER));
        self.unseen
            .range((from, Bound::Unbounded))
            .next()
            .map(|(place, _)| *place)
            .filter(|place| places.contains(place))
    }
}

impl Hub {
    pub(super) fn new(max_ring_bytes: usize) -> Self {
        let Head { revision, compacted, .. } = Head::first();
        Self {
            revision,
            compacted,
            auth_revision: 0,
            ring: VecDeque::new(),
            ring_from: revision + 1,
            ring_bytes: 0,
            max_ring_bytes,
            watching: Watching { runs: TOTAL_RUNS, ..Watching::default() },
            ring_cursor: (0, 0),
            store_cursor: (0, 0),
            last_stream: 0,
        }
    }

    /// Lowers the number of runs that all watchers share.
    pub(super) fn with_runs(mut self, runs: usize) -> Self {
        self.watching.runs = runs.min(TOTAL_RUNS);
        self
    }

    pub(super) fn revision(&self) -> i64 {
        self.revision
    }

    pub(super) fn compacted(&self) -> i64 {
        self.compacted
    }

    /// A stream must have checked its watchers at this revision of the accounts before it sends events.
    pub(super) fn auth_revision(&self) -> u64 {
        self.auth_revision
    }

    pub(super) fn watchers(&self) -> usize {
        self.watching.watchers.len()
    }

    /// How many wait for a scan, or for their client.
    pub(super) fn slow_watchers(&self) -> usize {
        self.watching.watchers.values().filter(|watcher| watcher.backlog.unseen.is_some()).count()
    }

    /// `events` are all that have led to `head`.
    pub(super) fn publish(&mut self, head: &Head, events: Vec<Event>) {
        let mut place = (self.revision, 0);
        for event in events {
            let kv = event.kv.as_ref().expect("the store gives each event its version");
            place = (kv.mod_revision, if kv.mod_revision == place.0 { place.1 + 1 } else { 0 });
            let is_encoded = self.watching.notify_current(place, kv) >= MIN_WATCHERS_TO_ENCODE
                && Tuning::EncodeEventsOnce.is_on();
            let event = SharedEvent::new(event, is_encoded);
            self.ring_bytes += event.weight();
            self.ring.push_back((place, event));
        }
        while let Some((place, oldest)) = self.ring.pop_front_if(|_| self.ring_bytes > self.max_ring_bytes) {
            self.ring_bytes -= oldest.weight();
            self.ring_from = place.0 + 1;
        }
        self.reach(head);
    }

    /// The store is at `head`, and only it knows what has happened on the way. So all watchers lag.
    pub(super) fn skip_to(&mut self, head: &Head) {
        for id in self.watching.current.all().collect::<Vec<_>>() {
            let from = self.watching.watchers[&id].start.max(self.revision + 1);
            self.watching.change(id, |backlog| backlog.unseen = (from <= head.revision).then_some((from, 0)));
        }
        (self.ring, self.ring_bytes, self.ring_from) = (VecDeque::new(), 0, head.revision + 1);
        self.reach(head);
    }

    fn reach(&mut self, head: &Head) {
        (self.revision, self.compacted) = (head.revision, head.compacted);
        if std::mem::replace(&mut self.auth_revision, head.auth_revision) != head.auth_revision {
            self.watching.streams.values().for_each(|stream| stream.wake.notify_one());
        }
        // The ring may have passed one.
        if !self.watching.unseen.is_empty() {
            self.watching.has_lagging.notify_waiters();
        }
    }

    /// What is told when there may be something to scan.
    pub(super) fn has_lagging(&self) -> Arc<Notify> {
        self.watching.has_lagging.clone()
    }

    fn ring_after(
        ring: &VecDeque<(Place, Arc<SharedEvent>)>,
        from: Place,
    ) -> impl Iterator<Item = &(Place, Arc<SharedEvent>)> {
        ring.range(ring.partition_point(|(place, _)| *place < from)..)
    }

    /// Takes one step for the watchers that lag within the ring. Returns whether there was one.
    pub(super) fn scan_ring(&mut self) -> bool {
        let (oldest, watching) = ((self.ring_from, 0), &mut self.watching);
        let from =
            watching.first_unseen(self.ring_cursor.max(oldest)..).or_else(|| watching.first_unseen(oldest..));
        let Some(from) = from else { return false };
        let events = Self::ring_after(&self.ring, from).map(|(place, event)| (*place, event.kv()));
        self.ring_cursor = watching.scan((from, (self.revision + 1, 0)), events, self.revision);
        true
    }

    /// Where the scan of the store goes on, and up to which revision. After `None`, the next sweep begins.
    pub(super) fn next_store_scan(&mut self) -> Option<(Place, i64)> {
        let from = self.watching.first_unseen(self.store_cursor..(self.ring_from, 0));
        self.store_cursor = from.unwrap_or((0, 0));
        Some((from?, self.revision))
    }

    /// Whether a watcher lags behind the ring.
    pub(super) fn needs_store(&self) -> bool {
        self.watching.first_unseen(..(self.ring_from, 0)).is_some()
    }

    /// Takes one step through `events`, which are all from `from` to before `end`. Returns where it has stopped.
    pub(super) fn scan_changed_keys(
        &mut self,
        (from, end): (Place, Place),
        events: &[(Place, KeyValue)],
    ) -> Place {
        let events = events[events.partition_point(|(place, _)| *place < from)..]
            .iter()
            .map(|(place, kv)| (*place, kv));
        self.store_cursor = self.watching.scan((from, end), events, self.revision);
        // The watchers may have reached the ring, whose scan waits.
        self.watching.has_lagging.notify_waiters();
        self.store_cursor
    }

    /// The store has no events before the revision `compacted`. Those who lag there learn that when they read it.
    pub(super) fn give_up_before(&mut self, compacted: i64) {
        let lost: Vec<_> = self.watching.unseen.range(..((compacted, 0), FIRST_WATCHER)).copied().collect();
        for (unseen, id) in lost {
            self.watching.change(id, |backlog| {
                backlog.record_roughly(unseen, unseen.0);
                (backlog.unseen, backlog.is_full) = (Some((unseen.0 + 1, 0)), true);
            });
        }
    }

    /// What a watcher gets next of the revisions up to `through`, if anything. Then call [`pass`](Self::pass).
    pub(super) fn next(&self, id: WatcherId, through: i64) -> Option<Next> {
        let Watcher { selection, backlog, .. } = &self.watching.watchers[&id];
        let (first, known) = (backlog.ready(through).next()?.first.0, backlog.known_through(through));
        if first < self.ring_from || first <= backlog.rough_through {
            return Some(Next::Stored(backlog.ready(through).collect(), known));
        }
        let of_run = |run: Run| {
            Self::ring_after(&self.ring, run.first).take_while(move |(place, _)| *place <= run.last)
        };
        let (mut page, mut events) = (Page::through(known), Vec::new());
        for (place, event) in backlog.ready(through).flat_map(of_run) {
            let kv = event.kv();
            if !page.covers(place.0) {
                break;
            }
            if selection.wants(kv) {
                let told = WatcherEvent { shared: event.clone(), has_prev_kv: selection.wants_prev_kv(kv) };
                page.count(told.encoded_len());
                events.push(told);
            }
        }
        Some(Next::Events(events, page.next))
    }

    /// A watcher has got its events before the revision `next`.
    pub(super) fn pass(&mut self, id: WatcherId, next: i64) {
        let max_runs = self.watching.max_runs();
        let backlog = &mut self.watching.watchers.get_mut(&id).expect("it is known").backlog;
        match backlog.pass(next, max_runs) {
            true => self.watching.change(id, |_| {}),
            false => self.watching.streams.get_mut(&id.0).expect("it is open").settle(id.1, backlog),
        }
    }

    /// Whether a watcher has got all its events up to `revision`.
    pub(super) fn has_all(&self, id: WatcherId, revision: i64) -> bool {
        let backlog = &self.watching.watchers[&id].backlog;
        backlog.known_through(revision) == revision && backlog.ready(revision).next().is_none()
    }

    /// Returns the number of a new stream, and what is told when it has something to do.
    pub(super) fn open_stream(&mut self) -> (u64, Arc<Notify>) {
        self.last_stream += 1;
        (self.last_stream, self.watching.streams.entry(self.last_stream).or_default().wake.clone())
    }

    /// Its watchers must be removed before.
    pub(super) fn close_stream(&mut self, stream: u64) {
        self.watching.streams.remove(&stream);
    }

    /// The watchers of a stream that have events to get, of the revisions up to `through`.
    pub(super) fn due(&self, stream: u64, through: i64) -> impl DoubleEndedIterator<Item = i64> {
        let is_due =
            move |id: &i64| self.watching.watchers[&(stream, *id)].backlog.ready(through).next().is_some();
        self.watching.streams[&stream].due.iter().copied().filter(is_due)
    }

    /// Wakes a stream when a scan next moves one of its watchers.
    pub(super) fn await_scan(&mut self, stream: u64) {
        self.watching.streams.entry(stream).and_modify(|stream| stream.awaits_scan = true);
    }

    /// Adds a watcher that begins at the revision `start`.
    pub(super) fn add(&mut self, id: WatcherId, selection: Selection, start: i64) {
        let (is_single, revision) = (selection.span.is_single(), self.revision);
        self.watching.watchers.insert(id, Watcher { selection, start, backlog: Backlog::default() });
        self.watching.change(id, |backlog| match start <= revision {
            // The store finds the history of one key without a scan.
            true if is_single => backlog.record_roughly((start, 0), revision),
            true => backlog.unseen = Some((start, 0)),
            false => {}
        });
    }

    pub(super) fn remove(&mut self, id: WatcherId) {
        let Watching { watchers, current, lagging, unseen, streams, .. } = &mut self.watching;
        let Some(Watcher { selection, backlog, .. }) = watchers.remove(&id) else { return };
        current.remove(id, &selection.span);
        lagging.remove(id, &selection.span);
        backlog.unseen.inspect(|place| _ = unseen.remove(&(*place, id)));
        streams.entry(id.0).and_modify(|stream| _ = stream.due.remove(&id.1));
    }
}
