//! Reads encoded entries of one group from a segment.

use std::ops::Range;

use crate::error::{Damage, ReadFailure};
use crate::extents::{Location, Points, nearest};
use crate::record::{HEAD, Kind};
use crate::segment::Window;

/// How much is read at first. Most reads want a few entries only.
const FIRST_READ: usize = 8 << 10;

/// Appends the encoded entries from `next` on to `out`: to before `end` or the end of `place`, but not many
/// more than `max_bytes`, and only to before a damaged one. Returns the index after the last one. That is at
/// least `next + 1`.
///
/// # Errors
/// [`ReadFailure::Lost`] if the entry `next` is damaged.
pub(crate) fn read(
    group: u64,
    place: &Location,
    mut next: u64,
    end: u64,
    max_bytes: usize,
    out: &mut Vec<u8>,
) -> Result<u64, ReadFailure> {
    let segment = &*place.segment;
    let missing = |at| segment.corruption_at(at, format!("entry {next} of group {group} is missing"));
    let (point, known) = match &place.points {
        Points::Here(points) => (points.first().copied(), place.end),
        Points::Stored(at) => {
            let (head, body) = segment.record(*at)?;
            let points = postcard_points(&body).filter(|_| head.kind == Kind::Index && head.group == group);
            let found = nearest(&points.ok_or_else(|| missing(*at))?, next, place.end);
            found.map_or((None, 0), |(point, end)| (Some(point), end))
        }
    };
    let (mut at, end) = (point.ok_or_else(|| missing(0))?.at, end.min(known));
    let mut window = Window::new(segment, FIRST_READ);
    let start = out.len();
    // The first record that is damaged, if the present one was searched for behind it.
    let mut damage = None;
    while next < end && out.len() - start < max_bytes {
        let Some((head, body)) = window.record(at)? else {
            damage.get_or_insert_with(|| {
                segment.corruption_at(
                    at,
                    format!("a record before entry {next} of group {group} has a bad checksum"),
                )
            });
            let of_group = |head: &[u8; HEAD]| head[24..] == group.to_le_bytes();
            let Some(found) = window.find(at.saturating_add(1), &[Kind::Entries, Kind::Moved], of_group)?
            else {
                break;
            };
            at = found;
            continue;
        };
        let until = head.first.saturating_add(head.count.into());
        let holds_entries = head.group == group && matches!(head.kind, Kind::Entries | Kind::Moved);
        if holds_entries && (head.first..until).contains(&next) {
            let until = until.min(end);
            let wanted = cut(body, next - head.first, until - next);
            out.extend_from_slice(wanted.ok_or_else(|| {
                segment.corruption_at(at, "a record has fewer entries than its header states")
            })?);
            (next, damage) = (until, None);
        } else if holds_entries && damage.is_some() && head.first > next {
            // The entries before this record were in the damaged one.
            return lost(next..head.first.min(end), damage, out.len() > start);
        }
        at += (HEAD + body.len()) as u64;
    }
    if damage.is_some() { lost(next..end, damage, out.len() > start) } else { Ok(next) }
}

/// The result of a read that ends before damaged entries. Those before them are returned first.
fn lost(entries: Range<u64>, damage: Option<Damage>, has_read: bool) -> Result<u64, ReadFailure> {
    match damage {
        Some(damage) if !has_read => Err(ReadFailure::Lost { entries, damage }),
        _ => Ok(entries.start),
    }
}

fn postcard_points(body: &[u8]) -> Option<Vec<crate::extents::Point>> {
    openraft_adapters::codec::decode_value(body).ok()
}

/// `take` encoded entries after the first `skip`. Each begins with its length.
fn cut(body: &[u8], skip: u64, take: u64) -> Option<&[u8]> {
    let after = |from: &'_ [u8], count: u64| -> Option<usize> {
        let mut at = 0;
        for _ in 0..count {
            let len = from.get(at..)?.first_chunk::<4>()?;
            at += 4 + u32::from_le_bytes(*len) as usize;
        }
        Some(at)
    };
    let rest = body.get(after(body, skip)?..)?;
    rest.get(..after(rest, take)?)
}
