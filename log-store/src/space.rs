//! Keeps the log's files within their share of the disk, and returns unused space to the file system.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;

use openraft_adapters::RaftTypeConfig;

use crate::error::Halt;
use crate::mark::Mark;
use crate::store::OpenStore;
use crate::writer::Writer;

/// A segment takes at most this fraction of the share, so that purging frees space in small steps and spare files
/// stay small.
const SEGMENTS_PER_SHARE: u64 = 8;

impl<C: RaftTypeConfig> Writer<C> {
    /// The maximum size of a new segment, unless a single write needs more.
    pub(crate) fn largest_segment(&self) -> u64 {
        // A power of two, so that the files can be recycled while the share varies.
        let part = 1 << (self.shared.share.load(Relaxed) / SEGMENTS_PER_SHARE).max(1).ilog2();
        part.clamp(*self.sizes.start(), *self.sizes.end())
    }

    /// Recycles unused segments, as [`Journal::release`](crate::journal::Journal::release) does. Removes the
    /// spare files that are too large for the share, or while `shrinking`, for the live entries.
    pub(crate) fn release(&mut self, shrinking: bool) {
        // The spare files may take what the log has just freed, because it will grow as much again. But
        // together they stay within half of the share, or they would cause purges.
        let wanted = if shrinking { 0 } else { self.shared.spare_bytes.load(Relaxed) };
        self.journal.spares.limit_to(wanted);
        self.journal.release();
        let unused = (self.shared.share.load(Relaxed) / 2).saturating_sub(self.segment_bytes());
        self.journal.spares.limit_to(wanted.min(unused));
        let is_limited = self.largest_segment() < *self.sizes.end();
        if self.journal.mark == Mark::None && (shrinking || is_limited) {
            let largest = if shrinking { self.usual } else { self.usual.max(self.largest_segment()) };
            self.journal.spares.remove_above(largest);
        }
        if shrinking {
            self.update_size_metrics(self.usual);
        } else {
            self.update_file_bytes();
        }
    }

    pub(crate) fn update_file_bytes(&self) {
        self.shared.counters.file_bytes.store(self.segment_bytes() + self.journal.spares.bytes(), Relaxed);
    }

    pub(crate) fn segment_bytes(&self) -> u64 {
        self.journal.segments.values().map(|segment| segment.file.len()).sum()
    }

    /// Begins a segment early, for a round of `len` bytes, if that frees at least twice its size or retires a
    /// segment that is too large for the share.
    pub(crate) fn shrink(&mut self, len: usize, copy_bytes: u64) -> Result<(), Halt> {
        if self.journal.mark != Mark::None || !self.is_ready(len) {
            return Ok(());
        }
        let plan = self.plan_segment(len, Some(copy_bytes));
        let bytes = plan.needed.max(plan.usual);
        let active = self.journal.active.as_ref().map_or(0, |active| active.segment.file.len());
        let is_worth_it = plan.freed >= 2 * bytes || active > 2 * bytes.max(self.largest_segment());
        let is_affordable = bytes <= copy_bytes.saturating_mul(4).max(*self.sizes.start());
        if !is_worth_it
            || !is_affordable
            || self.shared.groups.lock().values().all(|group| group.state.lock().is_new())
        {
            return Ok(());
        }
        self.journal.spares.remove_above(bytes);
        // The active segment still has space. So create the file first, and change nothing if that fails.
        let Ok(file) = self.journal.spares.take(bytes, bytes) else { return Ok(()) };
        self.next_segment(len, Some((file, copy_bytes)))
    }
}

impl<C: RaftTypeConfig> OpenStore<C> {
    #[inline(never)]
    pub(crate) fn oldest_entries(&self, keep_bytes: u64) -> Vec<(u64, u64)> {
        let groups: Vec<_> = self.shared.groups.lock().values().cloned().collect();
        let mut sizes = BTreeMap::new();
        let mut parts = Vec::new();
        for group in groups {
            for part in group.index.lock().extents.iter() {
                sizes.insert(part.segment.seed.number, part.segment.file.len());
                parts.push((part.segment.seed.number, group.id, part.end));
            }
        }
        let Some(newest_excess) = newest_excess_segment(&sizes, keep_bytes) else { return Vec::new() };
        let mut by_group: BTreeMap<u64, OldEntries> = BTreeMap::new();
        for (segment, group, end) in parts {
            if segment <= newest_excess {
                let old = by_group.entry(group).or_insert(OldEntries { oldest_segment: segment, end });
                old.oldest_segment = old.oldest_segment.min(segment);
                old.end = old.end.max(end);
            }
        }
        let mut oldest_first = Vec::from_iter(by_group);
        oldest_first.sort_by_key(|(_, old)| old.oldest_segment);
        oldest_first.into_iter().map(|(group, old)| (group, old.end)).collect()
    }
}

/// A group's entries in the segments that should be freed.
struct OldEntries {
    oldest_segment: u64,
    end: u64,
}

/// The newest segment that must be freed, along with all older ones, so that the others take at most
/// `keep_bytes`. The newest segment of all is always kept.
fn newest_excess_segment(sizes: &BTreeMap<u64, u64>, keep_bytes: u64) -> Option<u64> {
    let mut total = 0;
    for (nth, (number, size)) in sizes.iter().rev().enumerate() {
        total += size;
        if nth > 0 && total > keep_bytes {
            return Some(*number);
        }
    }
    None
}
