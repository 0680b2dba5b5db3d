//! What the operator of a cluster with a plan does, and what happens to its machines. Each task ends with all
//! voters sound in every complete group.

use std::collections::BTreeSet;

use futures::FutureExt;
use openraft_adapters::simulation::sleep;
use openraft_node::{GroupError, Node, NodeState, PlanStatus, Removal, WriteError};

use super::checks::{until_final, until_voters};
use super::placement::{Placement, Unexplained};
use super::{FirstTask, confirmed_plan, replicas, until_plan};
use crate::absence::Absence;
use crate::application::Application;
use crate::ask::ask;
use crate::excuses::AFTERMATH;
use crate::faults::{heal_lines, leader};
use crate::machines::{LAST_NODE, give_new_store, wipe};
use crate::meetings::Event;
use crate::moves::HAND_MADE;
use crate::operator::{changing, perhaps_on_slow_disks};
use crate::scene::{SECOND, Scene};
use crate::service::{let_faults_begin, until_settled};
use crate::{backups, damage};

#[derive(Clone, Copy, Debug)]
pub(crate) enum Task {
    Drain,
    Death,
    LongPartition,
    RemovalWithoutDrain,
    NewNode,
    DamagedDisk,
    LostDisk,
}

pub(crate) async fn carry_out<A: Application>(scene: &Scene<A>, number: u64) {
    super::adopt(scene).await;
    let (id, nodes) = (scene.any_present(0), scene.members().len());
    let may_grow = scene.cluster.ids().last() < Some(&LAST_NODE) && nodes < 7;
    let first_task = scene.settings.planned.and_then(|planned| planned.first_task).filter(|_| number == 2);
    let has_spare = nodes > replicas(scene).max(3);
    let task = match first_task {
        Some(FirstTask::Death) => Task::Death,
        Some(FirstTask::Partition) => Task::LongPartition,
        Some(FirstTask::LossInAMove) => {
            changing(scene, grow(scene)).await;
            Task::LostDisk
        }
        None => match scene.below(15) {
            0..=2 if has_spare => Task::Drain,
            3..=5 if has_spare => Task::Death,
            6 if has_spare => Task::LongPartition,
            7 if has_spare || may_grow => Task::RemovalWithoutDrain,
            0..=9 if may_grow => Task::NewNode,
            12.. => Task::DamagedDisk,
            _ => Task::LostDisk,
        },
    };
    let is_possible = match task {
        Task::Death | Task::DamagedDisk | Task::LostDisk => replicas(scene) >= 3,
        // It checks that the plan stays as it is, which a resize prevents.
        Task::LongPartition => scene.settings.moves().is_none(),
        Task::RemovalWithoutDrain => has_spare || replicas(scene) >= 3,
        Task::Drain | Task::NewNode => true,
    };
    if is_possible {
        perform(scene, number, task, id).await;
    }
}

/// Node `id` is the victim, if the task needs one.
pub(crate) async fn perform<A: Application>(scene: &Scene<A>, number: u64, task: Task, id: u64) {
    scene.tell(format_args!("{number}: {task:?}"));
    let work = match task {
        Task::Drain => drain(scene, id).boxed(),
        Task::Death => die(scene, id).boxed(),
        Task::LongPartition => partition(scene).boxed(),
        Task::RemovalWithoutDrain => remove_running(scene, id).boxed(),
        Task::NewNode => grow(scene).boxed(),
        Task::DamagedDisk => damage_disk(scene, None).boxed(),
        Task::LostDisk => lose_disk(scene, id).boxed(),
    };
    changing(scene, work).await;
}

fn has_all_voters<A: Application>(scene: &Scene<A>, plan: &PlanStatus) -> bool {
    plan.groups.iter().all(|group| !group.is_complete || group.voters.len() >= replicas(scene))
}

/// Ends all other faults, and waits until the cluster has nothing left to do.
async fn calm_down<A: Application>(scene: &Scene<A>) -> PlanStatus {
    scene.calm_down();
    sleep(SECOND / 2).await;
    until_settled(scene).await;
    until_final(scene, &scene.members()).await
}

/// Does not wait until the node has its share, so the next task meets those moves.
pub(crate) async fn grow<A: Application>(scene: &Scene<A>) {
    let new = scene.cluster.ids().last().map_or(1, |last| last + 1);
    scene.tell(format_args!("node {new} joins"));
    scene.cluster.set_joins(new, true);
    scene.book().members.insert(new);
    until_plan(scene, "the new node is in the plan", |plan| plan.nodes.iter().any(|node| node.id == new))
        .await;
    scene.book().groups.entry(0).or_default().holders.insert(new);
}

/// From now on, the operator does not ask this node.
pub(crate) fn leave_out<A: Application>(scene: &Scene<A>, id: u64) {
    scene.book().groups.entry(0).or_default().holders.remove(&id);
}

pub(crate) async fn remove<A: Application>(scene: &Scene<A>, how: Removal) {
    let attempt =
        || ask(&scene.cluster, scene.any_present(0), async move |node| node.raft_node().remove(how).await);
    scene.until(format!("removing node {}", how.id), attempt).await;
    scene.tell(format_args!("node {} is removed", how.id));
}

pub(crate) fn switch_off<A: Application>(scene: &Scene<A>, id: u64) {
    let mut book = scene.book();
    book.members.remove(&id);
    book.held.remove(&id);
    book.settled.remove(&id);
    drop(book);
    scene.cluster.crash(id);
}

async fn drain<A: Application>(scene: &Scene<A>, id: u64) {
    if scene.groups().contains(&HAND_MADE) {
        let leave = async |node: Node<A>| match node.groups().leave(HAND_MADE).await {
            Err(GroupError::NoReplica { .. }) => Ok(()),
            result => result,
        };
        scene.until("leaving the hand-made group", || ask(&scene.cluster, id, leave)).await;
    }
    let order = async || {
        let progress =
            ask(&scene.cluster, scene.any_present(0), async move |node| node.raft_node().drain(id).await)
                .await?;
        if progress.state == NodeState::Drained { Ok(()) } else { Err(format!("{progress:?}")) }
    };
    if scene.chance.one_in(4) {
        order().await.ok();
        sleep(scene.millis(0, 3_000)).await;
        let cancel = async move |node: Node<A>| node.raft_node().cancel_drain(id).await;
        scene.until(format!("cancelling the drain of node {id}"), || ask(&scene.cluster, id, cancel)).await;
        return;
    }
    scene.until(format!("draining node {id}"), order).await;
    scene.tell(format_args!("node {id} is drained"));
    scene.count(Event::Drain, 0);
    for _ in 0..20 {
        let list = scene.cluster.look(id, |node| node.groups().list()).unwrap_or_default();
        // After a restart, a replica may not know yet that it was removed. But its group does.
        let counts = |group: u64| {
            let members = leader(scene, group).and_then(|leader| scene.metrics(leader, group));
            members.is_some_and(|metrics| {
                metrics.membership.membership.is_voter(&id) && metrics.vote.term >= term_of(scene, group)
            })
        };
        if let Some(info) = list.iter().find(|info| info.role == "joining" || counts(info.group)) {
            scene.fail(format!("node {id} is drained, and has a replica: {info:?}"));
        }
        sleep(SECOND / 10).await;
    }
    leave_out(scene, id);
    remove(scene, Removal::of(id)).await;
    switch_off(scene, id);
}

/// The highest term that a running replica of `group` has.
fn term_of<A: Application>(scene: &Scene<A>, group: u64) -> u64 {
    scene
        .members()
        .into_iter()
        .filter_map(|id| scene.metrics(id, group))
        .map(|it| it.vote.term)
        .max()
        .unwrap_or(0)
}

/// One node dies, and perhaps another one after the cluster has healed. Nobody does anything meanwhile.
async fn die<A: Application>(scene: &Scene<A>, first: u64) {
    until_plan(scene, "all groups have their voters", |plan| has_all_voters(scene, plan)).await;
    until_voters(scene, &scene.members(), &BTreeSet::new()).await;
    let (mut dead, mut next) = (BTreeSet::new(), Some(first));
    while let Some(id) = next {
        scene.tell(format_args!("node {id} dies"));
        dead.insert(id);
        leave_out(scene, id);
        scene.book().held.insert(id);
        scene.cluster.crash(id);
        let living = &scene.members() - &dead;
        let is_whole = |plan: &PlanStatus| {
            plan.groups
                .iter()
                .all(|group| group.is_settled && group.voters.iter().all(|id| living.contains(id)))
        };
        until_plan(scene, "all groups are whole again", |plan| is_whole(plan) && has_all_voters(scene, plan))
            .await;
        until_voters(scene, &living, &dead).await;
        scene.count(if dead.len() == 1 { Event::Healing } else { Event::SecondHealing }, 0);
        // After an adoption, the dead node may still be recorded as one with groups of its own. A backup then needs it.
        if { scene.book().last_group } == 0 {
            scene.book().made_up_for.insert(id);
        }
        if scene.chance.one_in(2) {
            sleep(AFTERMATH).await;
            backups::take(scene, scene.any_present(0)).await;
        }
        next = (dead.len() == 1 && living.len() > replicas(scene)).then(|| scene.any_present(0));
    }
    scene.book().made_up_for.clear();
    for id in dead {
        if scene.chance.one_in(2) {
            remove(scene, Removal::of(id)).await;
            switch_off(scene, id);
        } else {
            scene.tell(format_args!("node {id} is back"));
            scene.book().held.remove(&id);
            scene.book().groups.entry(0).or_default().holders.insert(id);
        }
    }
}

/// Two nodes are cut off, or one only from the leader, for longer than a dead node may be silent. Only the balancer
/// may move data.
async fn partition<A: Application>(scene: &Scene<A>) {
    let before = calm_down(scene).await;
    until_voters(scene, &scene.members(), &BTreeSet::new()).await;
    let one = leader(scene, 0).unwrap_or_else(|| scene.any_present(0));
    let other =
        scene.pick(scene.members().into_iter().filter(|id| *id != one)).expect("there are other nodes");
    if scene.members().len() >= 5 && !scene.chance.one_in(3) {
        scene.tell(format_args!("the nodes {one} and {other} are cut off for long"));
        scene.cluster.partition(&[one, other]);
    } else {
        scene.tell(format_args!("the line between the nodes {one} and {other} is cut for long"));
        scene.lines().cut(scene.cluster.address(one).ip(), scene.cluster.address(other).ip());
    }
    let healing = async {
        sleep(2 * scene.settings.planned.expect("the run has a plan").repair_after + 12 * SECOND).await;
        heal_lines(scene);
        // The nodes come back one by one.
        sleep(AFTERMATH).await;
        scene.until("reading the plan", || confirmed_plan(scene)).await;
    };
    let mut placement = Placement::of(scene, &before);
    let change = tokio::select! {
        biased;
        () = healing => None,
        change = first_unexplained_change(scene, &mut placement) => Some(change),
    };
    if let Some(change) = change.or_else(|| placement.catch_up(scene).err()) {
        scene.fail(format!("because of a partition, {change}"));
    }
    scene.count(Event::LongPartition, 0);
    let_faults_begin(scene);
}

async fn first_unexplained_change<A: Application>(
    scene: &Scene<A>,
    placement: &mut Placement,
) -> Unexplained {
    loop {
        sleep(SECOND / 5).await;
        if let Err(change) = placement.catch_up(scene) {
            return change;
        }
    }
}

/// The node goes on running. No group may drop it before it has a successor.
async fn remove_running<A: Application>(scene: &Scene<A>, id: u64) {
    let plan = calm_down(scene).await;
    let mut how = Removal::of(id);
    how.despite_groups = true;
    if plan.groups.iter().any(|group| group.voters == [id]) {
        check_refusal(scene, how).await;
        let_faults_begin(scene);
        return drain(scene, id).await;
    }
    leave_out(scene, id);
    scene.book().away = Some((id, Absence::CutOff(Vec::new())));
    let removing = async {
        remove(scene, how).await;
        if scene.members().len() <= replicas(scene) {
            sleep(45 * SECOND).await;
            grow(scene).await;
        }
        until_final(scene, &scene.present(0)).await;
    };
    perhaps_on_slow_disks(scene, removing).await;
    scene.count(Event::RemovalWithoutDrain, 0);
    scene.book().away = None;
    switch_off(scene, id);
    let_faults_begin(scene);
}

/// A removed node could not hand over a group of which it has the only replica.
async fn check_refusal<A: Application>(scene: &Scene<A>, how: Removal) {
    let remove = async move |node: Node<A>| match node.raft_node().remove(how).await {
        Err(WriteError::Refused { reason }) if reason.contains("raftctl drain") => Ok(false),
        other => other.map(|_| true),
    };
    let attempt = || ask(&scene.cluster, scene.any_present(0), remove);
    if scene.until(format!("removing node {}", how.id), attempt).await {
        scene.fail(format!("node {} is removed while it serves the only replica of a group", how.id));
    }
    scene.count(Event::RefusedRemoval, 0);
}

/// This may also happen while the groups are created, or move.
async fn lose_disk<A: Application>(scene: &Scene<A>, id: u64) {
    until_voters(scene, &scene.members(), &BTreeSet::new()).await;
    let plan = until_plan(scene, "all groups have their voters", |plan| has_all_voters(scene, plan)).await;
    let store =
        async || scene.cluster.look(id, |node| node.status().store_id).map_err(|down| down.to_string());
    let old_store = scene.until("asking for the store", store).await;
    scene.book().damaged.insert(id);
    scene.book().has_void_replicas = true;
    wipe(scene, id);
    if plan.groups.iter().any(|group| !group.is_settled) {
        scene.count(Event::DiskLostInAMove, 0);
    }
    sleep(scene.millis(0, 6_000)).await;
    replace_store(scene, id, &old_store).await;
    let mut book = scene.book();
    book.note_sound(id);
    book.has_void_replicas = false;
}

pub(crate) async fn damage_disk<A: Application>(scene: &Scene<A>, kind: Option<damage::Kind>) {
    until_voters(scene, &scene.members(), &BTreeSet::new()).await;
    until_whole(scene).await;
    scene.book().has_void_replicas = true;
    damage::and_mend(scene, kind).await;
    until_whole(scene).await;
    scene.book().has_void_replicas = false;
}

/// Gives node `id` a new store, and waits until the plan has made its replicas again.
pub(crate) async fn replace_store<A: Application>(scene: &Scene<A>, id: u64, old_store: &str) {
    give_new_store(scene, id, old_store).await;
    until_whole(scene).await;
}

pub(crate) async fn until_whole<A: Application>(scene: &Scene<A>) {
    let is_whole =
        |plan: &PlanStatus| has_all_voters(scene, plan) && plan.groups.iter().all(|group| group.is_settled);
    until_plan(scene, "all groups are whole again", is_whole).await;
}
