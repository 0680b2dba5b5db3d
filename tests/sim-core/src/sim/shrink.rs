//! Finds a smaller run that fails, by leaving out faults.

use std::collections::BTreeSet;

use super::plan::Chosen;
use super::run::{Failure, Options, run};
use super::subject::Subject;

/// The largest number of runs for one failure.
const RUNS_MAX: usize = 300;

/// Leaves out faults as long as the run still fails in any way, first many at a time, then fewer. Returns the
/// options of the smallest run that fails, and its failure. If no smaller run fails, returns the given ones.
pub fn shrink<S: Subject>(
    options: &Options,
    failure: Box<Failure>,
    subject: impl Fn() -> S,
) -> (Options, Box<Failure>) {
    shrink_by(options, failure, &|options| run(options, subject()).err())
}

/// Like [`shrink`]. `fails` makes a run and returns its failure.
pub fn shrink_by(
    options: &Options,
    failure: Box<Failure>,
    fails: &dyn Fn(&Options) -> Option<Box<Failure>>,
) -> (Options, Box<Failure>) {
    let (mut smallest, mut best) = (options.clone(), failure);
    let mut runs = 0;
    let mut chunk = best.faults.len().div_ceil(2);
    while chunk > 0 && runs < RUNS_MAX {
        let mut at = 0;
        let mut smaller = false;
        while at < best.faults.len() && runs < RUNS_MAX {
            let kept = best.faults.iter().enumerate().filter(|(i, _)| !(at..at + chunk).contains(i));
            let kept = Chosen::Only(kept.map(|(_, number)| *number).collect());
            let options = Options { faults: kept, ..options.clone() };
            runs += 1;
            match fails(&options) {
                Some(failure) if failure.faults.len() < best.faults.len() => {
                    (smallest, best) = (options, failure);
                    smaller = true;
                }
                _ => at += chunk,
            }
        }
        chunk = if smaller { chunk.min(best.faults.len()) } else { chunk / 2 };
    }
    (smallest, best)
}

/// Writes numbers as ranges: `1-4,7`, or `none`.
pub fn ranges(numbers: &BTreeSet<u64>) -> String {
    if numbers.is_empty() {
        return "none".to_owned();
    }
    let mut all: Vec<(u64, u64)> = Vec::new();
    for number in numbers {
        match all.last_mut() {
            Some((_, last)) if *last + 1 == *number => *last = *number,
            _ => all.push((*number, *number)),
        }
    }
    let words = all
        .iter()
        .map(|(first, last)| if first == last { first.to_string() } else { format!("{first}-{last}") });
    words.collect::<Vec<_>>().join(",")
}

/// Reads what [`ranges`] has written.
///
/// # Errors
/// If a part is neither a number nor a range.
pub fn from_ranges(words: &str) -> Result<BTreeSet<u64>, String> {
    let mut numbers = BTreeSet::new();
    if words == "none" {
        return Ok(numbers);
    }
    for part in words.split(',') {
        let wrong = || format!("{part:?} is no number and no range; write for example 3,7-9");
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        let (first, last): (u64, u64) =
            (first.parse().map_err(|_| wrong())?, last.parse().map_err(|_| wrong())?);
        numbers.extend(first..=last);
    }
    Ok(numbers)
}
