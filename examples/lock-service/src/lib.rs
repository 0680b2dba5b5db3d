//! Names with values, locks on them, and a list of the latest changes. The state is in the library's tables.
//!
//! `messages` is all that a client needs, and `rules` implements them. `expiry` is the leader's job. `legacy`
//! supports the formats of release 0.3.0; a new service does not need such a module.

mod expiry;
mod legacy;
mod messages;
mod rules;

use futures::future::BoxFuture;
use openraft_node::{Node, NodeBuilder, NodeTypes, OfApp, StartError};

pub use expiry::end_expired_locks;
pub use messages::{Answer, Command, Event, Lock, Query, Reply};
pub use rules::Rules;

/// The state of one replica.
pub type Locks = openraft_node::tables::Store<Rules>;

/// Starts a node. This is not generic, so the program and its tests share one compiled copy of the library.
pub fn start(
    builder: NodeBuilder<NodeTypes<Locks>, OfApp<Locks>>,
) -> BoxFuture<'static, Result<Node<Locks>, StartError>> {
    Box::pin(builder.start())
}
