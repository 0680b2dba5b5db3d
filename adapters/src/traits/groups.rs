//! Several groups on one node: what the node stores for each, how their replicas are created and removed, and
//! how messages reach them.

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use openraft_engine::{ClusterId, LogId, Node, NodeId, Replica, StoreId};
use serde::{Deserialize, Serialize};

use crate::{NetworkError, RaftLogStorage, RaftServer, RaftTypeConfig, SnapshotStore, StorageError};

/// What a node stores about its replica of a group, besides the log and snapshots.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(bound = "")]
pub struct GroupRecord<N: Node> {
    /// The id of the replica's store. It is generated when the replica is created, so a replica that was
    /// removed and recreated is never mistaken for the earlier one.
    pub store_id: StoreId,
    /// The random id of the group. `None` until the group has admitted the replica.
    pub group_id: Option<ClusterId>,
    /// Where the replica is in its life cycle.
    pub stage: GroupStage<N>,
}

impl<N: Node> GroupRecord<N> {
    /// The id of the group that has admitted the replica, or that it is asking to join.
    pub fn named_group(&self) -> Option<ClusterId> {
        match self.stage {
            GroupStage::Asking { group_id, .. } => Some(group_id),
            _ => self.group_id,
        }
    }
}

/// Where a replica is in its life cycle. This decides what its node does with it at startup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(bound = "")]
#[non_exhaustive]
pub enum GroupStage<N: Node> {
    /// It is the first member of the group. If its log is empty, the node stopped before the group was
    /// created, and the record is ignored.
    Led,
    /// It is a member. If its log is empty, it asks these members to admit it.
    Joined {
        /// The addresses of members. Empty if this replica created the group, in which case an empty log
        /// means that data was lost.
        members: Vec<N>,
        /// Whether it becomes a voter as soon as it has caught up.
        promote: bool,
    },
    /// It is no longer a member. What is left of its log and snapshots must be removed. If the record has the
    /// group's id, the record is kept, so that the node knows that the group exists on other nodes.
    Removed,
    /// The group was destroyed, and its number is not reused.
    Destroyed {
        /// Other nodes that may still have a replica, and have not been notified yet.
        untold: Vec<N>,
    },
    /// It has asked one group with this number to admit it, and has no answer yet. That group may already be
    /// counting on it, so it asks no other. Release 0.2.0 cannot decode this stage.
    Asking {
        /// The addresses of members.
        members: Vec<N>,
        /// Whether it becomes a voter as soon as it has caught up.
        promote: bool,
        /// The id of the group that it asks.
        group_id: ClusterId,
    },
    /// It was stopped for the recovery of its group. It keeps its data, and never runs under this store id
    /// again. Only clusters with a plan have this stage.
    Halted,
}

impl<N: Node> GroupStage<N> {
    /// Whether the node runs the replica when it starts.
    pub fn has_replica(&self) -> bool {
        matches!(self, Self::Led | Self::Joined { .. } | Self::Asking { .. })
    }

    /// [`Joined`](Self::Joined) in place of [`Asking`](Self::Asking). Other stages stay as they are.
    #[must_use]
    pub fn without_asked_group(self) -> Self {
        match self {
            Self::Asking { members, promote, .. } => Self::Joined { members, promote },
            other => other,
        }
    }
}

/// The stores of all groups of a node.
#[async_trait]
pub trait GroupStore<C: RaftTypeConfig>: Send + Sync + 'static {
    /// The records of all groups.
    ///
    /// # Errors
    /// If they cannot be read.
    fn records(&self) -> Result<BTreeMap<u64, GroupRecord<C::Node>>, StorageError>;

    /// Replaces the record of a group, or removes it. This is durable when it returns.
    ///
    /// # Errors
    /// If it could not be made durable.
    async fn record(&self, group: u64, record: Option<GroupRecord<C::Node>>) -> Result<(), StorageError>;

    /// Generates a random number for an id.
    ///
    /// # Errors
    /// If the system cannot provide randomness.
    fn draw(&self) -> Result<u128, StorageError>;

    /// The log of a group.
    fn log(&self, group: u64) -> Arc<dyn RaftLogStorage<C>>;

    /// The snapshots of a group.
    fn snapshots(&self, group: u64) -> Arc<dyn SnapshotStore<C>>;

    /// Removes the log, the vote and the snapshots of a group that is not running. This is durable when it
    /// returns.
    ///
    /// # Errors
    /// If it could not be made durable.
    async fn clear(&self, group: u64) -> Result<(), StorageError>;

    /// Removes the snapshots of a group that is not running, and moves its on-disk state aside. The log
    /// stays. The caller has read the whole log from the first entry on, so the replica can rebuild its
    /// state. This is durable when it returns.
    ///
    /// # Errors
    /// If it could not be made durable. The default always fails: a recovery then cannot use such a replica.
    async fn clear_state(&self, group: u64) -> Result<(), StorageError> {
        Err(StorageError::message(
            format!("clearing the state of group {group}"),
            "this store does not support that",
        ))
    }

    /// The groups whose entries prevent old parts of the store from being reused, each with the approximate
    /// size of its log in bytes. If such a group is idle, the node makes it take a snapshot and purge its
    /// log. This must not block. Default: none.
    fn old_logs(&self) -> BTreeMap<u64, u64> {
        BTreeMap::new()
    }

    /// A number that identifies the write that the logs of all groups are currently waiting for, if there is
    /// one. If it stays the same for longer than the stall timeout, the node hands over the groups that it
    /// leads. This must not block. Default `None`: each leader only notices a stuck disk at its own next
    /// write.
    fn unfinished_write(&self) -> Option<u64> {
        None
    }

    /// The groups for which the store has a log, with or without a record. At startup, the node reports those
    /// that have no record.
    ///
    /// Default: none. Such a log is then only noticed when a call would create a replica in its place.
    ///
    /// # Errors
    /// If the store cannot list them.
    fn logged_groups(&self) -> Result<Vec<u64>, StorageError> {
        Ok(Vec::new())
    }

    /// Whether this store was rolled back, as [`RaftLogStorage::is_set_back`] reports for its logs. The
    /// records may then be stale too, so the node neither creates nor removes replicas, and answers no
    /// questions about groups. This must be cheap. Default `false`.
    #[doc(alias = "rolled back")]
    fn is_set_back(&self) -> bool {
        false
    }
}

/// The registry in which a node's network server looks up the node's replicas.
pub trait MailboxMap<C: RaftTypeConfig>: Send + Sync + 'static {
    /// From now on, passes the messages for `group` to `replica`.
    fn open(&self, group: u64, replica: Arc<dyn RaftServer<C>>);

    /// From now on, refuses the messages for `group`.
    fn close(&self, group: u64);

    /// From now on, passes requests about groups to `server`.
    fn answer_by(&self, server: Arc<dyn GroupServer<C>>);
}

/// A node asks another one about a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(bound = "")]
pub struct GroupRequest<NID: NodeId, N: Node> {
    /// The group.
    pub group: u64,
    /// The id of the group, if the node that asks knows it.
    pub group_id: Option<ClusterId>,
    /// The node that asks, and the store of its replica.
    pub from: Replica<NID>,
    /// The name of the cluster to which the node belongs.
    pub cluster_name: String,
    /// What it asks for.
    pub question: GroupQuestion<N>,
}

/// What a node can ask about a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(bound = "")]
#[non_exhaustive]
pub enum GroupQuestion<N: Node> {
    /// To become a member.
    Join {
        /// The address of the node that asks.
        node: N,
        /// Whether it becomes a voter as soon as it has caught up.
        promote: bool,
    },
    /// To stop being a member.
    Leave,
    /// To destroy the whole group.
    Destroy,
    /// To record that the group was destroyed.
    Destroyed,
    /// Whether the process runs, and which of these groups it does not lead. This question is not about one
    /// group.
    Alive {
        /// The groups that the asking node believes the asked node leads.
        led: Vec<u64>,
    },
    /// Whether the asking replica is still a member. With store id 0 and no group id, it instead asks whether
    /// the receiver has a group with this number. If so, that answers [`GroupReply::Done`],
    /// [`GroupReply::Failed`] or [`GroupReply::NoMember`].
    StillMember,
    /// Like [`StillMember`](Self::StillMember), but the answer may also be [`GroupReply::OtherHistory`]. Sent
    /// from cluster version 11 on.
    StillMemberAfter {
        /// The last entry that the replica knows to be committed.
        committed: EncodedLogId,
    },
}

/// A log id in a message whose type does not name the type of node ids.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EncodedLogId(Vec<u8>);

impl EncodedLogId {
    /// Encodes `log_id`. `None` if its node id cannot be serialized.
    pub fn new<NID: NodeId>(log_id: &LogId<NID>) -> Option<Self> {
        postcard::to_vec(log_id).ok().map(Self)
    }

    /// `None` if the bytes are not a log id with such node ids.
    pub fn decode<NID: NodeId>(&self) -> Option<LogId<NID>> {
        postcard::from_bytes(&self.0).ok()
    }
}

/// The answer to a [`GroupRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(bound = "")]
#[non_exhaustive]
pub enum GroupReply<N: Node> {
    /// It is done, and durable.
    Done {
        /// The id of the group.
        group_id: ClusterId,
    },
    /// Another node leads the group. Ask that one.
    AskLeader {
        /// The address of the leader.
        node: N,
    },
    /// This is not possible at the moment. The node may retry.
    NotNow {
        /// The reason, worded for an operator.
        reason: String,
    },
    /// This is not possible without somebody's intervention.
    Refused {
        /// The reason and what to do, worded for an operator.
        reason: String,
    },
    /// A group with this number was destroyed, but perhaps not the one that was asked about. Release 0.2.0 sends
    /// this instead of [`Ended`](Self::Ended). No data is removed because of it.
    Destroyed,
    /// The answer to [`GroupQuestion::Alive`].
    Alive {
        /// A random number that the process generated when it started.
        process: u128,
        /// Those of the listed groups that this node does not lead.
        not_led: Vec<u64>,
    },
    /// This node has no replica of the group. The node may ask again.
    NoReplica {
        /// The same, worded for an operator.
        reason: String,
    },
    /// This node does not know yet whether the group has admitted it. The node may ask again.
    Joining,
    /// The replica that asks was removed from the group.
    NoMember,
    /// The group with this id was destroyed.
    Ended {
        /// The id of the group.
        group_id: ClusterId,
    },
    /// This node is about to create a group with this number. The node may ask again.
    Creating,
    /// This node has a replica of a group with this number, which could not be started.
    Failed,
    /// The replica that asks is not a member, and the group lacks an entry that the replica knows to be
    /// committed. So a voter was rolled back, and the replica must keep its data.
    OtherHistory,
}

impl<N: Node> GroupReply<N> {
    /// The same answer in a form that release 0.2.0 can decode. A network sends this to nodes of that
    /// release.
    #[must_use]
    pub fn for_release_0_2(self) -> Self {
        match self {
            Self::Ended { .. } => Self::Destroyed,
            Self::Creating => Self::NotNow { reason: "it is creating the group".to_owned() },
            Self::Failed => Self::NotNow { reason: "its replica is not running".to_owned() },
            known => known,
        }
    }
}

/// Sends [`GroupRequest`]s. A request identifies its cluster only by name, so the network must ensure that no
/// node of another cluster executes or answers it.
#[async_trait]
pub trait GroupNetwork<C: RaftTypeConfig>: Send + Sync + 'static {
    /// Asks the node at the address `node`.
    ///
    /// # Errors
    /// If there was no answer. The request may have been executed. It is safe to retry.
    async fn ask_about_group(
        &self,
        node: &C::Node,
        request: GroupRequest<C::NodeId, C::Node>,
    ) -> Result<GroupReply<C::Node>, NetworkError>;

    /// Like [`ask_about_group`](Self::ask_about_group), for a node whose id is known. Another node that has
    /// taken over this address must not answer. The default does not check this.
    ///
    /// # Errors
    /// If there was no answer from the node `target`. It is safe to ask again.
    async fn ask_node_about_group(
        &self,
        target: C::NodeId,
        node: &C::Node,
        request: GroupRequest<C::NodeId, C::Node>,
    ) -> Result<GroupReply<C::Node>, NetworkError> {
        let _ = target;
        self.ask_about_group(node, request).await
    }
}

/// Answers [`GroupRequest`]s.
#[async_trait]
pub trait GroupServer<C: RaftTypeConfig>: Send + Sync + 'static {
    /// Does what is asked, names the leader, or refuses.
    async fn answer(&self, request: GroupRequest<C::NodeId, C::Node>) -> GroupReply<C::Node>;
}
