//! An index that finds the watchers that a key may concern, without visiting the others.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::api::Span;

/// The number of a stream, and the id of a watcher in it.
pub(in crate::server) type WatcherId = (u64, i64);

#[derive(Default)]
pub(super) struct Spans {
    /// The watchers, by the common prefix of their key range.
    by_prefix: BTreeMap<Bytes, BTreeSet<WatcherId>>,
    /// How many of those prefixes have each length.
    prefix_lengths: BTreeMap<usize, usize>,
}

impl Spans {
    pub(super) fn add(&mut self, watcher: WatcherId, span: &Span) {
        let prefix = span.common_prefix();
        let length = prefix.len();
        let watchers = self.by_prefix.entry(prefix).or_default();
        if watchers.is_empty() {
            *self.prefix_lengths.entry(length).or_default() += 1;
        }
        watchers.insert(watcher);
    }

    /// Does nothing if the watcher is not in the index.
    pub(super) fn remove(&mut self, watcher: WatcherId, span: &Span) {
        let prefix = span.common_prefix();
        if self
            .by_prefix
            .get_mut(&prefix)
            .is_some_and(|watchers| watchers.remove(&watcher) && watchers.is_empty())
        {
            self.by_prefix.remove(&prefix);
            self.prefix_lengths.entry(prefix.len()).and_modify(|count| *count -= 1);
            self.prefix_lengths
                .extract_if(prefix.len()..=prefix.len(), |_, count| *count == 0)
                .for_each(drop);
        }
    }

    pub(super) fn all(&self) -> impl Iterator<Item = WatcherId> {
        self.by_prefix.values().flatten().copied()
    }

    /// The watchers whose spans contain `key`, and possibly some others.
    pub(super) fn near<'a>(&'a self, key: &'a [u8]) -> impl Iterator<Item = WatcherId> + 'a {
        let lengths = self.prefix_lengths.range(..=key.len());
        lengths.filter_map(|(length, _)| self.by_prefix.get(&key[..*length])).flatten().copied()
    }
}
