//! Recovery of a cluster that has permanently lost its majority: a surviving directory becomes a cluster of
//! its own.
//!
//! The marker comes first: it names the new identity, and no node starts on the directory from then on. Then
//! each group gets a membership of this node alone, in a higher term, and the database the new identity; at
//! last the marker is complete again. Each step can be repeated. If a crash comes between, the same call
//! finishes what was begun, with the same identity.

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

    /// Whether [`found_new_cluster`](Self::found_new_cluster) was begun on this directory and not finished.
    pub fn is_recovering(&self) -> bool {
        matches!(self.handle.shared.marker().stage, Stage::Recovering(_))
    }

    /// Makes this node the only member of a new cluster that keeps the log and the snapshots of the old one.
    /// For use when a majority of the old cluster is permanently lost.
    ///
    /// The whole log counts as committed from then on, also entries that the old cluster had not committed.
    /// The directory gets a new store id and a new cluster id, so that the members of the old cluster and
    /// this node refuse each other. They could still serve clients among themselves: stop them permanently
    /// first. The old id is [listed as replaced](IdentityStore::replaced_clusters). `node` is what the others
    /// will know of this node, as its address. Drop the store afterwards and open it again.
    ///
    /// The store may be [set back](Self::is_set_back), have lost votes, or have been contradicted: the new
    /// cluster begins with what is there, and these marks are cleared.
    ///
    /// # Errors
    /// If a group belongs to no cluster yet, or something cannot be read or written. A recovery that was
    /// begun must be finished by the same call before a node can start.
    ///
    /// # Cancellation
    /// As after a crash: repeat the call.
    #[doc(alias("force-new-cluster", "disaster recovery", "quorum loss"))]
    pub async fn found_new_cluster(&self, node: C::Node) -> Result<Identity<C::NodeId>, StorageError> {
        self.found_new_cluster_with(node, false).await
    }

    /// Like [`found_new_cluster`](Self::found_new_cluster). With `requires_token`, the new cluster requires the token
    /// even if the entry that said so was cut off.
    #[doc(hidden)]
    pub async fn found_new_cluster_with(
        &self,
        node: C::Node,
        requires_token: bool,
    ) -> Result<Identity<C::NodeId>, StorageError> {
        let (records, is_rolled_back) = (GroupStore::records(self)?, self.is_set_back());
        let groups = self.groups_to_recover(&records).await?;
        for (group, record) in &records {
            // If the recovery is cut short, a database that is lost does not keep this record.
            if is_rolled_back && record.stage == GroupStage::Removed && !groups.contains(group) {
                GroupStore::clear(self, *group).await?;
            }
        }
        let next = self.begin_recovery().await?;
        let old = self.identity();
        let me = ReplicaOf::<C> { store_id: next.store_id, ..old.replica };
        for group in &groups {
            let (log, snapshot) = (self.log(*group), self.snapshot_of(*group));
            recovery::leave_others(&*log, snapshot, me, node.clone(), requires_token && *group == 0).await?;
            // A store that is set back may have lost the record.
            if records.contains_key(group) || (is_rolled_back && *group != 0) {
                // It is the first member of a group with another id, as of another cluster.
                let group_id = Some(next.cluster_id);
                let record = GroupRecord { store_id: me.store_id, group_id, stage: GroupStage::Led };
                GroupStore::record(self, *group, Some(record)).await?;
            }
        }
        for (group, record) in &records {
            // The group may have been left since, or its log is lost. The new cluster has no such replica.
            if is_rolled_back && record.stage.has_replica() && !groups.contains(group) {
                GroupStore::clear(self, *group).await?;
                GroupStore::record(self, *group, None).await?;
            }
        }
        // Only now, so that a recovery which is cut short still knows that the records may be behind.
        if self.has_lost_votes() {
            self.handle.forget_losses().await?;
        }
        let mut replaced = self.replaced_clusters();
        // A recovery that was cut short may have listed the old id, or have written the new one.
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

    /// The groups of which the store has a membership, and whose replicas have not ended.
    async fn groups_to_recover(
        &self,
        records: &BTreeMap<u64, GroupRecord<C::Node>>,
    ) -> Result<BTreeSet<u64>, StorageError> {
        let (logs, is_rolled_back) = (self.groups()?, self.is_set_back());
        let mut held = BTreeSet::from_iter(logs.iter().copied().chain(self.snapshot_groups()));
        if is_rolled_back {
            // Its loss must not pass for a program that has no group 0.
            held.insert(0);
        }
        let mut groups = BTreeSet::new();
        for group in held {
            let stage = records.get(&group).map(|record| &record.stage);
            let has_ended = match stage {
                Some(GroupStage::Destroyed { .. }) => true,
                // If the record may be an old one, the node may have joined the group again since.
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

    /// Draws the new identity, or finds the one of a recovery that was cut short.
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
