//! A start: finds the newest segment, reads all that it knows of the groups, and carries out its writes again.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use litemap::LiteMap;
use openraft_adapters::RaftTypeConfig;
use openraft_adapters::codec::{EntryHead, decode_value, entry_heads};

use crate::disk::{Disk, SegmentFile};
use crate::error::OpenError;
use crate::extents::{Extents, StoredExtent, Written};
use crate::group::{Group, Work};
use crate::journal::{Active, Journal};
use crate::locked;
use crate::record::{HEAD, Head, Kind, Seed};
use crate::rounds::{End, Found, Repeated, Rounds};
use crate::segment::{FORMAT, Segment, Use};
use crate::spares::Spares;

pub(crate) type Groups<C> = LiteMap<u64, Arc<Group<C>>>;
pub(crate) type Tags = Box<dyn FnMut() -> io::Result<u32> + Send>;

/// Opens the log in `disk`. `tags` draws random numbers.
pub(crate) fn open<C: RaftTypeConfig>(
    disk: Arc<dyn Disk>,
    tag: Tags,
) -> Result<(Groups<C>, Journal), OpenError> {
    let ids = disk.list().map_err(|e| OpenError::io("listing the log's files", e))?;
    let spares = Spares::new(disk.clone(), ids.last().map_or(1, |last| last + 1));
    let (mut used, mut unused, mut unfinished) = (Vec::new(), Vec::new(), Vec::new());
    for id in ids {
        let name = disk.name(id);
        let file = disk.open(id).map_err(|e| OpenError::io(format!("opening {name}"), e))?;
        match Segment::identify(&file, &name)? {
            Use::Segment(segment) => used.push(Arc::new(segment)),
            Use::None => unused.push(file),
            Use::Unfinished => unfinished.push(id),
        }
    }
    used.sort_by_key(|segment| segment.seed.number);
    let next_number = used.last().map_or(1, |last| last.seed.number + 1);

    let mut journal = Journal {
        spares,
        segments: BTreeMap::new(),
        active: None,
        newest: None,
        next_number,
        lost: false,
        tag,
    };
    let mut groups = Groups::new();
    while let Some(newest) = used.pop() {
        let mut replay =
            Replay { segment: newest.clone(), older: &used, groups: Groups::new(), points: 0, lost: false };
        let mut rounds = Rounds::new(&newest);
        let mut is_whole = true;
        let end = loop {
            while rounds.next(|found| replay.record(found))? {}
            let damage = match rounds.end()? {
                End::Damaged(damage) => damage,
                end => break end,
            };
            let Some(records) = rounds.outline()? else {
                if rounds.ordinal == 0 {
                    // Not even the groups are known.
                    return Err(damage.into());
                }
                tracing::error!(%damage, "a part of the log is lost, perhaps with votes: remove this node from its cluster, and add it again with an empty directory");
                (is_whole, replay.lost) = (false, true);
                break End::Torn;
            };
            tracing::error!(%damage, "a part of the log is damaged: votes and log ids are read from their second copy, and the entries have to come from other nodes");
            is_whole = false;
            records.iter().try_for_each(|record| replay.repeated(record))?;
        };
        let (at, ordinal) = (rounds.at, rounds.ordinal);
        if ordinal == 0 {
            // A power failure came before the segment was begun. The one before it is the newest.
            unused.push(newest.file.clone());
            continue;
        }
        if end == End::Clean && is_whole {
            let active = Active::resume(newest.clone(), at, ordinal, replay.points);
            journal.active = Some(active.map_err(|e| OpenError::io(format!("reading {}", newest.name), e))?);
        }
        (journal.newest, journal.lost) = (Some(newest.seed.number), replay.lost);
        groups = replay.groups;
        used.push(newest);
        break;
    }
    let mut missing = Vec::new();
    for group in groups.values() {
        for part in locked(&group.index).extents.iter() {
            if part.segment.file.len() == 0 {
                missing.push((group.clone(), part.first..part.end, part.segment.name.clone()));
            }
        }
    }
    for (group, entries, file) in missing {
        tracing::error!(group = group.id, ?entries, "entries of the log are missing: they were in {file}");
        locked(&group.index).damaged.add(entries);
    }
    journal.segments = used.into_iter().map(|segment| (segment.seed.number, segment)).collect();
    journal.release();
    unused.into_iter().for_each(|file| journal.spares.give(file));
    unfinished.into_iter().for_each(|id| journal.spares.remove(id));
    Ok((groups, journal))
}

/// Builds the groups from the records of a segment.
struct Replay<'a, C: RaftTypeConfig> {
    segment: Arc<Segment>,
    /// The segments before it, in ascending order.
    older: &'a [Arc<Segment>],
    groups: Groups<C>,
    points: u64,
    /// Votes may be lost.
    lost: bool,
}

impl<C: RaftTypeConfig> Replay<'_, C> {
    fn record(&mut self, found: Found<'_>) -> Result<(), OpenError> {
        let Found { at, head, body } = found;
        let damaged = |what: String| OpenError::from(self.segment.damaged(at, what));
        let group = self.groups.get(&head.group).cloned();
        let group = group.unwrap_or_else(|| Group::new(head.group));
        let (first, end) = (head.first, head.first.saturating_add(head.count.into()));
        let written = Written { segment: &self.segment, at, first, end, bytes: (HEAD + body.len()) as u64 };
        let work = match head.kind {
            Kind::Segment | Kind::Round | Kind::Index | Kind::Outline => return Ok(()),
            Kind::Lost => {
                self.lost = head.count == 1;
                return Ok(());
            }
            Kind::Group => {
                let group = self.group(head.group, head.count as usize, body).map_err(damaged)?;
                self.groups.insert(head.group, group);
                return Ok(());
            }
            Kind::Moved => {
                let mut index = locked(&group.index);
                self.points += index.extents.moved(&written);
                index.damaged.remove(first..end);
                return Ok(());
            }
            Kind::Entries => {
                locked(&group.state).append(self.heads(at, head, body)?).map_err(damaged)?;
                self.points += locked(&group.index).append(&written);
                self.groups.insert(head.group, group);
                return Ok(());
            }
            Kind::Vote => Work::Vote(decode_value(body).map_err(damaged)?),
            Kind::Truncate => Work::Truncate(first),
            Kind::Purge => Work::Purge(decode_value(body).map_err(damaged)?),
            Kind::Committed => Work::Committed(decode_value(body).map_err(damaged)?),
            Kind::Remove => Work::Remove,
        };
        group.change(&work).map_err(|e| damaged(e.to_string()))?;
        self.points += locked(&group.index).show(&work, &written);
        self.groups.insert(head.group, group);
        Ok(())
    }

    /// A record that the outline of its round repeats.
    fn repeated(&mut self, Repeated { at, item, is_whole }: &Repeated) -> Result<(), OpenError> {
        let at = *at;
        let damaged = |what: String| OpenError::from(self.segment.damaged(at, what));
        let head = item.head().ok_or_else(|| damaged("an outline names an unknown record".to_owned()))?;
        let holds_entries = matches!(head.kind, Kind::Entries | Kind::Moved);
        if head.kind == Kind::Entries {
            let runs = item.runs::<C>().map_err(damaged)?;
            let group = self.groups.entry(head.group).or_insert_with(|| Group::new(head.group));
            locked(&group.state).append(runs).map_err(damaged)?;
            let (first, end) = (head.first, head.first.saturating_add(head.count.into()));
            let written = Written { segment: &self.segment, at, first, end, bytes: item.record_len() };
            self.points += locked(&group.index).append(&written);
        } else {
            self.record(Found { at, head, body: &item.body })?;
        }
        if !is_whole
            && holds_entries
            && let Some(group) = self.groups.get(&head.group)
        {
            let entries = head.first..head.first.saturating_add(head.count.into());
            locked(&group.index).damaged.add(entries);
        }
        Ok(())
    }

    /// The entries in a record, without their proposals: those of purged entries may be of a type that the application does
    /// not know any more.
    fn heads(&self, at: u64, head: Head, body: &[u8]) -> Result<Vec<EntryHead<C>>, OpenError> {
        let heads: Result<Vec<_>, _> = entry_heads(body).collect();
        let heads = heads.map_err(|source| OpenError::Undecodable {
            file: self.segment.name.clone(),
            at: crate::sectors::byte_in_file(at),
            group: head.group,
            source,
        })?;
        if heads.len() != head.count as usize {
            let what = format!("a record of {} entries holds {}", head.count, heads.len());
            return Err(self.segment.damaged(at, what).into());
        }
        Ok(heads)
    }

    /// What the segment's beginning says of a group: its state in the first `len` bytes, then its extents.
    fn group(&self, id: u64, len: usize, body: &[u8]) -> Result<Arc<Group<C>>, String> {
        let (state, extents) = body.split_at_checked(len).ok_or("a state is longer than its record")?;
        let extents: Vec<StoredExtent> = decode_value(extents)?;
        let segment = |number: u64| {
            let found = self.older.binary_search_by_key(&number, |segment| segment.seed.number);
            found.map_or_else(|_| Arc::new(missing(number)), |at| self.older[at].clone())
        };
        Ok(Group::with(id, decode_value(state)?, Extents::from_record(extents, segment)))
    }
}

/// A placeholder for a segment whose file is gone or recycled. This is normal if a later record purges its entries.
fn missing(number: u64) -> Segment {
    struct NoFile;
    impl SegmentFile for NoFile {
        fn id(&self) -> u64 {
            0
        }
        fn len(&self) -> u64 {
            0
        }
        fn read(&self, _: &mut [u8], _: u64) -> io::Result<()> {
            Err(io::ErrorKind::NotFound.into())
        }
        fn write(&self, _: &[u8], _: u64) -> io::Result<()> {
            Err(io::ErrorKind::NotFound.into())
        }
        fn sync(&self) -> io::Result<()> {
            Err(io::ErrorKind::NotFound.into())
        }
    }
    let name = format!("the log's segment {number}, which no file holds,");
    Segment { seed: Seed { number, tag: 0 }, format: FORMAT, file: Arc::new(NoFile), name }
}
