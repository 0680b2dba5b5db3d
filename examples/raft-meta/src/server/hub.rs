//! `Hub`: the last events, and which watchers they concern.
//!
//! A watcher has no queue. It gets a *mark*: the first revision that it has yet to read. One without a mark is current, so a
//! compaction does not end a watcher to which nothing has happened. For that to be true, one lock covers the marks, the
//! revision, and the adding of a watcher.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::Notify;

use crate::api::{Event, KeyValue, Span};
use crate::store::{Head, Page, Selection};

/// The number of a stream, and the id of a watcher in it.
type WatcherId = (u64, i64);

pub(super) struct Hub {
    revision: i64,
    compacted: i64,
    auth_revision: u64,
    /// All events from the revision `ring_from` on, and perhaps some of the one before.
    ring: VecDeque<Event>,
    ring_from: i64,
    ring_bytes: usize,
    most_ring_bytes: usize,
    /// The watchers, by the bytes with which all their keys begin.
    by_prefix: BTreeMap<Bytes, BTreeMap<WatcherId, Span>>,
    /// How many of those prefixes have each length.
    prefix_lengths: BTreeMap<usize, usize>,
    streams: BTreeMap<u64, Marks>,
    last_stream: u64,
    watchers: usize,
}

#[derive(Default)]
struct Marks {
    by_watcher: BTreeMap<i64, i64>,
    wake: Arc<Notify>,
}

fn mark(streams: &mut BTreeMap<u64, Marks>, (stream, id): WatcherId, revision: i64) {
    let marks = streams.get_mut(&stream).expect("a stream ends after its watchers");
    if marks.by_watcher.is_empty() {
        marks.wake.notify_one();
    }
    marks.by_watcher.entry(id).or_insert(revision);
}

fn kv_of(event: &Event) -> &KeyValue {
    event.kv.as_ref().expect("the store gives each event its version")
}

impl Hub {
    pub(super) fn new(most_ring_bytes: usize) -> Self {
        let Head { revision, compacted, .. } = Head::first();
        Self {
            revision,
            compacted,
            auth_revision: 0,
            ring: VecDeque::new(),
            ring_from: revision + 1,
            ring_bytes: 0,
            most_ring_bytes,
            by_prefix: BTreeMap::new(),
            prefix_lengths: BTreeMap::new(),
            streams: BTreeMap::new(),
            last_stream: 0,
            watchers: 0,
        }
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
        self.watchers
    }

    /// `events` are all that have led to `head`.
    pub(super) fn publish(&mut self, head: &Head, events: Vec<Event>) {
        for event in events {
            let KeyValue { key, mod_revision, .. } = kv_of(&event);
            let candidates = self
                .prefix_lengths
                .range(..=key.len())
                .filter_map(|(length, _)| self.by_prefix.get(&key[..*length]));
            for (watcher, _) in candidates.flatten().filter(|(_, span)| span.contains(key)) {
                mark(&mut self.streams, *watcher, *mod_revision);
            }
            self.ring_bytes += Page::weight_of(&event);
            self.ring.push_back(event);
        }
        while let Some(oldest) = self.ring.pop_front_if(|_| self.ring_bytes > self.most_ring_bytes) {
            self.ring_bytes -= Page::weight_of(&oldest);
            self.ring_from = kv_of(&oldest).mod_revision + 1;
        }
        self.reach(head);
    }

    /// The store is at `head`, and only it knows what has happened on the way. That may concern any watcher.
    pub(super) fn skip_to(&mut self, head: &Head) {
        for watcher in self.by_prefix.values().flat_map(BTreeMap::keys) {
            mark(&mut self.streams, *watcher, self.revision + 1);
        }
        (self.ring, self.ring_bytes, self.ring_from) = (VecDeque::new(), 0, head.revision + 1);
        self.reach(head);
    }

    fn reach(&mut self, head: &Head) {
        (self.revision, self.compacted) = (head.revision, head.compacted);
        if std::mem::replace(&mut self.auth_revision, head.auth_revision) != head.auth_revision {
            self.streams.values().for_each(|marks| marks.wake.notify_one());
        }
    }

    /// Like `View::page`. `None` if the ring begins after `from`.
    pub(super) fn page(&self, selection: &Selection, from: i64, through: i64) -> Option<Page> {
        if from < self.ring_from {
            return None;
        }
        let mut page = Page::through(through);
        for event in self.ring.range(self.ring.partition_point(|event| kv_of(event).mod_revision < from)..) {
            let kv = kv_of(event);
            if !page.covers(kv.mod_revision) {
                break;
            }
            if selection.wants(kv) {
                let prev_kv = event.prev_kv.as_ref().filter(|_| selection.wants_prev_kv(kv)).cloned();
                page.push(Event { kind: event.kind, kv: Some(kv.clone()), prev_kv });
            }
        }
        Some(page)
    }

    /// Returns the number of a new stream, and what is told when it has marks.
    pub(super) fn open_stream(&mut self) -> (u64, Arc<Notify>) {
        self.last_stream += 1;
        (self.last_stream, self.streams.entry(self.last_stream).or_default().wake.clone())
    }

    /// Its watchers must be removed before.
    pub(super) fn close_stream(&mut self, stream: u64) {
        self.streams.remove(&stream);
    }

    /// Returns the revision, and the marks of a stream. Its other watchers have nothing to read up to that revision.
    pub(super) fn take_marks(&mut self, stream: u64) -> (i64, BTreeMap<i64, i64>) {
        let marks = self.streams.get_mut(&stream).map(|marks| std::mem::take(&mut marks.by_watcher));
        (self.revision, marks.unwrap_or_default())
    }

    /// Adds a watcher that begins at the revision `start`.
    pub(super) fn add(&mut self, watcher: WatcherId, span: &Span, start: i64) {
        let prefix = span.common_prefix();
        let length = prefix.len();
        let watchers = self.by_prefix.entry(prefix).or_default();
        if watchers.is_empty() {
            *self.prefix_lengths.entry(length).or_default() += 1;
        }
        watchers.insert(watcher, span.clone());
        self.watchers += 1;
        if start <= self.revision {
            mark(&mut self.streams, watcher, start);
        }
    }

    pub(super) fn remove(&mut self, watcher: WatcherId, span: &Span) {
        let prefix = span.common_prefix();
        let watchers = self.by_prefix.get_mut(&prefix).expect("it was added with this span");
        watchers.remove(&watcher);
        self.watchers -= 1;
        if watchers.is_empty() {
            self.by_prefix.remove(&prefix);
            self.prefix_lengths.entry(prefix.len()).and_modify(|count| *count -= 1);
            self.prefix_lengths
                .extract_if(prefix.len()..=prefix.len(), |_, count| *count == 0)
                .for_each(drop);
        }
        self.streams.entry(watcher.0).and_modify(|marks| _ = marks.by_watcher.remove(&watcher.1));
    }
}
