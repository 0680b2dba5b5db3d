//! `Strike`: faults that a random seed meets only if several of its faults coincide.

use std::time::Duration;

use futures::future::{join, join_all};
use openraft_adapters::Env;
use openraft_adapters::simulation::{DiskCall, sleep};

use super::acts::any_leader;
use crate::aims::{Aim, Moment};
use crate::application::Application;
use crate::ask::ask_group;
use crate::backups;
use crate::disk_calls::{creates_snapshot_or_state, fail_once, fail_once_anywhere};
use crate::doctor::{Stop, Stopped};
use crate::faults::{heal_lines, leader, note_full, shrink_state, victim};
use crate::meetings::{During, Event};
use crate::quota::{self, Scope};
use crate::scene::{SECOND, Scene};
use crate::tools::take_snapshot;

/// How long a shortage lasts. The node notices a full disk within this time.
const SHORTAGE: Duration = Duration::from_secs(6);

#[derive(Clone, Copy, Debug)]
pub(crate) enum Strike {
    /// A node loses power while it receives a snapshot.
    PowerFailureInTransfer,
    /// A node fails to store the snapshot that it receives.
    FailedTransfer,
    /// A fault strikes a node while it installs a snapshot.
    InterruptedInstallation,
    /// A busy leader's disk stands still.
    StalledDisk,
    /// A node is killed. When it starts again, its disk fails at the first call that this selects.
    FailedCallAtStart(fn(DiskCall<'_>) -> bool),
    /// The first call that this selects on any node's disk fails.
    FailedCallAnywhere(fn(DiskCall<'_>) -> bool),
    /// A node loses power, and cannot write its states when it starts again.
    StartOverQuota,
    /// Nobody can open a new connection to a leader.
    UnreachableLeader,
    /// A leader tries to hand over to a node that is cut off.
    SilentSuccessor,
    /// A busy leader cannot write these files.
    Quota(Scope),
    /// A busy leader's disk is full.
    FullDisk,
    /// The leader of a quiescent group restarts before its followers miss it.
    RestartAtRest,
    /// It stays down for a while.
    OutageAtRest,
    /// A busy node cannot open any more files.
    NoDescriptors,
    /// A busy node's disk fails at the first call that this selects.
    FailedCall(fn(DiskCall<'_>) -> bool),
    /// Faults interrupt the restore of a backup on another machine.
    InterruptedRestore,
}

impl Strike {
    pub(super) async fn cause<A: Application>(self, scene: &Scene<A>, number: u64) {
        let id = any_leader(scene);
        let disk = scene.cluster.machine(id).disk().clone();
        scene.tell(format_args!("{number}: {self:?}; node {id} is a leader"));
        match self {
            Self::PowerFailureInTransfer => interrupt_transfer(scene).await,
            Self::FailedTransfer => fail_to_store_snapshot(scene).await,
            Self::InterruptedInstallation => {
                let id = need_snapshot(scene).await;
                Aim::at(scene, &[scene.cluster.machine(id)], Moment::Installation).wait().await;
            }
            Self::StalledDisk => {
                scene.lasts(During::StalledDisk, 2 * SHORTAGE);
                disk.stall(2 * SHORTAGE);
                keep_busy(scene, id, 2 * SHORTAGE).await;
            }
            Self::FailedCallAtStart(is_selected) => {
                scene.cluster.machine(id).kill();
                fail_once(&disk, is_selected);
                until_started(scene, id).await;
            }
            Self::FailedCallAnywhere(is_selected) => fail_once_anywhere(scene, is_selected),
            Self::StartOverQuota => start_over_quota(scene, number, id).await,
            Self::UnreachableLeader => block_connections_to(scene, id).await,
            Self::SilentSuccessor => hand_over_to_silent_node(scene).await,
            Self::Quota(scope) => {
                join(quota::impose_on(scene, number, id, SHORTAGE, scope), keep_busy(scene, id, SHORTAGE))
                    .await;
            }
            Self::FullDisk => {
                note_full(scene, id, SHORTAGE + SECOND);
                disk.set_full(true);
                keep_busy(scene, id, SHORTAGE).await;
                disk.set_full(false);
            }
            Self::RestartAtRest => {
                let resting = resting_leader(scene).await;
                scene.cluster.machine(resting).kill();
                scene.cluster.launch(resting);
                sleep(3 * SECOND).await;
            }
            Self::OutageAtRest => {
                let _stopped = Stopped::by(scene, resting_leader(scene).await, Stop::PowerFailure).await;
                sleep(SHORTAGE).await;
            }
            Self::NoDescriptors => {
                scene.note_fault_until(id, scene.now() + SHORTAGE);
                disk.limit_open_files(Some(0));
                keep_busy(scene, id, SHORTAGE).await;
                disk.limit_open_files(scene.settings.moves().and_then(|moves| moves.open_file_limit()));
            }
            Self::FailedCall(is_selected) => {
                fail_once(&disk, is_selected);
                keep_busy(scene, id, 2 * SECOND).await;
            }
            Self::InterruptedRestore => restore_elsewhere(scene, id).await,
        }
    }
}

async fn resting_leader<A: Application>(scene: &Scene<A>) -> u64 {
    scene.let_rest().await;
    // A call that was under way, or an expiry, may have woken the group.
    sleep(10 * SECOND).await;
    leader(scene, 1).unwrap_or_else(|| victim(scene))
}

async fn start_over_quota<A: Application>(scene: &Scene<A>, number: u64, id: u64) {
    keep_busy(scene, id, SECOND).await;
    scene.cluster.crash(id);
    quota::impose_on(scene, number, id, 2 * SHORTAGE, Scope::States).await;
}

async fn block_connections_to<A: Application>(scene: &Scene<A>, id: u64) {
    for other in scene.members() {
        scene.lines().block_dials(scene.cluster.address(other).ip(), scene.cluster.address(id).ip());
    }
    sleep(2 * SHORTAGE).await;
    heal_lines(scene);
}

async fn until_started<A: Application>(scene: &Scene<A>, id: u64) {
    while scene.program(id).is_none() {
        sleep(SECOND / 20).await;
    }
}

/// For `duration`, each replica on node `id` gets writes, takes snapshots and shrinks its state.
async fn keep_busy<A: Application>(scene: &Scene<A>, id: u64, duration: Duration) {
    let groups = scene.groups().into_iter().filter(|group| scene.replica(id, *group).is_some());
    let work = join_all(groups.map(|group| keep_replica_busy(scene, id, group)));
    let _ = Env::tokio().timeout(duration, work).await;
}

async fn keep_replica_busy<A: Application>(scene: &Scene<A>, id: u64, group: u64) {
    let writing = async {
        loop {
            A::touch(scene, leader(scene, group).unwrap_or(id), group).await.ok();
            sleep(scene.millis(100, 400)).await;
        }
    };
    let saving = async {
        loop {
            sleep(scene.millis(200, 1_000)).await;
            if scene.settings.table_memory.is_some() && scene.chance.one_in(3) {
                shrink_state(scene, id, group).await;
            } else {
                take_snapshot(scene.clone(), id, group).await;
            }
        }
    };
    join(writing, saving).await;
}

/// Leaves a node behind, and returns it when it starts again.
async fn need_snapshot<A: Application>(scene: &Scene<A>) -> u64 {
    let id = victim(scene);
    drop(leave_behind(scene, id).await);
    until_started(scene, id).await;
    id
}

/// Stops node `id`, and waits until the others have purged entries of group 0 that it lacks.
pub(super) async fn leave_behind<A: Application>(scene: &Scene<A>, id: u64) -> Stopped<'_, A> {
    let stopped = Stopped::by(scene, id, Stop::PowerFailure).await;
    let others = &scene.members() - &[id].into();
    sleep(Duration::from_millis(scene.settings.config.purge_pin_absence_ms) + SECOND).await;
    for _ in 0..scene.settings.config.snapshot_keep_entries + 2 {
        let write = || A::touch(scene, scene.pick(others.clone()).expect("there are other nodes"), 0);
        scene.until("writing to group 0", write).await;
    }
    sleep(SECOND / 2).await;
    join_all(others.iter().map(|other| take_snapshot(scene.clone(), *other, 0))).await;
    sleep(SECOND).await;
    // Until they restart, they have the purged entries in memory.
    others.iter().for_each(|other| scene.cluster.machine(*other).kill());
    for other in others {
        until_started(scene, other).await;
    }
    stopped
}

async fn interrupt_transfer<A: Application>(scene: &Scene<A>) {
    let id = need_snapshot(scene).await;
    let machine = scene.cluster.machine(id);
    // The transfer ends only when the snapshot is durable.
    machine.disk().slow_down_syncs(SECOND / 20);
    let end = scene.now() + 10 * SECOND;
    while scene.now() < end && !scene.sends_snapshot() {
        sleep(SECOND / 100).await;
    }
    scene.tell(format_args!("node {id} loses power"));
    scene.count(Event::PowerFailure, 0);
    machine.cut_power();
}

async fn fail_to_store_snapshot<A: Application>(scene: &Scene<A>) {
    let id = need_snapshot(scene).await;
    // The start creates such files too, so no snapshot may arrive before it has ended.
    scene.cluster.partition(&[id]);
    sleep(SECOND).await;
    fail_once(scene.cluster.machine(id).disk(), creates_snapshot_or_state);
    heal_lines(scene);
    sleep(SHORTAGE).await;
}

async fn hand_over_to_silent_node<A: Application>(scene: &Scene<A>) {
    let Some(old) = leader(scene, 0) else { return };
    let Some(successor) = scene.pick(scene.members().into_iter().filter(|id| *id != old)) else { return };
    scene.cluster.partition(&[successor]);
    let transfer =
        async move |replica: openraft_node::Group<A>| replica.transfer_leader(Some(successor)).await;
    ask_group(&scene.cluster, (old, 0), transfer).await.ok();
    sleep(3 * SECOND).await;
    heal_lines(scene);
}

async fn restore_elsewhere<A: Application>(scene: &Scene<A>, id: u64) {
    let Some(bytes) = backups::take(scene, id).await else { return };
    // One backup serves several restores, because the faults miss most of them.
    for _ in 0..4 {
        if let Err(cause) = backups::restore(scene, &scene.other_cluster(1), 1, bytes.clone()).await {
            return scene.fail(format!("the backup of node {id} cannot be restored: {cause}"));
        }
    }
}
