//! Chooses the steps of an upgrade test from its seed. It has no I/O and no clock.

use std::fmt;

use openraft_adapters::simulation::Chance;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Release {
    Previous,
    Latest,
}

/// How a node's next release recovers the state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Handover {
    /// It loads a snapshot that the outgoing release has just taken. Otherwise, a state in memory would replay its whole log
    /// on every node alike, which hides a changed command.
    Snapshot,
    /// It replays whatever is in the log.
    Replay,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Only the workload runs.
    Work,
    /// Shuts the node down, and starts it on `release`.
    Install {
        node: u64,
        release: Release,
        handover: Handover,
    },
    /// Shuts the node down, and starts it on the same release.
    Restart {
        node: u64,
        handover: Handover,
    },
    /// Raises the application version to the one that the nodes support.
    Raise,
    Crash {
        node: u64,
    },
    Partition {
        node: u64,
    },
    /// Requests a resize, which continues during the following steps.
    BeginResize {
        groups: u16,
    },
    FinishResize {
        groups: u16,
    },
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Work => write!(f, "running the workload without faults"),
            Self::Install { node, release: Release::Latest, .. } => write!(f, "upgrading node {node}"),
            Self::Install { node, release: Release::Previous, .. } => write!(f, "rolling back node {node}"),
            Self::Restart { node, .. } => write!(f, "restarting node {node}"),
            Self::Raise => write!(f, "raising the application version"),
            Self::Crash { node } => write!(f, "cutting the power of node {node}"),
            Self::Partition { node } => write!(f, "partitioning node {node}"),
            Self::BeginResize { groups } => write!(f, "requesting a resize to {groups} groups"),
            Self::FinishResize { groups } => write!(f, "resizing to {groups} groups"),
        }
    }
}

/// What a script is written for.
pub(super) struct Setting {
    pub(super) nodes: u64,
    pub(super) has_previous_release: bool,
    /// The number of groups at the start. `None` if they are not to be resized.
    pub(super) resizable_groups: Option<u16>,
}

/// A random number below `bound`, which must not be 0.
pub(super) fn random_below(chance: &Chance, bound: u64) -> u64 {
    chance.micros(0, bound).as_micros() as u64
}

/// The steps that follow the first run of the workload.
pub(super) fn write(setting: &Setting, chance: &Chance) -> Vec<Step> {
    let mut phases = vec![rolling_install(setting, chance, Release::Latest, Some(Handover::Snapshot))];
    if setting.has_previous_release {
        phases.push(rolling_install(setting, chance, Release::Previous, None));
        phases.push(rolling_install(setting, chance, Release::Latest, None));
    }
    // The restart makes a node replay the entry that raises the version.
    let node = 1 + random_below(chance, setting.nodes);
    phases.push(vec![Step::Raise, Step::Restart { node, handover: Handover::Replay }]);

    let mut steps = Vec::new();
    for (number, mut phase) in phases.into_iter().enumerate() {
        let crash = Step::Crash { node: 1 + random_below(chance, setting.nodes) };
        insert_anywhere(&mut phase, crash, chance);
        let partition = Step::Partition { node: 1 + random_below(chance, setting.nodes) };
        insert_anywhere(&mut phase, partition, chance);

        if let Some(first_groups) = setting.resizable_groups {
            // The phases split and merge in turn.
            let groups = if number % 2 == 0 { first_groups.saturating_add(1) } else { first_groups };
            let position = random_below(chance, phase.len() as u64);
            phase.insert(position as usize, Step::BeginResize { groups });
            phase.push(Step::FinishResize { groups });
        }
        steps.extend(phase);
    }
    steps
}

/// Installs `release` on all nodes, in a random order. Without a `handover`, each node gets a random one.
fn rolling_install(
    setting: &Setting,
    chance: &Chance,
    release: Release,
    handover: Option<Handover>,
) -> Vec<Step> {
    let mut steps = Vec::new();
    for node in 1..=setting.nodes {
        let random_handover = if chance.one_in(2) { Handover::Snapshot } else { Handover::Replay };
        let handover = handover.unwrap_or(random_handover);
        let step = if setting.has_previous_release {
            Step::Install { node, release, handover }
        } else {
            Step::Restart { node, handover }
        };
        insert_anywhere(&mut steps, step, chance);
    }
    steps
}

fn insert_anywhere(steps: &mut Vec<Step>, step: Step, chance: &Chance) {
    let position = random_below(chance, steps.len() as u64 + 1);
    steps.insert(position as usize, step);
}
