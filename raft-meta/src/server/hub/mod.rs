//! Holds the most recent events, and tracks which watchers they concern.
//!
//! Instead of a queue of events, each watcher has a [`Backlog`] of places. A *current* watcher gets each
//! matching event recorded as it is published, so a compaction does not cancel a watcher whose keys have not
//! changed. A *lagging* watcher waits for a scan of the history, which all lagging watchers share. A stream
//! is only woken for its own events. One lock covers the backlogs, the revision and the registration of
//! watchers.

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
use super::previous::{Completion, EventWithPrevious};
use crate::api::{Event, KeyValue};
use crate::store::{Head, Page, Place, Run, Selection, UnreadVersion};

/// Roughly how many runs all watchers may have together.
const TOTAL_RUNS: usize = 1 << 20;
/// The bounds on each watcher's share of those.
const MIN_RUNS_PER_WATCHER: usize = 4;
const MAX_RUNS_PER_WATCHER: usize = 4_096;
/// A scan step ends after examining this many events and watchers, because writes wait for its lock.
const MAX_CHECKS_PER_STEP: usize = 16_384;
/// An event with at least this many watchers is encoded in advance, which doubles its size in the ring.
const MIN_WATCHERS_TO_ENCODE: usize = 4;

const FIRST_WATCHER: WatcherId = (0, i64::MIN);

pub(super) struct Hub {
    revision: i64,
    compacted: i64,
    auth_revision: u64,
    /// All events from the revision `ring_from` on, and perhaps some of the one before.
    ring: VecDeque<(Place, RingEvent)>,
    ring_from: i64,
    ring_bytes: usize,
    max_ring_bytes: usize,
    watching: Watching,
    /// Where the scans of the ring and of the store continue. Each moves forward through the history, and then
    /// returns to the watcher that is furthest behind.
    ring_cursor: Place,
    store_cursor: Place,
    last_stream: u64,
}

struct RingEvent {
    shared: Arc<SharedEvent>,
    /// Set if `shared` lacks its previous version.
    with_previous: Option<Arc<EventWithPrevious>>,
}

impl RingEvent {
    fn weight(&self) -> usize {
        self.shared.weight() + self.with_previous.as_ref().map_or(0, |event| event.weight())
    }
}

/// A watcher whose backlog is full is neither current nor lagging.
#[derive(Default)]
struct Watching {
    watchers: BTreeMap<WatcherId, Watcher>,
    current: Spans,
    lagging: Spans,
    /// The lagging watchers, sorted by where their scan starts.
    unseen: BTreeSet<(Place, WatcherId)>,
    streams: BTreeMap<u64, Stream>,
    /// How many runs all watchers may have together.
    runs: usize,
    /// How many events have been examined.
    examined: u64,
    /// Notified when a watcher starts to lag.
    has_lagging: Arc<Notify>,
}

struct Watcher {
    selection: Selection,
    start: i64,
    backlog: Backlog,
}

#[derive(Default)]
struct Stream {
    /// The watchers that have undelivered events.
    due: BTreeSet<i64>,
    /// Whether to wake the stream even if a scan finds nothing for it.
    awaits_scan: bool,
    wake: Arc<Notify>,
}

/// What a watcher gets next.
pub(super) enum Next {
    /// Events from the ring, and the first revision that they do not cover.
    Events(Vec<WatcherEvent>, i64),
    /// Runs to read from the store, and the revision up to which they are complete.
    Stored(Vec<Run>, i64),
    /// The previous versions of these events must be read first.
    Unread(Vec<Arc<EventWithPrevious>>),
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
        (self.runs / self.watchers.len().max(1)).clamp(MIN_RUNS_PER_WATCHER, MAX_RUNS_PER_WATCHER)
    }

    /// Applies `change` to a watcher's backlog, and reclassifies the watcher as current, lagging or full.
    fn change(&mut self, id: WatcherId, change: impl FnOnce(&mut Backlog)) {
        let Watcher { selection: Selection { span, .. }, backlog, .. } =
            self.watchers.get_mut(&id).expect("it is known");
        let lagged_at = backlog.unseen.filter(|unseen| self.unseen.remove(&(*unseen, id)));
        change(backlog);
        match backlog.unseen {
            Some(unseen) if !backlog.is_full => {
                self.unseen.insert((unseen, id));
                if lagged_at.is_none() {
                    self.current.remove(id, span);
                    self.lagging.add(id, span);
                    self.has_lagging.notify_waiters();
                }
            }
            _ => {
                self.lagging.remove(id, span);
                if backlog.is_full { self.current.remove(id, span) } else { self.current.add(id, span) }
            }
        }
        self.streams.get_mut(&id.0).expect("a stream ends after its watchers").settle(id.1, backlog);
    }

    /// Records a new event for the current watchers. Returns how many of them want it.
    fn notify_current(&mut self, place: Place, kv: &KeyValue) -> usize {
        let max_runs = self.max_runs();
        let mut full = Vec::new();
        let mut recipients = 0;
        self.examined += 1;
        for id in self.current.near(&kv.key) {
            let Watcher { selection, start, backlog } = self.watchers.get_mut(&id).expect("it is known");
            if place.0 >= *start && selection.wants(kv) {
                recipients += 1;
                let was_empty = backlog.is_empty();
                backlog.record(place, self.examined, max_runs);
                if backlog.is_full {
                    full.push(id);
                }
                if was_empty {
                    self.streams
                        .get_mut(&id.0)
                        .expect("a stream ends after its watchers")
                        .settle(id.1, backlog);
                }
            }
        }
        for id in full {
            self.change(id, |_| {});
        }
        recipients
    }

    /// Runs one scan step over `events`, which must be all events in `from..end`. Returns where it stopped.
    fn scan<'a>(
        &mut self,
        (from, end): (Place, Place),
        events: impl Iterator<Item = (Place, &'a KeyValue)>,
        revision: i64,
    ) -> Place {
        let max_runs = self.max_runs();
        let mut checks = 0;
        let mut next = end;
        for (place, kv) in events {
            if checks >= MAX_CHECKS_PER_STEP {
                next = place;
                break;
            }
            self.examined += 1;
            checks += 1;
            for id in self.lagging.near(&kv.key) {
                let Watcher { selection, backlog, .. } = self.watchers.get_mut(&id).expect("it is known");
                let is_unseen = backlog.unseen.is_some_and(|unseen| (from..=place).contains(&unseen));
                if is_unseen && !backlog.is_full && selection.wants(kv) {
                    backlog.record(place, self.examined, max_runs);
                }
                checks += 1;
            }
        }
        let passed: Vec<_> =
            self.unseen.range((from, FIRST_WATCHER)..(next, FIRST_WATCHER)).copied().collect();
        for (before, id) in passed {
            // A backlog that filled up has already moved its `unseen`, so its old entry must be removed here.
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

    /// The first place within `places` at which a lagging watcher's scan starts.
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

    /// The first revision that is completely in the ring.
    pub(super) fn ring_from(&self) -> i64 {
        self.ring_from
    }

    /// A stream must have checked its watchers' permissions at this auth revision before it sends events.
    pub(super) fn auth_revision(&self) -> u64 {
        self.auth_revision
    }

    pub(super) fn watchers(&self) -> usize {
        self.watching.watchers.len()
    }

    /// How many watchers are waiting for a scan or for their client.
    pub(super) fn slow_watchers(&self) -> usize {
        self.watching.watchers.values().filter(|watcher| watcher.backlog.unseen.is_some()).count()
    }

    /// Publishes a batch. `events` must be all events between the previous revision and `head`.
    pub(super) fn publish(
        &mut self,
        head: &Head,
        events: impl Iterator<Item = (Event, Option<UnreadVersion>)>,
    ) {
        let mut place = (self.revision, 0);
        for (event, unread) in events {
            let kv = event.kv.as_ref().expect("the store gives each event its version");
            place = (kv.mod_revision, if kv.mod_revision == place.0 { place.1 + 1 } else { 0 });
            let is_encoded = self.watching.notify_current(place, kv) >= MIN_WATCHERS_TO_ENCODE
                && Tuning::EncodeEventsOnce.is_on();
            let shared = SharedEvent::new(event, is_encoded);
            let with_previous =
                unread.map(|previous| Arc::new(EventWithPrevious::new(shared.clone(), previous)));
            let event = RingEvent { shared, with_previous };
            self.ring_bytes += event.weight();
            self.ring.push_back((place, event));
        }
        while let Some((place, oldest)) = self.ring.pop_front_if(|_| self.ring_bytes > self.max_ring_bytes) {
            self.ring_bytes -= oldest.weight();
            self.ring_from = place.0 + 1;
        }
        self.reach(head);
    }

    /// Gives the events at these places their previous versions, which the store no longer has.
    pub(super) fn keep_swept(&self, versions: Vec<(Place, KeyValue)>) {
        for (place, previous) in versions {
            if let Some((found, event)) = Self::ring_after(&self.ring, place).next()
                && *found == place
                && let Some(event) = &event.with_previous
            {
                event.complete(Some(previous));
            }
        }
    }

    /// Advances to `head` without the events in between. Watchers lag until a scan finds those in the store.
    pub(super) fn skip_to(&mut self, head: &Head) {
        for id in self.watching.current.all().collect::<Vec<_>>() {
            let from = self.watching.watchers[&id].start.max(self.revision + 1);
            self.watching.change(id, |backlog| backlog.unseen = (from <= head.revision).then_some((from, 0)));
        }
        (self.ring, self.ring_bytes, self.ring_from) = (VecDeque::new(), 0, head.revision + 1);
        self.reach(head);
    }

    fn reach(&mut self, head: &Head) {
        self.revision = head.revision;
        self.compacted = head.compacted;
        if std::mem::replace(&mut self.auth_revision, head.auth_revision) != head.auth_revision {
            self.watching.streams.values().for_each(|stream| stream.wake.notify_one());
        }
        // The ring may have dropped events that a lagging watcher needs.
        if !self.watching.unseen.is_empty() {
            self.watching.has_lagging.notify_waiters();
        }
    }

    /// The signal that there may be something to scan.
    pub(super) fn has_lagging(&self) -> Arc<Notify> {
        self.watching.has_lagging.clone()
    }

    fn ring_after(
        ring: &VecDeque<(Place, RingEvent)>,
        from: Place,
    ) -> impl Iterator<Item = &(Place, RingEvent)> {
        ring.range(ring.partition_point(|(place, _)| *place < from)..)
    }

    /// Runs one scan step for the watchers that lag within the ring. Returns whether there were any.
    pub(super) fn scan_ring(&mut self) -> bool {
        let oldest = (self.ring_from, 0);
        let watching = &mut self.watching;
        let from =
            watching.first_unseen(self.ring_cursor.max(oldest)..).or_else(|| watching.first_unseen(oldest..));
        let Some(from) = from else { return false };
        let events = Self::ring_after(&self.ring, from).map(|(place, event)| (*place, event.shared.kv()));
        self.ring_cursor = watching.scan((from, (self.revision + 1, 0)), events, self.revision);
        true
    }

    /// Where the scan of the store continues, and up to which revision. After `None`, a new pass starts.
    pub(super) fn next_store_scan(&mut self) -> Option<(Place, i64)> {
        let from = self.watching.first_unseen(self.store_cursor..(self.ring_from, 0));
        self.store_cursor = from.unwrap_or((0, 0));
        Some((from?, self.revision))
    }

    /// Whether a watcher lags behind the ring.
    pub(super) fn needs_store(&self) -> bool {
        self.watching.first_unseen(..(self.ring_from, 0)).is_some()
    }

    /// Runs one scan step over `events`, which must be all events in `from..end`. Returns where it stopped.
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

    /// Stops scanning for watchers that lag before revision `compacted`. They find the gap when they read the
    /// store.
    pub(super) fn give_up_before(&mut self, compacted: i64) {
        let lost: Vec<_> = self.watching.unseen.range(..((compacted, 0), FIRST_WATCHER)).copied().collect();
        for (unseen, id) in lost {
            self.watching.change(id, |backlog| {
                backlog.record_roughly(unseen, unseen.0);
                backlog.unseen = Some((unseen.0 + 1, 0));
                backlog.is_full = true;
            });
        }
    }

    /// A watcher's next events up to revision `through`, if any. Call [`pass`](Self::pass) after delivering
    /// them.
    pub(super) fn next(&self, id: WatcherId, through: i64) -> Option<Next> {
        let Watcher { selection, backlog, .. } = &self.watching.watchers[&id];
        let first = backlog.ready(through).next()?.first.0;
        let known = backlog.known_through(through);
        let from_store = || Next::Stored(backlog.ready(through).collect(), known);
        if first < self.ring_from || first <= backlog.rough_through {
            return Some(from_store());
        }
        let candidates = backlog.ready(through).flat_map(|run| {
            Self::ring_after(&self.ring, run.first).take_while(move |(place, _)| *place <= run.last)
        });
        let mut page = Page::through(known);
        let mut events = Vec::new();
        let mut unread = Vec::new();
        for (place, event) in candidates {
            let kv = event.shared.kv();
            if !page.covers(place.0) {
                break;
            }
            if !selection.wants(kv) {
                continue;
            }
            let has_prev_kv = selection.wants_prev_kv(kv);
            let shared = match &event.with_previous {
                Some(with_previous) if has_prev_kv => match with_previous.completion() {
                    Completion::Done(completed) => completed,
                    Completion::Failed => return Some(from_store()),
                    Completion::Unread => {
                        page.count(with_previous.expected_len());
                        unread.push(with_previous.clone());
                        continue;
                    }
                },
                _ => &event.shared,
            };
            let selected = WatcherEvent { shared: shared.clone(), has_prev_kv };
            page.count(selected.encoded_len());
            events.push(selected);
        }
        if !unread.is_empty() {
            return Some(Next::Unread(unread));
        }
        Some(Next::Events(events, page.next))
    }

    /// Records that a watcher has received its events before revision `next`.
    pub(super) fn pass(&mut self, id: WatcherId, next: i64) {
        let max_runs = self.watching.max_runs();
        let backlog = &mut self.watching.watchers.get_mut(&id).expect("it is known").backlog;
        match backlog.pass(next, max_runs) {
            true => self.watching.change(id, |_| {}),
            false => self.watching.streams.get_mut(&id.0).expect("it is open").settle(id.1, backlog),
        }
    }

    /// Whether a watcher has received all its events up to `revision`.
    pub(super) fn has_all(&self, id: WatcherId, revision: i64) -> bool {
        let backlog = &self.watching.watchers[&id].backlog;
        backlog.known_through(revision) == revision && backlog.ready(revision).next().is_none()
    }

    /// Registers a stream. Returns its number, and the signal that wakes it when it has work.
    pub(super) fn open_stream(&mut self) -> (u64, Arc<Notify>) {
        self.last_stream += 1;
        (self.last_stream, self.watching.streams.entry(self.last_stream).or_default().wake.clone())
    }

    /// The stream's watchers must have been removed first.
    pub(super) fn close_stream(&mut self, stream: u64) {
        self.watching.streams.remove(&stream);
    }

    /// The watchers of a stream that have undelivered events up to revision `through`.
    pub(super) fn due(&self, stream: u64, through: i64) -> impl DoubleEndedIterator<Item = i64> {
        self.watching.streams[&stream]
            .due
            .iter()
            .copied()
            .filter(move |id| self.watching.watchers[&(stream, *id)].backlog.ready(through).next().is_some())
    }

    /// Wakes a stream when a scan next moves one of its watchers.
    pub(super) fn await_scan(&mut self, stream: u64) {
        self.watching.streams.entry(stream).and_modify(|stream| stream.awaits_scan = true);
    }

    /// Adds a watcher that begins at the revision `start`.
    pub(super) fn add(&mut self, id: WatcherId, selection: Selection, start: i64) {
        let is_single = selection.span.is_single();
        let revision = self.revision;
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
        if let Some(place) = backlog.unseen {
            unseen.remove(&(place, id));
        }
        if let Some(stream) = streams.get_mut(&id.0) {
            stream.due.remove(&id.1);
        }
    }
}
