//! The decoders of this crate as plain functions, for property tests and fuzzing. See
//! `openraft_adapters::fuzzing`.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use openraft_adapters::DefaultIds;
use openraft_adapters::engine::{BasicNode, LogId, Membership, StoreId, Vote};
use openraft_adapters::fuzzing::{Cut, Decoder, SERDE_BASE_BYTES, Types};
use openraft_adapters::{Entry, EntryPayload, EntryRange};
use parking_lot::Mutex;

use crate::disk::{Disk, HIGH_WATER_FILES, SegmentFile};
use crate::group::{Group, Work};
use crate::high_water_mark::RoundId;
use crate::mark::Mark;
use crate::record::{HEAD, Head, Kind, Seed};
use crate::sectors::{self, BLOCK, Buffer};
use crate::writer::Writer;
use crate::{LogOptions, OpenError, store};

/// The decoders of this crate.
pub const DECODERS: &[Decoder] = &[LOG_RECORD, LOG_EVIDENCE, LOG_FILE, LOG_ROUNDS];

/// The segment, and the position in it, of a single record.
const SEED: Seed = Seed { number: 7, tag: 9 };
const AT: u64 = 40;
/// The length of a segment's file.
const FILE_BYTES: u64 = 2 * BLOCK as u64;
/// Where a head has its checksum.
const CHECKSUM: Range<usize> = 4..8;

const LOG_RECORD: Decoder = Decoder {
    // Reads one log record.
    // Limits: CRC-32; the stated length; a known kind.
    name: "log_record",
    decode: |input| Ok(record(Head::open(SEED, AT, input).ok_or("no whole record")?, &input[HEAD..])),
    seeds: || {
        let head = |kind, len| Head { len, kind, count: 2, first: u64::MAX - 3, group: 5 };
        vec![record(head(Kind::Truncate, 0), &[]), record(head(Kind::Entries, 100), &[7; 100])]
    },
    guarded: true,
    cut: Cut::Refused,
    memory_base: 1024,
    memory_per_byte: 2,
};

fn record(head: Head, body: &[u8]) -> Vec<u8> {
    [&head.seal(SEED, AT, [body])[..], body].concat()
}

const LOG_EVIDENCE: Decoder = Decoder {
    // Reads the log's high-water mark.
    // Limits: CRC-32; the stated length; a known kind.
    name: "log_evidence",
    decode: |input| Ok(RoundId::decode(input).ok_or("no evidence")?.encode().to_vec()),
    seeds: || {
        [RoundId::default(), RoundId { segment: 1 << 40, round: 300 }]
            .map(|last_round| last_round.encode().to_vec())
            .to_vec()
    },
    guarded: true,
    cut: Cut::Refused,
    memory_base: 1024,
    memory_per_byte: 0,
};

/// Recovery from one file. It salvages what it can from a corrupt one, so any input may be accepted.
const LOG_FILE: Decoder = Decoder {
    // Reads arbitrary bytes as a segment, and then all its entries.
    // Limits: no read beyond the file; no entry is skipped.
    name: "log_file",
    decode: |input| read_all(Files::with([input.to_vec()])).map(|()| input.to_vec()),
    seeds: written,
    guarded: false,
    cut: Cut::Anything,
    memory_base: SERDE_BASE_BYTES,
    memory_per_byte: 100,
};

/// Recovery from records with correct checksums and stamps, but arbitrary content: headers, rounds, outlines,
/// group states and entry locations.
const LOG_ROUNDS: Decoder = Decoder {
    // Reads a segment with correct checksums, and then all its entries.
    // Limits: entries follow the last one, in the stated number; positions ascend and lie within the log.
    name: "log_rounds",
    decode: |input| read_all(sealed(input)?).map(|()| input.to_vec()),
    seeds: || {
        let segments: Vec<_> = written().iter().map(|file| unsealed(file)).collect();
        let mut seeds = vec![segments[0].clone(), segments.concat()];
        for segment in segments {
            // Corrupt all records of entries, so that their outlines are read.
            let damaged = records(&segment).flat_map(|(mut head, body)| {
                head[CHECKSUM.start] = u8::from(kind(&head) == Some(Kind::Entries));
                [&head[..], body].concat()
            });
            seeds.push(damaged.collect());
        }
        seeds
    },
    guarded: false,
    cut: Cut::Anything,
    memory_base: SERDE_BASE_BYTES,
    memory_per_byte: 100,
};

fn start(files: Arc<Files>) -> Result<Writer<DefaultIds>, OpenError> {
    store::prepare(files, &LogOptions::default(), Box::new(|| Ok(SEED.tag)))
}

/// Opens the log, and reads the state and the entries of every group.
fn read_all(files: Arc<Files>) -> Result<(), String> {
    let writer = start(files).map_err(|error| error.to_string())?;
    for group in writer.shared.groups.lock().values() {
        group.state.lock().to_log_state()?;
        let (first, end) = group.state.lock().bounds();
        let parts: Vec<_> = group.index.lock().extents.iter().map(|part| part.first..part.end).collect();
        for indexes in parts.into_iter().chain(std::iter::once(first..end)) {
            // Corrupt entries make the read fail, but are no reason to reject the log.
            if let Ok(entries) = crate::log::read::<Types>(group, indexes.clone(), u64::MAX, || true) {
                assert!(entries.iter().map(|entry| entry.log_id.index).eq(indexes), "a read skips nothing");
            }
        }
    }
    Ok(())
}

/// The files of two segments with records of all kinds, as the writer makes them.
fn written() -> Vec<Vec<u8>> {
    let entry = |index| {
        let payload = match index {
            0 => EntryPayload::Membership(
                Membership::new_initial([(1, StoreId(5), BasicNode::new("a:1"))]).into(),
            ),
            _ => EntryPayload::Normal(("key".to_owned(), vec![index as u8; 3], None)),
        };
        Entry::<Types>::new(LogId::new(1, 1, index), payload)
    };
    let entries = |indexes: Range<u64>| EntryRange::from_entries(indexes.map(entry).collect());
    // Each truncation adds a point. With three, they are stored at the end of the segment.
    let first = vec![
        Work::Vote(Vote::new(1, 1).into()),
        Work::Append(Box::new(entries(0..3))),
        Work::Truncate(2),
        Work::Append(Box::new(entries(2..5))),
        Work::Truncate(4),
        Work::Append(Box::new(entries(4..6))),
    ];
    let second = vec![
        Work::Committed(LogId::new(1, 1, 4)),
        Work::Purge(LogId::new(1, 1, 0)),
        Work::Repair(Box::new(entries(2..3))),
        Work::Append(Box::new(entries(6..8))),
        Work::Mark(Mark::RolledBack),
    ];
    let files = Files::with([vec![0; FILE_BYTES as usize], vec![0; FILE_BYTES as usize]]);
    let mut writer = start(files.clone()).expect("an empty log opens");
    writer.sizes = FILE_BYTES..=FILE_BYTES;
    let group = Group::new(3);
    writer.shared.groups.lock().insert(group.id, group.clone());
    for works in [first, second] {
        writer.next_segment(0, None).expect("memory does not fail");
        let round: Vec<_> = works.into_iter().map(|work| (group.clone(), work)).collect();
        assert!(writer.round(&round).is_ok_and(|refused| refused.is_empty()));
    }
    let content = |id| files.0.lock()[&id].bytes.lock().clone();
    writer.journal.segments.values().map(|segment| content(segment.file.id())).collect()
}

/// Splits bytes into heads and bodies by the stated lengths. The last body may be shorter.
fn records(mut bytes: &[u8]) -> impl Iterator<Item = ([u8; HEAD], &[u8])> {
    std::iter::from_fn(move || {
        let (head, rest) = bytes.split_first_chunk::<HEAD>()?;
        let body;
        (body, bytes) = rest.split_at(Head::stated_len(head).min(rest.len()));
        Some((*head, body))
    })
}

fn kind(head: &[u8; HEAD]) -> Option<Kind> {
    Head::unchecked(head).map(|head| head.kind)
}

/// The records of a segment's file, with zeros for their checksums.
fn unsealed(file: &[u8]) -> Vec<u8> {
    let payload: Vec<u8> =
        file.chunks(sectors::SECTOR).flat_map(|it| &it[..sectors::PAYLOAD]).copied().collect();
    let records = records(&payload).take_while(|(head, _)| kind(head).is_some());
    let unsealed = records.flat_map(|(mut head, body)| {
        head[CHECKSUM].fill(0);
        [&head[..], body].concat()
    });
    unsealed.collect()
}

/// Files with these records. Each header begins another one. A record gets its checksum if it has zeros in
/// that place.
fn sealed(input: &[u8]) -> Result<Arc<Files>, String> {
    let mut segments: Vec<(Seed, u32, Buffer)> = Vec::new();
    for (mut bytes, body) in records(input) {
        let head = Head::unchecked(&bytes);
        if let Some(header) = head.filter(|head| head.kind == Kind::Segment && segments.len() < 4) {
            let seed = Seed { number: header.group, tag: header.first as u32 };
            segments.push((seed, 0, Buffer::new(seed.tag)));
        }
        let (seed, rounds, buffer) = segments.last_mut().ok_or("no header")?;
        if let Some(head) = head.filter(|_| bytes[CHECKSUM] == [0; 4]) {
            bytes = head.seal(if buffer.at() == 0 { Seed::default() } else { *seed }, buffer.at(), [body]);
            *rounds += u32::from(head.kind == Kind::Round);
        }
        buffer.put(&bytes);
        buffer.put(body);
    }
    let files = Files::with([]);
    for (id, (_, rounds, mut buffer)) in (1..).zip(segments) {
        let file = files.create(id, sectors::file_bytes(buffer.at()).max(FILE_BYTES));
        file.and_then(|file| buffer.write(&*file, rounds)).map_err(|error| error.to_string())?;
    }
    Ok(files)
}

/// A directory in memory.
struct Files(Mutex<BTreeMap<u64, Arc<File>>>);

struct File {
    id: u64,
    bytes: Mutex<Vec<u8>>,
}

impl Files {
    fn with(contents: impl IntoIterator<Item = Vec<u8>>) -> Arc<Self> {
        let files = (1..).zip(contents).map(|(id, bytes)| (id, Arc::new(File { id, bytes: bytes.into() })));
        Arc::new(Self(Mutex::new(files.collect())))
    }
}

impl Disk for Files {
    fn list(&self) -> io::Result<Vec<u64>> {
        Ok(self.0.lock().keys().copied().filter(|id| !HIGH_WATER_FILES.contains(id)).collect())
    }

    fn open(&self, id: u64) -> io::Result<Arc<dyn SegmentFile>> {
        Ok(self.0.lock().get(&id).ok_or(io::ErrorKind::NotFound)?.clone())
    }

    fn create(&self, id: u64, bytes: u64) -> io::Result<Arc<dyn SegmentFile>> {
        self.0.lock().insert(id, Arc::new(File { id, bytes: vec![0; bytes as usize].into() }));
        self.open(id)
    }

    fn remove(&self, id: u64) -> io::Result<()> {
        self.0.lock().remove(&id);
        Ok(())
    }

    fn name(&self, id: u64) -> String {
        format!("file {id}")
    }
}

/// An access beyond the end panics, because the log must never make one.
impl SegmentFile for File {
    fn id(&self) -> u64 {
        self.id
    }

    fn len(&self) -> u64 {
        self.bytes.lock().len() as u64
    }

    fn read(&self, bytes: &mut [u8], at: u64) -> io::Result<()> {
        bytes.copy_from_slice(&self.bytes.lock()[at as usize..][..bytes.len()]);
        Ok(())
    }

    fn write(&self, bytes: &[u8], at: u64) -> io::Result<()> {
        self.bytes.lock()[at as usize..][..bytes.len()].copy_from_slice(bytes);
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_seeds_reach_the_entries_behind_stored_points_and_the_outlines() {
        let seeds = (LOG_ROUNDS.seeds)();
        let group = |seed: &[u8]| start(sealed(seed).unwrap()).unwrap().shared.groups.lock()[&3].clone();
        assert!(records(&seeds[1]).any(|(head, _)| kind(&head) == Some(Kind::Index)));
        assert_eq!(crate::log::read::<Types>(&group(&seeds[1]), 1..8, u64::MAX, || true).unwrap().len(), 7);
        assert_eq!(group(&seeds[2]).index.lock().corrupt.to_vec(), [Range { start: 0, end: 6 }]);
    }
}
