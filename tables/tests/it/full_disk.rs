//! A disk without room.

use std::sync::Arc;

use futures::FutureExt;
use openraft_adapters::system::thread::block_on;
use openraft_tables::{ErrorKind, Store};

use crate::model::{DATA, write};
use crate::rig::{DIR, Handle, Rig, Told};

/// More than the file has room for.
const LARGE: usize = 1_500_000;

async fn overfill(rig: &Rig, store: &Arc<Store>) {
    rig.with(store, |store| write(store, |tables| tables.put(DATA, "large", vec![1; LARGE]))).await.unwrap();
    rig.tick(2).await;
}

async fn with_a_synced_row(rig: &Rig, dir: &str) -> Handle {
    let store = rig.open(dir).await.unwrap();
    rig.with(&store, |store| write(store, |tables| tables.put(DATA, "old", "1")).and(store.sync()))
        .await
        .unwrap();
    store
}

async fn keys(rig: &Rig, store: &Arc<Store>) -> usize {
    rig.with(store, |store| store.view().range(DATA, ..).map(Result::unwrap).count()).await
}

#[tokio::test(start_paused = true)]
async fn a_fold_waits_for_room_while_reads_go_on() {
    let mut rig = Rig::new(1);
    let store = with_a_synced_row(&rig, DIR).await;
    let told = Told::by(&store);
    rig.disk().set_full(true);
    overfill(&rig, &store).await;
    let mut synced = Box::pin(rig.program.call(|| store.begin_sync()));
    rig.tick(30).await;
    assert!(told.waits() && (&mut synced).now_or_never().is_none() && keys(&rig, &store).await == 2);
    assert!(rig.program.call(|| store.ready().now_or_never()).is_none());
    rig.disk().set_full(false);
    synced.await.unwrap();
    assert!(!told.waits() && told.failure().is_none());
    rig.machine.cut_power();
    rig.restart();
    assert_eq!(keys(&rig, &rig.open(DIR).await.unwrap()).await, 2);
}

#[tokio::test(start_paused = true)]
async fn closing_ends_the_wait_and_the_store_opens_on_the_full_disk() {
    let rig = Rig::new(1);
    let store = with_a_synced_row(&rig, DIR).await;
    let told = Told::by(&store);
    rig.disk().set_full(true);
    overfill(&rig, &store).await;
    let synced = rig.program.call(|| store.begin_sync());
    rig.begin(move || drop(store)).await.unwrap();
    assert!(synced.await.is_err() && told.failure().is_none() && !told.waits());
    assert_eq!(keys(&rig, &rig.open(DIR).await.unwrap()).await, 1);
}

#[tokio::test(start_paused = true)]
async fn a_store_that_is_not_in_service_fails_for_lack_of_room() {
    let rig = Rig::new(1);
    let store = with_a_synced_row(&rig, DIR).await;
    rig.make_dir("/new");
    rig.disk().set_full(true);
    overfill(&rig, &store).await;
    assert_eq!(rig.with(&store, Store::sync).await.unwrap_err().kind(), ErrorKind::NoRoom);
    assert_eq!(rig.open("/new").await.err().unwrap().kind(), ErrorKind::NoRoom);
}

#[tokio::test(start_paused = true)]
async fn folds_that_wait_do_not_hold_up_one_that_needs_no_room() {
    let rig = Rig::new(1);
    let mut stores = Vec::new();
    for dir in ["/a", "/b", "/c", "/d"] {
        rig.make_dir(dir);
        stores.push(with_a_synced_row(&rig, dir).await);
        Told::by(stores.last().unwrap());
    }
    // The pages of a row that was replaced are free some folds later.
    for bytes in [300_000, 300_000, 300_000, 0, 0, 0, 0] {
        let put = move |store: &Store| {
            write(store, |tables| tables.put(DATA, [(bytes > 0).into()], vec![1; bytes]))
        };
        rig.with(&stores[0], move |store| put(store).and(store.sync())).await.unwrap();
    }
    rig.disk().set_full(true);
    for store in &stores[1..] {
        overfill(&rig, store).await;
    }
    let delete =
        |store: &Store| write(store, |tables| tables.delete(DATA, "old")).and(block_on(store.begin_sync()));
    rig.with(&stores[0], delete).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_rewrite_without_room_is_given_up_and_the_store_goes_on() {
    let rig = Rig::new(1);
    let store = with_a_synced_row(&rig, DIR).await;
    let told = Told::by(&store);
    overfill(&rig, &store).await;
    let disk = rig.disk().clone();
    let shrinking = rig.program.call(|| store.shrink());
    while disk.files(DIR.as_ref()).len() < 2 {
        rig.program.env().sleep(std::time::Duration::from_millis(1)).await;
    }
    disk.set_full(true);
    assert_eq!(shrinking.await.unwrap_err().kind(), ErrorKind::NoRoom);
    assert!(told.failure().is_none() && disk.files(DIR.as_ref()).len() == 1 && keys(&rig, &store).await == 2);
}
