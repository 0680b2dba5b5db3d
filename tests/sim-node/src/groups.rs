//! What the operator does with groups: creates, moves and destroys them. It leaves out the node that is away.

use std::collections::BTreeSet;

use futures::future::join_all;
use openraft_adapters::Env;
use openraft_adapters::simulation::sleep;
use openraft_node::multi::preferred_leader;
use openraft_node::{BasicNode, Discard, GroupError, Node, ServerState};

use crate::ask::{ask, ask_group};
use crate::excuses::Waiver;
use crate::faults::{heal_lines, leader};
use crate::ledger::Ledger;
use crate::meetings::Event;
use crate::scene::{SECOND, Scene};
use crate::{absence, service, twin};

/// Waits until the committed membership of `group` has exactly its holders as voters, each with the store that
/// it runs on.
pub(crate) async fn settle(scene: &Scene, group: u64) {
    scene.until(format!("waiting for the group {group}"), async || check_settled(scene, group)).await;
}

fn check_settled(scene: &Scene, group: u64) -> Result<(), String> {
    let (holders, asked) = (scene.holders(group), scene.any_present(group));
    let metrics = scene.metrics(asked, group).ok_or(format!("node {asked} runs no replica"))?;
    let membership = &metrics.membership.membership;
    let is_member = |id: &u64| {
        scene.is_away(*id) || scene.replica(*id, group).is_some_and(|replica| membership.knows(&replica))
    };
    let is_final = metrics.membership.log_id <= metrics.committed && !membership.is_joint();
    if !is_final || membership.voter_ids() != holders || !holders.iter().all(is_member) {
        return Err(format!(
            "the voters should be the replicas on {holders:?}, and node {asked} has {membership:?}"
        ));
    }
    Ok(())
}

/// Lets node `id` join `group`, and waits until it votes.
pub(crate) async fn join(scene: &Scene, group: u64, id: u64) {
    if scene.book().twin == Some((group, id)) {
        twin::destroy(scene).await;
    }
    // A cut would wake the groups at rest, and hold up many that are created at once.
    if !{ scene.book().is_quiet } && scene.groups().len() < 8 && scene.holders(group).len() >= 3 {
        create_blindly(scene, group, id).await;
    }
    // The request would wake a leader that is cut off, which then notices that it was replaced.
    let is_named = |other: &u64| *other != id && (!scene.is_away(*other) || scene.chance.one_in(4));
    join_through(scene, group, id, scene.holders(group).into_iter().filter(is_named).collect()).await;
}

async fn join_through(scene: &Scene, group: u64, id: u64, others: BTreeSet<u64>) {
    let addresses: Vec<_> =
        others.into_iter().map(|other| scene.cluster.address(other).to_string()).collect();
    let attempt = || {
        let addresses = addresses.clone();
        ask(&scene.cluster, id, async move |node| {
            let joined = Env::tokio().timeout(10 * SECOND, node.groups().join(group, addresses)).await;
            joined.map_err(|late| late.to_string())?.map(drop).map_err(|error| error.to_string())
        })
    };
    let failures = || scene.cluster.machine(id).disk().counts().failures;
    let failures_before = failures();
    scene.until(format!("node {id} joins the group {group}"), attempt).await;
    scene.book().groups.entry(group).and_modify(|known| {
        known.holders.insert(id);
        known.had_twin.remove(&id);
    });
    scene.tell(format_args!("node {id} has joined the group {group}"));
    scene.count(Event::Join, group);
    scene.uses(group);
    // A replica whose disk fails as it records its admission leaves its group, and may be unable to delete itself. After
    // a restart `join` returns that one, until it learns that it was removed.
    let has_settled = async || {
        let has_none = |node: &Node<Ledger>| node.groups().list().iter().all(|info| info.group != group);
        let has_failed = failures() > failures_before;
        let names_it = |other| {
            scene.metrics(other, group).is_some_and(|it| it.membership.membership.nodes().contains_key(&id))
        };
        let is_removed = || !scene.members().into_iter().any(names_it);
        if has_failed && scene.cluster.look(id, has_none).unwrap_or(false) && is_removed() {
            scene.tell(format_args!(
                "node {id} has left the group {group} after a failure of its disk, and joins again"
            ));
            scene.waive(Waiver::JoinRepeated);
            attempt().await?;
        }
        check_settled(scene, group)
    };
    scene.until(format!("waiting for the group {group}"), has_settled).await;
}

/// The program on node `id` calls `create` with all nodes of `group`, and reaches none of them. It must not found another.
async fn create_blindly(scene: &Scene, group: u64, id: u64) {
    let holders = scene.holders(group).into_iter().chain([id]).collect();
    // Only that one could found it.
    if preferred_leader(group, &holders) != Some(id) {
        return;
    }
    let voters =
        holders.into_iter().map(|id| (id, BasicNode::new(scene.cluster.address(id).to_string()))).collect();
    let create = async move |node: Node<Ledger>| {
        let multi = node.raft_node().groups().ok_or("it has no groups")?;
        drop(Env::tokio().timeout(3 * SECOND, multi.create(group, voters)).await);
        Ok::<_, &str>(())
    };
    scene.tell(format_args!("node {id} is cut off, and told to create the group {group}"));
    scene.cluster.partition(&[id]);
    ask(&scene.cluster, id, create).await.inspect(|()| scene.count(Event::BlindCreation, group)).ok();
    heal_lines(scene);
}

/// Creates `count` groups at once, on the same nodes. Returns their numbers.
pub(crate) async fn create(scene: &Scene, count: u64, replicas: usize) -> Vec<u64> {
    let mut holders = BTreeSet::new();
    while holders.len() < replicas {
        holders.extend(scene.pick(scene.members()));
    }
    join_all((0..count).map(|_| create_on(scene, &holders))).await
}

pub(crate) async fn create_on(scene: &Scene, holders: &BTreeSet<u64>) -> u64 {
    let first = scene.pick(holders.clone()).expect("there are replicas");
    let group = {
        let mut book = scene.book();
        book.last_group += 1;
        book.last_group
    };
    scene.tell(format_args!("the group {group} is created on node {first}"));
    let attempt = || ask(&scene.cluster, first, async move |node| node.groups().lead(group).await.map(drop));
    scene.until(format!("creating the group {group}"), attempt).await;
    scene.book().groups.entry(group).or_default().holders.insert(first);
    for id in holders.iter().filter(|id| **id != first) {
        join(scene, group, *id).await;
    }
    group
}

/// One of the members that have no replica of `group`.
pub(crate) fn any_vacant(scene: &Scene, group: u64) -> Option<u64> {
    scene.pick((&scene.members() - &scene.holders(group)).into_iter().filter(|id| !scene.is_away(*id)))
}

/// Adds a replica of `group` on another node, if there is one. Then takes that of `from` away, or with `None`
/// any, perhaps the new one.
pub(crate) async fn move_replica(scene: &Scene, group: u64, from: Option<u64>) {
    let Some(to) = any_vacant(scene, group) else { return };
    join(scene, group, to).await;
    sleep(scene.millis(0, 4_000) * scene.below(2) as u32).await;
    let any = scene.pick(scene.holders(group).into_iter().filter(|id| !scene.is_damaged(*id)));
    let any = if scene.chance.one_in(3) { Some(to) } else { any };
    take_away(scene, group, from.or(any).expect("a group has replicas"), None).await;
}

/// Moves all replicas of `group` to other nodes. If there are too few, some nodes get theirs back later.
pub(crate) async fn move_all(scene: &Scene, group: u64) {
    let moving = async {
        let mut old = Vec::from_iter(scene.holders(group));
        while let Some(to) = any_vacant(scene, group).filter(|_| scene.holders(group).len() < 6) {
            join(scene, group, to).await;
        }
        if scene.holders(group).len() > old.len() {
            // The others need their majority.
            old.sort_by_key(|id| !scene.is_away(*id));
            for id in old {
                take_away(scene, group, id, None).await;
            }
        }
    };
    absence::perhaps_during(scene, group, 3, moving).await;
    while let Some(to) = any_vacant(scene, group).filter(|_| scene.holders(group).len() < 3) {
        join(scene, group, to).await;
    }
}

/// While no other fault acts, a leader at rest is cut off and replaced. A replica that it has never heard of joins and
/// goes again, twice. The old leader still answers the node of that, and the operator.
pub(crate) async fn bypass_leader(scene: &Scene, group: u64) {
    service::until_calm(scene).await;
    scene.let_rest().await;
    let holders = scene.holders(group);
    if let (Some(old), Some(to)) =
        (leader(scene, group).filter(|id| holders.contains(id)), any_vacant(scene, group))
    {
        scene.tell(format_args!("node {old} is cut off from the other replicas of the group {group}"));
        absence::cut_off(scene, old, holders.clone());
        // Until then, the others would send the new replica to the old leader.
        let follows_another = |id: &u64| {
            *id == old
                || scene
                    .metrics(*id, group)
                    .and_then(|it| it.current_leader)
                    .is_some_and(|leader| leader != old)
        };
        let is_replaced = async || holders.iter().all(follows_another).then_some(()).ok_or_else(String::new);
        scene.until("replacing a leader at rest", is_replaced).await;
        for way in [Way::Leave, Way::Remove] {
            join_through(scene, group, to, scene.present(group)).await;
            if scene.metrics(old, group).is_some_and(|metrics| metrics.state == ServerState::Leader) {
                scene.count(Event::BypassedLeader, group);
            }
            take_away(scene, group, to, Some(way)).await;
        }
        absence::end(scene).await;
    }
    scene.book().is_quiet = false;
    service::let_faults_begin(scene);
}

/// How a replica goes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Way {
    /// Its node discards it, and then another removes it.
    Discard,
    Remove,
    Leave,
}

/// Takes the replica of `group` from node `from`, in this `way` or else in any.
pub(crate) async fn take_away(scene: &Scene, group: u64, from: u64, way: Option<Way>) {
    scene.book().groups.entry(group).or_default().holders.remove(&from);
    scene.count(Event::Leave, group);
    // A replica that is discarded counts as a voter until it is removed. So two others are needed.
    let has_two = scene.holders(group).len() >= 2;
    let may_slip = way.is_none();
    let way = way.unwrap_or_else(|| match scene.below(4) {
        _ if scene.is_away(from) => Way::Remove,
        0 if scene.book().away.is_none() && has_two => Way::Discard,
        0 | 1 => Way::Remove,
        _ => Way::Leave,
    });
    let verb = ["discards", "is removed from", "leaves"][way as usize];
    let what = format!("node {from} {verb} the group {group}");
    scene.tell(&what);
    let gone = |result| match result {
        Err(GroupError::NoReplica { .. }) => Ok(()),
        result => result,
    };
    if way == Way::Discard {
        let discard = async move |node: Node<Ledger>| {
            gone(node.raft_node().discard(Discard::of(group)).await.map(drop))
        };
        scene.until(&what, || ask(&scene.cluster, from, discard)).await;
    }
    if way != Way::Leave {
        remove_member(scene, group, from).await;
    } else {
        let leave = async move |node: Node<Ledger>| gone(node.groups().leave(group).await);
        scene.until(&what, || ask(&scene.cluster, from, leave)).await;
    }
    settle(scene, group).await;
    if !scene.is_away(from) {
        without_replica(scene, group, from).await;
        // Like a program that calls `lead` at every start.
        if may_slip && scene.chance.one_in(2) {
            twin::create(scene, group, from).await;
        }
    }
}

/// Removes node `id` from `group`. The operator may ask a node that is cut off from the others.
pub(crate) async fn remove_member(scene: &Scene, group: u64, id: u64) {
    let attempt = || {
        let cut_off = scene.book().cut_off().filter(|away| *away != id && !scene.chance.one_in(4));
        let asked = cut_off.filter(|away| scene.holders(group).contains(away));
        let asked = asked.unwrap_or_else(|| scene.any_present(group));
        ask_group(&scene.cluster, (asked, group), async move |replica| replica.remove_member(id).await)
    };
    scene.until(format!("removing node {id} from the group {group}"), attempt).await;
}

/// Waits until node `id` has removed its replica of `group`.
async fn without_replica(scene: &Scene, group: u64, id: u64) {
    let look = async move |node: Node<Ledger>| {
        let found =
            node.groups().list().into_iter().find(|info| info.group == group && info.role != "destroyed");
        found.map_or(Ok(()), |info| Err(format!("{info:?}")))
    };
    let what = format!("node {id} removes its replica of the group {group}");
    let is_gone_or_wanted = async || {
        // The balancer may have moved the group here meanwhile.
        if scene.holders(group).contains(&id) { Ok(()) } else { ask(&scene.cluster, id, look).await }
    };
    scene.until(what, is_gone_or_wanted).await;
}

/// Waits until node `id` has only the replicas that it should have, and perhaps a twin.
pub(crate) async fn without_strays(scene: &Scene, id: u64) {
    let destroyed = scene.book().destroyed.clone();
    let twin = scene.book().twin;
    let is_stray = |group: &u64| !scene.holders(*group).contains(&id) && twin != Some((*group, id));
    for group in scene.groups().into_iter().skip(1).filter(is_stray).chain(destroyed.into_keys()) {
        without_replica(scene, group, id).await;
    }
}

/// Destroys `group`, or many groups that are created for it.
pub(crate) async fn destroy(scene: &Scene, group: u64) {
    let doomed = if scene.spares(3) {
        vec![group]
    } else {
        let fewest = if scene.settings.is_sparse { 40 } else { 8 };
        create(scene, fewest + scene.below(28), scene.members().len().min(4)).await
    };
    let destroying = async {
        join_all(doomed.iter().map(|group| destroy_one(scene, *group))).await;
    };
    absence::perhaps_during(scene, doomed[0], 6, destroying).await;
}

pub(crate) async fn destroy_one(scene: &Scene, group: u64) {
    scene.tell(format_args!("the group {group} is destroyed"));
    scene.count(Event::Destruction, group);
    let holders = scene.present(group);
    scene.book().groups.remove(&group);
    scene.book().destroyed.insert(group, None);
    let destroy = async move |node: Node<Ledger>| match node.groups().destroy(group).await {
        Err(GroupError::Destroyed { .. }) => Ok(()),
        result => result,
    };
    let attempt = || ask(&scene.cluster, scene.pick(holders.clone()).expect("a group has replicas"), destroy);
    scene.until(format!("destroying the group {group}"), attempt).await;
    for id in holders {
        without_replica(scene, group, id).await;
    }
    scene.book().destroyed.insert(group, Some(scene.now()));
}
