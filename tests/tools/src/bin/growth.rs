//! Watches memory, threads, tasks and descriptors of real processes with groups, and fails if they grow.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;

/// Runs five nodes of `graph` on loopback, first idle and then busy, and watches what they hold. Needs Linux.
/// Exit codes: 0 if nothing grows; 1 if something does; 2 if it could not be run.
#[derive(Parser)]
struct Arguments {
    /// The path of the program `graph`, of the package graph-partitions. Build it with --release, or leaked
    /// tasks hardly show.
    #[arg(long)]
    graph: PathBuf,
    /// How long it watches, in seconds. A shorter run notices only faster leaks.
    #[arg(long, default_value_t = 1800, value_parser = clap::value_parser!(u64).range(30..=1_000_000))]
    seconds: u64,
}

fn main() -> ExitCode {
    match watch(&Arguments::parse()) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(reason) => {
            eprintln!("growth: {reason}");
            ExitCode::from(2)
        }
    }
}

fn watch(arguments: &Arguments) -> Result<bool, String> {
    let dir = tempfile::Builder::new().prefix("raft-growth-").tempdir().map_err(|error| error.to_string())?;
    // The system names a process's open files by their canonical paths.
    let path = dir.path().canonicalize().map_err(|error| error.to_string())?;
    let result = openraft_tests::growth::run(&arguments.graph, &path, Duration::from_secs(arguments.seconds));
    if result != Ok(true) {
        eprintln!("growth: kept data and logs in {}", dir.keep().display());
    }
    result
}
