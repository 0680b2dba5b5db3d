//! The store of a new cluster's first node, made from a backup.

use std::io;
use std::path::Path;

use bytes::Bytes;
use openraft_adapters::system::fs::{self, Entry};
use openraft_adapters::system::thread::block_on;
use openraft_adapters::{IdentityStore, SnapshotMetaOf, flushed};
use openraft_engine::{BasicNode, Membership, StoredMembership};
use openraft_storage_sled::{SledOptions, SledStore, SnapshotWriter};

use super::target::Target;
use super::{Backup, BackupError, on_disk};
use crate::builder::check;
use crate::offline::any_types::AnyTypes;
use crate::parts::GROUP;

/// How many pieces of the file are read ahead of the store.
const PIECES_AHEAD: usize = 4;

impl Backup {
    /// Makes the directory of a node that is the only member of a new cluster, with the state of the backup.
    /// Start the node on it, and let others [`join`](crate::NodeBuilder::join). Restore on one machine only:
    /// each call makes a cluster with an id of its own, whose nodes and those of any other refuse each other.
    ///
    /// `dir` is any directory in which a node would begin empty, or is not there. `address` is where others
    /// will find the node, `host:port`. `name` is what the node gives to [`name`](crate::NodeBuilder::name);
    /// without one, that of the old cluster.
    ///
    /// # Errors
    /// If the directory holds something or cannot be written, or the file has changed since it was opened.
    /// What the call has made is removed then.
    ///
    /// # Cancellation
    /// As after a crash: no node starts on a directory that is half restored. Repeat the call.
    pub async fn restore(
        &self,
        dir: impl AsRef<Path>,
        id: u64,
        address: &str,
        name: Option<&str>,
    ) -> Result<(), BackupError> {
        check::reachable(&format!("node {id}"), address)
            .map_err(|error| BackupError::Directory { reason: error.into_reason() })?;
        if matches!(fs::entry(&self.file), Ok(Entry::Dir | Entry::Other)) {
            return Err(self.refused("it is read twice, so it must be a file: save it in one first"));
        }
        let dir = dir.as_ref().to_owned();
        let target = on_disk(move || Target::prepare(&dir)).await?;
        let options = SledOptions::new(id, name.unwrap_or(&self.cluster));
        let built = self.build(&target.unfinished(), options, BasicNode::new(address)).await;
        on_disk(move || {
            let done = built.and_then(|()| target.finish());
            if done.is_err() {
                target.abandon();
            }
            done
        })
        .await
    }

    /// Creates a store in `dir` with the snapshot, and with what makes a cluster of its node. Closes it
    /// again.
    async fn build(&self, dir: &Path, options: SledOptions<u64>, node: BasicNode) -> Result<(), BackupError> {
        let dir = dir.to_owned();
        let store = on_disk(move || Ok(SledStore::<AnyTypes>::open(&dir, options)?)).await?;
        let replica = store.identity().replica;
        let member = [(replica.node_id, replica.store_id, node.clone())];
        let membership = Membership::new_initial(member)
            .with_version(self.version)
            .with_token_required(self.requires_token)
            .with_app_version(self.app_version);
        let meta = SnapshotMetaOf::<AnyTypes> {
            last_log_id: Some(self.last_log_id),
            membership: StoredMembership::new(self.last_log_id, membership),
            snapshot_id: self.last_log_id.to_string(),
        };
        self.copy_to(store.snapshots(GROUP).writer(meta)).await?;
        flushed(|io| store.log(GROUP).purge(self.last_log_id, io)).await?;
        store.found_new_cluster(node).await?;
        Ok(())
    }

    /// Writes the snapshot. The file is checked again on the way: a newer backup may have replaced it since
    /// it was opened.
    async fn copy_to(&self, mut writer: SnapshotWriter<AnyTypes>) -> Result<(), BackupError> {
        let (pieces, mut content) = tokio::sync::mpsc::channel(PIECES_AHEAD);
        let file = self.file.clone();
        let reading = on_disk(move || {
            Self::read(file, &mut |piece| {
                block_on(pieces.send(Bytes::copy_from_slice(piece))).map_err(io::Error::other)
            })
        });
        let writing = async move {
            while let Some(piece) = content.recv().await {
                writer.write(piece).await?;
            }
            Ok::<_, BackupError>(writer)
        };
        // If writing fails, reading does too, and says less.
        let (writer, read) = futures::join!(writing, reading);
        let writer = writer?;
        if read? != *self {
            return Err(self.refused("another backup has replaced it since it was checked: restore it again"));
        }
        Ok(writer.finish().await?)
    }

    fn refused(&self, reason: &str) -> BackupError {
        BackupError::Damaged { file: self.file.clone(), reason: reason.to_owned() }
    }
}
