//! `TokenRequirement`: whether a node takes the token to be required now.

use std::sync::Arc;

use openraft_engine::LogId;

use crate::arrival::versions::Versions;
use crate::erased::metrics::Metrics;
use crate::erased::raft::AnyRaft;
use crate::host::Host;
use crate::host::replica::Replica;

/// What a node knows of the setting, besides what its replica of the group 0 says. The methods take that
/// replica, and its metrics.
pub(crate) struct TokenRequirement {
    pub(super) versions: Arc<Versions>,
    /// The membership in force at the start. A store learns only with its next write that an entry is
    /// committed, so this one counts as committed until another is in force.
    found: Option<LogId<u64>>,
    /// Whether the node may be joining. If not, a membership without its id is one after its removal.
    joins: bool,
}

impl TokenRequirement {
    pub(crate) fn on(host: &Host) -> &Arc<Self> {
        host.features.get()
    }

    /// Call this before the server starts.
    pub(crate) fn new(raft: &dyn AnyRaft, versions: Arc<Versions>, joins: bool) -> Arc<Self> {
        raft.require_token_with_first_raise(Box::new(versions.token_comes_with()));
        let found = raft.metrics().membership.log_id;
        Arc::new(Self { versions, found, joins })
    }

    pub(crate) fn is_demanded(&self, raft: &dyn AnyRaft, metrics: &Metrics) -> bool {
        if metrics.membership.log_id == self.found {
            return self.is_stated(raft, metrics);
        }
        // Read the plan first: it ends after the entry was committed.
        self.versions.plans_to_require_token() || raft.requires_token()
    }

    /// Like [`is_demanded`](Self::is_demanded), by the membership in force, committed or not. While this
    /// holds, a node does not run without a token.
    pub(crate) fn is_stated(&self, raft: &dyn AnyRaft, metrics: &Metrics) -> bool {
        let stated = &metrics.membership.membership;
        let me = raft.replica();
        // The core does not know of its removal any more if it has started from a snapshot that covers it.
        let is_removed = !self.joins && !stated.nodes().contains_key(&me.node_id);
        self.versions.plans_to_require_token()
            || if stated.knows(&me) || is_removed { stated.requires_token() } else { raft.requires_token() }
    }
}

/// See [`RaftNode::requires_token`](crate::RaftNode::requires_token).
pub(crate) fn requires_token(node: &Replica) -> bool {
    let (raft, token) = (&*node.raft, TokenRequirement::on(&node.host));
    node.group().is_none() && raft.metrics_meet(&mut |metrics| token.is_demanded(raft, metrics))
}
