//! The store of a new cluster's first node, made from a backup.

use std::io;
use std::path::Path;

use bytes::Bytes;
use openraft_adapters::system::fs::{self, Entry};
use openraft_adapters::system::thread::block_on;
use openraft_adapters::{GroupRecord, GroupStage, IdentityStore, SnapshotMetaOf, StorageError, flushed};
use openraft_engine::{BasicNode, ClusterId, ClusterVersion, Membership, StoredMembership};
use openraft_storage_sled::{SledOptions, SledStore};

use super::format::Head;
use super::target::Target;
use super::{Backup, BackupError, on_disk};
use crate::base::any_types::AnyTypes;
use crate::base::check;
use crate::base::requirements::GROUP;

/// How many pieces of the file are read ahead of the store.
const PIECES_AHEAD: usize = 4;
/// How many clusters a caller may name as replaced. A store keeps the last 32, and those of the backup need room too.
const MOST_NAMED: usize = 16;

impl Backup {
    /// The ids of the clusters that a [restore](Self::restore) replaces, oldest first: those that the
    /// backed-up cluster had itself replaced, followed by its own. Empty for a backup from release 0.3.0 or
    /// earlier, and for data from another system.
    pub fn cluster_ids(&self) -> &[ClusterId] {
        &self.heads[0].cluster_ids
    }

    /// Creates the data directory for the only member of a new cluster, with all the groups in the backup.
    /// Start the node on it, and let other nodes [`join`](crate::NodeBuilder::join).
    ///
    /// Restore on one machine only. Each call creates a cluster with its own id, and nodes of different
    /// clusters reject each other.
    ///
    /// `dir` must either not exist, or be a directory in which a node would start empty. `address` is the
    /// `host:port` at which other nodes will reach this one. `name` is the cluster name that the node will
    /// pass to [`name`](crate::NodeBuilder::name), and defaults to the old cluster's name.
    ///
    /// # Errors
    /// Fails if the directory is not empty or cannot be written, or if the file has changed since it was
    /// opened. Anything that the call created is then removed.
    ///
    /// # Cancellation
    /// Cancelling has the same effect as a crash: no node will start on a half-restored directory. Repeat the
    /// call.
    pub async fn restore(
        &self,
        dir: impl AsRef<Path>,
        id: u64,
        address: &str,
        name: Option<&str>,
    ) -> Result<(), BackupError> {
        self.restore_replacing(dir, id, address, name, &[]).await
    }

    /// Like [`restore`](Self::restore), but the new cluster also replaces the clusters in `others` (at most
    /// 16). Their clients switch to the new cluster, and their nodes stop if they find it while they have no
    /// leader. Use this for clusters that the backup [does not know about](Self::cluster_ids), such as an
    /// earlier restore of the same file.
    ///
    /// # Errors
    /// The same as for [`restore`](Self::restore). Also fails if `others` is too long.
    ///
    /// # Cancellation
    /// The same as for [`restore`](Self::restore).
    pub async fn restore_replacing(
        &self,
        dir: impl AsRef<Path>,
        id: u64,
        address: &str,
        name: Option<&str>,
        others: &[ClusterId],
    ) -> Result<(), BackupError> {
        if others.len() > MOST_NAMED {
            return Err(self.refused(&format!("at most {MOST_NAMED} clusters can be named as replaced")));
        }
        let mut replaced = self.cluster_ids().to_vec();
        for other in others {
            replaced.retain(|known| known != other);
            replaced.push(*other);
        }
        check::reachable(&format!("node {id}"), address)
            .map_err(|error| BackupError::Directory { reason: error.into_reason() })?;
        if matches!(fs::entry(&self.file), Ok(Entry::Dir | Entry::Other)) {
            return Err(
                self.refused("it must be a regular file, because it is read twice: save it to a file first")
            );
        }
        let dir = dir.as_ref().to_owned();
        let target = on_disk(move || Target::prepare(&dir)).await?;
        let options = SledOptions::new(id, name.unwrap_or(&self.cluster));
        let built = self.build(&target.unfinished(), options, BasicNode::new(address), replaced).await;
        on_disk(move || {
            let done = built.and_then(|()| target.finish());
            if done.is_err() {
                target.abandon();
            }
            done
        })
        .await
    }

    /// Creates a store in `dir` with the snapshots, and with what makes a cluster of its node. Closes it
    /// again.
    async fn build(
        &self,
        dir: &Path,
        options: SledOptions<u64>,
        node: BasicNode,
        replaced: Vec<ClusterId>,
    ) -> Result<(), BackupError> {
        let dir = dir.to_owned();
        let store = on_disk(move || Ok(SledStore::<AnyTypes>::open(&dir, options)?)).await?;
        self.copy_to(&store, &node).await?;
        store.record_replaced_clusters(replaced).await?;
        store.found_new_cluster(node).await?;
        Ok(())
    }

    /// Writes all groups. The file is checked again on the way: a newer backup may have replaced it since
    /// it was opened.
    async fn copy_to(&self, store: &SledStore<AnyTypes>, node: &BasicNode) -> Result<(), BackupError> {
        let (pieces, mut content) = tokio::sync::mpsc::channel(PIECES_AHEAD);
        let file = self.file.clone();
        let reading = on_disk(move || {
            Self::read(file, &mut |group, piece| {
                block_on(pieces.send((group, Bytes::copy_from_slice(piece)))).map_err(io::Error::other)
            })
        });
        let writing = async move {
            let mut next = content.recv().await;
            for head in &self.heads {
                let mut writer = store.snapshots(head.group).writer(described(head, store, node));
                while let Some((_, piece)) = next.take_if(|(group, _)| *group == head.group) {
                    writer.write(piece).await?;
                    next = content.recv().await;
                }
                writer.finish().await?;
                finish_group(head, store).await?;
            }
            // Only another file has more.
            while content.recv().await.is_some() {}
            Ok::<_, BackupError>(())
        };
        // If writing fails, reading does too, and says less.
        let (written, read) = futures::join!(writing, reading);
        written?;
        if read? != *self {
            return Err(self.refused(
                "the file was replaced by another backup after it was checked: run the restore again",
            ));
        }
        Ok(())
    }

    fn refused(&self, reason: &str) -> BackupError {
        BackupError::Damaged { file: self.file.clone(), reason: reason.to_owned() }
    }
}

/// The description of the snapshot of a group whose only member is the node of `store`.
fn described(head: &Head, store: &SledStore<AnyTypes>, node: &BasicNode) -> SnapshotMetaOf<AnyTypes> {
    let replica = store.identity().replica;
    let membership = Membership::new_initial([(replica.node_id, replica.store_id, node.clone())])
        .with_version(ClusterVersion(head.cluster_version))
        .with_token_required(head.requires_token)
        .with_app_version(head.app_version);
    SnapshotMetaOf::<AnyTypes> {
        last_log_id: Some(head.last_log_id),
        membership: StoredMembership::new(head.last_log_id, membership),
        snapshot_id: head.last_log_id.to_string(),
    }
}

/// Gives a group that has its snapshot a log and a record. The new cluster then gives it its ids.
async fn finish_group(head: &Head, store: &SledStore<AnyTypes>) -> Result<(), StorageError> {
    flushed(|io| store.log(head.group).purge(head.last_log_id, io)).await?;
    if head.group == GROUP {
        return Ok(());
    }
    let record =
        GroupRecord { store_id: store.identity().replica.store_id, group_id: None, stage: GroupStage::Led };
    openraft_adapters::GroupStore::record(store, head.group, Some(record)).await
}
