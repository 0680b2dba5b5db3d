//! `Source`: reads feeds through a `Group` or a `Node`.

use std::future::pending;
use std::sync::Arc;

use async_trait::async_trait;
use openraft_client::{ReadError, slot_of};
use openraft_engine::ClusterVersion;
use serde::de::DeserializeOwned;

use crate::handle::group::Group;
use crate::handle::node::Node;
use crate::host::Host;
use crate::host::reads::shutting_down;
use crate::host::replica::Replica;
use crate::plan::local::calls;
use crate::plan::local::keyed::{NAMES_NO_GROUP, moved};
use crate::plan::stored::messages::{Call, FeedAnswer, FeedNews, FeedRequest, FeedWatch, LogCursor};
use crate::plan::stored::rows::LAYOUT;
use crate::state::following::{next_news, read_page};
use crate::tables::{Store, TableApp};

/// Sources with the same origin give the same answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Origin {
    Node,
    /// The address of the replica's state. A group's number is not enough, because a replica can be replaced.
    Replica(usize),
}

/// Where a source finds a feed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Place {
    OwnReplica,
    PlannedGroup(u64),
}

#[async_trait]
pub(super) trait Source: Send + Sync {
    fn host(&self) -> &Host;

    fn origin(&self) -> Origin;

    /// `None` if the feed cannot be watched, because its group is unknown or may have members of release 0.5.0.
    fn place_of(&self, feed: &FeedRequest) -> Option<Place>;

    /// Reads the next page from a state that is not older than `seen`. If the feed can be watched, this does not wait.
    async fn read(&self, request: &FeedRequest, seen: Option<LogCursor>) -> Result<FeedAnswer, ReadError>;

    /// Like [`read`](Self::read), but an empty page shows that no earlier read of this source had more. It may wait for events.
    async fn read_latest(&self, request: &FeedRequest) -> Result<FeedAnswer, ReadError>;

    /// Waits for changes to the feeds at `place`. Fails with `Moved` if `feed` is no longer there.
    async fn news(
        &self,
        place: Place,
        feed: &FeedRequest,
        seen: Option<LogCursor>,
    ) -> Result<FeedNews, ReadError>;
}

#[async_trait]
impl<A: TableApp> Source for Group<Store<A>> {
    fn host(&self) -> &Host {
        &self.raft_node().replica.host
    }

    fn origin(&self) -> Origin {
        Origin::Replica(Arc::as_ptr(self.state()).addr())
    }

    fn place_of(&self, _: &FeedRequest) -> Option<Place> {
        Some(Place::OwnReplica)
    }

    async fn read(&self, request: &FeedRequest, seen: Option<LogCursor>) -> Result<FeedAnswer, ReadError> {
        read_page(&self.raft_node().replica, self.state(), request, seen).await
    }

    async fn read_latest(&self, request: &FeedRequest) -> Result<FeedAnswer, ReadError> {
        Source::read(self, request, None).await
    }

    async fn news(&self, _: Place, _: &FeedRequest, seen: Option<LogCursor>) -> Result<FeedNews, ReadError> {
        let watch = FeedWatch { seen, is_in_doubt: false };
        next_news(&self.raft_node().replica, self.state(), watch, None).await
    }
}

#[async_trait]
impl<A: TableApp> Source for Node<Store<A>> {
    fn host(&self) -> &Host {
        &self.raft_node().replica.host
    }

    fn origin(&self) -> Origin {
        Origin::Node
    }

    fn place_of(&self, feed: &FeedRequest) -> Option<Place> {
        let Some(replica) = self.by_key() else { return Some(Place::OwnReplica) };
        if !can_watch_groups(replica) {
            return None;
        }
        calls::group_of(replica, slot_of(feed.routing_key.as_deref()?)).map(Place::PlannedGroup)
    }

    async fn read(&self, request: &FeedRequest, seen: Option<LogCursor>) -> Result<FeedAnswer, ReadError> {
        match self.by_key() {
            None => Source::read(self.group_0(), request, seen).await,
            Some(replica) if can_watch_groups(replica) => {
                call(replica, request, None, Call::ReadFeed(request.clone(), seen)).await
            }
            Some(_) => self.read_latest(request).await,
        }
    }

    async fn read_latest(&self, request: &FeedRequest) -> Result<FeedAnswer, ReadError> {
        match self.by_key() {
            None => self.group_0().read_latest(request).await,
            Some(replica) => call(replica, request, None, Call::Follow(request.clone())).await,
        }
    }

    async fn news(
        &self,
        place: Place,
        feed: &FeedRequest,
        seen: Option<LogCursor>,
    ) -> Result<FeedNews, ReadError> {
        if let Place::PlannedGroup(group) = place {
            let node = &self.raft_node().replica;
            // Group 0 never quiesces, so it soon loses its leader if this node is cut off.
            let is_in_doubt = node.raft.metrics().current_leader.is_none();
            return call(node, feed, Some(group), Call::WatchFeeds(FeedWatch { seen, is_in_doubt })).await;
        }
        tokio::select! {
            biased;
            () = until_routed_by_key(self) => Err(moved()),
            news = self.group_0().news(place, feed, seen) => news,
        }
    }
}

fn can_watch_groups(node: &Replica) -> bool {
    node.host.versions.for_groups() >= ClusterVersion::SHARED_FEEDS
}

/// A plan may start at any time, and then other groups have the feeds.
async fn until_routed_by_key<A: TableApp>(node: &Node<Store<A>>) {
    node.group_0().state().gauges().until_row(LAYOUT).await;
    if node.by_key().is_none() {
        pending().await
    }
}

/// Makes `call` in the group that has `feed`.
async fn call<T: DeserializeOwned>(
    node: &Replica,
    feed: &FeedRequest,
    only_in: Option<u64>,
    call: Call,
) -> Result<T, ReadError> {
    let Some(routing_key) = &feed.routing_key else {
        return Err(ReadError::Refused { reason: NAMES_NO_GROUP.to_owned() });
    };
    tokio::select! {
        biased;
        () = node.closing() => Err(shutting_down()),
        answer = calls::about_feeds(node, slot_of(routing_key), only_in, call) => answer,
    }
}
