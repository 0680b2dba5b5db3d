//! Disasters that exceed what the cluster tolerates.

use crate::branches::Branch;
use crate::directed::script::Goal::{Meet, Take};
use crate::directed::script::{Ending, Script};
use crate::first_node::Origin;
use crate::meetings::{During, Event};
use crate::mode::Mode::{Memory, OnDisk, Plan, Tables, TablesWithPlan};

pub(super) const SCRIPTS: &[Script] = &[
    Script {
        name: "aimed-blackout",
        modes: &[Memory],
        prepare: |settings| settings.config.snapshot_every_entries = None,
        ending: Ending::AimedBlackout,
        goals_of_ending: &[
            Meet(Event::AimedBlackout, During::Groups),
            Meet(Event::DamagedMajority, During::Anything),
        ],
        ..Script::PLAIN
    },
    Script {
        name: "random-blackout",
        modes: &[Plan],
        ending: Ending::RandomBlackout,
        goals_of_ending: &[Meet(Event::Blackout, During::Anything)],
        ..Script::PLAIN
    },
    Script {
        name: "combined-recovery",
        modes: &[OnDisk, Plan, Tables, TablesWithPlan],
        branches: &[
            (Branch::Diverge, false),
            (Branch::Survive, true),
            (Branch::CorruptSurvivor, false),
            (Branch::Combine, true),
            (Branch::RecoverAgain, false),
        ],
        ending: Ending::Recovery,
        goals_of_ending: &[
            Meet(Event::Recovery, During::Anything),
            Meet(Event::Recovery, During::Groups),
            Meet(Event::Combination, During::Anything),
            Meet(Event::BackupOfRecovered, During::Anything),
        ],
        ..Script::PLAIN
    },
    Script {
        name: "corrupt-recovery",
        modes: &[Memory],
        branches: &[
            (Branch::Diverge, false),
            (Branch::Survive, true),
            (Branch::CorruptSurvivor, true),
            (Branch::RecoverAgain, true),
            (Branch::LoseEntry, true),
            (Branch::CorruptAppliedEntry, true),
        ],
        // A snapshot would purge the entries that are to be corrupted.
        prepare: |settings| settings.config.snapshot_every_entries = None,
        ending: Ending::Recovery,
        goals_of_ending: &[
            Meet(Event::Recovery, During::Groups),
            Meet(Event::Recovery, During::Damage),
            Meet(Event::RecoveryOfOnlyVoter, During::Anything),
            Meet(Event::DamageBehindState, During::Anything),
            Meet(Event::BackupOfRecovered, During::Groups),
        ],
        ..Script::PLAIN
    },
    Script {
        name: "deposed-survivor",
        modes: &[Plan],
        branches: &[(Branch::Diverge, true)],
        ending: Ending::Recovery,
        goals_of_ending: &[Meet(Event::LongerStaleLog, During::Anything)],
        ..Script::PLAIN
    },
    Script {
        name: "interrupted-replacement",
        modes: &[Memory],
        prepare: |settings| settings.config.purge_pin_bytes = 0,
        branches: &[(Branch::Diverge, true), (Branch::InterruptReplacement, true)],
        ending: Ending::Recovery,
        goals_of_ending: &[Meet(Event::LogBesideSnapshot, During::Anything)],
        ..Script::PLAIN
    },
    Script {
        name: "lost-database",
        modes: &[Memory, OnDisk, Plan, Tables],
        branches: &[(Branch::Diverge, false), (Branch::RecoverAgain, true), (Branch::LoseDatabase, true)],
        ending: Ending::Recovery,
        goals_of_ending: &[Take("setting the lost database aside")],
        ..Script::PLAIN
    },
    Script {
        name: "succession-by-restore",
        modes: &[Memory, OnDisk, Plan, Tables],
        branches: &[(Branch::Restore, true), (Branch::OldClusterLives, true)],
        ending: Ending::Succession,
        goals_of_ending: &[
            Meet(Event::FollowedRestore, During::Groups),
            Meet(Event::WriteInDoubtAtCut, During::Anything),
            Meet(Event::LivingOldCluster, During::Anything),
            Meet(Event::StoppedOldNode, During::Anything),
            Take("succession | |"),
            Take("the cluster was restored or recovered and may"),
        ],
        ..Script::PLAIN
    },
    Script {
        name: "succession-by-recovery",
        modes: &[Memory],
        branches: &[(Branch::Restore, false), (Branch::OldClusterLives, false)],
        ending: Ending::Succession,
        goals_of_ending: &[
            Meet(Event::FollowedRecovery, During::Groups),
            Meet(Event::StoppedOldNode, During::Groups),
        ],
        ..Script::PLAIN
    },
    Script {
        name: "first-node-alone",
        modes: &[Memory],
        branches: &[(Branch::CutOffFirstNode, true), (Branch::StrangerAtRejoin, true)],
        ending: Ending::FirstNode(Origin::Bootstrap),
        goals_of_ending: &[
            Meet(Event::StoppedTwin, During::Anything),
            Meet(Event::StrangerAtRejoin, During::Anything),
            Take("this node bootstrapped a second cluster"),
        ],
        ..Script::PLAIN
    },
    Script {
        name: "first-node-called",
        modes: &[Memory, OnDisk, Plan, Tables],
        // A lost packet could delay the call.
        prepare: |settings| settings.conditions.lose_one_in = 0,
        branches: &[
            (Branch::CutOffFirstNode, false),
            (Branch::QuickFirstNode, false),
            (Branch::KeepFirstId, false),
        ],
        ending: Ending::FirstNode(Origin::Restore),
        goals_of_ending: &[
            Meet(Event::WaitingFirstNode, During::Anything),
            Meet(Event::LostRestoredNode, During::Anything),
            Take("a member of an existing cluster contacted"),
            Take("bootstrap::alone | |"),
            Take("a member is running on a new directory"),
        ],
        ..Script::PLAIN
    },
    Script {
        name: "first-node-imported",
        modes: &[Memory],
        branches: &[(Branch::KeepFirstId, false)],
        ending: Ending::FirstNode(Origin::Import),
        goals_of_ending: &[Meet(Event::LostImportedNode, During::Anything)],
        ..Script::PLAIN
    },
];
