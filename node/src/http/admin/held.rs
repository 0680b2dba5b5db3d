//! The state of the admin routes.

use super::error::{AdminError, AdminErrorCode};
use crate::parts::NodeTypeConfig;
use crate::raft_node::{RaftNode, WeakNode};

/// A weak reference to the node, so that its routes do not keep it alive.
pub(super) struct Held<C: NodeTypeConfig>(pub(super) WeakNode<C>);

impl<C: NodeTypeConfig> Clone for Held<C> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<C: NodeTypeConfig> Held<C> {
    pub(super) fn node(&self) -> Result<RaftNode<C>, AdminError> {
        let gone = || AdminError::new(AdminErrorCode::Stopped, "the node has ended");
        self.0.upgrade().ok_or_else(gone)
    }
}
