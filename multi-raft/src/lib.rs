//! Many Raft groups on one node: [`MultiRaft`] creates them, lets this node join and leave them, and starts
//! them again after a restart. All groups share the node's port, its connections, its store and its memory
//! budget.
//!
//! Each group has its own log, leader and members, which may be other nodes than those of the next group. A
//! database that divides its data into partitions runs a group for each of them.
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
//! - **A replica is created only by a call on its own node,** never by a message. So a message that comes
//!   late cannot bring back what was removed.
//! - **Each replica has a store id of its own,** drawn when it is created. Votes and acknowledgements count
//!   only from the store that the group's membership names. So a replica that was removed and created again
//!   is not taken for the old one.
//! - **A group is known by its random id.** Two groups may have the same number, although [`MultiRaft::lead`]
//!   tries to prevent it. Their replicas refuse each other, and what is said of one changes nothing in the
//!   other.
//! - **A replica that learns of its removal is removed with its data.** It believes this only from a
//!   committed entry, or from a leader that a quorum has confirmed. It may join again, as a new replica.
//! - The number of a group that was destroyed is refused from then on by all nodes that had a replica. They
//!   believe in the end only if the message names the id of the group. The answers of release 0.2.0 do not.
//! - **A group is created only by a call,** never by a start. If its log is gone, or the record that belongs
//!   to a log, the replica is listed as failed, and nothing is overwritten.
//! - A node whose store [was rolled back](openraft_adapters::GroupStore::is_set_back) creates and removes no
//!   replica, and answers no question about groups.
//!
//! # Idle groups
//!
//! The leader of a group that has nothing to do asks the others to quiesce ("rest"), and then sends a
//! heartbeat every two minutes. Meanwhile, the nodes watch each other: each asks the nodes that lead its
//! groups once a second whether they run. If one does not answer, was started again, or does not lead a group
//! any more, the replicas that followed it there campaign as usual. An idle group has no task and no open
//! stream to other replicas. Any call or message for it wakes it. A leader sleeps too while the node of a
//! follower is down, and is woken when that node answers again. If the disk of a node finishes no write
//! within the stall timeout, the node hands over the groups that it leads.
//!
//! # Layout
//!
//! Each module uses only those before it.
//!
//! - `error`, `parts`: the errors, and [`MultiParts`]. `concurrent`: the same work for many groups.
//! - `erased`: the application's store, network and cores behind traits that do not name its commands. So most of
//!   this crate is compiled once for all applications.
//! - `placement`: which nodes should have and lead which groups: [`place`], [`preferred_leader`].
//! - `peers`: how a node asks others about a group.
//! - `running`: one replica.
//!   - `identity`: what is stored of it. `join_requests`, `arrival`: how it becomes a member.
//!   - `replica`: what is known of it. `start`: how it starts. `address`: how it tells a new address.
//!     `status`: what callers see.
//! - `table`: what the node has of each group, in one enum.
//! - `lifecycle`: what the node does on request.
//!   - `changes`: one change of a group at a time.
//!   - `replicas`: creates, starts and removes replicas, and keeps their records in step with their data.
//!   - `destroying`: the end of a group. `excluded`: replicas that are no members.
//!   - `founding`: a new group, if no other node has it. `joining`: a new replica. `creation`: both, from a
//!     list of nodes.
//!   - `leaving`: gives up a replica with the leader's consent. `discarding`: without it.
//!   - `assigned`: replicas whose ids a plan has recorded before.
//!   - `checking`: how much of a replica can be read. `halting`: the steps in the recovery of a group.
//! - `upkeep`: what the node does by itself.
//!   - `round`: one pass of a task. `survey`: which groups need which upkeep.
//!   - `removed`: deletes replicas that were removed. `lost_groups`: finds those that were not told.
//!     `destroyed`: tells the former members of a group.
//!   - `watch`: notices that the leaders of idle groups have failed, and that their followers are back.
//!   - `leaders`: spreads the leaders over the nodes. `stuck_disk`: hands them over when the disk is stuck.
//!   - `idle_logs`: lets idle groups purge their logs. `restoring`: starts replicas that have lost their
//!     snapshot. `versions`: raises groups to the version of the cluster.
//! - `handler`: answers the requests of other nodes.
//! - `groups`: starts all of this, and has the calls. `multi`: [`MultiRaft`], the typed handle around it.

mod concurrent;
mod erased;
mod error;
mod groups;
mod handler;
mod lifecycle;
mod multi;
mod parts;
mod peers;
mod placement;
mod running;
mod table;
mod upkeep;

pub use erased::reading::ReplicaCheck;
pub use error::{GroupError, MultiError};
pub use lifecycle::halting::{HaltedReplica, KeepCut};
pub use multi::MultiRaft;
pub use openraft_core::{Config, Raft, SharedBudget};
pub use parts::{Admits, MultiNetwork, MultiParts, OnStart, REST_MS, StateMachines};
pub use placement::{Placement, place, preferred_leader};
pub use running::arrival::Standing;
pub use running::status::{GroupReplica, GroupStatus};
