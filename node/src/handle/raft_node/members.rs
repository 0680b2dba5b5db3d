//! The calls of `RaftNode` that change the members, the leader and the settings of the cluster.

#[cfg(feature = "sled")]
use std::path::PathBuf;

use openraft_client::WriteError;
use openraft_engine::{BasicNode, ClusterVersion, MembershipChange};
#[cfg(feature = "sled")]
use openraft_multi::GroupError;

use super::RaftNode;
use crate::base::message::{LeaderRequest, VoterCheck, removal};
use crate::base::requirements::NodeTypeConfig;
#[cfg(feature = "sled")]
use crate::cluster::discard::{self, Discard};
use crate::cluster::removal::{self, Removal, change_unless_needed};
use crate::cluster::replacement::{self, Replacement};
use crate::cluster::token;
use crate::request::submit;
use crate::safeguards::token::requirement;

impl<C: NodeTypeConfig> RaftNode<C> {
    /// Changes the members of the cluster. Returns the index of the committed entry with the new membership,
    /// or `None` if the node to remove is not a member. Every node accepts changes. If another change is
    /// under way, this waits for it. The change must be one that may be repeated, because the node may send
    /// it more than once.
    ///
    /// # Errors
    /// Like [`write`](Self::write). If the outcome is unknown, it is safe to ask again. A change is refused
    /// if too few of the present voters, or of the new ones, answer, because the cluster would stop. It is
    /// also refused if it removes a node that a group needs; see [`remove_member`](Self::remove_member).
    ///
    /// # Cancellation
    /// If the future is dropped, the change may still take effect.
    pub async fn change_members(
        &self,
        change: MembershipChange<u64, BasicNode>,
    ) -> Result<Option<u64>, WriteError> {
        change_unless_needed(&self.replica, change, VoterCheck::Ask).await
    }

    /// Like [`change_members`](Self::change_members), but the voters are not asked for an answer before the
    /// change begins. If no majority of the new voters runs, **the cluster accepts no writes and no further
    /// changes** until enough of them are started.
    ///
    /// # Errors
    /// Like [`change_members`](Self::change_members), but a change is not refused because voters do not
    /// answer.
    ///
    /// # Cancellation
    /// If the future is dropped, the change may still take effect.
    pub async fn force_change_members(
        &self,
        change: MembershipChange<u64, BasicNode>,
    ) -> Result<Option<u64>, WriteError> {
        change_unless_needed(&self.replica, change, VoterCheck::Skip).await
    }

    /// Removes the node `id` from the cluster, whether it is a voter or not. It may also be this node or the
    /// leader. If it is not a member, this returns `Ok`. The removed node learns of it
    /// ([`RaftMetrics::removed`](openraft_core::RaftMetrics::removed)), and may then be stopped.
    ///
    /// # Errors
    /// Like [`change_members`](Self::change_members). The last voter cannot be removed. Nor can a node that
    /// has the only copy of a group, or votes in one whose other voters are no majority; only voters that
    /// answer and are in the cluster count. [`remove`](Self::remove) can skip that check.
    ///
    /// # Cancellation
    /// If the future is dropped, the node may still be removed.
    pub async fn remove_member(&self, id: u64) -> Result<(), WriteError> {
        self.change_members(removal(id)).await.map(|_| ())
    }

    /// Like [`remove_member`](Self::remove_member), but the other voters are not asked for an answer before
    /// the removal begins; see [`force_change_members`](Self::force_change_members).
    ///
    /// # Errors
    /// Like [`force_change_members`](Self::force_change_members).
    ///
    /// # Cancellation
    /// If the future is dropped, the node may still be removed.
    pub async fn force_remove_member(&self, id: u64) -> Result<(), WriteError> {
        self.force_change_members(removal(id)).await.map(|_| ())
    }

    /// Like [`remove_member`](Self::remove_member), without the checks that `how` skips. Returns the index of
    /// the committed entry with the new membership, or `None` if the node is not a member.
    ///
    /// # Errors
    /// Like [`change_members`](Self::change_members).
    ///
    /// # Cancellation
    /// If the future is dropped, the node may still be removed.
    pub async fn remove(&self, how: Removal) -> Result<Option<u64>, WriteError> {
        removal::remove(&self.replica, how).await
    }

    /// Lets another node come back with a new store, after its directory was rolled back, damaged or lost. The
    /// cluster and all groups remove the old store. If the node answers, it confirms its removal with the
    /// leader and joins again; if it still has the old store, it first stops with
    /// [`Fatal::Replaced`](openraft_core::Fatal::Replaced), and its next start moves the old files aside. A
    /// sound member is left as it is, so this may be repeated. That answer comes only when no change of the
    /// members is under way.
    ///
    /// `address` says where the node is if it is no member any more. A member is asked at the address that
    /// the cluster knows.
    ///
    /// # Errors
    /// [`WriteError::Refused`], and nothing was changed: if the cluster or a group has no majority without
    /// the node, if the node has the only copy of a group, or if a leader has contradicted its committed
    /// entries. After [`WriteError::OutcomeUnknown`], call this again.
    ///
    /// # Cancellation
    /// If the future is dropped, a removal that has begun takes effect. If the leader had confirmed it, the other
    /// steps follow too. Otherwise call this again.
    pub async fn replace_member(&self, id: u64, address: Option<&str>) -> Result<Replacement, WriteError> {
        replacement::replace_member(&self.replica, id, address).await
    }

    /// Drops this node's replica of a group in whatever state it is, without the consent of the group; see
    /// [`MultiRaft::discard`](crate::multi::MultiRaft::discard). Use it if
    /// [`Groups::leave`](crate::Groups::leave) cannot succeed.
    ///
    /// Returns the subdirectory of the node's directory that has the data from then on. A node with this id
    /// and program can be started on it. It is alone in a cluster of its own, and its state is that of the
    /// replica after its last entry, committed or not.
    ///
    /// # Errors
    /// [`GroupError::Refused`] if the data cannot be copied, or the node has stores of its own. Then the
    /// replica stays. For the others, see [`GroupError`].
    ///
    /// # Cancellation
    /// If the future is dropped, the replica is dropped anyway.
    #[cfg(feature = "sled")]
    pub async fn discard(&self, how: Discard) -> Result<PathBuf, GroupError> {
        discard::drop_replica(&self.replica, how).await
    }

    /// Asks the leader to hand its leadership to the voter `to`. With `None`, the target is the reachable
    /// voter that has most of the log. Returns the id of the previous leader. Every node accepts this.
    ///
    /// # Errors
    /// Like [`write`](Self::write). If the transfer was refused or failed, the leader continues to lead.
    ///
    /// # Cancellation
    /// If the future is dropped, the transfer may still take place.
    pub async fn transfer_leader(&self, to: Option<u64>) -> Result<u64, WriteError> {
        submit::request(&self.replica, LeaderRequest::Transfer(to)).await
    }

    /// Raises the version of the cluster, as the last step of an upgrade. With `None`, raises it to the
    /// newest version that all members know. Returns the version that the cluster then has. From then on, no
    /// node can go back to a release that does not know this version. Every node accepts this.
    ///
    /// # Errors
    /// Like [`change_members`](Self::change_members). It is also refused if a member does not answer or does
    /// not know the version.
    ///
    /// # Cancellation
    /// If the future is dropped, the version may still be raised.
    pub async fn raise_version(&self, to: Option<ClusterVersion>) -> Result<ClusterVersion, WriteError> {
        submit::request(&self.replica, LeaderRequest::RaiseVersion(to)).await
    }

    /// Sets whether nodes demand the [token](crate::NodeBuilder::token) from each other. While they do, a
    /// node without it can neither join nor start as a member. Each node follows as soon as it learns that
    /// the entry is committed. Every node accepts this.
    ///
    /// # Errors
    /// Like [`change_members`](Self::change_members). To require the token is also refused unless every
    /// member answers and sends the same token as the leader, and the cluster has [`ClusterVersion::TOKEN`].
    ///
    /// # Cancellation
    /// If the future is dropped, the setting may still change.
    pub async fn set_token_required(&self, required: bool) -> Result<(), WriteError> {
        token::set_token_required(&self.replica, required).await
    }

    /// Whether this node demands the token from other nodes.
    pub fn requires_token(&self) -> bool {
        requirement::requires_token(&self.replica)
    }
}
