//! Estimates the disk space that deleting many keys takes before a compaction frees any.
//!
//! Each deleted key adds a tombstone to `events`. The flush also copies every page of `keys` and `lease_keys`
//! that it changes, and frees the originals only afterwards. Values cost nothing, because they stay where
//! they are.

use std::ops::Bound::{Excluded, Included, Unbounded};

use openraft_node::StateError;
use prost::Message;

use super::rows::{KEYS, LEASE_KEYS};
use super::versions::Version;
use super::{Action, Command, View, split_fault};
use crate::api::{Op, RequestOp, Span};

const PAGE_BYTES: u64 = 4_096;
/// What a row of each table takes besides the client's key, including the page's index.
const TOMBSTONE_BYTES: u64 = 40;
const KEY_ROW_BYTES: u64 = 28;
const LEASE_ROW_BYTES: u64 = 16;
/// Few such rows share a page, and larger pages come in powers of two.
const LARGE_ROW_BYTES: u64 = PAGE_BYTES / 4;

/// The space for a row of `events`. Those are appended, so their pages are full.
fn appended(row_bytes: u64) -> u64 {
    if row_bytes < LARGE_ROW_BYTES { row_bytes + row_bytes / 16 } else { row_bytes.next_power_of_two() }
}

/// The space for a row that is sorted by the client's key. Those pages are about two thirds full, and the
/// branch pages repeat large keys.
fn sorted(row_bytes: u64) -> u64 {
    row_bytes + if row_bytes < LARGE_ROW_BYTES { row_bytes / 2 } else { row_bytes.next_power_of_two() }
}

/// The cost of deleting some rows of `keys`, which must be added in order.
#[derive(Default)]
struct Tally {
    deleted_keys: u64,
    bytes: u64,
    /// The size of the rows on the current page, and whether one of them changes.
    page_bytes: u64,
    is_page_changed: bool,
}

impl Tally {
    fn add(&mut self, key: &[u8], last: &Version, is_deleted: bool) {
        let key_bytes = key.len() as u64;
        if self.page_bytes >= PAGE_BYTES {
            self.bytes = self.total_bytes();
            self.page_bytes = 0;
            self.is_page_changed = false;
        }
        self.page_bytes += sorted(key_bytes + KEY_ROW_BYTES);
        if is_deleted {
            let lease_row = if last.lease == 0 { 0 } else { key_bytes + LEASE_ROW_BYTES };
            self.bytes += appended(key_bytes + TOMBSTONE_BYTES) + sorted(lease_row);
            self.deleted_keys += 1;
            self.is_page_changed = true;
        }
    }

    fn total_bytes(&self) -> u64 {
        self.bytes + if self.is_page_changed { self.page_bytes } else { 0 }
    }
}

impl Command {
    /// Whether this may delete a range of keys. Only such a command states a cost.
    pub(crate) fn deletes_ranges(&self) -> bool {
        let Some(Action::Keys(request)) = &self.action else { return false };
        request.has(|op| matches!(op, Op::Delete(delete) if !delete.range_end.is_empty()))
    }

    /// For `NodeBuilder::command_cost`. A caller who lacks the permission learns nothing about the keys.
    pub(crate) fn cost(&self) -> Option<impl FnOnce(&View) -> Result<u64, StateError> + Send + use<>> {
        let request = match &self.action {
            Some(Action::Keys(request)) if self.deletes_ranges() => request.clone(),
            _ => return None,
        };
        let caller = self.caller.clone();
        Some(move |view: &View| {
            let rights = view.rights(caller.as_ref());
            match split_fault(rights.and_then(|rights| rights.check_request(&request, &view.tables)))? {
                Ok(()) => view.cost_of_deleting(deleted_ranges(&request)),
                Err(_) => Ok(0),
            }
        })
    }
}

/// Both branches of a transaction count, because earlier commands can still change which one runs.
fn deleted_ranges(request: &RequestOp) -> Vec<Span> {
    match request.op() {
        Some(Op::Delete(delete)) if !delete.range_end.is_empty() => {
            vec![Span::new(&delete.key, &delete.range_end)]
        }
        Some(Op::Txn(txn)) => txn.success.iter().chain(&txn.failure).flat_map(deleted_ranges).collect(),
        _ => Vec::new(),
    }
}

impl View {
    /// A key in several ranges counts once. A single key is free, because its deletion cannot be split.
    fn cost_of_deleting(&self, mut ranges: Vec<Span>) -> Result<u64, StateError> {
        ranges.sort_by(|left, right| left.start().cmp(right.start()));
        let mut tally = Tally::default();
        let mut counted_to = bytes::Bytes::new();
        for range in ranges {
            let start = range.start().max(&counted_to).clone();
            let end = range.end();
            if end.as_ref().is_some_and(|end| *end <= start) {
                continue;
            }
            for row in self.tables.range(KEYS, (Included(start), end.clone().map_or(Unbounded, Excluded))) {
                let (key, last) = row?;
                let last = Version::decode(&last[..])?;
                tally.add(&key, &last, last.is_live());
            }
            let Some(end) = end else { break };
            counted_to = end;
        }
        Ok(if tally.deleted_keys > 1 { tally.total_bytes() } else { 0 })
    }

    /// The cost of all leases ending at once. This reads every key, unless none has a lease.
    pub(crate) fn cost_of_revoking_all(&self) -> Result<u64, StateError> {
        let mut tally = Tally::default();
        if self.tables.range(LEASE_KEYS, ..).next().transpose()?.is_some() {
            for row in self.tables.range(KEYS, ..) {
                let (key, last) = row?;
                let last = Version::decode(&last[..])?;
                tally.add(&key, &last, last.lease != 0);
            }
        }
        Ok(tally.total_bytes())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::{DeleteRangeRequest, TxnRequest};

    #[test]
    fn only_range_deletions_state_a_cost() {
        let delete = |range_end: &'static str| {
            RequestOp::from(DeleteRangeRequest {
                key: "a".into(),
                range_end: range_end.into(),
                prev_kv: false,
            })
        };
        let nested = |inner| TxnRequest { failure: vec![inner], ..TxnRequest::default() }.into();
        let table: [(Command, _); 9] = [
            (Action::Keys(delete("b")).into(), true),
            (Action::Keys(nested(nested(delete("\0")))).into(), true),
            (Command::bundle(vec![delete(""), delete("b")]), true),
            (Action::Keys(delete("")).into(), false),
            (Action::Keys(nested(delete(""))).into(), false),
            (Action::Compact(2).into(), false),
            (Action::Sweep(256).into(), false),
            (Action::Revoke(1).into(), false),
            (Action::Expire(Default::default()).into(), false),
        ];
        for (command, has_cost) in table {
            assert_eq!(command.cost().is_some(), has_cost, "{command:?}");
        }
    }

    #[test]
    fn scattered_keys_cost_a_page_each_and_neighbors_share_theirs() {
        let cost_per_key = |every: u64| {
            let mut tally = Tally::default();
            (0..100_000).for_each(|nth| tally.add(&[0; 100], &Version::default(), nth % every == 0));
            tally.total_bytes() / tally.deleted_keys
        };
        assert!((256..512).contains(&cost_per_key(1)), "{}", cost_per_key(1));
        assert!((PAGE_BYTES..PAGE_BYTES + 512).contains(&cost_per_key(1_000)), "{}", cost_per_key(1_000));
    }
}
