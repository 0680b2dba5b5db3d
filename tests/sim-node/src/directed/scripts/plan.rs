//! What happens to the machines of a cluster with a plan.

use std::time::Duration;

use futures::FutureExt;

use crate::directed::acts::Act;
use crate::directed::errands;
use crate::directed::script::Goal::{Meet, Take};
use crate::directed::script::{Script, Step};
use crate::directed::strikes::Strike;
use crate::disk_calls::writes_database;
use crate::faults::Fault;
use crate::meetings::{During, Event};
use crate::mode::Mode::{Moves, Plan, TablesWithPlan};
use crate::planned::tasks::Task;
use crate::planned::{self, Planned};
use crate::replies;
use crate::settings::Settings;
use crate::tools::Tool;

pub(super) const SCRIPTS: &[Script] = &[DEATHS, MACHINES, ADOPTION, BALANCING];

const DEATHS: Script = Script {
    name: "deaths",
    modes: &[Plan, Moves],
    prepare: with_five_nodes_and_quick_repairs,
    steps: &[
        Step(Act::Planned(Task::LongPartition), &[Meet(Event::LongPartition, During::Anything)]),
        Step(
            Act::Ledger(|scene| errands::lose_a_busy_node(scene).boxed_local()),
            &[Meet(Event::Join, During::Outage), Meet(Event::Leave, During::Outage)],
        ),
        Step(
            Act::Planned(Task::Death),
            &[
                Meet(Event::Healing, During::Anything),
                Meet(Event::SecondHealing, During::Anything),
                Take("a node is considered dead"),
            ],
        ),
    ],
    ..Script::PLAIN
};

fn with_five_nodes_and_quick_repairs(settings: &mut Settings) {
    settings.nodes = 5;
    settings.planned_mut().repair_after = Duration::from_secs(4);
}

const MACHINES: Script = Script {
    name: "machines",
    modes: &[Plan, Moves],
    prepare: |settings| settings.nodes = 5,
    steps: &[
        Step(
            Act::Ledger(|scene| replies::cut_off_gateway_without_replica(scene).boxed_local()),
            &[Meet(Event::DoubtAtGateway, During::Anything)],
        ),
        Step(
            Act::Ledger(|scene| errands::lose_disk_in_a_move(scene).boxed_local()),
            &[Meet(Event::DiskLostInAMove, During::Anything)],
        ),
        Step(
            Act::Planned(Task::LostDisk),
            &[
                Meet(Event::Replacement, During::Anything),
                Take("removed a node from the cluster so that"),
                Take("a peer is rejecting this node's messages"),
            ],
        ),
        Step(
            Act::Beside(&Act::Planned(Task::LostDisk), &Act::Fault(Fault::PowerFailure)),
            &[Meet(Event::PowerFailure, During::Change)],
        ),
        Step(
            Act::Beside(&Act::Planned(Task::LostDisk), &Act::Tool(Tool::Backup)),
            &[Meet(Event::Backup, During::Change)],
        ),
        Step(
            Act::Beside(
                &Act::Strike(Strike::FailedCallAnywhere(writes_database)),
                &Act::Planned(Task::Drain),
            ),
            &[Meet(Event::Drain, During::Anything), Take("the store has failed and accepts")],
        ),
        Step(Act::Planned(Task::RemovalWithoutDrain), &[Meet(Event::RemovalWithoutDrain, During::Anything)]),
    ],
    ..Script::PLAIN
};

const ADOPTION: Script = Script {
    name: "adoption",
    modes: &[Plan],
    prepare: with_groups_made_by_hand,
    steps: &[Step(
        Act::Ledger(|scene| planned::adopt(scene).boxed_local()),
        &[Meet(Event::Adoption, During::Anything), Take("own_groups")],
    )],
    ..Script::PLAIN
};

fn with_groups_made_by_hand(settings: &mut Settings) {
    settings.planned_mut().adopts = true;
    settings.first_version = Planned::VERSION_WITHOUT_PLANS;
}

const BALANCING: Script = Script {
    name: "balancing",
    modes: &[Plan, TablesWithPlan],
    prepare: with_a_sensitive_balancer,
    steps: &[Step(
        Act::Ledger(|scene| errands::unbalance(scene).boxed_local()),
        &[Take("rebalancing the load across nodes")],
    )],
    ..Script::PLAIN
};

fn with_a_sensitive_balancer(settings: &mut Settings) {
    settings.nodes = 5;
    settings.planned_mut().groups = 5;
    settings.planned_mut().balances = true;
}
