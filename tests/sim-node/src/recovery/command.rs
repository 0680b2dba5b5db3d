//! `raftctl recover` on copies of the survivors' directories: what it advises, and what it leaves when it is interrupted.

use std::collections::BTreeSet;
use std::path::PathBuf;

use openraft_adapters::simulation::{Machine, Strike};
use openraft_node::{Combination, Comparison, RecoveryError, SlotSet, Survivor};

use crate::application::Application;
use crate::durable::{Found, Replicas};
use crate::meetings::Event;
use crate::scene::Scene;

pub(crate) fn place(id: u64) -> PathBuf {
    format!("/survivors/{id}").into()
}

async fn survivor<A: Application>(dir: PathBuf) -> Result<Survivor, RecoveryError> {
    Survivor::open_with(dir, Some(&A::opener())).await
}

/// The directories that the command names.
#[derive(Clone, Debug)]
pub(crate) enum Sources {
    /// Besides the one that is recovered.
    FillFrom(Vec<PathBuf>),
    /// That one among them.
    Combine(Vec<PathBuf>),
}

pub(crate) struct Advice {
    pub(crate) id: u64,
    pub(crate) sources: Sources,
    /// Of what the other directories have.
    pub(crate) loses_nothing: bool,
    /// Of what this one has had.
    pub(crate) changes_nothing: bool,
    /// The slots whose rows the preview says are left behind in some directory, and are in none.
    pub(crate) lost_slots: SlotSet,
    pub(crate) missing_slots: SlotSet,
}

/// The directory that the comparison advises. If it advises none, or with `combines`, the combination of all. If there is
/// none either, any directory that can be recovered.
pub(crate) async fn advice<A: Application>(
    scene: &Scene<A>,
    workshop: &Machine,
    survivors: &BTreeSet<u64>,
    combines: bool,
) -> Result<Option<Advice>, String> {
    let mut opened = Vec::new();
    let program = workshop.start();
    for id in survivors {
        match program.run(survivor::<A>(place(*id))).await.ok_or("the tool has ended")? {
            Ok(survivor) => opened.push(survivor),
            // A node may not have joined yet.
            Err(error) => scene.tell(format_args!("the directory of node {id} is left out: {error}")),
        }
    }
    let (comparison, ids) =
        (Comparison::of(&opened), opened.iter().map(|survivor| survivor.id).collect::<Vec<_>>());
    let combination = Combination::of(&opened).ok();
    let combination = combination.filter(|_| combines || comparison.best.is_none() && ids.len() > 1);
    program.call(|| drop(opened));
    if let Some(combination) = combination {
        scene.tell(format_args!("{combination:?}"));
        let id = ids
            .iter()
            .copied()
            .find(|id| place(*id) == combination.dir)
            .ok_or("it names another directory")?;
        let (sources, loses_nothing) =
            (Sources::Combine(ids.into_iter().map(place).collect()), combination.losses.is_empty());
        let Combination { lost_slots, missing_slots, .. } = combination;
        return Ok(Some(Advice {
            id,
            sources,
            loses_nothing,
            changes_nothing: false,
            lost_slots,
            missing_slots,
        }));
    }
    scene.tell(format_args!("{comparison:?}"));
    let possible = comparison.choices.iter().enumerate().filter(|(_, choice)| choice.obstacle.is_none());
    let chosen = comparison.best.or_else(|| scene.pick(possible.map(|(at, _)| at)));
    Ok(chosen.map(|at| Advice {
        id: ids[at],
        sources: Sources::FillFrom(comparison.choices[at].fill_from.clone()),
        loses_nothing: comparison.best.is_some(),
        changes_nothing: comparison.choices[at].changes.is_empty(),
        lost_slots: comparison.choices[at].lost_slots.clone(),
        missing_slots: comparison.choices[at].missing_slots.clone(),
    }))
}

/// Recovers the directory of node `id`. If the power fails or the tool is killed, the operator repeats the command.
pub(crate) async fn carry_out<A: Application>(
    scene: &Scene<A>,
    workshop: &Machine,
    id: u64,
    sources: Sources,
    address: String,
) -> Result<(), String> {
    let before = scene.reader.replicas(workshop.disk(), &place(id)).unwrap_or_default();
    // Then each attempt is interrupted, a little later each time.
    let mut creeping = scene.chance.one_in(2).then_some(0);
    let mut follows_kill = false;
    loop {
        let most = if let Sources::Combine(_) = sources { 200 } else { 80 };
        creeping = creeping.map(|calls| calls + scene.below(4 + calls / 4));
        let strike = if scene.chance.one_in(3) { Strike::Kill } else { Strike::PowerFailure };
        let mut left = creeping.or_else(|| scene.chance.one_in(2).then(|| scene.below(most)));
        workshop.disk().aim(move |_| {
            let is_due = left == Some(0);
            left = left.and_then(|calls| calls.checked_sub(1));
            is_due.then_some(strike)
        });
        let (sources, address) = (sources.clone(), address.clone());
        // Says whether it has changed the directory.
        let recover = async move {
            let (Sources::FillFrom(dirs) | Sources::Combine(dirs)) = &sources;
            let (own, mut opened) = (survivor::<A>(place(id)).await?, Vec::new());
            if let Sources::Combine(_) = sources {
                // If an earlier attempt was complete, the directories are of different clusters now.
                if own.needs_no_recovery() && dirs.len() > 1 {
                    return Ok(false);
                }
                drop(own);
                for dir in dirs {
                    opened.push(survivor::<A>(dir.clone()).await?);
                }
                return Survivor::combine(opened, Some(&address)).await?.carry_out().await.map(|()| true);
            }
            for dir in dirs {
                opened.push(survivor::<A>(dir.clone()).await?);
            }
            own.prepare(Some(&address), opened).await?.carry_out().await.map(|()| true)
        };
        let done = workshop.start().run(recover).await;
        workshop.disk().heal();
        match done {
            // It has only looked, and the last step of the attempt before may not be durable.
            Some(Ok(false) | Err(RecoveryError::OnlyVoter { .. })) if std::mem::take(&mut follows_kill) => {
                workshop.cut_power();
            }
            // It says that the node can be started as it is, also if an earlier attempt was complete.
            Some(Ok(_) | Err(RecoveryError::OnlyVoter { .. })) => return Ok(()),
            Some(Err(error)) => return Err(format!("the recovery of node {id} fails: {error}")),
            None => {
                follows_kill = strike == Strike::Kill;
                scene.book().recovery_struck_at = scene.now();
                scene.tell(format_args!("the recovery is struck by {strike:?}, and is repeated"));
                scene.count(Event::InterruptedTool, 0);
                check_unfinished(scene, workshop, id, &before)?;
            }
        }
    }
}

/// The operator might start the node in its old cluster now. So it must have all entries that it had `before`, or be barred.
fn check_unfinished<A: Application>(
    scene: &Scene<A>,
    workshop: &Machine,
    id: u64,
    before: &Replicas,
) -> Result<(), String> {
    let after = scene.reader.replicas(workshop.disk(), &place(id)).unwrap_or_default();
    let is_of_old_cluster =
        after.iter().any(|(key, found)| key.0 == 0 && before.contains_key(key) && !found.is_barred);
    let held = scene.groups_of(id);
    for (key @ (group, _), had) in
        before.iter().filter(|((group, _), _)| is_of_old_cluster && held.contains(group))
    {
        if after.get(key).and_then(Found::last) < had.last() {
            return Err(format!(
                "an unfinished recovery leaves node {id} fit for its old cluster, without entries of the group {group}. It had {had}"
            ));
        }
    }
    Ok(())
}
