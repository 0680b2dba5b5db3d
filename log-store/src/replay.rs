//! Replays the records of a segment in memory.

use std::io;
use std::sync::Arc;

use openraft_adapters::RaftTypeConfig;
use openraft_adapters::codec::{EntryHead, decode_value, entry_heads};
use openraft_adapters::engine::RaftEntry;

use crate::disk::SegmentFile;
use crate::error::OpenError;
use crate::extents::{Extents, StoredExtent, Written};
use crate::group::{Group, Work};
use crate::mark::Mark;
use crate::record::{HEAD, Head, Kind, Seed};
use crate::recovery::Groups;
use crate::rounds::{FoundRecord, RepeatedRecord};
use crate::segment::Segment;
use crate::state::GroupState;

/// Builds the groups from the records of a segment.
pub(crate) struct Replay<'a, C: RaftTypeConfig> {
    segment: Arc<Segment>,
    /// The segments before it, in ascending order.
    older: &'a [Arc<Segment>],
    pub(crate) groups: Groups<C>,
    pub(crate) points: u64,
    pub(crate) mark: Mark,
}

impl<'a, C: RaftTypeConfig> Replay<'a, C> {
    pub(crate) fn new(segment: Arc<Segment>, older: &'a [Arc<Segment>]) -> Self {
        Self { segment, older, groups: Groups::new(), points: 0, mark: Mark::None }
    }

    pub(crate) fn record(&mut self, found: FoundRecord<'_>) -> Result<(), OpenError> {
        let FoundRecord { at, head, body } = found;
        let corrupt = |what: String| OpenError::from(self.segment.corruption_at(at, what));
        let group = self.groups.get(&head.group).cloned();
        let group = group.unwrap_or_else(|| Group::new(head.group));
        let first = head.first;
        let end = first.saturating_add(head.count.into());
        let written = Written { segment: &self.segment, at, first, end, bytes: (HEAD + body.len()) as u64 };
        let work = match head.kind {
            Kind::Segment | Kind::Round | Kind::Index | Kind::Outline | Kind::HighWaterMark => return Ok(()),
            Kind::Mark => {
                self.mark = Mark::of(&head);
                return Ok(());
            }
            Kind::Group => {
                let group = self.group(head.group, head.count as usize, body).map_err(corrupt)?;
                self.groups.insert(head.group, group);
                return Ok(());
            }
            Kind::Moved => {
                if first == end || end > group.state.lock().end_index() {
                    return Err(corrupt("a record rewrites entries that are not in the log".to_owned()));
                }
                self.points += group.index.lock().moved(&written);
                return Ok(());
            }
            Kind::Entries => {
                self.points += append(&group, self.heads(at, head, body)?, &written).map_err(corrupt)?;
                self.groups.insert(head.group, group);
                return Ok(());
            }
            Kind::Vote => Work::Vote(decode_value(body).map_err(corrupt)?),
            Kind::Truncate => Work::Truncate(first),
            Kind::Purge => Work::Purge(decode_value(body).map_err(corrupt)?),
            Kind::Committed => Work::Committed(decode_value(body).map_err(corrupt)?),
            Kind::Remove => Work::Remove,
        };
        group.change(&work).map_err(|e| corrupt(e.to_string()))?;
        self.points += group.index.lock().publish(&work, &written);
        self.groups.insert(head.group, group);
        Ok(())
    }

    /// Replays a record from its copy in the round's outline.
    pub(crate) fn repeated(
        &mut self,
        RepeatedRecord { at, item, is_whole }: &RepeatedRecord,
    ) -> Result<(), OpenError> {
        let at = *at;
        let Some(head) = item.head() else {
            return Err(self
                .segment
                .corruption_at(at, "a write batch's summary refers to an unknown record")
                .into());
        };
        let first = head.first;
        let end = first.saturating_add(head.count.into());
        let holds_entries = matches!(head.kind, Kind::Entries | Kind::Moved);
        if head.kind == Kind::Entries {
            let runs = item.runs::<C>().map_err(|what| self.segment.corruption_at(at, what))?;
            let group = self.groups.entry(head.group).or_insert_with(|| Group::new(head.group));
            let written = Written { segment: &self.segment, at, first, end, bytes: item.record_len() };
            self.points +=
                append(group, runs, &written).map_err(|what| self.segment.corruption_at(at, what))?;
        } else {
            self.record(FoundRecord { at, head, body: &item.body })?;
        }
        if !is_whole
            && holds_entries
            && let Some(group) = self.groups.get(&head.group)
        {
            group.index.lock().corrupt.add(first..end);
        }
        Ok(())
    }

    /// Decodes the entries of a record without their proposals, because purged entries may have proposals of a
    /// type that the application can no longer decode.
    fn heads(&self, at: u64, head: Head, body: &[u8]) -> Result<Vec<EntryHead<C>>, OpenError> {
        let heads: Result<Vec<_>, _> = entry_heads(body).collect();
        heads.map_err(|source| OpenError::Undecodable {
            file: self.segment.name.clone(),
            at: crate::sectors::byte_in_file(at),
            group: head.group,
            source,
        })
    }

    /// Decodes a group record from the start of the segment: the state in the first `len` bytes, then the
    /// extents.
    fn group(&self, id: u64, len: usize, body: &[u8]) -> Result<Arc<Group<C>>, String> {
        let (state, extents) =
            body.split_at_checked(len).ok_or("a group's state is longer than its record")?;
        let extents: Vec<StoredExtent> = decode_value(extents)?;
        let state: GroupState<C> = decode_value(state)?;
        let extents = Extents::from_record(extents, state.end_index(), |number| self.older_segment(number))?;
        Ok(Group::with(id, state, extents))
    }

    /// The earlier segment with this number, or a placeholder if it is gone.
    fn older_segment(&self, number: u64) -> Arc<Segment> {
        match self.older.binary_search_by_key(&number, |segment| segment.seed.number) {
            Ok(index) => self.older[index].clone(),
            Err(_) => Arc::new(missing(number)),
        }
    }
}

/// Appends the entries of the record `written` to the log of `group`. Returns how many points this added.
fn append<C: RaftTypeConfig>(
    group: &Group<C>,
    entries: Vec<impl RaftEntry<C::NodeId, C::Node>>,
    written: &Written<'_>,
) -> Result<u64, String> {
    let mut state = group.state.lock();
    let first = state.end_index();
    state.append(entries)?;
    let stated = written.first..written.end;
    let found = first..state.end_index();
    if stated != found || found.is_empty() {
        return Err(format!("the record for entries {stated:?} contains {found:?}"));
    }
    Ok(group.index.lock().append(written))
}

/// A placeholder for a segment whose file is gone or recycled. This is normal if a later record purges its
/// entries.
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
    let name = format!("log segment {number}, whose file is missing,");
    Segment::new(Seed { number, tag: 0 }, Arc::new(NoFile), name)
}
