//! Faults on real processes of `raft-kv` or `graph` under load, and a verdict on what its clients saw.
//! `docs/internals/testing.md` says more.

// Real processes need the real clock.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use clap::Parser;
use openraft_tests::chaos::fault::Kind;
use openraft_tests::chaos::groups::{Groups, Keys, Task};
use openraft_tests::chaos::load::Amount;
use openraft_tests::chaos::program;
use openraft_tests::chaos::run::{Report, Settings, run};
use tokio::signal::unix::{SignalKind, signal};

/// Runs nodes of `raft-kv` or `graph` in network namespaces, puts load on them, kills, pauses, cuts, fills,
/// damages, restarts, adds and removes them, and judges the histories of all operations. Needs root for
/// namespaces and disks of limited size; without, it runs on loopback and says what it leaves out. With
/// CI=true, it fails then.
#[derive(Parser)]
#[command(args_conflicts_with_subcommands = true, disable_help_subcommand = true)]
struct Arguments {
    #[command(subcommand)]
    task: Option<Task>,
    /// How long there is load, in seconds.
    #[arg(long, default_value_t = 600, value_parser = clap::value_parser!(u64).range(10..=1_000_000))]
    seconds: u64,
    /// The seed of the faults. By default, it is random.
    #[arg(long)]
    seed: Option<u64>,
    /// How many nodes form the cluster.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(3..=5))]
    nodes: u64,
    /// Run nodes of `graph` with so many groups, each on three of the nodes.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=256))]
    groups: Option<u64>,
    /// Write the report to this file too.
    #[arg(long)]
    report: Option<PathBuf>,
    /// The path of `raft-kv`. By default, it is built with the profile of this program.
    #[arg(long, conflicts_with = "groups")]
    raft_kv: Option<PathBuf>,
    /// The path of `graph`. By default, it is built too.
    #[arg(long, requires = "groups")]
    graph: Option<PathBuf>,
    /// The path of `raftctl`. By default, it is built too.
    #[arg(long, requires = "groups")]
    raftctl: Option<PathBuf>,
    /// Where data, logs and histories go: a new directory. Kept if something is wrong.
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Keep the directory in any case.
    #[arg(long)]
    keep: bool,
    /// Begin with these faults, as in `kill,pause`, and fail if one of them was not made. One that cannot be
    /// made here is not required, and the first lines say so.
    #[arg(long, value_enum, value_delimiter = ',')]
    require: Vec<Kind>,
    /// Run on loopback even where namespaces can be made.
    #[arg(long)]
    loopback: bool,
    /// How many clients each of the three processes has that put load on the cluster. With groups, one process
    /// has them all.
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u64).range(1..=1_000))]
    clients: u64,
    /// How many keys the clients of a process share. Each group gets at least one.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..=100_000))]
    keys: u64,
    /// The pause of each client between two operations, in milliseconds. It keeps the history small enough to
    /// check.
    #[arg(long, default_value_t = 10)]
    rest_ms: u64,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    if let Some(task) = &arguments.task {
        let done = task.run().inspect_err(|reason| eprintln!("{reason}"));
        return if done.is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE };
    }
    let interrupted = Arc::new(AtomicBool::new(false));
    if let Err(error) = listen(interrupted.clone()) {
        eprintln!("chaos: signals cannot be received: {error}");
        return ExitCode::FAILURE;
    }
    match chaos(&arguments, &interrupted) {
        Ok(report) if report.good => ExitCode::SUCCESS,
        Ok(_) => ExitCode::FAILURE,
        Err(reason) => {
            eprintln!("chaos: {reason}");
            ExitCode::from(2)
        }
    }
}

/// Installs signal handlers that end the run and remove its namespaces and processes.
fn listen(interrupted: Arc<AtomicBool>) -> std::io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let guard = runtime.enter();
    let (mut interrupt, mut terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    drop(guard);
    std::thread::spawn(move || {
        runtime.block_on(async {
            tokio::select! {
                biased;
                _ = interrupt.recv() => {}
                _ = terminate.recv() => {}
            }
            interrupted.store(true, Ordering::Relaxed);
        });
    });
    Ok(())
}

/// The program `name`: the one that was `given`, or else that of this workspace, which is built.
fn find(given: Option<&PathBuf>, name: &str) -> Result<PathBuf, String> {
    let program = match given {
        Some(program) => std::path::absolute(program).map_err(|e| e.to_string())?,
        None => program::build(name)?,
    };
    if !program.is_file() {
        return Err(format!("{} is not there; give --{name} the path of the program", program.display()));
    }
    Ok(program)
}

/// The program of the nodes, and their groups.
fn nodes(arguments: &Arguments) -> Result<(PathBuf, Option<Groups>), String> {
    let Some(groups) = arguments.groups else {
        return Ok((find(arguments.raft_kv.as_ref(), "raft-kv")?, None));
    };
    let groups = Groups {
        keys: Keys::new(groups, arguments.keys),
        raftctl: find(arguments.raftctl.as_ref(), "raftctl")?,
        chaos: std::env::current_exe().map_err(|e| format!("this program has no path: {e}"))?,
    };
    Ok((find(arguments.graph.as_ref(), "graph")?, Some(groups)))
}

fn chaos(arguments: &Arguments, interrupted: &AtomicBool) -> Result<Report, String> {
    let (program, groups) = nodes(arguments)?;
    let since_1970 = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let seed = arguments.seed.unwrap_or(since_1970.as_secs());
    let dir = arguments
        .dir
        .clone()
        .unwrap_or_else(|| std::env::temp_dir().join(format!("raft-chaos-{}-{seed}", std::process::id())));
    let dir = std::path::absolute(dir).map_err(|e| e.to_string())?;
    if dir.read_dir().is_ok_and(|mut entries| entries.next().is_some()) {
        return Err(format!("{} is not empty; give --dir a new directory", dir.display()));
    }
    std::fs::create_dir_all(&dir).map_err(|e| format!("{} cannot be made: {e}", dir.display()))?;
    let settings = Settings {
        program,
        groups,
        dir: dir.clone(),
        seconds: arguments.seconds,
        seed,
        nodes: arguments.nodes,
        loopback: arguments.loopback,
        required: arguments.require.clone(),
        amount: Amount {
            clients: arguments.clients,
            keys: arguments.keys,
            rest_ms: arguments.rest_ms,
            // A short timeout makes clients write to the new leader while the one that was cut off still
            // answers reads.
            timeout_ms: 1_000,
        },
    };
    let result = run(&settings, interrupted);
    if let Ok(report) = &result {
        // The first lines were printed when they were known.
        let rest = report.text.split_once("\n\n").map_or(report.text.as_str(), |(_, rest)| rest);
        print!("\n{rest}");
        if let Some(path) = &arguments.report {
            std::fs::write(path, &report.text)
                .map_err(|e| format!("{} cannot be written: {e}", path.display()))?;
        }
    }
    let wrong = !matches!(&result, Ok(report) if report.good) && !interrupted.load(Ordering::Relaxed);
    if wrong || arguments.keep {
        eprintln!("chaos: kept {} (seed {seed})", dir.display());
    } else {
        let _ = std::fs::remove_dir_all(&dir); // What is left lies in the directory for temporary files.
    }
    result
}
