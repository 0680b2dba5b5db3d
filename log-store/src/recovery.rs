//! A start: finds the newest segment, reads all that it knows of the groups, and carries out its writes
//! again. Then it compares the end of the log with the evidence (its high-water mark). It changes no file.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use litemap::LiteMap;
use openraft_adapters::RaftTypeConfig;

use crate::disk::{Disk, HIGH_WATER_FILES};
use crate::error::{Damage, OpenError};
use crate::group::Group;
use crate::high_water_mark::{HighWaterMark, Reach};
use crate::journal::{Active, Journal};
use crate::mark::Mark;
use crate::replay::Replay;
use crate::rounds::{End, Rounds};
use crate::segment::{FileUse, Segment};
use crate::spares::Spares;

pub(crate) type Groups<C> = LiteMap<u64, Arc<Group<C>>>;
pub(crate) type Tags = Box<dyn FnMut() -> io::Result<u32> + Send>;

/// A log, as a start has found it.
pub(crate) struct Opened<C: RaftTypeConfig> {
    pub(crate) groups: Groups<C>,
    pub(crate) journal: Journal,
    pub(crate) damage: Vec<Damage>,
}

/// Opens the log in `disk`. `tag` draws random numbers.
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
        reach: Reach::default(),
        high_water_mark: HighWaterMark::read(disk.clone())?,
        mark: Mark::None,
        has_new_mark: false,
        tag,
        disk,
    };
    let mut log = Opened { groups: Groups::new(), journal, damage: Vec::new() };
    let mut segments = log.identify(ids)?;
    // A number is never used twice, even if its segment is lost.
    let named = log.journal.high_water_mark.reach().unwrap_or_default().segment;
    log.journal.next_number = segments.last().map_or(0, |last| last.seed.number).max(named).saturating_add(1);
    while let Some(newest) = segments.pop() {
        if log.replay(&newest, &segments)? {
            segments.push(newest);
            break;
        }
        // A power failure came before the segment was begun, or its beginning is lost. The one before it is
        // the newest.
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
        // What is left behind the end of the log is not written over.
        log.journal.active = None;
    }
    Ok(log)
}

impl<C: RaftTypeConfig> Opened<C> {
    /// The segments in these files, from the oldest to the newest.
    fn identify(&mut self, ids: Vec<u64>) -> Result<Vec<Arc<Segment>>, OpenError> {
        let (journal, mut segments) = (&mut self.journal, Vec::new());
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
                    if journal.high_water_mark.reach().is_none() {
                        // Nothing tells whether it is the newest one.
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

    /// Carries out the rounds of `segment`. Returns whether it has any.
    fn replay(&mut self, segment: &Arc<Segment>, older: &[Arc<Segment>]) -> Result<bool, OpenError> {
        let mut replay = Replay::new(segment.clone(), older);
        let mut rounds = Rounds::new(segment);
        let (names, mut is_whole) =
            ([self.journal.high_water_mark.reach(), segment.read_high_water_mark()?], true);
        let end = loop {
            while rounds.next(|found| replay.record(found))? {}
            let next = Reach { segment: segment.seed.number, round: rounds.ordinal + 1 };
            let is_named =
                names.into_iter().flatten().any(|named| named.segment == next.segment && named >= next);
            let damage = match rounds.end(is_named)? {
                End::Corrupt(damage) => damage,
                end => break end,
            };
            is_whole = false;
            let Some(records) = rounds.outline()? else {
                // Without its first round, the whole segment is lost. A cut has taken the name in its last
                // block, and the files may be many rounds behind.
                let is_cut = segment.truncation().is_some() && self.journal.high_water_mark.reach().is_some();
                let is_shorter = is_named || rounds.ordinal == 0 || is_cut;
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
        journal.reach = Reach { segment: segment.seed.number, round: rounds.ordinal };
        journal.mark = journal.mark.max(replay.mark);
        self.groups = replay.groups;
        Ok(true)
    }

    /// Notices whole segments that are lost. [`replay`](Self::replay) has noticed the lost end of one.
    fn compare_with_high_water_mark(&mut self, is_demanded: bool) {
        let Journal { disk, high_water_mark, reach, newest, .. } = &self.journal;
        let (file, what) = match high_water_mark.reach() {
            Some(named) if named.segment > reach.segment => (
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

    /// The start has found that writes are lost.
    fn mark(&mut self, mark: Mark, damage: Damage) {
        tracing::error!(%damage, "part of the log is lost, possibly including votes");
        self.damage.push(damage);
        (self.journal.mark, self.journal.has_new_mark) = (self.journal.mark.max(mark), true);
    }

    /// Entries whose segment is gone are damaged.
    fn mark_missing_entries(&self) {
        for group in self.groups.values() {
            let index = &mut *group.index.lock();
            for part in index.extents.iter().filter(|part| part.segment.file.len() == 0) {
                let (entries, file) = (part.first..part.end, &part.segment.name);
                tracing::error!(group = group.id, ?entries, "log entries are missing: they were in {file}");
                index.corrupt.add(entries);
            }
        }
    }
}
