//! Log rotation: the switch from a full segment to the next one.
//!
//! The full segment ends with the points of its entries, and the next one begins with everything that recovery
//! needs to know about every group. So recovery reads only the newest segment, and older ones are needed only
//! for their live entries.
//!
//! A group that rarely writes could pin an old segment with a few entries. So those are copied to the new segment
//! if they take less than a [`SPARSE`]th of the old one, and the log takes much more space than its live entries.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use openraft_adapters::RaftTypeConfig;
use openraft_adapters::codec::encode_value;

use crate::disk::SegmentFile;
use crate::draft::{Draft, encode_to};
use crate::entries;
use crate::error::{Halt, ReadFailure};
use crate::extents::Extent;
use crate::group::Group;
use crate::mark::Mark;
use crate::outline::ITEM;
use crate::record::{HEAD, Kind};
use crate::sectors;
use crate::writer::{Moved, Writer};

/// The smallest segment.
pub(crate) const SEGMENT_BYTES_MIN: u64 = 1 << 20;
/// Live entries are copied out of a segment if its size is more than this many times theirs. So each copied
/// byte frees at least this many.
const SPARSE: u64 = 16;
/// Entries are copied once the log takes more than this many times the space of its live entries.
const SPACE_FACTOR: u64 = 4;
/// About how many bytes are copied as one record.
const MOVED_BYTES: usize = 256 << 10;

/// Entries of a group that are to be written to the next segment.
type Copied<C> = (Arc<Group<C>>, Draft<Vec<u8>>);

/// The next segment, before it has a file.
pub(crate) struct Plan<C: RaftTypeConfig> {
    /// The states of all groups.
    group_records: Vec<Draft<Vec<u8>>>,
    moved: Vec<Copied<C>>,
    /// The minimum size of its file.
    pub(crate) needed: u64,
    /// The preferred size of its file.
    pub(crate) usual: u64,
    /// The size of the segments from which all entries are moved.
    pub(crate) freed: u64,
}

impl<C: RaftTypeConfig> Writer<C> {
    /// Starts a segment with enough space for records of `len` bytes. Those are written in the same round as the
    /// segment's first records.
    ///
    /// With `shrinking`, the caller supplies the file, and how many bytes to copy out of mostly unused segments.
    pub(crate) fn next_segment(
        &mut self,
        len: usize,
        shrinking: Option<(Arc<dyn SegmentFile>, u64)>,
    ) -> Result<(), Halt> {
        let (supplied_file, copy_bytes) = shrinking.unzip();
        self.store_points()?;
        // Creating the next file may take a long time.
        self.journal.high_water_mark.sync()?;
        self.release(false);
        let Plan { group_records, moved, needed, usual, .. } = self.plan_segment(len, copy_bytes);
        let file = match supplied_file {
            Some(file) if file.len() >= needed => file,
            too_small => {
                if let Some(file) = too_small {
                    self.journal.spares.give(file);
                }
                self.retry_on_shortage(|writer| {
                    let file = writer.journal.spares.take(needed, usual);
                    file.map_err(|e| Halt::of("creating the next log file", e))
                })?
            }
        };
        self.retry_on_shortage(|_| {
            file.begin_writing().map_err(|e| Halt::of("opening the next log file", e))
        })?;
        let mark = self.journal.mark;
        let active = self.journal.begin(file).map_err(|e| Halt::of("starting the next log segment", e))?;
        if mark != Mark::None {
            active.put(&mark.draft());
        }
        for draft in &group_records {
            active.put(draft);
        }
        let moved_len: usize = moved.iter().map(|(_, draft)| draft.len()).sum();
        for (group, draft) in moved {
            let at = active.put(&draft);
            let end = draft.first + u64::from(draft.count);
            self.moved.push(Moved { group, at, first: draft.first, end, bytes: draft.len() as u64 });
        }
        self.shared.counters.moved_bytes.fetch_add(moved_len as u64, Relaxed);
        self.journal.prepare_spare(usual);
        self.update_size_metrics(usual);
        Ok(())
    }

    /// Decides what the next segment begins with, and how large it is.
    pub(crate) fn plan_segment(&mut self, len: usize, copy_bytes: Option<u64>) -> Plan<C> {
        let groups: Vec<_> = {
            let mut groups = self.shared.groups.lock();
            // Forget the groups that were removed and have no handle left.
            groups.retain(|_, group| Arc::strong_count(group) > 1 || !group.state.lock().is_new());
            groups.values().cloned().collect()
        };
        let group_records: Vec<_> = groups.iter().filter_map(|group| group_record(group)).collect();
        let mut live = BTreeMap::new();
        for group in &groups {
            for part in group.index.lock().extents.iter() {
                *live.entry(part.segment.seed.number).or_insert(0) += part.bytes;
            }
        }
        let total: u64 = live.values().sum();
        let groups_len: usize = group_records.iter().map(Draft::len_with_outline).sum();
        let usual = (total / 4).next_power_of_two().clamp(*self.sizes.start(), self.largest_segment());
        // The group records must stay a small part of the segment.
        let usual = usual.max(sectors::file_bytes(4 * groups_len as u64));
        self.usual = usual;
        let chosen = self.sparse(&live, total, usual, copy_bytes);
        let (moved, emptied) = copy_out_of(&groups, chosen);

        let moved_len: usize = moved.iter().map(|(_, draft)| draft.len()).sum();
        let items = ITEM * moved.len();
        let payload = 2 * (groups_len + moved_len + items + len + 4 * HEAD) as u64;
        let freed = emptied.iter().map(|number| self.journal.segments[number].file.len()).sum();
        Plan { group_records, moved, needed: sectors::file_bytes(payload), usual, freed }
    }

    /// Updates the size metrics, given that segments currently have `bytes`. Their size doubles as the log grows.
    pub(crate) fn update_size_metrics(&self, bytes: u64) {
        let next = bytes.saturating_mul(2).clamp(*self.sizes.start(), self.largest_segment());
        self.shared.counters.next_file_bytes.store(next, Relaxed);
        self.update_file_bytes();
    }

    /// Writes the points of the active segment to its end, and forgets them.
    fn store_points(&mut self) -> Result<(), Halt> {
        let Some(active) = &mut self.journal.active else { return Ok(()) };
        let segment = active.segment.clone();
        let mut stored = Vec::new();
        for group in self.shared.groups.lock().values() {
            for (first, points) in group.index.lock().extents.to_store(&segment) {
                let draft = Draft::plain(Kind::Index, group.id, first, 0, encode_value(&points));
                // Points that do not fit stay in memory.
                if active.fits((draft.len_with_outline() + 2 * HEAD) as u64) {
                    stored.push((group.clone(), first, active.put(&draft)));
                }
            }
        }
        if self.write()? > 0 {
            self.sync(false)?;
        }
        for (group, first, at) in stored {
            group.index.lock().extents.stored(first, at);
        }
        Ok(())
    }

    /// The segments that hold so few live entries that those should be copied out.
    fn sparse(
        &self,
        live: &BTreeMap<u64, u64>,
        total: u64,
        new_bytes: u64,
        copy_bytes: Option<u64>,
    ) -> Vec<u64> {
        let used_bytes = self.segment_bytes();
        // While the store has a mark, no segment is recycled.
        if (copy_bytes.is_none() && used_bytes <= SPACE_FACTOR * (total + new_bytes))
            || self.journal.mark != Mark::None
        {
            return Vec::new();
        }
        let (mut budget, sparse_factor) = match copy_bytes {
            Some(copy_bytes) => (copy_bytes, SPACE_FACTOR),
            None => (new_bytes / SPARSE, SPARSE),
        };
        let mut chosen = Vec::new();
        // The oldest first, because the others may still be purged. Under load, the newest one soon will be.
        for (number, segment) in &self.journal.segments {
            let bytes = live.get(&segment.seed.number).copied().unwrap_or(0);
            let is_old = copy_bytes.is_some() || Some(*number) != self.journal.newest;
            if is_old && bytes < segment.file.len() / sparse_factor && bytes <= budget {
                budget -= bytes;
                chosen.push(*number);
            }
        }
        chosen
    }
}

/// Returns the live entries of the `chosen` segments as records, and the segments that this empties.
fn copy_out_of<C: RaftTypeConfig>(groups: &[Arc<Group<C>>], chosen: Vec<u64>) -> (Vec<Copied<C>>, Vec<u64>) {
    if chosen.is_empty() {
        return (Vec::new(), Vec::new());
    }
    let mut moved = Vec::new();
    let mut emptied = chosen.clone();
    for group in groups {
        let parts: Vec<Extent> = group.index.lock().extents.iter().cloned().collect();
        for part in parts.iter().filter(|part| chosen.contains(&part.segment.seed.number)) {
            match copy(group, part) {
                Ok(copied) => moved.extend(copied.into_iter().map(|draft| (group.clone(), draft))),
                // Keep the segment. Readers of these entries get the error.
                Err(error) => {
                    tracing::error!(group = group.id, %error, "cannot free an old log segment");
                    emptied.retain(|number| *number != part.segment.seed.number);
                }
            }
        }
    }
    (moved, emptied)
}

/// Records with the entries of `part`.
fn copy<C: RaftTypeConfig>(group: &Group<C>, part: &Extent) -> Result<Vec<Draft<Vec<u8>>>, ReadFailure> {
    let mut copied = Vec::new();
    let mut next = part.first;
    while next < part.end {
        let first = next;
        let mut body = Vec::new();
        next = entries::read(group.id, &part.locate(next), next, part.end, MOVED_BYTES, &mut body)?;
        let count = (next - first) as u32;
        copied.push(Draft::plain(Kind::Moved, group.id, first, count, body));
    }
    Ok(copied)
}

/// The record with everything that recovery needs to know about a group. `None` if it was never written to.
fn group_record<C: RaftTypeConfig>(group: &Group<C>) -> Option<Draft<Vec<u8>>> {
    let state = group.state.lock();
    if state.is_new() {
        return None;
    }
    let state = encode_value(&*state);
    let count = state.len() as u32;
    let body = encode_to(state, &group.index.lock().extents.to_record());
    Some(Draft::repeated(Kind::Group, group.id, 0, count, body.into()))
}
