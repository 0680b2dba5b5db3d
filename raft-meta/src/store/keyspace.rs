//! Ranges of keys at a revision, with their bounds and orders.

use std::cmp::Ordering;
use std::ops::Bound::{Excluded, Included, Unbounded};

use bytes::Bytes;
use openraft_node::StateError;
use prost::Message;

use super::AnswerBudget;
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

    /// Answers a read whose revision is checked. `present` is the last revision. The answer is void if it exceeds `budget`.
    pub(super) fn range(
        self,
        request: &RangeRequest,
        present: i64,
        budget: &mut AnswerBudget,
    ) -> Result<RangeResponse, StateError> {
        let (found, answer) = self.select(request, present, budget)?;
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
        budget: &mut AnswerBudget,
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
        // Also returns what is left of `budget` with these keys.
        let keep_first = |found: &mut Vec<(KeyValue, Version)>, count: usize, mut budget: AnswerBudget| {
            match order {
                _ if is_in_key_order => {}
                SortOrder::Descend => found.sort_by(|(left, _), (right, _)| compare_by(target, right, left)),
                _ => found.sort_by(|(left, _), (right, _)| compare_by(target, left, right)),
            }
            found.truncate(count);
            found.iter().for_each(|left| _ = budget.take(weight(left)));
            budget
        };
        let (mut count, mut matching, mut found, before) = (0, 0, Vec::new(), *budget);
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
                let left = (kv, version);
                let fits = unsorted.take(weight(&left));
                found.push(left);
                matching += 1;
                if found.len() / 2 > kept || !fits {
                    (*budget, unsorted) = (keep_first(&mut found, kept, before), before);
                }
            }
            Ok(!budget.is_exceeded())
        })?;
        if !budget.is_exceeded() {
            *budget = keep_first(&mut found, limit, before);
        }
        found.retain(|_| !budget.is_exceeded());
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

fn compare_by(target: SortTarget, left: &KeyValue, right: &KeyValue) -> Ordering {
    match target {
        SortTarget::Key => left.key.cmp(&right.key),
        SortTarget::Version => left.version.cmp(&right.version),
        SortTarget::Create => left.create_revision.cmp(&right.create_revision),
        SortTarget::Mod => left.mod_revision.cmp(&right.mod_revision),
        SortTarget::Value => left.value.cmp(&right.value),
    }
}
