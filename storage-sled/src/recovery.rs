//! Recovery of a cluster that has permanently lost its majority: a surviving directory becomes a cluster of
//! its own.
//!
//! The marker comes first: it names the new identity, and no node starts on the directory from then on. Then
//! each group gets a membership of this node alone, in a higher term, and the database the new identity; at
//! last the marker is complete again. Each step can be repeated. If a crash comes between, the same call
//! finishes what was begun, with the same identity.

use std::collections::{BTreeMap, BTreeSet};

use openraft_adapters::engine::{
    ClusterId, LeaderId, LogId, LogIdOptionExt, LogIds, Member, Membership, StoreId, Vote,
};
use openraft_adapters::{
    Entry, EntryPayload, EntryRange, GroupRecord, GroupStage, GroupStore, Identity, IdentityStore, LogState,
    RaftTypeConfig, ReplicaOf, StorageError, StoredMembershipOf, flushed,
};
use openraft_log_store::system::blocking;

use crate::db::format;
use crate::directory::id::draw_id;
use crate::directory::marker::{NextIdentity, Stage};
use crate::store::SledStore;

/// `covered`, the last entry of the snapshot, if the log does not lead to it. Then a crash came between the
/// installation of the snapshot and the purge that follows it. The terms do not show this: the log may end
/// with entries of a later leader (paper, figure 8).
fn replacing<C: RaftTypeConfig>(
    state: &LogState<C>,
    covered: Option<LogId<C::NodeId>>,
) -> Option<LogId<C::NodeId>> {
    let log = LogIds::new(state.purged, state.leader_starts.clone(), state.last_log_id);
    covered.filter(|covered| covered.index >= state.purged.next_index() && !log.holds(covered))
}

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
        let state = self.log(group).log_state().await?;
        Ok(self.membership_of(group, &state))
    }

    fn membership_of(&self, group: u64, state: &LogState<C>) -> StoredMembershipOf<C> {
        let snapshot = self.snapshots(group).current().map(|snapshot| snapshot.meta);
        let is_replaced = snapshot.as_ref().and_then(|meta| replacing(state, meta.last_log_id)).is_some();
        // A program that keeps its own snapshots has none here, and the log remembers the last membership
        // that it has purged.
        let logged = state
            .memberships
            .last()
            .cloned()
            .or_else(|| self.log(group).last_membership())
            .filter(|_| !is_replaced);
        logged
            .into_iter()
            .chain(snapshot.map(|meta| meta.membership))
            .max_by_key(|stored| stored.log_id)
            .unwrap_or_default()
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
    /// first. `node` is what the others will know of this node, as its address. Drop the store afterwards and
    /// open it again.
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
    pub async fn found_new_cluster(&self, node: C::Node) -> Result<Identity<C::NodeId>, StorageError> {
        let (records, is_set_back) = (GroupStore::records(self)?, self.is_set_back());
        let groups = self.groups_to_recover(&records).await?;
        for (group, record) in &records {
            // If the recovery is cut short, a database that is lost does not keep this record.
            if is_set_back && record.stage == GroupStage::Removed && !groups.contains(group) {
                GroupStore::clear(self, *group).await?;
            }
        }
        let next = self.begin_recovery().await?;
        let old = self.identity();
        let me = ReplicaOf::<C> { store_id: next.store_id, ..old.replica };
        for group in &groups {
            self.leave_others(*group, me, node.clone()).await?;
            // A store that is set back may have lost the record.
            if records.contains_key(group) || (is_set_back && *group != 0) {
                // It is the first member of a group with another id, as of another cluster.
                let group_id = Some(next.cluster_id);
                let record = GroupRecord { store_id: me.store_id, group_id, stage: GroupStage::Led };
                GroupStore::record(self, *group, Some(record)).await?;
            }
        }
        for (group, record) in &records {
            // The group may have been left since, or its log is lost. The new cluster has no such replica.
            if is_set_back && record.stage.has_replica() && !groups.contains(group) {
                GroupStore::clear(self, *group).await?;
                GroupStore::record(self, *group, None).await?;
            }
        }
        // Only now, so that a recovery which is cut short still knows that the records may be behind.
        if self.has_lost_votes() {
            self.handle.forget_losses().await?;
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
        tracing::info!(dir = %self.dir().display(), id = %me.node_id, cluster_id = %next.cluster_id, "a new cluster");
        Ok(identity)
    }

    /// The groups of which the store has a membership, and whose replicas have not ended.
    async fn groups_to_recover(
        &self,
        records: &BTreeMap<u64, GroupRecord<C::Node>>,
    ) -> Result<BTreeSet<u64>, StorageError> {
        let (logs, is_set_back) = (self.groups()?, self.is_set_back());
        let mut held = BTreeSet::from_iter(logs.iter().copied().chain(self.snapshot_groups()));
        if is_set_back {
            // Its loss must not pass for a program that has no group 0.
            held.insert(0);
        }
        let mut groups = BTreeSet::new();
        for group in held {
            let stage = records.get(&group).map(|record| &record.stage);
            let has_ended = match stage {
                Some(GroupStage::Destroyed { .. }) => true,
                // If the record may be an old one, the node may have joined the group again since.
                Some(GroupStage::Removed) => !(is_set_back && logs.contains(&group)),
                _ => false,
            };
            if has_ended {
                continue;
            }
            if !self.membership(group).await?.membership.is_empty() {
                groups.insert(group);
            } else if stage.is_none() && (group == 0 || !is_set_back) {
                let reason =
                    if is_set_back { "has lost its membership" } else { "belongs to no cluster yet" };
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
                draw_id(&shared.dir).map_err(|error| {
                    StorageError::new(format!("recovering {}", shared.dir.display()), &error)
                })
            };
            let next = NextIdentity { store_id: StoreId(draw()?), cluster_id: ClusterId(draw()?) };
            shared.change_marker(|marker| marker.stage = Stage::Recovering(next))?;
            Ok(next)
        })
        .await?
    }

    /// Ends the log of `group` with a membership of `me` alone.
    async fn leave_others(&self, group: u64, me: ReplicaOf<C>, node: C::Node) -> Result<(), StorageError> {
        let log = self.log(group);
        let state = log.log_state().await?;
        let old = self.membership_of(group, &state).membership;
        if old.knows(&me) {
            return Ok(());
        }
        let snapshot = self.snapshots(group).current().and_then(|snapshot| snapshot.meta.last_log_id);
        let replaced = replacing(&state, snapshot);
        let last = replaced.or(state.last_log_id);
        if let Some(covered) = replaced {
            // What the snapshot does not cover of this log was never committed.
            if state.purged.next_index() < state.last_log_id.next_index() {
                flushed(|io| log.truncate(state.purged.next_index(), io)).await?;
            }
            flushed(|io| log.purge(covered, io)).await?;
        }
        let term = state.vote.vote.term.max(last.map_or(0, |last| last.leader_id.term)) + 1;
        let leader_id = LeaderId { term, node_id: me.node_id };
        let log_id = LogId { leader_id, index: last.next_index() };
        let member = Member { store_id: me.store_id, admitted: log_id, node, promote: false };
        let alone = [me.node_id];
        let membership = Membership::try_new(vec![alone.into()], [(me.node_id, member)].into(), alone.into())
            .expect("one node that votes is a membership")
            .with_settings_of(&old);
        let entry = Entry::new(log_id, EntryPayload::Membership(Box::new(membership)));
        // The hint counts only once the log holds its entry, and is durable with it.
        log.save_committed(log_id);
        let voted = flushed(|io| log.save_vote(Vote::new_committed(term, me.node_id).into(), io));
        let appended = flushed(|io| log.append(EntryRange::from_entries(vec![entry]), io));
        voted.await?;
        appended.await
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
