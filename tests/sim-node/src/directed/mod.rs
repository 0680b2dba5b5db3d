//! Directed seeds: short runs that reach chosen situations and fallback paths with any seed, under the usual checks.
//!
//! - `script`: what a directed seed prepares and does, and what it is for. `scripts` has those that need no moves, and
//!   `moves::directed` the others.
//! - `director`: carries out the steps of a script, and fails the run if it misses a goal.
//! - `acts`: what a step can do. `strikes` has the faults, and `errands` the tasks, that only scripts use.
//! - `ledger`: the beginning and the endings of a run without moves. `repairs` has the endings that only scripts use.

pub(crate) mod acts;
pub(crate) mod director;
mod errands;
mod ledger;
mod repairs;
pub(crate) mod script;
mod scripts;
pub(crate) mod strikes;

use std::fmt;

use openraft_simulation::sim::{Failure, Options};

use self::director::Director;
use self::script::Script;
use crate::coverage::Requirement;
use crate::fallbacks::Fallbacks;
use crate::mode::Mode;
use crate::moves;
use crate::run::Outcome;

/// A script in one mode. It is displayed as `MODE/SCRIPT`.
#[derive(Clone, Copy)]
pub struct Directed {
    script: &'static Script,
    mode: Mode,
}

impl Directed {
    /// All of them, ordered by mode.
    pub fn all() -> Vec<Self> {
        let mut all = Vec::new();
        for mode in Mode::ALL {
            for script in scripts::ALL.into_iter().chain(moves::directed::SCRIPTS).flatten() {
                if script.modes.contains(&mode) {
                    all.push(Self { script, mode });
                }
            }
        }
        all
    }

    pub(crate) fn mode(self) -> Mode {
        self.mode
    }

    /// What every run of it must reach: the goals of its script that its mode requires.
    pub fn requirements(self) -> Vec<Requirement> {
        let required = Requirement::all_of(self.mode);
        self.script.goals().map(|goal| goal.requirement()).filter(|goal| required.contains(goal)).collect()
    }

    /// Runs it with the seed of `options`. This resets `fallbacks`, which cannot tell concurrent runs apart, so nothing
    /// else may be simulated meanwhile.
    ///
    /// # Errors
    /// The first violation, or the requirements that it has not reached.
    pub fn run(self, options: &Options, fallbacks: &Fallbacks) -> Result<Outcome, Box<Failure>> {
        fallbacks.reset();
        let director = Director::new(self.script, self.requirements(), fallbacks);
        match self.mode {
            Mode::Moves | Mode::Scarce => moves::directed::run(options, self.mode, &director),
            _ => ledger::run(options, self.mode, &director),
        }
    }
}

impl fmt::Display for Directed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.mode.name(), self.script.name)
    }
}
