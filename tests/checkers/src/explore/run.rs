//! Searches one scope and returns the outcome.
#![allow(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    reason = "how long a search takes is measured on the real clock"
)]

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use stateright::{Checker, HasDiscoveries, Model};

use super::model::Search;
use super::scope::Scope;
use crate::world::{Broken, Goal};

/// How often progress is shown.
const SHOW_EVERY: Duration = Duration::from_secs(2);

/// The outcome of a search.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// The name of the scope.
    pub scope: &'static str,
    /// The number of different states.
    pub states: usize,
    /// The largest number of moves in a row. In a breadth-first search, this is the distance of the farthest
    /// state.
    pub depth: usize,
    /// Whether all states were visited.
    pub complete: bool,
    /// The goals that the search should have reached and did not.
    pub missing: Vec<Goal>,
    /// The first violation found.
    pub violation: Option<Violation>,
    /// How long the search took.
    pub time: Duration,
}

/// A broken invariant, and how it was reached.
#[derive(Clone, Debug)]
pub struct Violation {
    /// The invariant.
    pub broken: Broken,
    /// The shortest sequence of steps that breaks it, as a scenario.
    pub scenario: String,
}

impl Outcome {
    /// Whether all states were visited, all goals were reached, and no invariant was broken.
    pub fn is_good(&self) -> bool {
        self.complete && self.violation.is_none() && self.missing.is_empty()
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { scope, states, depth, complete, .. } = self;
        let violations = usize::from(self.violation.is_some());
        write!(f, "scope={scope} states={states} depth={depth} violations={violations} complete={complete}")?;
        write!(f, " seconds={:.1}", self.time.as_secs_f64())?;
        if let Some(violation) = &self.violation {
            write!(f, " broken={:?}", violation.broken.invariant.to_string())?;
        }
        for goal in &self.missing {
            write!(f, " missing={:?}", goal.to_string())?;
        }
        Ok(())
    }
}

/// The order in which states are visited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    /// Breadth-first. Each state that was found and not visited yet takes some kilobytes of memory.
    Breadth,
    /// Depth-first. This takes hardly any memory. If an invariant is broken, a second, breadth-first search
    /// finds the shortest path to the violation.
    Depth,
}

/// Searches a scope until all states were visited, an invariant is broken, or `limit` has passed. From time
/// to time, calls `progress` with the number of states and the depth.
///
/// # Errors
/// If the scope's script or change cannot be read.
///
/// # Panics
/// If the search itself panics.
pub fn run(
    scope: &Scope,
    order: Order,
    limit: Duration,
    mut progress: impl FnMut(usize, usize),
) -> Result<Outcome, String> {
    let search = Search::new(scope)?;
    let stop = search.stop();
    // With one thread, a breadth-first search visits the states strictly by distance. So the first violation
    // is the nearest.
    let checker = search.checker().threads(1).finish_when(HasDiscoveries::AnyFailures);
    match order {
        Order::Breadth => Ok(finish(scope, checker.spawn_bfs(), &stop, limit, &mut progress)),
        Order::Depth => {
            let outcome = finish(scope, checker.spawn_dfs(), &stop, limit, &mut progress);
            if outcome.violation.is_none() {
                return Ok(outcome);
            }
            let nearest = run(scope, Order::Breadth, limit, progress)?;
            Ok(if nearest.violation.is_some() { nearest } else { outcome })
        }
    }
}

/// Waits until a search has ended.
fn finish(
    scope: &Scope,
    mut checker: impl Checker<Search>,
    stop: &AtomicBool,
    limit: Duration,
    progress: &mut impl FnMut(usize, usize),
) -> Outcome {
    let began = Instant::now();
    let handles = checker.handles();
    let mut shown = Instant::now();
    while !handles.iter().all(std::thread::JoinHandle::is_finished) {
        std::thread::sleep(Duration::from_millis(2));
        if began.elapsed() >= limit {
            stop.store(true, Ordering::Relaxed);
        }
        if shown.elapsed() >= SHOW_EVERY {
            shown = Instant::now();
            progress(checker.unique_state_count(), checker.max_depth());
        }
    }
    for handle in handles {
        handle.join().expect("the search does not panic");
    }
    let time = began.elapsed();
    let violation = checker.discoveries().into_values().next().and_then(|path| {
        let broken = path.last_state().world.check().err()?;
        let scenario = checker.model().scenario(&path.into_actions(), &broken);
        Some(Violation { broken, scenario })
    });
    Outcome {
        scope: scope.name,
        states: checker.unique_state_count(),
        depth: checker.max_depth().saturating_sub(1),
        complete: violation.is_none() && !stop.load(Ordering::Relaxed),
        missing: checker.model().missing(),
        violation,
        time,
    }
}
