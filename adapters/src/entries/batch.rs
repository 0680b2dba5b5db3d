//! `EntryBatch`: entries that arrived together. The log, followers and the state machine share them, and they
//! are encoded at most once.

use std::ops::Range;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use openraft_engine::RaftEntry;

use super::codec::{self, CodecError};
use super::few::Few;
use crate::{Entry, EntryPayload, LogIdOf, MembershipOf, RaftTypeConfig};

/// Consecutive entries with their weight and, once it has been needed, their encoded form. A batch is
/// immutable, and all its users share it in an `Arc`.
pub struct EntryBatch<C: RaftTypeConfig> {
    first_index: u64,
    entries: Vec<Entry<C>>,
    /// The runs, each of which the engine handles as a unit. Usually there is only one.
    runs: Few<Run>,
    /// The weight of all entries.
    weight: u64,
    /// `weights[i]` is the weight of the first `i` entries. It is computed when the weight of a part is first
    /// needed.
    weights: OnceLock<Vec<u64>>,
    encoded: OnceLock<EncodedBatch>,
}

/// Entries of one leader without a membership, or a single entry with a membership. A run ends where the next
/// one begins.
struct Run {
    /// The position of its first entry in the batch.
    start: usize,
    is_membership: bool,
}

/// The concatenated encoded entries, and the offset of each.
struct EncodedBatch {
    bytes: Bytes,
    /// Entry `i` is `bytes[offsets[i]..offsets[i + 1]]`. So there is one more offset than there are entries.
    offsets: Vec<usize>,
}

impl EncodedBatch {
    /// The weight of each of its `entries`. Encoding a decoded proposal again need not give the same number of bytes, so a
    /// batch that has an encoded form takes all of its weights from that.
    fn weights<C: RaftTypeConfig>(&self, entries: &[Entry<C>]) -> impl Iterator<Item = u64> {
        let encoded_entries = self.offsets.windows(2).map(|ends| &self.bytes[ends[0]..ends[1]]);
        entries.iter().zip(encoded_entries).map(|(entry, encoded)| codec::weight_of_encoded(entry, encoded))
    }
}

/// 0, and the sum up to each of the `weights`.
fn running_totals(weights: impl Iterator<Item = u64>) -> Vec<u64> {
    let mut totals = Vec::with_capacity(weights.size_hint().0 + 1);
    let mut total = 0;
    totals.push(total);
    for weight in weights {
        total += weight;
        totals.push(total);
    }
    totals
}

impl<C: RaftTypeConfig> EntryBatch<C> {
    /// A batch of consecutive entries.
    ///
    /// # Panics
    /// If `entries` is empty or its indexes have a gap.
    pub fn new(entries: Vec<Entry<C>>) -> Arc<Self> {
        let weight = entries.iter().map(Entry::size).sum();
        Self::weighed(entries, weight)
    }

    /// Like [`new`](Self::new), if the caller already knows the weight of all entries together.
    ///
    /// # Panics
    /// Like [`new`](Self::new). With debug assertions, also if the weight is wrong.
    pub fn weighed(mut entries: Vec<Entry<C>>, weight: u64) -> Arc<Self> {
        debug_assert_eq!(
            weight,
            entries.iter().map(Entry::size).sum::<u64>(),
            "must be the weight of the entries"
        );
        entries.shrink_to_fit();
        Self::with_encoded(entries, weight, OnceLock::new())
    }

    /// Like [`weighed`](Self::weighed), if some `proposals` were decoded from these bytes. Each has the position of its entry.
    /// The bytes go into the log as they are.
    #[doc(hidden)]
    pub fn with_encoded_proposals(
        mut entries: Vec<Entry<C>>,
        proposals: &[(usize, Bytes)],
        weight: u64,
    ) -> Arc<Self> {
        let (bytes, offsets) = codec::join_entries(&entries, proposals, weight as usize);
        let encoded = EncodedBatch { bytes: bytes.into(), offsets };
        debug_assert_eq!(weight, encoded.weights(&entries).sum::<u64>(), "must be the weight of the entries");
        entries.shrink_to_fit();
        Self::with_encoded(entries, weight, OnceLock::from(encoded))
    }

    /// The batch whose entries are encoded in `bytes`. It keeps the bytes, so that the entries need not be
    /// encoded again.
    ///
    /// # Errors
    /// If `bytes` are not one or more encoded entries with consecutive indexes, or if the last index is the
    /// greatest possible one.
    pub fn decode(bytes: Bytes) -> Result<Arc<Self>, CodecError> {
        let (entries, offsets) = codec::decode_entries::<C>(&bytes)?;
        let last = entries.last().ok_or(CodecError::Empty)?.log_id.index;
        for pair in entries.windows(2) {
            if Some(pair[1].log_id.index) != pair[0].log_id.index.checked_add(1) {
                return Err(CodecError::Gap { after: pair[0].log_id.index, found: pair[1].log_id.index });
            }
        }
        // Of all entries, only the last one can have the greatest possible index: the loop above has checked
        // the others.
        if last == u64::MAX {
            return Err(CodecError::NoEnd);
        }
        let encoded = EncodedBatch { bytes, offsets };
        let weight = encoded.weights(&entries).sum();
        Ok(Self::with_encoded(entries, weight, OnceLock::from(encoded)))
    }

    fn with_encoded(entries: Vec<Entry<C>>, weight: u64, encoded: OnceLock<EncodedBatch>) -> Arc<Self> {
        assert!(!entries.is_empty(), "a batch must contain at least one entry");
        let mut runs = Few::NONE;
        let first_index = entries[0].log_id.index;
        let mut next = first_index;
        let mut leader = None;
        let mut was_membership = false;
        for (start, entry) in entries.iter().enumerate() {
            assert_eq!(entry.log_id.index, next, "the indexes of a batch must have no gap");
            next = next.wrapping_add(1);
            let is_membership = matches!(entry.payload, EntryPayload::Membership(_));
            if is_membership || was_membership || leader != Some(entry.log_id.leader_id) {
                runs.push(Run { start, is_membership });
                leader = Some(entry.log_id.leader_id);
                was_membership = is_membership;
            }
        }
        Arc::new(Self { first_index, entries, runs, weight, weights: OnceLock::new(), encoded })
    }

    /// The entries. There is at least one.
    pub fn entries(&self) -> &[Entry<C>] {
        &self.entries
    }

    /// The log index of the first entry.
    pub(crate) fn first_index(&self) -> u64 {
        self.first_index
    }

    /// The weight of the entries at these positions.
    pub(crate) fn weight_of(&self, positions: Range<usize>) -> u64 {
        if positions == (0..self.entries.len()) {
            return self.weight;
        }
        let weights = self.weights();
        weights[positions.end] - weights[positions.start]
    }

    /// For each position, the weight of all entries before it.
    pub(crate) fn weights(&self) -> &[u64] {
        self.weights.get_or_init(|| match self.encoded.get() {
            Some(encoded) => running_totals(encoded.weights(&self.entries)),
            None => running_totals(self.entries.iter().map(Entry::size)),
        })
    }

    /// The encoded entries at these positions, one after the other.
    pub(crate) fn encoded(&self, positions: Range<usize>) -> Bytes {
        let encoded = self.encode();
        encoded.bytes.slice(encoded.offsets[positions.start]..encoded.offsets[positions.end])
    }

    /// Like [`encoded`](Self::encoded), but borrowed.
    pub(crate) fn encoded_slice(&self, positions: Range<usize>) -> &[u8] {
        let encoded = self.encode();
        &encoded.bytes[encoded.offsets[positions.start]..encoded.offsets[positions.end]]
    }

    fn encode(&self) -> &EncodedBatch {
        self.encoded.get_or_init(|| {
            let (bytes, offsets) = codec::encode_entries(&self.entries, self.weight as usize);
            EncodedBatch { bytes: bytes.into(), offsets }
        })
    }

    /// The first run among the entries at these positions.
    pub(crate) fn run(&self, positions: Range<usize>) -> EntryRun<'_, C> {
        let next = match &self.runs[..] {
            [_] => 1,
            runs => runs.partition_point(|run| run.start <= positions.start),
        };
        let end = self.runs.get(next).map_or(positions.end, |next| next.start.min(positions.end));
        let is_membership = self.runs[next - 1].is_membership;
        EntryRun { batch: self, positions: positions.start..end, is_membership }
    }
}

/// Entries that the engine handles as a unit: several from one leader, or one with a membership. See
/// [`RaftEntry`].
pub struct EntryRun<'a, C: RaftTypeConfig> {
    batch: &'a EntryBatch<C>,
    /// The positions in the batch. Never empty.
    positions: Range<usize>,
    is_membership: bool,
}

impl<C: RaftTypeConfig> EntryRun<'_, C> {
    /// The position after the last entry.
    pub(crate) fn end(&self) -> usize {
        self.positions.end
    }
}

impl<C: RaftTypeConfig> RaftEntry<C::NodeId, C::Node> for EntryRun<'_, C> {
    fn log_id(&self) -> LogIdOf<C> {
        self.batch.entries[self.positions.start].log_id
    }

    fn count(&self) -> u64 {
        self.positions.len() as u64
    }

    fn size(&self) -> u64 {
        self.batch.weight_of(self.positions.clone())
    }

    fn membership(&self) -> Option<&MembershipOf<C>> {
        if self.is_membership { self.batch.entries[self.positions.start].membership() } else { None }
    }
}
