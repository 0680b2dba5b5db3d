//! An operator who follows the manual, and slips. It does one task at a time, and repeats each step until that
//! has succeeded. After every task, each group has at least three voters with sound disks.

use std::collections::BTreeSet;

use openraft_adapters::Env;
use openraft_adapters::simulation::sleep;
use openraft_node::{Discard, GroupError, Node, ReplacedNode};

use crate::damage;
use crate::ledger::Ledger;
use crate::meetings::{During, Event};
use crate::scene::{SECOND, Scene, ask, directory, group_of, raft_of};

/// More machines would only make a run slower.
const LAST_NODE: u64 = 8;

#[derive(Clone, Copy, Debug)]
pub(crate) enum Task {
    /// A part of a disk is ruined, and the operator mends the node later.
    Damage,
    /// A node stops, and `doctor` reads its directory.
    Examine,
    ReplaceMachine,
    CreateGroup,
    MoveReplica,
    DestroyGroup,
    /// `lead` is called on a node that has no replica of the group.
    LeadElsewhere,
}

impl Task {
    pub(crate) const ALL: [Self; 7] = [
        Self::Damage,
        Self::Examine,
        Self::ReplaceMachine,
        Self::CreateGroup,
        Self::MoveReplica,
        Self::DestroyGroup,
        Self::LeadElsewhere,
    ];

    pub(crate) fn needs_groups(self) -> bool {
        !matches!(self, Self::Damage | Self::Examine | Self::ReplaceMachine)
    }

    /// How often it is drawn, beside the others.
    pub(crate) fn weight(self) -> usize {
        match self {
            Self::Damage => 5,
            Self::MoveReplica => 3,
            _ => 1,
        }
    }
}

pub(crate) async fn carry_out(scene: &Scene, number: u64, task: Task) {
    damage::copy_directories(scene);
    let group = scene.pick(scene.groups().into_iter().skip(1));
    match (task, group) {
        (Task::Damage, _) => damage::and_mend(scene, number).await,
        (Task::Examine, _) => damage::examine_sound_node(scene, number).await,
        (Task::ReplaceMachine, _) => changing(scene, replace_machine(scene, number)).await,
        (Task::CreateGroup, _) | (_, None) => changing(scene, create_group(scene)).await,
        (Task::MoveReplica, Some(group)) => {
            let from = scene.pick(scene.holders(group)).expect("a group has replicas");
            changing(scene, move_replica(scene, number, group, from)).await;
        }
        (Task::DestroyGroup, Some(group)) => destroy_group(scene, number, group).await,
        (Task::LeadElsewhere, Some(group)) => lead_elsewhere(scene, number, group).await,
    }
}

/// Notes that members change while `change` runs.
pub(crate) async fn changing(scene: &Scene, change: impl Future<Output = ()>) {
    scene.lasts(During::Change, 86_400 * SECOND);
    change.await;
    scene.lasts(During::Change, Default::default());
}

fn any_holder(scene: &Scene, group: u64, but: Option<u64>) -> u64 {
    let holders = scene.sound_holders(group).into_iter().filter(|id| Some(*id) != but);
    scene.pick(holders).expect("a group has sound replicas")
}

/// Waits until the committed membership of `group` has exactly its holders as voters, each with the store that
/// it runs on.
pub(crate) async fn settle(scene: &Scene, group: u64) {
    let attempt = async || {
        let (holders, asked) = (scene.holders(group), any_holder(scene, group, None));
        let membership = async move |node: Node<Ledger>| {
            let raft = raft_of(&node, group).ok_or("it has no replica")?;
            let metrics = raft.metrics().borrow().clone();
            let is_committed = metrics.membership.log_id <= metrics.committed;
            is_committed.then_some(metrics.membership).ok_or("its membership is not committed")
        };
        let membership = &ask(&scene.cluster, asked, membership).await?.membership;
        let is_member = |id: &u64| {
            let replica = scene.cluster.look(*id, |node| Some(raft_of(node, group)?.replica()));
            replica.is_ok_and(|replica| replica.is_some_and(|replica| membership.knows(&replica)))
        };
        if membership.is_joint() || membership.voter_ids() != holders || !holders.iter().all(is_member) {
            return Err(format!(
                "the voters should be the replicas on {holders:?}, and node {asked} has {membership:?}"
            ));
        }
        Ok(())
    };
    scene.until(format!("waiting for the group {group}"), attempt).await;
}

/// Lets node `id` join `group`, and waits until it votes.
pub(crate) async fn join(scene: &Scene, group: u64, id: u64) {
    let others = scene.holders(group).into_iter().filter(|other| *other != id);
    let addresses: Vec<_> = others.map(|other| scene.cluster.address(other).to_string()).collect();
    let attempt = || {
        let addresses = addresses.clone();
        ask(&scene.cluster, id, async move |node| {
            let joined = Env::tokio().timeout(10 * SECOND, node.groups().join(group, addresses)).await;
            joined.map_err(|late| late.to_string())?.map(drop).map_err(|error| error.to_string())
        })
    };
    scene.until(format!("node {id} joins the group {group}"), attempt).await;
    scene.book().groups.entry(group).or_default().holders.insert(id);
    scene.tell(format_args!("node {id} has joined the group {group}"));
    scene.count(Event::Join, group);
    settle(scene, group).await;
}

pub(crate) async fn create_group(scene: &Scene) {
    let mut holders = BTreeSet::new();
    while holders.len() < 3 {
        holders.extend(scene.pick(scene.members()));
    }
    let first = scene.pick(holders.clone()).expect("there are three");
    let group = {
        let mut book = scene.book();
        book.last_group += 1;
        book.last_group
    };
    scene.tell(format_args!("the group {group} is created on node {first}"));
    let attempt = || ask(&scene.cluster, first, async move |node| node.groups().lead(group).await.map(drop));
    scene.until(format!("creating the group {group}"), attempt).await;
    scene.book().groups.entry(group).or_default().holders.insert(first);
    for id in holders.into_iter().filter(|id| *id != first) {
        join(scene, group, id).await;
    }
}

/// The members that have no replica of `group`, and may get one.
fn vacant(scene: &Scene, group: u64) -> Vec<u64> {
    let book = scene.book();
    let taken = &book.groups[&group].holders | &book.groups[&group].barred;
    book.members.difference(&taken).copied().collect()
}

/// Adds a replica of `group` on another node, if there is one, and then takes that of `from` away.
async fn move_replica(scene: &Scene, number: u64, group: u64, from: u64) {
    let Some(to) = scene.pick(vacant(scene, group)) else { return };
    scene
        .tell(format_args!("{number}: the replica of the group {group} moves from node {from} to node {to}"));
    join(scene, group, to).await;
    sleep(scene.millis(0, 6_000)).await;
    scene.book().groups.entry(group).or_default().holders.remove(&from);
    scene.count(Event::Leave, group);
    let way = scene.below(4);
    scene.tell(format_args!(
        "node {from} {} the group {group}",
        ["discards", "is removed from", "leaves"][way.min(2) as usize]
    ));
    let gone = |result| match result {
        Err(GroupError::NoReplica { .. }) => Ok(()),
        result => result,
    };
    if way == 0 {
        let discard = async move |node: Node<Ledger>| {
            gone(node.raft_node().discard(Discard::of(group)).await.map(drop))
        };
        scene
            .until(format!("node {from} discards the group {group}"), || ask(&scene.cluster, from, discard))
            .await;
    }
    if way <= 1 {
        let remove = async move |node| {
            group_of(&node, group)?.remove_member(from).await.map_err(|error| error.to_string())
        };
        let attempt = || ask(&scene.cluster, any_holder(scene, group, None), remove);
        scene.until(format!("removing node {from} from the group {group}"), attempt).await;
    } else {
        let leave = async move |node: Node<Ledger>| gone(node.groups().leave(group).await);
        scene
            .until(format!("node {from} leaves the group {group}"), || ask(&scene.cluster, from, leave))
            .await;
    }
    settle(scene, group).await;
    without_replica(scene, group, from).await;
}

/// Waits until node `id` has removed its replica of `group`.
pub(crate) async fn without_replica(scene: &Scene, group: u64, id: u64) {
    let look = async move |node: Node<Ledger>| {
        let found =
            node.groups().list().into_iter().find(|info| info.group == group && info.role != "destroyed");
        found.map_or(Ok(()), |info| Err(format!("{info:?}")))
    };
    scene
        .until(format!("node {id} removes its replica of the group {group}"), || {
            ask(&scene.cluster, id, look)
        })
        .await;
}

async fn destroy_on(scene: &Scene, group: u64, nodes: &BTreeSet<u64>) {
    let destroy = async move |node: Node<Ledger>| match node.groups().destroy(group).await {
        Err(GroupError::Destroyed { .. }) => Ok(()),
        result => result,
    };
    let attempt = || ask(&scene.cluster, scene.pick(nodes.clone()).expect("a group has replicas"), destroy);
    scene.until(format!("destroying the group {group}"), attempt).await;
}

async fn destroy_group(scene: &Scene, number: u64, group: u64) {
    scene.tell(format_args!("{number}: the group {group} is destroyed"));
    scene.count(Event::Destruction, group);
    let holders = scene.holders(group);
    scene.book().groups.remove(&group);
    scene.book().destroyed.insert(group);
    destroy_on(scene, group, &holders).await;
    for id in holders {
        without_replica(scene, group, id).await;
    }
}

/// If the node reaches no member of the group, it creates a twin. The operator writes to that, and destroys it.
async fn lead_elsewhere(scene: &Scene, number: u64, group: u64) {
    let Some(id) = scene.pick(vacant(scene, group)) else { return };
    let is_cut_off = scene.chance.one_in(2);
    scene.tell(format_args!("{number}: node {id} is told to lead the group {group}; cut off: {is_cut_off}"));
    scene.book().twin = Some((group, id));
    if is_cut_off {
        scene.cluster.partition(&[id]);
    }
    let lead = async move |node: Node<Ledger>| match node.groups().lead(group).await {
        Err(GroupError::Exists { .. }) => Ok(false),
        result => result.map(|_| true),
    };
    let is_created =
        scene.until(format!("node {id} leads the group {group}"), || ask(&scene.cluster, id, lead)).await;
    if is_cut_off {
        crate::faults::heal_lines(scene);
    }
    if is_created {
        scene.tell(format_args!("node {id} has a twin of the group {group}"));
        scene.count(Event::Twin, group);
        for write in (0..scene.below(40)).map(|_| scene.new_write()).collect::<Vec<_>>() {
            scene.book().groups.entry(group).or_default().refused.insert(write.name);
            let write = async move |node| {
                group_of(&node, group)?.write(write).await.map_err(|error| error.to_string())
            };
            // Whether the twin has it does not matter.
            let _ = ask(&scene.cluster, id, write).await;
        }
        sleep(scene.millis(0, 8_000)).await;
        scene.tell(format_args!("the twin of the group {group} is destroyed"));
        scene.book().groups.entry(group).or_default().barred.insert(id);
        destroy_on(scene, group, &[id].into()).await;
        without_replica(scene, group, id).await;
    }
    scene.book().twin = None;
}

/// Adds a node on a new machine, moves the replicas of an old one, and removes that.
async fn replace_machine(scene: &Scene, number: u64) {
    let new = scene.cluster.ids().last().map_or(1, |last| last + 1);
    let Some(old) = scene.pick(scene.members()).filter(|_| new <= LAST_NODE) else { return };
    scene.tell(format_args!("{number}: node {new} takes the place of node {old}"));
    scene.cluster.set_joins(new, true);
    scene.book().members.insert(new);
    scene.book().groups.entry(0).or_default().holders.insert(new);
    settle(scene, 0).await;
    for group in scene.groups().into_iter().skip(1).filter(|group| scene.holders(*group).contains(&old)) {
        move_replica(scene, number, group, old).await;
    }
    scene.book().groups.entry(0).or_default().holders.remove(&old);
    let attempt =
        || ask(&scene.cluster, any_holder(scene, 0, None), async move |node| node.remove_member(old).await);
    scene.until(format!("removing node {old}"), attempt).await;
    settle(scene, 0).await;
    scene.tell(format_args!("node {old} is removed, and switched off"));
    scene.book().members.remove(&old);
    scene.cluster.crash(old);
}

/// Gives node `id` a new store by `member replace`, and lets it join its groups again. `old_store` is the one
/// that it had.
pub(crate) async fn replace_store(scene: &Scene, id: u64, old_store: &str) {
    scene.tell(format_args!("node {id} is replaced"));
    scene.count(Event::Replacement, 0);
    let attempt = async || {
        let address = scene.cluster.address(id).to_string();
        let replace =
            async move |node: Node<Ledger>| node.raft_node().replace_member(id, Some(&address)).await;
        let done = ask(&scene.cluster, any_holder(scene, 0, Some(id)), replace).await?.node;
        let store = scene.cluster.look(id, |node| node.status().store_id);
        match (done, store) {
            (ReplacedNode::TakesPart, Ok(store)) if store != old_store => return Ok(()),
            // The manual says to stop a node that the others take for sound, and to give it a new directory.
            (ReplacedNode::TakesPart, Ok(_)) => wipe(scene, id),
            (ReplacedNode::Removed, Err(down)) if down.cause.is_some() || scene.chance.one_in(4) => {
                wipe(scene, id)
            }
            _ => {}
        }
        Err(format!("the answer was {done:?}"))
    };
    scene.until(format!("replacing node {id}"), attempt).await;
    for group in scene.groups().into_iter().skip(1).filter(|group| scene.holders(*group).contains(&id)) {
        join(scene, group, id).await;
    }
    settle(scene, 0).await;
}

/// Gives node `id` an empty directory. Now and then, the operator forgets to give it `--join`.
pub(crate) fn wipe(scene: &Scene, id: u64) {
    let joins = id > scene.settings.nodes || scene.chance.one_in(2);
    scene.tell(format_args!("node {id} gets an empty directory; it is told to join: {joins}"));
    scene.cluster.machine(id).kill();
    scene.cluster.machine(id).disk().remove(directory());
    scene.cluster.set_joins(id, joins);
}
