//! The methods of `RaftNode` that change the cluster's members, leader and settings.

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
    /// Changes the cluster's membership. Returns the index of the committed entry with the new membership, or
    /// `None` if the node to remove is not a member.
    ///
    /// You can call this on any node. If another change is in progress, this waits for it. The change must be
    /// idempotent, because the node may send it more than once.
    ///
    /// # Errors
    /// The same as for [`write`](Self::write). If the outcome is unknown, you can safely retry. A change is
    /// refused if too few of the current or the new voters are reachable, because the cluster would become
    /// unavailable. It is also refused if it removes a node that a group needs; see
    /// [`remove_member`](Self::remove_member).
    ///
    /// # Cancellation
    /// If the future is dropped, the change may still take effect.
    pub async fn change_members(
        &self,
        change: MembershipChange<u64, BasicNode>,
    ) -> Result<Option<u64>, WriteError> {
        change_unless_needed(&self.replica, change, VoterCheck::Ask).await
    }

    /// Like [`change_members`](Self::change_members), but does not check first that the voters are reachable.
    /// Unless a majority of the new voters is running, **the cluster accepts no writes and no further
    /// changes** until enough of them are started.
    ///
    /// # Errors
    /// The same as for [`change_members`](Self::change_members), except that unreachable voters do not cause
    /// a refusal.
    ///
    /// # Cancellation
    /// If the future is dropped, the change may still take effect.
    pub async fn force_change_members(
        &self,
        change: MembershipChange<u64, BasicNode>,
    ) -> Result<Option<u64>, WriteError> {
        change_unless_needed(&self.replica, change, VoterCheck::Skip).await
    }

    /// Removes node `id` from the cluster. It can be a voter or a learner, including this node or the leader.
    /// Returns `Ok` if it is not a member.
    ///
    /// The removed node is notified ([`RaftMetrics::removed`](openraft_core::RaftMetrics::removed)), and can
    /// then be stopped.
    ///
    /// # Errors
    /// The same as for [`change_members`](Self::change_members). You cannot remove the last voter. You also
    /// cannot remove a node that has the only copy of a group, or that votes in a group whose other voters
    /// are not a majority, counting only reachable members of the cluster. [`remove`](Self::remove) can skip
    /// this check on groups.
    ///
    /// # Cancellation
    /// If the future is dropped, the node may still be removed.
    pub async fn remove_member(&self, id: u64) -> Result<(), WriteError> {
        self.change_members(removal(id)).await.map(|_| ())
    }

    /// Like [`remove_member`](Self::remove_member), but does not check first that the other voters are
    /// reachable. See [`force_change_members`](Self::force_change_members).
    ///
    /// # Errors
    /// The same as for [`force_change_members`](Self::force_change_members).
    ///
    /// # Cancellation
    /// If the future is dropped, the node may still be removed.
    pub async fn force_remove_member(&self, id: u64) -> Result<(), WriteError> {
        self.force_change_members(removal(id)).await.map(|_| ())
    }

    /// Like [`remove_member`](Self::remove_member), but skips the checks that `how` disables. Returns the
    /// index of the committed entry with the new membership, or `None` if the node is not a member.
    ///
    /// # Errors
    /// The same as for [`change_members`](Self::change_members).
    ///
    /// # Cancellation
    /// If the future is dropped, the node may still be removed.
    pub async fn remove(&self, how: Removal) -> Result<Option<u64>, WriteError> {
        removal::remove(&self.replica, how).await
    }

    /// Lets another node rejoin with a new store after its directory was rolled back, corrupted or lost.
    ///
    /// The old store is removed from the cluster and from all groups. If the node is reachable, it confirms
    /// its removal with the leader and rejoins. If it still has the old store, it first stops with
    /// [`Fatal::Replaced`](openraft_core::Fatal::Replaced), and moves the old files aside on its next start.
    ///
    /// A healthy member is left unchanged, so you can safely retry this call. It reports a member as healthy
    /// only when no membership change is in progress.
    ///
    /// `address` tells the cluster where to find a node that is no longer a member. A current member is
    /// contacted at its registered address.
    ///
    /// # Errors
    /// Returns [`WriteError::Refused`] without changing anything if the cluster or a group has no majority
    /// without the node, if the node has the only copy of a group, or if a leader has contradicted its
    /// committed entries. After [`WriteError::OutcomeUnknown`], call this again. That is also the result
    /// while two or more other members are unreachable and the application creates its own groups, because
    /// one of those may still list the old store.
    ///
    /// # Cancellation
    /// If the future is dropped, a removal that has started still takes effect. If the leader had already
    /// confirmed it, the remaining steps also complete. Otherwise, call this again.
    pub async fn replace_member(&self, id: u64, address: Option<&str>) -> Result<Replacement, WriteError> {
        replacement::replace_member(&self.replica, id, address).await
    }

    /// Drops this node's replica of a group, whatever its state and without the group's agreement. Use this
    /// if [`Groups::leave`](crate::Groups::leave) cannot succeed. See
    /// [`MultiRaft::discard`](crate::multi::MultiRaft::discard).
    ///
    /// Returns the subdirectory of the node's directory that now holds the replica's data. You can start a
    /// node with the same id and application on it. That node is the only member of a separate cluster, and
    /// has the replica's state as of its last entry, whether or not that entry was committed.
    ///
    /// # Errors
    /// Returns [`GroupError::Refused`] and keeps the replica if the data cannot be copied or the node uses
    /// custom stores. See [`GroupError`] for other errors.
    ///
    /// # Cancellation
    /// If the future is dropped, the replica is dropped anyway.
    #[cfg(feature = "sled")]
    pub async fn discard(&self, how: Discard) -> Result<PathBuf, GroupError> {
        discard::drop_replica(&self.replica, how).await
    }

    /// Asks the leader to transfer leadership to voter `to`, or with `None` to the reachable voter with the
    /// most complete log. Returns the id of the previous leader. You can call this on any node.
    ///
    /// # Errors
    /// The same as for [`write`](Self::write). If the transfer is refused or fails, the current leader stays
    /// in place.
    ///
    /// # Cancellation
    /// If the future is dropped, the transfer may still take place.
    pub async fn transfer_leader(&self, to: Option<u64>) -> Result<u64, WriteError> {
        submit::request(&self.replica, LeaderRequest::Transfer(to)).await
    }

    /// Raises the cluster version to `to`, or with `None` to the highest version that all members support.
    /// Returns the resulting version. You can call this on any node.
    ///
    /// This is the last step of an upgrade. Afterwards, no node can be downgraded to a release that does not
    /// support the new version.
    ///
    /// # Errors
    /// The same as for [`change_members`](Self::change_members). The request is also refused if a member is
    /// unreachable or does not support the version.
    ///
    /// # Cancellation
    /// If the future is dropped, the version may still be raised.
    pub async fn raise_version(&self, to: Option<ClusterVersion>) -> Result<ClusterVersion, WriteError> {
        submit::request(&self.replica, LeaderRequest::RaiseVersion(to)).await
    }

    /// Sets whether nodes require the [token](crate::NodeBuilder::token) from each other. While they do, a
    /// node without it can neither join nor start as a member.
    ///
    /// You can call this on any node. Each node adopts the setting as soon as it learns that the entry is
    /// committed.
    ///
    /// # Errors
    /// The same as for [`change_members`](Self::change_members). Requiring the token is also refused unless
    /// every member is reachable and sends the same token as the leader, and the cluster has reached
    /// [`ClusterVersion::TOKEN`].
    ///
    /// # Cancellation
    /// If the future is dropped, the setting may still change.
    pub async fn set_token_required(&self, required: bool) -> Result<(), WriteError> {
        token::set_token_required(&self.replica, required).await
    }

    /// Returns whether this node requires the token from other nodes.
    pub fn requires_token(&self) -> bool {
        requirement::requires_token(&self.replica)
    }
}
