//! A leader is cut off, and goes on taking entries that are never committed, while the others commit fewer. So logs
//! have different entries at one index, and the longest is not the best.

use std::collections::BTreeSet;

use futures::future::join_all;
use openraft_adapters::Env;
use openraft_adapters::simulation::sleep;
use openraft_node::Group;
use openraft_node::engine::MembershipChange;

use crate::ask::ask_group;
use crate::branches::Branch;
use crate::doctor::Stopped;
use crate::faults::{heal_lines, leader};
use crate::ledger::{Ballast, Ledger, Write};
use crate::meetings::Event;
use crate::scene::{SECOND, Scene, directory};
use crate::tools::take_snapshot;
use crate::{absence, aims, service};

/// What the deposed leader gets.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Tail {
    Writes,
    /// The first entry is a change of the members.
    ChangeAndWrites,
}

/// Two logs of one group.
pub(crate) struct Diverged {
    pub(crate) group: u64,
    /// The deposed leader, and the names of the writes that only it has.
    pub(crate) old: u64,
    tail: BTreeSet<u64>,
    /// A node that has later writes. One has `mark` in its ballast, and the write `last` follows that.
    pub(crate) new: u64,
    pub(crate) mark: String,
    last: u64,
}

impl Diverged {
    /// A recovery may keep either log, but must not mend one from the other.
    pub(crate) fn check(&self, group: u64, state: &Ledger) -> Result<(), String> {
        let stale = self.tail.intersection(&state.names).next();
        match stale.filter(|_| group == self.group && state.names.contains(&self.last)) {
            Some(name) => {
                Err(format!("the group {group} has the write {name} of a deposed leader among later ones"))
            }
            None => Ok(()),
        }
    }

    /// The old leader comes back, and loses power when it has installed a snapshot, before that replaces its log.
    pub(crate) async fn interrupt_replacement(&self, scene: &Scene) {
        aims::purge_without(scene, self.old, self.group).await;
        // Until they restart, the others have the purged entries in memory.
        for id in scene.members() {
            if id != self.old && scene.replica(id, self.group).is_some() {
                take_snapshot(scene.clone(), id, self.group).await;
                sleep(SECOND / 2).await;
                scene.cluster.restart(id).await.ok();
            }
        }
        // Entries that were sent before the purge may still be on their way, and would repair its log without a snapshot.
        if scene.is_directed_to(Branch::InterruptReplacement) {
            scene.cluster.restart(self.old).await.ok();
        }

        let aim = aims::before_purge(scene, self.old, self.group);
        heal_lines(scene);
        aim.wait().await;
        let left =
            scene.reader.replicas(scene.cluster.machine(self.old).disk(), directory()).unwrap_or_default();
        if left.iter().any(|((group, _), found)| *group == self.group && found.contradicts_snapshot()) {
            scene.count(Event::LogBesideSnapshot, self.group);
        }
    }
}

/// The operator's task. Afterwards the old leader comes back, and its entries or all its log are replaced.
pub(crate) async fn depose_leader(scene: &Scene) {
    // A proxy would lead round the cut, and the change of the members would be committed.
    service::until_calm(scene).await;
    let group = scene.pick(scene.groups()).unwrap_or(0);
    let old = leader(scene, group).filter(|id| scene.holders(group).contains(id));
    let Some(old) = old else { return service::let_faults_begin(scene) };
    if scene.write(old, group).await.is_err() {
        return service::let_faults_begin(scene);
    }
    absence::cut_off(scene, old, scene.members());
    give_tail(scene, old, group, if scene.chance.one_in(3) { Tail::Writes } else { Tail::ChangeAndWrites })
        .await;
    let write = || write_without(scene, old, group, scene.new_write());
    let new = scene.until("writing without the old leader", write).await;
    service::let_faults_begin(scene);
    if scene.chance.one_in(3) {
        take_snapshot(scene.clone(), new, group).await;
    }
    absence::end(scene).await;
    sleep(scene.millis(0, 2_000)).await;
    drop(Stopped::somehow(scene, old).await);
}

/// For the end of a run, when no fault heals the lines. The `old` leader of `group` stays cut off. `None` if the others
/// cannot go on.
pub(crate) async fn for_good(scene: &Scene, old: u64, group: u64, tail: Tail) -> Option<Diverged> {
    scene.write(old, group).await.ok()?;
    scene.cluster.partition(&[old]);
    let tail = give_tail(scene, old, group, tail).await;
    let attempt = async || {
        let (first, last) = (scene.new_write(), scene.new_write());
        let (mark, name) = (format!("the write {} of a successor;", first.name), last.name);
        write_without(scene, old, group, Write { ballast: Ballast(mark.repeat(2)), ..first }).await?;
        Ok((write_without(scene, old, group, last).await?, mark, name))
    };
    let (new, mark, last) =
        scene.within(12 * SECOND, "writing without the old leader", attempt).await.ok()?;
    Some(Diverged { group, old, tail, new, mark, last })
}

/// The lines of node `old` must be cut. It gets more writes than the others keep behind a snapshot. Returns their names.
async fn give_tail(scene: &Scene, old: u64, group: u64, tail: Tail) -> BTreeSet<u64> {
    let count = scene.settings.config.snapshot_keep_entries + 10 + scene.below(30);
    scene.tell(format_args!(
        "node {old} is cut off while it leads the group {group}, and gets {count} writes"
    ));
    if tail == Tail::ChangeAndWrites {
        let other = scene.pick(scene.holders(group).into_iter().filter(|id| *id != old));
        let demote = async move |replica: Group<Ledger>| {
            let change =
                replica.raft().change_membership(MembershipChange::RemoveVoters(other.into_iter().collect()));
            Env::tokio().timeout(SECOND / 100, change).await.map(drop)
        };
        ask_group(&scene.cluster, (old, group), demote).await.ok();
    }
    let writes: Vec<_> = (0..count).map(|_| scene.new_write()).collect();
    let names = writes.iter().map(|write| write.name).collect();
    let sending = join_all(writes.into_iter().map(|write| scene.send(old, group, write)));
    drop(Env::tokio().timeout(SECOND / 5, sending).await);
    names
}

/// Returns the node that has taken the write.
async fn write_without(scene: &Scene, old: u64, group: u64, write: Write) -> Result<u64, String> {
    let twin = scene.book().twin;
    let has_it = |id: &u64| *id != old && scene.replica(*id, group).is_some() && twin != Some((group, *id));
    let id = scene.pick(scene.members().into_iter().filter(has_it)).ok_or("no other replica runs")?;
    let index = scene.send(id, group, write).await?.position.index;
    let last = scene.metrics(old, group).and_then(|metrics| metrics.last_log);
    if last.is_some_and(|last| last.index > index) {
        scene.count(Event::LongerStaleLog, group);
    }
    Ok(id)
}
