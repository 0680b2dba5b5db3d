//! Changed bits, lost writes and unreadable blocks.

use std::io;
use std::path::Path;

use openraft_adapters::system::thread::block_on;
use openraft_tables::{Error, ErrorKind, Store};
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};

use crate::model::{self, DATA, Model, carry_out, write};
use crate::rig::{CACHE, DIR, Rig, Told, file};
use crate::seeds;

/// Writes so many batches in one fold.
fn fill(store: &Store, model: &mut Model, rng: &mut SmallRng, batches: usize) {
    let changes: Vec<_> = (0..batches).flat_map(|_| model::batch(rng)).collect();
    model.apply(&changes);
    write(store, |tables| carry_out(tables, &changes)).and(store.sync()).unwrap();
}

fn numbered(store: &Store) {
    write(store, |tables| {
        (0..600).for_each(|n| tables.put(DATA, format!("{n:04}"), format!("{:100}", format!("value {n}."))))
    })
    .unwrap();
    store.sync().unwrap();
}

#[tokio::test(start_paused = true)]
async fn no_changed_bit_and_no_lost_page_gives_a_wrong_answer() {
    let (mut noticed, mut trials) = (0, 0);
    for seed in seeds(0..1) {
        let (mut rig, mut rng) = (Rig::new(seed), SmallRng::seed_from_u64(seed));
        let (mut states, mut files) = (vec![Model::default()], Vec::new());
        let store = rig.open(DIR).await.unwrap();
        // Later folds use the pages of earlier ones again.
        for batches in [40, 10, 10, 10] {
            let mut model = states.last().unwrap().clone();
            rig.program.call(|| fill(&store, &mut model, &mut rng, batches));
            states.push(model);
            files.push(rig.program.call(|| openraft_adapters::system::fs::read(file())).unwrap());
        }
        let (sound, blocks) = (rig.disk().copy(file()).unwrap(), rig.disk().used_blocks(file()));
        let page = |version: usize, block: u64| {
            files[version].get(4096 * block as usize..).map(|rest| &rest[..4096])
        };
        let last_written: Vec<_> =
            blocks.iter().filter(|block| page(2, **block) != page(3, **block)).collect();
        for trial in 0..400 {
            rig.restart();
            rig.disk().put(file(), &sound);
            let is_lost = trial % 4 == 0;
            let block = match trial % 8 {
                1 => 0,
                _ if is_lost => **last_written.choose(&mut rng).unwrap(),
                _ => *blocks.choose(&mut rng).unwrap(),
            };
            match page(2, block).filter(|_| is_lost) {
                Some(old) => rig.program.call(|| overwrite(block, old)).unwrap(),
                None => rig.disk().flip_bit(file(), block, rng.random()),
            }
            let found = rig.program.call(|| {
                let store = Store::open(Path::new(DIR), &rig.pool, CACHE)?;
                // A header may name the commit before.
                let is_older = block == 0 && Model::of(&store.view())? == states[3];
                states[4 - usize::from(is_older)].ask_all(&store.view())?;
                store.verify()
            });
            assert!(
                found.as_ref().err().is_none_or(|error| error.kind() == ErrorKind::Damaged),
                "{trial}: {found:?}"
            );
            (noticed, trials) = (noticed + usize::from(found.is_err()), trials + 1);
        }
    }
    // The others are in free pages, or in the free part of a page.
    assert!(noticed > trials / 4, "{noticed} of {trials}");
}

fn overwrite(block: u64, page: &[u8]) -> io::Result<()> {
    use openraft_adapters::system::fs::{File, Open};
    let file = File::private(file(), Open::Existing)?;
    file.write_at(page, 4096 * block).and_then(|()| file.sync_data())
}

#[tokio::test(start_paused = true)]
async fn the_bit_that_selects_the_commit_never_shows_a_part_of_a_rewrite() {
    let mut rig = Rig::new(1);
    let store = rig.open(DIR).await.unwrap();
    rig.with(&store, |store| (numbered(store), block_on(store.shrink()).unwrap())).await;
    rig.restart();
    let mut header = rig.program.call(|| openraft_adapters::system::fs::read(file())).unwrap();
    header[9] ^= 1;
    rig.program.call(|| overwrite(0, &header[..512])).unwrap();
    let store = rig.open(DIR).await.unwrap();
    assert_eq!(rig.with(&store, |store| store.view().range(DATA, ..).flatten().count()).await, 600);
}

fn is_damage<T>(result: Result<T, Error>) -> bool {
    result.is_err_and(|error| error.kind() == ErrorKind::Damaged)
}

#[tokio::test(start_paused = true)]
async fn damage_fails_the_batch_and_the_export_although_its_error_is_ignored() {
    let rig = Rig::new(1);
    let store = rig.open(DIR).await.unwrap();
    let told = Told::by(&store);
    rig.with(&store, numbered).await;
    assert!(rig.disk().flip_bit_in(file(), b"value 300."));
    rig.with(&store, move |store| {
        let before = store.view();
        let count = |tables: &mut openraft_tables::Writer| {
            let count = tables.range(DATA, ..).flatten().count();
            assert!(count <= 300 && told.failure().is_some());
            tables.put(DATA, "count", count.to_string());
        };
        assert!(is_damage(write(store, count)) && is_damage(store.sync()));
        assert!(is_damage(before.export(&mut io::sink())) && is_damage(store.view().get(DATA, "count")));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn rows_in_memory_do_not_hide_an_unreadable_block_below_them() {
    for from_the_end in [false, true] {
        let rig = Rig::new(1);
        let store = rig.open(DIR).await.unwrap();
        rig.with(&store, numbered).await;
        rig.with(&store, |store| {
            write(store, |tables| ["", "9"].into_iter().for_each(|key| tables.put(DATA, key, "")))
        })
        .await
        .unwrap();
        rig.disk().used_blocks(file()).into_iter().for_each(|block| rig.disk().spoil_block(file(), block));
        let rows = rig.with(&store, move |store| {
            let view = store.view();
            if from_the_end {
                view.range(DATA, ..).rev().collect()
            } else {
                view.range(DATA, ..).collect::<Vec<_>>()
            }
        });
        let mut rows = rows.await;
        assert!(is_damage(rows.pop().unwrap()) && rows.iter().all(Result::is_ok));
    }
}

#[tokio::test(start_paused = true)]
async fn the_scrub_finds_damage_that_nobody_reads_while_folds_move_the_pages() {
    for damaged in ["value 40.", "value 333.", "value 599.", "redb"] {
        let rig = Rig::new(1);
        let store = rig.open(DIR).await.unwrap();
        let told = Told::by(&store);
        rig.with(&store, numbered).await;
        rig.tick(60).await;
        assert!(told.failure().is_none());
        assert!(rig.disk().flip_bit_in(file(), damaged.as_bytes()));
        for second in 0..300_u32 {
            // A fold would write the header again.
            if second % 10 == 0 && damaged != "redb" {
                drop(
                    rig.with(&store, move |store| {
                        write(store, |tables| tables.put(DATA, [], second.to_be_bytes()))
                    })
                    .await,
                );
            }
            rig.tick(1).await;
        }
        assert!(is_damage(told.failure().map_or(Ok(()), Err)), "{damaged}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_write_that_the_disk_has_lost_is_noticed_before_any_restart() {
    let rig = Rig::new(1);
    let store = rig.open(DIR).await.unwrap();
    rig.with(&store, numbered).await;
    let before = rig.program.call(|| openraft_adapters::system::fs::read(file())).unwrap();
    let rewrite = |store: &Store| {
        write(store, |tables| (0..600).for_each(|n| tables.put(DATA, format!("{n:04}"), [1; 100])))
    };
    rig.with(&store, move |store| rewrite(store).and(store.sync())).await.unwrap();
    rig.program.call(|| overwrite(1, &before[4096..])).unwrap();
    assert!(is_damage(rig.with(&store, |store| Model::of(&store.view())).await));
}

#[tokio::test(start_paused = true)]
async fn a_file_that_is_cut_or_empty_is_damaged() {
    for len in [0, 5, 300, 4096, 20_000] {
        let mut rig = Rig::new(1);
        rig.with(&rig.open(DIR).await.unwrap(), numbered).await;
        rig.restart();
        rig.disk().cut(file(), len);
        assert!(is_damage(rig.open(DIR).await), "{len}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_inspection_reads_and_verifies_all_and_changes_no_byte() {
    let mut rig = Rig::new(1);
    rig.with(&rig.open(DIR).await.unwrap(), numbered).await;
    rig.restart();
    let bytes = || rig.disk().copy(Path::new(DIR)).unwrap().fingerprint();
    let inspect = || {
        let store = Store::inspect(Path::new(DIR), &rig.pool, CACHE)?;
        store.verify().map(|()| store.view().range(DATA, ..).count())
    };
    let before = bytes();
    assert_eq!((rig.program.call(inspect).unwrap(), bytes()), (600, before));
    assert!(rig.disk().flip_bit_in(file(), b"value 300."));
    assert!(is_damage(rig.program.call(inspect)));
}
