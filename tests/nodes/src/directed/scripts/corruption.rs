//! One node's disk is corrupted, or its state diverges.

use crate::aims::Moment;
use crate::branches::Branch;
use crate::damage::Kind;
use crate::directed::acts::Act;
use crate::directed::script::Goal::{Meet, Take};
use crate::directed::script::{Ending, Script, Step};
use crate::faults::Fault;
use crate::meetings::{During, Event};
use crate::mode::Mode::{Memory, OnDisk, Plan, Tables, TablesWithPlan};
use crate::settings::Settings;
use crate::tools::Tool;

pub(super) const SCRIPTS: &[Script] = &[LOGS, STATES, OLDER_LOG, DIVERGENCE];

const LOGS: Script = Script {
    name: "corrupt-logs",
    modes: &[Memory, OnDisk, Plan, Tables],
    prepare: with_long_logs,
    steps: &[
        Step(
            Act::Damage(Kind::Rot),
            &[
                Meet(Event::Repair, During::Anything),
                Meet(Event::Acknowledgement, During::Damage),
                Meet(Event::Purge, During::Damage),
                Meet(Event::Examination, During::Damage),
                Take("part of the log is corrupt"),
                Take("log entries are corrupt; requesting"),
                Take("corrupt log entries were repaired"),
            ],
        ),
        Step(
            Act::Beside(&Act::Damage(Kind::Vote), &Act::Fault(Fault::PowerFailure)),
            &[
                Meet(Event::Struck(Moment::AfterVote), During::Damage),
                Meet(Event::PowerFailure, During::Damage),
            ],
        ),
        Step(
            Act::Damage(Kind::LastRound),
            &[
                Meet(Event::LostRound, During::Anything),
                Meet(Event::Misfit, During::Groups),
                Meet(Event::Replacement, During::Groups),
                Take("part of the log is lost"),
                Take("removed a node from the cluster so that"),
            ],
        ),
    ],
    ..Script::PLAIN
};

fn with_long_logs(settings: &mut Settings) {
    settings.config.snapshot_every_entries = None;
}

const STATES: Script = Script {
    name: "corrupt-states",
    modes: &[OnDisk, Plan, Tables, TablesWithPlan],
    steps: &[Step(
        Act::Beside(&Act::Damage(Kind::States), &Act::Tool(Tool::Snapshot)),
        &[
            Meet(Event::StateFetched, During::Anything),
            Meet(Event::LaggingRepairSource, During::Anything),
            Take("the state is lost; requesting a copy"),
            Take("took over the state of another node"),
            Take("an old state was moved aside"),
        ],
    )],
    ..Script::PLAIN
};

const OLDER_LOG: Script = Script {
    name: "older-log",
    modes: &[OnDisk, Tables],
    steps: &[Step(Act::Damage(Kind::OlderLog), &[Take("the state has entries that the log has lost")])],
    ..Script::PLAIN
};

const DIVERGENCE: Script = Script {
    name: "diverged-state",
    modes: &[Memory, OnDisk, Plan],
    // Every group needs an odd number of voters.
    prepare: |settings| settings.nodes = 3,
    // After a restart, the node would rebuild its state from its log.
    branches: &[(Branch::RestartFencedNode, false)],
    ending: Ending::Divergence,
    goals_of_ending: &[
        Meet(Event::Fence, During::Groups),
        Meet(Event::Fence, During::Anything),
        Take("the state differs from the majority"),
        Take("moved an old state aside; keep it"),
        Take("the state is lost; requesting a copy"),
        Take("took over the state of another node"),
    ],
    ..Script::PLAIN
};
