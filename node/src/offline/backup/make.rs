//! Writes backups without a running cluster: from another system's data, or by transforming an existing backup.
//!
//! A group's backup is always in format 2, because its length is not known in advance. The checksum is written only if the
//! application's callback succeeds, so the output of a failed conversion cannot be restored.

use std::io::{self, BufReader, BufWriter, Read, Write};

use openraft_adapters::{ClientSessions, PlanEdit, PlanTable, UNKNOWN_LENGTH, codec};
use openraft_engine::ClusterVersion;

use super::format::{Head, first_lines, framed, last_line};
use super::missing::Completeness;
use super::origin::BackupOrigin;
use super::{Backup, bundle};
use crate::base::any_types::AnyTypes;
use crate::base::checksum::Checksum;
use crate::base::pipe::CHUNK_BYTES;
use crate::state::disk::error::StateError;

impl Backup {
    /// Writes a backup to `out` from state that comes from another system. [Restore](Self::restore) it to
    /// start a cluster with that data.
    ///
    /// `state` must write what your application's `restore` reads; for tables, use [`import`](Self::import)
    /// instead. The new cluster's terms are higher than `term`, which matters if clients use terms as fencing
    /// tokens. This call blocks.
    ///
    /// # Errors
    /// Returns any error from `state` or `out`. The output is then not a complete backup.
    pub fn write_state(
        out: &mut dyn Write,
        cluster: &str,
        term: u64,
        state: impl FnOnce(&mut dyn Write) -> Result<(), StateError>,
    ) -> Result<(), StateError> {
        Self::write_state_from(&BackupOrigin::elsewhere(cluster, term, 0), out, state)
    }

    /// Like [`write_state`](Self::write_state), but for state that was saved at `origin`. A cluster restored
    /// from this backup replaces the origin's cluster, inherits its versions, and continues with higher
    /// terms.
    ///
    /// # Errors
    /// The same as for [`write_state`](Self::write_state).
    pub fn write_state_from(
        origin: &BackupOrigin,
        out: &mut dyn Write,
        state: impl FnOnce(&mut dyn Write) -> Result<(), StateError>,
    ) -> Result<(), StateError> {
        let head = &origin.0;
        write_backup(out, head, |content| {
            // A snapshot starts with the client sessions, and the application's own data has none.
            let no_sessions = ClientSessions::<AnyTypes>::new().encode(ClusterVersion(head.cluster_version));
            content.write_all(&no_sessions)?;
            state(content)
        })
    }

    /// Writes a copy of this backup to `out`, with a different state. `change` must read the old state to its
    /// end, in your application's snapshot format, and write the new one. This call blocks.
    ///
    /// # Errors
    /// Returns any error from `change` or `out`. Also fails if the backup has groups, or if its file has
    /// changed since it was opened. The output is then not a complete backup.
    pub fn rewrite_state(
        &self,
        out: &mut dyn Write,
        change: impl FnOnce(&mut dyn Read, &mut dyn Write) -> Result<(), StateError>,
    ) -> Result<(), StateError> {
        if !self.groups.is_empty() || !self.missing_groups.is_empty() {
            return Err(StateError::new("cannot rewrite the state of a backup that has groups"));
        }
        let head = &self.heads[0];
        let version = ClusterVersion(head.cluster_version);
        let new_head = Head { bytes: UNKNOWN_LENGTH, ..head.clone() };
        write_backup(out, &new_head, |content| self.write_changed_content(version, content, change))
    }

    /// Streams this backup's snapshot through `change` into `content`, while a second thread reads and verifies the file.
    fn write_changed_content(
        &self,
        version: ClusterVersion,
        content: &mut dyn Write,
        change: impl FnOnce(&mut dyn Read, &mut dyn Write) -> Result<(), StateError>,
    ) -> Result<(), StateError> {
        let (pipe_reader, mut pipe_writer) = io::pipe()?;
        std::thread::scope(|scope| {
            let reading = scope.spawn(move || {
                Self::read(self.file.clone(), Completeness::Required, &mut |_, piece| {
                    pipe_writer.write_all(piece)
                })
            });
            // This closes the pipe even if it fails, so the scope never waits for a thread that is blocked on it.
            change_snapshot(version, BufReader::new(pipe_reader), content, change)?;

            let current = reading.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
            if current != *self {
                return Err(StateError::new("the file was replaced by another backup after it was checked"));
            }
            Ok(())
        })
    }
}

/// Writes a backup of several groups to `out`, in a bundle. Group 0 comes first, and the others follow without gaps.
///
/// `plan_edits` has the edits that create each group's plan table, and `write_state` writes the state of the given group.
pub(crate) fn write_groups(
    out: &mut dyn Write,
    origin: &BackupOrigin,
    plan_edits: &[Vec<PlanEdit>],
    mut write_state: impl FnMut(u64, &mut dyn Write) -> Result<(), StateError>,
) -> Result<(), StateError> {
    let mut bundle = HashingWriter { out, hasher: Checksum::default() };
    bundle.write_all(bundle::first_lines(plan_edits.len(), &[]).as_bytes())?;
    for (group, edits) in (0..).zip(plan_edits) {
        let head = Head { group, ..origin.0.clone() };
        let sessions = sessions_with_plan(edits, head.last_log_id.index)?;
        write_backup(&mut bundle, &head, |content| {
            content.write_all(&sessions.encode(ClusterVersion(head.cluster_version)))?;
            write_state(group, content)
        })?;
    }
    Ok(bundle.finish()?)
}

/// The library's part of a snapshot that has no client sessions, and whose plan table was written by `edits` at `index`.
fn sessions_with_plan(edits: &[PlanEdit], index: u64) -> io::Result<ClientSessions<AnyTypes>> {
    let mut table = PlanTable::default();
    let written = table.apply(index, &PlanEdit::encode(edits));
    assert_eq!(written.len(), edits.len(), "an edit of an empty plan table has failed: {edits:?}");

    let rows: Vec<Vec<u8>> = table.rows().iter().map(codec::encode_value).collect();
    let mut sessions = ClientSessions::new();
    sessions.read_plan_rows(rows.iter().map(Vec::as_slice))?;
    Ok(sessions)
}

/// Copies the client sessions from the `old` snapshot to the `new` one, and has `change` convert all the rest.
fn change_snapshot(
    version: ClusterVersion,
    mut old: impl Read,
    new: &mut dyn Write,
    change: impl FnOnce(&mut dyn Read, &mut dyn Write) -> Result<(), StateError>,
) -> Result<(), StateError> {
    let mut sessions = ClientSessions::<AnyTypes>::new();
    sessions.read(version, &mut old)?;
    new.write_all(&sessions.encode(version))?;

    change(&mut old, new)?;
    let unread_bytes = io::copy(&mut old, &mut io::sink())?;
    if unread_bytes > 0 {
        return Err(StateError::new("part of the old state was not read"));
    }
    Ok(())
}

/// Writes a backup in format 2 to `out`. `write_content` supplies the snapshot.
fn write_backup(
    out: &mut dyn Write,
    head: &Head,
    write_content: impl FnOnce(&mut dyn Write) -> Result<(), StateError>,
) -> Result<(), StateError> {
    let mut file = HashingWriter { out, hasher: Checksum::default() };
    file.write_all(first_lines(head).as_bytes())?;

    let mut frames = FrameWriter(file);
    let mut buffered = BufWriter::with_capacity(CHUNK_BYTES, &mut frames);
    write_content(&mut buffered)?;
    buffered.flush()?;
    drop(buffered);

    frames.finish()?;
    Ok(())
}

/// Passes its input through, and hashes it.
struct HashingWriter<'a> {
    out: &'a mut dyn Write,
    hasher: Checksum,
}

impl HashingWriter<'_> {
    /// Writes the line with the checksum.
    fn finish(self) -> io::Result<()> {
        let hash = self.hasher.finish_blocking();
        self.out.write_all(last_line(hash).as_bytes())?;
        self.out.flush()
    }
}

impl Write for HashingWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.out.write_all(bytes)?;
        self.hasher.add_blocking(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

/// Writes its input as frames of format 2.
struct FrameWriter<'a>(HashingWriter<'a>);

impl FrameWriter<'_> {
    /// Writes the empty frame that ends the content, and the checksum.
    fn finish(mut self) -> io::Result<()> {
        self.0.write_all(&framed(&[]))?;
        self.0.finish()
    }
}

impl Write for FrameWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let piece = &bytes[..bytes.len().min(CHUNK_BYTES)];
        // An empty frame would end the content.
        if !piece.is_empty() {
            self.0.write_all(&framed(piece))?;
        }
        Ok(piece.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}
