//! A planned cluster loses two nodes at once, and the operator recovers their groups.

use crate::aims::Moment;
use crate::branches::Branch;
use crate::directed::script::Goal::{Meet, Take};
use crate::directed::script::{Ending, Script};
use crate::meetings::{During, Event};
use crate::mode::Mode::Plan;
use crate::settings::{Settings, States};

const LOST_GROUPS: Script =
    Script { modes: &[Plan], prepare: with_five_nodes, ending: Ending::LostGroups, ..Script::PLAIN };

pub(super) const SCRIPTS: &[Script] = &[
    Script {
        name: "lost-groups",
        branches: &[
            (Branch::CorruptSurvivor, false),
            (Branch::DisturbSurvivor, true),
            (Branch::HoldSurvivor, false),
            (Branch::AimAtHalt, true),
            (Branch::ComeBackApart, true),
        ],
        goals_of_ending: &[
            Meet(Event::GroupRecovery, During::Anything),
            Meet(Event::Struck(Moment::Halt), During::Anything),
            Meet(Event::ClientOfRecoveredGroup, During::Anything),
            Meet(Event::ReplacedReplica, During::Anything),
        ],
        ..LOST_GROUPS
    },
    Script {
        name: "two-survivors",
        prepare: with_four_replicas,
        branches: &[
            (Branch::CorruptSurvivor, false),
            (Branch::DisturbSurvivor, true),
            (Branch::HoldSurvivor, false),
            (Branch::AimAtHalt, false),
        ],
        goals_of_ending: &[
            Meet(Event::SlowSurvivors, During::Anything),
            Meet(Event::Struck(Moment::AfterRecord), During::Anything),
            Take("moved the replica's data aside"),
            Take("the replica was discarded"),
        ],
        ..LOST_GROUPS
    },
    Script {
        name: "corrupt-survivor",
        prepare: with_states_in_memory,
        branches: &[
            (Branch::MissLastWrite, false),
            (Branch::CorruptAfterRequest, false),
            (Branch::CorruptSurvivor, true),
        ],
        goals_of_ending: &[Meet(Event::DamagedSurvivor, During::Anything)],
        ..LOST_GROUPS
    },
    Script {
        name: "survivor-with-corrupt-snapshot",
        prepare: with_whole_logs,
        branches: &[
            (Branch::CorruptAfterRequest, false),
            (Branch::MissLastWrite, false),
            (Branch::CorruptSnapshot, true),
            (Branch::CorruptSurvivor, false),
        ],
        goals_of_ending: &[
            Take("the state is corrupt and cannot be rebuilt"),
            Take("the state is corrupt; rebuilding it"),
        ],
        ..LOST_GROUPS
    },
    Script {
        name: "stopped-recovery",
        prepare: with_states_in_memory,
        branches: &[(Branch::MissLastWrite, false)],
        goals_of_ending: &[Meet(Event::StoppedRecovery, During::Anything)],
        ..LOST_GROUPS
    },
    Script {
        name: "unsaved-state",
        prepare: with_states_in_memory,
        branches: &[(Branch::MissLastWrite, false), (Branch::UnsavedState, true)],
        goals_of_ending: &[
            Take("could not stop the replica for group recovery"),
            Take("stopped the replica for group recovery"),
            Take("recreated the group from this node's replica"),
        ],
        ..LOST_GROUPS
    },
];

fn with_five_nodes(settings: &mut Settings) {
    settings.nodes = 5;
}

fn with_four_replicas(settings: &mut Settings) {
    settings.nodes = 6;
    settings.planned_mut().replicas = 4;
}

/// A state on disk, or a snapshot, would keep the write whose entry is corrupted.
fn with_states_in_memory(settings: &mut Settings) {
    with_five_nodes(settings);
    settings.states = States::InMemory;
    settings.config.state_hash_every = None;
    settings.config.snapshot_every_entries = None;
}

fn with_whole_logs(settings: &mut Settings) {
    with_states_in_memory(settings);
    settings.config.snapshot_keep_entries = 100_000;
}
