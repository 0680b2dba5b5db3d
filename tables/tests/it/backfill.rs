//! Backfills: their bounds, their progress, and rows that change or move meanwhile.

use std::collections::BTreeSet;

use openraft_adapters::slots::{SLOTS, SlotSet, slot_of};
use openraft_tables::{
    AnyBackfill, Backfill, BackfillStep, Error, Pool, Rules, Slotted, SlottedBackfill, Store, Table,
    TypedTable, Writer,
};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use tempfile::TempDir;

use crate::seeds;

const SINCE: u16 = 2;

const BLOBS: TypedTable<u32, Vec<u8>> = TypedTable::new("blobs");
const SCAN: Backfill<u32, Vec<u8>> = BLOBS.backfill("scan", SINCE);

const OWNERS: Slotted<TypedTable<u32, u8>> = Slotted::new("owners");
const BY_OWNER: Slotted<TypedTable<(u8, u32), ()>> = Slotted::new("by owner");
const INDEXING: SlottedBackfill<u32, u8> = OWNERS.backfill("indexing", SINCE);

struct Group {
    store: Store,
    app_version: u16,
    served: SlotSet,
    _directory: TempDir,
}

impl Group {
    fn serving(served: SlotSet) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let store = Store::open(directory.path(), &Pool::default(), 1 << 20).unwrap();
        Self { store, app_version: SINCE, served, _directory: directory }
    }

    fn with_blobs(count: u32, bytes: usize) -> Self {
        let group = Self::serving(SlotSet::all());
        group.run(|tables| (0..count).try_for_each(|key| BLOBS.put(tables, key, &vec![0; bytes])));
        group
    }

    fn run(&self, command: impl FnOnce(&mut Writer) -> Result<(), Error>) {
        let write = |tables: &mut Writer| {
            tables.set_rules(Rules { app_version: self.app_version, ..Rules::default() });
            tables.command(1, Some(self.served.clone()), command).expect("it stays in its slots")
        };
        self.store.write(write).unwrap();
    }

    fn next_step(&self, backfill: impl Into<AnyBackfill>) -> Option<BackfillStep> {
        let survey = backfill.into().survey(&self.store.view(), &self.served).unwrap();
        survey.next.map(|planned| planned.step)
    }

    /// Returns the keys that `step` visits.
    fn scan(&self, step: &BackfillStep) -> Vec<u32> {
        let mut keys = Vec::new();
        let visit = |_: &mut Writer, key, _| {
            keys.push(key);
            Ok(())
        };
        self.run(|tables| SCAN.run(tables, step, visit));
        keys
    }

    /// Returns the keys that each step visits.
    fn scan_to_the_end(&self) -> Vec<Vec<u32>> {
        let mut steps = Vec::new();
        while let Some(step) = self.next_step(SCAN) {
            assert!(!SCAN.is_finished(&self.store.view()).unwrap());
            steps.push(self.scan(&step));
        }
        assert!(SCAN.is_finished(&self.store.view()).unwrap());
        steps
    }

    fn index(&self, step: &BackfillStep) {
        let visit = |tables: &mut Writer, tenant: &[u8], key, owner| {
            BY_OWNER.of(tenant).put(tables, (owner, key), &())
        };
        self.run(|tables| INDEXING.run(tables, step, visit));
    }

    fn set_owner(&self, tenant: &str, key: u32, owner: Option<u8>) {
        self.run(|tables| {
            if let Some(old_owner) = OWNERS.of(tenant).get(tables, key)? {
                OWNERS.of(tenant).delete(tables, key);
                BY_OWNER.of(tenant).delete(tables, (old_owner, key));
            }
            let Some(owner) = owner else { return Ok(()) };
            OWNERS.of(tenant).put(tables, key, &owner)?;
            BY_OWNER.of(tenant).put(tables, (owner, key), &())
        });
    }

    fn has_complete_index(&self, tenant: &str) -> bool {
        let view = self.store.view();
        let rows = OWNERS.of(tenant).range(&view, ..).map(Result::unwrap);
        let expected: BTreeSet<_> = rows.map(|(key, owner)| (owner, key)).collect();
        BY_OWNER.of(tenant).range(&view, ..).map(|row| row.unwrap().0).eq(expected)
    }

    fn give_slot(&mut self, slot: u16, target: &mut Self) {
        let moved = SlotSet::from(slot..=slot);
        let mut rows = Vec::new();
        self.store.view().export_slots(&(slot..=slot), &mut rows).unwrap();
        target.store.write(|tables| tables.import_piece(&rows, true)).unwrap();
        self.store.write(|tables| tables.delete_slots(&moved)).unwrap();
        self.served = &self.served - &moved;
        target.served = &target.served | &moved;
    }
}

#[test]
fn steps_are_bounded_in_rows_and_bytes_and_visit_each_row_once() {
    let cases: [(u32, usize, &[usize]); 4] =
        [(0, 0, &[0]), (1_100, 1, &[511, 511, 78]), (5, 600_000, &[2, 2, 1]), (2, 1 << 20, &[1, 1, 0])];
    for (count, bytes, rows_per_step) in cases {
        let steps = Group::with_blobs(count, bytes).scan_to_the_end();
        assert_eq!(steps.iter().map(Vec::len).collect::<Vec<_>>(), rows_per_step);
        assert_eq!(steps.concat(), Vec::from_iter(0..count));
    }
}

#[test]
fn a_step_writes_nothing_below_its_version_for_another_backfill_or_after_the_end() {
    let mut group = Group::with_blobs(3, 1);
    let step = group.next_step(SCAN).unwrap();
    let has_effect = |group: &Group, step: &BackfillStep| {
        let before = group.store.view().hash_of_writes();
        !group.scan(step).is_empty() || group.store.view().hash_of_writes() != before
    };
    assert!(!has_effect(&group, &group.next_step(BLOBS.backfill("other", SINCE)).unwrap()));
    group.app_version = SINCE - 1;
    assert!(!has_effect(&group, &step));
    group.app_version = SINCE;
    assert!(has_effect(&group, &step));
    assert!(!has_effect(&group, &step));
}

#[test]
fn a_visit_sees_what_earlier_visits_changed_but_no_rows_appended_since_the_beginning() {
    let group = Group::with_blobs(4, 0);
    let mut visited = Vec::new();
    let visit = |tables: &mut Writer, key, value| {
        visited.push((key, value));
        BLOBS.delete(tables, 1);
        BLOBS.put(tables, 2, &vec![7])?;
        BLOBS.put(tables, key + 10, &Vec::new())
    };
    let step = group.next_step(SCAN).unwrap();
    group.run(|tables| SCAN.run(tables, &step, visit));
    assert_eq!(visited, [(0, vec![]), (2, vec![7]), (3, vec![])]);
    assert_eq!(group.next_step(SCAN), None);
}

#[test]
fn the_progress_of_a_plain_table_does_not_prevent_a_resize() {
    let group = Group::with_blobs(0, 0);
    group.scan_to_the_end();
    assert_eq!(group.store.view().plain_table().unwrap(), None);
}

#[test]
fn a_step_leaves_alone_the_slots_that_are_no_longer_served_or_that_it_does_not_name() {
    let mut group = Group::serving((0..=99).into());
    let step = group.next_step(INDEXING).unwrap();
    group.served = (50..=199).into();
    group.index(&step);
    let view = group.store.view();
    assert_eq!(INDEXING.finished_slots(&view).unwrap(), (50..=99).into());
    assert_eq!(INDEXING.finished_slots(&view.limited_to(Some((0..=60).into()))).unwrap(), (50..=60).into());
}

#[test]
fn empty_slots_are_finished_in_bounded_steps_and_stay_finished() {
    let group = Group::serving(SlotSet::all());
    let mut steps = 0;
    while let Some(step) = group.next_step(INDEXING) {
        group.index(&step);
        steps += 1;
    }
    assert_eq!(steps, SLOTS / 512);
    group.set_owner("new", 1, Some(1));
    assert!(INDEXING.is_finished(&group.store.view(), "new").unwrap());
}

#[test]
fn the_stored_progress_and_the_step_never_change() {
    const PROGRESS: &str = "openraft: progress of backfills";
    let group = Group::with_blobs(600, 0);
    let step = group.next_step(SCAN).unwrap();
    assert_eq!(postcard::to_vec(&step).unwrap(), b"\x04scan\x01\x00\xff\x7f\x80\x04\x80\x80\x40");
    let stored = || group.store.view().get(Table::new(PROGRESS), "scan").unwrap().unwrap();
    group.scan(&step);
    assert_eq!(stored(), b"\x01\x05\x00\x00\x01\xfe\x00\x05\x00\x00\x02\x57\x00");
    group.scan(&step);
    assert_eq!(stored(), b"\x00");

    // The empty routing key is in slot 0.
    group.index(&group.next_step(INDEXING).unwrap());
    assert_eq!(
        group.store.view().get(Table::slotted(PROGRESS).of(""), "indexing").unwrap().unwrap(),
        b"\x00"
    );
}

#[test]
fn an_index_is_complete_when_its_slot_is_finished_although_rows_change_and_slots_move() {
    const TENANTS: [&str; 3] = ["a", "b", "c"];
    const KEYS: u32 = 900;
    let slots = TENANTS.map(|tenant| slot_of(tenant.as_bytes()));
    for seed in seeds(0..3) {
        let mut rng = SmallRng::seed_from_u64(seed);
        let mut groups = [
            Group::serving(slots.iter().map(|slot| *slot..=*slot).collect()),
            Group::serving(SlotSet::default()),
        ];
        for tenant in TENANTS {
            groups[0].run(|tables| {
                (0..KEYS).try_for_each(|key| OWNERS.of(tenant).put(tables, key, &rng.random()))
            });
        }
        let mut finished = BTreeSet::new();
        while finished.len() < TENANTS.len() {
            let chosen = rng.random_range(0..TENANTS.len());
            let tenant = TENANTS[chosen];
            if !groups[0].served.contains(slots[chosen]) {
                groups.swap(0, 1);
            }
            let [group, other] = &mut groups;
            if INDEXING.is_finished(&group.store.view(), tenant).unwrap() {
                assert!(group.has_complete_index(tenant), "seed {seed}, tenant {tenant}");
                finished.insert(tenant);
            } else {
                assert!(!finished.contains(tenant), "seed {seed}: {tenant} is unfinished again");
            }
            // A step that was planned before the other events is applied after them.
            let step = group.next_step(INDEXING);
            for _ in 0..20 {
                let owner = rng.random_bool(0.7).then(|| rng.random());
                group.set_owner(tenant, rng.random_range(0..KEYS + 50), owner);
            }
            if rng.random_bool(0.5) {
                group.give_slot(slots[chosen], other);
            }
            if let Some(step) = step {
                group.index(&step);
            }
        }
    }
}
