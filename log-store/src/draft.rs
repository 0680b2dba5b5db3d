//! `Draft`: a record that is about to be written.

use serde::Serialize;
use smallvec::SmallVec;

use crate::outline::ITEM;
use crate::record::{HEAD, Kind};

/// A few bytes, such as a vote or a log id. They usually need no allocation.
pub(crate) type SmallBytes = SmallVec<u8, 32>;

/// Appends the encoding of `value` to `out`.
pub(crate) fn encode_to<W: Extend<u8>>(mut out: W, value: &impl Serialize) -> W {
    postcard::to_extend(value, &mut out).expect("writing to memory does not fail for a type that serialises");
    out
}

/// A record that has no position in a segment yet.
pub(crate) struct Draft<B> {
    pub(crate) kind: Kind,
    pub(crate) group: u64,
    pub(crate) first: u64,
    pub(crate) count: u32,
    /// The parts of the body. If there are none, `repeated` is the body.
    pub(crate) parts: SmallVec<B, 1>,
    /// The part of the body that recovery needs. The round's outline holds a second copy of it.
    pub(crate) repeated: SmallBytes,
}

impl<B: AsRef<[u8]>> Draft<B> {
    /// A record whose whole body is repeated in the outline.
    pub(crate) fn repeated(kind: Kind, group: u64, first: u64, count: u32, body: SmallBytes) -> Self {
        Self { kind, group, first, count, parts: SmallVec::new(), repeated: body }
    }

    /// A record whose body recovery does not need.
    pub(crate) fn plain(kind: Kind, group: u64, first: u64, count: u32, body: B) -> Self {
        Self { kind, group, first, count, parts: [body].into(), repeated: SmallBytes::new() }
    }

    pub(crate) fn body(&self) -> impl Iterator<Item = &[u8]> {
        let whole_body = if self.parts.is_empty() { Some(&self.repeated[..]) } else { None };
        self.parts.iter().map(AsRef::as_ref).chain(whole_body)
    }

    /// The length of the record.
    pub(crate) fn len(&self) -> usize {
        HEAD + self.body().map(<[u8]>::len).sum::<usize>()
    }

    /// An upper bound on the record's length, including its share of the round's outline.
    pub(crate) fn len_with_outline(&self) -> usize {
        self.len() + ITEM + self.repeated.len()
    }
}
