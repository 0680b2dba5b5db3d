//! Reads the slots of a state in the library's tables: to list their rows, to move them, and to follow their feeds.
//!
//! Each answer comes from a single view. Where a request depends on which slots the group serves or has frozen, that
//! is checked in the same view.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::ops::RangeInclusive;

use bytes::Bytes;
use openraft_adapters::codec::{decode_value, encode_value};
use openraft_adapters::system::scaled;
use openraft_client::shared::first_slot;
use openraft_client::{ListedRow, Listing, Page, ReadError, SLOTS, slot_of};
use openraft_tables::{FeedPage, View};

use super::app::DiskApp;
use super::error::StateError;
use super::records::{RECORDS, key_of_row, row_in};
use crate::plan::local::keyed::moved;
use crate::plan::stored::copying::{Cursor, Position};
use crate::plan::stored::messages::{
    FeedAnswer, FeedRequest, Part, Sizes, TableQuery, Update, UpdateRequest,
};
use crate::plan::stored::owned_slots::{Content, OWNED_SLOTS, OwnedSlots, Transit};

/// The size limit for one part of an export or an update.
const PART_BYTES: u64 = 4 << 20;
/// A page of a listing ends with the row that reaches this size.
const PAGE_BYTES: usize = 1 << 20;
pub(crate) const FEED_PAGE_BYTES: u64 = 256 << 10;
/// How far the last row or command may take an update beyond the requested size. The rest is cut off, because
/// an answer must fit into a forwarded reply.
const MAX_EXCESS_BYTES: u64 = 40 << 20;
/// How many bytes of rows one request measures.
const MEASURE_PAGE_BYTES: u64 = 16 << 20;
/// This many bytes at the start of a snapshot show whether it has the library's format. They include the hash.
const SNAPSHOT_HEADER_BYTES: usize = 10;

/// The group's owned slots, as of this view.
pub(crate) fn owned_slots_in(tables: &View) -> Result<Option<OwnedSlots>, StateError> {
    let key = key_of_row(OWNED_SLOTS);
    let Some(record) = tables.get(RECORDS, &key)? else { return Ok(None) };
    let row = row_in(&key, &record)?;
    decode_value(&row.value).map(Some).map_err(StateError::damaged)
}

/// Returns the encoded answer to `request`. `tables` must be those of `view`.
///
/// The inner error says that the slots have moved. The outer one is a failed read.
pub(super) fn answer<A: DiskApp>(
    view: &A::View,
    tables: &View,
    request: TableQuery,
) -> Result<Result<Vec<u8>, ReadError>, StateError> {
    let encoded = match request {
        TableQuery::Obstacle => Some(encode_value(&resize_blocker::<A>(view, tables)?)),
        TableQuery::HasRows(slots) => Some(encode_value(&tables.has_rows_in(&slots)?)),
        TableQuery::Weigh(slots, max_bytes) => Some(encode_value(&tables.weigh_slots(&slots, max_bytes)?)),
        TableQuery::Export { epoch, offset } => {
            export_frozen(tables, epoch, offset)?.as_ref().map(encode_value)
        }
        TableQuery::List(listing) => list(tables, listing)?.as_ref().map(encode_value),
        TableQuery::HashesWrites => Some(encode_value(&uses_hash_of_writes::<A>(view, tables)?)),
        TableQuery::Measure(slots, cursor) => Some(encode_value(&measure(tables, &slots, &cursor)?)),
        TableQuery::Feed(request) => feed_events(tables, &request)?.as_ref().map(encode_value),
        TableQuery::FeedHas(request) => feed_has(tables, &request)?.as_ref().map(encode_value),
        TableQuery::Update(request) => Some(encode_value(&update(tables, request)?)),
    };
    Ok(encoded.ok_or_else(moved))
}

/// Why the slots of this state cannot move, if there is a reason.
fn resize_blocker<A: DiskApp>(view: &A::View, tables: &View) -> Result<Option<String>, StateError> {
    if let Some(name) = tables.plain_table()? {
        return Ok(Some(format!(
            "table {name} has rows but is not slotted, so the groups cannot be resized: use `Table::slotted`"
        )));
    }
    // Both calls fail once their buffer is full, which keeps them from reading the whole state.
    let mut app_header = [0; SNAPSHOT_HEADER_BYTES];
    let mut default_header = [0; SNAPSHOT_HEADER_BYTES];
    let _ = A::snapshot(view, &mut app_header.as_mut_slice());
    let _ = tables.export(&mut default_header.as_mut_slice());
    if app_header != default_header {
        let reason = "the application has its own snapshot format, which would miss rows in transit, so the \
                      groups cannot be resized";
        return Ok(Some(reason.to_owned()));
    }
    Ok(None)
}

/// Whether the application's hash is the tables' hash of all writes.
fn uses_hash_of_writes<A: DiskApp>(view: &A::View, tables: &View) -> Result<bool, StateError> {
    let Some(hash_of_writes) = tables.hash_of_writes() else { return Ok(false) };
    Ok(A::hash(view)? == Some(hash_of_writes))
}

fn measure(tables: &View, slots: &RangeInclusive<u16>, cursor: &Cursor) -> Result<Sizes, StateError> {
    let mut bytes_by_slot = BTreeMap::new();
    let next_cursor = tables.measure_page(slots, cursor, scaled(MEASURE_PAGE_BYTES), &mut bytes_by_slot)?;
    Ok((bytes_by_slot, next_cursor))
}

/// The part of the frozen rows that starts at byte `offset`, with the length and checksum of all of them.
/// `None` unless the group has frozen slots in this `epoch`.
fn export_frozen(tables: &View, epoch: u64, offset: u64) -> Result<Option<Part>, StateError> {
    let Some(owned_slots) = owned_slots_in(tables)? else { return Ok(None) };
    if owned_slots.epoch != epoch {
        return Ok(None);
    }
    let Transit::Leaving(frozen) = owned_slots.transit else { return Ok(None) };

    let mut window = Window::starting_at(offset);
    for range in frozen.ranges() {
        tables.export_slots(&range, &mut window)?;
    }
    let content = Content { length: window.stream_length, checksum: window.hasher.finalize() };
    Ok(Some(Part { content, bytes: window.kept.into() }))
}

/// The next part of an early copy: changes from the journal, followed by rows. `None` if that journal is gone, or
/// does not contain the requested position.
fn update(tables: &View, request: UpdateRequest) -> Result<Option<Update>, StateError> {
    let Some(journal) = tables.journal()? else { return Ok(None) };
    let from = request.at;
    // A copy must never continue over a gap.
    if journal.id != request.journal || !(journal.start..=journal.end).contains(&from.changes) {
        return Ok(None);
    }
    let change_bytes = request.change_bytes.min(PART_BYTES);
    let row_bytes = request.row_bytes.min(PART_BYTES);

    let mut bytes = Vec::new();
    let changes = tables.export_journal(from.changes, change_bytes, &mut bytes)?;
    let has_space_for_rows = row_bytes > 0 && bytes.len() as u64 <= PART_BYTES;
    let rows = match from.rows {
        Some(cursor) if has_space_for_rows => {
            tables.export_page(&journal.slots, &cursor, row_bytes, &mut bytes)?
        }
        unchanged => unchanged,
    };

    let length = bytes.len() as u64;
    let max_answer_bytes = change_bytes + row_bytes + scaled(MAX_EXCESS_BYTES);
    let start = request.offset.min(length);
    let end = request.offset.saturating_add(max_answer_bytes).min(length);
    Ok(Some(Update {
        bytes: Bytes::from(bytes).slice(start as usize..end as usize),
        is_truncated: end < length,
        at: Position { changes, rows },
        journal: journal.start..journal.end,
    }))
}

/// Whether the group serves a feed. One without a routing key is not tied to a slot.
fn serves_feed(tables: &View, routing_key: Option<&[u8]>) -> bool {
    let Some(key) = routing_key else { return true };
    tables.slots().is_none_or(|served| served.contains(slot_of(key)))
}

/// `None` unless the group serves the feed's slot.
fn feed_events(tables: &View, request: &FeedRequest) -> Result<Option<FeedAnswer>, StateError> {
    let routing_key = request.routing_key.as_deref();
    if !serves_feed(tables, routing_key) {
        return Ok(None);
    }
    let answer =
        match tables.feed_page((&request.table, routing_key), request.after, scaled(FEED_PAGE_BYTES))? {
            FeedPage::Events(events) => FeedAnswer::Events(events),
            FeedPage::Trimmed(position) => FeedAnswer::Trimmed(position),
        };
    Ok(Some(answer))
}

/// Whether the feed has the requested position. `None` unless the group serves the feed's slot.
fn feed_has(tables: &View, request: &FeedRequest) -> Result<Option<bool>, StateError> {
    let routing_key = request.routing_key.as_deref();
    if !serves_feed(tables, routing_key) {
        return Ok(None);
    }
    Ok(Some(tables.feed_has((&request.table, routing_key), request.after)?))
}

/// Computes the length and checksum of a whole stream, but keeps only [`PART_BYTES`] of it.
struct Window {
    /// Where in the stream the kept bytes start.
    offset: u64,
    stream_length: u64,
    hasher: crc32fast::Hasher,
    kept: Vec<u8>,
}

impl Window {
    fn starting_at(offset: u64) -> Self {
        Self { offset, stream_length: 0, hasher: crc32fast::Hasher::new(), kept: Vec::new() }
    }

    /// Converts an offset in the stream to an index into the next write, clamped to the bounds of that write.
    fn index_in(&self, next_write: &[u8], stream_offset: u64) -> usize {
        stream_offset.saturating_sub(self.stream_length).min(next_write.len() as u64) as usize
    }
}

impl Write for Window {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let start = self.index_in(bytes, self.offset);
        let end = self.index_in(bytes, self.offset.saturating_add(PART_BYTES));
        self.kept.extend_from_slice(&bytes[start..end]);
        self.hasher.update(bytes);
        self.stream_length += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// One page of a listing. It stays within one range of served slots. `None` unless the group serves the slot in
/// which the page begins.
fn list(tables: &View, mut listing: Listing) -> Result<Option<Page>, StateError> {
    let Some(served) = tables.slots() else { return Ok(None) };
    let Some(range) = first_slot(&listing).and_then(|slot| served.range_of(slot)) else { return Ok(None) };
    let last_slot = *range.end();

    let mut page = Page::default();
    let mut page_bytes = 0;
    let next_key =
        tables.list_slots(&listing.table, &listing.from, last_slot, |routing_key, key, value| {
            page.rows.push(listed_row(routing_key, key, value));
            page_bytes += routing_key.len() + key.len() + value.len();
            page.rows.len() < listing.limit as usize && page_bytes < PAGE_BYTES
        })?;

    if let Some(from) = next_key.or_else(|| start_of_slot_after(last_slot)) {
        listing.from = from;
        page.next = Some(listing);
    }
    Ok(Some(page))
}

fn listed_row(routing_key: &[u8], key: &[u8], value: &[u8]) -> ListedRow {
    let mut row = ListedRow::default();
    row.routing_key = routing_key.to_vec();
    row.key = key.to_vec();
    row.value = value.to_vec();
    row
}

/// The stored key at which the next slot begins. `None` after the last slot.
fn start_of_slot_after(slot: u16) -> Option<Vec<u8>> {
    let next_slot = slot + 1;
    if next_slot < SLOTS { Some(next_slot.to_be_bytes().to_vec()) } else { None }
}
