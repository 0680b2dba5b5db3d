//! The cluster loses machines for good, perhaps a majority. The operator makes a new cluster from the
//! directories that are left, as `raftctl recover` advises (`command`).

pub(crate) mod command;

use std::collections::{BTreeMap, BTreeSet};

use openraft_adapters::simulation::{Machine, sleep};
use openraft_node::Node;

use self::command::{Advice, Sources, advice, carry_out, place};
use crate::application::Application;
use crate::ask::{ask, confirmed_state, peek};
use crate::branches::Branch;
use crate::diverging::{self, Diverged, Tail};
use crate::excuses::{Case, Waiver};
use crate::faults::leader;
use crate::ledger::{Ballast, Ledger, Write};
use crate::meetings::Event;
use crate::scene::{Cluster, Running, SECOND, Scene, directory};
use crate::spoil::{Files, Harm, Target};
use crate::{absence, backups, fencing, planned, promises};

/// The writes that a node had, by group.
type Applied = BTreeMap<u64, BTreeSet<u64>>;

/// Lets a leader keep entries that were never committed.
async fn diverge(scene: &Scene) -> Option<Diverged> {
    absence::bring_back(scene);
    let all_run = async || {
        let settled = scene.book().settled.clone();
        scene.present(0).is_subset(&settled).then_some(()).ok_or_else(|| "some are down".to_owned())
    };
    scene.within(10 * SECOND, "starting the nodes", all_run).await.ok()?;
    let twin = scene.book().twin.map(|(group, _)| group);
    let group = scene.pick(scene.groups().into_iter().filter(|group| Some(*group) != twin))?;
    let find =
        async || leader(scene, group).filter(|id| scene.present(0).contains(id)).ok_or_else(String::new);
    let old = scene.within(5 * SECOND, "electing a leader", find).await.ok()?;
    let tail = if scene.chance.one_in(2) { Tail::Writes } else { Tail::ChangeAndWrites };
    diverging::for_good(scene, old, group, tail).await
}

/// The nodes whose disks are left, besides the damaged ones, and one of them that gets damaged now. A deposed leader is left
/// alone, or beside a node that has other entries.
async fn choose_survivors(scene: &Scene, diverged: Option<&Diverged>) -> (BTreeSet<u64>, Option<u64>) {
    match diverged {
        None => {
            let mut survivors: BTreeSet<_> =
                scene.members().into_iter().filter(|_| scene.takes(Branch::Survive, 2)).collect();
            let sound = scene.any_present(0);
            survivors.insert(sound);
            let spoilt = scene.pick(
                survivors
                    .iter()
                    .copied()
                    .filter(|id| *id != sound && scene.takes(Branch::CorruptSurvivor, 2)),
            );
            (survivors, spoilt)
        }
        Some(diverged) if scene.takes(Branch::InterruptReplacement, 2) => {
            diverged.interrupt_replacement(scene).await;
            ([diverged.old].into(), None)
        }
        Some(Diverged { old, new, .. }) => {
            // It learns that the writes are committed.
            sleep(SECOND / 2).await;
            ([*old, *new].into(), (!scene.chance.one_in(3)).then_some(*new))
        }
    }
}

/// Nothing but the `supervisor` may run.
pub(crate) async fn recover(scene: &Scene, supervisor: Running) -> Result<(), String> {
    let diverged = if scene.takes(Branch::Diverge, 2) { diverge(scene).await } else { None };
    drop(supervisor);
    let (mut survivors, spoilt) = choose_survivors(scene, diverged.as_ref()).await;
    survivors.extend(&scene.book().damaged);
    scene.book().damaged.extend(spoilt);
    if scene.settings.planned.is_some() {
        planned::checks::note_holders(scene);
    }
    let applied: BTreeMap<_, _> = survivors.iter().map(|id| (*id, writes_on(scene, *id))).collect();
    let earlier = fencing::highest(scene, &scene.cluster);
    scene.tell(format_args!("all nodes lose power, and only the disks of {survivors:?} are left"));
    scene.cluster.ids().into_iter().for_each(|id| scene.cluster.crash(id));
    match (spoilt.map(|id| Target::of(scene, id)), &diverged) {
        (Some(target), Some(Diverged { mark, .. })) => _ = target.spoil_entry(mark),
        (Some(target), None) => {
            (0..=scene.below(4)).for_each(|_| target.spoil(Files::ButEvidence, &[Harm::Bit]))
        }
        (None, _) => {}
    }
    let workshop = scene.cluster.world().machine();
    for id in &survivors {
        scene
            .cluster
            .machine(*id)
            .disk()
            .copy(directory())
            .inspect(|copy| workshop.disk().put(&place(*id), copy));
    }
    let combines = scene.groups().len() > 1 && scene.takes(Branch::Combine, 2);
    let Some(Advice { id, sources, loses_nothing, .. }) =
        advice(scene, &workshop, &survivors, combines).await?
    else {
        let has_state =
            applied.values().any(|applied| applied.get(&0).is_some_and(|names| !names.is_empty()));
        return if has_state {
            Err("no directory can be recovered, although one is sound".to_owned())
        } else {
            scene.waive(Waiver::NothingRecovered);
            Ok(())
        };
    };
    scene.tell(format_args!("node {id} is recovered, with {sources:?}; it is advised: {loses_nothing}"));
    let is_combined = matches!(sources, Sources::Combine(_));
    judge_advice(scene, &survivors, is_combined, loses_nothing);
    let recovered = scene.other_cluster(id);
    carry_out(scene, &workshop, id, sources, recovered.address(id).to_string()).await?;
    move_in(scene, &workshop, &recovered, id).await?;
    let twin = scene.book().twin.map(|(group, _)| group);
    let mut due = Applied::new();
    for group in scene.groups() {
        // Whatever losses a combination names, it has the best of the replicas that are left. That may be a twin.
        let keeps_all = loses_nothing || is_combined && twin != Some(group);
        let kept = applied.iter().filter(|(other, _)| keeps_all || **other == id && !is_combined);
        let kept: BTreeSet<u64> =
            kept.flat_map(|(_, applied)| applied.get(&group)).flatten().copied().collect();
        due.extend((!kept.is_empty()).then_some((group, kept)));
    }
    for (&group, due) in &due {
        let state = scene
            .until(format!("reading the group {group}"), || confirmed_state(&recovered, id, group))
            .await;
        check(scene, id, group, &state, due)?;
        diverged.iter().try_for_each(|diverged| diverged.check(group, &state))?;
        scene.until("reading the tokens", || fencing::check(scene, &recovered, (id, group), &earlier)).await;
    }
    scene.until("reading the group 0", || confirmed_state(&recovered, id, 0)).await;
    // A backup makes the node purge its log, which the steps between are about.
    let is_saved_first = scene.chance.one_in(3);
    if is_saved_first {
        backups::of_recovered(scene, &recovered, id).await?;
    }
    scene.count(Event::Recovery, 0);
    (is_combined && loses_nothing).then(|| scene.count(Event::Combination, 0));
    let target = Target::in_cluster(scene, &recovered, id);
    if scene.takes(Branch::RecoverAgain, 2) && !recover_again(scene, &recovered, &workshop, &target).await? {
        return Ok(());
    }
    for _ in 0..=scene.below(30) {
        scene.until("writing to the only node", || write_through(scene, &recovered, id)).await;
    }
    // The state stays whole.
    if scene.takes(Branch::CorruptAppliedEntry, 2) {
        spoil_applied_entry(scene, &recovered, &target).await?;
    }
    (0..scene.below(8)).for_each(|_| target.spoil(Files::Segments, &[Harm::Bit]));
    grow(scene, &recovered, id, []).await?;
    if is_saved_first { Ok(()) } else { backups::of_recovered(scene, &recovered, id).await }
}

/// Of each group, the best sound directory has all that the others have.
fn judge_advice(scene: &Scene, survivors: &BTreeSet<u64>, is_combined: bool, loses_nothing: bool) {
    if loses_nothing {
        return scene.judge(Case::Recovery);
    }
    let has_groups = scene.groups().len() > 1 || scene.book().last_group > 0;
    let causes = [
        (survivors.iter().any(|id| scene.is_damaged(*id)), "a survivor was damaged"),
        (
            is_combined && has_groups && *survivors != scene.members(),
            "machines with replicas of several groups are lost",
        ),
        ({ scene.book().twin }.is_some(), "the operator has made a twin"),
    ];
    let cause = causes.into_iter().find_map(|(is_so, cause)| is_so.then_some(cause));
    scene.excuse_if(cause, Case::Recovery, "`recover` finds no way without a loss");
}

/// Makes a new cluster from the directory of node `id` alone, and starts it at the same address. No node may run.
pub(crate) async fn recover_in_place(scene: &Scene, id: u64) -> Result<(), String> {
    let (cluster, workshop) = (&scene.cluster, scene.cluster.world().machine());
    let copy = cluster.machine(id).disk().copy(directory()).ok_or("the directory is gone")?;
    workshop.disk().put(&place(id), &copy);
    carry_out(scene, &workshop, id, Sources::FillFrom(Vec::new()), cluster.address(id).to_string()).await?;
    move_in(scene, &workshop, cluster, id).await
}

/// The only node loses a block of its log, an entry or its database, and the operator recovers it once more. Returns `false` if
/// `recover` says that too much is lost.
async fn recover_again(
    scene: &Scene,
    recovered: &Cluster,
    workshop: &Machine,
    target: &Target<'_>,
) -> Result<bool, String> {
    const MARK: &str = "a write that the only node loses;";
    let id = target.id;
    let loses_entry = scene.takes(Branch::LoseEntry, 2);
    let read = || confirmed_state(recovered, id, 0);
    let mut safe = scene.until("reading the group 0", read).await.names;
    if loses_entry {
        write_marked(scene, recovered, id, MARK).await;
    }
    let before = scene.until("reading the group 0", read).await;
    let cluster_id = || recovered.look(id, |node| node.status().cluster_id).ok();
    let (earlier, old_id) = (fencing::highest(scene, recovered), cluster_id());
    recovered.shutdown(id).await;
    if scene.is_directed_to(Branch::LoseDatabase) {
        target.lose_database();
    } else if !(loses_entry && target.spoil_entry(MARK)) {
        target.spoil(Files::Segments, &[Harm::LostBlock]);
        safe.clear();
    }
    workshop.disk().put(&place(id), &target.disk.copy(directory()).ok_or("the directory is gone")?);
    let Some(Advice { changes_nothing, .. }) = advice(scene, workshop, &[id].into(), false).await? else {
        scene.waive(Waiver::NothingRecovered);
        return Ok(false);
    };
    carry_out(scene, workshop, id, Sources::FillFrom(Vec::new()), recovered.address(id).to_string()).await?;
    scene.count(Event::RecoveryOfOnlyVoter, 0);
    move_in(scene, workshop, recovered, id).await?;
    let state = scene.until("reading the group 0", read).await;
    // If the damage was in nothing that counts, the cluster may go on as it is.
    if cluster_id() != old_id || !before.names.is_subset(&state.names) {
        scene.until("reading the tokens", || fencing::check(scene, recovered, (id, 0), &earlier)).await;
    }
    if !changes_nothing && !before.names.is_subset(&state.names) {
        scene.waive(Waiver::OnlyNodeLostWrites);
    }
    // It must have said so if it loses something.
    check(scene, id, 0, &state, &if changes_nothing { before.names } else { safe })?;
    Ok(true)
}

/// Damages an entry that the only node has applied, and no longer has in memory.
async fn spoil_applied_entry(scene: &Scene, recovered: &Cluster, target: &Target<'_>) -> Result<(), String> {
    const MARK: &str = "a write that only the state has;";
    write_marked(scene, recovered, target.id, MARK).await;
    recovered.shutdown(target.id).await;
    recovered.restart(target.id).await.map_err(|down| down.to_string())?;
    scene.until("reading the group 0", || confirmed_state(recovered, target.id, 0)).await;
    target.spoil_entry(MARK).then(|| scene.count(Event::DamageBehindState, 0));
    Ok(())
}

/// Writes an entry with `mark`, and another one behind it.
async fn write_marked(scene: &Scene, recovered: &Cluster, id: u64, mark: &str) {
    for ballast in [mark.repeat(2), String::new()] {
        let attempt = || {
            let write = Write { ballast: Ballast(ballast.clone()), ..scene.new_write() };
            ask(recovered, id, async |node| node.write(write).await)
        };
        scene.until("writing to the only node", attempt).await;
    }
}

/// Starts node `id` on the directory that was recovered in the `workshop`.
pub(crate) async fn move_in<A: Application>(
    scene: &Scene<A>,
    workshop: &Machine,
    recovered: &Cluster<A>,
    id: u64,
) -> Result<(), String> {
    // What the tool has reported is durable.
    workshop.cut_power();
    let copy = workshop.disk().copy(&place(id)).ok_or("the directory is gone")?;
    recovered.machine(id).disk().put(directory(), &copy);
    first_start(scene, recovered, id).await
}

/// Starts the only node of a restored or recovered cluster. The power may fail while it raises its log indexes.
pub(crate) async fn first_start<A: Application>(
    scene: &Scene<A>,
    cluster: &Cluster<A>,
    id: u64,
) -> Result<(), String> {
    if scene.chance.one_in(2) {
        let disk = cluster.machine(id).disk().clone();
        disk.cut_power_after(scene.below(60) as u32);
        cluster.restart(id).await.ok();
        cluster.crash(id);
        disk.heal();
    }
    cluster.restart(id).await.map_err(|down| down.to_string())
}

/// The recovery makes entries count that were never committed, so the state is not compared with others,
/// and may have writes that were refused.
pub(crate) fn check(
    scene: &Scene,
    id: u64,
    group: u64,
    state: &Ledger,
    due: &BTreeSet<u64>,
) -> Result<(), String> {
    scene.waive_for_the_run(Waiver::ChecksOffAfterCut);
    let revived =
        scene.book().groups.get(&group).map_or(0, |known| known.refused.intersection(&state.names).count());
    scene.waive_times(Waiver::RefusedWriteRevived, revived);
    let checked = crate::book::Group::default().check(state, due);
    scene.tell(format_args!("the group {group} has {} writes", state.names.len()));
    checked.map_err(|what| format!("in the group {group}, the recovered node {id} has {what}"))
}

/// What a sound node has applied is durable on it.
pub(crate) fn applied_on(scene: &Scene, id: u64) -> Applied {
    let groups = scene.groups_of(id).into_iter().filter(|_| !scene.is_damaged(id));
    let names = |group| peek(&scene.cluster, (id, group), |state| state.names.clone());
    groups.filter_map(|group| Some((group, names(group)?))).collect()
}

/// Also the acknowledged writes that it has only in its log, and those of a node that is down.
pub(crate) fn writes_on(scene: &Scene, id: u64) -> Applied {
    let mut writes = applied_on(scene, id);
    let is_sound = !scene.is_damaged(id) && !scene.is_harmed(id);
    for group in scene.groups_of(id).into_iter().filter(|_| is_sound) {
        writes.entry(group).or_default().extend(promises::writes_on(scene, id, group));
    }
    writes
}

/// A new node joins the only one of a restored or recovered cluster, and gets all that it has of the group 0 and of
/// these other `groups`.
pub(crate) async fn grow(
    scene: &Scene,
    cluster: &Cluster,
    id: u64,
    groups: impl IntoIterator<Item = u64>,
) -> Result<(), String> {
    let (new, has_plan) = (id + 1, cluster.look(id, |node| node.raft_node().plan().is_some()) == Ok(true));
    for group in [0].into_iter().chain(groups) {
        let what = format!("reading the group {group}");
        let due = scene.until(&what, || confirmed_state(cluster, id, group)).await.names;
        if group == 0 {
            cluster.join(new).await.map_err(|down| down.to_string())?;
            scene.until("writing through a new node", || write_through(scene, cluster, new)).await;
        } else if !has_plan {
            let join = async move |node: Node<Ledger>| {
                node.groups().join(group, Vec::<String>::new()).await.map(drop)
            };
            scene.until(format!("joining the group {group}"), || ask(cluster, new, join)).await;
        }
        let state =
            scene.until(format!("{what} on a new node"), || confirmed_state(cluster, new, group)).await;
        check(scene, new, group, &state, &due)?;
    }
    Ok(())
}

async fn write_through(scene: &Scene, recovered: &Cluster, id: u64) -> Result<(), String> {
    let write = scene.new_write();
    ask(recovered, id, async |node| node.write(write).await.map(drop)).await
}
