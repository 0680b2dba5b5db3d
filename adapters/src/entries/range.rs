//! `EntryRange`: consecutive entries of the log, made of parts of shared batches.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::few::Few;
use crate::{Entry, EntryBatch, EntryRun, LogIdOf, RaftTypeConfig};

/// A non-empty part of a batch. Its indexes and its weight are stored here, because the batch may have left the
/// CPU's caches.
struct BatchSlice<C: RaftTypeConfig> {
    batch: Arc<EntryBatch<C>>,
    /// The log index of its first entry.
    first: u64,
    /// The position of its first entry in the batch, and the number of entries.
    start: u32,
    count: u32,
    /// The weight of the entries. It is computed once, because it is often needed.
    weight: u64,
}

impl<C: RaftTypeConfig> Clone for BatchSlice<C> {
    fn clone(&self) -> Self {
        Self { batch: self.batch.clone(), ..*self }
    }
}

impl<C: RaftTypeConfig> BatchSlice<C> {
    fn new(batch: Arc<EntryBatch<C>>, range: Range<usize>) -> Self {
        let first = batch.first_index() + range.start as u64;
        let start = to_u32(range.start);
        let count = to_u32(range.len());
        let weight = batch.weight_of(range);
        Self { batch, first, start, count, weight }
    }

    fn first_index(&self) -> u64 {
        self.first
    }

    fn end_index(&self) -> u64 {
        self.first + u64::from(self.count)
    }

    /// The positions in the batch.
    fn range(&self) -> Range<usize> {
        self.start as usize..(self.start + self.count) as usize
    }

    fn entries(&self) -> &[Entry<C>] {
        &self.batch.entries()[self.range()]
    }

    fn weight(&self) -> u64 {
        self.weight
    }
}

#[inline]
fn to_u32(number: usize) -> u32 {
    u32::try_from(number).expect("a batch must have fewer than 2^32 entries")
}

/// Consecutive entries, made of parts of shared batches. Cloning or slicing it copies no entry.
pub struct EntryRange<C: RaftTypeConfig> {
    parts: Few<BatchSlice<C>>,
}

impl<C: RaftTypeConfig> Clone for EntryRange<C> {
    fn clone(&self) -> Self {
        Self { parts: self.parts.clone() }
    }
}

impl<C: RaftTypeConfig> Default for EntryRange<C> {
    fn default() -> Self {
        Self { parts: Few::NONE }
    }
}

impl<C: RaftTypeConfig> EntryRange<C> {
    /// A range without entries.
    pub fn empty() -> Self {
        Self::default()
    }

    /// All entries of a batch.
    pub fn from_batch(batch: Arc<EntryBatch<C>>) -> Self {
        let range = 0..batch.entries().len();
        Self { parts: Few::One(BatchSlice::new(batch, range)) }
    }

    /// A range of these entries.
    ///
    /// # Panics
    /// If their indexes have a gap.
    pub fn from_entries(entries: Vec<Entry<C>>) -> Self {
        if entries.is_empty() { Self::empty() } else { Self::from_batch(EntryBatch::new(entries)) }
    }

    /// Like [`from_entries`](Self::from_entries), if the caller already knows the weight of all entries
    /// together.
    ///
    /// # Panics
    /// Like [`EntryBatch::weighed`], but `entries` may be empty.
    pub fn weighed(entries: Vec<Entry<C>>, weight: u64) -> Self {
        if entries.is_empty() {
            Self::empty()
        } else {
            Self::from_batch(EntryBatch::weighed(entries, weight))
        }
    }

    /// Appends the entries of `next`.
    ///
    /// # Panics
    /// If `next` does not begin where this range ends.
    pub fn push(&mut self, next: EntryRange<C>) {
        if let (Some(end), Some(first)) = (self.end_index(), next.first_index()) {
            assert_eq!(end, first, "entries must follow the last one without a gap");
        }
        self.parts.append(next.parts);
    }

    /// Whether there are no entries.
    pub fn is_empty(&self) -> bool {
        self.parts.is_empty()
    }

    /// The number of entries.
    pub fn len(&self) -> usize {
        self.parts.iter().map(|part| part.count as usize).sum()
    }

    /// The weight of the entries in memory, in bytes: the sum of
    /// [`RaftEntry::size`](openraft_engine::RaftEntry::size).
    pub fn weight(&self) -> u64 {
        self.parts.iter().map(BatchSlice::weight).sum()
    }

    /// The index of the first entry.
    pub fn first_index(&self) -> Option<u64> {
        self.parts.first().map(BatchSlice::first_index)
    }

    /// The index after the last entry.
    pub fn end_index(&self) -> Option<u64> {
        self.parts.last().map(BatchSlice::end_index)
    }

    /// The log id of the first entry.
    pub fn first_log_id(&self) -> Option<LogIdOf<C>> {
        self.parts.first().and_then(|part| part.entries().first()).map(|entry| entry.log_id)
    }

    /// The log id of the last entry.
    pub fn last_log_id(&self) -> Option<LogIdOf<C>> {
        self.parts.last().and_then(|part| part.entries().last()).map(|entry| entry.log_id)
    }

    /// The log id at `index`, if the range contains it.
    pub fn log_id_at(&self, index: u64) -> Option<LogIdOf<C>> {
        let part = self.parts.iter().find(|part| (part.first_index()..part.end_index()).contains(&index))?;
        Some(part.entries()[(index - part.first) as usize].log_id)
    }

    /// The entries in order. `for_each` is faster than a `for` loop, because it runs a tight loop over each
    /// part.
    pub fn iter(&self) -> impl Iterator<Item = &Entry<C>> + Clone {
        self.parts.iter().flat_map(|part| part.entries())
    }

    /// The entries in order, grouped into runs that the engine handles as a unit.
    pub fn runs(&self) -> impl Iterator<Item = EntryRun<'_, C>> + Clone {
        Runs { parts: self.parts.iter(), current: None }
    }

    /// The entries of this range whose index is in `indexes`.
    pub fn slice(&self, indexes: Range<u64>) -> Self {
        if Some(indexes.start) <= self.first_index() && self.end_index() <= Some(indexes.end) {
            return self.clone();
        }
        let mut parts = Few::NONE;
        for part in self.parts.iter() {
            let from = indexes.start.max(part.first_index());
            let to = indexes.end.min(part.end_index());
            if from < to {
                let base = part.batch.first_index();
                let range = (from - base) as usize..(to - base) as usize;
                parts.push(BatchSlice::new(part.batch.clone(), range));
            }
        }
        Self { parts }
    }

    /// The first entries that weigh at most `max_bytes` together, but at least one.
    pub fn limit(&self, max_bytes: u64) -> Self {
        let mut parts: Few<BatchSlice<C>> = Few::NONE;
        let mut left = max_bytes;
        for part in self.parts.iter() {
            if part.weight() <= left {
                left -= part.weight();
                parts.push(part.clone());
                continue;
            }
            let weights = part.batch.weights();
            let range = part.range();
            let base = weights[range.start];
            let fits = range.clone().take_while(|i| weights[i + 1] - base <= left).count();
            let take = if parts.is_empty() { fits.max(1) } else { fits };
            if take > 0 {
                let range = range.start..range.start + take;
                parts.push(BatchSlice::new(part.batch.clone(), range));
            }
            break;
        }
        Self { parts }
    }

    /// The encoded entries, as they are written to the disk and the network. Each batch is encoded once, when
    /// this is first needed, and the bytes are shared.
    pub fn encoded(&self) -> Vec<Bytes> {
        self.parts.iter().map(|part| part.batch.encoded(part.range())).collect()
    }

    /// The same bytes as [`encoded`](Self::encoded), borrowed. This is cheaper for a store that copies them
    /// immediately.
    pub fn encoded_slices(&self) -> impl Iterator<Item = &[u8]> {
        self.parts.iter().map(|part| part.batch.encoded_slice(part.range()))
    }
}

/// The runs of all parts.
struct Runs<'a, C: RaftTypeConfig> {
    parts: std::slice::Iter<'a, BatchSlice<C>>,
    /// The current batch, and its positions that have not been read yet.
    current: Option<(&'a EntryBatch<C>, Range<usize>)>,
}

impl<C: RaftTypeConfig> Clone for Runs<'_, C> {
    fn clone(&self) -> Self {
        Self { parts: self.parts.clone(), current: self.current.clone() }
    }
}

impl<'a, C: RaftTypeConfig> Iterator for Runs<'a, C> {
    type Item = EntryRun<'a, C>;

    fn next(&mut self) -> Option<EntryRun<'a, C>> {
        let (batch, positions) = match self.current.take() {
            Some(current) => current,
            None => self.parts.next().map(|part| (&*part.batch, part.range()))?,
        };
        let run = batch.run(positions.clone());
        if run.end() < positions.end {
            self.current = Some((batch, run.end()..positions.end));
        }
        Some(run)
    }
}

impl<C: RaftTypeConfig> fmt::Debug for EntryRange<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.first_log_id(), self.last_log_id()) {
            (Some(first), Some(last)) => write!(f, "[{first}..={last}]"),
            _ => f.write_str("[]"),
        }
    }
}

#[cfg(test)]
mod tests {
    use openraft_engine::{LogId, RaftEntry};

    use super::*;
    use crate::EntryPayload;
    use crate::codec::CodecError;

    crate::declare_raft_types!(T: D = String, R = ());
    crate::declare_raft_types!(Pairs: D = (u8, bool));

    fn batch(first: u64, data: &[&str]) -> EntryRange<T> {
        EntryRange::from_entries(
            data.iter()
                .enumerate()
                .map(|(i, d)| {
                    Entry::new(LogId::new(1, 1, first + i as u64), EntryPayload::Normal((*d).to_owned()))
                })
                .collect(),
        )
    }

    fn indexes(range: &EntryRange<T>) -> Vec<u64> {
        range.iter().map(|e| e.log_id.index).collect()
    }

    #[test]
    fn a_proposal_that_is_already_encoded_keeps_its_bytes_and_weighs_as_much_on_every_replica() {
        let session = crate::ClientSession { client_id: 5, sequence: 6 };
        let entries = || {
            let normal =
                |index| Entry::<T>::new(LogId::new(1, 1, index), EntryPayload::Normal("a".to_owned()));
            vec![
                normal(0),
                Entry::new(LogId::new(1, 1, 1), EntryPayload::Blank),
                normal(2).in_session(session),
            ]
        };
        let plain = EntryRange::from_entries(entries());
        let usual = Bytes::from_static(b"\x01a");
        let proposals = [(0, usual.clone()), (2, usual)];
        let joined =
            EntryRange::from_batch(EntryBatch::with_encoded_proposals(entries(), &proposals, plain.weight()));
        assert_eq!(joined.encoded(), plain.encoded());

        // The length has a redundant byte, which encoding the decoded string would drop.
        let padded = [(2, Bytes::from_static(b"\x81\x00a"))];
        let on_leader = EntryRange::from_batch(EntryBatch::with_encoded_proposals(
            entries(),
            &padded,
            plain.weight() + 1,
        ));
        let on_follower =
            EntryRange::<T>::from_batch(EntryBatch::decode(on_leader.encoded().remove(0)).unwrap());
        for run in [on_leader, on_follower] {
            assert!(run.encoded()[0].ends_with(&padded[0].1));
            assert_eq!(run.weight(), plain.weight() + 1);
            assert_eq!(run.slice(0..2).weight() + run.slice(2..3).weight(), run.weight());
        }
    }

    #[test]
    fn a_run_is_cut_by_index_across_batches() {
        let mut run = batch(3, &["a", "b"]);
        run.push(batch(5, &["c", "d", "e"]));
        assert_eq!(indexes(&run), [3, 4, 5, 6, 7]);
        assert_eq!(indexes(&run.slice(4..7)), [4, 5, 6]);
        assert_eq!(indexes(&run.slice(0..100)), [3, 4, 5, 6, 7]);
        assert!(run.slice(8..9).is_empty());
        assert_eq!((run.first_index(), run.end_index(), run.len()), (Some(3), Some(8), 5));
    }

    #[test]
    fn the_engine_reads_entries_of_one_leader_at_once_and_memberships_one_by_one() {
        let entry = |term, index| Entry::<T>::new(LogId::new(term, 1, index), EntryPayload::Blank);
        let stated = |index| {
            let log_id = LogId::new(2, 1, index);
            Entry::<T>::new(log_id, EntryPayload::Membership(Box::default()))
        };
        let mut run = EntryRange::from_entries(vec![
            entry(1, 3),
            entry(1, 4),
            entry(2, 5),
            stated(6),
            stated(7),
            entry(2, 8),
            entry(2, 9),
        ]);
        run.push(EntryRange::from_entries(vec![entry(2, 10)]));
        let read = |run: &EntryRange<T>| -> Vec<(u64, u64, bool)> {
            let sizes: u64 = run.runs().map(|run| run.size()).sum();
            assert_eq!(sizes, run.weight());
            run.runs().map(|run| (run.log_id().index, run.count(), run.membership().is_some())).collect()
        };
        let all = [(3, 2, false), (5, 1, false), (6, 1, true), (7, 1, true), (8, 2, false), (10, 1, false)];
        assert_eq!(read(&run), all);
        assert_eq!(
            read(&run.slice(4..9)),
            [(4, 1, false), (5, 1, false), (6, 1, true), (7, 1, true), (8, 1, false)]
        );
        assert_eq!(read(&run.slice(7..8)), [(7, 1, true)]);
        assert_eq!(read(&run.slice(9..10)), [(9, 1, false)]);
    }

    #[test]
    fn a_limit_in_bytes_always_lets_one_entry_through() {
        let mut run = batch(0, &["a", "b"]);
        run.push(batch(2, &["c"]));
        let one = run.slice(0..1).weight();
        assert_eq!(indexes(&run.limit(0)), [0]);
        assert_eq!(indexes(&run.limit(2 * one)), [0, 1]);
        assert_eq!(indexes(&run.limit(3 * one - 1)), [0, 1]);
        assert_eq!(indexes(&run.limit(3 * one)), [0, 1, 2]);
    }

    #[test]
    fn what_is_encoded_once_is_decoded_as_it_was_and_shares_its_bytes() {
        let run = batch(7, &["first", "second", "third"]);
        let part = run.slice(8..10).encoded().remove(0);
        let back = EntryRange::from_batch(EntryBatch::<T>::decode(part.clone()).unwrap());
        assert_eq!(indexes(&back), [8, 9]);
        assert_eq!(back.encoded()[0].as_ptr(), part.as_ptr());
        assert!(matches!(&back.iter().next().unwrap().payload, EntryPayload::Normal(d) if d == "second"));
    }

    #[test]
    fn the_encoding_does_not_depend_on_the_expected_length() {
        let run = batch(7, &["first", "", "third"]);
        let (entries, whole) = (run.parts[0].batch.entries(), run.encoded().remove(0));
        let (_, offsets) = crate::codec::decode_entries::<T>(&whole).unwrap();
        for expected in 0..=whole.len() + 1 {
            assert_eq!(crate::codec::encode_entries(entries, expected), (whole.to_vec(), offsets.clone()));
        }
        assert!(run.slice(8..9).encoded_slices().eq([&whole[offsets[1]..offsets[2]]]));
    }

    #[test]
    fn a_proposal_of_another_type_is_an_error_that_names_the_entry_and_the_type() {
        let words = batch(7, &["first"]).encoded().remove(0);
        let Err(error @ CodecError::Proposal { .. }) = EntryBatch::<Pairs>::decode(words) else {
            panic!("it must fail with `CodecError::Proposal`")
        };
        let said = error.to_string();
        assert!(said.contains("entry T1-N1-7 cannot be decoded as (u8, bool)"), "{said}");
    }

    #[test]
    fn an_entry_that_nothing_can_follow_is_refused() {
        let last = batch(u64::MAX, &["last"]).encoded().remove(0);
        assert_eq!(EntryBatch::<T>::decode(last).err(), Some(CodecError::NoEnd));
        let last_but_one = batch(u64::MAX - 1, &["last but one"]).encoded().remove(0);
        let run = EntryRange::from_batch(EntryBatch::<T>::decode(last_but_one).unwrap());
        assert_eq!(run.end_index(), Some(u64::MAX));
    }

    #[test]
    fn bytes_that_are_not_entries_are_an_error() {
        let good = batch(0, &["a"]).encoded().remove(0);
        let mut gap = good.to_vec();
        gap.extend_from_slice(&batch(5, &["b"]).encoded()[0]);
        assert_eq!(EntryBatch::<T>::decode(gap.into()).err(), Some(CodecError::Gap { after: 0, found: 5 }));
        assert_eq!(EntryBatch::<T>::decode(Bytes::new()).err(), Some(CodecError::Empty));
        let mut end = batch(u64::MAX, &["last"]).encoded()[0].to_vec();
        end.extend_from_slice(&good);
        assert_eq!(
            EntryBatch::<T>::decode(end.into()).err(),
            Some(CodecError::Gap { after: u64::MAX, found: 0 })
        );
        assert!(EntryBatch::<T>::decode(good.slice(..good.len() - 1)).is_err());
        let mut flagged = good.to_vec();
        // The greatest flag that fits into one byte. No release uses it.
        flagged[4] = 64;
        assert_eq!(EntryBatch::<T>::decode(flagged.into()).err(), Some(CodecError::UnknownFlags(64)));
    }
}
