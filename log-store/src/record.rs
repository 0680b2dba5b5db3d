//! Records: a head of 32 bytes and a body.
//!
//! | bytes | field |
//! |---|---|
//! | 0..4 | length of the body |
//! | 4..8 | CRC-32 of the tag and the number of the segment, the position of the record, the head and the body |
//! | 8..12 | kind |
//! | 12..16 | count |
//! | 16..24 | first index |
//! | 24..32 | group |
//!
//! All numbers are little-endian. The checksum includes the segment and the position. So a record from an
//! earlier use of the file is never mistaken for a new one.

pub(crate) const HEAD: usize = 32;
/// Where a head has its checksum.
pub(crate) const CHECKSUM: std::ops::Range<usize> = 4..8;

/// What a record holds. The numbers are part of the format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u32)]
pub(crate) enum Kind {
    /// The first record of a segment, and its copy at the end of the file: `group` is the segment's number,
    /// `first` its tag and, in the upper half, the number of the file's blocks, `count` the version of the
    /// format.
    Segment = 1,
    /// The first record of a round: `count` is its ordinal, `first` the length of the records that follow.
    Round = 2,
    /// Everything that is known about a group when a segment begins. The first `count` bytes are its state, and
    /// the remainder holds the locations of its entries.
    Group = 3,
    /// `count` encoded entries from the index `first` on.
    Entries = 4,
    /// Entries that were copied from an old segment, or repaired. This changes their location, but not the
    /// contents of the log.
    Moved = 5,
    /// A vote.
    Vote = 6,
    /// The log ends before `first`.
    Truncate = 7,
    /// The log begins after the log id in the body.
    Purge = 8,
    /// A log id that is committed.
    Committed = 9,
    /// The locations of the group's entries in this segment. These records end a full segment.
    Index = 10,
    /// The group's log is removed: it holds nothing, not even a vote.
    Remove = 11,
    /// The last record of a round: a second copy of everything that recovery needs from its other records.
    /// `first` is the round's ordinal.
    Outline = 12,
    /// A [`Mark`](crate::mark::Mark). With a `count` of 1, the store may have lost votes, and if `first` is also
    /// 1, it was rolled back. Each later segment begins with this record, until one with a `count` of 0 clears
    /// the mark.
    Mark = 13,
    /// Round `count` of segment `group` was synced. Occurs only in a high-water mark file, or in a segment's last
    /// block.
    HighWaterMark = 14,
}

impl Kind {
    pub(crate) fn from_number(number: u32) -> Option<Self> {
        use Kind::*;
        [
            Segment,
            Round,
            Group,
            Entries,
            Moved,
            Vote,
            Truncate,
            Purge,
            Committed,
            Index,
            Remove,
            Outline,
            Mark,
            HighWaterMark,
        ]
        .into_iter()
        .find(|kind| *kind as u32 == number)
    }
}

/// The head of a record without its checksum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Head {
    pub(crate) len: u32,
    pub(crate) kind: Kind,
    pub(crate) count: u32,
    pub(crate) first: u64,
    pub(crate) group: u64,
}

/// Identifies a record's segment in its checksum.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Seed {
    pub(crate) number: u64,
    pub(crate) tag: u32,
}

impl Head {
    /// Encodes the head, with the checksum for `body` at the position `at`.
    pub(crate) fn seal<'a>(
        &self,
        seed: Seed,
        at: u64,
        body: impl IntoIterator<Item = &'a [u8]>,
    ) -> [u8; HEAD] {
        let mut bytes = [0; HEAD];
        bytes[..4].copy_from_slice(&self.len.to_le_bytes());
        bytes[8..12].copy_from_slice(&(self.kind as u32).to_le_bytes());
        bytes[12..16].copy_from_slice(&self.count.to_le_bytes());
        bytes[16..24].copy_from_slice(&self.first.to_le_bytes());
        bytes[24..].copy_from_slice(&self.group.to_le_bytes());
        let sum = checksum(seed, at, &bytes, body);
        bytes[CHECKSUM].copy_from_slice(&sum.to_le_bytes());
        bytes
    }

    /// The length of the body according to `head`, without verifying the checksum.
    pub(crate) fn stated_len(head: &[u8; HEAD]) -> usize {
        u32_at(head, 0) as usize
    }

    /// The head of the record at the position `at`, if the record is intact.
    pub(crate) fn open(seed: Seed, at: u64, record: &[u8]) -> Option<Self> {
        let (head, body) = record.split_first_chunk::<HEAD>()?;
        let sum = u32_at(head, 4);
        if Self::stated_len(head) != body.len() || sum != checksum(seed, at, head, [body]) {
            return None;
        }
        Self::unchecked(head)
    }

    /// Decodes a head without verifying the checksum. `None` if this version does not know its kind.
    pub(crate) fn unchecked(head: &[u8; HEAD]) -> Option<Self> {
        Some(Self {
            len: u32_at(head, 0),
            kind: Kind::from_number(u32_at(head, 8))?,
            count: u32_at(head, 12),
            first: u64_at(head, 16),
            group: u64_at(head, 24),
        })
    }
}

fn u32_at(head: &[u8; HEAD], offset: usize) -> u32 {
    u32::from_le_bytes([head[offset], head[offset + 1], head[offset + 2], head[offset + 3]])
}

fn u64_at(head: &[u8; HEAD], offset: usize) -> u64 {
    u64::from(u32_at(head, offset)) | u64::from(u32_at(head, offset + 4)) << 32
}

fn checksum<'a>(seed: Seed, at: u64, head: &[u8; HEAD], body: impl IntoIterator<Item = &'a [u8]>) -> u32 {
    let mut start = [0; 20 + HEAD - 4];
    start[..4].copy_from_slice(&seed.tag.to_le_bytes());
    start[4..12].copy_from_slice(&seed.number.to_le_bytes());
    start[12..20].copy_from_slice(&at.to_le_bytes());
    start[20..24].copy_from_slice(&head[..4]);
    start[24..].copy_from_slice(&head[8..]);
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&start);
    for part in body {
        hasher.update(part);
    }
    hasher.finalize()
}

#[cfg(test)]
mod tests {
    use super::*;

    const SEED: Seed = Seed { number: 7, tag: 9 };

    #[test]
    fn a_record_is_whole_only_at_its_place_in_its_segment() {
        let head = Head { len: 3, kind: Kind::Entries, count: 1, first: u64::MAX - 3, group: 5 };
        let mut record = head.seal(SEED, 40, [&b"a"[..], b"bc"]).to_vec();
        record.extend_from_slice(b"abc");
        assert_eq!(Head::open(SEED, 40, &record), Some(head));
        assert_eq!(Head::open(SEED, 41, &record), None);
        assert_eq!(Head::open(Seed { number: 8, ..SEED }, 40, &record), None);
        assert_eq!(Head::open(Seed { tag: 8, ..SEED }, 40, &record), None);
        for bit in 0..record.len() * 8 {
            let mut changed = record.clone();
            changed[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(Head::open(SEED, 40, &changed), None, "bit {bit}");
        }
    }

    #[test]
    fn zeros_are_no_record() {
        assert_eq!(Head::open(Seed::default(), 0, &[0; HEAD]), None);
    }
}
