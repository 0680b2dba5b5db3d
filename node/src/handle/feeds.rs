//! The methods of `Node` and `Group` that follow a change feed.

use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt, TryStreamExt};
use openraft_adapters::HistoryCut;
use openraft_client::ReadError;
use openraft_tables::Feed;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::group::Group;
use super::node::Node;
use crate::host::reads::shutting_down;
use crate::plan::local::calls;
use crate::plan::stored::messages::{FeedAnswer, FeedRequest};
use crate::state::following::next_page;
use crate::tables::{Store, TableApp};

const PLAN_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The events that one command has emitted to a [`Feed`], in order.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Changes<E> {
    /// Pass it to [`Node::follow`] to resume after these events. It is the command's
    /// [version](crate::tables::Writer::version), except for the last commands [before a recovery](Feed).
    pub position: u64,
    /// The events. Never empty.
    pub events: Vec<E>,
}

impl<A: TableApp> Node<Store<A>> {
    /// Streams the events of `feed` after the position `after`, with no gaps or duplicates, and then waits
    /// for more. Start from 0, from [`Feed::position`], or from the last position that the consumer has seen
    /// on any node.
    ///
    /// Events are read from the feed's table as the stream is polled, so a slow consumer holds one page:
    /// about 256 KiB, or one command's events if those are more. With [keys](crate::Protocol::keys) and a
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
        let node = self.clone();
        changes(feed, after, move |request| {
            let node = node.clone();
            async move {
                let Some(replica) = node.by_key() else {
                    // A plan may start later and move the feed's key to another group.
                    return node.group_0().next_page(request, A::keys().map(|_| PLAN_CHECK_INTERVAL)).await;
                };
                tokio::select! {
                    biased;
                    () = node.closing() => Err(shutting_down()),
                    answer = calls::follow(replica, request) => answer,
                }
            }
            .boxed()
        })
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
        let group = self.clone();
        changes(feed, after, move |request| {
            let group = group.clone();
            async move { group.next_page(request, None).await }.boxed()
        })
    }

    async fn next_page(
        &self,
        request: FeedRequest,
        timeout: Option<Duration>,
    ) -> Result<FeedAnswer, ReadError> {
        next_page(&self.raft_node().replica, self.state(), &request, timeout).await
    }
}

fn changes<E: Serialize + DeserializeOwned + Send + 'static>(
    feed: Feed<'_, E>,
    after: u64,
    fetch_page: impl Fn(FeedRequest) -> BoxFuture<'static, Result<FeedAnswer, ReadError>> + Send + 'static,
) -> BoxStream<'static, Result<Changes<E>, ReadError>> {
    let (table, routing_key) = feed.address();
    let first = FeedRequest { table: table.to_owned(), routing_key: routing_key.map(<[u8]>::to_vec), after };
    let pages = stream::try_unfold(first, move |mut request| {
        fetch_page(request.clone()).map(move |answer| match answer? {
            FeedAnswer::Trimmed(trimmed) => Err(ReadError::FellBehind { trimmed }),
            FeedAnswer::Cut { last_kept, resumed_at } => {
                Err(ReadError::HistoryCut(HistoryCut::new(last_kept, resumed_at)))
            }
            FeedAnswer::Events(page) => {
                request.after = page.last().map_or(request.after, |(position, _)| *position);
                Ok(Some((stream::iter(decode(&request.table, page)?).map(Ok), request)))
            }
        })
    });
    pages.try_flatten().boxed()
}

fn decode<E: Serialize + DeserializeOwned>(
    table: &str,
    page: Vec<(u64, Vec<Vec<u8>>)>,
) -> Result<Vec<Changes<E>>, ReadError> {
    let mut changes = Vec::with_capacity(page.len());
    for (position, encoded) in page {
        let events = encoded.iter().map(|bytes| Feed::decode(table, bytes)).collect::<Result<_, _>>();
        let events = events.map_err(|error| ReadError::Refused { reason: error.to_string() })?;
        changes.push(Changes { position, events });
    }
    Ok(changes)
}
