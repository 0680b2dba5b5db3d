//! Reads encoded entries of one group from a segment.

use std::ops::Range;

use openraft_adapters::codec::decode_value;

use crate::error::{Damage, ReadFailure};
use crate::extents::{Location, Point, Points, nearest};
use crate::record::{HEAD, Kind};
use crate::segment::Window;

/// The size of the first read. Most callers only want a few entries.
const FIRST_READ: usize = 8 << 10;

/// Appends the encoded entries from `next` on to `out`. Stops at `end`, at the end of `location`, soon after
/// `max_bytes`, or before a corrupt entry, whichever comes first. Returns the index after the last entry, which
/// is at least `next + 1`.
///
/// # Errors
/// [`ReadFailure::Lost`] if the entry `next` is corrupt.
pub(crate) fn read(
    group: u64,
    location: &Location,
    mut next: u64,
    end: u64,
    max_bytes: usize,
    out: &mut Vec<u8>,
) -> Result<u64, ReadFailure> {
    let segment = &*location.segment;
    let (point, located_end) = starting_point(group, location, next)?;
    let end = end.min(located_end);
    let mut at = point.at;
    let mut window = Window::new(segment, FIRST_READ);
    let start = out.len();
    // The first corrupt record that was skipped since the last entry was read.
    let mut damage = None;
    while next < end && out.len() - start < max_bytes {
        let Some((head, body)) = window.record(at)? else {
            damage.get_or_insert_with(|| {
                segment.corruption_at(
                    at,
                    format!("a record before entry {next} of group {group} has a bad checksum"),
                )
            });
            let kinds = [Kind::Entries, Kind::Moved];
            let Some(found) = window.find(at.saturating_add(1), &kinds, |head| is_of_group(head, group))?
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
            let Some(wanted) = slice_entries(body, next - head.first, until - next) else {
                return Err(segment
                    .corruption_at(at, "a record has fewer entries than its header states")
                    .into());
            };
            out.extend_from_slice(wanted);
            next = until;
            damage = None;
        } else if holds_entries && damage.is_some() && head.first > next {
            // The entries before this record were in the corrupt one.
            return lost(next..head.first.min(end), damage, out.len() > start);
        }
        at += (HEAD + body.len()) as u64;
    }
    if damage.is_some() { lost(next..end, damage, out.len() > start) } else { Ok(next) }
}

/// Whether the encoded record header `head` names `group`. Does not verify the checksum.
fn is_of_group(head: &[u8; HEAD], group: u64) -> bool {
    head[24..] == group.to_le_bytes()
}

/// The point from which to scan for entry `index`, and the end of the entries that the scan can find.
fn starting_point(group: u64, location: &Location, index: u64) -> Result<(Point, u64), ReadFailure> {
    let found = match &location.points {
        Points::Here(points) => points.first().map(|point| (*point, location.end)),
        Points::Stored(at) => {
            let (head, body) = location.segment.record(*at)?;
            match decode_value::<Vec<Point>>(&body) {
                Ok(points) if head.kind == Kind::Index && head.group == group => {
                    nearest(&points, index, location.end)
                }
                _ => return Err(missing_entry(location, *at, group, index)),
            }
        }
    };
    found.ok_or_else(|| missing_entry(location, 0, group, index))
}

fn missing_entry(location: &Location, at: u64, group: u64, index: u64) -> ReadFailure {
    location.segment.corruption_at(at, format!("entry {index} of group {group} is missing")).into()
}

/// The result of a read that has reached corrupt entries. It fails only if it has read nothing before them.
fn lost(entries: Range<u64>, damage: Option<Damage>, has_read: bool) -> Result<u64, ReadFailure> {
    match damage {
        Some(damage) if !has_read => Err(ReadFailure::Lost { entries, damage }),
        _ => Ok(entries.start),
    }
}

/// The `take` encoded entries that follow the first `skip`.
fn slice_entries(body: &[u8], skip: u64, take: u64) -> Option<&[u8]> {
    let remaining = body.get(encoded_len(body, skip)?..)?;
    remaining.get(..encoded_len(remaining, take)?)
}

/// How many bytes the first `count` encoded entries take. Each begins with its length.
fn encoded_len(entries: &[u8], count: u64) -> Option<usize> {
    let mut offset = 0;
    for _ in 0..count {
        let len = entries.get(offset..)?.first_chunk::<4>()?;
        offset += 4 + u32::from_le_bytes(*len) as usize;
    }
    Some(offset)
}
