//! Random batches, and what they must do.

use std::collections::BTreeMap;
use std::ops::Bound::{self, Excluded, Included, Unbounded};
use std::ops::RangeBounds;

use openraft_tables::{Error, Store, Table, View, Writer};
use rand::Rng;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;

pub(crate) const DATA: Table = Table::new("data");

type Keys = (Bound<Vec<u8>>, Bound<Vec<u8>>);

pub(crate) fn tables() -> [Table<'static>; 4] {
    let slotted = Table::slotted("data");
    [DATA, Table::new("other"), slotted.of("a"), slotted.of(&[255, 255])]
}

#[derive(Clone, Debug)]
pub(crate) enum Change {
    Put(Vec<u8>, Vec<u8>),
    Delete(Vec<u8>),
    DeleteRange(Keys),
}

pub(crate) type Batch = Vec<(usize, Change)>;

/// Short keys of few bytes, so that they meet, follow each other directly, and begin with each other.
pub(crate) fn key(rng: &mut SmallRng) -> Vec<u8> {
    (0..rng.random_range(0..5)).map(|_| *[0, 1, 7, 254, 255].choose(rng).unwrap()).collect()
}

pub(crate) fn keys(rng: &mut SmallRng) -> Keys {
    let from = key(rng);
    let to = if rng.random() { key(rng) } else { [&from[..], &key(rng)].concat() };
    let mut bound = |key| match rng.random_range(0..9) {
        0 => Unbounded,
        1..4 => Excluded(key),
        _ => Included(key),
    };
    (bound(from), bound(to))
}

pub(crate) fn batch(rng: &mut SmallRng) -> Batch {
    let change = |rng: &mut SmallRng| match rng.random_range(0..40) {
        0 => Change::DeleteRange(keys(rng)),
        1..8 => Change::Delete(key(rng)),
        8 => Change::Put(key(rng), vec![rng.random(); rng.random_range(3_000..9_000)]),
        _ => Change::Put(key(rng), vec![rng.random(); rng.random_range(0..200)]),
    };
    (0..rng.random_range(1..20)).map(|_| (rng.random_range(0..tables().len()), change(rng))).collect()
}

pub(crate) fn carry_out(writer: &mut Writer, batch: &[(usize, Change)]) {
    for (table, change) in batch {
        match change {
            Change::Put(key, value) => writer.put(tables()[*table], key, value),
            Change::Delete(key) => writer.delete(tables()[*table], key),
            Change::DeleteRange(keys) => writer.delete_range(tables()[*table], keys.clone()),
        }
    }
}

/// One batch that cannot fail by itself.
pub(crate) fn write(store: &Store, work: impl FnOnce(&mut Writer)) -> Result<(), Error> {
    store.write(|writer| {
        work(writer);
        Ok(())
    })
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Model([BTreeMap<Vec<u8>, Vec<u8>>; 4]);

impl Model {
    pub(crate) fn of(view: &View) -> Result<Self, Error> {
        let [a, b, c, d] = tables().map(|table| view.range(table, ..).collect::<Result<_, _>>());
        Ok(Self([a?, b?, c?, d?]))
    }

    pub(crate) fn apply(&mut self, batch: &[(usize, Change)]) {
        for (table, change) in batch {
            let table = &mut self.0[*table];
            match change {
                Change::Put(key, value) => drop(table.insert(key.clone(), value.clone())),
                Change::Delete(key) => drop(table.remove(key)),
                Change::DeleteRange(keys) => table.retain(|key, _| !keys.contains(key)),
            }
        }
    }

    /// Makes some reads, and panics if an answer is wrong.
    pub(crate) fn ask(&self, view: &View, rng: &mut SmallRng) -> Result<(), Error> {
        let (number, key, keys) = (rng.random_range(0..self.0.len()), key(rng), keys(rng));
        let (table, own) = (tables()[number], &self.0[number]);
        assert_eq!(view.get(table, &key)?.as_ref(), own.get(&key), "{key:?}");
        let mut expected = own.iter().filter(|(key, _)| keys.contains(*key));
        let (mut rows, share_from_the_end) = (view.range(table, keys.clone()), rng.random_range(0..=2));
        loop {
            let (row, expected) = match rng.random_ratio(share_from_the_end, 2) {
                true => (rows.next_back().transpose()?, expected.next_back()),
                false => (rows.next().transpose()?, expected.next()),
            };
            assert!(
                row.as_ref().map(|(key, value)| (key, value)) == expected,
                "{keys:?}: {row:?} for {expected:?}"
            );
            if row.is_none() {
                return Ok(());
            }
        }
    }

    /// Asks for every key, and then for all of them in order. Panics if an answer is wrong.
    pub(crate) fn ask_all(&self, view: &View) -> Result<(), Error> {
        for (table, rows) in tables().into_iter().zip(&self.0) {
            for (key, value) in rows {
                assert!(view.get(table, key)?.as_ref() == Some(value), "{key:?}");
            }
        }
        assert!(Self::of(view)? == *self);
        Ok(())
    }
}
