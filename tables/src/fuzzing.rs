//! The decoders of this crate as plain functions, for property tests and fuzzing. Not for applications.

use openraft_adapters::fuzzing::{Cut, Decoder};

use crate::file::samples;
use crate::moving::{DELETION, Item, RANGE_DELETION, read_piece};
use crate::stream::{self, END, ROW, TABLE, push_item};

/// The decoders of this crate.
pub const DECODERS: &[Decoder] = &[
    Decoder {
        // Reads the snapshots that peers send, and those in backups.
        // Limits: memory only for bytes that have arrived; valid names; tables and keys in order.
        name: "table_snapshot",
        decode: snapshot,
        seeds: || {
            vec![whole_snapshot(None, Vec::new()), whole_snapshot(Some(7), items(&["p:data", "s:objects"]))]
        },
        guarded: false,
        cut: Cut::Refused,
        memory_base: 3 << 16,
        memory_per_byte: 8,
    },
    Decoder {
        // Reads the rows of moving slots.
        // Limits: the stated lengths; a table before the first row.
        name: "table_pieces",
        decode: pieces,
        seeds: || {
            let mut changes = items(&["a"]);
            push_item(&mut changes, DELETION, &[b"k"]);
            push_item(&mut changes, RANGE_DELETION, &[b"k", b"l"]);
            vec![items(&["objects"]), items(&["a", "b"]), changes]
        },
        guarded: false,
        cut: Cut::Whole,
        memory_base: 1 << 10,
        memory_per_byte: 4,
    },
    Decoder {
        // Reads a page of the file and the rows of redb's own tables, whatever its checksum. Three bytes of shape come first.
        // Limits: every offset lies within the page.
        name: "table_page",
        decode: samples::page,
        seeds: samples::pages,
        guarded: false,
        cut: Cut::Refused,
        memory_base: 1 << 10,
        memory_per_byte: 16,
    },
    Decoder {
        // Reads one commit of the file's header, whatever its checksum.
        // Limits: a known version; page numbers within their region.
        name: "table_commit",
        decode: samples::commit,
        seeds: samples::commits,
        guarded: false,
        cut: Cut::Refused,
        memory_base: 1 << 10,
        memory_per_byte: 2,
    },
];

fn whole_snapshot(hash: Option<u64>, items: Vec<u8>) -> Vec<u8> {
    [stream::header(hash), items, vec![END]].concat()
}

/// Encodes three rows for each table.
fn items(tables: &[&str]) -> Vec<u8> {
    let mut out = Vec::new();
    for name in tables {
        push_item(&mut out, TABLE, &[name.as_bytes()]);
        (0..3).for_each(|number| push_item(&mut out, ROW, &[&vec![b'k'; number], &vec![b'v'; 20 * number]]));
    }
    out
}

fn snapshot(mut input: &[u8]) -> Result<Vec<u8>, String> {
    let hash = stream::read_header(&mut input).map_err(|error| error.to_string())?;
    let mut out = stream::header(hash);
    let mut table = None;
    let read = stream::read_rows(&mut input, &mut |name, key, value| {
        if table.replace(name.owned()) != Some(name.owned()) {
            push_item(&mut out, TABLE, &[name.to_string().as_bytes()]);
        }
        push_item(&mut out, ROW, &[key, value]);
        Ok(())
    });
    read.map_err(|error| error.to_string())?;
    out.push(END);
    if input.is_empty() { Ok(out) } else { Err("bytes are left over".to_owned()) }
}

fn pieces(input: &[u8]) -> Result<Vec<u8>, String> {
    let mut out = Vec::new();
    let mut table = None;
    let read = read_piece(input, |name, item| {
        if table.replace(name) != Some(name) {
            push_item(&mut out, TABLE, &[name.as_bytes()]);
        }
        match item {
            Item::Row(key, value) => push_item(&mut out, ROW, &[key, value]),
            Item::Deletion(key) => push_item(&mut out, DELETION, &[key]),
            Item::RangeDeletion(from, end) => push_item(&mut out, RANGE_DELETION, &[from, end]),
        }
    });
    match read.map_err(|error| error.to_string())? {
        // The last table may have no rows yet.
        (last, []) if last.get(5..) != table.map(str::as_bytes) => Ok([&out, last].concat()),
        (_, []) => Ok(out),
        _ => Err("it ends in the middle of an item".to_owned()),
    }
}
