//! The budget of memory, and when folds happen.

use std::sync::Arc;
use std::thread::ThreadId;
use std::time::Duration;

use futures::FutureExt;
use futures::future::join_all;
use openraft_adapters::simulation::{Conditions, DiskCallKind};
use openraft_adapters::system::thread::block_on;
use openraft_tables::{Error, Observer, Pool, Store, View, Writer};
use parking_lot::Mutex;

use crate::model::{DATA, write};
use crate::rig::{BUDGET, DIR, Rig, Told};

const ROW_BYTES: u64 = 1_000;

fn budget() -> u64 {
    BUDGET / Conditions::default().scale
}

fn put(store: &Store, key: u32) {
    block_on(store.ready());
    write(store, |tables| tables.put(DATA, key.to_be_bytes(), [0; ROW_BYTES as usize])).unwrap();
}

#[tokio::test(start_paused = true)]
async fn writers_wait_for_slow_folds_before_memory_grows() {
    for (stores, most) in [(1, budget() / 4), (24, budget())] {
        let (rig, mut opened) = (Rig::new(1), Vec::new());
        for dir in (0..stores).map(|number| format!("/{number}")) {
            rig.make_dir(&dir);
            opened.push(rig.open(&dir).await.unwrap());
        }
        rig.disk().slow_down_syncs(Duration::from_millis(100));
        let writers = opened.iter().map(|store| {
            let pool = rig.pool.clone();
            rig.with(store, move |store| {
                (0..40).map(|key| (put(store, key), pool.used_bytes()).1).max().unwrap()
            })
        });
        let used = join_all(writers).await.into_iter().max().unwrap();
        assert!((most / 2..most + 4 * ROW_BYTES).contains(&used), "{stores} stores: {used}");
        rig.begin(move || drop(opened)).await;
        assert_eq!(rig.pool.used_bytes(), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn no_write_and_no_read_waits_for_a_sync() {
    let rig = Rig::new(1);
    let store = rig.open(DIR).await.unwrap();
    rig.with(&store, |store| (put(store, 0), store.sync().unwrap(), put(store, 1))).await;
    rig.disk().stall(Duration::from_secs(3_600));
    let mut synced = Box::pin(rig.program.call(|| store.begin_sync()));
    rig.tick(1).await;
    assert_eq!(rig.with(&store, |store| (put(store, 2), store.view().range(DATA, ..).count()).1).await, 3);
    assert!((&mut synced).now_or_never().is_none());
    synced.await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn old_views_are_counted_and_stop_no_writer() {
    let rig = Rig::new(1);
    let store = rig.open(DIR).await.unwrap();
    let views: Vec<_> =
        rig.with(&store, |store| (0..150).map(|key| (put(store, key), store.view()).1).collect()).await;
    assert!(rig.pool.used_bytes() > 2 * budget() && !rig.program.call(|| rig.pool.has_room_for_views()));
    drop(views);
    assert!(rig.pool.used_bytes() < budget() && rig.program.call(|| rig.pool.has_room_for_views()));
}

#[tokio::test(start_paused = true)]
async fn changes_are_folded_after_some_seconds() {
    let rig = Rig::new(1);
    let store = rig.open(DIR).await.unwrap();
    Told::by(&store);
    rig.with(&store, |store| put(store, 0)).await;
    rig.tick(3).await;
    assert!(rig.pool.used_bytes() > ROW_BYTES);
    rig.tick(3).await;
    assert_eq!(rig.pool.used_bytes(), 0);
}

#[tokio::test(start_paused = true)]
async fn deletions_are_folded_early_if_reads_have_to_pass_them() {
    let mut rig = Rig::new(1);
    rig.pool = openraft_tables::Pool::default();
    let store = rig.open(DIR).await.unwrap();
    let delete = |store: &Store| {
        write(store, |tables| (0..600_u32).for_each(|key| tables.delete(DATA, key.to_be_bytes())))
    };
    rig.with(&store, delete).await.unwrap();
    rig.tick(1).await;
    assert!(rig.pool.used_bytes() > 0);
    assert!(rig.with(&store, |store| store.view().range(DATA, ..).next().is_none()).await);
    rig.tick(1).await;
    assert_eq!(rig.pool.used_bytes(), 0);
}

/// Otherwise a sync of the log would wait behind all of it.
#[tokio::test(start_paused = true)]
async fn a_large_fold_is_synced_in_slices() {
    let rig = Rig::new(1);
    let (store, runs) = (rig.open(DIR).await.unwrap(), Arc::new(Mutex::new(vec![0])));
    let of_disk = runs.clone();
    rig.disk().aim(move |call| {
        let mut runs = of_disk.lock();
        if call.kind == DiskCallKind::Sync {
            runs.push(0)
        } else {
            *runs.last_mut()? += 1
        }
        None
    });
    let fill =
        |tables: &mut Writer| (0..1_000_u32).for_each(|key| tables.put(DATA, key.to_be_bytes(), [1; 1_000]));
    rig.with(&store, move |store| write(store, fill).and(store.sync())).await.unwrap();
    // At the scale of the simulation, a slice has 2 pages while nobody writes beside the fold.
    let runs = runs.lock().clone();
    assert!(runs.iter().sum::<u32>() > 250 && runs.iter().all(|writes| *writes <= 6), "{runs:?}");
}

/// glibc gives each new thread another arena, and each of those would keep a cache's worth of freed pages.
#[test]
fn the_same_two_threads_do_all_folds() {
    struct Threads(Arc<Mutex<Vec<ThreadId>>>);
    impl Observer for Threads {
        fn failed(&self, _: &Error) {}

        fn waits_for_room(&self, _: bool) {}

        fn resized(&self, _: &View) {
            let (mut seen, id) = (self.0.lock(), std::thread::current().id());
            if !seen.contains(&id) {
                seen.push(id);
            }
        }

        fn has_room(&self, _: u64) -> bool {
            true
        }
    }
    let (dir, threads) = (tempfile::tempdir().unwrap(), Arc::default());
    // This budget allows two threads, however many cores there are.
    let store = Store::open(dir.path(), &Pool::new(16 << 20), 1 << 20).unwrap();
    store.serve(Box::new(Threads(Arc::clone(&threads))));
    for key in 0..20 {
        put(&store, key);
        block_on(store.begin_sync()).unwrap();
        store.verify().unwrap();
    }
    assert!((1..=2).contains(&threads.lock().len()), "{threads:?}");
}
