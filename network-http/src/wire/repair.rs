//! The wire format of repair requests, with which a node fetches log entries or parts of a snapshot from
//! another node because its own copy is corrupt.
//!
//! They are plain requests on connections of their own, so that neither appends nor heartbeats wait behind
//! the data.

use bytes::Bytes;
use openraft_adapters::{
    EntryBatch, EntryRange, LogPart, RaftTypeConfig, ReadLogRequest, ReadSnapshotRequest, ServerError,
    SnapshotPart, codec,
};
use serde::{Deserialize, Serialize};

use super::{Hello, WireError};

/// The request: who asks, and for what.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RepairRequest<NID> {
    pub(crate) hello: Hello<NID>,
    pub(crate) group: u64,
    pub(crate) wanted: Wanted<NID>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Wanted<NID> {
    Entries(ReadLogRequest<NID>),
    Snapshot(ReadSnapshotRequest<NID>),
}

/// What the core has answered.
pub(crate) enum RepairAnswer<C: RaftTypeConfig> {
    Entries(Result<LogPart<C>, ServerError>),
    Snapshot(Result<Option<SnapshotPart<C>>, ServerError>),
}

/// The first byte of an answer: the number of entries follows, and the entries as they are stored.
const ENTRIES: u8 = 0;
/// The first byte of an answer: an [`EmptyAnswer`] follows.
const NOTHING: u8 = 1;
/// The first byte of an answer: the length-prefixed description of the snapshot follows, and then the content.
const SNAPSHOT: u8 = 2;

/// Why there is nothing in the answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum EmptyAnswer {
    Purged,
    Missing,
    Failed(WireError),
}

/// Encodes an answer.
pub(crate) fn encode_answer<C: RaftTypeConfig>(answer: RepairAnswer<C>) -> Bytes {
    let (first, head, parts) = match answer {
        RepairAnswer::Entries(Ok(LogPart::Entries(entries))) => {
            (ENTRIES, (entries.len() as u32).to_le_bytes().to_vec(), entries.encoded())
        }
        RepairAnswer::Snapshot(Ok(Some(SnapshotPart { meta, length, content }))) => {
            let described = codec::encode_value(&(meta, length, content.len() as u64));
            let head = [&(described.len() as u32).to_le_bytes(), &described[..]].concat();
            (SNAPSHOT, head, vec![content])
        }
        RepairAnswer::Entries(Ok(LogPart::Purged)) => {
            (NOTHING, codec::encode_value(&EmptyAnswer::Purged), Vec::new())
        }
        RepairAnswer::Entries(Ok(LogPart::Missing)) | RepairAnswer::Snapshot(Ok(None)) => {
            (NOTHING, codec::encode_value(&EmptyAnswer::Missing), Vec::new())
        }
        RepairAnswer::Entries(Err(error)) | RepairAnswer::Snapshot(Err(error)) => {
            (NOTHING, codec::encode_value(&EmptyAnswer::Failed(error.into())), Vec::new())
        }
    };
    let mut answer = vec![first];
    answer.extend(head);
    parts.iter().for_each(|part| answer.extend_from_slice(part));
    answer.into()
}

/// A decoded answer.
pub(crate) type Decoded<T> = Result<Result<T, WireError>, String>;

/// Skips the first byte of the answer, and returns the number after it and the remaining bytes.
fn split(answer: &Bytes) -> Result<(u32, Bytes), String> {
    let number = answer.get(1..).and_then(|rest| rest.first_chunk::<4>()).ok_or("it is truncated")?;
    Ok((u32::from_le_bytes(*number), answer.slice(5..)))
}

fn decode_empty(answer: &Bytes) -> Result<EmptyAnswer, String> {
    match answer.split_first() {
        Some((&NOTHING, rest)) => codec::decode_value(rest),
        _ => Err("it starts with an invalid byte".to_owned()),
    }
}

/// Decodes the answer to a request for entries. They are not copied.
pub(crate) fn decode_entries<C: RaftTypeConfig>(answer: &Bytes) -> Decoded<LogPart<C>> {
    if answer.first() != Some(&ENTRIES) {
        return Ok(match decode_empty(answer)? {
            EmptyAnswer::Purged => Ok(LogPart::Purged),
            EmptyAnswer::Missing => Ok(LogPart::Missing),
            EmptyAnswer::Failed(error) => Err(error),
        });
    }
    let (count, entries) = split(answer)?;
    let entries = EntryBatch::decode(entries).map_err(|error| error.to_string())?;
    if entries.entries().len() != count as usize {
        return Err("its entry count does not match its header".to_owned());
    }
    Ok(Ok(LogPart::Entries(EntryRange::from_batch(entries))))
}

/// Decodes the answer to a request for a part of a snapshot. The content is not copied.
pub(crate) fn decode_snapshot<C: RaftTypeConfig>(answer: &Bytes) -> Decoded<Option<SnapshotPart<C>>> {
    if answer.first() != Some(&SNAPSHOT) {
        return Ok(match decode_empty(answer)? {
            EmptyAnswer::Purged | EmptyAnswer::Missing => Ok(None),
            EmptyAnswer::Failed(error) => Err(error),
        });
    }
    let (described, rest) = split(answer)?;
    let described = described as usize;
    let head = rest.get(..described).ok_or("it is truncated")?;
    let (meta, length, bytes): (_, _, u64) = codec::decode_value(head)?;
    let content = rest.slice(described..);
    if content.len() as u64 != bytes {
        return Err("its length does not match its header".to_owned());
    }
    Ok(Ok(Some(SnapshotPart { meta, length, content })))
}
