//! A minimal database of an application's own: one file with a checksummed frame for each batch.
//!
//! It differs from tables where the node must take care. It writes within `apply`, syncs only when it is told to, and
//! trusts whatever the page cache shows.

use std::collections::BTreeMap;
use std::io::{Read, Write};

use bytes::Bytes;
use openraft_adapters::codec;
use openraft_adapters::system::fs::{self, File, Open};
use openraft_adapters::system::thread::SlowMutex;
use openraft_client::Protocol;
use serde::{Deserialize, Serialize};

use super::{AppFault, Command, DIGEST, Database, Digests, Rows, next_digest};
use crate::state::disk::app::{DiskApp, Opening};
use crate::state::disk::batch::Batch;
use crate::state::disk::error::StateError;

/// The changes of one batch. An empty row and a record without a value are deletions.
#[derive(Default, Serialize, Deserialize)]
struct Changes {
    rows: BTreeMap<u8, Bytes>,
    records: Vec<(Vec<u8>, Option<Vec<u8>>)>,
}

#[derive(Serialize, Deserialize)]
struct Frame {
    /// It continues the checksum of the previous frame, so a leftover from before a crash cannot follow a new frame.
    checksum: u32,
    changes: Bytes,
}

#[derive(Clone, Default)]
pub(super) struct Content {
    app: Digests,
    rows: BTreeMap<u8, Bytes>,
    records: BTreeMap<Vec<u8>, Vec<u8>>,
    /// The end of the last frame, and its checksum.
    end: u64,
    checksum: u32,
}

impl Content {
    fn next_checksum(&self, changes: &[u8]) -> u32 {
        let mut hasher = crc32fast::Hasher::new_with_initial(self.checksum);
        hasher.update(b"frame");
        hasher.update(changes);
        hasher.finalize()
    }

    fn add(&mut self, frame: &Frame, frame_bytes: usize) {
        let changes: Changes = codec::decode_value(&frame.changes).unwrap();
        self.rows.extend(changes.rows);
        self.rows.retain(|_, value| !value.is_empty());
        for (key, value) in changes.records {
            match value {
                Some(value) => self.records.insert(key, value),
                None => self.records.remove(&key),
            };
        }
        self.end += frame_bytes as u64;
        self.checksum = frame.checksum;
    }
}

pub(super) struct Journal {
    app: Digests,
    file: File,
    content: SlowMutex<Content>,
}

impl Database for Journal {
    const NAME: &str = "a journal";

    fn open(app: Digests, opening: &Opening) -> Result<Self, StateError> {
        let path = opening.directory.join("journal");
        let file = File::private(&path, Open::Any)?;
        let bytes = fs::read(&path)?;
        let mut content = Content { app: app.clone(), ..Content::default() };
        let mut unread = &bytes[..];
        while let Ok((frame, rest)) = postcard::take_from_bytes::<Frame>(unread)
            && frame.checksum == content.next_checksum(&frame.changes)
        {
            content.add(&frame, unread.len() - rest.len());
            unread = rest;
        }
        Ok(Self { app, file, content: SlowMutex::new(content) })
    }
}

impl Journal {
    fn commit(&self, changes: &Changes) -> Result<(), StateError> {
        let mut content = self.content.lock();
        let changes = Bytes::from(codec::encode_value(changes));
        let frame = Frame { checksum: content.next_checksum(&changes), changes };
        let bytes = codec::encode_value(&frame);
        self.file.write_at(&bytes, content.end)?;
        self.app.fail_if_armed(AppFault::NoSpaceAfterCommit)?;
        content.add(&frame, bytes.len());
        Ok(())
    }

    fn execute(
        &self,
        rows: &mut BTreeMap<u8, Bytes>,
        index: u64,
        command: Command,
    ) -> Result<u64, StateError> {
        self.app.fail_if_armed(AppFault::NoSpaceBeforeCommit)?;
        self.app.fail_if_armed(AppFault::OtherError)?;
        let previous = rows.get(&DIGEST).cloned().or_else(|| self.content.lock().rows.get(&DIGEST).cloned());
        let digest = next_digest(previous.as_deref(), index);
        rows.insert(DIGEST, digest.to_le_bytes().to_vec().into());
        rows.insert(command.key, vec![digest as u8; command.length].into());
        Ok(digest)
    }
}

impl Protocol for Journal {
    type Command = (Command, Bytes);
    type Reply = u64;
    type Query = ();
    type Answer = Rows;
}

impl DiskApp for Journal {
    type View = Content;

    const USES_SIMULATED_FILES: bool = true;

    fn apply(&self, batch: Batch<'_, Self>) -> Result<(), StateError> {
        let mut rows = BTreeMap::new();
        let records = batch.run(|log_id, (command, _)| self.execute(&mut rows, log_id.index, *command))?;
        self.commit(&Changes { rows, records })
    }

    fn sync(&self) -> Result<(), StateError> {
        Ok(self.file.sync_all()?)
    }

    fn view(&self) -> Result<Content, StateError> {
        Ok(self.content.lock().clone())
    }

    fn records(view: &Content) -> Result<Vec<(Vec<u8>, Vec<u8>)>, StateError> {
        Ok(view.records.clone().into_iter().collect())
    }

    fn query(view: &Content, (): ()) -> Result<Rows, StateError> {
        Ok(view.rows.iter().map(|(key, value)| (*key, value.to_vec())).collect())
    }

    fn snapshot(view: &Content, out: &mut dyn Write) -> Result<(), StateError> {
        Ok(out.write_all(&codec::encode_value(&view.rows))?)
    }

    fn size(view: &Content) -> Result<Option<u64>, StateError> {
        view.app.fail_if_armed(AppFault::NoSpaceToMeasure)?;
        Ok(Some(view.end))
    }

    fn restore(&self, input: &mut dyn Read) -> Result<(), StateError> {
        let mut bytes = Vec::new();
        input.read_to_end(&mut bytes)?;
        let rows = codec::decode_value(&bytes).map_err(StateError::new)?;
        self.commit(&Changes { rows, ..Changes::default() })
    }
}
