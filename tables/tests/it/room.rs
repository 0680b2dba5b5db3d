//! Sizes, and giving room back, on a real file system.

use std::os::unix::fs::MetadataExt;

use openraft_adapters::system::thread::block_on;
use openraft_tables::{Error, Pool, Store};
use tempfile::TempDir;

use crate::model::{DATA, write};
use crate::rig::Told;

const ROWS: u32 = 4_000;
const ROW_BYTES: u64 = 4 + 1_000;

fn filled() -> (Store, TempDir) {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path(), &Pool::new(1 << 20), 1 << 20).unwrap();
    let fill = |tables: &mut openraft_tables::Writer| {
        (0..ROWS).for_each(|key| tables.put(DATA, key.to_be_bytes(), [key as u8; 1_000]));
        Ok::<_, Error>(())
    };
    store.load(fill).and(store.sync()).unwrap();
    (store, dir)
}

fn on_disk(dir: &TempDir) -> u64 {
    dir.path().read_dir().unwrap().map(|entry| 512 * entry.unwrap().metadata().unwrap().blocks()).sum()
}

#[test]
fn a_file_that_has_shrunk_is_nearly_all_in_use() {
    let (store, dir) = filled();
    let full = store.view().sizes();
    assert_eq!((full.data, full.allocated), (u64::from(ROWS) * ROW_BYTES, on_disk(&dir)));
    assert!(full.data < full.in_use && full.in_use > full.allocated * 8 / 10, "{full:?}");
    write(&store, |tables| (0..ROWS).step_by(2).for_each(|key| tables.delete(DATA, key.to_be_bytes())))
        .unwrap();
    let before = store.view();
    block_on(store.shrink()).unwrap();
    let half = store.view().sizes();
    assert_eq!((half.data, half.allocated), (full.data / 2, on_disk(&dir)));
    assert!(half.allocated < full.allocated * 6 / 10 && half.in_use > half.allocated * 8 / 10, "{half:?}");
    assert!(before.range(DATA, ..).map(Result::unwrap).eq(store.view().range(DATA, ..).map(Result::unwrap)));
}

#[test]
fn the_pool_knows_beforehand_what_scattered_deletions_take() {
    let (dir, pool) = (filled().1, Pool::default());
    let (store, before) = (Store::open(dir.path(), &pool, 1 << 20).unwrap(), on_disk(&dir));
    write(&store, |tables| (0..ROWS).step_by(8).for_each(|key| tables.delete(DATA, key.to_be_bytes())))
        .unwrap();
    let announced = pool.room_for_folds();
    store.sync().unwrap();
    assert!((announced / 2..=announced).contains(&(on_disk(&dir) - before)), "{announced}");
    assert_eq!(pool.room_for_folds(), 0);
}

#[test]
fn a_store_in_service_shrinks_by_itself_when_most_rows_are_gone_and_a_copy_has_room() {
    let (store, dir) = filled();
    let full = on_disk(&dir);
    let told = Told::by(&store);
    for is_denied in [true, true, true, false] {
        told.deny_room(is_denied);
        write(&store, |tables| tables.delete_range(DATA, ..(ROWS - 10).to_be_bytes()))
            .and(store.sync())
            .unwrap();
        // This waits for the step of the fold, which has copied the rest too.
        store.verify().unwrap();
        assert_eq!(on_disk(&dir) > full / 10, is_denied, "{} of {full}", on_disk(&dir));
    }
    assert_eq!(store.view().range(DATA, ..).map(Result::unwrap).count(), 10);
}

#[test]
fn a_small_file_shrinks_by_itself_only_on_a_disk_that_is_nearly_full() {
    let dir = filled().1;
    let (store, full) = (Store::open(dir.path(), &Pool::default(), 1 << 20).unwrap(), on_disk(&dir));
    let told = Told::by(&store);
    for is_short in [false, false, true] {
        told.be_short_of_room(is_short);
        write(&store, |tables| tables.delete_range(DATA, ..(ROWS - 10).to_be_bytes()))
            .and(store.sync())
            .unwrap();
        // This waits for the step of the fold, which has copied the rest too.
        store.verify().unwrap();
        assert_eq!(on_disk(&dir) < full / 10, is_short, "{} of {full}", on_disk(&dir));
    }
}

#[test]
fn an_idle_store_frees_its_pages_and_then_shrinks_when_the_disk_gets_full() {
    let (dir, pool) = (filled().1, Pool::default());
    let (store, full) = (Store::open(dir.path(), &pool, 1 << 20).unwrap(), on_disk(&dir));
    let told = Told::by(&store);
    write(&store, |tables| tables.delete_range(DATA, ..(ROWS / 2).to_be_bytes())).and(store.sync()).unwrap();
    assert!(store.view().sizes().free < full / 4, "{:?}", store.view().sizes());
    let tick_until = |is_done: &dyn Fn() -> bool| {
        let is_done_after_tick = |_| {
            pool.tick();
            std::thread::sleep(std::time::Duration::from_millis(10));
            is_done()
        };
        assert!((0..6_000).any(is_done_after_tick), "{:?}", store.view().sizes());
    };
    told.deny_room(true);
    told.be_short_of_room(true);
    tick_until(&|| store.view().sizes().free > full / 3);
    told.deny_room(false);
    tick_until(&|| store.view().sizes().allocated < full / 3 * 2);
    assert_eq!(store.view().range(DATA, ..).map(Result::unwrap).count(), ROWS as usize / 2);
}
