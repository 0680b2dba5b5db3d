//! What views and writers show.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use openraft_adapters::system::thread::sleep;
use openraft_tables::{Error, Pool, Prefix, Store, Table, View};
use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use crate::model::{self, DATA, Model, carry_out, write};
use crate::rig::{DIR, Rig, Told};
use crate::seeds;

/// Readers run while a fold is in any of its calls to the disk. If one needed a lock of the fold, this would hang.
#[tokio::test(start_paused = true)]
async fn old_and_new_views_agree_with_a_map_while_folds_and_rewrites_run() {
    for seed in seeds(0..6) {
        let rig = Rig::new(seed);
        let (store, views) =
            (rig.open(DIR).await.unwrap(), Arc::new(Mutex::new(Vec::<(View, Model)>::new())));
        let (told, of_reader, pool) = (Told::by(&store), Arc::downgrade(&views), rig.pool.clone());
        let reading = rig.begin(move || {
            let mut rng = SmallRng::seed_from_u64(!seed);
            while let Some(picked) =
                of_reader.upgrade().map(|views| views.lock().get(rng.random_range(0..4)).cloned())
            {
                picked.inspect(|(view, model)| model.ask(view, &mut rng).unwrap());
                sleep(Duration::from_millis(3));
            }
        });
        let writing = rig.with(&store, move |store| {
            let (mut rng, mut model) = (SmallRng::seed_from_u64(seed), Model::default());
            for _ in 0..150 {
                let batch = model::batch(&mut rng);
                model.apply(&batch);
                let work = |writer: &mut _| {
                    carry_out(writer, &batch);
                    model.ask(writer, &mut rng)
                };
                store.write(work).unwrap();
                match rng.random_range(0..30) {
                    0 => drop(store.shrink()),
                    1 => store.verify().unwrap(),
                    2..6 => pool.tick(),
                    _ => {}
                }
                let mut views = views.lock();
                let place = rng.random_range(0..=views.len().min(4));
                views.insert(place, (store.view(), model.clone()));
                views.truncate(4);
            }
            store.sync().unwrap();
            model
        });
        let (model, read) = tokio::join!(writing, reading);
        assert!(read.is_some() && told.failure().is_none(), "seed {seed}");
        rig.with(&store, move |store| model.ask_all(&store.view())).await.unwrap();
    }
}

fn on_a_real_disk(budget: u64) -> (Store, tempfile::TempDir) {
    let dir = tempfile::tempdir().unwrap();
    (Store::open(dir.path(), &Pool::new(budget), 1 << 20).unwrap(), dir)
}

#[test]
fn a_batch_that_fails_or_panics_leaves_no_trace() {
    let (store, _dir) = on_a_real_disk(1 << 20);
    write(&store, |tables| tables.put(DATA, "kept", "1")).unwrap();
    let before = store.view();
    let spoil = |tables: &mut openraft_tables::Writer| {
        tables.delete_range(DATA, ..);
        tables.put(DATA, "lost", "2");
        assert_eq!(store.view().get(DATA, "lost").unwrap(), None);
    };
    let failed = store.write(|tables| {
        spoil(tables);
        Err::<(), Box<dyn std::error::Error>>("refused".into())
    });
    let panicking = |tables: &mut _| {
        spoil(tables);
        panic!("on purpose")
    };
    assert!(failed.is_err() && catch_unwind(AssertUnwindSafe(|| write(&store, panicking))).is_err());
    store.sync().unwrap();
    assert_eq!(Model::of(&store.view()).unwrap(), Model::of(&before).unwrap());
    assert_eq!(store.view().hash_of_writes(), before.hash_of_writes());
    write(&store, |tables| tables.put(DATA, "next", "3")).unwrap();
}

#[test]
fn hash_and_export_do_not_depend_on_the_borders_of_batches_and_folds() {
    let mut rng = SmallRng::seed_from_u64(1);
    let changes: Vec<_> = (0..40).flat_map(|_| model::batch(&mut rng)).collect();
    let result = |budget, batch_len, changes: &[_]| {
        let ((store, _dir), mut bytes) = (on_a_real_disk(budget), Vec::new());
        for batch in changes.chunks(batch_len) {
            write(&store, |tables| carry_out(tables, batch)).unwrap();
            write(&store, |tables| tables.put(Table::local("borders"), "len", batch_len.to_string()))
                .unwrap();
        }
        store.view().export(&mut bytes).unwrap();
        store.sync().unwrap();
        (store.view().hash_of_writes().unwrap(), store.view().sizes().data, bytes)
    };
    let whole = result(1 << 30, usize::MAX, &changes);
    assert!(whole == result(1 << 16, 1, &changes) && whole == result(1 << 18, 17, &changes));
    assert_ne!(whole.0, result(1 << 30, usize::MAX, &changes[1..]).0);
}

#[test]
#[should_panic = "sizes differs between replicas"]
fn a_batch_cannot_see_what_depends_on_folds() {
    let _ = write(&on_a_real_disk(1 << 20).0, |tables| _ = View::clone(tables).sizes());
}

#[test]
fn prefixes_end_where_their_keys_do() {
    let (store, _dir) = on_a_real_disk(1 << 20);
    let all: [&[u8]; 7] = [b"", b"a", b"a\xff", b"a\xff\xff", b"b", b"\xff", b"\xff\xff"];
    for table in model::tables() {
        write(&store, |tables| all.iter().for_each(|key| tables.put(table, key, ""))).unwrap();
        for prefix in all {
            let found: Result<Vec<_>, Error> =
                store.view().range(table, Prefix(prefix)).map(|row| Ok(row?.0)).collect();
            assert_eq!(
                found.unwrap(),
                all.into_iter().filter(|key| key.starts_with(prefix)).collect::<Vec<_>>()
            );
        }
    }
}

#[test]
fn keys_and_values_may_have_megabytes() {
    let ((store, dir), large) = (on_a_real_disk(1 << 20), |byte| vec![byte; 1_500_000]);
    write(&store, |tables| (1..4).for_each(|byte| tables.put(DATA, large(byte), large(!byte)))).unwrap();
    store.sync().unwrap();
    drop(store);
    let store = Store::open(dir.path(), &Pool::default(), 1 << 16).unwrap();
    assert!(store.view().get(DATA, large(2)).unwrap() == Some(large(!2)));
    store.verify().unwrap();
}

#[test]
fn a_directory_is_open_once_and_views_of_a_closed_store_fail() {
    let (store, dir) = on_a_real_disk(1 << 20);
    let (open, view) = (|| Store::open(dir.path(), &Pool::default(), 1 << 16), store.view());
    assert!(open().unwrap_err().to_string().contains("is already open"));
    drop(store);
    open().unwrap();
    assert_eq!(view.get(DATA, "any").unwrap_err().to_string(), "the tables are closed");
}
