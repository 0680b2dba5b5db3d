//! Writes the store of a restored node, while a blocking thread reads and verifies the source.
//!
//! The source is read only once, so the store is built in two phases:
//!
//! 1. Each group's content is stored as it arrives, before its checksum is known.
//! 2. Once the whole source is verified, the groups get their logs and records, and the store gets a new cluster id.
//!
//! No node can start on the directory before the second phase has finished.

use std::io;
use std::path::Path;

use bytes::Bytes;
use openraft_adapters::system::data_dir::inherit_owner;
use openraft_adapters::system::fs::{self, Entry};
use openraft_adapters::system::thread::block_on;
use openraft_adapters::{GroupRecord, GroupStage, IdentityStore, SnapshotStore, StorageError, flushed};
use openraft_engine::{BasicNode, ClusterVersion, Membership, StoredMembership};
use openraft_storage_sled::{SledOptions, SledStore, StateOwner, StatePlace};
use tokio::sync::mpsc;

use super::format::{GroupContent, Head};
use super::{Backup, BackupError, Restore, run_blocking};
use crate::base::any_types::Store;
use crate::base::pipe::{self, ChunkReader};
use crate::base::requirements::GROUP;
use crate::state::disk::checkpoint;
use crate::state::disk::database::StateOpener;
use crate::state::disk::error::StateError;
use crate::state::disk::records::Meta;

/// How many pieces of the source may be read ahead of the store.
const READ_AHEAD_PIECES: usize = 4;
/// The number of a group's first on-disk state.
const FIRST_STATE_NUMBER: u64 = 1;

/// Passes the content of all groups to a callback, then returns `Ok` if that content was a complete, intact backup.
/// It blocks.
pub(super) type Source = Box<dyn FnOnce(GroupContent<'_>) -> Result<Backup, BackupError> + Send>;

/// A message from the thread that reads the source to the task that writes the store.
enum Piece {
    /// The next group begins.
    Begin(Box<Head>),
    /// The next bytes of the current group's snapshot.
    Content(Bytes),
}

/// Receives the pieces of a source, one group at a time.
struct Incoming<'a> {
    pieces_rx: mpsc::Receiver<Piece>,
    /// The head of the next group, once the current group has ended.
    next_head: Option<Box<Head>>,
    progress: &'a (dyn Fn(usize) + Send + Sync),
    /// Set after a write error that corrupt content cannot have caused.
    has_disk_failed: bool,
}

impl Incoming<'_> {
    /// Skips the rest of the current group, and returns the head of the next. `None` at the end of the source.
    async fn next_group(&mut self) -> Option<Box<Head>> {
        while self.next_content().await.is_some() {}
        self.next_head.take()
    }

    /// Returns the next bytes of the current group, or `None` at its end.
    async fn next_content(&mut self) -> Option<Bytes> {
        if self.next_head.is_some() {
            return None;
        }
        match self.pieces_rx.recv().await? {
            Piece::Begin(head) => {
                self.next_head = Some(head);
                None
            }
            Piece::Content(bytes) => {
                (self.progress)(bytes.len());
                Some(bytes)
            }
        }
    }
}

/// The outcome of the first phase.
enum Written {
    /// Everything that arrived is stored. There is no store if the source failed before its first group.
    All(Option<Store>),
    /// Writing failed, possibly because the source is corrupt. The rest of the source was read to find out.
    Failed(BackupError),
    /// Writing failed through no fault of the source, so the rest of it was not read.
    DiskFailed(BackupError),
}

/// Creates a store in `dir` whose node is the only member of a new cluster, and closes it again.
pub(super) async fn build(restore: &Restore, dir: &Path, source: Source) -> Result<Backup, BackupError> {
    let (pieces_tx, pieces_rx) = mpsc::channel(READ_AHEAD_PIECES);
    let reading = run_blocking(move || read_source(source, pieces_tx));
    let writing = write_content(restore, dir, pieces_rx);
    let (written, verified) = futures::join!(writing, reading);

    match written {
        Written::All(store) => {
            let backup = verified?;
            let store = store.expect("a backup has group 0");
            create_cluster(restore, &store, &backup).await?;
            Ok(backup)
        }
        Written::Failed(error) => {
            // Corrupt content can cause any error. Only the checksum tells the operator what is really wrong.
            verified?;
            Err(error)
        }
        // The source's own error would only say that the restore was cancelled.
        Written::DiskFailed(error) => Err(error),
    }
}

/// Sends the pieces of `source` to `pieces_tx`, and closes the channel. Blocks.
fn read_source(source: Source, pieces_tx: mpsc::Sender<Piece>) -> Result<Backup, BackupError> {
    source(&mut |head, bytes| {
        let piece = match bytes {
            [] => Piece::Begin(Box::new(head.clone())),
            _ => Piece::Content(Bytes::copy_from_slice(bytes)),
        };
        block_on(pieces_tx.send(piece)).map_err(|_| io::Error::other("the restore was cancelled"))
    })
}

/// The first phase. Closes the channel on return, which stops the source if it has not ended yet.
async fn write_content(restore: &Restore, dir: &Path, pieces_rx: mpsc::Receiver<Piece>) -> Written {
    let mut incoming =
        Incoming { pieces_rx, next_head: None, progress: &*restore.progress, has_disk_failed: false };
    let result = write_groups(restore, dir, &mut incoming).await;
    if !incoming.has_disk_failed {
        // Let the source reach its checksum, even if writing has stopped early.
        while incoming.next_group().await.is_some() {}
    }
    match result {
        Ok(store) => {
            debug_assert!(!incoming.has_disk_failed, "a disk failure in {} was ignored", dir.display());
            Written::All(store)
        }
        Err(error) if incoming.has_disk_failed => Written::DiskFailed(error),
        Err(error) => Written::Failed(error),
    }
}

/// Creates the store, and writes each group's content to it. Returns `None` if the source failed before its first group.
async fn write_groups(
    restore: &Restore,
    dir: &Path,
    incoming: &mut Incoming<'_>,
) -> Result<Option<Store>, BackupError> {
    // The store cannot be created earlier, because the first head has the default for the cluster's name.
    let Some(first_head) = incoming.next_group().await else { return Ok(None) };
    let cluster_name = restore.name.as_ref().unwrap_or(&first_head.cluster);
    let options = SledOptions::new(restore.id, cluster_name);
    let dir = dir.to_owned();
    let store: Store = run_blocking(move || Ok(SledStore::open(&dir, options)?)).await?;

    let mut next_head = Some(first_head);
    while let Some(head) = next_head {
        let meta = snapshot_meta(&head, &store, &BasicNode::new(&restore.address));
        match &restore.opener {
            Some(opener) => write_state(&store, opener, head.group, meta, incoming).await?,
            None => write_snapshot(&store, head.group, meta, incoming).await?,
        }
        next_head = incoming.next_group().await;
    }
    Ok(Some(store))
}

/// Stores the current group's content as a snapshot, which the node loads at its first start.
async fn write_snapshot(
    store: &Store,
    group: u64,
    meta: Meta,
    incoming: &mut Incoming<'_>,
) -> Result<(), BackupError> {
    let mut writer = store.snapshots(group).writer(meta);
    while let Some(bytes) = incoming.next_content().await {
        if let Err(error) = writer.write(bytes).await {
            // The writer does not interpret the bytes, so they cannot be the cause.
            incoming.has_disk_failed = true;
            return Err(error.into());
        }
    }
    writer.finish().await?;
    Ok(())
}

/// Has the application load the current group's content into a new on-disk state.
async fn write_state(
    store: &Store,
    opener: &StateOpener,
    group: u64,
    meta: Meta,
    incoming: &mut Incoming<'_>,
) -> Result<(), BackupError> {
    let (chunks_tx, input) = pipe::reader();
    let loader = StateLoader {
        place: StatePlace::new(store.dir(), group),
        opener: opener.clone(),
        owner: StateOwner { group, store_id: store.identity().replica.store_id },
        meta,
        input,
    };
    let loading = run_blocking(move || Ok(loader.load()));
    let feeding = feed_group(incoming, chunks_tx);
    let (loaded, ()) = futures::join!(loading, feeding);

    // The outer error is a panic on the loader's thread.
    if let Err(error) = loaded? {
        incoming.has_disk_failed = error.is_lack_of_room();
        return Err(StorageError::message(format!("restoring the state of group {group}"), error).into());
    }
    Ok(())
}

/// Forwards the current group's content until it ends or the loader stops reading. Dropping `chunks_tx` then signals
/// the end of the input.
async fn feed_group(incoming: &mut Incoming<'_>, chunks_tx: mpsc::Sender<io::Result<Bytes>>) {
    while let Some(bytes) = incoming.next_content().await {
        if chunks_tx.send(Ok(bytes)).await.is_err() {
            break;
        }
    }
}

/// Creates one group's on-disk state from the snapshot in `input`.
struct StateLoader {
    place: StatePlace,
    opener: StateOpener,
    owner: StateOwner,
    meta: Meta,
    input: ChunkReader,
}

impl StateLoader {
    /// Blocks. The state is durable on return.
    fn load(mut self) -> Result<(), StateError> {
        let state_dir = self.place.begin()?;
        self.opener.fill(&state_dir, self.owner, Some((&self.meta, &mut self.input)))?;
        self.place.complete(&state_dir, FIRST_STATE_NUMBER)?;
        // The state names the current store id as its owner, but creating the cluster changes that id.
        self.place.add_former_owner(self.owner)?;
        // The second phase writes the checkpoint, and no node can start before that.
        self.place.note_checkpoint()?;

        // Root may run the restore for a node that runs as the directory's owner.
        let group_dir = self.place.dir();
        if let Some(states_dir) = group_dir.parent() {
            inherit_owner(states_dir);
        }
        inherit_owner_recursively(&group_dir)?;
        Ok(())
    }
}

fn inherit_owner_recursively(path: &Path) -> io::Result<()> {
    inherit_owner(path);
    if let Entry::Dir = fs::own_entry(path)? {
        for child in fs::list(path)? {
            inherit_owner_recursively(&child)?;
        }
    }
    Ok(())
}

/// The second phase. `backup` must be verified, and `store` must have the content of all its groups.
async fn create_cluster(restore: &Restore, store: &Store, backup: &Backup) -> Result<(), BackupError> {
    let node = BasicNode::new(&restore.address);
    for head in &backup.heads {
        // An on-disk state needs a checkpoint in place of the snapshot.
        if restore.opener.is_some() {
            let meta = snapshot_meta(head, store, &node);
            checkpoint::write(SnapshotStore::writer(&store.snapshots(head.group), &meta)).await?;
        }
        create_log_and_record(head, store).await?;
    }
    store.record_replaced_clusters(restore.replaced_clusters(backup)).await?;
    store.found_new_cluster(node).await?;
    Ok(())
}

/// The metadata for a group's snapshot or checkpoint, with the node of `store` as the only member.
fn snapshot_meta(head: &Head, store: &Store, node: &BasicNode) -> Meta {
    let replica = store.identity().replica;
    let membership = Membership::new_initial([(replica.node_id, replica.store_id, node.clone())])
        .with_version(ClusterVersion(head.cluster_version))
        .with_token_required(head.requires_token)
        .with_app_version(head.app_version);
    Meta {
        last_log_id: Some(head.last_log_id),
        membership: StoredMembership::new(head.last_log_id, membership),
        snapshot_id: head.last_log_id.to_string(),
    }
}

/// Gives a group an empty log that starts after its snapshot and, unless it is group 0, a record.
/// [`SledStore::found_new_cluster`] later sets the ids in that record.
async fn create_log_and_record(head: &Head, store: &Store) -> Result<(), StorageError> {
    flushed(|io| store.log(head.group).purge(head.last_log_id, io)).await?;
    if head.group == GROUP {
        return Ok(());
    }
    let record =
        GroupRecord { store_id: store.identity().replica.store_id, group_id: None, stage: GroupStage::Led };
    openraft_adapters::GroupStore::record(&**store, head.group, Some(record)).await
}
