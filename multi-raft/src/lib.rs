//! Many Raft groups on one node: [`MultiRaft`] creates them, lets this node join and leave them, and starts them again
//! after a restart. All groups share the node's port, its connections, its store and its memory budget.
//!
//! Each group has its own log, leader and members, which may be other nodes than those of the next group. A database
//! that divides its data into partitions runs a group for each of them.
//!
//! ```
//! use std::collections::BTreeMap;
//! use std::sync::Arc;
//!
//! use openraft_adapters::memory::{MemApp, MemGroups, MemRouter, MemStateMachine};
//! use openraft_adapters::{Env, LogIdOf, declare_raft_types};
//! use openraft_engine::BasicNode;
//! use openraft_multi::{MultiParts, MultiRaft};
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
//! #[tokio::main(flavor = "current_thread")]
//! async fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     let (router, mut nodes) = (MemRouter::<Types>::new(), BTreeMap::new());
//!     for id in 1..=3 {
//!         let address = BasicNode::new(format!("node {id}"));
//!         let parts = MultiParts::new(
//!             id,
//!             address.clone(),
//!             Arc::new(MemGroups::new(id)),
//!             Arc::new(router.factory(id, Env::tokio())),
//!             router.mailboxes(id, address),
//!             Box::new(|_group, _snapshots| Box::new(MemStateMachine::<Types, Sum>::new())),
//!         );
//!         nodes.insert(id, MultiRaft::start(parts).await?);
//!     }
//!     // Node 1 creates the group 7, and the others join it.
//!     let seven = nodes[&1].lead(7).await?;
//!     nodes[&2].join(7, vec![BasicNode::new("node 1")]).await?;
//!     nodes[&3].join(7, vec![BasicNode::new("node 2")]).await?;
//!     println!("{}", seven.client_write(5).await?.reply);
//!     Ok(())
//! }
//! ```
//!
//! If all nodes know the list of members, each can call [`MultiRaft::create`] with it instead.
//!
//! # Rules
//!
//! - **A replica is created only by a call on its own node,** never by a message. So a message that comes late cannot
//!   bring back what was removed.
//! - **Each replica has a store id of its own,** drawn when it is created. Votes and acknowledgements count only from the
//!   store that the group's membership names. So a replica that was removed and created again is not taken for the old one.
//! - **A group has a random id.** If two nodes create groups with the same number, their replicas refuse each other.
//! - **A replica that learns of its removal is removed with its data.** It may join again, as a new replica.
//! - The number of a group that was destroyed is refused from then on by all nodes that had a replica.
//!
//! # Idle groups
//!
//! The leader of a group that has nothing to do asks the others to rest, and then sends a heartbeat every two minutes. Meanwhile,
//! the nodes watch each other: each asks the nodes that lead its groups once a second whether they run. If one does not answer, was
//! started again, or does not lead a group any more, the replicas that followed it there campaign as usual. An idle group has no
//! task and no open stream to other replicas. Any call or message for it wakes it. A leader sleeps too while the node of a
//! follower is down, and is woken when that node answers again. If the disk of a node finishes no write within the stall timeout, the
//! node hands over the groups that it leads.
//!
//! # Layout
//!
//! - `multi`: [`MultiRaft`] and its calls. `creation`: a new group from a list of nodes.
//! - `replica`: one running replica. `arrival`: how it becomes a member. `identity`: what is stored of it.
//! - `restoring`: starts replicas that have lost their snapshot.
//! - `changes`: which groups are being created, left or destroyed.
//! - `requests`: how a node asks others to join, to leave and to destroy a group, and how it answers.
//! - `idle_logs`: lets idle groups take a snapshot and purge their logs.
//! - `leaders`: spreads the leaders over the nodes. `stuck_disk`: hands them over when the disk is stuck.
//! - [`place`]: which nodes should have which groups.
//! - `survey`: which groups need which upkeep.
//! - `watch`: notices that the leaders of idle groups have failed, and that their followers are back.
//! - `farewell`: what a node asks the members of a group with which it has lost touch.
//! - `upkeep`: removes replicas that were removed from their group, and tells others of destroyed groups.

mod arrival;
mod changes;
mod creation;
mod error;
mod farewell;
mod identity;
mod idle_logs;
mod leaders;
mod multi;
mod placement;
mod replica;
mod requests;
mod restoring;
mod stuck_disk;
mod survey;
mod upkeep;
mod watch;

pub use error::{GroupError, MultiError};
pub use leaders::preferred_leader;
pub use multi::{GroupReplica, GroupStatus, MultiNetwork, MultiParts, MultiRaft, REST_MS, StateMachines};
pub use openraft_core::{Config, Raft, SharedBudget};
pub use placement::{Placement, place};
pub use replica::Standing;
