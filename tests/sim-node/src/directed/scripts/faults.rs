//! Faults that pass: those of the network, of disks, and those that wait for their moment.

use futures::FutureExt;

use super::{with_token, without_repairs};
use crate::aims::Moment;
use crate::branches::Branch;
use crate::directed::acts::Act;
use crate::directed::errands;
use crate::directed::script::Goal::{Meet, Take};
use crate::directed::script::{Script, Step};
use crate::directed::strikes::Strike;
use crate::disk_calls::{removes_snapshot, syncs_log, syncs_state_of_a_group, writes_snapshot};
use crate::faults::Fault;
use crate::meetings::{During, Event};
use crate::mode::Mode::{Memory, Moves, OnDisk, Plan, Tables, TablesWithPlan};
use crate::quota::Scope;
use crate::settings::{Settings, States};
use crate::tools::Tool;

pub(super) const SCRIPTS: &[Script] =
    &[NETWORK, QUIESCENCE, REPLIES, DISKS, LOG_FILES, MIGRATION, MOMENTS, BACKUPS];

const NETWORK: Script = Script {
    name: "network",
    modes: &[Memory, OnDisk, Plan, Tables, Moves],
    prepare: with_token_and_many_clients,
    steps: &[
        Step(
            Act::OnLeader(Fault::Partition),
            &[
                Meet(Event::UnknownOutcome, During::Partition),
                Meet(Event::RepeatedWrite, During::Groups),
                Meet(Event::WriteAndApply, During::Partition),
                Meet(Event::ReadOnDeposedLeader, During::Anything),
                Meet(Event::Stream, During::Anything),
                Take("stepping down as leader"),
                Take("the follower is not responding"),
                Take("a peer cannot be reached"),
            ],
        ),
        Step(Act::Fault(Fault::CutLine), &[Meet(Event::Watch, During::Partition)]),
        Step(Act::Strike(Strike::UnreachableLeader), &[Take("dials::round | |")]),
        Step(Act::OnLeader(Fault::Pause), &[Meet(Event::Election, During::Pause)]),
        Step(Act::Strike(Strike::SilentSuccessor), &[Take("no response from the leadership transfer")]),
        Step(
            Act::Fault(Fault::Stranger),
            &[
                Meet(Event::Acknowledgement, During::Stranger),
                Take("a peer refused this node"),
                Take("| refused a peer"),
            ],
        ),
        Step(Act::Fault(Fault::Proxy), &[Meet(Event::GatewayTimeout, During::Anything)]),
        Step(Act::Tool(Tool::RequireToken), &[Take("token::enforcement | |")]),
    ],
    ..Script::PLAIN
};

/// The proxy does not speak TLS.
fn with_token_and_many_clients(settings: &mut Settings) {
    with_token(settings);
    settings.config.write_timeout_ms = 1_000;
    settings.conditions.client_sessions = None;
    settings.clients = 5;
}

const QUIESCENCE: Script = Script {
    name: "quiescence",
    modes: &[Memory, OnDisk, Plan, Tables, Moves],
    // A repair would wake the groups.
    prepare: without_repairs,
    steps: &[
        Step(Act::Strike(Strike::RestartAtRest), &[Take("a node has restarted")]),
        Step(Act::Strike(Strike::OutageAtRest), &[Take("a node is not responding")]),
    ],
    ..Script::PLAIN
};

const REPLIES: Script = Script {
    name: "lost-replies",
    modes: &[Memory],
    prepare: with_few_sessions,
    steps: &[
        Step(
            Act::Fault(Fault::LostReplies),
            &[Meet(Event::EndOfSessions, During::Anything), Meet(Event::LateCopy, During::Groups)],
        ),
        Step(
            Act::Ledger(|scene| errands::end_session_in_doubt(scene).boxed_local()),
            &[Meet(Event::SessionEndsInDoubt, During::Anything)],
        ),
    ],
    ..Script::PLAIN
};

fn with_few_sessions(settings: &mut Settings) {
    settings.conditions.client_sessions = Some(12);
    settings.clients = 5;
}

const DISKS: Script = Script {
    name: "disks",
    modes: &[Memory, OnDisk, Plan, Tables, TablesWithPlan, Moves],
    steps: &[
        Step(
            Act::Strike(Strike::StalledDisk),
            &[
                Meet(Event::Election, During::StalledDisk),
                Take("a log sync took too long"),
                Take("this node's disk is slow or"),
            ],
        ),
        Step(
            Act::Strike(Strike::FullDisk),
            &[Meet(Event::Acknowledgement, During::FullDisk), Take("this node's disk is full: transferring")],
        ),
        Step(
            Act::Strike(Strike::Quota(Scope::Log)),
            &[Take("the disk is full: log writes are paused"), Take("is available again: log")],
        ),
        Step(
            Act::Strike(Strike::Quota(Scope::States)),
            &[
                Meet(Event::ExceededQuota, During::Anything),
                Take("the disk is full: the state is waiting"),
                Take("reporter | the state is no longer waiting"),
                Take("the disk is full: reopening the state"),
                Take("the state is waiting for free space and is not"),
                Take("space | the state is no longer waiting"),
                Take("cannot shrink the tables file"),
            ],
        ),
        Step(Act::Strike(Strike::Quota(Scope::AllButSled)), &[Take("cannot create a snapshot file")]),
        Step(Act::Strike(Strike::StartOverQuota), &[Take("the disk is full; startup is waiting")]),
        Step(Act::Strike(Strike::FailedCallAtStart(syncs_log)), &[Take("the disk reported a failed write")]),
        Step(
            Act::Strike(Strike::FailedCall(syncs_state_of_a_group)),
            &[Take("survey | a replica has failed")],
        ),
        Step(Act::Strike(Strike::FailedCall(writes_snapshot)), &[Take("could not build a snapshot")]),
        Step(
            Act::Strike(Strike::FailedCall(syncs_log)),
            &[
                Meet(Event::FailedDiskCall, During::Anything),
                Take("the log has failed"),
                Take("the node has stopped"),
                Take("the replica has stopped"),
            ],
        ),
        Step(Act::Strike(Strike::FailedCall(removes_snapshot)), &[Take("cannot remove an unused snapshot")]),
    ],
    ..Script::PLAIN
};

const LOG_FILES: Script = Script {
    name: "log-files",
    modes: &[Memory],
    steps: &[Step(
        Act::Beside(
            &Act::Strike(Strike::Quota(Scope::AllButSled)),
            &Act::Ledger(|scene| errands::grow_logs(scene).boxed_local()),
        ),
        &[Take("cannot create the next log file yet")],
    )],
    ..Script::PLAIN
};

const MIGRATION: Script = Script {
    name: "migration",
    modes: &[OnDisk],
    prepare: with_states_that_move_to_disk,
    steps: &[Step(strike(Moment::Migration), &[Meet(Event::Struck(Moment::Migration), During::Anything)])],
    ..Script::PLAIN
};

fn with_states_that_move_to_disk(settings: &mut Settings) {
    settings.states = States::Moving(Default::default());
    settings.config.state_hash_every = None;
    // Some nodes move at their first start.
    settings.nodes = 5;
}

const fn strike(moment: Moment) -> Act {
    Act::Fault(Fault::Aimed(moment))
}

const MOMENTS: Script = Script {
    name: "moments",
    prepare: |settings| settings.config.purge_pin_bytes = 0,
    modes: &[Memory, OnDisk, Plan, Tables, TablesWithPlan, Moves],
    steps: &[
        Step(
            Act::Strike(Strike::PowerFailureInTransfer),
            &[
                Meet(Event::PowerFailure, During::Transfer),
                Meet(Event::Purge, During::Groups),
                Take("sending a snapshot: the log no longer"),
            ],
        ),
        Step(Act::Strike(Strike::FailedTransfer), &[Take("could not send a snapshot")]),
        Step(strike(Moment::Vote), &[Meet(Event::Struck(Moment::Vote), During::Anything)]),
        Step(
            strike(Moment::StartAfterKill),
            &[Meet(Event::Struck(Moment::StartAfterKill), During::Anything)],
        ),
        Step(strike(Moment::Purge), &[Meet(Event::Struck(Moment::Purge), During::Anything)]),
        Step(
            strike(Moment::Checkpoint),
            &[
                Meet(Event::Struck(Moment::Checkpoint), During::Anything),
                Meet(Event::LostName, During::Anything),
            ],
        ),
        Step(
            Act::Strike(Strike::InterruptedInstallation),
            &[Meet(Event::Struck(Moment::Installation), During::Anything)],
        ),
        Step(strike(Moment::StateSync), &[Meet(Event::Struck(Moment::StateSync), During::Anything)]),
        Step(strike(Moment::Fold), &[Meet(Event::Struck(Moment::Fold), During::Anything)]),
        Step(strike(Moment::Commit), &[Meet(Event::Struck(Moment::Commit), During::Anything)]),
        Step(strike(Moment::LogSync), &[Meet(Event::TornWrite, During::Groups)]),
        Step(Act::Fault(Fault::Shrinking), &[Meet(Event::Shrunk, During::Anything)]),
        Step(Act::Window(Moment::Fold), &[Meet(Event::Held(Moment::Fold), During::Anything)]),
        Step(Act::Window(Moment::Checkpoint), &[Meet(Event::Held(Moment::Checkpoint), During::Anything)]),
        Step(Act::Window(Moment::Rewrite), &[Meet(Event::Held(Moment::Rewrite), During::Anything)]),
    ],
    ..Script::PLAIN
};

const BACKUPS: Script = Script {
    name: "backups",
    modes: &[Memory, OnDisk, Plan, Tables, TablesWithPlan, Moves],
    branches: &[(Branch::BreakDiskInRestore, true)],
    steps: &[
        Step(
            Act::Strike(Strike::InterruptedRestore),
            &[
                Meet(Event::Backup, During::Anything),
                Meet(Event::Backup, During::Groups),
                Meet(Event::InterruptedTool, During::Anything),
                Meet(Event::Struck(Moment::Restore), During::Anything),
                Take("a failed restore left files behind"),
                Take("restoring the state on disk from the stored"),
            ],
        ),
        Step(Act::Tool(Tool::BackupBesideCut), &[Meet(Event::BackupBesideCut, During::Anything)]),
        Step(
            Act::Ledger(|scene| errands::restore_and_grow(scene).boxed_local()),
            &[Meet(Event::GrownRestore, During::Groups)],
        ),
    ],
    ..Script::PLAIN
};
