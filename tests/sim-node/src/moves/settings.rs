//! What a seed draws for a run with moves.

use std::time::Duration;

use openraft_node::{ClusterVersion, GroupPlan};
use rand::Rng;
use rand::rngs::SmallRng;

use super::scarcity::settings::Scarcity;
use crate::features::Features;
use crate::planned::Planned;
use crate::settings::{Settings, States, Step};
use crate::tools::Tool;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Beginning {
    Bootstrap,
    /// A bootstrap at the cluster version of release 0.3.0, which the operator raises later.
    Upgrade,
    Restore,
    Recovery,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ending {
    Intact,
    /// Of a backup that was taken during a resize.
    Restore,
    /// The source or the target of a move loses its majority.
    LostGroups,
    /// Of the whole cluster, during a move.
    Recovery,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Moves {
    pub(super) beginning: Beginning,
    pub(super) ending: Ending,
    pub(super) has_hand_made_group: bool,
    /// Whether the plan splits large groups automatically.
    pub(super) splits: bool,
    /// Whether the busiest keys are often too large to be frozen whole.
    pub(super) has_large_slots: bool,
    /// Whether writes have deadlines, and emit events.
    pub(super) has_feeds: bool,
    /// Whether the feeds of each group have a common limit.
    pub(super) limits_feeds: bool,
    pub(super) move_bytes: u64,
    pub(super) keep_empty_for: Duration,
    pub(super) scarcity: Option<Scarcity>,
}

impl Moves {
    pub(crate) fn is_scarce(self) -> bool {
        self.scarcity.is_some()
    }

    /// How many files a node can have open.
    pub(crate) fn open_file_limit(self) -> Option<usize> {
        self.scarcity.map(Scarcity::descriptors_for_files)
    }

    pub(crate) fn give_to_plan(self, plan: GroupPlan) -> GroupPlan {
        // The rate spreads the moves over the run, at about one per second.
        let plan =
            plan.move_at_once(self.move_bytes).move_rate(self.move_bytes).keep_empty_for(self.keep_empty_for);
        if self.splits { plan.split_above(24 << 10) } else { plan }
    }
}

/// Beginnings, endings and replica counts take turns, so that a short range of seeds has all of them.
pub(super) fn draw(seed: u64, rng: &mut SmallRng) -> Settings {
    let beginning = match seed % 11 {
        3 => Beginning::Restore,
        7 => Beginning::Recovery,
        1 | 9 => Beginning::Upgrade,
        _ => Beginning::Bootstrap,
    };
    let ending = match seed % 6 {
        0 => Ending::Intact,
        1 => Ending::Restore,
        2 | 4 => Ending::LostGroups,
        _ => Ending::Recovery,
    };
    let replicas = match [3, 5, 3, 1, 3, 2, 4][(seed % 7) as usize] {
        // The loss of three nodes would cost group 0 its majority.
        5 if ending == Ending::LostGroups => 2,
        replicas => replicas,
    };
    let fewest_nodes = if ending == Ending::LostGroups && replicas > 2 { 5 } else { replicas.max(3) };
    let moves = Moves {
        beginning,
        ending,
        has_hand_made_group: rng.random_ratio(1, 3),
        splits: matches!(beginning, Beginning::Bootstrap | Beginning::Upgrade) && rng.random_ratio(1, 4),
        has_large_slots: seed % 5 != 4,
        has_feeds: seed % 13 % 2 == 1,
        limits_feeds: seed % 13 % 4 == 3,
        move_bytes: rng.random_range(3_000..6_000),
        keep_empty_for: Duration::from_secs(rng.random_range(1..=8)),
        scarcity: None,
    };
    let planned = Planned {
        groups: rng.random_range(1..=3).min(if moves.splits { 1 } else { 3 }),
        replicas,
        first_task: None,
        adopts: false,
        moves: Some(moves),
        ..Planned::draw(seed, rng)
    };
    let mut settings = Settings::draw(seed, rng, States::OnDisk).with_tables(rng).with_plan(seed, rng);
    settings.steps.retain(|step| !matches!(step, Step::Tool(Tool::RaiseAppVersion | Tool::Ready)));
    Settings {
        nodes: rng.random_range(fewest_nodes..=5) as u64,
        groups: planned.groups.into(),
        planned: Some(planned),
        features: Features::default(),
        first_version: if beginning == Beginning::Upgrade {
            ClusterVersion::PLAN
        } else {
            ClusterVersion::NEWEST
        },
        ..settings
    }
}
