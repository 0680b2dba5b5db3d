//! A *checkpoint* says that a state on disk is durable up to an entry, and which membership was in force there.
//! The store keeps it like a snapshot, with one line as its content. So the log may be purged for it, and tools
//! find the members without the application.

use bytes::Bytes;
use openraft_adapters::system::data_dir::CHECKPOINT;
use openraft_adapters::{LogIdOf, Snapshot, SnapshotSink, StorageError};

use super::verdict::Kind;
use crate::base::requirements::NodeTypeConfig;

/// Stores a checkpoint through the writer of its snapshot.
pub(crate) async fn write(mut writer: Box<dyn SnapshotSink>) -> Result<(), StorageError> {
    writer.write_at(0, Bytes::from_static(CHECKPOINT)).await?;
    writer.finish().await
}

/// The last entry that a stored snapshot covers, and whether it is a checkpoint.
pub(crate) async fn kind_of<C: NodeTypeConfig>(
    stored: Option<&Snapshot<C>>,
) -> Option<(Option<LogIdOf<C>>, Kind)> {
    let Snapshot { meta, source } = stored?;
    if source.len() != CHECKPOINT.len() as u64 {
        return Some((meta.last_log_id, Kind::Whole));
    }
    let content = source.read_at(0, CHECKPOINT.len()).await;
    let kind =
        content.map_or(
            Kind::Unreadable,
            |content| if content == CHECKPOINT { Kind::Checkpoint } else { Kind::Whole },
        );
    Some((meta.last_log_id, kind))
}
