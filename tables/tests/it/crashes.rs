//! Power failures, kills and failed calls.

use std::path::Path;
use std::sync::Arc;

use openraft_adapters::simulation::{DiskCall, DiskCallKind, Strike};
use openraft_adapters::system::thread::block_on;
use openraft_tables::{Error, ErrorKind, Pool, Store, Table};
use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};

use crate::model::{self, DATA, Model, carry_out, write};
use crate::rig::{CACHE, DIR, Rig};
use crate::seeds;

const POSITION: Table = Table::local("position");

/// The state after each batch that was begun, and how many of them a sync has covered.
struct History {
    states: Vec<Model>,
    synced: usize,
}

/// Opens the store, checks it, and writes until it fails or has had enough.
fn live(history: &Mutex<History>, pool: &Pool, seed: u64) -> Result<(), Error> {
    let (store, mut rng) = (Store::open(Path::new(DIR), pool, CACHE)?, SmallRng::seed_from_u64(seed));
    let mut count =
        store.view().get(POSITION, "")?.map_or(0, |bytes| usize::from_le_bytes(bytes.try_into().unwrap()));
    let (found, mut model) = (Model::of(&store.view())?, history.lock().states[count].clone());
    assert!(count >= history.lock().synced, "a synced batch is lost");
    assert!(found == model, "these are not the rows after batch {count}");
    store.verify()?;
    // What an opening finds is durable.
    history.lock().synced = count;
    history.lock().states.truncate(count + 1);
    for _ in 0..25 {
        let batch = model::batch(&mut rng);
        model.apply(&batch);
        history.lock().states.push(model.clone());
        count += 1;
        write(&store, |tables| {
            carry_out(tables, &batch);
            tables.put(POSITION, "", count.to_le_bytes());
        })?;
        match rng.random_range(0..12) {
            0 => store.sync()?,
            1 => block_on(store.begin_sync())?,
            2 => {
                drop(store.shrink());
                continue;
            }
            _ => continue,
        }
        history.lock().synced = count;
    }
    Ok(())
}

async fn torment(seed: u64) -> (Rig, usize) {
    let (mut rig, mut rng) = (Rig::new(seed), SmallRng::seed_from_u64(seed));
    let history = Arc::new(Mutex::new(History { states: vec![Model::default()], synced: 0 }));
    for round in 0..9 {
        let strike = *[Strike::PowerFailure, Strike::Kill, Strike::Failure].choose(&mut rng).unwrap();
        let (kind, mut left) = match rng.random_range(0..4) {
            0 => (Some(DiskCallKind::Rename), rng.random_range(0..4)),
            1 => (None, rng.random_range(0..12)),
            _ => (None, rng.random_range(0..300)),
        };
        let mut counts = kind.is_none();
        rig.disk().aim(move |call: DiskCall<'_>| {
            counts |= Some(call.kind) == kind;
            left -= i32::from(counts);
            (counts && left == -1 && round < 8).then_some(strike)
        });
        let (pool, of_life, seed) = (rig.pool.clone(), history.clone(), rng.random());
        match rig.begin(move || live(&of_life, &pool, seed)).await {
            None => assert!(strike != Strike::Failure && round < 8),
            Some(Err(error)) => {
                assert!(error.kind() == ErrorKind::Other && round < 8 || rig.program.has_ended(), "{error}")
            }
            Some(Ok(())) => {}
        }
        rig.disk().heal();
        rig.restart();
        // The threads of the program before come to their end.
        rig.tick(1).await;
    }
    let synced = history.lock().synced;
    (rig, synced)
}

#[tokio::test(start_paused = true)]
async fn after_any_crash_the_store_has_whole_batches_and_all_that_were_synced() {
    let (mut torn, mut synced) = (0, 0);
    for seed in seeds(0..12) {
        eprintln!("seed {seed}");
        let (rig, batches) = torment(seed).await;
        (torn, synced) = (torn + rig.disk().counts().torn_writes, synced + batches);
    }
    assert!(torn > 0 && synced > 0, "{torn} {synced}");
}

#[tokio::test(start_paused = true)]
async fn the_same_seed_leaves_the_same_bytes() {
    let bytes = async || torment(3).await.0.disk().copy(Path::new(DIR)).unwrap().fingerprint();
    assert_eq!(bytes().await, bytes().await);
}

#[tokio::test(start_paused = true)]
async fn a_fold_after_a_kill_does_not_go_to_a_file_whose_name_is_not_durable() {
    for seed in 0..8 {
        let mut rig = Rig::new(seed);
        let (store, mut is_renamed) = (rig.open(DIR).await.unwrap(), false);
        rig.disk().aim(move |call| {
            std::mem::replace(&mut is_renamed, call.kind == DiskCallKind::Rename).then_some(Strike::Kill)
        });
        assert!(rig.begin(move || block_on(store.shrink())).await.is_none());
        rig.disk().heal();
        rig.restart();
        let store = rig.open(DIR).await.unwrap();
        rig.with(&store, |store| write(store, |tables| tables.put(DATA, "a", "1")).and(store.sync()))
            .await
            .unwrap();
        rig.machine.cut_power();
        rig.restart();
        let store = rig.open(DIR).await.unwrap();
        assert!(
            rig.with(&store, |store| store.view().get(DATA, "a")).await.unwrap().is_some(),
            "seed {seed}"
        );
    }
}
