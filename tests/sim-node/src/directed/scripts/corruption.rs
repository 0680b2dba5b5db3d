//! Disks are corrupted, or a state diverges.

use futures::FutureExt;

use super::without_repairs;
use crate::aims::Moment;
use crate::branches::Branch;
use crate::damage::Kind;
use crate::directed::acts::Act;
use crate::directed::repairs;
use crate::directed::script::Goal::{Meet, Take};
use crate::directed::script::{Ending, Script, Step};
use crate::faults::Fault;
use crate::meetings::{During, Event};
use crate::mode::Mode::{Memory, OnDisk, Plan, Tables, TablesWithPlan};
use crate::settings::Settings;
use crate::tools::Tool;

pub(super) const SCRIPTS: &[Script] =
    &[LOGS, STATES, OLDER_LOG, NEEDED_ENTRY, NEEDED_SNAPSHOT, NO_LEADER, DIVERGENCE];

const LOGS: Script = Script {
    name: "corrupt-logs",
    modes: &[Memory, OnDisk, Plan, Tables],
    prepare: with_long_logs,
    steps: &[
        // The next step takes snapshots, so this one must come first.
        Step(Act::Damage(Kind::AllStates), &[Take("start | rebuilding the state from the log")]),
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
                Take("a peer is rejecting this node's messages"),
            ],
        ),
        Step(Act::Damage(Kind::LastBatch), &[Take("the store is rolled back: it has lost")]),
    ],
    ..Script::PLAIN
};

fn with_long_logs(settings: &mut Settings) {
    settings.config.snapshot_every_entries = None;
}

const STATES: Script = Script {
    name: "corrupt-states",
    modes: &[OnDisk, Plan, Tables, TablesWithPlan],
    steps: &[
        Step(
            Act::Beside(&Act::Damage(Kind::States), &Act::Tool(Tool::Snapshot)),
            &[
                Meet(Event::StateFetched, During::Anything),
                Meet(Event::LaggingRepairSource, During::Anything),
                Take("the state is lost; requesting a copy"),
                Take("took over the state of another node"),
                Take("an old state was moved aside"),
            ],
        ),
        Step(
            Act::Damage(Kind::StatesAndCheckpoints),
            &[Take("dir | ignoring a corrupt snapshot"), Take("took over the snapshot of another node")],
        ),
    ],
    ..Script::PLAIN
};

const OLDER_LOG: Script = Script {
    name: "older-log",
    modes: &[OnDisk, Tables],
    steps: &[Step(Act::Damage(Kind::OlderLog), &[Take("the state has entries that the log has lost")])],
    ..Script::PLAIN
};

const NEEDED_ENTRY: Script = Script {
    name: "corrupt-entry-for-follower",
    modes: &[Memory, OnDisk, Tables],
    prepare: with_three_long_logs,
    ending: Ending::Ledger(|scene| repairs::corrupt_entry_for_follower(scene).boxed_local()),
    goals_of_ending: &[
        Take("cannot read the log for a follower"),
        Take("transferring leadership: this log lacks entries"),
        Take("no other member has sent the corrupt entry"),
    ],
    ..Script::PLAIN
};

fn with_three_long_logs(settings: &mut Settings) {
    with_long_logs(settings);
    settings.nodes = 3;
}

const NEEDED_SNAPSHOT: Script = Script {
    name: "corrupt-snapshot-for-follower",
    modes: &[Memory],
    prepare: with_three_long_logs,
    ending: Ending::Ledger(|scene| repairs::corrupt_snapshot_for_follower(scene).boxed_local()),
    goals_of_ending: &[Take("the snapshot cannot be read; building")],
    ..Script::PLAIN
};

const NO_LEADER: Script = Script {
    name: "repair-without-leader",
    modes: &[Memory, Plan, Tables],
    prepare: with_five_long_logs,
    ending: Ending::Ledger(|scene| repairs::fetch_snapshot_without_leader(scene).boxed_local()),
    goals_of_ending: &[Meet(Event::Snapshot, During::Repair), Take("could not fetch a snapshot to repair")],
    ..Script::PLAIN
};

fn with_five_long_logs(settings: &mut Settings) {
    with_long_logs(settings);
    settings.nodes = 5;
    without_repairs(settings);
}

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
