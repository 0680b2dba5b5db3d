//! The rounds of a segment, read again by a start, and where they end.
//!
//! A round (group commit) is what was written and synced at once. The next one is written only after this, so a
//! round proves that all earlier ones of its segment were synced. Behind the last whole round there is either
//! nothing, or a round that a power failure or a kill interrupted (a torn write), or a damaged (corrupt) one.
//! Three rules tell the last two apart:
//!
//! - The evidence names this round or a later one. Then it was synced, and is damaged now.
//! - A later round was begun. That shows the same.
//! - All its sectors carry its stamp, and still its checksums are wrong. Then the device had written it
//!   whole. A sector that cannot be read may carry the stamp.
//!
//! Otherwise some of its sectors never reached the device. So it was not synced, and nobody was told that it
//! is durable.

use openraft_adapters::codec::decode_value;

use crate::error::{Damage, ReadFailure};
use crate::outline::Item;
use crate::record::{HEAD, Head, Kind, Seed};
use crate::sectors::{PAYLOAD, Stamp};
use crate::segment::{OUTLINES, Segment, Window};

/// What follows the last whole round.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum End {
    /// Nothing: the segment can be continued.
    Clean,
    /// Parts of a round that was never acknowledged. The segment is not continued, because these parts could
    /// be taken for parts of a later round.
    Torn,
    /// A round that was synced and is damaged now.
    Corrupt(Damage),
}

/// Whether the rest of the round `ordinal`, behind `before` whole records, is its outline, which is damaged.
/// One changed bit changes either its length or the other fields.
fn is_outline(rest: &[u8], ordinal: u32, before: usize) -> bool {
    rest.first_chunk::<HEAD>().is_some_and(|head| {
        let fields =
            Head { len: 0, kind: Kind::Outline, count: before as u32, first: ordinal.into(), group: 0 };
        HEAD + Head::stated_len(head) == rest.len() || fields.seal(Seed::default(), 0, [])[8..] == head[8..]
    })
}

/// A record and its position.
pub(crate) struct FoundRecord<'a> {
    pub(crate) at: u64,
    pub(crate) head: Head,
    pub(crate) body: &'a [u8],
}

/// A record as the outline of its round repeats it.
pub(crate) struct RepeatedRecord {
    pub(crate) at: u64,
    pub(crate) item: Item,
    /// Whether the record itself is whole.
    pub(crate) is_whole: bool,
}

pub(crate) struct Rounds<'a> {
    window: Window<'a>,
    /// The end of the last whole round, and its ordinal.
    pub(crate) at: u64,
    pub(crate) ordinal: u32,
}

impl<'a> Rounds<'a> {
    pub(crate) fn new(segment: &'a Segment) -> Self {
        Self { window: Window::new(segment, 256 << 10), at: HEAD as u64, ordinal: 0 }
    }

    /// Gives the records of the next round to `each`, if the whole round is there. Returns whether it was.
    pub(crate) fn next<E: From<ReadFailure>>(
        &mut self,
        mut each: impl FnMut(FoundRecord<'_>) -> Result<(), E>,
    ) -> Result<bool, E> {
        let Some(len) = self.round_len()? else { return Ok(false) };
        let (seed, start) = (self.window.segment.seed, self.at + HEAD as u64);
        let (has_outlines, ordinal) = (self.window.segment.format >= OUTLINES, self.ordinal + 1);
        let Some(bytes) = self.window.bytes(start, len)? else { return Ok(false) };
        let mut records = Vec::new();
        let mut rest = bytes;
        while !rest.is_empty() {
            let at = start + (len - rest.len()) as u64;
            let stated = rest.first_chunk::<HEAD>().map(|head| HEAD + Head::stated_len(head));
            let record = stated.and_then(|len| rest.split_at_checked(len));
            let whole = record.and_then(|(record, next)| Some((Head::open(seed, at, record)?, record, next)));
            let Some((head, record, next)) = whole else {
                if has_outlines && is_outline(rest, ordinal, records.len()) {
                    // Nothing else of the round is damaged.
                    break;
                }
                return Ok(false);
            };
            records.push(FoundRecord { at, head, body: &record[HEAD..] });
            rest = next;
        }
        records.into_iter().try_for_each(&mut each)?;
        self.at = start + len as u64;
        self.ordinal += 1;
        Ok(true)
    }

    /// The length of the next round, as its first record states it.
    fn round_len(&mut self) -> Result<Option<usize>, ReadFailure> {
        let next = self.ordinal + 1;
        let found = self.window.record(self.at)?;
        let round = found.filter(|(head, _)| head.kind == Kind::Round && head.count == next);
        Ok(round.and_then(|(head, _)| usize::try_from(head.first).ok()))
    }

    /// What follows the last whole round. To be called when [`next`](Self::next) has found no further one.
    /// `is_named` says that the evidence names a later round of this segment.
    ///
    /// # Errors
    /// If the segment cannot be read.
    pub(crate) fn end(&mut self, is_named: bool) -> Result<End, ReadFailure> {
        let segment = self.window.segment;
        let next = self.ordinal + 1;
        if is_named {
            return Ok(End::Corrupt(self.corruption_at("a synced write batch is corrupt or missing")));
        }
        // `written` counts the first sectors that the next round has written, or may have.
        let (mut newest, mut written, mut gap) = (None, 0, false);
        segment.stamps(self.at, |stamp| {
            if let Stamp::Round(ordinal) = stamp {
                newest = newest.max(Some(ordinal));
            }
            gap |= stamp != Stamp::Round(next) && stamp != Stamp::Unknown;
            written += u64::from(!gap);
        })?;
        if written == 0 && newest.is_none_or(|newest| newest < next) {
            return Ok(End::Clean);
        }
        if newest > Some(next) {
            let what = "a write batch is corrupt, although it was synced before the next one was written";
            return Ok(End::Corrupt(self.corruption_at(what)));
        }
        // If the first record is not whole, at least its own sectors must be there for it to count as
        // damaged.
        let end = (self.at + HEAD as u64).saturating_add(self.round_len()?.unwrap_or(0) as u64);
        let sectors = end.div_ceil(PAYLOAD as u64) - self.at / PAYLOAD as u64;
        // Without a gap, the round goes on in the part of the file that was cut off.
        if written >= sectors || (!gap && segment.truncation().is_some()) {
            let what = "the newest write batch is corrupt, and there is no sign of an interrupted write";
            return Ok(End::Corrupt(self.corruption_at(what)));
        }
        Ok(End::Torn)
    }

    /// The records of the next round, which is damaged, as its outline repeats them. After this,
    /// [`next`](Self::next) reads the round behind it. `None` if the outline is damaged too, or if an earlier
    /// version wrote the round.
    pub(crate) fn outline(&mut self) -> Result<Option<Vec<RepeatedRecord>>, ReadFailure> {
        let ordinal = u64::from(self.ordinal + 1).to_le_bytes();
        let is_of_round = |head: &[u8; HEAD]| head[16..24] == ordinal;
        let found = self.window.find(self.at + HEAD as u64, &[Kind::Outline], is_of_round)?;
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
        (self.at, self.ordinal) = (end, self.ordinal + 1);
        Ok(Some(records))
    }

    fn corruption_at(&self, what: &str) -> Damage {
        self.window.segment.corruption_at(self.at, what)
    }
}
