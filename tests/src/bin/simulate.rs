//! Simulates clusters with many seeds, and prints a summary. After a violation, it prints the seed, the step,
//! the shortest command that repeats it, and the last events.

use std::collections::BTreeSet;
use std::io::IsTerminal;
use std::ops::Range;
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use clap::Parser;
use openraft_tests::sim::kv;
use openraft_tests::sim::{Chosen, Coverage, Failure, Options, Report, from_ranges, groups, ranges};
use parking_lot::Mutex;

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

fn parse_range(text: &str) -> Result<Range<u64>, String> {
    let wrong = || format!("{text:?} is no range of seeds; write for example 0..100");
    let (from, to) = text.split_once("..").ok_or_else(wrong)?;
    Ok(from.parse().map_err(|_| wrong())?..to.parse().map_err(|_| wrong())?)
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    openraft_logs::start("off");
    let only = arguments.only.as_deref().map(|words| from_ranges(words).map(Chosen::Only));
    let faults = match only.unwrap_or(Ok(Chosen::All)) {
        Ok(faults) => faults,
        Err(words) => {
            eprintln!("{words}");
            return ExitCode::FAILURE;
        }
    };
    let (reports, failure) = run_all(&arguments, &faults);
    let sums = Sums::of(&reports);
    if arguments.coverage {
        println!("{}{:>9}  operation of a client, answered or not", sums.coverage, sums.operations);
    }
    let violations = u64::from(failure.is_some());
    println!("{}", sums.line(violations));
    if let Some(failure) = failure {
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

/// A seed and how its run ended.
type SeedResult = (u64, Result<Report, Box<Failure>>);

/// Runs the seeds until one fails. Returns the reports in the order of their seeds, and the failure.
fn run_all(arguments: &Arguments, faults: &Chosen) -> (Vec<Report>, Option<Box<Failure>>) {
    let seeds = arguments.seeds.clone();
    let next = AtomicU64::new(seeds.start);
    let done = AtomicU64::new(0);
    let over = AtomicBool::new(false);
    let reports: Mutex<Vec<SeedResult>> = Mutex::default();
    let shows = std::io::stderr().is_terminal();
    std::thread::scope(|scope| {
        for _ in 0..arguments.threads.max(1) {
            scope.spawn(|| {
                while !over.load(Ordering::Relaxed) {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= seeds.end {
                        return;
                    }
                    let options = options(arguments, seed, faults);
                    let run = || if arguments.groups { groups::run(&options) } else { kv::run(&options) };
                    let report = if arguments.twice {
                        run().and_then(|first| same(seed, first, run()?))
                    } else {
                        run()
                    };
                    over.fetch_or(report.is_err(), Ordering::Relaxed);
                    let done = done.fetch_add(1, Ordering::Relaxed) + 1;
                    let (all, every) = (seeds.end - seeds.start, if shows { 1 } else { 100 });
                    if done.is_multiple_of(every) && all > 1 {
                        eprint!("{done} of {all} seeds{}", if shows { "\r" } else { "\n" });
                    }
                    reports.lock().push((seed, report));
                }
            });
        }
    });
    let mut reports = reports.into_inner();
    reports.sort_by_key(|(seed, _)| *seed);
    let mut good = Vec::new();
    for (_, report) in reports {
        match report {
            Ok(report) => good.push(report),
            Err(failure) => return (good, Some(failure)),
        }
    }
    (good, None)
}

/// The report of both runs of a seed, if it is the same.
fn same(seed: u64, first: Report, second: Report) -> Result<Report, Box<Failure>> {
    if first == second {
        return Ok(second);
    }
    let what = format!(
        "the same seed gave two runs: {} steps with digest {:016x}, then {} with {:016x}",
        first.steps, first.digest, second.steps, second.digest
    );
    Err(Box::new(Failure { seed, step: 0, what, events: Vec::new(), faults: BTreeSet::new() }))
}

/// The totals of all runs.
#[derive(Default)]
struct Sums {
    seeds: u64,
    steps: u64,
    faults: u64,
    elections: u64,
    commits: u64,
    operations: u64,
    digest: u64,
    coverage: Coverage,
}

impl Sums {
    fn of(reports: &[Report]) -> Self {
        let mut sums = Self::default();
        for report in reports {
            sums.seeds += 1;
            sums.steps += report.steps;
            sums.faults += report.faults;
            sums.elections += report.elections;
            sums.commits += report.commits;
            sums.operations += report.operations;
            sums.digest = sums.digest.rotate_left(5) ^ report.digest;
            sums.coverage += &report.coverage;
        }
        sums
    }

    fn line(&self, violations: u64) -> String {
        let Self { seeds, steps, faults, elections, commits, digest, .. } = self;
        format!(
            "seeds={seeds} steps={steps} faults={faults} elections={elections} commits={commits} \
             violations={violations} digest={digest:016x}"
        )
    }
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
