//! A *checkpoint* records that a state on disk is durable up to an entry, and which membership was in force there.
//!
//! The store keeps it as a snapshot whose content is one fixed line. So the log can be purged up to it, and tools
//! can find the members without the application.

use bytes::Bytes;
use openraft_adapters::system::data_dir::CHECKPOINT;
use openraft_adapters::{LogIdOf, Snapshot, SnapshotSink, StorageError};

use super::decision::Kind;
use crate::base::requirements::NodeTypeConfig;

/// Stores a checkpoint. `writer` must have been opened with its metadata.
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
    let kind = match source.read_at(0, CHECKPOINT.len()).await {
        Ok(content) if content == CHECKPOINT => Kind::Checkpoint,
        Ok(_) => Kind::Whole,
        Err(_) => Kind::Unreadable,
    };
    Some((meta.last_log_id, kind))
}
