//! A leader is cut off, and goes on taking entries that are never committed, while the others commit fewer. So logs
//! have different entries at one index, and the longest is not the best.

use futures::future::join_all;
use openraft_adapters::Env;
use openraft_adapters::simulation::sleep;
use openraft_node::engine::MembershipChange;
use openraft_node::{Group, Node};

use crate::absence::{self, Absence};
use crate::aims;
use crate::ask::ask;
use crate::doctor::Stopped;
use crate::faults::{heal_lines, leader};
use crate::ledger::{Ballast, Ledger, Write};
use crate::meetings::Event;
use crate::scene::{SECOND, Scene};
use crate::tools::take_snapshot;

/// A text that only the first write of the `old` leader's successor has.
pub(crate) fn mark(old: u64) -> String {
    format!("the first write after node {old} has led;")
}

/// Whether the first entry that is never committed is a change of the members.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Tail {
    Writes,
    ChangeAndWrites,
}

/// The operator's task. Afterwards the old leader comes back, and its entries or all its log are replaced.
pub(crate) async fn depose_leader(scene: &Scene) {
    let group = scene.pick(scene.groups()).unwrap_or(0);
    let Some(old) = leader(scene, group).filter(|id| scene.holders(group).contains(id)) else { return };
    if scene.write(old, group).await.is_err() {
        return;
    }
    // So no other fault heals these lines.
    let others = scene.members().into_iter().filter(|id| *id != old).collect();
    scene.book().away = Some((old, Absence::CutOff(others)));
    heal_lines(scene);
    give_tail(scene, old, group, if scene.chance.one_in(3) { Tail::Writes } else { Tail::ChangeAndWrites })
        .await;
    let new = scene.until("writing without the old leader", || write_without(scene, old, group)).await;
    if scene.chance.one_in(3) {
        take_snapshot(scene.clone(), new, group).await;
    }
    absence::end(scene).await;
    sleep(scene.millis(0, 2_000)).await;
    drop(Stopped::somehow(scene, old).await);
}

/// For the end of a run, when no fault heals the lines. The `old` leader of `group` stays cut off. Returns a node
/// that has the write with the [`mark`], unless the others cannot go on.
pub(crate) async fn for_good(scene: &Scene, old: u64, group: u64, tail: Tail) -> Option<u64> {
    scene.write(old, group).await.ok()?;
    scene.cluster.partition(&[old]);
    give_tail(scene, old, group, tail).await;
    scene.within(8 * SECOND, "writing without the old leader", || write_without(scene, old, group)).await.ok()
}

/// Then the `old` leader comes back, and loses power when it has installed a snapshot, before that replaces its log.
pub(crate) async fn interrupt_replacement(scene: &Scene, old: u64, group: u64) {
    let aim = aims::before_purge(scene, old);
    aims::leave_behind(scene, old, group).await;
    if aim.wait().await {
        scene.count(Event::LogBesideSnapshot, group);
    }
}

/// The lines of node `old` must be cut. It gets more entries than the others keep behind a snapshot.
async fn give_tail(scene: &Scene, old: u64, group: u64, tail: Tail) {
    let count = scene.settings.config.snapshot_keep_entries + 10 + scene.below(30);
    scene.tell(format_args!(
        "node {old} is cut off while it leads the group {group}, and gets {count} writes"
    ));
    if tail == Tail::ChangeAndWrites {
        let other = scene.pick(scene.holders(group).into_iter().filter(|id| *id != old));
        let demote = async move |replica: Group<Ledger>| {
            let change =
                replica.raft().change_membership(MembershipChange::RemoveVoters(other.into_iter().collect()));
            drop(Env::tokio().timeout(SECOND / 100, change).await);
        };
        let order = async move |node: Node<Ledger>| {
            demote(node.group(group).ok_or("no replica")?).await;
            Ok::<_, &str>(())
        };
        ask(&scene.cluster, old, order).await.ok();
    }
    let writes = join_all((0..count).map(|_| scene.write(old, group)));
    drop(Env::tokio().timeout(SECOND / 5, writes).await);
}

async fn write_without(scene: &Scene, old: u64, group: u64) -> Result<u64, String> {
    let twin = scene.book().twin;
    let has_it = |id: &u64| *id != old && scene.replica(*id, group).is_some() && twin != Some((group, *id));
    let id = scene.pick(scene.members().into_iter().filter(has_it)).ok_or("no other replica runs")?;
    let write = Write { ballast: Ballast(mark(old).repeat(2)), ..scene.new_write() };
    let index = scene.send(id, group, write).await?.position.index;
    let last = scene.metrics(old, group).and_then(|metrics| metrics.last_log);
    if last.is_some_and(|last| last.index > index) {
        scene.count(Event::LongerStaleLog, group);
    }
    Ok(id)
}
