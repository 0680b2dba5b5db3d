//! Reads ranges of keys at a revision, with revision filters and sorting.

use std::cmp::Ordering;
use std::ops::Bound::{Excluded, Included, Unbounded};

use bytes::Bytes;
use openraft_node::StateError;
use openraft_node::tables::Rows;
use prost::Message;

use super::AnswerBudget;
use super::rows::KEYS;
use super::versions::{Keyspace, Version};
use crate::api::{KeyValue, RangeRequest, RangeResponse, ResponseHeader, SortOrder, SortTarget, Span};

impl Version {
    /// Whether this version passes the revision filters of `request`.
    pub(super) fn is_within(&self, request: &RangeRequest) -> bool {
        let revisions = [self.mod_revision, self.create_revision];
        revisions
            .into_iter()
            .zip(bounds_of(request))
            .all(|(revision, (min, max))| (min == 0 || revision >= min) && (max == 0 || revision <= max))
    }
}

/// Returns whether the scan should continue.
type Visit<'a> = &'a mut dyn FnMut(&[u8], Version) -> Result<bool, StateError>;

impl<'a> Keyspace<'a> {
    /// Visits the keys that existed in `span` at the end of `revision`, in key order.
    pub(super) fn scan(self, span: &Span, revision: i64, visit: Visit<'_>) -> Result<(), StateError> {
        if span.is_single() {
            return self
                .find(span.start(), revision)?
                .map_or(Ok(()), |found| visit(span.start(), found).map(drop));
        }
        let mut rows = self.last_versions(span);
        while let Some((key, last)) = rows.next_borrowed()? {
            if let Some(found) = self.find_from(key, Version::decode(last)?, revision)?
                && !visit(key, found)?
            {
                break;
            }
        }
        Ok(())
    }

    /// Counts the keys that [`scan`](Self::scan) would visit.
    pub(super) fn count(self, span: &Span, revision: i64) -> Result<i64, StateError> {
        let mut count = 0;
        let mut rows = self.last_versions(span);
        while let Some((key, last)) = rows.next_borrowed()? {
            let last = Version::decode(last)?;
            // Such a key has existed ever since, so its old version need not be loaded.
            let is_old_enough = last.is_live() && last.create_revision <= revision;
            if is_old_enough || self.find_from(key, last, revision)?.is_some() {
                count += 1;
            }
        }
        Ok(count)
    }

    fn last_versions(self, span: &Span) -> Rows<'a> {
        self.0.range(KEYS, (Included(span.start().clone()), span.end().map_or(Unbounded, Excluded)))
    }

    /// Answers a read whose revision has been checked. `present` is the latest revision. The caller must discard
    /// the answer if it exceeds `budget`.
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

    /// Selects the keys for [`range`](Self::range), and returns them with the rest of the answer. Values are
    /// only read if the request sorts by them.
    pub(super) fn select(
        self,
        request: &RangeRequest,
        present: i64,
        budget: &mut AnswerBudget,
    ) -> Result<(Vec<(KeyValue, Version)>, RangeResponse), StateError> {
        let order = request.sort_order();
        let target = request.sort_target();
        let limit = request.most_keys();
        // With a target but neither an order nor a bound, etcd sorts only the first keys.
        let needs_all =
            !request.is_in_key_order() && (order != SortOrder::None || bounds_of(request) != [(0, 0); 2]);
        let kept = if request.count_only { 0 } else { limit.saturating_add(1) };
        let mut count = 0;
        let mut matching = 0;
        let mut found = Vec::new();
        let initial_budget = *budget;
        // The keys that were added since the last sort have a separate budget.
        let mut unsorted_budget = initial_budget;
        let revision = if request.revision > 0 { request.revision } else { present };
        self.scan(&request.span(), revision, &mut |key, version| {
            count += 1;
            if (found.len() < kept || needs_all && kept > 0) && version.is_within(request) {
                let kv = match target {
                    SortTarget::Value => self.load(&version)?,
                    _ => version.without_value(Bytes::copy_from_slice(key)),
                };
                let fits = unsorted_budget.take(answer_bytes(request, &kv, &version));
                found.push((kv, version));
                matching += 1;
                if found.len() / 2 > kept || !fits {
                    *budget = sort_and_truncate(request, &mut found, kept, initial_budget);
                    unsorted_budget = initial_budget;
                }
            }
            Ok(!budget.is_exceeded())
        })?;
        if !budget.is_exceeded() {
            *budget = sort_and_truncate(request, &mut found, limit, initial_budget);
        }
        if budget.is_exceeded() {
            found.clear();
        }
        let answer = RangeResponse {
            header: ResponseHeader::at(present),
            kvs: Vec::new(),
            more: matching > limit,
            count,
        };
        Ok((found, answer))
    }
}

/// How many bytes a key counts against the budget of the answer to `request`.
fn answer_bytes(request: &RangeRequest, kv: &KeyValue, version: &Version) -> u64 {
    let has_values = !request.keys_only || request.sort_target() == SortTarget::Value;
    if has_values { version.bytes } else { kv.key.len() as u64 }
}

/// Sorts `found` as requested and keeps the first `count` keys. Returns `budget` with those keys charged to it.
fn sort_and_truncate(
    request: &RangeRequest,
    found: &mut Vec<(KeyValue, Version)>,
    count: usize,
    mut budget: AnswerBudget,
) -> AnswerBudget {
    if !request.is_in_key_order() {
        let target = request.sort_target();
        match request.sort_order() {
            SortOrder::Descend => found.sort_by(|(left, _), (right, _)| compare_by(target, right, left)),
            _ => found.sort_by(|(left, _), (right, _)| compare_by(target, left, right)),
        }
    }
    found.truncate(count);
    for (kv, version) in found.iter() {
        budget.take(answer_bytes(request, kv, version));
    }
    budget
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
