//! `Head`: what a feed knows about its events, and how it removes old ones.
//!
//! A deleted feed of a routing key leaves no row of its own, or deletions would not free anything. Instead, each slot stores the
//! version of its last deletion of a feed with that name. A feed without a head counts as trimmed up to that version, so a consumer
//! of a deleted feed falls behind even if the feed is created again.
//!
//! The head and the table `DELETIONS` are stored formats.

use serde::{Deserialize, Serialize};

use super::TypedTable;
use super::feed::{event_bytes, events_after};
use super::key;
use super::table::decode_key;
use crate::error::Error;
use crate::table::Table;
use crate::view::View;
use crate::writer::Writer;

/// Replicas must agree on this, so it never changes.
const DEFAULT_LIMIT_BYTES: u64 = 16 << 20;
const DELETIONS: &str = "openraft: deletions of feeds";
/// No event has position 0.
const HEAD_KEY: (u64, u32) = (0, 0);

#[derive(Serialize, Deserialize)]
pub(super) struct Head {
    pub(super) limit_bytes: u64,
    /// The size of the retained events, including their keys.
    pub(super) bytes: u64,
    /// The newest position whose events are gone.
    pub(super) trimmed: u64,
    /// The newest position, and its number of events.
    pub(super) last: u64,
    pub(super) last_count: u32,
}

/// The versions of the last deletions in the slot of `feed`, by the names of their feeds.
fn deletions(feed: Table<'_>) -> TypedTable<'static, String, u64> {
    debug_assert!(feed.slot().is_some(), "a plain feed keeps its head");
    TypedTable::over(Table::of_slot(DELETIONS, feed.slot()))
}

/// The version of the last command that deleted a feed with the name and the slot of `feed`.
pub(super) fn last_deletion(tables: &View, feed: Table<'_>) -> Result<Option<u64>, Error> {
    if feed.slot().is_none() {
        return Ok(None);
    }
    deletions(feed).get(tables, feed.name.1)
}

pub(super) fn set_last_deletion(tables: &mut Writer, feed: Table<'_>, version: u64) -> Result<(), Error> {
    deletions(feed).put(tables, feed.name.1, &version)
}

impl Head {
    fn rows(feed: Table<'_>) -> TypedTable<'_, (u64, u32), Self> {
        TypedTable::over(feed)
    }

    /// The head of a feed without events, whose consumers must start at `position`.
    pub(super) fn empty_at(position: u64) -> Self {
        Self { limit_bytes: DEFAULT_LIMIT_BYTES, bytes: 0, trimmed: position, last: position, last_count: 0 }
    }

    pub(super) fn stored(tables: &View, feed: Table<'_>) -> Result<Option<Self>, Error> {
        Self::rows(feed).get(tables, HEAD_KEY)
    }

    /// The stored head, or that of an empty feed.
    pub(super) fn read(tables: &View, feed: Table<'_>) -> Result<Self, Error> {
        match Self::stored(tables, feed)? {
            Some(head) => Ok(head),
            None => Ok(Self::empty_at(last_deletion(tables, feed)?.unwrap_or(0))),
        }
    }

    pub(super) fn store(&self, tables: &mut Writer, feed: Table<'_>) -> Result<(), Error> {
        Self::rows(feed).put(tables, HEAD_KEY, self)
    }

    pub(super) fn delete(tables: &mut Writer, feed: Table<'_>) {
        Self::rows(feed).delete(tables, HEAD_KEY);
    }

    /// Trims an eighth of the limit at a time, because each range deletion slows reads until the next flush.
    pub(super) fn trim_and_store(mut self, tables: &mut Writer, feed: Table<'_>) -> Result<(), Error> {
        let before = self.trimmed;
        if self.bytes > self.limit_bytes {
            for event in events_after(tables, feed, before) {
                let (position, event) = event?;
                let is_enough = self.bytes <= self.limit_bytes / 8 * 7 && position != self.trimmed;
                if is_enough || position == self.last {
                    break;
                }
                self.bytes -= event_bytes(&event);
                self.trimmed = position;
            }
        }
        if self.trimmed > before {
            Self::rows(feed).delete_range(tables, (1, 0)..=(self.trimmed, u32::MAX));
        }
        self.store(tables, feed)
    }

    /// Deletes the events up to position `through`, without storing the head. It deletes them one by one, so that trimming
    /// many small feeds does not slow reads.
    pub(super) fn delete_events_through(
        &mut self,
        tables: &mut Writer,
        feed: Table<'_>,
        through: u64,
    ) -> Result<(), Error> {
        if through <= self.trimmed {
            return Ok(());
        }
        let before = View::clone(tables);
        let first_key = key::encode::<(u64, u32)>(&(self.trimmed + 1, 0));
        let last_key = key::encode::<(u64, u32)>(&(through, u32::MAX));
        for row in before.range(feed, first_key..=last_key) {
            let (key, event) = row?;
            let (position, _) = decode_key::<(u64, u32)>(feed, &key)?;
            tables.delete(feed, key);
            self.bytes -= event_bytes(&event);
            self.trimmed = position;
        }
        Ok(())
    }
}
