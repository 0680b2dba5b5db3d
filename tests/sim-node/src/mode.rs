//! `Mode`: the application, the kind of state and the kind of operator that a run has.

use openraft_simulation::sim::{Failure, Options};

use crate::moves::{run_with_moves, run_with_scarcity};
use crate::run::{Outcome, run, run_on_disk, run_on_tables, run_on_tables_with_plan, run_with_plan};

/// A kind of run. Each has its own requirements for coverage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Mode {
    /// See [`run`].
    Memory,
    /// See [`run_on_disk`].
    OnDisk,
    /// See [`run_with_plan`].
    Plan,
    /// See [`run_on_tables`].
    Tables,
    /// See [`run_on_tables_with_plan`].
    TablesWithPlan,
    /// See [`run_with_moves`].
    Moves,
    /// See [`run_with_scarcity`].
    Scarce,
}

impl Mode {
    /// Every mode.
    pub const ALL: [Self; 7] = [
        Self::Memory,
        Self::OnDisk,
        Self::Plan,
        Self::Tables,
        Self::TablesWithPlan,
        Self::Moves,
        Self::Scarce,
    ];

    /// Its name in `fallbacks.txt`, and in the names of directed seeds.
    pub fn name(self) -> &'static str {
        match self {
            Self::Memory => "memory",
            Self::OnDisk => "on-disk",
            Self::Plan => "plan",
            Self::Tables => "tables",
            Self::TablesWithPlan => "tables+plan",
            Self::Moves => "moves",
            Self::Scarce => "scarce",
        }
    }

    /// Runs one random seed.
    ///
    /// # Errors
    /// The first violation, with the events that led to it.
    pub fn run(self, options: &Options) -> Result<Outcome, Box<Failure>> {
        match self {
            Self::Memory => run(options),
            Self::OnDisk => run_on_disk(options),
            Self::Plan => run_with_plan(options),
            Self::Tables => run_on_tables(options),
            Self::TablesWithPlan => run_on_tables_with_plan(options),
            Self::Moves => run_with_moves(options),
            Self::Scarce => run_with_scarcity(options),
        }
    }
}
