//! `Chunks`: splits entries into batches for the state machine, by weight and at the indexes where all nodes
//! hash their state.

use openraft_adapters::{EntryRange, RaftTypeConfig};

/// The limits of a batch.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Chunks {
    /// The largest weight of a batch, in bytes. A single entry may weigh more.
    pub(crate) max_bytes: u64,
    /// A batch ends at every index that is a multiple of this.
    pub(crate) state_hash_every: Option<u64>,
}

impl Chunks {
    /// Whether the state is hashed after the entry at `index` was applied. The answer is the same on every
    /// node.
    pub(crate) fn is_hashed(&self, index: u64) -> bool {
        self.state_hash_every.is_some_and(|every| index.is_multiple_of(every))
    }

    /// Whether `entries` are a single batch, so that [`split`](Self::split) would leave them whole.
    pub(crate) fn is_single_batch<C: RaftTypeConfig>(&self, entries: &EntryRange<C>) -> bool {
        let first = entries.first_index().unwrap_or(0);
        let end = entries.end_index().unwrap_or(0);
        entries.weight() <= self.max_bytes
            && self.state_hash_every.is_none_or(|every| first.next_multiple_of(every) + 1 >= end)
    }

    /// Splits `entries` into consecutive batches.
    pub(crate) fn split<C: RaftTypeConfig>(
        self,
        entries: EntryRange<C>,
    ) -> impl Iterator<Item = EntryRange<C>> + Send {
        let mut rest = entries;
        std::iter::from_fn(move || {
            let first = rest.first_index()?;
            let mut batch = std::mem::replace(&mut rest, EntryRange::empty());
            let end = batch.end_index()?;
            let agreed = self.state_hash_every.and_then(|every| first.checked_next_multiple_of(every));
            let hashed = agreed.and_then(|index| index.checked_add(1)).filter(|hashed| *hashed < end);
            let whole = batch.clone();
            if let Some(hashed) = hashed {
                batch = batch.slice(first..hashed);
            }
            if batch.weight() > self.max_bytes {
                batch = batch.limit(self.max_bytes);
            }
            let next = batch.end_index()?;
            if next < end {
                rest = whole.slice(next..end);
            }
            Some(batch)
        })
    }
}

#[cfg(test)]
mod tests {
    use openraft_adapters::{Entry, EntryPayload};
    use openraft_engine::LogId;

    use super::*;
    use crate::T;

    fn run(sizes: &[usize]) -> EntryRange<T> {
        let mut all = EntryRange::empty();
        for (i, size) in sizes.iter().enumerate() {
            let payload = EntryPayload::Normal("x".repeat(*size));
            all.push(EntryRange::from_entries(vec![Entry::new(LogId::new(1, 1, i as u64 + 1), payload)]));
        }
        all
    }

    fn ends(chunks: Chunks, entries: EntryRange<T>) -> Vec<u64> {
        let whole = chunks.is_single_batch(&entries);
        let ends: Vec<u64> =
            chunks.split(entries).map(|batch| batch.last_log_id().expect("never empty").index).collect();
        assert!(!whole || ends.len() <= 1, "`is_single_batch` is true, but the batches end at {ends:?}");
        ends
    }

    #[test]
    fn a_batch_weighs_no_more_than_the_limit_unless_it_is_one_entry() {
        let one = run(&[100]).weight();
        let chunks = Chunks { max_bytes: 2 * one, state_hash_every: None };
        assert_eq!(ends(chunks, run(&[100, 100, 100, 5_000, 100, 10])), [2, 3, 4, 6]);
        assert_eq!(ends(chunks, run(&[100, 100])), [2]);
        assert!(ends(chunks, EntryRange::empty()).is_empty());
    }

    #[test]
    fn a_batch_ends_wherever_the_state_is_hashed() {
        let chunks = Chunks { max_bytes: u64::MAX, state_hash_every: Some(3) };
        assert_eq!(ends(chunks, run(&[1; 10])), [3, 6, 9, 10]);
        assert_eq!(ends(chunks, run(&[1; 10]).slice(3..7)), [3, 6]);
        let every = (0..10).filter(|index| chunks.is_hashed(*index));
        assert_eq!(every.collect::<Vec<_>>(), [0, 3, 6, 9]);
    }
}
