//! Lets the states use their node, which starts after them.

use std::future::pending;
use std::sync::{Arc, OnceLock, Weak};

use openraft_adapters::Opaque;

use crate::host::replica::Replica;

/// It does not keep the node running.
#[derive(Default)]
pub(crate) struct NodeLink(OnceLock<Opaque<Weak<Replica>>>);

impl NodeLink {
    pub(super) fn connect(self: &Arc<Self>, node: &Replica) {
        let link = self.clone();
        node.run_until_closing("node-link", |node| async move {
            let node = Arc::new(node);
            link.0.get_or_init(|| Opaque::new(Arc::downgrade(&node)));
            pending().await
        });
    }

    /// `None` before the node has started, and once it is closing.
    pub(super) fn node(&self) -> Option<Arc<Replica>> {
        self.0.get()?.upgrade()
    }
}
