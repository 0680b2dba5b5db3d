//! Recovery of a cluster that has permanently lost its majority: a surviving directory becomes a cluster of
//! its own.
//!
//! The marker is written first. It names the new identity, and from then on no node starts on the directory.
//! Next, each group gets a membership with only this node, in a higher term, and the database gets the new
//! identity. Finally, the marker is set to complete again. Every step is idempotent, so after a crash the
//! same call finishes the recovery with the same identity.

use std::collections::{BTreeMap, BTreeSet};

use openraft_adapters::engine::{ClusterId, StoreId};
use openraft_adapters::{
    GroupRecord, GroupStage, GroupStore, Identity, IdentityStore, RaftTypeConfig, ReplicaOf, SnapshotMetaOf,
    StorageError, StoredMembershipOf, recovery,
};
use openraft_log_store::system::blocking;

use crate::db::format;
use crate::directory::id::generate_id;
use crate::directory::marker::{NextIdentity, Stage};
use crate::store::SledStore;

impl<C: RaftTypeConfig> SledStore<C> {
    /// The groups in this store, in ascending order.
    ///
    /// # Errors
    /// If it cannot be read.
    pub fn groups(&self) -> Result<Vec<u64>, StorageError> {
        match self.handle.logs.failure() {
            Some(failure) => Err(failure),
            None => Ok(self.handle.logs.groups()),
        }
    }

    /// The last membership of `group`, whether it is committed or not. It is in the log, or in the snapshot
    /// if it was purged.
    ///
    /// # Errors
    /// If the log cannot be read.
    pub async fn membership(&self, group: u64) -> Result<StoredMembershipOf<C>, StorageError> {
        let log = self.log(group);
        Ok(recovery::last_membership(&*log, &log.log_state().await?, self.snapshot_of(group)))
    }

    fn snapshot_of(&self, group: u64) -> Option<SnapshotMetaOf<C>> {
        self.snapshots(group).current().map(|snapshot| snapshot.meta)
    }

    /// Whether [`found_new_cluster`](Self::found_new_cluster) was started on this directory and has not
    /// finished.
    pub fn is_recovering(&self) -> bool {
        matches!(self.handle.shared.marker().stage, Stage::Recovering(_))
    }

    /// Makes this node the only member of a new cluster that keeps the log and the snapshots of the old one.
    /// For use when a majority of the old cluster is permanently lost.
    ///
    /// The whole log counts as committed from then on, including entries that the old cluster had not committed.
    /// The directory gets a new store id and a new cluster id, so that this node and the members of the old
    /// cluster refuse each other. Those could still serve clients among themselves, so stop them permanently
    /// first. The old id is [listed as replaced](IdentityStore::replaced_clusters). `node` is what other nodes
    /// will know about this one, such as its address. Afterwards, drop the store and open it again.
    ///
    /// The store may be [rolled back](Self::is_set_back), have lost votes, or have been contradicted. The new
    /// cluster starts with whatever is there, and these flags are cleared.
    ///
    /// # Errors
    /// If a group does not belong to a cluster yet, or a read or write fails. Once a recovery has started, it
    /// must be finished by repeating the call before a node can start.
    ///
    /// # Cancellation
    /// As after a crash: repeat the call.
    #[doc(alias("force-new-cluster", "disaster recovery", "quorum loss"))]
    pub async fn found_new_cluster(&self, node: C::Node) -> Result<Identity<C::NodeId>, StorageError> {
        self.found_new_cluster_with(node, false).await
    }

    /// Like [`found_new_cluster`](Self::found_new_cluster). With `requires_token`, the new cluster requires the
    /// token even if the entry that enabled it was truncated.
    #[doc(hidden)]
    pub async fn found_new_cluster_with(
        &self,
        node: C::Node,
        requires_token: bool,
    ) -> Result<Identity<C::NodeId>, StorageError> {
        let records = GroupStore::records(self)?;
        let is_rolled_back = self.is_set_back();
        let groups = self.groups_to_recover(&records).await?;
        for (group, record) in &records {
            // Finish the removal first: if the recovery is interrupted, a lost database will not keep this
            // record.
            if is_rolled_back && record.stage == GroupStage::Removed && !groups.contains(group) {
                GroupStore::clear(self, *group).await?;
            }
        }
        let next = self.begin_recovery().await?;
        let old = self.identity();
        let me = ReplicaOf::<C> { store_id: next.store_id, ..old.replica };
        for group in &groups {
            let log = self.log(*group);
            let snapshot = self.snapshot_of(*group);
            recovery::leave_others(&*log, snapshot, me, node.clone(), requires_token && *group == 0).await?;
            // A rolled-back store may have lost the record.
            if records.contains_key(group) || (is_rolled_back && *group != 0) {
                // The replica becomes the first member of a group with a new id, as if in another cluster.
                let group_id = Some(next.cluster_id);
                let record = GroupRecord { store_id: me.store_id, group_id, stage: GroupStage::Led };
                GroupStore::record(self, *group, Some(record)).await?;
            }
        }
        for (group, record) in &records {
            // The node may have left the group since, or lost its log. The new cluster has no such replica.
            if is_rolled_back && record.stage.has_replica() && !groups.contains(group) {
                GroupStore::clear(self, *group).await?;
                GroupStore::record(self, *group, None).await?;
            }
        }
        // Clear the flag this late, so that an interrupted recovery still knows that the records may be stale.
        if self.has_lost_votes() {
            self.handle.forget_losses().await?;
        }
        let mut replaced = self.replaced_clusters();
        // An interrupted recovery may already have listed the old id, or written the new one.
        if let Some(id) = old.cluster_id.filter(|id| *id != next.cluster_id && !replaced.contains(id)) {
            replaced.push(id);
            self.record_replaced_clusters(replaced).await?;
        }
        let identity =
            Identity { replica: me, cluster_name: old.cluster_name, cluster_id: Some(next.cluster_id) };
        self.replace_identity(&identity).await?;
        let handle = self.handle.clone();
        blocking(move || {
            let shared = &handle.shared;
            shared.change_marker(|marker| {
                marker.store = me.store_id.to_string();
                marker.stage = Stage::Complete;
            })
        })
        .await??;
        tracing::info!(
            dir = %self.dir().display(),
            id = %me.node_id,
            cluster_id = %next.cluster_id,
            "recovered the store as a new cluster"
        );
        Ok(identity)
    }

    /// The groups for which the store has a membership, and whose replicas were not removed or destroyed.
    async fn groups_to_recover(
        &self,
        records: &BTreeMap<u64, GroupRecord<C::Node>>,
    ) -> Result<BTreeSet<u64>, StorageError> {
        let logs = self.groups()?;
        let is_rolled_back = self.is_set_back();
        let mut held = BTreeSet::from_iter(logs.iter().copied().chain(self.snapshot_groups()));
        if is_rolled_back {
            // A lost group 0 must not be mistaken for an application that has no group 0.
            held.insert(0);
        }
        let mut groups = BTreeSet::new();
        for group in held {
            let stage = records.get(&group).map(|record| &record.stage);
            let has_ended = match stage {
                Some(GroupStage::Destroyed { .. }) => true,
                // If the record may be stale, the node may have rejoined the group since.
                Some(GroupStage::Removed) => !(is_rolled_back && logs.contains(&group)),
                _ => false,
            };
            if has_ended {
                continue;
            }
            if !self.membership(group).await?.membership.is_empty() {
                groups.insert(group);
            } else if stage.is_none() && (group == 0 || !is_rolled_back) {
                let reason = if is_rolled_back {
                    "has lost its membership"
                } else {
                    "does not belong to a cluster yet"
                };
                return Err(StorageError::message(
                    format!("recovering {}", self.dir().display()),
                    format!("group {group} {reason}, so there is nothing to recover"),
                ));
            }
        }
        Ok(groups)
    }

    /// Generates the new identity, or returns the one that an interrupted recovery has chosen.
    async fn begin_recovery(&self) -> Result<NextIdentity, StorageError> {
        let handle = self.handle.clone();
        blocking(move || {
            let shared = &handle.shared;
            if let Stage::Recovering(next) = shared.marker().stage {
                return Ok(next);
            }
            let draw = || {
                generate_id(&shared.dir).map_err(|error| {
                    StorageError::new(format!("recovering {}", shared.dir.display()), &error)
                })
            };
            let next = NextIdentity { store_id: StoreId(draw()?), cluster_id: ClusterId(draw()?) };
            shared.change_marker(|marker| marker.stage = Stage::Recovering(next))?;
            Ok(next)
        })
        .await?
    }

    async fn replace_identity(&self, identity: &Identity<C::NodeId>) -> Result<(), StorageError> {
        let shared = &self.handle.shared;
        let peers = shared.db().scan_prefix(format::peer_prefix());
        let peers =
            peers.collect::<Result<Vec<_>, _>>().map_err(|e| shared.read_failed("the recorded peers", e))?;
        // Remove the recorded stores of the old cluster's nodes.
        let mut writes: Vec<_> = peers.into_iter().map(|(key, _)| (key.to_vec(), None)).collect();
        writes.push((format::IDENTITY.to_vec(), Some(format::seal_value(format::IDENTITY, identity))));
        shared.queue.write(writes).await
    }
}
