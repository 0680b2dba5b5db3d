//! Runs many seeds at once and sums them up, for the programs `simulate` and `simulate-nodes`.

use std::collections::BTreeSet;
use std::io::IsTerminal;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use super::{Chosen, Coverage, Failure, Report, from_ranges};

/// Reads a range of seeds, such as `0..100`.
///
/// # Errors
/// If it is none, or is empty.
pub fn parse_range(text: &str) -> Result<Range<u64>, String> {
    let wrong = || format!("{text:?} is no range of seeds; write for example 0..100");
    let (from, to) = text.split_once("..").ok_or_else(wrong)?;
    let range = from.parse().map_err(|_| wrong())?..to.parse().map_err(|_| wrong())?;
    match range.is_empty() {
        true => Err(format!("{text:?} has no seed: the end is left out, so it must be above the first seed")),
        false => Ok(range),
    }
}

/// Reads the numbers of the faults that are made.
///
/// # Errors
/// Like [`from_ranges`].
pub fn parse_chosen(text: &str) -> Result<Chosen, String> {
    from_ranges(text).map(Chosen::Only)
}

/// Runs the seeds until one fails, or with `keep_going` all of them. Returns the results and the failures, both in
/// the order of their seeds.
pub fn run_all<R: Send>(
    seeds: Range<u64>,
    threads: usize,
    keep_going: bool,
    run: &(dyn Fn(u64) -> Result<R, Box<Failure>> + Sync),
) -> (Vec<R>, Vec<Box<Failure>>) {
    let (next, done, over) = (AtomicU64::new(seeds.start), AtomicU64::new(0), AtomicBool::new(false));
    let shows = std::io::stderr().is_terminal();
    let work = || {
        let mut results = Vec::new();
        while !over.load(Ordering::Relaxed)
            && let seed = next.fetch_add(1, Ordering::Relaxed)
            && seed < seeds.end
        {
            let result = run(seed);
            over.fetch_or(result.is_err() && !keep_going, Ordering::Relaxed);
            let done = done.fetch_add(1, Ordering::Relaxed) + 1;
            let (all, every) = (seeds.end - seeds.start, if shows { 1 } else { 100 });
            if done.is_multiple_of(every) && all > 1 {
                eprint!("{done} of {all} seeds{}", if shows { "\r" } else { "\n" });
            }
            results.push((seed, result));
        }
        results
    };
    let mut results: Vec<_> = std::thread::scope(|scope| {
        let threads: Vec<_> = (0..threads.max(1)).map(|_| scope.spawn(work)).collect();
        threads.into_iter().flat_map(|thread| thread.join().expect("a run catches its panics")).collect()
    });
    results.sort_by_key(|(seed, _)| *seed);
    let (mut good, mut failures) = (Vec::new(), Vec::new());
    for (_, result) in results {
        match result {
            Ok(result) => good.push(result),
            Err(failure) => failures.push(failure),
        }
        if !keep_going && !failures.is_empty() {
            break;
        }
    }
    (good, failures)
}

/// The report of both runs of a seed, if it is the same.
///
/// # Errors
/// If it is not.
pub fn same(seed: u64, first: Report, second: Report) -> Result<Report, Box<Failure>> {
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
pub struct Sums {
    seeds: u64,
    /// The steps.
    pub steps: u64,
    faults: u64,
    elections: u64,
    commits: u64,
    /// The operations of clients.
    pub operations: u64,
    digest: u64,
    /// What was reached.
    pub coverage: Coverage,
}

impl Sums {
    /// Adds the reports up. The digest depends on their order.
    pub fn of<'a>(reports: impl IntoIterator<Item = &'a Report>) -> Self {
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

    /// The last line of a program.
    pub fn line(&self, violations: usize) -> String {
        let Self { seeds, steps, faults, elections, commits, digest, .. } = self;
        format!(
            "seeds={seeds} steps={steps} faults={faults} elections={elections} commits={commits} \
             violations={violations} digest={digest:016x}"
        )
    }
}
