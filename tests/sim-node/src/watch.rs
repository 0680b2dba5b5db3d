//! Checks every running replica, several times a second.

use std::collections::BTreeMap;

use futures::FutureExt;
use openraft_adapters::simulation::sleep;
use openraft_node::engine::Replica;
use openraft_node::{LogId, Misfit, Node, ServerState};

use crate::application::Application;
use crate::ask::peek;
use crate::clients::ask_deposed_leader;
use crate::excuses::Waiver;
use crate::meetings::{During, Event};
use crate::planned::placement;
use crate::scene::{Metrics, SECOND, Scene};

/// What was last seen of a replica.
#[derive(Default)]
struct Seen {
    repaired_entries: u64,
    purged: Option<u64>,
    snapshot: Option<LogId<u64>>,
    misfit: Option<Misfit>,
    has_lost_state: bool,
    /// The replica, and the last entry that it has applied in any of its lives.
    applied: Option<(Replica<u64>, u64)>,
}

pub(crate) async fn watch<A: Application>(scene: Scene<A>) {
    let mut replicas = BTreeMap::<(u64, u64), Seen>::new();
    // By group and term.
    let mut leaders = BTreeMap::new();
    let mut reads = Vec::new();
    loop {
        sleep(SECOND / 5).await;
        if let Some(panic) = scene.cluster.world().take_panics().first() {
            scene.fail(format!("a task has panicked: {panic}"));
        }
        placement::update_holders(&scene);
        scene.members().into_iter().for_each(|id| check_ends(&scene, id));
        for (id, group) in scene
            .members()
            .into_iter()
            .flat_map(|id| scene.groups().into_iter().map(move |group| (id, group)))
        {
            let is_twin = scene.book().twin == Some((group, id));
            let Some(metrics) = scene.metrics(id, group).filter(|_| !is_twin) else { continue };
            scene.of_ledger().inspect(|scene| check_state(scene, id, group));
            crate::fencing::note(&scene, group, &metrics);
            let seen = replicas.entry((id, group)).or_default();
            check_reach(&scene, group, &metrics, seen);
            notice(&scene, group, &metrics, seen);
            check_loss(&scene, group, &metrics, seen);
            let term = metrics.vote.term;
            if metrics.state == ServerState::Leader {
                match leaders.insert((group, term), id) {
                    None => {
                        scene.tell(format_args!("node {id} leads the group {group} in term {term}"));
                        scene.book().elections += 1;
                        scene.count(Event::Election, group);
                        let read = |old| {
                            Some(scene.begin(ask_deposed_leader(scene.of_ledger()?.clone(), group, old, id)))
                        };
                        // While the clients pause, a leader that is cut off is to go on resting.
                        let (is_quiet, cut_off) = {
                            let book = scene.book();
                            (book.is_quiet, book.cut_off())
                        };
                        let old = deposed_leader(&scene, group, term)
                            .filter(|old| !is_quiet || cut_off != Some(*old));
                        reads.extend(old.and_then(read));
                    }
                    Some(other) if other != id => {
                        scene.fail(format!(
                            "the nodes {other} and {id} lead the group {group} in term {term}"
                        ));
                    }
                    Some(_) => {}
                }
            }
        }
    }
}

/// A node that takes itself for the leader of `group`, in a term before `term`.
fn deposed_leader<A: Application>(scene: &Scene<A>, group: u64, term: u64) -> Option<u64> {
    let is_deposed = |metrics: Metrics<A>| metrics.state == ServerState::Leader && metrics.vote.term < term;
    scene.members().into_iter().find(|id| scene.metrics(*id, group).is_some_and(is_deposed))
}

fn check_state(scene: &Scene, id: u64, group: u64) {
    let found = peek(&scene.cluster, (id, group), |state| (state.position, state.wrong.clone()));
    let Some((position, wrong)) = found else { return };
    scene.note_applied(group, position.index);
    let compared = scene.book().groups.get_mut(&group).and_then(|known| known.compare(position).err());
    if let Some(what) = wrong.or(compared) {
        scene.fail(format!("in the group {group}, node {id} has {what}"));
    }
}

/// A node must not delete a replica that it should have, nor take a group for destroyed that goes on.
fn check_ends<A: Application>(scene: &Scene<A>, id: u64) {
    // A node that shuts down lists no groups.
    let list = |node: &Node<A>| node.closing().now_or_never().is_none().then(|| node.groups().list());
    let Ok(Some(listed)) = scene.cluster.look(id, list) else { return };
    for group in scene.groups_of(id).into_iter().skip(1) {
        if listed.iter().all(|info| info.group != group) {
            let what = format!("node {id} has deleted its replica of the group {group}");
            scene.fail_or_waive(scene.is_damaged(id), Waiver::CorruptNodeNotJudged, what);
        }
    }
    for group in listed.iter().filter(|info| info.role == "destroyed").map(|info| info.group) {
        if scene.book().groups.get(&group).is_some_and(|known| !known.had_twin.contains(&id)) {
            scene.fail(format!("node {id} takes the group {group} for destroyed"));
        }
    }
}

/// A replica that takes part in its group must have all entries that it has ever applied.
fn check_reach<A: Application>(scene: &Scene<A>, group: u64, metrics: &Metrics<A>, seen: &mut Seen) {
    let (id, Some(replica)) = (metrics.id, scene.replica(metrics.id, group)) else { return };
    let can_know = scene.book().older != Some(id);
    let mut before = seen.applied.filter(|(of, _)| *of == replica).map(|(_, index)| index);
    let reach = metrics.last_log.max(metrics.snapshot).map(|last| last.index);
    if !can_know {
        if metrics.misfit.is_none() && reach < before {
            scene.waive(Waiver::RolledBackDirectory);
        }
        before = None;
    }
    if metrics.misfit.is_none() && reach < before {
        scene.fail(format!(
            "node {id} takes part in the group {group} with a log up to {reach:?}, and had applied {before:?}"
        ));
    }
    seen.applied = before.max(metrics.applied.map(|applied| applied.index)).map(|index| (replica, index));
}

/// Only damage or a lack of space may cost a replica its state on disk, and states never differ unless one is spoilt.
fn check_loss<A: Application>(scene: &Scene<A>, group: u64, metrics: &Metrics<A>, seen: &mut Seen) {
    if scene.book().has_spoilt_state {
        return scene.waive_for_the_run(Waiver::ChecksOffAfterDivergence);
    }
    let id = metrics.id;
    let is_fenced = |node: &Node<A>| Some(node.group(group)?.raft().state_fence()?.is_raised());
    if scene.cluster.look(id, is_fenced) == Ok(Some(true)) {
        scene.fail(format!("node {id} has fenced its sound state of the group {group}"));
    }
    let loss = scene.cluster.look(id, |node| node.group(group)?.raft().state_loss()).ok().flatten();
    match (&loss, seen.has_lost_state) {
        (Some(_), false) if has_dropped_state(scene, id, group) => {
            scene.tell(format_args!("node {id} has dropped its state of the group {group}"));
            scene.book().dropped_states.entry(id).or_default().insert(group);
            check_drops_are_a_minority(scene, group, metrics);
        }
        (Some(_), true) if has_dropped_state(scene, id, group) => {}
        (Some(cause), _) if !scene.is_damaged(id) => {
            scene.fail(format!("node {id} has lost its state of the group {group} without a fault: {cause}"));
        }
        (Some(cause), false) => {
            scene.waive(Waiver::CorruptNodeNotJudged);
            scene.tell(format_args!("node {id} has lost its state of the group {group}: {cause}"))
        }
        (Some(_), true) => {}
        (None, _) => {
            if let Some(groups) = scene.book().dropped_states.get_mut(&id) {
                groups.remove(&group);
            }
        }
    }
    seen.has_lost_state = loss.is_some();
    if let Some(mismatch) = &metrics.state_hash_mismatch {
        let has_duplicate = scene.book().twin.is_some();
        let what = format!("node {id} reports that its state of the group {group} differs: {mismatch:?}");
        scene.fail_or_waive(has_duplicate, Waiver::MismatchBesideDuplicate, what);
    }
}

fn has_dropped_state<A: Application>(scene: &Scene<A>, id: u64, group: u64) -> bool {
    let loss = scene.cluster.look(id, |node| node.group(group)?.raft().state_loss()).ok().flatten();
    // After a restart, the node knows only that the state is missing.
    let was_dropped = scene.book().dropped_states.get(&id).is_some_and(|groups| groups.contains(&group));
    loss.is_some_and(|cause| was_dropped || cause.to_string().contains("dropped to make space"))
}

fn check_drops_are_a_minority<A: Application>(scene: &Scene<A>, group: u64, metrics: &Metrics<A>) {
    for voters in metrics.membership.membership.voters() {
        let dropped: Vec<_> = voters.iter().filter(|id| has_dropped_state(scene, **id, group)).collect();
        if voters.len() - dropped.len() <= voters.len() / 2 {
            scene.fail(format!(
                "of the voters {voters:?} of the group {group}, {dropped:?} have dropped their states"
            ));
        }
    }
}

fn notice<A: Application>(scene: &Scene<A>, group: u64, metrics: &Metrics<A>, seen: &mut Seen) {
    let (id, purged) = (metrics.id, metrics.purged.map(|purged| purged.index));
    if metrics.repaired_entries > seen.repaired_entries {
        scene.tell(format_args!("node {id} has repaired entries of the group {group}"));
        scene.count(Event::Repair, group);
    }
    if metrics.damaged.is_some() || metrics.repaired_entries > seen.repaired_entries {
        scene.lasts(During::Repair, SECOND / 4);
    }
    if metrics.snapshot > seen.snapshot {
        scene.count(Event::Snapshot, group);
    }
    if purged > seen.purged {
        scene.count(Event::Purge, group);
    }
    if let Some(misfit) = metrics.misfit.filter(|misfit| seen.misfit != Some(*misfit)) {
        scene.tell(format_args!("node {id} takes no part in the group {group}: {misfit:?}"));
        scene.count(Event::Misfit, group);
    }
    let is_damaged = scene.is_damaged(id);
    // A store that was removed and added again meanwhile is another one.
    let misfit = metrics.misfit.filter(|misfit| *misfit != Misfit::OtherStore);
    if misfit.is_some() || metrics.damaged.is_some() {
        let found =
            misfit.map_or(format!("entry {:?} is damaged", metrics.damaged), |misfit| format!("{misfit:?}"));
        let what = format!("node {id} reports of the group {group} what no fault has caused: {found}");
        scene.fail_or_waive(
            is_damaged && misfit != Some(Misfit::Contradicted),
            Waiver::CorruptNodeNotJudged,
            what,
        );
    }
    let Metrics::<A> { repaired_entries, snapshot, misfit, .. } = *metrics;
    *seen = Seen { repaired_entries, purged, snapshot, misfit, ..*seen };
}
