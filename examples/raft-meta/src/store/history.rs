//! The events for a watcher, in pages of whole revisions.

use openraft_node::StateError;
use prost::Message;

use super::View;
use super::versions::{Keyspace, Stored};
use crate::api::{Event, EventType, KeyValue, Span};

/// A page ends with the revision in which it has reached one of these.
const PAGE_BYTES: usize = 512 << 10;
const LOOKS_PER_PAGE: usize = 2_048;

/// What a watcher wants.
#[derive(Clone, Debug)]
pub struct Selection {
    /// Its keys.
    pub span: Span,
    /// Whether it wants puts.
    pub puts: bool,
    /// Whether it wants deletions.
    pub deletions: bool,
    /// Events after this revision come with the version before. `None` if it wants none.
    pub prev_kv_after: Option<i64>,
}

impl Selection {
    /// Whether it wants the event that has written `kv`.
    pub fn wants(&self, kv: &KeyValue) -> bool {
        self.span.contains(&kv.key) && if kv.version == 0 { self.deletions } else { self.puts }
    }

    /// Whether it wants the version before `kv` too.
    pub fn wants_prev_kv(&self, kv: &KeyValue) -> bool {
        self.prev_kv_after.is_some_and(|after| kv.mod_revision > after)
    }
}

/// The events that a watcher wants of some revisions in a row.
#[derive(Debug)]
pub struct Page {
    /// In their order.
    pub events: Vec<Event>,
    /// The first revision that the page does not cover.
    pub next: i64,
    last_seen: i64,
    looks: usize,
    bytes: usize,
}

impl Page {
    /// A page that ends with the revision `through`, unless it is full before.
    pub fn through(through: i64) -> Self {
        Self { events: Vec::new(), next: through + 1, last_seen: 0, looks: 0, bytes: 0 }
    }

    /// Whether the page covers `revision`. Call this for each event in turn, and stop at the first `false`.
    pub fn covers(&mut self, revision: i64) -> bool {
        if revision != self.last_seen && (self.looks >= LOOKS_PER_PAGE || self.bytes >= PAGE_BYTES) {
            self.next = self.next.min(revision);
        }
        (self.last_seen, self.looks) = (revision, self.looks + 1);
        revision < self.next
    }

    /// Adds an event of a revision that it covers.
    pub fn push(&mut self, event: Event) {
        self.bytes += Self::weight_of(&event);
        self.events.push(event);
    }

    /// About how much memory an event takes.
    pub fn weight_of(event: &Event) -> usize {
        size_of::<Event>() + event.encoded_len()
    }
}

impl Keyspace<'_> {
    /// What a watcher is told of a version.
    pub(super) fn event(
        self,
        Stored { link, kv, .. }: Stored,
        with_prev_kv: bool,
    ) -> Result<Event, StateError> {
        let is_creation = kv.create_revision == kv.mod_revision;
        let before = self.walk_back(link.filter(|_| with_prev_kv && !is_creation), kv.mod_revision - 1)?;
        let kind = if kv.version == 0 { EventType::Delete } else { EventType::Put };
        Ok(Event {
            kind: kind.into(),
            kv: Some(kv),
            prev_kv: before.map(|before| before.kv).filter(|before| before.version != 0),
        })
    }
}

impl View {
    /// The events from the revision `from` on, and not beyond `through`. `None` if `from` is compacted.
    pub fn page(&self, selection: &Selection, from: i64, through: i64) -> Result<Option<Page>, StateError> {
        let (head, keys) = (self.head(), self.keys());
        if from < head.compacted {
            return Ok(None);
        }
        if through > head.revision {
            return Err(StateError::new(format!("the state ends before revision {through}")));
        }
        let written: Box<dyn Iterator<Item = Result<Stored, StateError>>> = match selection.span.is_single() {
            true => Box::new(keys.events_of(selection.span.start(), (from, 0))),
            false => Box::new(keys.events((from, 0))),
        };
        let mut page = Page::through(through);
        for stored in written {
            let stored = stored?;
            let kv = &stored.kv;
            if !page.covers(kv.mod_revision) {
                break;
            }
            if selection.wants(kv) {
                let with_prev_kv = selection.wants_prev_kv(kv) && kv.mod_revision > head.compacted;
                page.push(keys.event(stored, with_prev_kv)?);
            }
        }
        Ok(Some(page))
    }
}
