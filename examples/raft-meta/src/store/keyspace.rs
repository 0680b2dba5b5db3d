//! `Keyspace`: the versions of keys, in a view or in the transaction that writes them.

use std::cmp::Ordering;

use bytes::Bytes;
use openraft_node::StateError;
use redb::ReadableTable;

use super::rows::{self, IndexKey, Place, Sealed, Version, failed};
use crate::api::{KeyValue, RangeRequest, RangeResponse, ResponseHeader, SortOrder, SortTarget, Span};

/// A scan walks over this many versions of a key. If there are more, it seeks.
const WALKED_VERSIONS: usize = 16;

pub(super) struct Keyspace<I, E> {
    pub(super) index: I,
    pub(super) events: E,
}

/// A version of a key that is no deletion.
#[derive(Clone, Copy)]
pub(super) struct Found {
    pub(super) place: Place,
    pub(super) version: Version,
}

impl Found {
    fn new(place: Place, version: Version) -> Option<Self> {
        (version.version != 0).then_some(Self { place, version })
    }

    /// Whether it is within the bounds that `request` has on revisions.
    pub(super) fn is_within(&self, request: &RangeRequest) -> bool {
        let is_within =
            |(at, (min, max)): (i64, (i64, i64))| (min == 0 || at >= min) && (max == 0 || at <= max);
        [self.place.0, self.version.create_revision].into_iter().zip(bounds_of(request)).all(is_within)
    }

    pub(super) fn without_value(&self, key: Bytes) -> KeyValue {
        let Version { create_revision, version, lease, .. } = self.version;
        KeyValue { key, create_revision, mod_revision: self.place.0, version, value: Bytes::new(), lease }
    }
}

/// Returns whether the scan goes on.
type Visit<'a> = &'a mut dyn FnMut(&[u8], Found) -> Result<bool, StateError>;

impl<I: ReadableTable<IndexKey, Sealed>, E: ReadableTable<Place, Sealed>> Keyspace<I, E> {
    /// The version that `key` had at the end of `revision`.
    pub(super) fn find(&self, key: &[u8], revision: i64) -> Result<Option<Found>, StateError> {
        // Without a lower bound, so that a row whose key is damaged is met, and not passed over.
        let Some(row) = self.index.range(..=(key, revision, u32::MAX)).map_err(failed)?.next_back() else {
            return Ok(None);
        };
        let (place, version) = rows::entry(row)?;
        let (name, revision, position) = place.value();
        Ok(Found::new((revision, position), version).filter(|_| name == key))
    }

    pub(super) fn load(&self, place: Place) -> Result<KeyValue, StateError> {
        rows::get(&self.events, place)?
            .ok_or_else(|| StateError::damaged("the index names an event that is gone"))
    }

    /// Visits the keys that `span` had at the end of `revision`, in their order.
    pub(super) fn scan(&self, span: &Span, revision: i64, visit: Visit<'_>) -> Result<(), StateError> {
        if span.is_single() {
            return self
                .find(span.start(), revision)?
                .map_or(Ok(()), |found| visit(span.start(), found).map(drop));
        }
        let seek = |key: &[u8]| self.index.range((key, i64::MIN, 0)..).map_err(failed);
        let (mut versions, mut key, mut newest, mut walked) = (seek(span.start())?, Vec::new(), None, 0);
        while let Some(row) = versions.next() {
            let (place, version) = rows::entry(row)?;
            let (name, written, position) = place.value();
            if name != key {
                if !newest.take().map_or(Ok(true), |found| visit(&key, found))? || !span.contains(name) {
                    return Ok(());
                }
                name.clone_into(&mut key);
                walked = 0;
            }
            walked += 1;
            if walked > WALKED_VERSIONS {
                newest = self.find(&key, revision)?;
                versions = seek(&[&key[..], &[0]].concat())?;
            } else if written <= revision {
                newest = Found::new((written, position), version);
            }
        }
        newest.map_or(Ok(()), |found| visit(&key, found).map(drop))
    }

    /// Answers a read whose revision is checked. `present` is the last revision.
    pub(super) fn range(&self, request: &RangeRequest, present: i64) -> Result<RangeResponse, StateError> {
        let (order, target) = (request.sort_order(), request.sort_target());
        let (limit, is_in_key_order) = (request.most_keys(), request.is_in_key_order());
        // With a target but neither an order nor a bound, etcd sorts only the first keys.
        let needs_all = !is_in_key_order && (order != SortOrder::None || bounds_of(request) != [(0, 0); 2]);
        let kept = if request.count_only { 0 } else { limit.saturating_add(1) };
        let keep_first = |found: &mut Vec<(KeyValue, Place)>| {
            match order {
                _ if is_in_key_order => {}
                SortOrder::Descend => found.sort_by(|(one, _), (other, _)| compare_by(target, other, one)),
                _ => found.sort_by(|(one, _), (other, _)| compare_by(target, one, other)),
            }
            found.truncate(kept);
        };
        let (mut count, mut found) = (0, Vec::new());
        let revision = if request.revision > 0 { request.revision } else { present };
        self.scan(&request.span(), revision, &mut |key, version| {
            count += 1;
            if (found.len() < kept || needs_all && kept > 0) && version.is_within(request) {
                let kv = match target {
                    SortTarget::Value => self.load(version.place)?,
                    _ => version.without_value(Bytes::copy_from_slice(key)),
                };
                found.push((kv, version.place));
                if found.len() / 2 > kept {
                    keep_first(&mut found);
                }
            }
            Ok(true)
        })?;
        keep_first(&mut found);
        let more = found.len() > limit;
        let kvs = found.into_iter().take(limit).map(|(kv, place)| match request.keys_only {
            true => Ok(KeyValue { value: Bytes::new(), ..kv }),
            false => self.load(place),
        });
        Ok(RangeResponse {
            header: ResponseHeader::at(present),
            kvs: kvs.collect::<Result<_, _>>()?,
            more,
            count,
        })
    }
}

fn bounds_of(request: &RangeRequest) -> [(i64, i64); 2] {
    [
        (request.min_mod_revision, request.max_mod_revision),
        (request.min_create_revision, request.max_create_revision),
    ]
}

fn compare_by(target: SortTarget, one: &KeyValue, other: &KeyValue) -> Ordering {
    match target {
        SortTarget::Key => one.key.cmp(&other.key),
        SortTarget::Version => one.version.cmp(&other.version),
        SortTarget::Create => one.create_revision.cmp(&other.create_revision),
        SortTarget::Mod => one.mod_revision.cmp(&other.mod_revision),
        SortTarget::Value => one.value.cmp(&other.value),
    }
}
