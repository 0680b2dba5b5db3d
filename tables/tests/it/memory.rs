//! The budget of memory, and when folds happen.

use std::time::Duration;

use futures::FutureExt;
use futures::future::join_all;
use openraft_adapters::simulation::Conditions;
use openraft_adapters::system::thread::block_on;
use openraft_tables::Store;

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
