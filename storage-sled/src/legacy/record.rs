//! Records: the form in which sled stores entries.
//!
//! A record holds consecutive entries. Its key consists of the group, the first index and part number 0. An
//! entry that is too large for one value gets its own record, split into parts 0, 1, 2 and so on. Each value
//! starts with the number of entries, the number of parts and its own part number, so that a missing part is
//! detected.

use bytes::Bytes;
use litemap::LiteMap;
use openraft_adapters::codec::CodecError;
use openraft_adapters::{EntryBatch, EntryRange, RaftTypeConfig};

use crate::db::format::{self, Corruption};
use crate::db::tree::Tree;

const HEAD_BYTES: usize = 12;

/// Why the entries of a record cannot be read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RecordError {
    #[error("the record starting at entry {first} (part {part}) is corrupt: {corruption}")]
    Corrupt { first: u64, part: u64, corruption: Corruption },
    #[error("the record starting at entry {first} cannot be decoded: {source}")]
    Entries { first: u64, source: CodecError },
    #[error("database error: {0}")]
    Sled(#[from] sled::Error),
}

/// The entries of a record, encoded one after the other.
pub(crate) struct Record {
    pub(crate) first: u64,
    pub(crate) count: u64,
    pub(crate) bytes: Vec<u8>,
}

/// The length of the first encoded entry in `bytes`, including its length field; `None` if the entry is not
/// complete.
pub(crate) fn entry_len(bytes: &[u8]) -> Option<usize> {
    let (head, rest) = bytes.split_first_chunk::<4>()?;
    let len = u32::from_le_bytes(*head) as usize;
    (rest.len() >= len).then_some(4 + len)
}

/// The keys and values of a record of `count` entries, in parts of at most `part_bytes`.
pub(crate) fn encode(
    group: u64,
    first: u64,
    count: u32,
    bytes: &[u8],
    part_bytes: usize,
) -> impl Iterator<Item = (Vec<u8>, Vec<u8>)> {
    let parts = bytes.len().div_ceil(part_bytes);
    bytes.chunks(part_bytes).enumerate().map(move |(part, chunk)| {
        let key = format::record(group, first, part as u64);
        let mut head = [0; HEAD_BYTES];
        head[..4].copy_from_slice(&count.to_le_bytes());
        head[4..8].copy_from_slice(&(parts as u32).to_le_bytes());
        head[8..].copy_from_slice(&(part as u32).to_le_bytes());
        let value = format::seal(&key, &[&head, chunk]);
        (key, value)
    })
}

/// The first index of the record that contains the entry at `index`, or else of the last record before it.
pub(crate) fn locate(db: &Tree, group: u64, index: u64) -> Result<Option<u64>, sled::Error> {
    let keys = format::record_prefix(group)..=format::record(group, index, u64::MAX);
    match db.range(keys).next_back() {
        None => Ok(None),
        Some(found) => Ok(format::number(&found?.0, 1)),
    }
}

/// Finds a group that has records but is not in `groups`.
pub(crate) fn find_unlisted_group<G>(
    db: &Tree,
    groups: &LiteMap<u64, G>,
) -> Result<Option<u64>, sled::Error> {
    let mut from = format::record_prefix(0);
    let end = format::record(u64::MAX, u64::MAX, u64::MAX);
    // Go directly from one group to the next, without reading their records.
    while let Some(found) = db.range(from..=end.clone()).next() {
        let group = format::number(&found?.0, 0).unwrap_or(u64::MAX);
        if !groups.contains_key(&group) {
            return Ok(Some(group));
        }
        let Some(next) = group.checked_add(1) else { break };
        from = format::record_prefix(next);
    }
    Ok(None)
}

/// Reads the record that begins with `first`.
pub(crate) fn load(db: &Tree, group: u64, first: u64) -> Result<Record, RecordError> {
    assemble(group, first, |key| db.get(key))
}

/// Assembles the record that begins with `first` from the values that `get` returns.
pub(crate) fn assemble<V: AsRef<[u8]>>(
    group: u64,
    first: u64,
    mut get: impl FnMut(&[u8]) -> Result<Option<V>, sled::Error>,
) -> Result<Record, RecordError> {
    let mut bytes = Vec::new();
    let mut count = 0;
    let mut parts = 1;
    let mut part = 0;
    while part < parts {
        let corrupt = |corruption| RecordError::Corrupt { first, part, corruption };
        let key = format::record(group, first, part);
        let value = get(&key)?.ok_or_else(|| corrupt(Corruption::Missing))?;
        let body = format::unseal(&key, value.as_ref()).map_err(corrupt)?;
        let head = PartHead::decode(body).ok_or_else(|| corrupt(Corruption::Short))?;
        if head.part != part || head.parts == 0 || (part > 0 && head.parts != parts) {
            return Err(corrupt(Corruption::Decode(format!("it is part {} of {}", head.part, head.parts))));
        }
        count = head.entries;
        parts = head.parts;
        part += 1;
        bytes.extend_from_slice(&body[HEAD_BYTES..]);
    }
    Ok(Record { first, count, bytes })
}

/// The three numbers at the start of each part of a record.
struct PartHead {
    entries: u64,
    parts: u64,
    part: u64,
}

impl PartHead {
    fn decode(body: &[u8]) -> Option<Self> {
        let (entries, rest) = body.split_first_chunk()?;
        let (parts, rest) = rest.split_first_chunk()?;
        let part = rest.first_chunk()?;
        Some(Self {
            entries: u32::from_le_bytes(*entries).into(),
            parts: u32::from_le_bytes(*parts).into(),
            part: u32::from_le_bytes(*part).into(),
        })
    }
}

impl Record {
    /// The index after the last entry.
    pub(crate) fn end(&self) -> u64 {
        self.first + self.count
    }

    /// Decodes the entries.
    pub(crate) fn decode<C: RaftTypeConfig>(self) -> Result<EntryRange<C>, RecordError> {
        let Self { first, count, bytes } = self;
        let batch = EntryBatch::<C>::decode(Bytes::from(bytes))
            .map_err(|source| RecordError::Entries { first, source })?;
        let entries = batch.entries();
        if entries[0].log_id.index != first || entries.len() as u64 != count {
            let corruption = Corruption::Decode(format!(
                "it contains {} entries starting at {}, instead of {count}",
                entries.len(),
                entries[0].log_id.index
            ));
            return Err(RecordError::Corrupt { first, part: 0, corruption });
        }
        Ok(EntryRange::from_batch(batch))
    }
}

#[cfg(test)]
mod tests {
    use openraft_adapters::Opaque;

    use super::*;

    fn entries(lens: &[usize]) -> Vec<u8> {
        let mut out = Vec::new();
        for len in lens {
            out.extend_from_slice(&(*len as u32).to_le_bytes());
            out.resize(out.len() + len, 7);
        }
        out
    }

    fn stored(bytes: &[u8], count: u32, part_bytes: usize) -> (tempfile::TempDir, Tree) {
        let dir = tempfile::tempdir().unwrap();
        let db = Tree::Sled(Opaque::new(sled::open(dir.path()).unwrap()));
        for (key, value) in encode(1, 10, count, bytes, part_bytes) {
            db.insert(key, value).unwrap();
        }
        (dir, db)
    }

    #[test]
    fn a_record_cut_over_parts_is_put_together_again() {
        let bytes = entries(&[1000]);
        let (_dir, db) = stored(&bytes, 1, 64);
        assert_eq!(db.scan_prefix([]).count(), 16);
        assert_eq!(load(&db, 1, 10).unwrap().bytes, bytes);
    }

    #[test]
    fn a_missing_part_is_damage() {
        let (_dir, db) = stored(&entries(&[1000]), 1, 64);
        db.apply_batch(vec![(format::record(1, 10, 3), None)]).unwrap();
        assert!(matches!(
            load(&db, 1, 10),
            Err(RecordError::Corrupt { part: 3, corruption: Corruption::Missing, .. })
        ));
    }

    #[test]
    fn the_record_of_an_index_is_the_one_that_begins_at_or_before_it() {
        let (_dir, db) = stored(&entries(&[1, 1, 1]), 3, 64);
        assert_eq!(locate(&db, 1, 9).unwrap(), None);
        assert_eq!(locate(&db, 1, 12).unwrap(), Some(10));
        assert_eq!(locate(&db, 0, 12).unwrap(), None);
    }
}
