//! The change from a full segment to the next one (log rotation).
//!
//! The full segment ends with the points of its entries, and the next one begins with all that a start needs
//! of every group. So a start reads only the newest segment, and every older one is needed for its live
//! entries alone.
//!
//! A group that writes seldom could keep an old segment for a few entries. So these are copied to the new
//! segment, if they take less than a [`SPARSE`]th of their own, and if the log takes much more room than its
//! live entries.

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
use crate::segment::Segment;
use crate::writer::{Moved, Writer};

/// The smallest segment.
pub(crate) const SEGMENT_BYTES_MIN: u64 = 1 << 20;
/// Live entries are copied out of a segment if its size is more than this many times theirs. So each copied
/// byte frees at least this many.
const SPARSE: u64 = 16;
/// How many times the room of the live entries the log may take before entries are copied.
const SPACE_FACTOR: u64 = 4;
/// About how many bytes are copied as one record.
const MOVED_BYTES: usize = 256 << 10;

/// Entries of a group that are to be written to the next segment.
type Copied<C> = (Arc<Group<C>>, Draft<Vec<u8>>);

/// The next segment, before it has a file.
pub(crate) struct Plan<C: RaftTypeConfig> {
    known: Vec<Draft<Vec<u8>>>,
    moved: Vec<Copied<C>>,
    /// The least size of its file.
    pub(crate) needed: u64,
    pub(crate) usual: u64,
    /// The size of the segments from which all entries are moved.
    pub(crate) freed: u64,
}

impl<C: RaftTypeConfig> Writer<C> {
    /// Begins a segment that has room for records of `len` bytes. They are written together with its first
    /// records.
    ///
    /// A store that is `shrinking` brings a file, and says how many bytes to copy out of mostly unused segments.
    pub(crate) fn next_segment(
        &mut self,
        len: usize,
        shrinking: Option<(Arc<dyn SegmentFile>, u64)>,
    ) -> Result<(), Halt> {
        let (brought, copy_bytes) = shrinking.unzip();
        self.store_points()?;
        // The next file may take long.
        self.journal.high_water_mark.sync()?;
        self.release(false);
        let Plan { known, moved, needed, usual, .. } = self.plan_segment(len, copy_bytes);
        let file = match brought {
            Some(file) if file.len() >= needed => file,
            too_small => {
                too_small.into_iter().for_each(|file| self.journal.spares.give(file));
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
        for draft in &known {
            active.put(draft);
        }
        let moved_len: usize = moved.iter().map(|(_, draft)| draft.len()).sum();
        for (group, draft) in moved {
            let (at, end) = (active.put(&draft), draft.first + u64::from(draft.count));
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
            // Groups that were removed and have no handle any more.
            groups.retain(|_, group| Arc::strong_count(group) > 1 || !group.state.lock().is_new());
            groups.values().cloned().collect()
        };
        let known: Vec<_> = groups.iter().filter_map(|group| group_record(group)).collect();
        let mut live = BTreeMap::new();
        for group in &groups {
            for part in group.index.lock().extents.iter() {
                *live.entry(part.segment.seed.number).or_insert(0) += part.bytes;
            }
        }
        let total: u64 = live.values().sum();
        let known_len: usize = known.iter().map(Draft::len_with_outline).sum();
        let usual = (total / 4).next_power_of_two().clamp(*self.sizes.start(), self.largest_segment());
        // What the segment begins with must stay a small part of it.
        let usual = usual.max(sectors::file_bytes(4 * known_len as u64));
        self.usual = usual;
        let chosen = self.sparse(&live, total, usual, copy_bytes);
        let (moved, emptied) = copy_out_of(&groups, chosen);

        let moved_len: usize = moved.iter().map(|(_, draft)| draft.len()).sum();
        let items = ITEM * moved.len();
        let payload = 2 * (known_len + moved_len + items + len + 4 * HEAD) as u64;
        let freed = emptied.iter().map(|number| self.journal.segments[number].file.len()).sum();
        Plan { known, moved, needed: sectors::file_bytes(payload), usual, freed }
    }

    /// Segments have `bytes` now. Their size doubles as the log grows.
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

    /// The segments that hold so few live entries that these are to be copied.
    fn sparse(
        &self,
        live: &BTreeMap<u64, u64>,
        total: u64,
        new_bytes: u64,
        copy_bytes: Option<u64>,
    ) -> Vec<u64> {
        let used_bytes = self.segment_bytes();
        // With a mark, no segment is used again.
        if (copy_bytes.is_none() && used_bytes <= SPACE_FACTOR * (total + new_bytes))
            || self.journal.mark != Mark::None
        {
            return Vec::new();
        }
        let bytes = |segment: &Segment| live.get(&segment.seed.number).copied().unwrap_or(0);
        let (mut left, sparse) =
            copy_bytes.map_or((new_bytes / SPARSE, SPARSE), |bytes| (bytes, SPACE_FACTOR));
        let mut chosen = Vec::new();
        // The oldest first, because the others may still be purged. Under load, the newest one soon will be.
        for (number, segment) in &self.journal.segments {
            let bytes = bytes(segment);
            let is_old = copy_bytes.is_some() || Some(*number) != self.journal.newest;
            if is_old && bytes < segment.file.len() / sparse && bytes <= left {
                left -= bytes;
                chosen.push(*number);
            }
        }
        chosen
    }
}

/// The live entries of the `chosen` segments, as records, and the segments of which nothing is left.
fn copy_out_of<C: RaftTypeConfig>(groups: &[Arc<Group<C>>], chosen: Vec<u64>) -> (Vec<Copied<C>>, Vec<u64>) {
    let (mut moved, mut emptied) = (Vec::new(), chosen.clone());
    for group in groups.iter().filter(|_| !chosen.is_empty()) {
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
    let (mut copied, mut next) = (Vec::new(), part.first);
    while next < part.end {
        let (first, mut body) = (next, Vec::new());
        next = entries::read(group.id, &part.place(next), next, part.end, MOVED_BYTES, &mut body)?;
        let count = (next - first) as u32;
        copied.push(Draft::plain(Kind::Moved, group.id, first, count, body));
    }
    Ok(copied)
}

/// All that a start must know of a group, unless nothing was ever written to it.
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
