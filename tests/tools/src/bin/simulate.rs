//! Simulates clusters with many seeds, and prints a summary. After a violation, it prints the seed, the step,
//! the shortest command that repeats it, and the last events.

use std::ops::Range;
use std::process::ExitCode;

use clap::Parser;
use openraft_tests::sim::seeds::{self, Sums, parse_range};
use openraft_tests::sim::{Chosen, Failure, Options, from_ranges, groups, kv, ranges};

/// Simulates clusters of real cores on virtual time, with faults of network, disk, clock and process.
#[derive(Parser)]
struct Arguments {
    /// The seeds to run, `from..to`.
    #[arg(long, value_parser = parse_range, default_value = "0..100")]
    seeds: Range<u64>,
    /// Steps of each run before its cluster is healed: delivered messages, I/O completions, timers, client
    /// operations and faults.
    #[arg(long, default_value_t = 20_000)]
    steps: u64,
    /// How many seeds run at once. The results do not depend on it.
    #[arg(long, default_value_t = 2)]
    threads: usize,
    /// Makes these faults only: numbers and ranges, as `3,7-9`, or `none`.
    #[arg(long)]
    only: Option<String>,
    /// Prints how often each fault and each path of the protocol occurred.
    #[arg(long)]
    coverage: bool,
    /// How many of the last events of a run that fails are shown.
    #[arg(long, default_value_t = 120)]
    events: usize,
    /// Simulates nodes with several groups, which are created, joined, left and destroyed.
    #[arg(long)]
    groups: bool,
    /// Runs each seed twice. It is a failure if the second run is not the same.
    #[arg(long)]
    twice: bool,
    /// Does not look for a smaller run that fails.
    #[arg(long)]
    no_shrink: bool,
}

/// From this number of steps on, a run fails if its coverage is too low.
const DEMANDING_STEPS: u64 = 2_000_000;

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    openraft_logs::start_blocking("off");
    let only = arguments.only.as_deref().map(|words| from_ranges(words).map(Chosen::Only));
    let faults = match only.unwrap_or(Ok(Chosen::All)) {
        Ok(faults) => faults,
        Err(words) => {
            eprintln!("{words}");
            return ExitCode::FAILURE;
        }
    };
    let run_seed = |seed| {
        let options = options(&arguments, seed, &faults);
        let run = || if arguments.groups { groups::run(&options) } else { kv::run(&options) };
        if arguments.twice { run().and_then(|first| seeds::same(seed, first, run()?)) } else { run() }
    };
    let (reports, mut failures) =
        seeds::run_all(arguments.seeds.clone(), arguments.threads, false, &run_seed);
    let sums = Sums::of(&reports);
    if arguments.coverage {
        println!("{}{:>9}  operation of a client, answered or not", sums.coverage, sums.operations);
    }
    println!("{}", sums.line(failures.len()));
    if let Some(failure) = failures.pop() {
        print_failure(&arguments, &faults, failure);
        return ExitCode::FAILURE;
    }
    if sums.steps >= DEMANDING_STEPS && faults == Chosen::All && !arguments.groups {
        let lacking = sums.coverage.lacking(sums.steps);
        for (reached, found, needed) in &lacking {
            eprintln!("reached too seldom: {reached}, {found} times instead of at least {needed}");
        }
        if !lacking.is_empty() {
            return ExitCode::FAILURE;
        }
    }
    ExitCode::SUCCESS
}

fn options(arguments: &Arguments, seed: u64, faults: &Chosen) -> Options {
    Options { seed, steps: arguments.steps, faults: faults.clone(), shown: arguments.events }
}

/// Says what failed, how to repeat it, and what came before.
fn print_failure(arguments: &Arguments, faults: &Chosen, failure: Box<Failure>) {
    let options = options(arguments, failure.seed, faults);
    eprintln!("BROKEN: {} (seed {}, step {})", failure.what, failure.seed, failure.step);
    let (options, failure) = if arguments.no_shrink || arguments.groups || arguments.twice {
        (options, failure)
    } else {
        // Hide the panics of further failing runs: they repeat the first one.
        std::panic::set_hook(Box::new(|_| ()));
        kv::shrink(&options, failure)
    };
    let Options { seed, steps, faults, .. } = options;
    let mut chosen = match &faults {
        Chosen::Only(made) => format!(" --only {}", ranges(made)),
        Chosen::All => String::new(),
    };
    if arguments.twice {
        chosen += " --twice";
    }
    if arguments.groups {
        chosen += " --groups";
    } else if !arguments.twice {
        eprintln!("{} faults are enough.", failure.faults.len());
    }
    eprintln!("The last events of that run:");
    for event in &failure.events {
        eprintln!("  {event}");
    }
    eprintln!("BROKEN: {} (step {})", failure.what, failure.step);
    eprintln!(
        "repeat it: cargo run --release -p openraft-tests --bin simulate -- --seeds {seed}..{} --steps {steps}{chosen}",
        seed + 1
    );
}
