//! The versions of keys: how they are stored, found and removed.
//!
//! Each event links to the previous one for the same key, and `KEYS` points to the latest. So a put changes only
//! one row besides its event, and a read of the current revision visits no old version. The sweep removes a
//! chain from its old end, so a dangling link ends the chain.

use bytes::Bytes;
use openraft_node::StateError;
use openraft_node::tables::View as Tables;
use prost::Message;

use super::rows::{
    self, EVENTS, KEYS, LEASE_KEYS, MARKS, PLACE_BYTES, Place, lease_key, mark_key, place_key, place_of,
};
use super::writer::Writer;
use crate::api::KeyValue;

/// Roughly bounds how many versions a search visits.
const VERSIONS_BETWEEN_MARKS: i64 = 16;
/// The link of a key's first version.
const NOWHERE: Place = (i64::MIN, 0);

/// The versions in a view, or in the batch that writes them.
#[derive(Clone, Copy)]
pub(super) struct Keyspace<'a>(pub(super) &'a Tables);

/// A version of a key, without that key and its value.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(super) struct Version {
    #[prost(int64, tag = "1")]
    pub(super) create_revision: i64,
    /// 0 for a deletion.
    #[prost(int64, tag = "2")]
    pub(super) version: i64,
    #[prost(int64, tag = "3")]
    pub(super) lease: i64,
    /// The encoded length of the `KeyValue`.
    #[prost(uint64, tag = "4")]
    pub(super) bytes: u64,
    #[prost(int64, tag = "5")]
    pub(super) mod_revision: i64,
    #[prost(uint32, tag = "6")]
    position: u32,
}

impl Version {
    pub(super) fn place(&self) -> Place {
        (self.mod_revision, self.position)
    }

    pub(super) fn is_live(&self) -> bool {
        self.version != 0
    }

    pub(super) fn without_value(&self, key: Bytes) -> KeyValue {
        let Self { create_revision, mod_revision, version, lease, .. } = *self;
        KeyValue { key, create_revision, mod_revision, version, value: Bytes::new(), lease }
    }
}

/// A row of `EVENTS`.
pub(super) struct Stored {
    pub(super) place: Place,
    /// The place of the previous version, which may have been swept.
    pub(super) link: Option<Place>,
    pub(super) kv: KeyValue,
}

impl Stored {
    /// `kv` as the event at `position` of its revision. `last` is the version that it replaces.
    pub(super) fn new(position: u32, kv: KeyValue, last: Option<&Version>) -> Self {
        Self { place: (kv.mod_revision, position), link: last.map(Version::place), kv }
    }

    fn decode(place: Place, row: Vec<u8>) -> Result<Self, StateError> {
        let link = place_of(row.first_chunk().ok_or_else(|| StateError::new("an event has no link"))?);
        let kv = KeyValue::decode(Bytes::from(row).slice(PLACE_BYTES..))?;
        Ok(Self { place, link: (link != NOWHERE).then_some(link), kv })
    }

    fn version(&self) -> Version {
        let KeyValue { create_revision, version, lease, .. } = self.kv;
        let (mod_revision, position) = self.place;
        let bytes = self.kv.encoded_len() as u64;
        Version { create_revision, version, lease, bytes, mod_revision, position }
    }

    /// A recreated key restarts at version 1, so a key that is often deleted and recreated also gets marks.
    fn is_marked(&self) -> bool {
        self.link.is_some() && self.kv.version % VERSIONS_BETWEEN_MARKS == 1
    }
}

impl<'a> Keyspace<'a> {
    /// The latest version of `key`, even if it is a tombstone.
    pub(super) fn last(self, key: &[u8]) -> Result<Option<Version>, StateError> {
        rows::get(self.0, KEYS, key)
    }

    /// The version that `key` had at the end of `revision`, unless that is a deletion.
    pub(super) fn find(self, key: &[u8], revision: i64) -> Result<Option<Version>, StateError> {
        self.last(key)?.map_or(Ok(None), |last| self.find_from(key, last, revision))
    }

    /// Like [`find`](Self::find), for a key whose latest version is known.
    pub(super) fn find_from(
        self,
        key: &[u8],
        last: Version,
        revision: i64,
    ) -> Result<Option<Version>, StateError> {
        if last.mod_revision <= revision {
            return Ok(Some(last).filter(Version::is_live));
        }
        let later = self.first_mark(key, (revision + 1, 0))?.unwrap_or(last.place());
        Ok(self.walk_back(Some(later), revision)?.map(|found| found.version()).filter(Version::is_live))
    }

    /// Follows the links from `next` on, to the first version that is no later than `revision`.
    pub(super) fn walk_back(
        self,
        mut next: Option<Place>,
        revision: i64,
    ) -> Result<Option<Stored>, StateError> {
        loop {
            match self.follow(next)? {
                Some(later) if later.place.0 > revision => next = later.link,
                found => return Ok(found),
            }
        }
    }

    /// The event that a link points to, unless it has been swept.
    pub(super) fn follow(self, link: Option<Place>) -> Result<Option<Stored>, StateError> {
        let Some(place) = link else { return Ok(None) };
        self.0.get(EVENTS, place_key(place))?.map(|row| Stored::decode(place, row)).transpose()
    }

    /// Reads an event that must exist.
    fn stored(self, place: Place) -> Result<Stored, StateError> {
        self.follow(Some(place))?.ok_or_else(|| StateError::new(format!("the event at {place:?} is missing")))
    }

    pub(super) fn load(self, version: &Version) -> Result<KeyValue, StateError> {
        Ok(self.stored(version.place())?.kv)
    }

    fn first_mark(self, key: &[u8], from: Place) -> Result<Option<Place>, StateError> {
        let mark = self.0.range(MARKS, mark_key(key, from)..=mark_key(key, (i64::MAX, u32::MAX))).next();
        Ok(mark.transpose()?.and_then(|(mark, _)| mark.last_chunk().map(place_of)))
    }

    /// All events from `from` on, in order.
    pub(super) fn events(self, from: Place) -> impl Iterator<Item = Result<Stored, StateError>> + use<'a> {
        self.0.range(EVENTS, place_key(from)..).map(|row| {
            let (place, row) = row?;
            Stored::decode(place_of(place[..].try_into()?), row)
        })
    }

    /// Like [`events`](Self::events), but returns each place with the encoded `KeyValue`.
    pub(super) fn encoded_events(
        self,
        from: Place,
    ) -> impl Iterator<Item = Result<(Place, Bytes), StateError>> + use<'a> {
        self.0.range(EVENTS, place_key(from)..).map(|row| {
            let (place, row) = row?;
            let kv = (row.len() >= PLACE_BYTES).then(|| Bytes::from(row).slice(PLACE_BYTES..));
            Ok((place_of(place[..].try_into()?), kv.ok_or_else(|| StateError::new("an event has no link"))?))
        })
    }

    /// Like [`events`](Self::events), for one key.
    pub(super) fn events_of(
        self,
        key: &'a [u8],
        mut from: Place,
    ) -> impl Iterator<Item = Result<Stored, StateError>> {
        // The places from the next mark back to `from`, so the oldest is popped first.
        let mut places = Vec::new();
        std::iter::from_fn(move || self.next_event_of(key, &mut from, &mut places).transpose())
    }

    /// Pops the next event of `key` from `places`. If that is empty, first refills it and advances `from`.
    fn next_event_of(
        self,
        key: &[u8],
        from: &mut Place,
        places: &mut Vec<Place>,
    ) -> Result<Option<Stored>, StateError> {
        if places.is_empty() {
            let Some(last) = self.last(key)?.filter(|last| last.place() >= *from) else { return Ok(None) };
            let mark = self.first_mark(key, *from)?.unwrap_or(last.place());
            let mut link = Some(mark);
            while let Some(event) = self.follow(link.filter(|place| *place >= *from))? {
                places.push(event.place);
                link = event.link;
            }
            *from = (mark.0, mark.1 + 1);
        }
        self.follow(places.pop())
    }
}

impl Writer<'_> {
    /// Writes `event` into all tables. `last` is the version that it replaces.
    pub(super) fn store(&mut self, event: &Stored, last: Option<&Version>) {
        let Stored { place, link, kv } = event;
        let version = event.version();
        let mut row = Vec::with_capacity(PLACE_BYTES + version.bytes as usize);
        row.extend(place_key(link.unwrap_or(NOWHERE)));
        kv.encode_raw(&mut row);
        self.head.absorb(&[&place.0.to_le_bytes(), &place.1.to_le_bytes()], &row[PLACE_BYTES..]);
        self.head.used_bytes += version.bytes;
        self.tables.put(EVENTS, place_key(*place), row);
        self.tables.put(KEYS, &kv.key, version.encode_to_vec());
        if event.is_marked() {
            self.tables.put(MARKS, mark_key(&kv.key, *place), []);
        }
        let lease_before = last.map_or(0, |last| last.lease);
        if lease_before != kv.lease && lease_before != 0 {
            self.tables.delete(LEASE_KEYS, lease_key(lease_before, &kv.key));
        }
        if lease_before != kv.lease && kv.lease != 0 {
            self.tables.put(LEASE_KEYS, lease_key(kv.lease, &kv.key), []);
        }
    }

    /// Removes `event` and the earlier versions of its key, except for those at or after `end`. Returns the version that
    /// `event` has replaced, if that was still there.
    pub(super) fn remove_versions(
        &mut self,
        event: &Stored,
        end: Place,
    ) -> Result<Option<KeyValue>, StateError> {
        self.remove_version(event, end)?;
        let mut replaced = None;
        let mut link = event.link;
        while let Some(earlier) = self.keys().follow(link)? {
            self.remove_version(&earlier, end)?;
            link = earlier.link;
            replaced.get_or_insert(earlier.kv);
        }
        Ok(replaced)
    }

    fn remove_version(&mut self, event: &Stored, end: Place) -> Result<(), StateError> {
        let Stored { place, kv, .. } = event;
        if *place < end {
            self.tables.delete(EVENTS, place_key(*place));
            self.head.used_bytes = self.head.used_bytes.saturating_sub(kv.encoded_len() as u64);
            if event.is_marked() {
                self.tables.delete(MARKS, mark_key(&kv.key, *place));
            }
            if kv.version == 0 && self.keys().last(&kv.key)?.is_some_and(|last| last.place() == *place) {
                self.tables.delete(KEYS, &kv.key);
            }
        }
        Ok(())
    }
}
