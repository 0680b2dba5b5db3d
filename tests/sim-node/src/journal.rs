//! The [`Ledger`] in a database of its own: a journal on the simulated disk, which loses what was not synced.
//!
//! The journal has a frame for each transaction. An opening takes the frames before the first one that is not whole.
//! So most damage only makes the state older, and the library must notice that.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::{self, Read};
use std::path::Path;
use std::sync::Arc;

use openraft_adapters::codec::{decode_value, encode_value};
use openraft_adapters::system::fs::{self, File, Open};
use openraft_node::{App, Batch, LogId, Opening, StateError};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::database::{Shown, show};
use crate::ledger::{FLAWS, Ledger, Write};
use crate::scene::directory;

pub(crate) const FILE: &str = "journal";
/// Its length, and a checksum that continues that of the frame before it.
const HEAD_BYTES: usize = 8;

#[derive(Serialize, Deserialize)]
enum Frame {
    Batch { writes: Vec<(LogId<u64>, Write)>, records: Vec<(Vec<u8>, Option<Vec<u8>>)> },
    Restored(Ledger),
    Spoilt(Ledger, Vec<(Vec<u8>, Option<Vec<u8>>)>),
}

/// What a view shows.
#[derive(Clone, Default)]
pub struct Content {
    pub(crate) ledger: Arc<Ledger>,
    pub(crate) records: BTreeMap<Vec<u8>, Vec<u8>>,
    end: End,
}

/// The last frame.
#[derive(Clone, Copy, Default)]
struct End {
    begin: u64,
    offset: u64,
    checksum: u32,
    checksum_before: u32,
}

pub(crate) struct Journal {
    file: File,
    content: Mutex<Arc<Content>>,
    shown: Arc<Shown>,
}

/// The index of the last write up to `upto` that the state in the directory `state` has.
pub(crate) fn last_write(state: &Path, upto: u64) -> Option<u64> {
    let bytes = fs::read(&state.join(FILE)).ok()?;
    let (mut end, mut last) = (End::default(), None);
    while let Some((frame, next)) = next_frame(&bytes[end.offset as usize..], end) {
        let indexes = match decode_value(frame).ok()? {
            Frame::Restored(ledger) => vec![ledger.position.index.min(upto)],
            // It repeats the earlier writes, which have frames of their own.
            Frame::Spoilt(ledger, _) => vec![ledger.position.index],
            Frame::Batch { writes, .. } => writes.iter().map(|(log_id, _)| log_id.index).collect(),
        };
        (end, last) = (next, last.max(indexes.into_iter().filter(|index| *index <= upto).max()));
    }
    last
}

/// The frame at the beginning of `bytes`, if it is whole and follows `before`.
fn next_frame(bytes: &[u8], before: End) -> Option<(&[u8], End)> {
    let ([length @ .., a, b, c, d], rest) = bytes.split_first_chunk::<HEAD_BYTES>()?;
    let frame = rest.get(..u32::from_le_bytes(*length) as usize).filter(|frame| !frame.is_empty())?;
    Some((frame, before.after(frame))).filter(|(_, end)| end.checksum == u32::from_le_bytes([*a, *b, *c, *d]))
}

impl End {
    fn after(self, frame: &[u8]) -> Self {
        // Not a CRC-32: records end with their own, so all frames of one length would have the same. Then a frame that an
        // earlier life has left behind the end would count again.
        let mut hasher = DefaultHasher::new();
        (self.checksum, frame).hash(&mut hasher);
        let offset = self.offset + (HEAD_BYTES + frame.len()) as u64;
        Self { begin: self.offset, offset, checksum: hasher.finish() as u32, checksum_before: self.checksum }
    }
}

impl Content {
    pub(crate) fn read(file: &mut File) -> Result<Self, StateError> {
        let (mut bytes, mut content) = (Vec::new(), Self::default());
        file.read_to_end(&mut bytes).map_err(StateError::damaged)?;
        while let Some((frame, end)) = next_frame(&bytes[content.end.offset as usize..], content.end) {
            match decode_value(frame).map_err(StateError::damaged)? {
                Frame::Restored(ledger) => content.ledger = ledger.into(),
                Frame::Spoilt(ledger, records) => {
                    content.ledger = ledger.into();
                    content.store(&records);
                }
                Frame::Batch { writes, records } => {
                    for (log_id, write) in &writes {
                        Arc::make_mut(&mut content.ledger).execute(*log_id, write);
                    }
                    content.store(&records);
                }
            }
            content.end = end;
        }
        Ok(content)
    }

    fn store(&mut self, records: &[(Vec<u8>, Option<Vec<u8>>)]) {
        for (key, value) in records {
            match value {
                Some(value) => self.records.insert(key.clone(), value.clone()),
                None => self.records.remove(key),
            };
        }
    }
}

impl Journal {
    pub(crate) fn open(opening: &Opening) -> Result<Self, StateError> {
        let mut file = File::private(&opening.directory.join(FILE), Open::Any)?;
        let content = Content::read(&mut file)?;
        let shown = Arc::new(Mutex::new(content.ledger.clone()));
        // Not a new one that is still being made, and not a tool's copy.
        if opening.directory.starts_with(directory()) && opening.directory.extension().is_none() {
            show(opening.group, &shown);
        }
        Ok(Self { file, content: Mutex::new(Arc::new(content)), shown })
    }

    /// Reads the last frame back, so that a running node meets damage too.
    pub(crate) fn checked(&self) -> Result<Arc<Content>, StateError> {
        let content = self.content.lock().clone();
        let End { begin, offset, checksum_before, .. } = content.end;
        let mut bytes = vec![0; (offset - begin) as usize];
        self.file.read_at(&mut bytes, begin).map_err(StateError::damaged)?;
        match bytes.is_empty()
            || next_frame(&bytes, End { checksum: checksum_before, ..End::default() }).is_some()
        {
            true => Ok(content),
            false => Err(StateError::damaged("the last frame does not match its checksum")),
        }
    }

    /// Appends `frame`, and shows `content` from then on.
    fn commit(&self, frame: &Frame, mut content: Content) -> io::Result<()> {
        let frame = encode_value(frame);
        content.end = content.end.after(&frame);
        let head = [(frame.len() as u32).to_le_bytes(), content.end.checksum.to_le_bytes()].concat();
        self.file.write_at(&[head, frame].concat(), content.end.begin)?;
        *self.shown.lock() = content.ledger.clone();
        *self.content.lock() = Arc::new(content);
        Ok(())
    }

    pub(crate) fn apply(&self, batch: Batch<'_, Ledger>) -> Result<(), StateError> {
        let (mut content, mut writes) = (Content::clone(&*self.checked()?), Vec::new());
        let flaws = content.ledger.query(FLAWS);
        let records = batch.run(|log_id, write| {
            writes.push((log_id, write.clone()));
            Ok(Arc::make_mut(&mut content.ledger).apply(log_id, write))
        })?;
        content.store(&records);
        if content.ledger.query(FLAWS) != flaws {
            // An opening applies the writes again, and would not spoil them.
            let whole = Frame::Spoilt(Ledger::clone(&content.ledger), records);
            return Ok(self.commit(&whole, content)?);
        }
        Ok(self.commit(&Frame::Batch { writes, records }, content)?)
    }

    pub(crate) fn sync(&self) -> Result<(), StateError> {
        Ok(self.file.sync_data()?)
    }

    pub(crate) fn restore(&self, input: &mut dyn Read) -> Result<(), StateError> {
        let ledger = <Ledger as App>::restore(input)?;
        let content = Content { ledger: ledger.clone().into(), ..Content::default() };
        Ok(self.commit(&Frame::Restored(ledger), content)?)
    }
}
