//! `PrefixIndex`: finds the watchers that a key concerns, without visiting the others.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

/// Watchers, by the prefix of the keys that each one watches.
#[doc(hidden)]
#[derive(Debug)]
pub struct PrefixIndex<Id> {
    by_prefix: BTreeMap<Bytes, BTreeSet<Id>>,
    /// How many of those prefixes have each length.
    prefix_lengths: BTreeMap<usize, usize>,
}

impl<Id> Default for PrefixIndex<Id> {
    fn default() -> Self {
        Self { by_prefix: BTreeMap::new(), prefix_lengths: BTreeMap::new() }
    }
}

impl<Id: Copy + Ord> PrefixIndex<Id> {
    /// Does nothing if the watcher already has this prefix.
    pub fn add(&mut self, watcher: Id, prefix: Bytes) {
        let length = prefix.len();
        let watchers = self.by_prefix.entry(prefix).or_default();
        if watchers.is_empty() {
            *self.prefix_lengths.entry(length).or_default() += 1;
        }
        watchers.insert(watcher);
    }

    /// Does nothing if the watcher is not in the index.
    pub fn remove(&mut self, watcher: Id, prefix: &[u8]) {
        let Some(watchers) = self.by_prefix.get_mut(prefix) else { return };
        watchers.remove(&watcher);
        if !watchers.is_empty() {
            return;
        }
        self.by_prefix.remove(prefix);
        let count = self.prefix_lengths.get_mut(&prefix.len()).expect("each prefix is counted");
        *count -= 1;
        if *count == 0 {
            self.prefix_lengths.remove(&prefix.len());
        }
    }

    /// All watchers.
    pub fn all(&self) -> impl Iterator<Item = Id> {
        self.by_prefix.values().flatten().copied()
    }

    /// The watchers whose prefixes `key` starts with.
    pub fn matching<'a>(&'a self, key: &'a [u8]) -> impl Iterator<Item = Id> + 'a {
        let lengths = self.prefix_lengths.range(..=key.len());
        lengths.filter_map(|(length, _)| self.by_prefix.get(&key[..*length])).flatten().copied()
    }
}
