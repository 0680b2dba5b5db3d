//! Checks every running replica, several times a second.

use std::collections::BTreeMap;

use openraft_adapters::simulation::sleep;
use openraft_node::{Misfit, ServerState};

use crate::meetings::Event;
use crate::scene::{Metrics, SECOND, Scene, peek};

/// What was last seen of a replica.
#[derive(Default)]
struct Seen {
    repaired_entries: u64,
    purged: Option<u64>,
    misfit: Option<Misfit>,
}

pub(crate) async fn watch(scene: Scene) {
    let mut replicas = BTreeMap::<(u64, u64), Seen>::new();
    // By group and term.
    let mut leaders = BTreeMap::new();
    loop {
        sleep(SECOND / 5).await;
        if let Some(panic) = scene.cluster.world().take_panics().first() {
            scene.fail(format!("a task has panicked: {panic}"));
        }
        for (id, group) in scene
            .members()
            .into_iter()
            .flat_map(|id| scene.groups().into_iter().map(move |group| (id, group)))
        {
            let is_twin = scene.book().twin == Some((group, id));
            let Some(metrics) = scene.metrics(id, group).filter(|_| !is_twin) else { continue };
            check_state(&scene, id, group);
            notice(&scene, group, &metrics, replicas.entry((id, group)).or_default());
            let term = metrics.vote.term;
            if metrics.state == ServerState::Leader {
                match leaders.insert((group, term), id) {
                    None => {
                        scene.tell(format_args!("node {id} leads the group {group} in term {term}"));
                        scene.book().elections += 1;
                        scene.count(Event::Election, group);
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

fn check_state(scene: &Scene, id: u64, group: u64) {
    let found = scene.cluster.look(id, |node| peek(node, group, |state| (state.position, state.twice)));
    let Ok(Some((position, twice))) = found else { return };
    let compared = scene.book().groups.get_mut(&group).and_then(|known| known.compare(position).err());
    if let Some(what) = twice.map(|name| format!("applied the write {name} twice")).or(compared) {
        scene.fail(format!("in the group {group}, node {id} has {what}"));
    }
}

fn notice(scene: &Scene, group: u64, metrics: &Metrics, seen: &mut Seen) {
    let (id, purged) = (metrics.id, metrics.purged.map(|purged| purged.index));
    if metrics.repaired_entries > seen.repaired_entries {
        scene.tell(format_args!("node {id} has repaired entries of the group {group}"));
        scene.count(Event::Repair, group);
    }
    if purged > seen.purged {
        scene.count(Event::Purge, group);
    }
    if let Some(misfit) = metrics.misfit.filter(|misfit| seen.misfit != Some(*misfit)) {
        scene.tell(format_args!("node {id} takes no part in the group {group}: {misfit:?}"));
        scene.count(Event::Misfit, group);
    }
    let is_damaged = scene.book().damaged == Some(id);
    // A store that was removed and added again meanwhile is another one.
    let misfit = metrics.misfit.filter(|misfit| *misfit != Misfit::OtherStore);
    if misfit == Some(Misfit::Contradicted)
        || (!is_damaged && (misfit.is_some() || metrics.damaged.is_some()))
    {
        let found =
            misfit.map_or(format!("entry {:?} is damaged", metrics.damaged), |misfit| format!("{misfit:?}"));
        scene.fail(format!("node {id} reports of the group {group} what no fault has caused: {found}"));
    }
    *seen = Seen { repaired_entries: metrics.repaired_entries, purged, misfit: metrics.misfit };
}
