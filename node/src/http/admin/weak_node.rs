//! How routes refer to their node.

use std::sync::{Arc, Weak};

use super::error::{AdminError, AdminErrorCode};
use crate::host::replica::Replica;

/// A weak reference to the node, so that its routes do not keep it alive.
#[derive(Clone)]
pub(crate) struct WeakNode(Weak<Replica>);

impl WeakNode {
    pub(crate) fn of(node: &Arc<Replica>) -> Self {
        Self(Arc::downgrade(node))
    }

    pub(crate) fn node(&self) -> Result<Arc<Replica>, AdminError> {
        self.0.upgrade().ok_or_else(|| AdminError::new(AdminErrorCode::Stopped, "the node has stopped"))
    }
}
