//! The methods of `Node` and `Group` that follow a change feed.
//!
//! An idle consumer costs nothing, because the work is shared on three levels:
//!
//! - `watch`: for each group, one task waits to hear which feeds have changed.
//! - `reader`: for each feed, one task then reads the new events. `subscribers` queues them for the consumers that they concern.
//! - `consumer`: a stream takes its events from its queue. It reads the feed itself only at its start, and while it is too slow.
//!
//! `source` hides whether the feed is in a local replica, or must be found through the plan.

mod consumer;
mod reader;
mod source;
mod subscribers;
mod watch;

use std::any::TypeId;
use std::collections::BTreeMap;
use std::fmt;
use std::marker::PhantomData;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::{self, BoxStream};
use openraft_client::ReadError;
use openraft_tables::Feed;
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;

use self::consumer::{Consumer, Item};
use self::reader::{KeyOf, Reader, ReaderId};
use self::source::{Origin, Place, Source};
use self::watch::Watch;
use super::group::Group;
use super::node::Node;
use crate::host::Host;
use crate::plan::stored::messages::FeedRequest;
use crate::tables::{Store, TableApp};

/// The events that one command has emitted to a [`Feed`], in order.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Changes<E> {
    /// Pass it to [`Node::follow`] to resume after these events. It is the command's
    /// [version](crate::tables::Writer::version), except for the last commands [before a recovery](Feed).
    pub position: u64,
    /// The events. Only a [progress report](FollowOptions::prefix) has none.
    pub events: Vec<E>,
    /// The command's position, if [more parts](FollowOptions::in_parts) of it follow. `position` is then still
    /// before the command, so a consumer that resumes there gets all of its parts again.
    pub part_of: Option<u64>,
}

/// An event that concerns one key, so that consumers can select it by [prefix](FollowOptions::prefix).
pub trait KeyedEvent {
    /// Returns that key.
    fn key(&self) -> &[u8];
}

impl<K: AsRef<[u8]>, V> KeyedEvent for (K, V) {
    fn key(&self) -> &[u8] {
        self.0.as_ref()
    }
}

/// Which events [`Node::follow_with`] delivers, and how. By default, it delivers all of them, in whole commands.
pub struct FollowOptions<E> {
    prefix: Bytes,
    key_of: Option<(TypeId, KeyOf)>,
    max_part_bytes: usize,
    events: PhantomData<fn() -> E>,
}

impl<E> Default for FollowOptions<E> {
    fn default() -> Self {
        Self { prefix: Bytes::new(), key_of: None, max_part_bytes: usize::MAX, events: PhantomData }
    }
}

impl<E> fmt::Debug for FollowOptions<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FollowOptions")
            .field("prefix", &self.prefix)
            .field("max_part_bytes", &self.max_part_bytes)
            .finish()
    }
}

impl<E> FollowOptions<E> {
    /// Delivers only the events whose keys start with `prefix`. Other events do not wake the consumer.
    ///
    /// While the feed advances without it, the consumer gets *progress reports*, which have a position and no
    /// events: after five seconds, after each 2 MiB of events, and before an error. Pass them on to your
    /// client, or its position falls behind the feed's limit while its keys are quiet.
    #[must_use]
    pub fn prefix(self, prefix: impl AsRef<[u8]>) -> Self
    where
        E: KeyedEvent + Serialize + DeserializeOwned + 'static,
    {
        let key_of: KeyOf = |feed, encoded| Ok(decode::<E>(feed, encoded)?.key().to_vec());
        let prefix = Bytes::copy_from_slice(prefix.as_ref());
        Self { prefix, key_of: Some((TypeId::of::<E>(), key_of)), ..self }
    }

    /// Divides a command whose encoded events exceed `max_bytes` into several items, so that each fits into a
    /// message. A single event is never divided. See [`Changes::part_of`].
    #[must_use]
    pub fn in_parts(self, max_bytes: usize) -> Self {
        Self { max_part_bytes: max_bytes, ..self }
    }
}

impl<A: TableApp> Node<Store<A>> {
    /// Streams the events of `feed` after the position `after`, with no gaps or duplicates, and then waits
    /// for more. Start from 0, from [`Feed::position`], or from the last position that the consumer has seen
    /// on any node. Once you [delete](Feed::delete) feeds, 0 may be too old even for a new one.
    ///
    /// The consumers of a feed on one node share one reader, and wait without reads of their own. A slow
    /// consumer holds less than 1 MiB, or two commands' events if those are more. With [keys](crate::Protocol::keys) and a
    /// plan, the feed must be that of a routing key, and the stream follows it between groups.
    ///
    /// # Errors
    /// The stream ends with its first error. After [`ReadError::FellBehind`] or [`ReadError::HistoryCut`],
    /// the consumer must read the state again. After most others, such as a shutdown or a lost quorum, it can
    /// resume on another node.
    #[doc(alias("watch", "subscribe"))]
    pub fn follow<E>(
        &self,
        feed: Feed<'_, E>,
        after: u64,
    ) -> BoxStream<'static, Result<Changes<E>, ReadError>>
    where
        E: Serialize + DeserializeOwned + Send + 'static,
    {
        self.follow_with(feed, after, FollowOptions::default())
    }

    /// Like [`follow`](Self::follow), for the keys with a prefix, or with large commands in parts.
    ///
    /// # Errors
    /// The same as for [`follow`](Self::follow).
    pub fn follow_with<E>(
        &self,
        feed: Feed<'_, E>,
        after: u64,
        options: FollowOptions<E>,
    ) -> BoxStream<'static, Result<Changes<E>, ReadError>>
    where
        E: Serialize + DeserializeOwned + Send + 'static,
    {
        changes(Arc::new(self.clone()), feed, after, options)
    }
}

impl<A: TableApp> Group<Store<A>> {
    /// Like [`Node::follow`], for the feed of this group.
    ///
    /// # Errors
    /// The same as for [`Node::follow`]. The stream also ends if this replica is removed, or the feed's slot
    /// moves.
    pub fn follow<E>(
        &self,
        feed: Feed<'_, E>,
        after: u64,
    ) -> BoxStream<'static, Result<Changes<E>, ReadError>>
    where
        E: Serialize + DeserializeOwned + Send + 'static,
    {
        self.follow_with(feed, after, FollowOptions::default())
    }

    /// Like [`Node::follow_with`], for the feed of this group.
    ///
    /// # Errors
    /// The same as for [`follow`](Self::follow).
    pub fn follow_with<E>(
        &self,
        feed: Feed<'_, E>,
        after: u64,
        options: FollowOptions<E>,
    ) -> BoxStream<'static, Result<Changes<E>, ReadError>>
    where
        E: Serialize + DeserializeOwned + Send + 'static,
    {
        changes(Arc::new(self.clone()), feed, after, options)
    }
}

fn changes<E: Serialize + DeserializeOwned + Send + 'static>(
    source: Arc<dyn Source>,
    feed: Feed<'_, E>,
    after: u64,
    options: FollowOptions<E>,
) -> BoxStream<'static, Result<Changes<E>, ReadError>> {
    let (table, routing_key) = feed.address();
    let request =
        FeedRequest { table: table.to_owned(), routing_key: routing_key.map(<[u8]>::to_vec), after };
    let consumer = Consumer::new(source, request, options.prefix, options.key_of, options.max_part_bytes);
    let items = stream::try_unfold(consumer, async |mut consumer| {
        let Item { position, events, part_of } = consumer.next().await?;
        let events = events.iter().map(|encoded| decode(consumer.feed_name(), encoded));
        let changes = Changes { position, events: events.collect::<Result<_, _>>()?, part_of };
        Ok(Some((changes, consumer)))
    });
    items.boxed()
}

fn decode<E: Serialize + DeserializeOwned>(feed: &str, encoded: &[u8]) -> Result<E, ReadError> {
    Feed::decode(feed, encoded).map_err(|error| ReadError::Refused { reason: error.to_string() })
}

/// The tasks that a node's consumers share.
#[derive(Default)]
pub(crate) struct Followers {
    readers: Mutex<Registry<ReaderId, Reader>>,
    watches: Mutex<Registry<(Origin, Place), Watch>>,
}

impl Followers {
    fn on(host: &Host) -> &Self {
        host.features.get()
    }
}

/// Finds values for as long as someone else keeps them alive.
struct Registry<K, T> {
    entries: BTreeMap<K, Weak<T>>,
    /// At this many entries, the dead ones are removed.
    prune_at: usize,
}

impl<K, T> Default for Registry<K, T> {
    fn default() -> Self {
        Self { entries: BTreeMap::new(), prune_at: 0 }
    }
}

impl<K: Ord, T> Registry<K, T> {
    fn get(&self, key: &K) -> Option<Arc<T>> {
        self.entries.get(key)?.upgrade()
    }

    fn insert(&mut self, key: K, value: &Arc<T>) {
        if self.entries.len() >= self.prune_at {
            self.entries.retain(|_, entry| entry.strong_count() > 0);
            self.prune_at = 2 * self.entries.len() + 16;
        }
        self.entries.insert(key, Arc::downgrade(value));
    }
}
