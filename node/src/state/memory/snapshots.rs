//! Streams a snapshot between a store and the application's blocking code.

use std::io::{self, Read, Write};

use bytes::Bytes;
use futures::future::BoxFuture;
use openraft_adapters::system::thread::spawn_blocking;
use openraft_adapters::{SnapshotSink, SnapshotSource, StorageError};
use tokio::sync::mpsc;

use crate::base::pipe;

/// Writes the content of a snapshot.
pub(super) type WriteContent = Box<dyn FnOnce(&mut dyn Write) -> io::Result<()> + Send>;
/// Checks that the content of a snapshot can be restored.
pub(super) type CheckContent = Box<dyn FnOnce(&mut dyn Read) -> io::Result<()> + Send>;

/// Puts the snapshot `id` into `sink`. It becomes the current one only if `check` accepts it.
pub(super) fn store(
    id: &str,
    write: WriteContent,
    check: Option<CheckContent>,
    mut sink: Box<dyn SnapshotSink>,
) -> BoxFuture<'_, Result<(), StorageError>> {
    Box::pin(async move {
        let (mut out, mut chunks) = pipe::writer();
        let writing = spawn_blocking(move || write(&mut out).and_then(|()| out.flush()));
        let reading = check.map(|check| {
            let (chunks, mut reader) = pipe::reader();
            (chunks, spawn_blocking(move || check(&mut reader)))
        });
        let mut offset = 0;
        while let Some(chunk) = chunks.recv().await {
            if let Some((chunks, _)) = &reading {
                // Sending fails if `restore` has already returned. Its result is read below.
                let _ = chunks.send(Ok(chunk.clone())).await;
            }
            let length = chunk.len() as u64;
            sink.write_at(offset, chunk).await?;
            offset += length;
        }
        let written = writing.await.map_err(|panic| StorageError::new(writing_action(id), &panic))?;
        written.map_err(|error| StorageError::new(writing_action(id), &error))?;
        if let Some((chunks, reading)) = reading {
            drop(chunks);
            let restored = reading.await.map_err(|panic| StorageError::new(unrestorable(), &panic))?;
            restored.map_err(|error| StorageError::new(unrestorable(), &error))?;
        }
        sink.finish().await
    })
}

/// Calls `restore` with the content of the snapshot `id`.
pub(crate) async fn load<T: Send + 'static>(
    id: &str,
    source: &dyn SnapshotSource,
    restore: impl FnOnce(&mut dyn Read) -> io::Result<T> + Send + 'static,
) -> Result<T, StorageError> {
    let (chunks, mut reader) = pipe::reader();
    let restoring = spawn_blocking(move || restore(&mut reader));
    let fed = feed(id, source, chunks).await;
    let restored = restoring.await;
    fed?;
    let restored = restored.map_err(|panic| StorageError::new(remedy(id), &panic))?;
    restored.map_err(|error| StorageError::new(remedy(id), &error))
}

/// Sends the content of `source` to a reader, until it ends or the reader stops.
fn feed<'a>(
    id: &'a str,
    source: &'a dyn SnapshotSource,
    chunks: mpsc::Sender<io::Result<Bytes>>,
) -> BoxFuture<'a, Result<(), StorageError>> {
    Box::pin(async move {
        let mut offset = 0;
        let error = loop {
            if offset >= source.len() {
                return Ok(());
            }
            let piece = match source.read_at(offset, pipe::CHUNK_BYTES).await {
                Ok(piece) if !piece.is_empty() => piece,
                Ok(_) => {
                    let ends = format!("its content ends at byte {offset} of {}", source.len());
                    break StorageError::message(remedy(id), ends);
                }
                Err(error) => break error,
            };
            offset += piece.len() as u64;
            if chunks.send(Ok(piece)).await.is_err() {
                // `restore` has returned before the end of the content.
                return Ok(());
            }
        };
        // Make `restore` fail too, so that it does not mistake the partial content for the whole.
        // Sending fails if it has already returned.
        let _ = chunks.send(Err(io::Error::other("the snapshot cannot be read to its end"))).await;
        Err(error)
    })
}

fn writing_action(id: &str) -> String {
    format!("writing snapshot {id:?}")
}

fn remedy(id: &str) -> String {
    format!(
        "restoring snapshot {id:?} (App::restore must read what App::snapshot wrote, even in an earlier \
         version of the application; run that version, or fix restore)"
    )
}

fn unrestorable() -> &'static str {
    "reading back the new snapshot (App::restore must be able to read it before the log can be purged)"
}
