//! Run a node with a custom log store, state machine, transport or clock.
//!
//! [`Node`](crate::Node) is built on [`RaftNode`], which works with any implementation of these parts:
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
//! /// You provide `identity`; see `IdentityStore`.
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
//! To run an [`App`](crate::App) on custom stores, use [`Node::builder_on`](crate::Node::builder_on). Every
//! builder also accepts a [`network`](crate::NodeBuilder::network), an [`env`](crate::NodeBuilder::env) and a
//! [`listener`](crate::NodeBuilder::listener). Node ids are always `u64`, and a node is described by its
//! address (see [`NodeTypeConfig`]). If you need other types, use `openraft-core` directly.

pub use crate::base::requirements::{NodeNetwork, NodeTypeConfig};
pub use crate::builder::parts::OfParts;
pub use crate::handle::raft_node::RaftNode;
