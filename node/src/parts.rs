//! For a node with a log store, a state machine, a network or a clock of your own.
//!
//! [`Node`](crate::Node) is built on [`RaftNode`], which runs a node with any log store, state machine, network and clock:
//!
//! ```
//! use std::sync::Arc;
//! use openraft_node::adapters::memory::{MemApp, MemDisk, MemStateMachine};
//! use openraft_node::adapters::{IdentityStore, LogIdOf, declare_raft_types};
//! use openraft_node::{Consistency, RaftNode};
//!
//! declare_raft_types!(Types: D = u64, R = u64);
//!
//! #[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
//! struct Sum(u64);
//!
//! impl MemApp<Types> for Sum {
//!     fn apply(&mut self, _: LogIdOf<Types>, add: &u64) -> u64 {
//!         self.0 += add;
//!         self.0
//!     }
//! }
//!
//! /// `identity` is the author's own: see `IdentityStore`.
//! async fn run(identity: Arc<dyn IdentityStore<Types>>) -> Result<(), Box<dyn std::error::Error>> {
//!     let machine = MemStateMachine::<Types, Sum>::new();
//!     let state = machine.reader();
//!     let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
//!     let address = listener.local_addr()?.to_string();
//!     let node = RaftNode::builder(identity, MemDisk::new().open(), machine).listener(listener);
//!     let node = node.cluster([(1, address)]).start().await?;
//!     println!("{}", node.write(5).await?.reply);
//!     node.confirm_read(Consistency::Linearizable).await?;
//!     println!("{}", state.with(|sum| sum.0));
//!     Ok(node.shutdown().await?)
//! }
//! ```
//!
//! [`Node::builder_on`](crate::Node::builder_on) runs an [`App`](crate::App) on other stores. Every builder takes a
//! [`network`](crate::NodeBuilder::network), an [`env`](crate::NodeBuilder::env) and a [`listener`](crate::NodeBuilder::listener).
//! Node ids are `u64`, and a node is described by its address ([`NodeTypeConfig`]). For other types, use
//! `openraft-core`.

pub use crate::base::requirements::{NodeNetwork, NodeTypeConfig};
pub use crate::builder::parts::OfParts;
pub use crate::handle::raft_node::RaftNode;
