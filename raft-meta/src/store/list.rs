//! Ranges in the order of their keys: long ones in pieces, and pages without counting the rest again.
//!
//! One walk over the keys gives the count and the length of the answer. Each later piece is read at the same revision, from
//! that view or a later one. So a client that reads slowly holds one piece.

use std::collections::VecDeque;

use bytes::Bytes;
use openraft_node::StateError;
use parking_lot::Mutex;
use prost::Message;

use super::versions::Version;
use super::{Fault, View};
use crate::api::{Error, KeyValue, RangeRequest, RangeResponse, ResponseHeader, Span};

/// A piece ends with the key at which it has this many bytes.
const PIECE_BYTES: u64 = 256 << 10;
/// How many counts are remembered, and how long their keys may be together.
const MAX_CACHED_COUNTS: usize = 256;
const MAX_CACHED_KEY_BYTES: usize = 8 << 10;

/// What an answer has after its first piece.
#[derive(Clone, Debug)]
pub struct Rest {
    /// For exactly the keys that are left, at the answer's revision.
    request: RangeRequest,
    keys: u64,
    /// Their length in a `RangeResponse`.
    pub bytes: u64,
}

impl Rest {
    pub(crate) fn revision(&self) -> i64 {
        self.request.revision
    }
}

/// How many keys come after the last pages, each at its revision. A count of the past never changes.
#[derive(Default)]
pub(super) struct Counts(Mutex<VecDeque<(i64, Span, i64)>>);

impl Counts {
    fn take(&self, revision: i64, span: &Span) -> Option<i64> {
        let mut counts = self.0.lock();
        let at = counts.iter().rposition(|(at, of, _)| *at == revision && of == span)?;
        counts.remove(at).map(|(_, _, count)| count)
    }

    fn keep(&self, revision: i64, start: Bytes, range_end: &[u8], count: i64) {
        if start.len() + range_end.len() <= MAX_CACHED_KEY_BYTES {
            let mut counts = self.0.lock();
            counts.push_back((revision, Span::new(&start, &Bytes::copy_from_slice(range_end)), count));
            if counts.len() > MAX_CACHED_COUNTS {
                counts.pop_front();
            }
        }
    }
}

fn after(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}

/// The length of a key in a `RangeResponse`, with its tag and its own length.
fn length_of(request: &RangeRequest, key: &[u8], found: Version) -> u64 {
    let framed = |bytes: usize| 1 + prost::length_delimiter_len(bytes) + bytes;
    framed(match request.keys_only {
        true => framed(key.len()) + found.without_value(Bytes::new()).encoded_len(),
        false => found.bytes as usize,
    }) as u64
}

impl View {
    /// Answers a checked read that is in the order of its keys.
    pub(super) fn list(&self, request: &RangeRequest) -> Result<(RangeResponse, Option<Rest>), StateError> {
        let revision = if request.revision > 0 { request.revision } else { self.head().revision };
        let limit = if request.count_only { 0 } else { request.most_keys() };
        let known =
            if request.range_end.is_empty() { None } else { self.counts.take(revision, &request.span()) };
        let mut answer =
            RangeResponse { header: ResponseHeader::at(self.head().revision), ..Default::default() };
        let (mut taken, mut bytes, mut rest, mut last, mut counted_to_last) =
            (0, 0, None::<Rest>, Vec::new(), 0);
        self.keys().scan(&request.span(), revision, &mut |key, found| {
            answer.count += 1;
            if !found.is_within(request) {
                return Ok(true);
            }
            if taken == limit {
                answer.more = !request.count_only;
                return Ok(known.is_none());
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
                (rest.keys, rest.bytes) = (rest.keys + 1, rest.bytes + length_of(request, key, found));
            }
            key.clone_into(&mut last);
            (taken, counted_to_last) = (taken + 1, answer.count);
            Ok(true)
        })?;
        answer.count = known.unwrap_or(answer.count);
        if answer.more {
            self.counts.keep(revision, after(&last), &request.range_end, answer.count - counted_to_last);
        }
        rest.iter_mut().for_each(|rest| rest.request.range_end = after(&last));
        Ok((answer, rest))
    }

    /// The next piece of an answer, and what is left then.
    ///
    /// A compaction may have passed the answer's revision. It leaves of each key either the version of that revision or none,
    /// so the answer is right if no key is missing.
    pub fn list_on(&self, mut rest: Rest) -> Result<(Vec<KeyValue>, Option<Rest>), Fault> {
        let (mut kvs, mut bytes, request) = (Vec::new(), 0, &mut rest.request);
        self.keys().scan(&request.span(), request.revision, &mut |key, found| {
            if found.is_within(request) {
                bytes += length_of(request, key, found);
                kvs.push(self.listed(request, key, found)?);
            }
            Ok(bytes < PIECE_BYTES)
        })?;
        let (Some(last), Some(keys)) = (kvs.last(), rest.keys.checked_sub(kvs.len() as u64)) else {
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
