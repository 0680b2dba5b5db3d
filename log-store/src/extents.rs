//! The location of a group's entries: for each segment that has some, their indexes and a few *points*.
//!
//! A point is the position of a record in the segment, with the index of its first entry. The group's further
//! records follow within [`POINT_DISTANCE`] bytes, without a gap in their indexes. So a reader scans from the
//! nearest point. When a segment is full, its points are written to its end and dropped from memory. So
//! memory grows only with the number of segments.

use std::collections::VecDeque;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::segment::Segment;

/// A record gets a point if it begins at least this many bytes after the last one.
pub(crate) const POINT_DISTANCE: u64 = 16 << 10;
/// How many points of an extent may stay in memory. If there are more, they are written to the end of their
/// segment.
const POINTS_KEPT: usize = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Point {
    pub(crate) first: u64,
    pub(crate) at: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Points {
    Here(Vec<Point>),
    /// In the record at this position of the segment.
    Stored(u64),
}

/// Consecutive entries of one group in one segment.
#[derive(Clone)]
pub(crate) struct Extent {
    pub(crate) segment: Arc<Segment>,
    pub(crate) first: u64,
    pub(crate) end: u64,
    /// About how many bytes the entries take in the segment.
    pub(crate) bytes: u64,
    points: Points,
}

/// The stored form of an extent, which refers to its segment by number.
#[derive(Serialize, Deserialize)]
pub(crate) struct StoredExtent {
    pub(crate) segment: u64,
    first: u64,
    end: u64,
    bytes: u64,
    points: Points,
}

/// Entries in a segment, and where to start scanning for them.
pub(crate) struct Location {
    pub(crate) segment: Arc<Segment>,
    pub(crate) points: Points,
    /// The end of the entries that the points lead to.
    pub(crate) end: u64,
}

/// A record of entries that was written.
pub(crate) struct Written<'a> {
    pub(crate) segment: &'a Arc<Segment>,
    pub(crate) at: u64,
    pub(crate) first: u64,
    pub(crate) end: u64,
    pub(crate) bytes: u64,
}

/// The extents of a group, in the order of their indexes and without a gap.
#[derive(Default)]
pub(crate) struct Extents {
    parts: VecDeque<Extent>,
    /// Whether entries were just truncated. Their records are still in the segment, so the next record needs a
    /// point of its own.
    cut: bool,
}

/// Whether a record that extends an extent gets a point.
#[derive(Clone, Copy, PartialEq, Eq)]
enum AddPoint {
    Always,
    /// Only if the last point is [`POINT_DISTANCE`] bytes away.
    IfDistant,
}

impl Extent {
    /// Whether `written` can be added to the end of this extent.
    fn holds(&self, written: &Written<'_>) -> bool {
        Arc::ptr_eq(&self.segment, written.segment)
            && self.end == written.first
            && matches!(self.points, Points::Here(_))
    }

    fn new(written: &Written<'_>) -> Self {
        Self {
            segment: written.segment.clone(),
            first: written.first,
            end: written.end,
            bytes: written.bytes,
            points: Points::Here(vec![Point { first: written.first, at: written.at }]),
        }
    }

    /// Returns how many points this added.
    fn extend(&mut self, written: &Written<'_>, point: AddPoint) -> u64 {
        self.end = written.end;
        self.bytes += written.bytes;
        if let Points::Here(points) = &mut self.points
            && points
                .last()
                .is_none_or(|last| point == AddPoint::Always || written.at - last.at >= POINT_DISTANCE)
        {
            points.push(Point { first: written.first, at: written.at });
            return 1;
        }
        0
    }

    /// Where to look for the entry `index` of this extent.
    pub(crate) fn locate(&self, index: u64) -> Location {
        let mut points = self.points.clone();
        let mut end = self.end;
        if let Points::Here(all) = &mut points
            && let Some((point, next)) = nearest(all, index, end)
        {
            *all = vec![point];
            end = next;
        }
        Location { segment: self.segment.clone(), points, end }
    }

    /// Keeps only the entries in `first..end`.
    fn keep(&mut self, first: u64, end: u64) {
        let share = u128::from(self.bytes) * u128::from(end - first) / u128::from(self.end - self.first);
        self.first = first;
        self.end = end;
        self.bytes = share as u64;
        if let Points::Here(points) = &mut self.points {
            points.retain(|point| point.first < end);
        }
    }

    fn to_stored(&self) -> StoredExtent {
        StoredExtent {
            segment: self.segment.seed.number,
            first: self.first,
            end: self.end,
            bytes: self.bytes,
            points: self.points.clone(),
        }
    }
}

impl StoredExtent {
    fn into_extent(self, segment: Arc<Segment>) -> Extent {
        let Self { first, end, bytes, points, .. } = self;
        Extent { segment, first, end, bytes, points }
    }
}

impl Extents {
    /// Entries were appended to the log. Returns how many points this added.
    pub(crate) fn append(&mut self, written: &Written<'_>) -> u64 {
        let point = if std::mem::take(&mut self.cut) { AddPoint::Always } else { AddPoint::IfDistant };
        if let Some(last) = self.parts.back_mut().filter(|last| last.holds(written)) {
            return last.extend(written, point);
        }
        self.parts.push_back(Extent::new(written));
        1
    }

    /// Records that existing entries were rewritten, by a copy or a repair. Returns how many points this added.
    pub(crate) fn moved(&mut self, written: &Written<'_>) -> u64 {
        let from = self.parts.partition_point(|part| part.end <= written.first);
        let to = self.parts.partition_point(|part| part.first < written.end);
        let replaced: Vec<Extent> = self.parts.drain(from..to).collect();
        let mut at = from;
        if let Some(mut after) = replaced.last().filter(|last| last.end > written.end).cloned() {
            after.keep(written.end, after.end);
            self.parts.insert(at, after);
        }
        if let Some(mut before) = replaced.first().filter(|first| first.first < written.first).cloned() {
            before.keep(before.first, written.first);
            self.parts.insert(at, before);
            at += 1;
        }
        match at
            .checked_sub(1)
            .and_then(|before| self.parts.get_mut(before))
            .filter(|part| part.holds(written))
        {
            // Other records may be between the two.
            Some(before) => before.extend(written, AddPoint::Always),
            None => {
                self.parts.insert(at, Extent::new(written));
                1
            }
        }
    }

    /// Drops the entries from `since` on.
    pub(crate) fn truncate(&mut self, since: u64) {
        while self.parts.back().is_some_and(|last| last.first >= since) {
            self.parts.pop_back();
        }
        if let Some(last) = self.parts.back_mut().filter(|last| last.end > since) {
            last.keep(last.first, since);
        }
        self.cut = true;
    }

    /// Drops the entries before `first`.
    pub(crate) fn purge(&mut self, first: u64) {
        while self.parts.front().is_some_and(|part| part.end <= first) {
            self.parts.pop_front();
        }
        if let Some(part) = self.parts.front_mut().filter(|part| part.first < first) {
            part.keep(first, part.end);
        }
    }

    /// Where to look for the entry `index`.
    pub(crate) fn find(&self, index: u64) -> Option<Location> {
        let at = self.parts.partition_point(|part| part.end <= index);
        Some(self.parts.get(at).filter(|part| part.first <= index)?.locate(index))
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Extent> {
        self.parts.iter()
    }

    /// The points that are to be written to the end of their segment, with the first index of their extent.
    pub(crate) fn to_store(&self, segment: &Arc<Segment>) -> Vec<(u64, Vec<Point>)> {
        let mut to_store = Vec::new();
        for part in &self.parts {
            if let Points::Here(points) = &part.points
                && points.len() > POINTS_KEPT
                && Arc::ptr_eq(&part.segment, segment)
            {
                to_store.push((part.first, points.clone()));
            }
        }
        to_store
    }

    /// Drops from memory the points of the extent that starts at `first`, which are stored in the record at `at`.
    pub(crate) fn stored(&mut self, first: u64, at: u64) {
        if let Some(part) = self.parts.iter_mut().find(|part| part.first == first) {
            part.points = Points::Stored(at);
        }
    }

    pub(crate) fn to_record(&self) -> Vec<StoredExtent> {
        self.parts.iter().map(Extent::to_stored).collect()
    }

    /// The extents of a log that ends before `next`.
    ///
    /// # Errors
    /// If they are not in order, or not within the log.
    pub(crate) fn from_record(
        record: Vec<StoredExtent>,
        next: u64,
        mut find_segment: impl FnMut(u64) -> Arc<Segment>,
    ) -> Result<Self, String> {
        let bounds = record.iter().flat_map(|stored| [stored.first, stored.end]).chain([next]);
        if !bounds.is_sorted() || record.iter().any(|stored| stored.first == stored.end) {
            return Err("a group's entry locations are out of order".to_owned());
        }
        let parts = record.into_iter().map(|stored| {
            let segment = find_segment(stored.segment);
            stored.into_extent(segment)
        });
        Ok(Self { parts: parts.collect(), cut: true })
    }
}

/// The last point at or before `index`, and the end of the entries that it leads to: the next point's first
/// entry, or `end`.
pub(crate) fn nearest(points: &[Point], index: u64, end: u64) -> Option<(Point, u64)> {
    let next = points.partition_point(|point| point.first <= index);
    let point = points[..next].last()?;
    Some((*point, points.get(next).map_or(end, |next| next.first.min(end))))
}
