//! `Workload`: puts, deletions, range deletions and scans in several tables, in a mix that each seed draws.
//!
//! Every operation also runs on a `BTreeMap`, and all reads must agree with it. A summary row keeps the digest of that map. So
//! a row that is lost, changed or revived later shows at the next read, whether a flush, a snapshot, a move or a restore did it.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::{Bound, RangeBounds};

use openraft_node::tables::{Prefix, Table, TableError, View, Writer};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use serde::{Deserialize, Serialize};

/// One name is a prefix of another on purpose.
pub(crate) const TABLES: [&str; 3] = ["a", "ab", "rows"];
/// It sorts after all other tables, so a move transfers it last.
pub(crate) const SUMMARIES: &str = "~summaries";

pub(crate) type Rows = [BTreeMap<Vec<u8>, Vec<u8>>; TABLES.len()];

/// The outer error is a failed read, and the inner one a wrong result.
type Verified<T> = Result<Result<T, String>, TableError>;

/// The rows that one command may use.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Scope<'a> {
    Plain,
    Key(&'a str),
}

impl<'a> Scope<'a> {
    fn table(self, name: &'static str) -> Table<'a> {
        match self {
            Self::Plain => Table::new(name),
            Self::Key(key) => Table::slotted(name).of(key),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Summary {
    /// How many commands have run in the scope.
    pub(crate) commands: usize,
    digest: u64,
}

impl Summary {
    pub(crate) fn of(commands: usize, rows: &Rows) -> Self {
        let mut hasher = DefaultHasher::new();
        rows.hash(&mut hasher);
        Self { commands, digest: hasher.finish() }
    }

    pub(crate) fn decode(bytes: &[u8]) -> Self {
        let both = u128::from_be_bytes(bytes.try_into().expect("a summary has 16 bytes"));
        Self { commands: (both >> 64) as usize, digest: both as u64 }
    }

    fn encode(self) -> [u8; 16] {
        ((self.commands as u128) << 64 | u128::from(self.digest)).to_be_bytes()
    }
}

/// Reads all rows of `scope` and compares them with their summary. Returns the number of commands so far, and the rows.
pub(crate) fn verify(tables: &View, scope: Scope<'_>) -> Verified<(usize, Rows)> {
    let mut rows = Rows::default();
    let stored = tables.get(scope.table(SUMMARIES), [])?;
    let stored = stored.map_or(Summary::of(0, &rows), |bytes| Summary::decode(&bytes));
    for (name, rows) in TABLES.into_iter().zip(&mut rows) {
        *rows = tables.range(scope.table(name), ..).collect::<Result<_, _>>()?;
    }
    Ok(match Summary::of(stored.commands, &rows) == stored {
        true => Ok((stored.commands, rows)),
        false => {
            Err(format!("rows in {scope:?} that differ from what its {} commands wrote", stored.commands))
        }
    })
}

/// A mix of operations on tables, identified by a seed.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Workload(pub(crate) u64);

impl Workload {
    /// Runs the operations of the command `name`. They are the same on every replica.
    pub(crate) fn apply(self, tables: &mut Writer, scope: Scope<'_>, name: u64) -> Verified<()> {
        let (commands, mut rows) = match verify(tables, scope)? {
            Ok(found) => found,
            Err(wrong) => return Ok(Err(wrong)),
        };
        let mut draw = Draw::new(self, scope, name);
        for _ in 0..draw.rng.random_range(1..=draw.operations) {
            let at = draw.rng.random_range(0..draw.tables);
            let (table, model) = (scope.table(TABLES[at]), &mut rows[at]);
            draw.change(tables, table, model);
            if let Err(wrong) = draw.compare(tables, table, model)? {
                return Ok(Err(wrong));
            }
        }
        tables.put(scope.table(SUMMARIES), [], Summary::of(commands + 1, &rows).encode());
        Ok(Ok(()))
    }
}

#[derive(Clone, Debug)]
enum Keys {
    Between((Bound<Vec<u8>>, Bound<Vec<u8>>)),
    Prefix(Vec<u8>),
}

impl Keys {
    fn contains(&self, key: &Vec<u8>) -> bool {
        match self {
            Self::Between(bounds) => bounds.contains(key),
            Self::Prefix(prefix) => key.starts_with(prefix),
        }
    }
}

/// Draws the operations of one command.
struct Draw {
    rng: SmallRng,
    tables: usize,
    operations: u32,
    longest_key: usize,
    largest_value: usize,
    range_deletions_percent: u32,
}

impl Draw {
    fn new(Workload(seed): Workload, scope: Scope<'_>, name: u64) -> Self {
        let mut mix = SmallRng::seed_from_u64(seed);
        // The rows of a routing key must stay small enough to move.
        let sizes = if let Scope::Plain = scope { [40, 600, 9_000] } else { [10, 100, 900] };
        Self {
            tables: mix.random_range(1..=TABLES.len()),
            operations: mix.random_range(3..=8),
            longest_key: mix.random_range(2..=3),
            largest_value: sizes[mix.random_range(0..3)],
            range_deletions_percent: mix.random_range(8..35),
            rng: SmallRng::seed_from_u64(mix.random::<u64>() ^ name),
        }
    }

    /// There are so few keys that ranges often overlap, nest and touch. The bytes are those at which bounds carry over.
    fn key(&mut self) -> Vec<u8> {
        let length = self.rng.random_range(0..=2 * self.longest_key).min(self.longest_key);
        (0..length).map(|_| [0, 1, 0xfe, 0xff][self.rng.random_range(0..4)]).collect()
    }

    fn keys(&mut self) -> Keys {
        if self.rng.random_ratio(1, 4) {
            return Keys::Prefix(self.key());
        }
        let mut ends = [self.key(), self.key()];
        // A range that ends before it starts is empty.
        if !self.rng.random_ratio(1, 8) {
            ends.sort();
        }
        let bound = |key| match self.rng.random_range(0..9) {
            0 => Bound::Unbounded,
            1..5 => Bound::Included(key),
            _ => Bound::Excluded(key),
        };
        Keys::Between(ends.map(bound).into())
    }

    fn change(&mut self, tables: &mut Writer, table: Table<'_>, model: &mut BTreeMap<Vec<u8>, Vec<u8>>) {
        if self.rng.random_ratio(self.range_deletions_percent, 100) {
            let keys = self.keys();
            model.retain(|key, _| !keys.contains(key));
            return match keys {
                Keys::Between(bounds) => tables.delete_range(table, bounds),
                Keys::Prefix(prefix) => tables.delete_range(table, Prefix(prefix)),
            };
        }
        let key = self.key();
        if self.rng.random_ratio(1, 5) {
            tables.delete(table, &key);
            model.remove(&key);
        } else {
            let largest = if self.rng.random_ratio(1, 8) { self.largest_value } else { 8 };
            let value = vec![self.rng.random::<u8>(); self.rng.random_range(0..=largest)];
            tables.put(table, &key, &value);
            model.insert(key, value);
        }
    }

    /// Reads one key, and scans one range from its start, from its end, or from both.
    fn compare(
        &mut self,
        tables: &View,
        table: Table<'_>,
        model: &BTreeMap<Vec<u8>, Vec<u8>>,
    ) -> Verified<()> {
        let (key, keys, backwards) = (self.key(), self.keys(), self.rng.random_range(0..=2));
        if tables.get(table, &key)?.as_ref() != model.get(&key) {
            return Ok(Err(format!("a wrong value for {key:?} in {table:?}")));
        }
        let mut expected = model.iter().filter(|(key, _)| keys.contains(key));
        let mut found = match keys.clone() {
            Keys::Between(bounds) => tables.range(table, bounds),
            Keys::Prefix(prefix) => tables.range(table, Prefix(prefix)),
        };
        loop {
            let (row, expected) = match self.rng.random_ratio(backwards, 2) {
                true => (found.next_back(), expected.next_back()),
                false => (found.next(), expected.next()),
            };
            if row.transpose()?.as_ref().map(|(key, value)| (key, value)) != expected {
                return Ok(Err(format!("a wrong scan of {keys:?} in {table:?}")));
            }
            if expected.is_none() {
                return Ok(Ok(()));
            }
        }
    }
}
