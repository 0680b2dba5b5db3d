//! `service-costs`: the processor time per operation of the loads that metadata services have.
//!
//! Each figure comes from new servers on loopback. The two sides of a comparison take turns, because the speed of a shared
//! machine changes within seconds.
//!
//! # Layout
//!
//! - this file: what is compared.
//! - `servers`: processes, and their processor time.
//! - `metastore`, `etcd_api` and `sharded`: the loads.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)] // It measures real processes.

mod etcd_api;
mod metastore;
mod servers;
mod sharded;
#[path = "../../../raft-meta/load/wire.rs"]
mod wire;

use std::path::{Path, PathBuf};

use clap::{Parser, Subcommand};

use self::etcd_api::Pages;
use self::wire::Failure;

/// With ten times the size, a cost that is linear in it rises tenfold. Deeper trees and colder caches stay below this.
const MAX_GROWTH: f64 = 2.5;

#[derive(Parser)]
#[command(about = "Measure the processor time of metadata services on Linux")]
struct Options {
    /// The directory with the programs `metastore` and `raft-meta`.
    #[arg(long, default_value = "target/release")]
    programs: PathBuf,
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,
    /// Run only the comparisons that have this in their names.
    #[arg(long, default_value = "")]
    only: String,
    #[command(subcommand)]
    mode: Mode,
}

#[derive(Subcommand)]
enum Mode {
    /// Print the table of docs/performance.md.
    Table {
        /// The program of etcd, for the Kubernetes mix.
        #[arg(long)]
        etcd: Option<PathBuf>,
    },
    /// Fail if an operation costs much more with ten times the keys, watchers or deadlines.
    Growth,
}

#[derive(Clone, Copy)]
enum Load<'a> {
    Metastore(metastore::Puts),
    MetaPuts(etcd_api::Puts),
    MetaList {
        keys: usize,
        pages: Pages,
    },
    Sharded {
        watchers: usize,
    },
    /// Without a program, the server is raft-meta.
    Kubernetes {
        etcd: Option<&'a Path>,
    },
}

impl Load<'_> {
    /// The processor time of the servers for each operation, in microseconds.
    async fn measure(self, programs: &Path) -> Result<f64, Failure> {
        let raft_meta = programs.join("raft-meta");
        match self {
            Self::Metastore(puts) => puts.measure(&programs.join("metastore")).await,
            Self::MetaPuts(puts) => puts.measure(&raft_meta).await,
            Self::MetaList { keys, pages } => etcd_api::list(&raft_meta, keys, pages).await,
            Self::Sharded { watchers } => sharded::puts(watchers).await,
            Self::Kubernetes { etcd } => etcd_api::kubernetes(etcd.unwrap_or(&raft_meta)).await,
        }
    }
}

struct Comparison<'a> {
    name: &'static str,
    load: Load<'a>,
    base: Load<'a>,
}

impl Comparison<'_> {
    /// Prints a row of medians, and returns that of the rounds' ratios.
    async fn run(&self, options: &Options) -> Result<f64, Failure> {
        let mut costs = Vec::new();
        let mut base_costs = Vec::new();
        let mut ratios = Vec::new();
        for _ in 0..options.rounds {
            let cost = self.load.measure(&options.programs).await?;
            let base_cost = self.base.measure(&options.programs).await?;
            costs.push(cost);
            base_costs.push(base_cost);
            ratios.push(cost / base_cost);
        }
        let ratio = median(ratios);
        println!("| {} | {:.1} | {:.1} | {ratio:.2} |", self.name, median(costs), median(base_costs));
        Ok(ratio)
    }
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

fn table(etcd: Option<&Path>) -> Vec<Comparison<'_>> {
    let small = metastore::Puts::SMALL;
    let mut comparisons = vec![
        Comparison {
            name: "`metastore` put beside 1,000 unrelated watchers, against none",
            load: Load::Metastore(metastore::Puts { watchers: 1_000, ..small }),
            base: Load::Metastore(small),
        },
        Comparison {
            name: "Sharded put beside 10,000 watchers of 10,000 other routing keys, against none",
            load: Load::Sharded { watchers: 10_000 },
            base: Load::Sharded { watchers: 0 },
        },
        Comparison {
            name: "`metastore` put of 2 KB of JSON, against raft-meta's put of 2 KB",
            load: Load::Metastore(metastore::Puts { value_bytes: 2_000, ..small }),
            base: Load::MetaPuts(etcd_api::Puts { value_bytes: 2_000, ..etcd_api::Puts::SMALL }),
        },
        Comparison {
            name: "Each of 100,000 keys in raft-meta, listed through all members, against one",
            load: Load::MetaList { keys: 100_000, pages: Pages::Rotating },
            base: Load::MetaList { keys: 100_000, pages: Pages::FromOneMember },
        },
    ];
    if etcd.is_some() {
        comparisons.push(Comparison {
            name: "An update in the Kubernetes mix, in raft-meta against etcd",
            load: Load::Kubernetes { etcd: None },
            base: Load::Kubernetes { etcd },
        });
    }
    comparisons
}

fn growth() -> Vec<Comparison<'static>> {
    let small = metastore::Puts::SMALL;
    let meta = etcd_api::Puts::SMALL;
    vec![
        tenfold("`metastore` put, keys", 10_000, |keys| Load::Metastore(metastore::Puts { keys, ..small })),
        tenfold("`metastore` put, watchers", 500, |watchers| {
            Load::Metastore(metastore::Puts { watchers, ..small })
        }),
        tenfold("`metastore` put, deadlines", 10_000, |keys| {
            Load::Metastore(metastore::Puts { keys, has_deadlines: true, ..small })
        }),
        tenfold("Sharded put, watchers", 1_000, |watchers| Load::Sharded { watchers }),
        tenfold("raft-meta put, keys", 10_000, |keys| Load::MetaPuts(etcd_api::Puts { keys, ..meta })),
        tenfold("raft-meta put, watchers", 1_000, |watchers| {
            Load::MetaPuts(etcd_api::Puts { watchers, ..meta })
        }),
        tenfold("raft-meta list through all members, keys", 10_000, |keys| Load::MetaList {
            keys,
            pages: Pages::Rotating,
        }),
    ]
}

fn tenfold(name: &'static str, size: usize, load: impl Fn(usize) -> Load<'static>) -> Comparison<'static> {
    Comparison { name, load: load(10 * size), base: load(size) }
}

#[tokio::main]
async fn main() -> Result<(), Failure> {
    let options = Options::parse();
    let mut comparisons = match &options.mode {
        Mode::Table { etcd } => table(etcd.as_deref()),
        Mode::Growth => growth(),
    };
    comparisons.retain(|comparison| comparison.name.contains(&options.only));
    if comparisons.is_empty() {
        return Err(format!("no comparison has {:?} in its name", options.only).into());
    }

    println!("| load | µs | base, µs | ratio |\n|---|---|---|---|");
    let mut too_steep = Vec::new();
    for comparison in comparisons {
        let ratio = comparison.run(&options).await?;
        if matches!(options.mode, Mode::Growth) && ratio > MAX_GROWTH {
            too_steep.push(comparison.name);
        }
    }
    if !too_steep.is_empty() {
        return Err(format!("these grow more than {MAX_GROWTH} times: {}", too_steep.join("; ")).into());
    }
    Ok(())
}
