//! Rows that gain fields over three releases.

use std::collections::BTreeMap;
use std::fmt::Debug;

use openraft_tables::{
    AddedFields, Error, FieldWriter, Pool, Rules, Slotted, Store, Table, TypedTable, Versioned,
    VersionedTable, Writer,
};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tempfile::TempDir;

use crate::seeds;

const NAME: &str = "rows";
/// The application versions of the second and the third release. The latter takes two bytes.
const SECOND: u16 = 1;
const THIRD: u16 = 300;

/// A row as the second release knows it. `F` is the row of the first.
#[derive(Clone, Debug, PartialEq)]
struct Second<F> {
    first: F,
    label: Option<Vec<u8>>,
}

#[derive(Clone, Debug, PartialEq)]
struct Third<F> {
    first: F,
    label: Option<Vec<u8>>,
    count: Option<u64>,
}

trait FirstForm: Clone + Debug + PartialEq + Serialize + DeserializeOwned {}

impl<F: Clone + Debug + PartialEq + Serialize + DeserializeOwned> FirstForm for F {}

impl<F: FirstForm> Versioned for Second<F> {
    type First = F;

    fn read(first: F, added: &mut AddedFields) -> Result<Self, Error> {
        Ok(Self { first, label: added.read(SECOND)? })
    }

    fn write(&self, added: &mut FieldWriter) -> Result<F, Error> {
        added.write(SECOND, &self.label.clone().unwrap_or_default())?;
        Ok(self.first.clone())
    }
}

impl<F: FirstForm> Versioned for Third<F> {
    type First = F;

    fn read(first: F, added: &mut AddedFields) -> Result<Self, Error> {
        Ok(Self { first, label: added.read(SECOND)?, count: added.read(THIRD)? })
    }

    // The order of the calls must not matter.
    fn write(&self, added: &mut FieldWriter) -> Result<F, Error> {
        added.write(THIRD, &self.count.unwrap_or_default())?;
        added.write(SECOND, &self.label.clone().unwrap_or_default())?;
        Ok(self.first.clone())
    }
}

struct Replica {
    store: Store,
    _directory: TempDir,
}

impl Replica {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let store = Store::open(directory.path(), &Pool::default(), 1 << 20).unwrap();
        Self { store, _directory: directory }
    }

    fn run(
        &self,
        app_version: u16,
        command: impl FnOnce(&mut Writer) -> Result<(), Error>,
    ) -> Result<(), Error> {
        self.store.write(|tables| {
            tables.set_rules(Rules { app_version, ..Rules::default() });
            tables.command(1, None, command).expect("it may use any slot")
        })
    }

    fn hash(&self) -> u64 {
        self.store.view().hash_of_writes().unwrap()
    }

    fn stored(&self, key: &str) -> Vec<u8> {
        self.store.view().get(Table::new(NAME), key).unwrap().unwrap()
    }

    fn store_bytes(&self, key: &str, bytes: &[u8]) {
        let put = |tables: &mut Writer| {
            tables.put(Table::new(NAME), key, bytes);
            Ok(())
        };
        self.run(0, put).unwrap();
    }
}

type Pair = (String, u16);

const SECOND_ROWS: VersionedTable<String, Second<Pair>> = VersionedTable::new(NAME);
const THIRD_ROWS: VersionedTable<String, Third<Pair>> = VersionedTable::new(NAME);

fn full_row() -> Third<Pair> {
    Third { first: ("ab".to_owned(), 128), label: Some(vec![7, 8]), count: Some(5) }
}

#[test]
fn the_stored_bytes_never_change() {
    let replica = Replica::new();
    let forms: [(u16, &[u8]); 4] = [
        (0, b"\x02ab\x80\x01"),
        (SECOND, b"\x02ab\x80\x01\x01\x03\x02\x07\x08"),
        (THIRD - 1, b"\x02ab\x80\x01\x01\x03\x02\x07\x08"),
        (THIRD, b"\x02ab\x80\x01\x01\x03\x02\x07\x08\xac\x02\x01\x05"),
    ];
    for (app_version, bytes) in forms {
        replica.run(app_version, |tables| THIRD_ROWS.put(tables, "key", &full_row())).unwrap();
        assert_eq!(replica.stored("key"), bytes, "at version {app_version}");
    }
}

/// Mostly bytes that also occur in the header of an addition.
fn confusing_byte(rng: &mut SmallRng) -> u8 {
    match rng.random_range(0..8) {
        0 => rng.random(),
        1 => 0xac,
        _ => rng.random_range(0..4),
    }
}

fn confusing_bytes(rng: &mut SmallRng) -> Vec<u8> {
    let length = if rng.random_ratio(1, 20) { rng.random_range(120..140) } else { rng.random_range(0..6) };
    (0..length).map(|_| confusing_byte(rng)).collect()
}

/// Gives the same writes to a replica of each release that may run, while the version rises.
fn check_three_releases<F: FirstForm>(seed: u64, draw: fn(&mut SmallRng) -> F) {
    let first_rows = Slotted::<TypedTable<u8, F>>::new(NAME).of("tenant");
    let second_rows = Slotted::<VersionedTable<u8, Second<F>>>::new(NAME).of("tenant");
    let third_rows = Slotted::<VersionedTable<u8, Third<F>>>::new(NAME).of("tenant");
    let mut rng = SmallRng::seed_from_u64(seed);
    let first = Replica::new();
    let second = Replica::new();
    let third = Replica::new();
    let mut expected = BTreeMap::new();
    for app_version in [0, SECOND, THIRD] {
        for _ in 0..40 {
            let key: u8 = rng.random_range(0..60);
            let mut row = Third {
                first: draw(&mut rng),
                label: Some(confusing_bytes(&mut rng)),
                count: Some(rng.random()),
            };
            third.run(app_version, |tables| third_rows.put(tables, key, &row)).unwrap();
            if app_version < THIRD {
                let older = Second { first: row.first.clone(), label: row.label.clone() };
                second.run(app_version, |tables| second_rows.put(tables, key, &older)).unwrap();
                assert_eq!(second.hash(), third.hash(), "seed {seed}");
                row.count = None;
            }
            if app_version < SECOND {
                first.run(app_version, |tables| first_rows.put(tables, key, &row.first)).unwrap();
                assert_eq!(first.hash(), third.hash(), "seed {seed}");
                row.label = None;
            }
            expected.insert(key, row);
        }
        let view = third.store.view();
        let found: BTreeMap<_, _> = third_rows.range(&view, ..).map(Result::unwrap).collect();
        assert_eq!(found, expected, "seed {seed}");
    }
}

#[test]
fn releases_write_the_same_bytes_until_the_raise_and_no_form_is_mistaken_for_another() {
    for seed in seeds(0..3) {
        check_three_releases(seed, |_| ());
        check_three_releases(seed, confusing_bytes);
        check_three_releases(seed, |rng| -> [u8; 5] { std::array::from_fn(|_| confusing_byte(rng)) });
        check_three_releases(seed, |rng| {
            (confusing_byte(rng), rng.random_bool(0.5).then(|| confusing_bytes(rng)))
        });
    }
}

#[test]
fn a_row_that_cannot_be_read_in_full_is_an_error_that_names_it() {
    let replica = Replica::new();
    let cases: [(&[u8], &str); 6] = [
        (b"\x02ab", "cannot be decoded"),
        (b"\x02ab\x01\x01\x03\x02", "are not added fields"),
        (b"\x02ab\x01\x00\x00", "are not added fields"),
        (b"\x02ab\x01\x01\x01\x00\x01\x01\x00", "are not added fields"),
        (b"\x02ab\x01\x01\x02\x00\x00", "from application version 1 (1 bytes are left over)"),
        (b"\x02ab\x01\xac\x02\x01\x05", "application version 300, which `Versioned::read` does not read"),
    ];
    for (bytes, cause) in cases {
        replica.store_bytes("key", bytes);
        let error = SECOND_ROWS.get(&replica.store.view(), "key").unwrap_err().to_string();
        assert!(
            error.contains(cause) && error.contains("table rows") && error.contains("\"key\""),
            "{error}"
        );
    }
}

/// Adds a field in each of these versions.
struct Adding(Vec<u16>);

impl Versioned for Adding {
    type First = ();

    fn read((): (), _: &mut AddedFields) -> Result<Self, Error> {
        Ok(Self(Vec::new()))
    }

    fn write(&self, added: &mut FieldWriter) -> Result<(), Error> {
        self.0.iter().try_for_each(|since| added.write(*since, &true))
    }
}

#[test]
fn a_field_without_a_version_of_its_own_is_refused_before_the_raise() {
    let replica = Replica::new();
    let rows = VersionedTable::<(), Adding>::new(NAME);
    for (versions, advice) in [(vec![0], "version 1 or higher"), (vec![2, 2], "as one tuple")] {
        let error = replica.run(0, |tables| rows.put(tables, (), &Adding(versions))).unwrap_err();
        assert!(error.to_string().contains(advice), "{error}");
    }
}

#[test]
fn an_import_must_choose_its_version_and_then_stores_added_fields() {
    let error = Replica::new().store.load(|tables| THIRD_ROWS.put(tables, "key", &full_row())).unwrap_err();
    assert!(error.to_string().contains("set_import_version"), "{error}");

    let replica = Replica::new();
    let importing = replica.store.load(|tables| {
        tables.begin_import();
        tables.set_import_version(THIRD);
        THIRD_ROWS.put(tables, "key", &full_row())
    });
    importing.unwrap();
    assert_eq!(THIRD_ROWS.get(&replica.store.view(), "key").unwrap(), Some(full_row()));
}

#[test]
#[should_panic(expected = "only an import can choose its application version")]
fn a_custom_restore_cannot_choose_a_version() {
    let restoring = Replica::new().store.load(|tables| {
        tables.set_import_version(THIRD);
        THIRD_ROWS.put(tables, "key", &full_row())
    });
    restoring.unwrap();
}
