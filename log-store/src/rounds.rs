//! Reads the rounds of a segment during recovery, and determines how they end.
//!
//! A round (group commit) is what was written and synced together. The next one is written only afterwards, so a
//! round proves that all earlier ones in its segment were synced. After the last intact round there is either
//! nothing, a round that a power failure or a kill interrupted (a torn write), or a corrupt one. It counts as
//! corrupt if any of these is true:
//!
//! - The high-water mark is at this round or a later one, so it was synced.
//! - A later round was started, which proves the same.
//! - All its sectors carry its stamp, so the device wrote all of it, and yet its checksums are wrong. An
//!   unreadable sector is assumed to carry the stamp.
//!
//! Otherwise some of its sectors never reached the device. So it was not synced, and never acknowledged.

use openraft_adapters::codec::decode_value;

use crate::error::{Damage, ReadFailure};
use crate::outline::Item;
use crate::record::{CHECKSUM, HEAD, Head, Kind, Seed};
use crate::sectors::{PAYLOAD, Stamp};
use crate::segment::{OUTLINES, Segment, Window};

/// What follows the last intact round.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum End {
    /// Nothing: the segment can be continued.
    Clean,
    /// Parts of a round that was never acknowledged. The segment is not continued, because these could be
    /// mistaken for parts of a later round.
    Torn,
    /// A round that was synced, and has since become corrupt.
    Corrupt(Damage),
}

/// Whether the `remainder` of round `ordinal`, which begins at position `at` after `record_count` intact records, is its
/// corrupt outline.
///
/// The caller skips it, so another record must never pass for one. No single field proves that: a flipped bit can make a
/// record's length reach to the end of the round, or turn its kind into that of an outline.
fn is_outline(seed: Seed, at: u64, remainder: &[u8], ordinal: u32, record_count: usize) -> bool {
    let Some((stored, body)) = remainder.split_first_chunk::<HEAD>() else { return false };
    let reaches_end = Head::stated_len(stored) == body.len();
    let has_other_kind = Head::unchecked(stored).is_some_and(|head| head.kind != Kind::Outline);
    if reaches_end && !has_other_kind {
        // A sector that has gone back to a recycled file's old bytes can look like this too.
        return !ends_with_intact_outline(seed, at, remainder);
    }
    // If this is the outline, its length or kind is corrupt. The checksum then fits the head that it must have had.
    let expected = Head {
        len: body.len() as u32,
        kind: Kind::Outline,
        count: record_count as u32,
        first: ordinal.into(),
        group: 0,
    };
    let restored = expected.seal(seed, at, [body]);
    restored[CHECKSUM] == stored[CHECKSUM]
}

/// Whether a `remainder` that [looks like an outline](is_outline) may be an old one, which a lost sector of a recycled file shows
/// in place of records. It is at position `at`, and the last intact record of round `ordinal` is at `last_intact_at`.
///
/// This suspects as little as possible, because the round is then dropped although its records may all be intact.
fn may_be_old_outline(
    segment: &Segment,
    ordinal: u32,
    last_intact_at: u64,
    at: u64,
    remainder: &[u8],
) -> Result<bool, ReadFailure> {
    let (head, body) = remainder.split_first_chunk::<HEAD>().expect("an outline has a head");
    let is_proved_by_checksum = Head::stated_len(head) != body.len();
    let has_room_for_a_record = body.len() >= HEAD;
    if is_proved_by_checksum || !has_room_for_a_record {
        return Ok(false);
    }
    // Only the length must be current. Its higher bytes are zero for every record that fits.
    let significant_bytes = u64::from(body.len().ilog(256)) + 1;
    let end = at + significant_bytes;
    // A checksum of this round proves that its sector is current, even if the stamp is corrupt.
    let checksum_sector = (last_intact_at + CHECKSUM.start as u64) / PAYLOAD as u64;
    if checksum_sector == (end - 1) / PAYLOAD as u64 {
        return Ok(false);
    }
    Ok(!segment.is_written_since(ordinal, at..end)?)
}

/// Whether the last record in `bytes`, which begin at position `at`, is an intact outline.
fn ends_with_intact_outline(seed: Seed, at: u64, bytes: &[u8]) -> bool {
    (0..bytes.len()).any(|offset| {
        let head = Head::open(seed, at + offset as u64, &bytes[offset..]);
        head.is_some_and(|head| head.kind == Kind::Outline)
    })
}

/// Splits off the first record of `bytes`, which is at position `at`. `None` if it is not intact.
fn split_record(seed: Seed, at: u64, bytes: &[u8]) -> Option<(FoundRecord<'_>, &[u8])> {
    let len = HEAD + Head::stated_len(bytes.first_chunk::<HEAD>()?);
    let (record, remainder) = bytes.split_at_checked(len)?;
    let head = Head::open(seed, at, record)?;
    Some((FoundRecord { at, head, body: &record[HEAD..] }, remainder))
}

/// A record and its position.
pub(crate) struct FoundRecord<'a> {
    pub(crate) at: u64,
    pub(crate) head: Head,
    pub(crate) body: &'a [u8],
}

/// The copy of a record in its round's outline.
pub(crate) struct RepeatedRecord {
    pub(crate) at: u64,
    pub(crate) item: Item,
    /// Whether the record itself is intact.
    pub(crate) is_whole: bool,
}

pub(crate) struct Rounds<'a> {
    window: Window<'a>,
    /// The end of the last intact round, and its ordinal.
    pub(crate) at: u64,
    pub(crate) ordinal: u32,
}

impl<'a> Rounds<'a> {
    pub(crate) fn new(segment: &'a Segment) -> Self {
        Self { window: Window::new(segment, 256 << 10), at: HEAD as u64, ordinal: 0 }
    }

    /// Passes the records of the next round to `each`, if the round is intact. Returns whether it was.
    pub(crate) fn next<E: From<ReadFailure>>(
        &mut self,
        mut each: impl FnMut(FoundRecord<'_>) -> Result<(), E>,
    ) -> Result<bool, E> {
        let Some(len) = self.round_len()? else { return Ok(false) };
        let segment = self.window.segment;
        let seed = segment.seed;
        let has_outlines = segment.format >= OUTLINES;
        let start = self.at + HEAD as u64;
        let ordinal = self.ordinal + 1;
        let Some(mut remainder) = self.window.bytes(start, len)? else { return Ok(false) };
        let mut records = Vec::new();
        while !remainder.is_empty() {
            let at = start + (len - remainder.len()) as u64;
            let Some((record, following)) = split_record(seed, at, remainder) else {
                let last_intact_at = records.last().map_or(self.at, |record: &FoundRecord<'_>| record.at);
                if has_outlines
                    && is_outline(seed, at, remainder, ordinal, records.len())
                    && !may_be_old_outline(segment, ordinal, last_intact_at, at, remainder)?
                {
                    // Only the outline is corrupt, and the records do not need it.
                    break;
                }
                return Ok(false);
            };
            records.push(record);
            remainder = following;
        }
        records.into_iter().try_for_each(&mut each)?;
        self.at = start + len as u64;
        self.ordinal += 1;
        Ok(true)
    }

    /// The length of the next round, according to its first record.
    fn round_len(&mut self) -> Result<Option<usize>, ReadFailure> {
        let next = self.ordinal + 1;
        let found = self.window.record(self.at)?;
        let round = found.filter(|(head, _)| head.kind == Kind::Round && head.count == next);
        Ok(round.and_then(|(head, _)| usize::try_from(head.first).ok()))
    }

    /// Determines what follows the last intact round. Call this after [`next`](Self::next) has returned false.
    /// `is_next_synced` means that the high-water mark is at a later round of this segment.
    ///
    /// # Errors
    /// If the segment cannot be read.
    pub(crate) fn end(&mut self, is_next_synced: bool) -> Result<End, ReadFailure> {
        let segment = self.window.segment;
        let next = self.ordinal + 1;
        if is_next_synced {
            return Ok(End::Corrupt(self.corruption_at("a synced write batch is corrupt or missing")));
        }
        let mut newest = None;
        // How many consecutive sectors the next round has written, or may have.
        let mut written = 0u64;
        let mut gap = false;
        segment.stamps(self.at, |stamp| {
            if let Stamp::Round(ordinal) = stamp {
                newest = newest.max(Some(ordinal));
            }
            gap |= stamp != Stamp::Round(next) && stamp != Stamp::Unknown;
            if !gap {
                written += 1;
            }
        })?;
        if written == 0 && newest.is_none_or(|newest| newest < next) {
            return Ok(End::Clean);
        }
        if newest > Some(next) {
            let what = "a write batch is corrupt, although it was synced before the next one was written";
            return Ok(End::Corrupt(self.corruption_at(what)));
        }
        // If the round's first record is unreadable, its length is unknown. The round then counts as corrupt if
        // at least that record's own sectors were written.
        let end = (self.at + HEAD as u64).saturating_add(self.round_len()?.unwrap_or(0) as u64);
        let sectors = end.div_ceil(PAYLOAD as u64) - self.at / PAYLOAD as u64;
        // Without a gap, the round continues in the part of the file that was truncated.
        if written >= sectors || (!gap && segment.truncation().is_some()) {
            let what = "the newest write batch is corrupt, and there is no sign of an interrupted write";
            return Ok(End::Corrupt(self.corruption_at(what)));
        }
        Ok(End::Torn)
    }

    /// Recovers the records of the next round, which is corrupt, from its outline. After this,
    /// [`next`](Self::next) reads the following round. `None` if the outline is corrupt too, or if the round was
    /// written by a version without outlines.
    pub(crate) fn outline(&mut self) -> Result<Option<Vec<RepeatedRecord>>, ReadFailure> {
        let ordinal = u64::from(self.ordinal + 1).to_le_bytes();
        let found =
            self.window.find(self.at + HEAD as u64, &[Kind::Outline], |head| head[16..24] == ordinal)?;
        let Some(outline_at) = found else { return Ok(None) };
        let Some((_, body)) = self.window.record(outline_at)? else { return Ok(None) };
        let end = outline_at + (HEAD + body.len()) as u64;
        let Ok(items) = decode_value::<Vec<Item>>(body) else { return Ok(None) };
        let mut at = self.at + HEAD as u64;
        let mut records = Vec::with_capacity(items.len());
        for item in items {
            let is_whole = self.window.record(at)?.is_some();
            let len = item.record_len();
            records.push(RepeatedRecord { at, item, is_whole });
            at += len;
        }
        if at != outline_at {
            return Ok(None);
        }
        self.at = end;
        self.ordinal += 1;
        Ok(Some(records))
    }

    fn corruption_at(&self, what: &str) -> Damage {
        self.window.segment.corruption_at(self.at, what)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SEED: Seed = Seed { number: 1, tag: 7 };
    const AT: u64 = 64;
    const ORDINAL: u32 = 2;

    fn record(kind: Kind, at: u64, body: &[u8]) -> Vec<u8> {
        let head = Head { len: body.len() as u32, kind, count: 1, first: ORDINAL.into(), group: 0 };
        [&head.seal(SEED, at, [body]), body].concat()
    }

    /// A record of entries whose other fields equal those of an outline, followed by the real outline, which is corrupt.
    fn record_before_corrupt_outline(outline_bytes: usize) -> Vec<u8> {
        let mut bytes = record(Kind::Entries, AT, &[1; 8]);
        bytes.extend(record(Kind::Outline, AT + bytes.len() as u64, &vec![2; outline_bytes - HEAD]));
        *bytes.last_mut().unwrap() ^= 1;
        bytes
    }

    #[test]
    fn no_change_to_one_byte_of_its_head_makes_another_record_an_outline() {
        for outline_bytes in [50, 64] {
            for byte in 0..HEAD {
                for change in 1..=u8::MAX {
                    let mut bytes = record_before_corrupt_outline(outline_bytes);
                    bytes[byte] ^= change;
                    assert!(!is_outline(SEED, AT, &bytes, ORDINAL, 1), "byte {byte}, changed by {change}");
                }
            }
        }
    }

    #[test]
    fn old_bytes_before_an_intact_outline_are_not_an_outline() {
        let mut bytes = record(Kind::Outline, 0, &[1; 100]);
        let intact = record(Kind::Outline, AT + 80, &[2; 20]);
        bytes[80..].copy_from_slice(&intact);
        assert!(!is_outline(SEED, AT, &bytes, ORDINAL, 1));
    }

    #[test]
    fn an_outline_is_recognized_whichever_bit_has_changed() {
        let outline = record(Kind::Outline, AT, &[2; 32]);
        for bit in 0..8 * outline.len() {
            let mut bytes = outline.clone();
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert!(is_outline(SEED, AT, &bytes, ORDINAL, 1), "bit {bit}");
        }
    }
}
