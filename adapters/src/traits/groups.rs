//! Several groups on one node: what the node stores of each, how their replicas come and go, and how messages
//! find them.

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use openraft_engine::{ClusterId, LogId, Node, NodeId, Replica, StoreId};
use serde::{Deserialize, Serialize};

use crate::{NetworkError, RaftLogStorage, RaftServer, RaftTypeConfig, SnapshotStore, StorageError};

/// What a node stores of its replica of a group, besides log and snapshots.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(bound = "")]
pub struct GroupRecord<N: Node> {
    /// The id of the replica's store. It is drawn when the replica is created, so a replica that was removed
    /// and created again is never taken for the earlier one.
    pub store_id: StoreId,
    /// The random id of the group. `None` until the group has admitted the replica.
    pub group_id: Option<ClusterId>,
    /// What becomes of the replica.
    pub stage: GroupStage<N>,
}

impl<N: Node> GroupRecord<N> {
    /// The id of the group that has admitted the replica, or that it asks to.
    pub fn named_group(&self) -> Option<ClusterId> {
        match self.stage {
            GroupStage::Asking { group_id, .. } => Some(group_id),
            _ => self.group_id,
        }
    }
}

/// What becomes of a replica when its node starts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(bound = "")]
#[non_exhaustive]
pub enum GroupStage<N: Node> {
    /// It is the first member of the group. If its log is empty, the node ended before the group was created,
    /// and the record counts for nothing.
    Led,
    /// It is a member. If its log is empty, it asks these members to admit it.
    Joined {
        /// The addresses of members. There are none if this replica has created the group: then an empty log
        /// is a loss.
        members: Vec<N>,
        /// Whether it becomes a voter as soon as it has caught up.
        promote: bool,
    },
    /// It is no member any more. What is left of its log and its snapshots must be removed. If the record has
    /// the id of the group, it stays: so the node knows that the group exists on other nodes.
    Removed,
    /// The group has ended, and its number is not used again.
    Destroyed {
        /// Other nodes which may still have a replica and do not know this yet.
        untold: Vec<N>,
    },
    /// It has asked one group with this number to admit it, and has no answer yet. That group may count on it
    /// already, so it asks no other. Release 0.2.0 cannot decode this stage.
    Asking {
        /// The addresses of members.
        members: Vec<N>,
        /// Whether it becomes a voter as soon as it has caught up.
        promote: bool,
        /// The id of the group that it asks.
        group_id: ClusterId,
    },
    /// It was stopped for the recovery of its group. It keeps its data, and never runs under this store id again.
    /// Only clusters with a plan have this stage.
    Halted,
}

impl<N: Node> GroupStage<N> {
    /// Whether a start runs the replica.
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

    /// Draws a random number for an id.
    ///
    /// # Errors
    /// If the system has no random numbers.
    fn draw(&self) -> Result<u128, StorageError>;

    /// The log of a group.
    fn log(&self, group: u64) -> Arc<dyn RaftLogStorage<C>>;

    /// The snapshots of a group.
    fn snapshots(&self, group: u64) -> Arc<dyn SnapshotStore<C>>;

    /// Removes the log, the vote and the snapshots of a group that does not run. This is durable when it
    /// returns.
    ///
    /// # Errors
    /// If it could not be made durable.
    async fn clear(&self, group: u64) -> Result<(), StorageError>;

    /// Removes the snapshots of a group that does not run, and moves its state on disk aside. The log stays. The caller has
    /// read all of that from the first entry on, so the replica makes its state again. This is durable when it returns.
    ///
    /// # Errors
    /// If it could not be made durable. The default always fails: a recovery then cannot use such a replica.
    async fn clear_state(&self, group: u64) -> Result<(), StorageError> {
        Err(StorageError::message(
            format!("clearing the state of group {group}"),
            "this store does not support that",
        ))
    }

    /// The groups whose entries keep old parts of the store from being used again, each with about how many
    /// bytes its log has. If such a group is idle, the node lets it take a snapshot and purge its log. This
    /// must not block. Default: none.
    fn old_logs(&self) -> BTreeMap<u64, u64> {
        BTreeMap::new()
    }

    /// A number for the write that the logs of all groups wait for now, if there is one. Each write has
    /// another number. If it stays the same for longer than the stall timeout, the node hands over the groups
    /// that it leads. This must not block. Default `None`: each leader notices a stuck disk only at its own
    /// next write.
    fn unfinished_write(&self) -> Option<u64> {
        None
    }

    /// The groups of which the store has a log, with or without a record. A start reports those without one.
    ///
    /// Default: none. Such a log is then noticed only when a call would create a replica in its place.
    ///
    /// # Errors
    /// If the store cannot say.
    fn logged_groups(&self) -> Result<Vec<u64>, StorageError> {
        Ok(Vec::new())
    }

    /// Whether this store was rolled back, as [`RaftLogStorage::is_set_back`] says for its logs. The records
    /// may then be old too, so the node creates and removes no replica, and answers no question about groups.
    /// This must be cheap. Default `false`.
    #[doc(alias = "rolled back")]
    fn is_set_back(&self) -> bool {
        false
    }
}

/// Where the server of a node's network finds the node's replicas.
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
    /// To be a member no longer.
    Leave,
    /// To end the whole group.
    Destroy,
    /// To note that the group has ended.
    Destroyed,
    /// Whether the process runs, and which of these groups it does not lead. This question is not about one
    /// group.
    Alive {
        /// Groups of which the asking node believes that the asked one leads them.
        led: Vec<u64>,
    },
    /// Whether the replica that asks is still a member. With the store id 0 and no id of a group: whether the
    /// asked node has a group with this number. If it has, it answers [`GroupReply::Done`],
    /// [`GroupReply::Failed`] or [`GroupReply::NoMember`].
    StillMember,
    /// Like [`StillMember`](Self::StillMember), but the answer may also be [`GroupReply::OtherHistory`]. Sent from
    /// cluster version 11 on.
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
        postcard::to_stdvec(log_id).ok().map(Self)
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
    /// This is not possible now. The node may ask again.
    NotNow {
        /// The reason, as a text for an operator.
        reason: String,
    },
    /// This is not possible before somebody changes something.
    Refused {
        /// The reason and what to do, as a text for an operator.
        reason: String,
    },
    /// A group with this number has ended, but perhaps not the one that was asked about. Release 0.2.0
    /// answers this in place of [`Ended`](Self::Ended). No data is removed because of it.
    Destroyed,
    /// The answer to [`GroupQuestion::Alive`].
    Alive {
        /// A random number that the process has drawn when it started.
        process: u128,
        /// Those of the groups that this node does not lead.
        not_led: Vec<u64>,
    },
    /// This node has no replica of the group. The node may ask again.
    NoReplica {
        /// The same, as a text for an operator.
        reason: String,
    },
    /// This node does not know yet whether the group has admitted it. The node may ask again.
    Joining,
    /// The replica that asks was removed from the group.
    NoMember,
    /// The group with this id has ended.
    Ended {
        /// The id of the group.
        group_id: ClusterId,
    },
    /// This node is about to create a group with this number. The node may ask again.
    Creating,
    /// This node has a replica of a group with this number, which could not be started.
    Failed,
    /// The replica that asks is not a member, and the group lacks an entry that the replica knows to be committed. So a
    /// voter was rolled back, and the replica must keep its data.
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

/// Sends [`GroupRequest`]s. A request names its cluster only by name, so the network must see to it that no
/// node of another cluster carries it out or answers it.
#[async_trait]
pub trait GroupNetwork<C: RaftTypeConfig>: Send + Sync + 'static {
    /// Asks the node at the address `node`.
    ///
    /// # Errors
    /// If there was no answer. The request may have been carried out. It is safe to ask again.
    async fn ask_about_group(
        &self,
        node: &C::Node,
        request: GroupRequest<C::NodeId, C::Node>,
    ) -> Result<GroupReply<C::Node>, NetworkError>;

    /// Like [`ask_about_group`](Self::ask_about_group), if the id of the node is known. No other node that
    /// has got this address may answer. The default does not check this.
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
