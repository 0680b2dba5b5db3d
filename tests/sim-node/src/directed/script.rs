//! `Script`: what a directed seed prepares and does, and what it is for.

use futures::future::LocalBoxFuture;

use super::acts::Act;
use crate::branches::Branch;
use crate::coverage::Requirement;
use crate::fallbacks::Fallback;
use crate::first_node::Origin;
use crate::meetings::{During, Event};
use crate::mode::Mode;
use crate::moves;
use crate::scene::{Running, Scene};
use crate::settings::Settings;

/// What a script is for. A goal counts in those of the script's modes that require it.
#[derive(Clone, Copy)]
pub(crate) enum Goal {
    Meet(Event, During),
    /// Takes the fallback path whose row in `fallbacks.txt` contains this text.
    Take(&'static str),
}

impl Goal {
    pub(super) fn requirement(self) -> Requirement {
        match self {
            Self::Meet(event, during) => Requirement::meeting(event, during),
            Self::Take(text) => Requirement::fallback(Fallback::containing(text)),
        }
    }
}

/// The act is repeated until the goals are reached, so it is skipped if they already are.
pub(crate) struct Step(pub(crate) Act, pub(crate) &'static [Goal]);

/// What follows the steps. It happens only once, because it may destroy the cluster.
#[derive(Clone, Copy)]
pub(crate) enum Ending {
    /// Only the final checks.
    Order,
    /// One replica diverges. The library repairs that only once without an operator.
    Divergence,
    AimedBlackout,
    RandomBlackout,
    Recovery,
    LostGroups,
    Succession,
    FirstNode(Origin),
    /// In a run without moves. It begins when the cluster is healthy.
    Ledger(fn(&Scene) -> LocalBoxFuture<'_, ()>),
    /// Clients fill the small disks, and the operator frees them.
    FullDisks,
    /// It gets the clients and the checks that assume one history, so that it can stop them.
    Moves(fn(&moves::Scene, Vec<Running>) -> LocalBoxFuture<'_, ()>),
}

pub(crate) struct Script {
    pub(crate) name: &'static str,
    pub(crate) modes: &'static [Mode],
    /// Fixes the settings that the script depends on. The seed draws the others.
    pub(crate) prepare: fn(&mut Settings),
    pub(crate) branches: &'static [(Branch, bool)],
    pub(crate) steps: &'static [Step],
    pub(crate) ending: Ending,
    pub(crate) goals_of_ending: &'static [Goal],
}

impl Script {
    /// The defaults for the fields that a script does not need.
    pub(crate) const PLAIN: Self = Self {
        name: "",
        modes: &[],
        prepare: |_| {},
        branches: &[],
        steps: &[],
        ending: Ending::Order,
        goals_of_ending: &[],
    };

    pub(super) fn goals(&self) -> impl Iterator<Item = &'static Goal> {
        self.steps.iter().flat_map(|Step(_, goals)| *goals).chain(self.goals_of_ending)
    }
}
