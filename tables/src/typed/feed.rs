//! `Feed`: the events that commands have emitted, in order.
//!
//! The key of an event is its position and its number in that position. No event has position 0, so the key
//! `(0, 0)` holds the [`Head`]. These are stored formats.

use std::marker::PhantomData;

use serde::Serialize;
use serde::de::DeserializeOwned;
use twox_hash::XxHash3_64;

use super::feed_head::{Head, set_last_deletion};
use super::table::{decode, decode_key, encode};
use super::{Slotted, key, renumbering};
use crate::error::Error;
use crate::table::Table;
use crate::view::View;
use crate::writer::Writer;

const KEY_BYTES: u64 = 12;
/// A feed up to this size is deleted row by row, because each range deletion slows reads until the next flush. Replicas must
/// agree on this, so it never changes.
const SMALL_FEED_BYTES: u64 = 16 << 10;

/// A change feed: `apply` [emits](Self::emit) events of type `E`, and any node streams them with
/// `Node::follow`.
///
/// A *position* in the feed is the [version](Writer::version) of a command. The exception is a command that a
/// recovery kept without knowing that it was committed: its events move to a higher position, which no
/// consumer of the old cluster can have.
///
/// A feed keeps its newest 16 MiB of events, unless you [set a limit](Self::set_limit). With a feed for each
/// routing key, [delete](Self::delete) it with its key, or use `NodeBuilder::feed_limit`. Events are encoded
/// like the values of a [`TypedTable`](super::TypedTable).
#[doc(alias("watch", "events", "changelog"))]
pub struct Feed<'a, E> {
    pub(super) table: Table<'a>,
    events: PhantomData<fn() -> E>,
}

/// The events of a feed after some position. Nodes exchange this.
#[doc(hidden)]
#[derive(Debug, PartialEq, Eq)]
pub enum FeedPage {
    /// Positions, each with all of its encoded events.
    Events(Vec<(u64, Vec<Vec<u8>>)>),
    /// The events up to this position are gone, and the reader has not seen them all.
    Trimmed(u64),
}

impl<E> Feed<'static, E> {
    /// Declares the feed, whose rows are in the table `name`.
    ///
    /// # Panics
    /// Unless `name` has 1 to 64 bytes.
    pub const fn new(name: &'static str) -> Self {
        Self { table: Table::new(name), events: PhantomData }
    }
}

impl<E> Slotted<Feed<'_, E>> {
    /// The feed of one routing key. It has its own limit.
    pub fn of(self, routing_key: &(impl AsRef<[u8]> + ?Sized)) -> Feed<'_, E> {
        Feed { table: Table::slotted(self.0).of(routing_key), events: PhantomData }
    }
}

impl<'a, E: Serialize + DeserializeOwned> Feed<'a, E> {
    /// Appends an event, and trims the oldest ones if the feed exceeds its limit. Outside a command, as in an
    /// import, this does nothing.
    ///
    /// # Errors
    /// Fails if a read fails, or postcard cannot encode the event.
    pub fn emit(self, tables: &mut Writer, event: &E) -> Result<(), Error> {
        let event = encode(tables, self.table, event)?;
        append(tables, self.table, &event)
    }

    /// Returns the position of the newest event, or else where the feed begins. Return it from a query that lists rows, and the
    /// caller can follow the feed from exactly that state.
    ///
    /// # Errors
    /// Fails if a read fails.
    pub fn position(self, tables: &View) -> Result<u64, Error> {
        Ok(Head::read(tables, self.table)?.last)
    }

    /// Sets how many bytes of events the feed keeps. The limit is stored in the feed. The events of the
    /// newest position stay even if they exceed it.
    ///
    /// # Errors
    /// Fails if a read fails.
    pub fn set_limit(self, tables: &mut Writer, bytes: u64) -> Result<(), Error> {
        let head = Head::read(tables, self.table)?;
        let inherits_deletion = head.trimmed > 0 && Head::stored(tables, self.table)?.is_none();
        if inherits_deletion {
            renumbering::mark_feed(tables, self.table, tables.version())?;
        }
        Head { limit_bytes: bytes, ..head }.trim_and_store(tables, self.table)
    }

    /// Deletes the feed with its limit and its events, including those that this command emits before or after this call.
    /// Its consumers get `FellBehind`, even if later commands emit to it again. Outside a command, this does nothing.
    ///
    /// A routing key's feed leaves no row behind. In return, all feeds of the same name and slot that have no rows now begin
    /// after this command. So once you delete feeds, a consumer must start at the feed's [position](Self::position) rather than
    /// at 0, and may get `FellBehind` instead of a feed's first event.
    ///
    /// # Errors
    /// Fails if a read fails.
    pub fn delete(self, tables: &mut Writer) -> Result<(), Error> {
        delete(tables, self.table)
    }

    /// Returns the feed's name and routing key.
    #[doc(hidden)]
    pub fn address(self) -> (&'a str, Option<&'a [u8]>) {
        (self.table.name.1, self.table.routing_key())
    }

    /// Decodes an event of a [`FeedPage`] of the feed `name`.
    #[doc(hidden)]
    pub fn decode(name: &str, event: &[u8]) -> Result<E, Error> {
        decode(Table::named(name, None), event)
    }
}

/// Identifies a feed among those that a batch has changed. Nodes exchange these ids, and a collision only causes a needless read.
#[doc(hidden)]
pub fn feed_id(name: &str, routing_key: Option<&[u8]>) -> u64 {
    XxHash3_64::oneshot_with_seed(XxHash3_64::oneshot(name.as_bytes()), routing_key.unwrap_or_default())
}

/// What an encoded event counts towards a feed's limit, and towards a page.
#[doc(hidden)]
pub fn event_bytes(event: &[u8]) -> u64 {
    KEY_BYTES + event.len() as u64
}

fn append(tables: &mut Writer, table: Table<'_>, event: &[u8]) -> Result<(), Error> {
    let position = tables.version();
    let mut head = Head::read(tables, table)?;
    if position == 0 {
        return Ok(());
    }
    if position <= head.trimmed {
        // This command has deleted the feed, or another one in its slot while this one had no rows. No consumer can get the
        // event, but they must all find out that they have fallen behind.
        tables.changed_feeds.push(feed_id(table.name.1, table.routing_key()));
        return Ok(());
    }
    let number = if head.last == position { head.last_count } else { 0 };
    if number == 0 {
        renumbering::mark_feed(tables, table, position)?;
        tables.changed_feeds.push(feed_id(table.name.1, table.routing_key()));
    }
    tables.put(table, key::encode::<(u64, u32)>(&(position, number)), event);
    head.last = position;
    head.last_count = number + 1;
    head.bytes += event_bytes(event);
    tables.count_emitted(event_bytes(event));
    head.trim_and_store(tables, table)
}

fn delete(tables: &mut Writer, table: Table<'_>) -> Result<(), Error> {
    let version = tables.version();
    if version == 0 {
        return Ok(());
    }
    match Head::stored(tables, table)? {
        Some(head) if head.bytes > SMALL_FEED_BYTES => tables.delete_range(table, ..),
        Some(mut head) => {
            head.delete_events_through(tables, table, u64::MAX)?;
            Head::delete(tables, table);
        }
        None => {}
    }
    renumbering::mark_feed(tables, table, version)?;
    tables.changed_feeds.push(feed_id(table.name.1, table.routing_key()));
    match table.slot() {
        Some(_) => set_last_deletion(tables, table, version),
        None => Head::empty_at(version).store(tables, table),
    }
}

/// The position that follows `position` in the feed.
pub(super) fn position_after(tables: &View, table: Table<'_>, position: u64) -> Result<Option<u64>, Error> {
    let next_event = events_after(tables, table, position).next().transpose()?;
    Ok(next_event.map(|(position, _)| position))
}

/// Moves the position `from` to `to`, with the events that `before` has there. No event may lie between the
/// two.
pub(super) fn move_events(
    tables: &mut Writer,
    before: &View,
    table: Table<'_>,
    from: u64,
    to: u64,
) -> Result<(), Error> {
    let first_key = key::encode::<(u64, u32)>(&(from, 0));
    let last_key = key::encode::<(u64, u32)>(&(from, u32::MAX));
    for row in before.range(table, first_key..=last_key) {
        let (old_key, event) = row?;
        let (_, number) = decode_key::<(u64, u32)>(table, &old_key)?;
        tables.delete(table, old_key);
        tables.put(table, key::encode::<(u64, u32)>(&(to, number)), event);
    }
    // A feed whose slot has left must not get a head again.
    let Some(mut head) = Head::stored(tables, table)? else { return Ok(()) };
    if head.last != from && head.trimmed != from {
        return Ok(());
    }
    if head.last == from {
        head.last = to;
    }
    if head.trimmed == from {
        head.trimmed = to;
    }
    head.store(tables, table)
}

/// The events after `position`, each with its own position.
pub(super) fn events_after<'v>(
    tables: &'v View,
    table: Table<'v>,
    position: u64,
) -> impl Iterator<Item = Result<(u64, Vec<u8>), Error>> {
    tables.range(table, key::encode::<(u64, u32)>(&(position, u32::MAX))..).map(move |row| {
        let (key, event) = row?;
        Ok((decode_key::<(u64, u32)>(table, &key)?.0, event))
    })
}

#[doc(hidden)]
impl View {
    /// Whether the feed is known to have, or to have had, events at this position.
    ///
    /// # Errors
    /// If a read fails.
    pub fn feed_has(&self, (name, routing_key): (&str, Option<&[u8]>), position: u64) -> Result<bool, Error> {
        let table = Table::named(name, routing_key);
        Ok(Head::read(self, table)?.trimmed == position
            || self.get(table, key::encode::<(u64, u32)>(&(position, 0)))?.is_some())
    }

    /// Reads about `max_bytes` of the events after a position. The page ends with the last event of a
    /// position.
    ///
    /// # Errors
    /// If a read fails.
    pub fn feed_page(
        &self,
        (name, routing_key): (&str, Option<&[u8]>),
        after: u64,
        max_bytes: u64,
    ) -> Result<FeedPage, Error> {
        let table = Table::named(name, routing_key);
        let Head { trimmed, last, .. } = Head::read(self, table)?;
        if after < trimmed {
            return Ok(FeedPage::Trimmed(trimmed));
        }
        if after >= last {
            return Ok(FeedPage::Events(Vec::new()));
        }
        let mut page: Vec<(u64, Vec<Vec<u8>>)> = Vec::new();
        let mut bytes = 0;
        for event in events_after(self, table, after) {
            let (position, event) = event?;
            let size = event_bytes(&event);
            match page.last_mut() {
                Some((last, events)) if *last == position => events.push(event),
                Some(_) if bytes >= max_bytes => break,
                _ => page.push((position, vec![event])),
            }
            bytes += size;
        }
        Ok(FeedPage::Events(page))
    }
}
