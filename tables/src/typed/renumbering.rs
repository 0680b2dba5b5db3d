//! Gives new positions to the events of commands that a recovery has kept without knowing that they were
//! committed.
//!
//! The old cluster may have given the same positions to other events, and a consumer of those must not be
//! able to resume. But it may also have acknowledged these commands, so they must run exactly as they did
//! there: a command can read a feed's position, and a move counts the bytes that commands write. Therefore
//! they only leave marks, in a local table that no command sees, and the events move once the whole log is
//! applied. The marks are as durable as the commands, so a crash in between changes nothing.

use std::collections::{BTreeMap, BTreeSet};

use openraft_adapters::slots::SlotSet;
use serde::{Deserialize, Serialize};

use super::feed_head::{Head, last_deletion, set_last_deletion};
use super::feed_limit::FeedAddress;
use super::{TypedTable, feed};
use crate::error::Error;
use crate::table::Table;
use crate::view::View;
use crate::writer::Writer;

/// The key is a command's log index, and the number of the mark within that command. This is a stored format.
const MARKS: TypedTable<(u64, u32), Mark> = TypedTable::over(Table::local("events to renumber"));

/// Records that a feed has events at a position, or was deleted or created there.
#[derive(Serialize, Deserialize)]
struct Mark {
    feed: FeedAddress,
    position: u64,
}

/// The running command, if its events are to be renumbered.
#[derive(Clone, Copy)]
pub(crate) struct MarkedCommand {
    index: u64,
    marks: u32,
}

/// Call this before a command's first event in `feed`.
pub(super) fn mark_feed(tables: &mut Writer, feed: Table<'_>, position: u64) -> Result<(), Error> {
    let Some(command) = &mut tables.marked_command else { return Ok(()) };
    let key = (command.index, command.marks);
    command.marks += 1;
    MARKS.put(tables, key, &Mark { feed: FeedAddress::of(feed), position })
}

#[doc(hidden)]
impl Writer {
    /// Marks the events of the running [command](Self::command), which has this log index, for
    /// [`renumber_events`](Self::renumber_events).
    pub fn mark_events(&mut self, index: u64) {
        self.marked_command = Some(MarkedCommand { index, marks: 0 });
    }

    /// Moves the marked events of each log index to the position that `new_position` returns for it, and
    /// removes all marks.
    ///
    /// Events never move back or overtake others: they stay where they are instead. Later events without a
    /// mark exist if a slot has left this group and come back. For the same reason, the feeds of slots that
    /// are still `arriving` do not change.
    ///
    /// # Errors
    /// If a read fails.
    pub fn renumber_events(
        &mut self,
        arriving: &SlotSet,
        new_position: impl Fn(u64) -> Option<u64>,
    ) -> Result<(), Error> {
        // All scans use this view. In the writer, each would have to skip the deletions of all earlier moves.
        let before = View::clone(self);
        let mut last_moves = BTreeMap::<FeedAddress, Move>::new();
        let mut deletions = MovedDeletions::default();
        // The newest events move first, and so get out of the way of the older ones.
        for row in MARKS.range(&before, ..).rev() {
            let ((index, number), mark) = row?;
            MARKS.delete(self, (index, number));
            let feed = mark.feed.table();
            let Some(to) = new_position(index) else { continue };
            if feed.slot().is_some_and(|slot| arriving.contains(slot)) {
                continue;
            }
            let wanted = Move { from: mark.position, to };
            deletions.note(self, feed, wanted)?;
            let next_position = feed::position_after(&before, feed, wanted.from)?;
            if wanted.keeps_the_order(next_position, last_moves.get(&mark.feed)) {
                feed::move_events(self, &before, feed, wanted.from, wanted.to)?;
                last_moves.insert(mark.feed, wanted);
            }
        }
        deletions.move_inherited(self)
    }
}

/// Moves the versions of deletions: the last one of each slot, and those at which new feeds have begun.
#[derive(Default)]
struct MovedDeletions {
    /// The new position for the name of a feed, a slot and a marked position. It may have been that of a deletion.
    new_positions: BTreeMap<(String, Option<u16>, u64), u64>,
    /// The marked feeds in slots with deletions.
    feeds: BTreeSet<FeedAddress>,
}

impl MovedDeletions {
    fn note(&mut self, tables: &mut Writer, feed: Table<'_>, Move { from, to }: Move) -> Result<(), Error> {
        let Some(last_deletion) = last_deletion(tables, feed)? else { return Ok(()) };
        if to <= from {
            return Ok(());
        }
        if last_deletion == from {
            set_last_deletion(tables, feed, to)?;
        }
        self.new_positions.insert((feed.name.1.to_owned(), feed.slot(), from), to);
        self.feeds.insert(FeedAddress::of(feed));
        Ok(())
    }

    fn move_inherited(self, tables: &mut Writer) -> Result<(), Error> {
        for address in &self.feeds {
            let feed = address.table();
            let Some(mut head) = Head::stored(tables, feed)? else { continue };
            let inherited = (feed.name.1.to_owned(), feed.slot(), head.trimmed);
            let Some(&to) = self.new_positions.get(&inherited) else { continue };
            if feed::position_after(tables, feed, head.trimmed)?.is_none_or(|first| to < first) {
                head.trimmed = to;
                head.last = head.last.max(to);
                head.store(tables, feed)?;
            }
        }
        Ok(())
    }
}

/// The old and the new position of one command's events in one feed.
#[derive(Clone, Copy)]
struct Move {
    from: u64,
    to: u64,
}

impl Move {
    /// `next_position` followed these events before anything moved, and `last_move` is the latest move in
    /// their feed.
    fn keeps_the_order(self, next_position: Option<u64>, last_move: Option<&Self>) -> bool {
        let next_position_now = match last_move {
            Some(last_move) if next_position == Some(last_move.from) => Some(last_move.to),
            _ => next_position,
        };
        self.from < self.to && next_position_now.is_none_or(|next| self.to < next)
    }
}
