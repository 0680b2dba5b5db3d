//! Recovery at startup: finds the newest segment, reads the groups' states from it, and replays its writes. Then
//! it compares the end of the log with the high-water mark. It changes no file.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use litemap::LiteMap;
use openraft_adapters::RaftTypeConfig;

use crate::disk::{Disk, HIGH_WATER_FILES};
use crate::error::{Damage, OpenError};
use crate::group::Group;
use crate::high_water_mark::{HighWaterMark, RoundId};
use crate::journal::{Active, Journal};
use crate::mark::Mark;
use crate::replay::Replay;
use crate::rounds::{End, Rounds};
use crate::segment::{FileUse, Segment};
use crate::spares::Spares;

pub(crate) type Groups<C> = LiteMap<u64, Arc<Group<C>>>;
pub(crate) type Tags = Box<dyn FnMut() -> io::Result<u32> + Send>;

/// A log as recovery has found it.
pub(crate) struct Opened<C: RaftTypeConfig> {
    pub(crate) groups: Groups<C>,
    pub(crate) journal: Journal,
    pub(crate) damage: Vec<Damage>,
}

/// Opens the log in `disk`. `tag` generates random numbers.
pub(crate) fn open<C: RaftTypeConfig>(
    disk: Arc<dyn Disk>,
    demand_evidence: bool,
    tag: Tags,
) -> Result<Opened<C>, OpenError> {
    let ids = disk.list().map_err(|e| OpenError::io("listing the log's files", e))?;
    let journal = Journal {
        spares: Spares::new(disk.clone(), ids.last().map_or(1, |last| last + 1)),
        unused: Vec::new(),
        unusable: Vec::new(),
        segments: BTreeMap::new(),
        active: None,
        newest: None,
        next_number: 1,
        last_round: RoundId::default(),
        high_water_mark: HighWaterMark::read(disk.clone())?,
        mark: Mark::None,
        has_new_mark: false,
        tag,
        disk,
    };
    let mut log = Opened { groups: Groups::new(), journal, damage: Vec::new() };
    let mut segments = log.identify(ids)?;
    // A number is never used twice, even if its segment is lost.
    let recorded = log.journal.high_water_mark.last_round().unwrap_or_default().segment;
    log.journal.next_number =
        segments.last().map_or(0, |last| last.seed.number).max(recorded).saturating_add(1);
    while let Some(newest) = segments.pop() {
        if log.replay(&newest, &segments)? {
            segments.push(newest);
            break;
        }
        // The power failed before the segment's first round was durable, or that round is lost. So the previous
        // segment is the newest.
        if newest.is_intact() {
            log.journal.unused.push(newest.file.clone());
        } else {
            log.journal.unusable.push(newest.file.id());
        }
    }
    log.journal.segments = segments.into_iter().map(|segment| (segment.seed.number, segment)).collect();
    log.compare_with_high_water_mark(demand_evidence);
    log.mark_missing_entries();
    if log.journal.has_new_mark {
        // Do not overwrite whatever is left beyond the end of the log.
        log.journal.active = None;
    }
    Ok(log)
}

impl<C: RaftTypeConfig> Opened<C> {
    /// The segments in these files, from the oldest to the newest.
    fn identify(&mut self, ids: Vec<u64>) -> Result<Vec<Arc<Segment>>, OpenError> {
        let journal = &mut self.journal;
        let mut segments = Vec::new();
        for id in ids {
            let name = journal.disk.name(id);
            let file = journal.disk.open(id).map_err(|e| OpenError::io(format!("opening {name}"), e))?;
            match Segment::identify(&file, &name)? {
                FileUse::Segment(segment) => segments.push(Arc::new(segment)),
                FileUse::None => journal.unused.push(file),
                FileUse::Unfinished => journal.unusable.push(id),
                FileUse::Unknown => {
                    let what = "the segment header is unreadable".to_owned();
                    let damage = Damage { file: name, at: 0, what };
                    if journal.high_water_mark.last_round().is_none() {
                        // There is no way to tell whether this is the newest segment.
                        return Err(damage.into());
                    }
                    tracing::error!(%damage, "ignoring a log file and leaving it untouched");
                    self.damage.push(damage);
                }
            }
        }
        for damage in segments.iter().filter_map(|segment| segment.truncation()) {
            tracing::error!(%damage, "a log file is truncated");
            self.damage.push(damage);
        }
        segments.sort_by_key(|segment| segment.seed.number);
        Ok(segments)
    }

    /// Replays the rounds of `segment`. Returns whether it has any.
    fn replay(&mut self, segment: &Arc<Segment>, older: &[Arc<Segment>]) -> Result<bool, OpenError> {
        let mut replay = Replay::new(segment.clone(), older);
        let mut rounds = Rounds::new(segment);
        let high_water_marks = [self.journal.high_water_mark.last_round(), segment.read_high_water_mark()?];
        let mut is_whole = true;
        let end = loop {
            while rounds.next(|found| replay.record(found))? {}
            let next = RoundId { segment: segment.seed.number, round: rounds.ordinal + 1 };
            let is_next_synced = high_water_marks
                .into_iter()
                .flatten()
                .any(|named| named.segment == next.segment && named >= next);
            let damage = match rounds.end(is_next_synced)? {
                End::Corrupt(damage) => damage,
                end => break end,
            };
            is_whole = false;
            let Some(records) = rounds.outline()? else {
                // Without its first round, the whole segment is lost. A truncated file has lost the high-water
                // mark in its last block, and the separate files may be many rounds behind.
                let is_truncated =
                    segment.truncation().is_some() && self.journal.high_water_mark.last_round().is_some();
                let is_shorter = is_next_synced || rounds.ordinal == 0 || is_truncated;
                self.mark(if is_shorter { Mark::RolledBack } else { Mark::LostVotes }, damage);
                break End::Torn;
            };
            tracing::error!(
                %damage,
                "part of the log is corrupt: votes and log ids are read from their second copy, but the \
                 entries must be refetched from other nodes"
            );
            self.damage.push(damage);
            records.iter().try_for_each(|record| replay.repeated(record))?;
        };
        if rounds.ordinal == 0 {
            return Ok(false);
        }
        let journal = &mut self.journal;
        if end == End::Clean && is_whole && segment.is_intact() {
            let active = Active::resume(segment.clone(), rounds.at, rounds.ordinal, replay.points);
            journal.active = Some(active.map_err(|e| OpenError::io(format!("reading {}", segment.name), e))?);
        }
        journal.newest = Some(segment.seed.number);
        journal.last_round = RoundId { segment: segment.seed.number, round: rounds.ordinal };
        journal.mark = journal.mark.max(replay.mark);
        self.groups = replay.groups;
        Ok(true)
    }

    /// Detects the loss of whole segments. [`replay`](Self::replay) has already checked for the lost end of one.
    fn compare_with_high_water_mark(&mut self, is_demanded: bool) {
        let Journal { disk, high_water_mark, last_round, newest, .. } = &self.journal;
        let (file, what) = match high_water_mark.last_round() {
            Some(named) if named.segment > last_round.segment => (
                format!("log segment {}", named.segment),
                format!("all of its {} write batches are missing", named.round),
            ),
            None if is_demanded && newest.is_some() => (
                disk.name(HIGH_WATER_FILES[0]),
                "neither this file nor its copy holds a valid high-water mark, so the log may have lost \
                 writes"
                    .to_owned(),
            ),
            _ => return,
        };
        self.mark(Mark::RolledBack, Damage { file, at: 0, what });
    }

    /// Records that writes are lost.
    fn mark(&mut self, mark: Mark, damage: Damage) {
        tracing::error!(%damage, "part of the log is lost, possibly including votes");
        self.damage.push(damage);
        self.journal.mark = self.journal.mark.max(mark);
        self.journal.has_new_mark = true;
    }

    /// Marks the entries whose segment is missing as corrupt.
    fn mark_missing_entries(&self) {
        for group in self.groups.values() {
            let index = &mut *group.index.lock();
            for part in index.extents.iter().filter(|part| part.segment.file.len() == 0) {
                let entries = part.first..part.end;
                let file = &part.segment.name;
                tracing::error!(group = group.id, ?entries, "log entries are missing: they were in {file}");
                index.corrupt.add(entries);
            }
        }
    }
}
