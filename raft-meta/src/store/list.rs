//! Reads ranges in key order. Long answers come in pieces, and pagination does not count the remaining keys
//! again.
//!
//! One pass over the keys yields the length of the answer. Later pieces are read at the same
//! revision, from the same view or a later one. A slow client therefore holds only one piece in memory.

use std::collections::VecDeque;

use bytes::Bytes;
use openraft_node::StateError;
use parking_lot::Mutex;
use prost::Message;

use super::versions::Version;
use super::{Fault, View};
use crate::api::{Error, KeyValue, RangeRequest, RangeResponse, ResponseHeader, Span};

/// A piece ends with the key that brings it to this size.
const PIECE_BYTES: u64 = 256 << 10;
/// How many counts are cached, and the maximum combined length of the two keys that bound each one.
const MAX_CACHED_COUNTS: usize = 256;
const MAX_CACHED_KEY_BYTES: usize = 8 << 10;

/// The part of an answer that follows its first piece.
#[derive(Clone, Debug)]
pub struct Rest {
    /// A request for exactly the remaining keys, at the answer's revision.
    request: RangeRequest,
    keys: u64,
    /// The encoded length of the remaining keys in a `RangeResponse`.
    pub bytes: u64,
}

impl Rest {
    pub(crate) fn revision(&self) -> i64 {
        self.request.revision
    }
}

/// How many keys a range had at a revision. That never changes.
struct Count {
    revision: i64,
    start: Bytes,
    range_end: Bytes,
    keys: i64,
}

/// Caches how many keys follow recently served pages.
#[derive(Default)]
pub(super) struct Counts(Mutex<VecDeque<Count>>);

impl Counts {
    /// Removes the count that starts closest before `request`, or at it. A client that sends its pages to each member in turn
    /// continues a few pages after the last one that this member has served.
    fn take_nearest(&self, revision: i64, request: &RangeRequest) -> Option<Count> {
        let is_usable = |count: &Count| {
            count.revision == revision && count.range_end == request.range_end && count.start <= request.key
        };
        let mut counts = self.0.lock();
        let usable = counts.iter().enumerate().filter(|(_, count)| is_usable(count));
        let (index, _) = usable.max_by_key(|(_, count)| &count.start)?;
        counts.remove(index)
    }

    fn keep(&self, revision: i64, start: Bytes, range_end: &[u8], keys: i64) {
        if start.len() + range_end.len() <= MAX_CACHED_KEY_BYTES {
            let mut counts = self.0.lock();
            counts.push_back(Count { revision, start, range_end: Bytes::copy_from_slice(range_end), keys });
            if counts.len() > MAX_CACHED_COUNTS {
                counts.pop_front();
            }
        }
    }
}

fn after(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}

/// The encoded length of a field whose content is `bytes` long.
fn framed(bytes: usize) -> usize {
    1 + prost::length_delimiter_len(bytes) + bytes
}

/// The encoded length of a key in a `RangeResponse`, including its tag and length prefix.
fn length_of(request: &RangeRequest, key: &[u8], found: Version) -> u64 {
    framed(match request.keys_only {
        true => framed(key.len()) + found.without_value(Bytes::new()).encoded_len(),
        false => found.bytes as usize,
    }) as u64
}

impl View {
    /// Answers a read in key order, which the caller has already checked.
    pub(super) fn list(&self, request: &RangeRequest) -> Result<(RangeResponse, Option<Rest>), StateError> {
        let revision = if request.revision > 0 { request.revision } else { self.head().revision };
        let limit = if request.count_only { 0 } else { request.most_keys() };
        let mut answer =
            RangeResponse { header: ResponseHeader::at(self.head().revision), ..Default::default() };
        let mut taken = 0;
        let mut bytes = 0;
        let mut rest: Option<Rest> = None;
        let mut last = Vec::new();
        let mut counted_to_last = 0;
        let mut uncounted_from = None;
        self.keys().scan(&request.span(), revision, &mut |key, found| {
            answer.count += 1;
            if !found.is_within(request) {
                return Ok(true);
            }
            if taken == limit {
                answer.more = !request.count_only;
                uncounted_from = Some(after(key));
                return Ok(false);
            }
            if bytes < PIECE_BYTES {
                bytes += length_of(request, key, found);
                answer.kvs.push(self.listed(request, key, found)?);
            } else {
                let rest = rest.get_or_insert_with(|| Rest {
                    request: RangeRequest { key: Bytes::copy_from_slice(key), revision, ..request.clone() },
                    keys: 0,
                    bytes: 0,
                });
                rest.keys += 1;
                rest.bytes += length_of(request, key, found);
            }
            key.clone_into(&mut last);
            taken += 1;
            counted_to_last = answer.count;
            Ok(true)
        })?;
        if let Some(from) = uncounted_from
            && !request.range_end.is_empty()
        {
            answer.count = match self.cached_count(request, revision)? {
                Some(count) => count,
                None => answer.count + self.keys().count(&Span::new(&from, &request.range_end), revision)?,
            };
        }
        if answer.more {
            self.counts.keep(revision, after(&last), &request.range_end, answer.count - counted_to_last);
        }
        if let Some(rest) = &mut rest {
            rest.request.range_end = after(&last);
        }
        Ok((answer, rest))
    }

    /// Counts the keys of `request` from the count of an earlier page, if there is one.
    fn cached_count(&self, request: &RangeRequest, revision: i64) -> Result<Option<i64>, StateError> {
        let Some(earlier) = self.counts.take_nearest(revision, request) else { return Ok(None) };
        if earlier.start == request.key {
            return Ok(Some(earlier.keys));
        }
        let skipped = self.keys().count(&Span::new(&earlier.start, &request.key), revision)?;
        Ok(Some(earlier.keys - skipped))
    }

    /// Reads the next piece of an answer, and returns it with whatever remains.
    ///
    /// A compaction may have passed the answer's revision. For each key, it leaves either the version at that
    /// revision or none, so the answer is correct as long as no key is missing.
    pub fn list_on(&self, mut rest: Rest) -> Result<(Vec<KeyValue>, Option<Rest>), Fault> {
        let mut kvs = Vec::new();
        let mut bytes = 0;
        let request = &mut rest.request;
        self.keys().scan(&request.span(), request.revision, &mut |key, found| {
            if found.is_within(request) {
                bytes += length_of(request, key, found);
                kvs.push(self.listed(request, key, found)?);
            }
            Ok(bytes < PIECE_BYTES)
        })?;
        let remaining_keys = rest.keys.checked_sub(kvs.len() as u64);
        let Some((last, keys)) = kvs.last().zip(remaining_keys) else {
            return Err(Error::COMPACTED
                .because("the revision was compacted while this response was being sent")
                .into());
        };
        request.key = after(&last.key);
        Ok((kvs, (keys > 0).then(|| Rest { keys, bytes: rest.bytes.saturating_sub(bytes), ..rest })))
    }

    fn listed(&self, request: &RangeRequest, key: &[u8], found: Version) -> Result<KeyValue, StateError> {
        match request.keys_only {
            true => Ok(found.without_value(Bytes::copy_from_slice(key))),
            false => self.keys().load(&found),
        }
    }
}
