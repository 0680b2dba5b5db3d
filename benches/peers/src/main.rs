//! `openraft-peers`: this library beside others of its kind, under the same load in the same run.
//!
//! `README.md` says what is alike and what differs.
//!
//! # Layout
//!
//! - [`table`]: which cells are measured, alternately, and how they are shown.
//! - [`nodes`]: this library with all that a `Node` has.
//! - [`openraft_cluster`]: the peer.
//! - [`floor`]: the algorithm alone, or the disk alone.
//! - [`actors`]: the algorithm and the disk together, for many groups.
//! - [`spinner`]: keeps the cores awake.

// Benchmarks use the real clock.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

mod actors;
mod floor;
mod nodes;
mod openraft_cluster;
mod spinner;
mod table;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::{Parser, Subcommand};
use openraft_bench::cell::{Cell, Flavour, Measured, apart};
use openraft_bench::cluster;
use openraft_bench::groups::{Cost, Groups, Order};

#[derive(Parser)]
#[command(
    name = "openraft-peers",
    about = "Measures this library and its peers under the same load, alternately",
    args_conflicts_with_subcommands = true
)]
struct Arguments {
    #[command(subcommand)]
    command: Option<Apart>,
    #[command(flatten)]
    table: table::Options,
}

/// What this program does in a process of its own.
#[derive(Subcommand)]
#[command(disable_help_subcommand = true)]
enum Apart {
    /// Measures many groups in one process, on this library, on openraft and on the bare algorithm.
    Groups {
        /// How many groups there are, with a replica of each on three nodes.
        #[arg(long, value_delimiter = ',', default_value = "100,1000")]
        groups: Vec<u64>,
        /// For how many seconds each thing is measured.
        #[arg(long, default_value_t = 5.0)]
        seconds: f64,
        /// Keep the logs on disk, below this directory. openraft is then left out, and the bare algorithm
        /// writes to raw files.
        #[arg(long)]
        disk: Option<PathBuf>,
    },
    /// Measures groups, given as JSON, on this library.
    #[command(hide = true)]
    OurGroups { groups: String },
    /// Measures them on openraft.
    #[command(hide = true)]
    PeerGroups { groups: String },
    /// Measures a cell, given as JSON, on this library.
    #[command(hide = true)]
    Ours { cell: String },
    /// Measures it on whole nodes of this library.
    #[command(hide = true)]
    Nodes { cell: String },
    /// Measures it on openraft.
    #[command(hide = true)]
    Peer { cell: String },
    /// Measures it on the bare algorithm.
    #[command(hide = true)]
    Floor { cell: String },
    /// Keeps a core busy for at most so many milliseconds.
    #[command(hide = true)]
    Spin { at_most_ms: u64 },
}

fn measure(cell: &str, how: fn(&Cell) -> Measured) -> Result<(), String> {
    let cell = serde_json::from_str(cell).map_err(|error| format!("no cell: {error}"))?;
    println!("{}", serde_json::to_string(&how(&cell)).expect("it is plain data"));
    Ok(())
}

/// For each number of groups, one line for this library, one for the peer if the logs are in memory, and one
/// for the bare algorithm.
fn compare_groups(numbers: &[u64], seconds: f64, disk: Option<&Path>) -> Result<(), String> {
    Cost::print_heading();
    for &groups in numbers {
        let (groups, measured_ms) = (groups.max(1), (seconds * 1_000.0) as u64);
        let groups = Groups { groups, nodes: 3, clients: 64, measured_ms, idle_ms: measured_ms, disk: None };
        if let Some(disk) = disk {
            let failed = |error| format!("{}: {error}", disk.display());
            let dir = tempfile::tempdir_in(disk).map_err(failed)?;
            let groups = Groups { disk: Some(dir.path().to_owned()), ..groups };
            apart::<Cost>("our-groups", &groups)?.print();
            let floor = |order| actors::measure(&groups, dir.path(), order).map_err(failed);
            Cost::print_floor(
                groups.groups,
                "the bare algorithm on raw files",
                &[floor(Order::InTurn)?, floor(Order::AtRandom)?],
            );
        } else {
            for command in ["our-groups", "peer-groups"] {
                apart::<Cost>(command, &groups)?.print();
            }
            Cost::print_floor(groups.groups, "the bare algorithm", &[floor::measure_groups(&groups)]);
        }
    }
    Ok(())
}

/// Measures groups on the runtime that the cells have too.
fn measure_groups<F: Future<Output = Result<Cost, String>>>(
    groups: &str,
    how: impl FnOnce(Groups) -> F,
) -> Result<(), String> {
    let groups = serde_json::from_str(groups).map_err(|error| format!("no groups: {error}"))?;
    let cost = Flavour::Multi.runtime().block_on(how(groups))?;
    println!("{}", serde_json::to_string(&cost).expect("it is plain data"));
    // What is still under way ends with the process.
    std::process::exit(0)
}

fn main() -> ExitCode {
    let Arguments { command, table } = Arguments::parse();
    let done = match command {
        None => table::run(&table),
        Some(Apart::Groups { groups, seconds, disk }) => compare_groups(&groups, seconds, disk.as_deref()),
        Some(Apart::OurGroups { groups }) => measure_groups(&groups, Groups::measure),
        Some(Apart::PeerGroups { groups }) => {
            measure_groups(&groups, async |groups| Ok(openraft_cluster::measure_groups(groups).await))
        }
        Some(Apart::Ours { cell }) => measure(&cell, cluster::measure),
        Some(Apart::Nodes { cell }) => measure(&cell, nodes::measure),
        Some(Apart::Peer { cell }) => measure(&cell, openraft_cluster::measure),
        Some(Apart::Floor { cell }) => measure(&cell, floor::measure),
        Some(Apart::Spin { at_most_ms }) => {
            spinner::spin(Duration::from_millis(at_most_ms));
            Ok(())
        }
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}
