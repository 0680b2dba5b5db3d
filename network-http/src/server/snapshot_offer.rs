//! `SnapshotOffer`: a snapshot that a peer has described, without the application's types.

use std::any::Any;
use std::sync::Arc;

use futures::future::BoxFuture;
use openraft_adapters::{RaftServer, RaftTypeConfig, ServerError, SnapshotHeaderOf, SnapshotSink};

use super::answer::{Answering, encoded};
use crate::wire::frame::Kind;

/// A snapshot that a peer is about to send, and the core that it is for.
pub(super) struct SnapshotOffer {
    pub(super) header: Arc<dyn Header>,
    /// The length of its content.
    pub(super) length: u64,
    pub(super) core: Box<dyn ReceivingCore>,
}

impl SnapshotOffer {
    pub(super) fn new<C: RaftTypeConfig>(
        core: Arc<dyn RaftServer<C>>,
        header: SnapshotHeaderOf<C>,
        length: u64,
    ) -> Self {
        let header = Arc::new(TypedHeader::<C>(header));
        Self { header: header.clone(), length, core: Box::new(TypedCore { core, header }) }
    }
}

/// The description of a snapshot.
pub(super) trait Header: Any + Send + Sync {
    /// The id of the node that sends it.
    fn sender(&self) -> String;

    fn snapshot_id(&self) -> &str;

    fn has_later_leader_than(&self, other: &dyn Header) -> bool;

    /// Whether both describe the same snapshot, of the same sender.
    fn is_same_snapshot(&self, other: &dyn Header) -> bool;
}

/// The calls of [`RaftServer`] for one snapshot.
pub(super) trait ReceivingCore: Send + Sync {
    fn outvoted(&self) -> BoxFuture<'static, ()>;

    fn begin(&self) -> BoxFuture<'static, Result<Box<dyn SnapshotSink>, ServerError>>;

    fn finish(&self, sink: Box<dyn SnapshotSink>) -> Answering;
}

pub(super) struct TypedHeader<C: RaftTypeConfig>(pub(super) SnapshotHeaderOf<C>);

impl<C: RaftTypeConfig> TypedHeader<C> {
    fn of(header: &dyn Header) -> &SnapshotHeaderOf<C> {
        let header: &dyn Any = header;
        &header.downcast_ref::<Self>().expect("all groups of a server have the same types").0
    }
}

impl<C: RaftTypeConfig> Header for TypedHeader<C> {
    fn sender(&self) -> String {
        self.0.from.node_id.to_string()
    }

    fn snapshot_id(&self) -> &str {
        self.0.meta.name()
    }

    fn has_later_leader_than(&self, other: &dyn Header) -> bool {
        self.0.vote > Self::of(other).vote
    }

    fn is_same_snapshot(&self, other: &dyn Header) -> bool {
        let other = Self::of(other);
        self.0.from == other.from && self.0.meta == other.meta
    }
}

struct TypedCore<C: RaftTypeConfig> {
    core: Arc<dyn RaftServer<C>>,
    header: Arc<TypedHeader<C>>,
}

impl<C: RaftTypeConfig> ReceivingCore for TypedCore<C> {
    fn outvoted(&self) -> BoxFuture<'static, ()> {
        self.core.outvoted(self.header.0.vote)
    }

    fn begin(&self) -> BoxFuture<'static, Result<Box<dyn SnapshotSink>, ServerError>> {
        self.core.begin_snapshot(self.header.0.clone())
    }

    fn finish(&self, sink: Box<dyn SnapshotSink>) -> Answering {
        encoded(Kind::SnapshotReply, self.core.finish_snapshot(self.header.0.clone(), sink))
    }
}
