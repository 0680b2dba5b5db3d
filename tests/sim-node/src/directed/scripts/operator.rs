//! The tasks of an operator who places the groups by hand.

use futures::FutureExt;
use openraft_node::ClusterVersion;

use super::with_token;
use crate::access::{Access, Credentials};
use crate::directed::acts::Act;
use crate::directed::errands;
use crate::directed::script::Goal::{Meet, Take};
use crate::directed::script::{Script, Step};
use crate::directed::strikes::Strike;
use crate::disk_calls::{creates_state_of_a_group, writes_database};
use crate::faults::Fault;
use crate::features::Features;
use crate::meetings::{During, Event};
use crate::mode::Mode::{Memory, OnDisk, Tables};
use crate::operator::Task;
use crate::settings::Settings;
use crate::tools::Tool;

pub(super) const SCRIPTS: &[Script] = &[MEMBERS, GROUPS, FAILOVER, ONE_GROUP, FEATURES];

const MEMBERS: Script = Script {
    name: "members",
    modes: &[Memory, OnDisk, Tables],
    prepare: with_token,
    steps: &[
        Step(
            Act::Task(Task::ReplaceTwice),
            &[
                Meet(Event::RepeatedReplacement, During::Anything),
                Meet(Event::Replacement, During::Token),
                Take("the cluster has removed this node: stopping"),
                Take("moved this node's old files aside"),
                Take("the store was set aside"),
            ],
        ),
        Step(Act::Task(Task::GiveUpOrder), &[Meet(Event::HeldUpOrder, During::Anything)]),
        Step(Act::Task(Task::DeposeLeader), &[Meet(Event::LongerStaleLog, During::Groups)]),
        Step(Act::Task(Task::LeadElsewhere), &[Meet(Event::Twin, During::Anything), Take("own_groups")]),
        Step(
            Act::Ledger(|scene| errands::back_up_beside_silent_node(scene).boxed_local()),
            &[Meet(Event::RefusedBackup, During::Groups)],
        ),
        Step(
            Act::Beside(&Act::Strike(Strike::FailedCallAnywhere(writes_database)), &MOVE_REPLICA),
            &[Take("the store has failed and accepts")],
        ),
        Step(
            Act::Beside(&Act::Strike(Strike::FailedCallAnywhere(creates_state_of_a_group)), &MOVE_REPLICA),
            &[Take("replicas | a replica has failed")],
        ),
    ],
    ..Script::PLAIN
};

const MOVE_REPLICA: Act = Act::Ledger(|scene| errands::move_replica(scene).boxed_local());

const GROUPS: Script = Script {
    name: "groups",
    modes: &[Memory, OnDisk],
    prepare: with_tls_and_five_nodes,
    steps: &[
        Step(
            Act::Ledger(|scene| errands::leave_at_rest(scene).boxed_local()),
            &[
                Meet(Event::Join, During::Tls),
                Meet(Event::Join, During::Groups),
                Meet(Event::Leave, During::Groups),
                Meet(Event::Leave, During::Rest),
            ],
        ),
        Step(
            Act::Beside(&MOVE_REPLICA, &Act::Fault(Fault::PowerFailure)),
            &[Meet(Event::PowerFailure, During::Change)],
        ),
        Step(Act::Task(Task::BypassLeader), &[Meet(Event::BypassedLeader, During::Anything)]),
        Step(Act::OnSlowDisks(&MOVE_REPLICA), &[Meet(Event::Join, During::SlowDisks)]),
        Step(Act::Beside(&MOVE_REPLICA, &Act::Tool(Tool::Backup)), &[Meet(Event::Backup, During::Change)]),
        Step(
            Act::Ledger(|scene| errands::create_blindly(scene).boxed_local()),
            &[Meet(Event::BlindCreation, During::Anything)],
        ),
        Step(
            Act::Ledger(|scene| errands::create_and_destroy_without_a_node(scene).boxed_local()),
            &[
                Meet(Event::Join, During::Absence),
                Meet(Event::Join, During::Outage),
                Meet(Event::Destruction, During::Anything),
                Meet(Event::Destruction, During::Absence),
            ],
        ),
    ],
    ..Script::PLAIN
};

fn with_tls_and_five_nodes(settings: &mut Settings) {
    settings.credentials = Credentials::new(Access::Tls);
    settings.nodes = 5;
}

const FAILOVER: Script = Script {
    name: "failover",
    modes: &[Memory],
    prepare: with_quiescent_group_0,
    steps: &[Step(
        Act::Task(Task::LoseNode),
        &[Meet(Event::Failover, During::Rest), Meet(Event::RefusedRemoval, During::Anything)],
    )],
    ..Script::PLAIN
};

fn with_quiescent_group_0(settings: &mut Settings) {
    settings.config.rest_ms = Some(2_000);
    settings.nodes = 5;
}

const ONE_GROUP: Script = Script {
    name: "one-group",
    modes: &[Memory],
    prepare: |settings| settings.groups = 0,
    steps: &[Step(Act::Task(Task::LoseNode), &[Meet(Event::BackupBesideFailure, During::Anything)])],
    ..Script::PLAIN
};

const FEATURES: Script = Script {
    name: "features",
    modes: &[Memory, OnDisk],
    prepare: with_all_features,
    steps: &[
        Step(
            Act::Ledger(|scene| errands::write_through_clients(scene).boxed_local()),
            &[Take("writing without a session")],
        ),
        Step(Act::Tool(Tool::RaiseVersion), &[Meet(Event::RaisedVersion, During::Anything)]),
        Step(
            Act::Ledger(|scene| errands::use_features(scene).boxed_local()),
            &[
                Meet(Event::Job, During::Groups),
                Meet(Event::FullState, During::Groups),
                Meet(Event::FullState, During::Anything),
                Meet(Event::RaisedAppVersion, During::Groups),
            ],
        ),
    ],
    ..Script::PLAIN
};

fn with_all_features(settings: &mut Settings) {
    settings.features = Features { has_job: true, has_limit: true, has_versions: true };
    settings.first_version = ClusterVersion::FIRST;
}
