//! Ranges of keys at a revision, with their bounds and orders.

use std::cmp::Ordering;
use std::ops::Bound::{Excluded, Included, Unbounded};

use bytes::Bytes;
use openraft_node::StateError;
use prost::Message;

use super::Room;
use super::rows::KEYS;
use super::versions::{Keyspace, Version};
use crate::api::{KeyValue, RangeRequest, RangeResponse, ResponseHeader, SortOrder, SortTarget, Span};

impl Version {
    /// Whether it is within the bounds that `request` has on revisions.
    pub(super) fn is_within(&self, request: &RangeRequest) -> bool {
        let is_within =
            |(at, (min, max)): (i64, (i64, i64))| (min == 0 || at >= min) && (max == 0 || at <= max);
        [self.mod_revision, self.create_revision].into_iter().zip(bounds_of(request)).all(is_within)
    }
}

/// Returns whether the scan goes on.
type Visit<'a> = &'a mut dyn FnMut(&[u8], Version) -> Result<bool, StateError>;

impl Keyspace<'_> {
    /// Visits the keys that `span` had at the end of `revision`, in their order.
    pub(super) fn scan(self, span: &Span, revision: i64, visit: Visit<'_>) -> Result<(), StateError> {
        if span.is_single() {
            return self
                .find(span.start(), revision)?
                .map_or(Ok(()), |found| visit(span.start(), found).map(drop));
        }
        for row in
            self.0.range(KEYS, (Included(span.start().clone()), span.end().map_or(Unbounded, Excluded)))
        {
            let (key, last) = row?;
            if let Some(found) = self.find_from(&key, Version::decode(&last[..])?, revision)?
                && !visit(&key, found)?
            {
                break;
            }
        }
        Ok(())
    }

    /// Answers a read whose revision is checked. `present` is the last revision. The answer is void if it exceeds `room`.
    pub(super) fn range(
        self,
        request: &RangeRequest,
        present: i64,
        room: &mut Room,
    ) -> Result<RangeResponse, StateError> {
        let (found, answer) = self.select(request, present, room)?;
        let kvs = found.into_iter().map(|(kv, version)| match request.keys_only {
            true => Ok(KeyValue { value: Bytes::new(), ..kv }),
            false => self.load(&version),
        });
        Ok(RangeResponse { kvs: kvs.collect::<Result<_, _>>()?, ..answer })
    }

    /// The keys of that answer, and the rest of it. Values are read only to sort by them.
    pub(super) fn select(
        self,
        request: &RangeRequest,
        present: i64,
        room: &mut Room,
    ) -> Result<(Vec<(KeyValue, Version)>, RangeResponse), StateError> {
        let (order, target) = (request.sort_order(), request.sort_target());
        let (limit, is_in_key_order) = (request.most_keys(), request.is_in_key_order());
        // With a target but neither an order nor a bound, etcd sorts only the first keys.
        let needs_all = !is_in_key_order && (order != SortOrder::None || bounds_of(request) != [(0, 0); 2]);
        let kept = if request.count_only { 0 } else { limit.saturating_add(1) };
        let has_values = !request.keys_only || target == SortTarget::Value;
        let weight = |(kv, version): &(KeyValue, Version)| {
            if has_values { version.bytes } else { kv.key.len() as u64 }
        };
        // Also returns what is left of `room` with these keys.
        let keep_first = |found: &mut Vec<(KeyValue, Version)>, count: usize, mut room: Room| {
            match order {
                _ if is_in_key_order => {}
                SortOrder::Descend => found.sort_by(|(one, _), (other, _)| compare_by(target, other, one)),
                _ => found.sort_by(|(one, _), (other, _)| compare_by(target, one, other)),
            }
            found.truncate(count);
            found.iter().for_each(|one| _ = room.take(weight(one)));
            room
        };
        let (mut count, mut matching, mut found, before) = (0, 0, Vec::new(), *room);
        // The keys between two sortings have a room of their own.
        let mut unsorted = before;
        let revision = if request.revision > 0 { request.revision } else { present };
        self.scan(&request.span(), revision, &mut |key, version| {
            count += 1;
            if (found.len() < kept || needs_all && kept > 0) && version.is_within(request) {
                let kv = match target {
                    SortTarget::Value => self.load(&version)?,
                    _ => version.without_value(Bytes::copy_from_slice(key)),
                };
                let one = (kv, version);
                let fits = unsorted.take(weight(&one));
                found.push(one);
                matching += 1;
                if found.len() / 2 > kept || !fits {
                    (*room, unsorted) = (keep_first(&mut found, kept, before), before);
                }
            }
            Ok(!room.is_exceeded())
        })?;
        if !room.is_exceeded() {
            *room = keep_first(&mut found, limit, before);
        }
        found.retain(|_| !room.is_exceeded());
        let answer = RangeResponse {
            header: ResponseHeader::at(present),
            kvs: Vec::new(),
            more: matching > limit,
            count,
        };
        Ok((found, answer))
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
