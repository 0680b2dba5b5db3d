//! Decides whether the token is required now, as far as this node knows.
//!
//! There are two questions. The server demands the token from its peers once the requirement is committed. But a node
//! without a token must not run as soon as its latest membership requires one, whether or not that is committed.

use std::sync::Arc;

use openraft_engine::LogId;

use crate::bootstrap::versions::Versions;
use crate::erased::metrics::Metrics;
use crate::erased::raft::AnyRaft;
use crate::host::Host;
use crate::host::replica::Replica;

/// What a node knows about the setting beyond its replica of group 0. The methods take that replica and its metrics.
pub(crate) struct TokenRequirement {
    pub(super) versions: Arc<Versions>,
    /// The membership that was in effect when the node started. A store learns that an entry is committed only with its
    /// next write, so this one is treated as committed until another takes effect.
    membership_at_start: Option<LogId<u64>>,
    /// Whether the node may be joining. If it is not, a membership without its id means that it was removed.
    may_be_joining: bool,
}

impl TokenRequirement {
    pub(crate) fn on(host: &Host) -> &Arc<Self> {
        host.features.get()
    }

    /// Call this before the server starts.
    pub(crate) fn new(raft: &dyn AnyRaft, versions: Arc<Versions>, may_be_joining: bool) -> Arc<Self> {
        raft.require_token_with_first_raise(Box::new(versions.pending_token_version()));
        let membership_at_start = raft.metrics().membership.log_id;
        Arc::new(Self { versions, membership_at_start, may_be_joining })
    }

    /// Whether the server must demand the token from other nodes.
    pub(crate) fn is_demanded(&self, raft: &dyn AnyRaft, metrics: &Metrics) -> bool {
        if metrics.membership.log_id == self.membership_at_start {
            return self.is_stated(raft, metrics);
        }
        // Read the plan first. It is cleared only after the entry is committed, so this order cannot miss both.
        self.versions.plans_to_require_token() || raft.requires_token()
    }

    /// Like [`is_demanded`](Self::is_demanded), but by the membership in effect, committed or not. While this is true, a
    /// node must not run without a token.
    pub(crate) fn is_stated(&self, raft: &dyn AnyRaft, metrics: &Metrics) -> bool {
        if self.versions.plans_to_require_token() {
            return true;
        }
        let membership = &metrics.membership.membership;
        let me = raft.replica();
        // The core cannot tell that it was removed if it has started from a snapshot that covers the removal.
        let is_removed = !self.may_be_joining && !membership.nodes().contains_key(&me.node_id);
        if membership.knows(&me) || is_removed {
            membership.requires_token()
        } else {
            // The membership may be from before this node's admission.
            raft.requires_token()
        }
    }
}

/// See [`RaftNode::requires_token`](crate::RaftNode::requires_token).
pub(crate) fn requires_token(node: &Replica) -> bool {
    if node.group().is_some() {
        return false;
    }
    let raft = &*node.raft;
    let requirement = TokenRequirement::on(&node.host);
    raft.metrics_meet(&mut |metrics| requirement.is_demanded(raft, metrics))
}
