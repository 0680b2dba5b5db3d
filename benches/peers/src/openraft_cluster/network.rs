//! The peer's network: a message to a node is a call of that node.
//!
//! Entries are sent one request at a time, which is the trait's default. A stream for `Raft::stream_append`
//! gave half as many writes, because requests left sooner and had fewer entries.

use std::collections::BTreeMap;
use std::error::Error;
use std::ops::RangeInclusive;
use std::sync::{Arc, OnceLock};

use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::RPCOption;
use openraft::raft::{AppendEntriesRequest, AppendResult, SnapshotResponse, VoteRequest, VoteResponse};
use openraft::type_config::alias::{SnapshotOf, VoteOf};
use openraft::{BasicNode, OptionalSend, RaftNetworkFactory, RaftNetworkV2};

use super::{Node, Types};

/// The nodes that have started. Clones share them.
#[derive(Clone)]
pub(super) struct Network(Arc<BTreeMap<u64, OnceLock<Node>>>);

impl Network {
    pub(super) fn new(ids: RangeInclusive<u64>) -> Self {
        Self(Arc::new(ids.map(|id| (id, OnceLock::new())).collect()))
    }

    pub(super) fn register(&self, id: u64, node: Node) {
        assert!(self.0[&id].set(node).is_ok(), "node {id} started twice");
    }
}

impl RaftNetworkFactory<Types> for Network {
    type Network = Connection;

    async fn new_client(&mut self, target: u64, _: &BasicNode) -> Connection {
        Connection { nodes: self.0.clone(), target }
    }
}

/// The connection to one node.
pub(super) struct Connection {
    nodes: Arc<BTreeMap<u64, OnceLock<Node>>>,
    target: u64,
}

fn unreachable(error: impl Error + 'static) -> Unreachable<Types> {
    Unreachable::new(&error)
}

impl Connection {
    fn target(&self) -> Result<&Node, Unreachable<Types>> {
        self.nodes[&self.target].get().ok_or_else(|| Unreachable::from_string("it has not started"))
    }
}

impl RaftNetworkV2<Types> for Connection {
    type SnapshotData = u64;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        Ok(self.target()?.append_entries(request).await.map_err(unreachable)?)
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        _: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        Ok(self.target()?.vote(request).await.map_err(unreachable)?)
    }

    async fn full_snapshot(
        &mut self,
        vote: VoteOf<Types>,
        snapshot: SnapshotOf<Types, u64>,
        _: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        Ok(self.target()?.install_full_snapshot(vote, snapshot).await.map_err(unreachable)?)
    }
}
