//! The store on real and on simulated disks. `SEEDS=FIRST..END` chooses other seeds.
//!
//! - `model`: random batches, for a store and for a `BTreeMap` beside it. `rig`: a store on a simulated machine.
//! - `reading`: what views show. `crashes`, `damage`, `full_disk`: faults. `memory`: the budget. `room`: sizes.
//! - `streams`: export and import. `loading`: the bulk loader. `typed`: typed tables, deadlines and feeds.
//! - `versioned`: rows that gain fields. `backfill`: resumable passes over a table.

mod backfill;
mod bounded_feeds;
mod crashes;
mod damage;
mod full_disk;
mod loading;
mod memory;
mod model;
mod reading;
mod rig;
mod room;
mod streams;
mod typed;
mod versioned;

use std::ops::Range;

fn seeds(usual: Range<u64>) -> Range<u64> {
    let Ok(seeds) = std::env::var("SEEDS") else { return usual };
    let (first, end) = seeds.split_once("..").expect("SEEDS is FIRST..END");
    let range = first.parse().unwrap()..end.parse().unwrap();
    assert!(range.start < range.end, "SEEDS={seeds} has no seed: END is left out, so it must be above FIRST");
    range
}
