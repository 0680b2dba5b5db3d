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
//!     // Node 1 creates group 7, and the others join it.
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
//! - **A replica is created only by a call on its own node,** never by a message. So a late message cannot
//!   resurrect a replica that was removed.
//! - **Each replica has its own store id,** chosen at random when it is created. Votes and acknowledgements
//!   count only if they come from the store that the group's membership names. So a replica that was removed
//!   and recreated is never mistaken for the old one.
//! - **A group is identified by its random id.** Two groups may have the same number, although
//!   [`MultiRaft::lead`] tries to prevent it. Their replicas refuse each other, and a message about one has
//!   no effect on the other.
//! - **A replica that learns of its removal is deleted with its data.** It accepts this only from a committed
//!   entry, or from a leader that a quorum has confirmed. It may join again, as a new replica.
//! - Once a group is destroyed, all nodes that had a replica refuse its number. They accept that it was
//!   destroyed only if the message names the group's id, which the replies of release 0.2.0 do not.
//! - **A group is created only by a call,** never by a restart. If its log is gone, or the record that
//!   belongs to a log, the replica is listed as failed, and nothing is overwritten.
//! - A node whose store [was rolled back](openraft_adapters::GroupStore::is_set_back) neither creates nor
//!   removes replicas, and serves no requests about groups.
//!
//! # Idle groups
//!
//! The leader of an idle group asks the others to quiesce ("rest"), and then sends a heartbeat every two
//! minutes. Meanwhile, the nodes monitor each other: once a second, each probes the nodes that lead its
//! groups. If such a node does not respond, has restarted, or no longer leads a group, the replicas that
//! followed it campaign as usual. An idle group has no task and no open stream to other replicas. Any call or
//! message for it wakes it. A leader also sleeps while a follower's node is down, and is woken when that node
//! responds again. If a node's disk completes no write within the stall timeout, the node transfers the
//! leadership of its groups.
//!
//! # Layout
//!
//! Each module uses only those before it.
//!
//! - `error`, `parts`: the errors, and [`MultiParts`]. `concurrent`: the same work for many groups.
//! - `erased`: the application's store, network and cores behind traits that do not name its commands. So
//!   most of this crate is compiled once for all applications.
//! - `placement`: which nodes should have and lead which groups: [`place`], [`preferred_leader`].
//! - `peers`: requests to other nodes about a group.
//! - `running`: one replica.
//!   - `identity`: its stored record. `join_requests`, `arrival`: how it becomes a member.
//!   - `replica`: what is known about it. `start`: how it starts. `address`: how it announces a new address.
//!     `status`: what callers see.
//! - `table`: the phase of each group on this node, as one enum.
//! - `lifecycle`: what the node does on request.
//!   - `changes`: allows one change per group at a time.
//!   - `replicas`: creates, starts and removes replicas, and keeps their records consistent with their data.
//!   - `destroying`: the end of a group. `excluded`: replicas that are not members.
//!   - `founding`: a new group, if no other node has it. `joining`: a new replica. `creation`: both, from a
//!     list of nodes.
//!   - `leaving`: gives up a replica with the leader's consent. `discarding`: without it.
//!   - `assigned`: replicas whose ids a plan has recorded in advance.
//!   - `checking`: how much of a replica is readable. `halting`: the steps in the recovery of a group.
//! - `upkeep`: what the node does automatically.
//!   - `round`: one pass of a task. `survey`: which groups need which upkeep.
//!   - `removed`: deletes replicas that were removed. `lost_groups`: finds those that missed their removal.
//!     `destroyed`: notifies the former members of a destroyed group.
//!   - `watch`: detects that the leaders of idle groups have failed, or that their followers are back.
//!   - `leaders`: spreads the leaders over the nodes. `stuck_disk`: transfers them when the disk is stuck.
//!   - `idle_logs`: lets idle groups purge their logs. `restoring`: starts replicas that have lost their
//!     snapshot. `versions`: raises groups to the cluster version.
//! - `handler`: serves the requests of other nodes.
//! - `groups`: starts all of this, and implements the calls. `multi`: [`MultiRaft`], the typed handle around
//!   it.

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
