//! Two nodes are lost at once, under load and perhaps while replicas move. The operator removes them, and recovers the
//! groups that have no majority. Meanwhile the power fails, and the `survivors` have faults of their own.
//! Then the lost nodes come back (`returning`).

use std::collections::{BTreeMap, BTreeSet};

use futures::FutureExt;
use futures::future::join_all;
use openraft_adapters::simulation::sleep;
use openraft_node::{
    Discard, GroupError, GroupRecovery, LostGroup, LostState, Node, PlanStatus, Removal, Verdict,
};

use super::checks::until_voters;
use super::survivors::{corrupt_snapshot, disturb_one_order, has_states_in_memory, mark, trouble_survivors};
use super::tasks::{grow, leave_out, remove, switch_off};
use super::{replicas, returning, until_plan};
use crate::aims::{Aim, Moment};
use crate::application::Application;
use crate::ask::ask;
use crate::book::Group;
use crate::branches::Branch;
use crate::diverging::{self, Tail};
use crate::excuses::Waiver;
use crate::faults::{heal_lines, leader};
use crate::ledger::{Ballast, Ledger, Write};
use crate::machines::LAST_NODE;
use crate::meetings::Event;
use crate::recovery::writes_on;
use crate::scene::{Running, SECOND, Scene};
use crate::{fencing, windows};

/// The other faults have ended. `users` end with the two nodes.
pub(crate) async fn lose_two_nodes(scene: &Scene, users: Vec<Running>) {
    while scene.members().len() < replicas(scene) + 2 {
        if scene.cluster.ids().last() >= Some(&LAST_NODE) {
            return;
        }
        grow(scene).await;
    }
    until_voters(scene, &scene.members(), &BTreeSet::new()).await;
    let plan = until_plan(scene, "all groups are complete", |plan| {
        plan.groups.iter().all(|group| group.is_complete)
    })
    .await;
    let client = returning::connect(scene).await;
    scene.book().is_quiet = false;
    sleep(scene.millis(0, 3_000)).await;
    let diverged = if replicas(scene) == 4 && scene.chance.one_in(2) { diverge(scene).await } else { None };
    let lost = diverged.unwrap_or_else(|| any_two(scene, &plan));
    let last_writes = write_last(scene, lost).await;
    if has_states_in_memory(scene) {
        // The others learn that these are committed. Then damage to them would cost a write that a state has.
        sleep(scene.millis(300, 600)).await;
    }
    scene.tell(format_args!("the nodes {lost:?} are lost"));
    for id in lost {
        leave_out(scene, id);
        switch_off(scene, id);
    }
    heal_lines(scene);
    drop(users);
    let down = check_refusal(scene).await;
    for id in lost {
        let mut how = Removal::of(id);
        // A group that has had a single voter for a moment may have no copy left.
        how.despite_groups = scene.chance.one_in(2);
        remove(scene, how).await;
    }
    let (recovered, damaged) = recover(scene, down, &last_writes).await;
    returning::come_back(scene, &client, lost, &recovered).await;
    if let Some(replica) = damaged {
        discard_damaged(scene, replica).await;
    }
}

/// The plan moves a replaced replica aside only if it can copy all of it. Otherwise the manual names `discard --force`.
async fn discard_damaged(scene: &Scene, (id, group): (u64, u64)) {
    scene.waive(Waiver::ForcedDiscard);
    let discard = async move |node: Node<Ledger>| {
        if !node.groups().list().iter().any(|info| info.group == group && info.role == "failed") {
            return Ok(());
        }
        let mut how = Discard::of(group);
        how.force = true;
        match node.raft_node().discard(how).await {
            Err(GroupError::NoReplica { .. }) => Ok(()),
            other => other.map(drop),
        }
    };
    let what = format!("discarding the damaged replica of the group {group} on node {id}");
    scene.until(what, || ask(&scene.cluster, id, discard)).await;
}

/// If possible, the two have a group in common.
fn any_two(scene: &Scene, plan: &PlanStatus) -> [u64; 2] {
    let first = scene.any_present(0);
    let others = || scene.members().into_iter().filter(|id| *id != first);
    let shares = |id: &u64| plan.groups.iter().any(|it| it.voters.contains(&first) && it.voters.contains(id));
    let second = scene.pick(others().filter(shares)).or_else(|| scene.pick(others()));
    [first, second.expect("there are others")]
}

/// Two nodes whose loss leaves a group with a deposed leader, and with a replica that has fewer but later entries.
async fn diverge(scene: &Scene) -> Option<[u64; 2]> {
    let group = scene.pick(scene.groups().into_iter().skip(1))?;
    let old = leader(scene, group)?;
    let new = diverging::for_good(scene, old, group, Tail::Writes).await?.new;
    let mut others = scene
        .members()
        .into_iter()
        .filter(|id| ![old, new].contains(id) && scene.replica(*id, group).is_some());
    Some([others.next()?, others.next()?])
}

/// Tries a write to each group, through a node that will be `lost`. One of the others may miss it. Returns the
/// names of these writes, by group.
async fn write_last(scene: &Scene, lost: [u64; 2]) -> BTreeMap<u64, u64> {
    let behind = scene.pick(scene.members().into_iter().filter(|id| !lost.contains(id)));
    // An only survivor needs the write, so that it can lose it after the order.
    let misses_write = if has_states_in_memory(scene) && replicas(scene) == 3 {
        scene.takes(Branch::MissLastWrite, 6)
    } else {
        scene.usually_takes(Branch::MissLastWrite, 4)
    };
    if misses_write && let Some(id) = behind {
        scene.tell(format_args!("node {id} is cut off"));
        scene.cluster.partition(&[id]);
    }
    let write = async |group| {
        let write = Write { ballast: Ballast(mark(group).repeat(2)), ..scene.new_write() };
        let name = write.name;
        let id = lost.into_iter().find(|id| scene.replica(*id, group).is_some()).unwrap_or(lost[0]);
        scene.send(id, group, write).await.ok();
        (group, name)
    };
    join_all(scene.groups().into_iter().skip(1).map(write)).await.into_iter().collect()
}

pub(crate) async fn order<A: Application>(scene: &Scene<A>, order: &GroupRecovery) -> Vec<LostGroup> {
    order_through(scene, || scene.any_present(0), order).await
}

/// Like [`order`]. Each attempt goes to the node that `choose_node` returns.
pub(super) async fn order_through<A: Application>(
    scene: &Scene<A>,
    choose_node: impl Fn() -> u64,
    order: &GroupRecovery,
) -> Vec<LostGroup> {
    scene.book().recovered.extend(order.groups.iter().filter(|_| order.accepts_loss));
    let attempt = || {
        let mut order = order.clone();
        // A node that was replaced before may still be a member of a group.
        order.lost_nodes_are_off = true;
        ask(&scene.cluster, choose_node(), async move |node| node.raft_node().recover_groups(order).await)
    };
    scene.until("ordering the recovery of groups", attempt).await
}

/// While the lost nodes are in the cluster, nothing is recovered. Returns the groups that have no majority.
async fn check_refusal(scene: &Scene) -> BTreeSet<u64> {
    // Changes that were under way end.
    sleep(10 * SECOND).await;
    let found = order(scene, &GroupRecovery::default()).await;
    if let Some(group) = found.iter().find(|group| group.state != LostState::Refused) {
        scene
            .fail(format!("a group could be recovered while its lost members are in the cluster: {group:?}"));
    }
    let down: BTreeSet<u64> = found.iter().map(|group| group.group).collect();
    let verdict =
        async |node: Node<Ledger>| Ok::<_, String>(node.raft_node().groups_health(2 * SECOND).await);
    let health =
        scene.until("asking for the verdict", || ask(&scene.cluster, scene.any_present(0), verdict)).await;
    if !down.iter().all(|group| health.leaderless.contains(group))
        || (!down.is_empty() && health.verdict != Some(Verdict::Down))
    {
        scene.fail(format!("the groups {down:?} have no majority, and {}", health.summary));
    }
    down
}

/// Waits until all these `groups` can be recovered, and returns what is left of them.
async fn until_recoverable(scene: &Scene, groups: &BTreeSet<u64>) -> Vec<LostGroup> {
    let is_possible = async || {
        let mut found = order(scene, &GroupRecovery::default()).await;
        found.retain(|group| groups.contains(&group.group));
        let is_ready = found.iter().all(|group| group.state == LostState::Recoverable);
        if is_ready { Ok(found) } else { Err(format!("{found:?}")) }
    };
    scene.until("looking at the groups", is_possible).await
}

/// From now on, `group` has another history, which must have the `kept` writes.
pub(super) fn begin_history(scene: &Scene, group: u64, kept: BTreeSet<u64>) {
    scene.waive_for_the_run(Waiver::ChecksOffAfterCut);
    let mut known = Group::default();
    known.acknowledged = kept;
    let replaced = scene.book().groups.remove(&group).unwrap_or_default();
    known.refused_before_recovery = &replaced.refused | &replaced.refused_before_recovery;
    scene.book().groups.insert(group, known);
}

/// Checks all the time that each group of which something was `found` is on some node's list. A node that leaves out a
/// replica while it stops or starts it would make the others take the group for lost.
async fn watch_lists(scene: &Scene, found: &[LostGroup]) {
    let list = |node: &Node<Ledger>| node.closing().now_or_never().is_none().then(|| node.groups().list());
    loop {
        sleep(SECOND / 100).await;
        let lists = scene.members().into_iter().map(|id| scene.cluster.look(id, list).ok().flatten());
        let Some(lists) = lists.collect::<Option<Vec<_>>>() else { continue };
        let is_listed = |group| lists.iter().flatten().any(|info| info.group == group);
        if let Some(LostGroup { group, .. }) = found.iter().find(|lost| !is_listed(lost.group)) {
            scene.fail(format!("in the recovery of the group {group}, no node lists a replica of it"));
        }
    }
}

/// Recovers the groups that are `down`, and notes what they must have from now on. Returns those that needed it, and
/// the node and the group of a replica that was damaged meanwhile.
async fn recover(
    scene: &Scene,
    down: BTreeSet<u64>,
    last_writes: &BTreeMap<u64, u64>,
) -> (BTreeSet<u64>, Option<(u64, u64)>) {
    let found = until_recoverable(scene, &down).await;
    super::checks::note_holders(scene);
    let early = Box::pin(disturb_one_order(scene, &found, last_writes)).await;
    let left = found.iter().map(|lost| lost.group).filter(|group| Some(*group) != early).collect();
    let found = until_recoverable(scene, &left).await;
    let applied: BTreeMap<_, _> = scene.members().into_iter().map(|id| (id, writes_on(scene, id))).collect();
    let mut never_served = BTreeSet::new();
    for LostGroup { group, survivors, detail, .. } in &found {
        if survivors.keys().all(|id| scene.replica(*id, *group).is_none()) {
            never_served.insert(*group);
        }
        scene.tell(format_args!("the group {group} is recovered: {detail}"));
        let kept = applied.values().filter_map(|writes| writes.get(group)).flatten().copied().collect();
        begin_history(scene, *group, kept);
    }
    let earlier = fencing::highest(scene, &scene.cluster);
    let mut recovery = GroupRecovery::of(found.iter().map(|group| group.group));
    recovery.accepts_loss = true;
    recovery.at_least =
        found.iter().filter_map(|lost| Some((lost.group, *lost.survivors.values().max()?))).collect();
    if scene.is_directed_to(Branch::CorruptSnapshot) {
        corrupt_snapshot(scene, &found[0]).await;
    }
    let (restarts, damaged_replica) = trouble_survivors(scene, &found);
    let damaged = damaged_replica.map(|(id, _)| id);
    if let Some(id) = restarts {
        // It gets the order and the word of other members at the same time, when it is back.
        scene.cluster.machine(id).disk().cut_power_after(0);
    }
    // A node with a damaged entry would lose the only copy of its effect.
    let survivors: BTreeSet<u64> = found.iter().flat_map(|lost| lost.survivors.keys().copied()).collect();
    let targets = survivors
        .into_iter()
        .filter(|id| Some(*id) != damaged && scene.usually_takes(Branch::DisturbSurvivor, 3));
    let moment = || if scene.takes(Branch::AimAtHalt, 2) { Moment::Halt } else { Moment::AfterRecord };
    let (held, struck): (Vec<u64>, Vec<u64>) = targets.partition(|_| scene.takes(Branch::HoldSurvivor, 3));
    let aims: Vec<_> =
        struck.into_iter().map(|id| Aim::at(scene, &[scene.cluster.machine(id)], moment())).collect();
    for id in held {
        let groups = found.iter().filter(|lost| lost.survivors.contains_key(&id)).map(|lost| lost.group);
        let (of_task, group, moment) = (scene.clone(), scene.pick(groups).unwrap_or(0), moment());
        let running = scene.begin(async move { windows::hold(&of_task, 0, (id, group), moment).await });
        scene.lasting.lock().push(running);
    }
    let is_done = async || {
        let id = scene.any_present(0);
        if scene.chance.one_in(3) && Some(id) != damaged {
            scene.cluster.machine(id).disk().cut_power_after(scene.below(30) as u32);
        }
        let mut left = order(scene, &recovery).await;
        left.retain(|group| group.state != LostState::HasMajority);
        // The nodes may be lost before the others learn that a new group is open. It must still have the kept writes.
        for LostGroup { group, .. } in left.iter().filter(|lost| lost.state == LostState::NothingLeft) {
            if never_served.contains(group) {
                scene.waive(Waiver::GroupStartedEmpty);
                let mut empty = GroupRecovery::of([*group]);
                (empty.accepts_loss, empty.may_be_empty) = (true, true);
                order(scene, &empty).await;
            }
        }
        if left.is_empty() { Ok(()) } else { Err(format!("{left:?}")) }
    };
    if !found.is_empty() {
        tokio::select! {
            biased;
            () = scene.until("recovering the groups", is_done) => {}
            () = watch_lists(scene, &found) => {}
        }
        scene.calm_down();
        drop(aims);
        scene.count(Event::GroupRecovery, 0);
        for group in &recovery.groups {
            let check = || fencing::check(scene, &scene.cluster, (scene.any_present(0), *group), &earlier);
            scene.until("reading the tokens", check).await;
        }
    }
    (recovery.groups.into_iter().chain(early).collect(), damaged_replica)
}
