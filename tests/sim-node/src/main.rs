//! Simulates clusters of whole nodes with many seeds, and prints a summary. After a violation, it prints the
//! story that led to it, and the shortest command that repeats it.

use std::ops::Range;
use std::process::ExitCode;

use clap::Parser;
use openraft_node_simulation::{Directed, Excuses, Fallbacks, Meetings, Mode, Outcome, Requirement};
use openraft_simulation::sim::seeds::{self, Sums};
use openraft_simulation::sim::{Chosen, Failure, Options, ranges, shrink_by};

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
    /// Runs the directed seeds whose names contain one of these texts, or all of them. Each runs once with each of --seeds,
    /// on one thread.
    #[arg(long, num_args = 0.., value_name = "TEXT")]
    #[arg(conflicts_with_all = ["on_disk", "plan", "tables", "moves", "scarce", "only", "shrink", "steps"])]
    directed: Option<Vec<String>>,
    /// Prints what each directed seed must reach, and runs nothing.
    #[arg(long, exclusive = true)]
    requirements: bool,
    /// How many seeds run at once. The results do not depend on it.
    #[arg(long, default_value_t = 2)]
    threads: usize,
    /// Carries out only these faults and orders: numbers and ranges, as `3,7-9`, or `none`.
    #[arg(long, value_parser = seeds::parse_chosen)]
    only: Option<Chosen>,
    /// Prints which situations and fallback paths the seeds have reached.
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

impl Arguments {
    fn mode(&self) -> Mode {
        match self {
            Self { scarce: true, .. } => Mode::Scarce,
            Self { moves: true, .. } => Mode::Moves,
            Self { tables: true, plan: true, .. } => Mode::TablesWithPlan,
            Self { tables: true, .. } => Mode::Tables,
            Self { plan: true, .. } => Mode::Plan,
            Self { on_disk: true, .. } => Mode::OnDisk,
            _ => Mode::Memory,
        }
    }

    fn options(&self, seed: u64) -> Options {
        Options { seed, steps: self.steps, faults: self.only.clone().unwrap_or_default(), shown: self.events }
    }

    /// Runs `seed` once or twice.
    fn run_seed(
        &self,
        seed: u64,
        run: impl Fn(&Options) -> Result<Outcome, Box<Failure>>,
    ) -> Result<Outcome, Box<Failure>> {
        let first = run(&self.options(seed))?;
        if self.twice {
            seeds::same(seed, first.report.clone(), run(&self.options(seed))?.report)?;
        }
        Ok(first)
    }
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    if arguments.requirements {
        print_requirements();
        return ExitCode::SUCCESS;
    }
    let has_passed = match &arguments.directed {
        Some(texts) => run_directed(&arguments, texts),
        None => run_random(&arguments),
    };
    if has_passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Returns whether all seeds have passed.
fn run_random(arguments: &Arguments) -> bool {
    let fallbacks = arguments.coverage.then(Fallbacks::record);
    if fallbacks.is_none() {
        openraft_logs::start_blocking("off");
    }
    let mode = arguments.mode();
    let run_seed = |seed| arguments.run_seed(seed, |options| mode.run(options));
    let (outcomes, failures) =
        seeds::run_all(arguments.seeds.clone(), arguments.threads, arguments.keep_going, &run_seed);
    if let Some(fallbacks) = fallbacks {
        let mut meetings = Meetings::default();
        outcomes.iter().for_each(|outcome| meetings += &outcome.meetings);
        print!("{meetings}{fallbacks}");
    }
    print_totals(&outcomes, failures.len());
    let has_passed = failures.is_empty();
    for failure in failures {
        let options = arguments.options(failure.seed);
        let (options, failure) = match arguments.shrink {
            true => shrink_by(&options, failure, &|options| mode.run(options).err()),
            false => (options, failure),
        };
        let mut flags = format!("--steps {}", options.steps);
        if mode != Mode::Memory {
            flags += &format!(" --{}", mode.name().replace('+', " --"));
        }
        if let Chosen::Only(made) = options.faults {
            flags += &format!(" --only {}", ranges(&made));
        }
        print_failure(&failure, &flags);
    }
    has_passed
}

/// Returns whether all seeds have passed.
fn run_directed(arguments: &Arguments, texts: &[String]) -> bool {
    for mode in Mode::ALL {
        if let Some(requirement) = Requirement::without_seed(mode).first() {
            eprintln!("mode {} requires {requirement}, but no directed seed names that", mode.name());
            return false;
        }
    }
    let mut chosen = Directed::all();
    if let Some(text) = texts.iter().find(|text| !chosen.iter().any(|directed| is_named(directed, text))) {
        eprintln!("no directed seed has {text:?} in its name; --requirements lists them");
        return false;
    }
    chosen.retain(|directed| texts.is_empty() || texts.iter().any(|text| is_named(directed, text)));
    let fallbacks = Fallbacks::record();
    let mut outcomes = Vec::new();
    let mut failures = 0;
    'seeds: for seed in arguments.seeds.clone() {
        for directed in &chosen {
            match arguments.run_seed(seed, |options| directed.run(options, &fallbacks)) {
                Ok(outcome) => {
                    println!("{directed}: seed {seed} passed in {} steps", outcome.report.steps);
                    if arguments.coverage {
                        print!("{}{fallbacks}", outcome.meetings);
                    }
                    outcomes.push(outcome);
                }
                Err(failure) => {
                    print_failure(&failure, &format!("--directed {directed}"));
                    failures += 1;
                    if !arguments.keep_going {
                        break 'seeds;
                    }
                }
            }
        }
    }
    print_totals(&outcomes, failures);
    failures == 0
}

fn is_named(directed: &Directed, text: &str) -> bool {
    directed.to_string().contains(text)
}

fn print_requirements() {
    for directed in Directed::all() {
        for requirement in directed.requirements() {
            println!("{directed}: {requirement}");
        }
    }
}

fn print_totals(outcomes: &[Outcome], failures: usize) {
    let mut excuses = Excuses::default();
    outcomes.iter().for_each(|outcome| excuses += &outcome.excuses);
    println!("{excuses}");
    let seconds: u64 = outcomes.iter().map(|outcome| outcome.time.as_secs()).sum();
    println!("{} seconds={seconds}", Sums::of(outcomes.iter().map(|outcome| &outcome.report)).line(failures));
}

/// `flags` repeat the failure, together with its seed.
fn print_failure(failure: &Failure, flags: &str) {
    let Failure { seed, what, step, events, .. } = failure;
    events.iter().for_each(|event| eprintln!("  {event}"));
    eprintln!("BROKEN: seed {seed}: {what} (step {step})");
    eprintln!(
        "repeat it: cargo run --profile simulation -p openraft-node-simulation -- --seeds {seed}..{} {flags}",
        seed + 1
    );
}
