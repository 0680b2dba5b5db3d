//! Ranges of keys at a revision, with their bounds and orders.

use std::cmp::Ordering;
use std::ops::Bound::{Excluded, Included, Unbounded};

use bytes::Bytes;
use openraft_node::StateError;
use prost::Message;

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

    /// Answers a read whose revision is checked. `present` is the last revision.
    pub(super) fn range(self, request: &RangeRequest, present: i64) -> Result<RangeResponse, StateError> {
        let (order, target) = (request.sort_order(), request.sort_target());
        let (limit, is_in_key_order) = (request.most_keys(), request.is_in_key_order());
        // With a target but neither an order nor a bound, etcd sorts only the first keys.
        let needs_all = !is_in_key_order && (order != SortOrder::None || bounds_of(request) != [(0, 0); 2]);
        let kept = if request.count_only { 0 } else { limit.saturating_add(1) };
        let keep_first = |found: &mut Vec<(KeyValue, Version)>| {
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
                    SortTarget::Value => self.load(&version)?,
                    _ => version.without_value(Bytes::copy_from_slice(key)),
                };
                found.push((kv, version));
                if found.len() / 2 > kept {
                    keep_first(&mut found);
                }
            }
            Ok(true)
        })?;
        keep_first(&mut found);
        let more = found.len() > limit;
        let kvs = found.into_iter().take(limit).map(|(kv, version)| match request.keys_only {
            true => Ok(KeyValue { value: Bytes::new(), ..kv }),
            false => self.load(&version),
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
