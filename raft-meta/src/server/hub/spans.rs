//! An index that finds the watchers that a key may concern, without visiting the others.

use openraft_node::PrefixIndex;

use crate::api::Span;

/// The number of a stream, and the id of a watcher in it.
pub(in crate::server) type WatcherId = (u64, i64);

/// The watchers, by the common prefix of their key range.
#[derive(Default)]
pub(super) struct Spans(PrefixIndex<WatcherId>);

impl Spans {
    pub(super) fn add(&mut self, watcher: WatcherId, span: &Span) {
        self.0.add(watcher, span.common_prefix());
    }

    /// Does nothing if the watcher is not in the index.
    pub(super) fn remove(&mut self, watcher: WatcherId, span: &Span) {
        self.0.remove(watcher, &span.common_prefix());
    }

    pub(super) fn all(&self) -> impl Iterator<Item = WatcherId> {
        self.0.all()
    }

    /// The watchers whose spans contain `key`, and possibly some others.
    pub(super) fn near<'a>(&'a self, key: &'a [u8]) -> impl Iterator<Item = WatcherId> + 'a {
        self.0.matching(key)
    }
}
