//! Gives new positions to the events of commands that a recovery has kept without knowing that they were committed.
//!
//! The old cluster may have given the same positions to other events, and a consumer of those must not be able to resume.
//! But it may also have acknowledged these commands, so they must run exactly as they did there: a command can read a feed's
//! position, and a move counts the bytes that commands write. Therefore they only leave notes, in a local table that no
//! command sees, and the events move once the whole log is applied. The notes are as durable as the commands, so a crash in
//! between changes nothing.

use serde::{Deserialize, Serialize};

use super::{TypedTable, feed};
use crate::error::Error;
use crate::table::Table;
use crate::view::View;
use crate::writer::Writer;

/// The key is a command's log index, and the number of the note within that command. This is a stored format.
const NOTES: TypedTable<(u64, u32), Note> = TypedTable::over(Table::local("events to renumber"));

/// Says that a feed has events at a position.
#[derive(Serialize, Deserialize)]
struct Note {
    name: String,
    routing_key: Option<Vec<u8>>,
    position: u64,
}

/// The running command, if its events are to be renumbered.
#[derive(Clone, Copy)]
pub(crate) struct NotedCommand {
    index: u64,
    notes: u32,
}

/// Call this before a command's first event in `feed`.
pub(super) fn note_events(tables: &mut Writer, feed: Table<'_>, position: u64) -> Result<(), Error> {
    let Some(command) = &mut tables.noted_command else { return Ok(()) };
    let key = (command.index, command.notes);
    command.notes += 1;
    let note =
        Note { name: feed.name.1.to_owned(), routing_key: feed.routing_key().map(<[u8]>::to_vec), position };
    NOTES.put(tables, key, &note)
}

#[doc(hidden)]
impl Writer {
    /// Marks the events of the running [command](Self::command), which has this log index, for
    /// [`renumber_events`](Self::renumber_events).
    pub fn mark_events(&mut self, index: u64) {
        self.noted_command = Some(NotedCommand { index, notes: 0 });
    }

    /// Moves the marked events of each log index to the position that `new_position` returns for it, and removes all marks.
    /// Events never move back or overtake others: they stay where they are instead.
    ///
    /// # Errors
    /// If a read fails.
    pub fn renumber_events(&mut self, new_position: impl Fn(u64) -> Option<u64>) -> Result<(), Error> {
        let before = View::clone(self);
        // The newest events move first, and so get out of the way of the older ones.
        for row in NOTES.range(&before, ..).rev() {
            let ((index, number), note) = row?;
            if let Some(position) = new_position(index) {
                let feed = Table::named(&note.name, note.routing_key.as_deref());
                feed::move_events(self, feed, note.position, position)?;
            }
            NOTES.delete(self, (index, number));
        }
        Ok(())
    }
}
