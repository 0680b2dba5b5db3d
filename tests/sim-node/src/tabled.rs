//! The [`Ledger`] in the library's tables, beside a model in memory.
//!
//! Replies, answers and snapshots come from the tables alone. The reads are careless on purpose: they take an error for a missing
//! row, and the library must fail the call all the same. After each batch, the tables must show what the model does.

use std::io::{Read, Write as WriteBytes};
use std::path::Path;
use std::sync::Arc;

use openraft_adapters::codec::{decode_value, encode_value};
use openraft_adapters::system::fs::File;
use openraft_node::tables::{Migration, SlottedTable, Table, TableApp, View, Writer};
use openraft_node::{App, LogId, Protocol, StateError};
use openraft_tables::Pool;
use parking_lot::Mutex;

use crate::database::{Shown, show};
use crate::journal::{self, Content};
use crate::ledger::{Ballast, FLAWS, Ledger, POSITION, Position, Write, Written};
use crate::workload::{self, Scope, Workload};

/// The name of the write that has set each key.
const KEYS: Table = Table::new("keys");
/// The ballast of each key, in pieces by their numbers.
const BALLAST: SlottedTable = Table::slotted("ballast");
const PIECE_BYTES: usize = 700;
/// The names of all writes, and the names of the last few by their indexes.
const NAMES: Table = Table::new("names");
const RECENT: Table = Table::new("recent");
const RECENT_NAMES: usize = 3;
/// The position, and what was wrong.
const HEAD: Table = Table::new("head");

/// So few pages that most reads go to the disk.
pub(crate) const CACHE_BYTES: usize = 16 << 10;
/// The names grow all the time, so they are compared only after one batch in so many.
const COMPARES_NAMES_ONE_IN: u64 = 16;

pub(crate) struct Tabled {
    group: u64,
    /// Its rows are not part of snapshots or the hash, so they may differ between replicas.
    workload: Workload,
    /// `None` until the first call that needs it, which reads it from the tables.
    model: Mutex<Option<Ledger>>,
    /// The model after the last batch that was published.
    shown: Arc<Shown>,
}

impl Tabled {
    pub(crate) fn new(group: u64, workload: Workload) -> Self {
        Self { group, workload, model: Mutex::default(), shown: Arc::default() }
    }

    /// No lock may be held during a read of the disk.
    fn take_model(&self, tables: &View) -> Ledger {
        let model = self.model.lock().take();
        model.unwrap_or_else(|| ledger_in(tables, true))
    }
}

fn number(bytes: &[u8]) -> u64 {
    u64::from_be_bytes(bytes.try_into().expect("a number has eight bytes"))
}

fn name_of(tables: &View, key: u8) -> Option<u64> {
    tables.get(KEYS, [key]).ok()?.map(|name| number(&name))
}

fn head(tables: &View) -> (Position, Option<String>) {
    tables
        .get(HEAD, [])
        .ok()
        .flatten()
        .map(|head| decode_value(&head).expect("it is a head"))
        .unwrap_or_default()
}

fn ledger_in(tables: &View, with_names: bool) -> Ledger {
    let mut ledger = Ledger::default();
    for (key, name) in tables.range(KEYS, ..).flatten() {
        let mut pieces: Vec<_> =
            tables.range(BALLAST.of(&key), ..).rev().flatten().map(|(_, piece)| piece).collect();
        pieces.reverse();
        ledger
            .keys
            .insert(key[0], (number(&name), Ballast(String::from_utf8_lossy(&pieces.concat()).into_owned())));
    }
    if with_names {
        ledger.names = tables.range(NAMES, ..).flatten().map(|(name, _)| number(&name)).collect();
    }
    (ledger.position, ledger.wrong) = head(tables);
    ledger
}

fn set(tables: &mut Writer, key: u8, name: u64, Ballast(ballast): &Ballast) {
    tables.put(KEYS, [key], name.to_be_bytes());
    tables.delete_range(BALLAST.of(&[key]), ..);
    for (number, piece) in (0_u16..).zip(ballast.as_bytes().chunks(PIECE_BYTES)) {
        tables.put(BALLAST.of(&[key]), number.to_be_bytes(), piece);
    }
}

fn fill(tables: &mut Writer, ledger: &Ledger) {
    ledger.keys.iter().for_each(|(key, (name, ballast))| set(tables, *key, *name, ballast));
    ledger.names.iter().for_each(|name| tables.put(NAMES, name.to_be_bytes(), []));
    tables.put(HEAD, [], encode_value(&(ledger.position, &ledger.wrong)));
}

/// Keeps the last few names. A row that comes back after its deletion shows in their count.
fn note_recent(tables: &mut Writer, index: u64, name: u64) -> Result<(), String> {
    tables.put(RECENT, index.to_be_bytes(), name.to_be_bytes());
    let recent: Vec<_> = tables.range(RECENT, ..).flatten().map(|(index, _)| index).collect();
    if recent.len() > RECENT_NAMES {
        tables.delete(RECENT, &recent[0]);
    }
    if recent.len() > RECENT_NAMES + 1 {
        Err(format!("{} recent names in its tables", recent.len()))
    } else {
        Ok(())
    }
}

/// The index of the last write that the tables in the directory `state` have, if they can be read.
pub(crate) fn last_write(state: &Path) -> Option<u64> {
    let tables = openraft_tables::Store::inspect(state, &Pool::default(), CACHE_BYTES).ok()?;
    Some(head(&tables.view()).0.index)
}

impl Protocol for Tabled {
    type Command = Write;
    type Reply = Written;
    type Query = u8;
    type Answer = Option<u64>;
}

impl TableApp for Tabled {
    fn apply(&self, tables: &mut Writer, log_id: LogId<u64>, write: &Write) -> Result<Written, StateError> {
        let mut model = self.take_model(tables);
        let flaws = model.query(FLAWS);
        let expected = model.apply(log_id, write);
        if model.query(FLAWS) != flaws {
            set(tables, FLAWS, write.name, &Ballast::default());
        }
        let written =
            Written { found: name_of(tables, write.key), position: head(tables).0.after(log_id, write) };
        if write.expect.is_none_or(|expected| expected == written.found) {
            set(tables, write.key, write.name, &write.ballast);
        }
        tables.put(NAMES, write.name.to_be_bytes(), []);
        if let Err(wrong) = note_recent(tables, log_id.index, write.name) {
            model.wrong.get_or_insert(wrong);
        }
        if let Ok(Err(wrong)) = self.workload.apply(tables, Scope::Plain, write.name) {
            model.wrong.get_or_insert(wrong);
        }
        if written != expected {
            model
                .wrong
                .get_or_insert(format!("replied {written:?} from its tables, and the model {expected:?}"));
        }
        tables.put(HEAD, [], encode_value(&(written.position, &model.wrong)));
        *self.model.lock() = Some(model);
        Ok(written)
    }

    fn query(tables: &View, key: u8) -> Result<Option<u64>, StateError> {
        Ok(if key == POSITION { Some(head(tables).0.index) } else { name_of(tables, key) })
    }

    fn published(&self, tables: &View) -> Result<(), StateError> {
        let mut model = self.take_model(tables);
        let with_names = model.position.index.is_multiple_of(COMPARES_NAMES_ONE_IN);
        let found = ledger_in(tables, with_names);
        if let Ok(Err(wrong)) = workload::verify(tables, Scope::Plain) {
            model.wrong.get_or_insert(wrong);
        }
        tables.check()?;
        if (&found.keys, found.position) != (&model.keys, model.position)
            || with_names && found.names != model.names
        {
            model
                .wrong
                .get_or_insert(format!("other tables than its model at the entry {}", model.position.index));
        }
        *self.shown.lock() = Arc::new(model.clone());
        *self.model.lock() = Some(model);
        show(self.group, &self.shown);
        Ok(())
    }

    fn snapshot(tables: &View, out: &mut dyn WriteBytes) -> Result<(), StateError> {
        Ok(ledger_in(tables, true).snapshot(out)?)
    }

    fn restore(&self, tables: &mut Writer, input: &mut dyn Read) -> Result<(), StateError> {
        fill(tables, &<Ledger as App>::restore(input)?);
        Ok(())
    }

    fn hash(tables: &View) -> Result<Option<u64>, StateError> {
        Ok(Some(head(tables).0.chain ^ name_of(tables, FLAWS).unwrap_or(0)))
    }

    fn size(tables: &View) -> Result<u64, StateError> {
        Ok(ledger_in(tables, false).size())
    }

    fn migration(&self) -> Option<Migration> {
        Some(Migration::new(journal::FILE, |file, tables| {
            let content = Content::read(&mut File::open(file)?)?;
            fill(tables, &content.ledger);
            Ok(content.records.into_iter().collect())
        }))
    }
}
