//! Validates requests without reading the store. The receiving node does this, so the log only holds valid ones.

use std::collections::{BTreeMap, BTreeSet};

use super::{Error, Op, RequestOp, SortOrder, SortTarget, TxnRequest};

/// How deeply transactions may be nested. Every decoder can read this depth, even inside a log command.
pub const MAX_NESTING: usize = 32;

/// Checks a read, a put, a deletion or a transaction. Along each path through nested transactions, the longest
/// lists of all levels may have at most `max_operations` elements in total.
///
/// # Errors
/// The first rule that it breaks, in the order in which etcd checks them.
pub fn check(request: &RequestOp, max_operations: usize) -> Result<(), Error> {
    check_form(request, max_operations, MAX_NESTING)?;
    if let Some(Op::Txn(txn)) = request.op() {
        Writes::of(&txn.success)?;
        Writes::of(&txn.failure)?;
    }
    Ok(())
}

pub(crate) fn refuse_if(is_wrong: bool, error: Error) -> Result<(), Error> {
    if is_wrong { Err(error) } else { Ok(()) }
}

fn check_form(request: &RequestOp, operations: usize, levels: usize) -> Result<(), Error> {
    match request.op().ok_or(Error::KEY_NOT_FOUND)? {
        Op::Range(range) => {
            refuse_if(range.key.is_empty(), Error::EMPTY_KEY)?;
            let is_known = SortOrder::try_from(range.sort_order).is_ok()
                && SortTarget::try_from(range.sort_target).is_ok();
            refuse_if(!is_known, Error::INVALID_SORT)
        }
        Op::Put(put) => {
            refuse_if(put.key.is_empty(), Error::EMPTY_KEY)?;
            refuse_if(put.ignore_value && !put.value.is_empty(), Error::VALUE_PROVIDED)?;
            refuse_if(put.ignore_lease && put.lease != 0, Error::LEASE_PROVIDED)
        }
        Op::Delete(delete) => refuse_if(delete.key.is_empty(), Error::EMPTY_KEY),
        Op::Txn(TxnRequest { compare, success, failure }) => {
            let longest = compare.len().max(success.len()).max(failure.len());
            refuse_if(longest > operations || levels == 0, Error::TOO_MANY_OPERATIONS)?;
            refuse_if(compare.iter().any(|condition| condition.key.is_empty()), Error::EMPTY_KEY)?;
            success
                .iter()
                .chain(failure)
                .try_for_each(|inner| check_form(inner, operations - longest, levels - 1))
        }
    }
}

/// What a branch may write, whichever way its nested transactions go.
#[derive(Default)]
struct Writes<'a> {
    puts: BTreeSet<&'a [u8]>,
    /// The end of each deleted range, by its start. They do not overlap.
    deleted: BTreeMap<&'a [u8], End<'a>>,
}

/// A key, and whether the range that ends at it includes it.
type End<'a> = (&'a [u8], bool);

impl<'a> Writes<'a> {
    /// Refuses two puts of one key, and a put into a deleted range. Like etcd, it overlooks an open-ended
    /// deletion, and a nested deletion that follows a nested put. The store executes those in order.
    fn of(branch: &'a [RequestOp]) -> Result<Self, Error> {
        let mut writes = Self::default();
        for delete in branch.iter().filter_map(|op| op.request_delete_range.as_ref()) {
            let end = if delete.range_end.is_empty() {
                (&delete.key[..], true)
            } else {
                (&delete.range_end[..], false)
            };
            writes.delete(&delete.key, end);
        }
        for txn in branch.iter().filter_map(|op| op.request_txn.as_ref()) {
            let success = Self::of(&txn.success)?;
            let failure = Self::of(&txn.failure)?;
            success.puts.union(&failure.puts).try_for_each(|key| writes.put(key))?;
            for (start, end) in success.deleted.into_iter().chain(failure.deleted) {
                writes.delete(start, end);
            }
        }
        branch.iter().filter_map(|op| op.request_put.as_ref()).try_for_each(|put| writes.put(&put.key))?;
        Ok(writes)
    }

    /// The deleted range that contains `key`.
    fn around(&self, key: &'a [u8]) -> Option<(&'a [u8], End<'a>)> {
        let (start, end) = self.deleted.range::<&[u8], _>(..=key).next_back()?;
        ((key, false) < *end).then_some((start, *end))
    }

    fn put(&mut self, key: &'a [u8]) -> Result<(), Error> {
        refuse_if(self.around(key).is_some() || !self.puts.insert(key), Error::DUPLICATE_KEY)
    }

    fn delete(&mut self, start: &'a [u8], mut end: End<'a>) {
        if (start, false) >= end {
            return;
        }
        let start = self.around(start).map_or(start, |(earlier, _)| earlier);
        while let Some((&next, &its_end)) =
            self.deleted.range::<&[u8], _>(start..).next().filter(|(next, _)| (**next, false) < end)
        {
            self.deleted.remove(next);
            end = end.max(its_end);
        }
        self.deleted.insert(start, end);
    }
}
