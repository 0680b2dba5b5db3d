//! Reads the history for watchers: pages of whole revisions for one watcher, and the changed keys for a scan
//! that all lagging watchers share.

use bytes::Bytes;
use openraft_node::StateError;
use prost::Message;

use super::View;
use super::rows::Place;
use super::versions::{Keyspace, Stored};
use crate::api::{Event, EventType, KeyValue, Span};

/// A page ends with the revision in which it reaches either of these limits.
const PAGE_BYTES: usize = 512 << 10;
const EXAMINED_PER_PAGE: usize = 2_048;
/// A scan for changed keys ends once it has read this many bytes of events.
const KEY_SCAN_BYTES: usize = 2 << 20;

/// A range of consecutive events, some of which concern a watcher.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Run {
    pub(crate) first: Place,
    pub(crate) last: Place,
}

/// Which keys have changed in a part of the history.
pub(crate) struct ChangedKeys {
    /// The events, without their values.
    pub(crate) events: Vec<(Place, KeyValue)>,
    /// Where the next part begins.
    pub(crate) next: Place,
}

/// The version before an event, which `apply` has not read.
#[derive(Clone, Copy, Debug)]
pub(crate) struct UnreadVersion {
    pub(crate) place: Place,
    /// The encoded length of its `KeyValue`.
    pub(crate) bytes: usize,
}

/// Why a watcher cannot continue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Gap {
    /// The history begins at this revision.
    Compacted(i64),
    /// The watcher's events in this revision do not fit into a message.
    TooLarge(i64),
}

/// What a watcher wants.
#[derive(Clone, Debug)]
pub struct Selection {
    /// Its keys.
    pub span: Span,
    /// Whether it wants puts.
    pub puts: bool,
    /// Whether it wants deletions.
    pub deletions: bool,
    /// Events after this revision include the previous version. `None` if the watcher does not want that.
    pub prev_kv_after: Option<i64>,
}

impl Selection {
    /// Whether it wants the event that wrote `kv`.
    pub fn wants(&self, kv: &KeyValue) -> bool {
        self.span.contains(&kv.key) && if kv.version == 0 { self.deletions } else { self.puts }
    }

    /// Whether it wants the version before `kv` too.
    pub fn wants_prev_kv(&self, kv: &KeyValue) -> bool {
        self.prev_kv_after.is_some_and(|after| kv.mod_revision > after)
    }
}

/// A watcher's events from a range of consecutive revisions.
#[derive(Debug)]
pub struct Page {
    /// The events, in order.
    pub events: Vec<Event>,
    /// The first revision that the page does not cover.
    pub next: i64,
    last_seen: i64,
    examined: usize,
    bytes: usize,
}

impl Page {
    /// Creates a page that ends with revision `through`, unless it fills up earlier.
    pub fn through(through: i64) -> Self {
        Self { events: Vec::new(), next: through + 1, last_seen: 0, examined: 0, bytes: 0 }
    }

    /// Whether the page covers `revision`. Call this for each event in turn, and stop at the first `false`.
    pub fn covers(&mut self, revision: i64) -> bool {
        if revision != self.last_seen && (self.examined >= EXAMINED_PER_PAGE || self.bytes >= PAGE_BYTES) {
            self.next = self.next.min(revision);
        }
        self.last_seen = revision;
        self.examined += 1;
        revision < self.next
    }

    /// Adds an event of a revision that it covers.
    pub fn push(&mut self, event: Event) {
        self.count(event.encoded_len());
        self.events.push(event);
    }

    /// Like [`push`](Self::push), for an event of this encoded length that the caller keeps.
    pub(crate) fn count(&mut self, bytes: usize) {
        self.bytes += size_of::<Event>() + bytes;
    }

    /// About how much memory an event takes.
    pub fn weight_of(event: &Event) -> usize {
        size_of::<Event>() + event.encoded_len()
    }
}

impl Keyspace<'_> {
    /// Converts a stored version to a watch event.
    pub(super) fn event(
        self,
        Stored { link, kv, .. }: Stored,
        with_prev_kv: bool,
    ) -> Result<Event, StateError> {
        let is_creation = kv.create_revision == kv.mod_revision;
        let previous_place = if with_prev_kv && !is_creation { link } else { None };
        let before = self.walk_back(previous_place, kv.mod_revision - 1)?;
        let kind = if kv.version == 0 { EventType::Delete } else { EventType::Put };
        Ok(Event {
            kind: kind.into(),
            kv: Some(kv),
            prev_kv: before.map(|before| before.kv).filter(|before| before.version != 0),
        })
    }
}

impl View {
    /// Reads a page of events from revisions `from..=through`. Returns `None` if `from` is compacted.
    pub fn page(&self, selection: &Selection, from: i64, through: i64) -> Result<Option<Page>, StateError> {
        let all = Run { first: (from, 0), last: (through, u32::MAX) };
        Ok(self.page_of(selection, &[all], through, u64::MAX)?.ok())
    }

    /// Like [`page`](Self::page), for a watcher whose events are all within `runs`, which must not be empty.
    pub(crate) fn page_of(
        &self,
        selection: &Selection,
        runs: &[Run],
        through: i64,
        max_bytes: u64,
    ) -> Result<Result<Page, Gap>, StateError> {
        let compacted = self.head().compacted;
        let keys = self.keys();
        let from = runs[0].first;
        if let Err(gap) = self.has_history(from, through)? {
            return Ok(Err(gap));
        }
        let written: Box<dyn Iterator<Item = Result<Stored, StateError>>> = if selection.span.is_single() {
            Box::new(keys.events_of(selection.span.start(), from))
        } else {
            Box::new(runs.iter().flat_map(|&Run { first, last }| {
                keys.events(first)
                    .take_while(move |event| !event.as_ref().is_ok_and(|event| event.place > last))
            }))
        };
        let mut page = Page::through(through);
        for stored in written {
            let stored = stored?;
            let kv = &stored.kv;
            let revision = stored.place.0;
            if !page.covers(revision) {
                break;
            }
            if selection.wants(kv) {
                let with_prev_kv = selection.wants_prev_kv(kv) && revision > compacted;
                page.push(keys.event(stored, with_prev_kv)?);
            }
            if page.bytes as u64 > max_bytes.saturating_add(PAGE_BYTES as u64) {
                return Ok(Err(Gap::TooLarge(revision)));
            }
        }
        Ok(Ok(page))
    }

    /// Reads the version before `kv`. Returns `None` if the state no longer has it.
    pub(crate) fn previous_version(
        &self,
        version: UnreadVersion,
        kv: &KeyValue,
    ) -> Result<Option<KeyValue>, StateError> {
        let stored = self.keys().follow(Some(version.place))?;
        Ok(stored.map(|stored| stored.kv).filter(|previous| previous.key == kv.key))
    }

    /// Reads the keys of a limited number of events, from `from` up to revision `through`.
    pub(crate) fn changed_keys(
        &self,
        from: Place,
        through: i64,
    ) -> Result<Result<ChangedKeys, Gap>, StateError> {
        if let Err(gap) = self.has_history(from, through)? {
            return Ok(Err(gap));
        }
        let mut changed = ChangedKeys { events: Vec::new(), next: (through + 1, 0) };
        let mut bytes = 0;
        for stored in self.keys().events(from) {
            let Stored { place, kv, .. } = stored?;
            if place >= changed.next || bytes >= KEY_SCAN_BYTES {
                changed.next = changed.next.min(place);
                break;
            }
            bytes += size_of::<KeyValue>() + kv.encoded_len();
            changed.events.push((place, KeyValue { value: Bytes::new(), ..kv }));
        }
        Ok(Ok(changed))
    }

    fn has_history(&self, from: Place, through: i64) -> Result<Result<(), Gap>, StateError> {
        match self.head() {
            head if from.0 < head.compacted => Ok(Err(Gap::Compacted(head.compacted))),
            head if through > head.revision => {
                Err(StateError::new(format!("the state ends before revision {through}")))
            }
            _ => Ok(Ok(())),
        }
    }
}
