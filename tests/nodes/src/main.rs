//! Simulates clusters of whole nodes with many seeds, and prints a summary. After a violation, it prints the
//! story that led to it, and the shortest command that repeats it.

use std::ops::Range;
use std::process::ExitCode;

use clap::Parser;
use openraft_node_simulation::{
    Excuses, Fallbacks, Meetings, run, run_on_disk, run_on_tables, run_on_tables_with_plan, run_with_moves,
    run_with_plan, run_with_scarcity,
};
use openraft_simulation::sim::seeds::{self, Sums};
use openraft_simulation::sim::{Chosen, Options, ranges, shrink_by};

/// Simulates whole nodes, from client to sector, with faults of disks, lines and processes, and an operator.
#[derive(Parser)]
struct Arguments {
    /// The seeds to run, `from..to`.
    #[arg(long, value_parser = seeds::parse_range, default_value = "0..20")]
    seeds: Range<u64>,
    /// Steps of each run before its faults end, at most: packets that arrive, and syncs.
    #[arg(long, default_value_t = 20_000)]
    steps: u64,
    /// The application keeps its state on disk.
    #[arg(long)]
    on_disk: bool,
    /// The library's plan places the groups. The odd seeds have their states on disk.
    #[arg(long, conflicts_with = "on_disk")]
    plan: bool,
    /// The states are in the library's tables, beside a model. It may be given with --plan.
    #[arg(long, conflicts_with = "on_disk")]
    tables: bool,
    /// Slots move between the groups of an application with keys.
    #[arg(long, conflicts_with_all = ["on_disk", "plan", "tables"])]
    moves: bool,
    /// Like --moves, on small disks that clients fill, and with few file descriptors.
    #[arg(long, conflicts_with_all = ["on_disk", "plan", "tables", "moves"])]
    scarce: bool,
    /// How many seeds run at once. The results do not depend on it.
    #[arg(long, default_value_t = 2)]
    threads: usize,
    /// Carries out only these faults and orders: numbers and ranges, as `3,7-9`, or `none`.
    #[arg(long, value_parser = seeds::parse_chosen)]
    only: Option<Chosen>,
    /// Prints what has met, and fails if a required pair or fallback path was not reached. It turns RUST_LOG off.
    #[arg(long)]
    coverage: bool,
    /// How many of the last sentences of a failed run's story are shown.
    #[arg(long, default_value_t = 60)]
    events: usize,
    /// Runs each seed twice. It is a failure if the second run is not the same.
    #[arg(long)]
    twice: bool,
    /// Looks for a run with fewer faults that fails too. That may take minutes.
    #[arg(long)]
    shrink: bool,
    /// Goes on with the next seeds after one has failed.
    #[arg(long)]
    keep_going: bool,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let fallbacks = arguments.coverage.then(Fallbacks::record);
    if fallbacks.is_none() {
        openraft_logs::start("off");
    }
    let faults = arguments.only.clone().unwrap_or_default();
    let options =
        |seed| Options { seed, steps: arguments.steps, faults: faults.clone(), shown: arguments.events };
    let (run, kind): (fn(&Options) -> _, _) = match arguments {
        Arguments { scarce: true, .. } => (run_with_scarcity, " --scarce"),
        Arguments { moves: true, .. } => (run_with_moves, " --moves"),
        Arguments { tables: true, plan: true, .. } => (run_on_tables_with_plan, " --tables --plan"),
        Arguments { tables: true, .. } => (run_on_tables, " --tables"),
        Arguments { plan: true, .. } => (run_with_plan, " --plan"),
        Arguments { on_disk: true, .. } => (run_on_disk, " --on-disk"),
        _ => (run, ""),
    };
    let run_seed = |seed| {
        let first = run(&options(seed))?;
        if arguments.twice {
            seeds::same(seed, first.report.clone(), run(&options(seed))?.report)?;
        }
        Ok(first)
    };
    let (outcomes, failures) =
        seeds::run_all(arguments.seeds.clone(), arguments.threads, arguments.keep_going, &run_seed);
    let mut meetings = Meetings::default();
    outcomes.iter().for_each(|outcome| meetings += &outcome.meetings);
    let mut lacking = match arguments {
        Arguments { coverage: false, .. } => Vec::new(),
        Arguments { scarce: true, .. } => meetings.lacking_with_scarcity(),
        Arguments { moves: true, .. } => meetings.lacking_with_moves(),
        Arguments { tables: true, .. } => meetings.lacking_on_tables(),
        Arguments { plan: true, .. } => meetings.lacking_with_plan(),
        _ => meetings.lacking(arguments.on_disk),
    };
    if let Some(fallbacks) = fallbacks {
        print!("{meetings}{fallbacks}");
        let mode = kind.replace(" --", "+");
        lacking.extend(fallbacks.lacking(mode.strip_prefix('+').unwrap_or("memory")));
    }
    let mut excuses = Excuses::default();
    outcomes.iter().for_each(|outcome| excuses += &outcome.excuses);
    println!("{excuses}");
    let seconds: u64 = outcomes.iter().map(|outcome| outcome.time.as_secs()).sum();
    println!(
        "{} seconds={seconds}",
        Sums::of(outcomes.iter().map(|outcome| &outcome.report)).line(failures.len())
    );
    lacking.iter().for_each(|pair| eprintln!("never reached: {pair}"));
    let has_passed = failures.is_empty() && lacking.is_empty();
    for failure in failures {
        let (options, failure) = match arguments.shrink {
            true => shrink_by(&options(failure.seed), failure, &|options| run(options).err()),
            false => (options(failure.seed), failure),
        };
        failure.events.iter().for_each(|event| eprintln!("  {event}"));
        eprintln!("BROKEN: seed {}: {} (step {})", failure.seed, failure.what, failure.step);
        let Options { seed, steps, faults, .. } = options;
        let only = if let Chosen::Only(made) = faults {
            format!(" --only {}", ranges(&made))
        } else {
            String::new()
        };
        eprintln!(
            "repeat it: cargo run --profile simulation -p openraft-node-simulation -- --seeds {seed}..{} --steps {steps}{kind}{only}",
            seed + 1
        );
    }
    if has_passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
