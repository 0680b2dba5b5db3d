//! Takes backups, also from sources that are behind or cut off, and restores them.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write as _;
use std::path::Path;
use std::sync::Arc;

use futures::TryStreamExt;
use openraft_adapters::simulation::{Strike, sleep};
use openraft_adapters::system::fs::{self, File};
use openraft_node::{Backup, BackupError, Consistency, Node, Restore};

use crate::aims::{Aim, Moment};
use crate::application::Application;
use crate::ask::{ask, confirmed_state};
use crate::branches::Branch;
use crate::disk_calls::fail_for_good;
use crate::excuses::{Case, Waiver};
use crate::faults::heal_lines;
use crate::fencing::{self, Highest};
use crate::ledger::Ledger;
use crate::meetings::{During, Event};
use crate::recovery::{self, first_start, grow};
use crate::scene::{Cluster, SECOND, Scene, directory};

/// Names of writes, by group.
pub(crate) type Due = BTreeMap<u64, BTreeSet<u64>>;

/// Like a script that saves the state after each of its changes. The last backup is restored.
pub(crate) async fn after_each_write<A: Application>(scene: &Scene<A>, id: u64) {
    for _ in 0..scene.below(3) {
        A::touch(scene, id, 0).await.ok();
        take(scene, id).await;
    }
    A::touch(scene, id, 0).await.ok();
    let due = A::due(scene);
    if let Some(bytes) = take(scene, id).await {
        A::check_backup(scene, id, bytes, due, scene.chance.one_in(4)).await;
    }
}

/// One replica of a group lacks a write, and the node that gathers the backup loses its lines to all others.
pub(crate) async fn from_a_source_that_is_behind<A: Application>(scene: &Scene<A>, group: u64) {
    let (holders, others): (Vec<u64>, Vec<u64>) =
        scene.members().into_iter().partition(|id| scene.replica(*id, group).is_some());
    let (Some(behind), None) = (scene.pick(holders.clone()), { scene.book().twin }) else { return };
    let (id, ahead) = (scene.pick(others).unwrap_or(behind), holders.into_iter().filter(|id| *id != behind));
    let ahead: Vec<u64> = ahead.collect();
    scene.tell(format_args!("node {id} gathers a backup, and node {behind} is behind in the group {group}"));
    let (writer, address) = (ahead.first().copied().unwrap_or(behind), |id| scene.cluster.address(id).ip());
    let ahead: Vec<_> = ahead.into_iter().map(address).collect();
    if id == behind || scene.chance.one_in(4) {
        scene.cluster.machine(behind).disk().stall(scene.millis(2_000, 8_000));
    } else {
        ahead.iter().for_each(|other| scene.lines().cut(address(behind), *other));
    }
    scene.within(6 * SECOND, "writing before a backup", || A::touch(scene, writer, group)).await.ok();
    let (due, own) = (A::due(scene), address(id));
    // The node goes on with the backup if this fault is ended. Then nobody would heal the lines.
    let lines = Arc::new(scene.lines().clone());
    let while_it_lasts = Arc::downgrade(&lines);
    let cut = move || {
        let Some(lines) = while_it_lasts.upgrade() else { return };
        for other in ahead {
            lines.block_dials(own, other);
            lines.reset(own, other);
        }
    };
    let healing = async {
        // A backup waits ten seconds for a group. After that, it must end with an error.
        sleep(scene.millis(3_000, 18_000)).await;
        heal_lines(scene);
    };
    let (taken, ()) = tokio::join!(biased; take_with(scene, id, cut), healing);
    // It may have found the sources only after that.
    heal_lines(scene);
    if let Some(bytes) = taken {
        scene.count(Event::BackupBesideCut, group);
        A::check_backup(scene, id, bytes, due, false).await;
    }
}

/// No fault has happened for a while, so this backup has no excuse. The cluster that is made from it grows.
pub(crate) async fn without_faults<A: Application>(scene: &Scene<A>) {
    must_succeed(scene, scene.any_present(0), "all faults have ended", true).await;
}

/// One node is down, and nothing else is wrong. Only a cluster with groups of its program's own needs all members.
pub(crate) async fn beside_a_failed_node(scene: &Scene, id: u64) {
    if { scene.book().last_group } == 0 {
        must_succeed(scene, id, "a majority serves", false).await;
        scene.count(Event::BackupBesideFailure, 0);
    } else {
        scene.waive(Waiver::BackupNotDemanded);
    }
}

async fn must_succeed<A: Application>(scene: &Scene<A>, id: u64, why: &str, grows: bool) {
    let due = A::due(scene);
    match attempt(scene, &scene.cluster, id, || {}).await {
        Ok(bytes) => A::check_backup(scene, id, bytes, due, grows).await,
        Err(cause) => scene.fail(format!("{why}, and a backup fails: {cause}")),
    }
}

/// The backup of a `recovered` cluster must have all writes that its node `id` has. It may fail only if a planned group has none.
pub(crate) async fn of_recovered(scene: &Scene, recovered: &Cluster, id: u64) -> Result<(), String> {
    let mut due = Due::new();
    for group in scene.groups() {
        if recovered.look(id, |node| node.group(group).is_some()) == Ok(true) {
            let read = || confirmed_state(recovered, id, group);
            let names = scene.until(format!("reading the group {group} before a backup"), read).await.names;
            due.extend((!names.is_empty()).then_some((group, names)));
        }
    }
    let bytes = match attempt(scene, recovered, id, || {}).await {
        Ok(bytes) => bytes,
        Err(failure) => {
            let lost = scene.groups().into_iter().skip(1).find(|group| !due.contains_key(group));
            let cause = lost.filter(|_| scene.settings.planned.is_some());
            let cause = cause.map(|group| format!("the loss has left no write of the group {group}"));
            scene.excuse_if(
                cause,
                Case::Backup,
                format_args!("after the recovery, a backup fails: {failure}"),
            );
            return Ok(());
        }
    };
    let (earlier, restored) = (fencing::highest(scene, recovered), scene.other_cluster(1));
    let of_backup = |cause| format!("the backup of the recovered node {id}: {cause}");
    restore(scene, &restored, 1, bytes).await.map_err(of_backup)?;
    for (&group, due) in &due {
        let state = state_after_start(scene, &restored, group, &earlier).await.map_err(of_backup)?;
        recovery::check(scene, 1, group, &state, due).map_err(of_backup)?;
    }
    scene.count(Event::BackupOfRecovered, 0);
    Ok(())
}

pub(crate) fn acknowledged(scene: &Scene) -> Due {
    scene.groups().into_iter().map(|group| (group, scene.acknowledged(group))).collect()
}

/// The bytes of a backup, unless node `id` gives none.
pub(crate) async fn take<A: Application>(scene: &Scene<A>, id: u64) -> Option<Vec<u8>> {
    take_with(scene, id, || {}).await
}

/// A backup needs all groups, and every node is a member of the group 0. So a fault of any node excuses it.
async fn take_with<A: Application>(
    scene: &Scene<A>,
    id: u64,
    meanwhile: impl FnOnce() + Send + 'static,
) -> Option<Vec<u8>> {
    let has_twin = || scene.book().twin.is_some();
    let (begin, had_twin) = (scene.now(), has_twin());
    let is_dead = scene.book().made_up_for.contains(&id);
    let failure = match attempt(scene, &scene.cluster, id, meanwhile).await {
        Ok(bytes) => return Some(bytes),
        Err(failure) => failure,
    };
    // The supervisor notes the faults.
    sleep(SECOND / 5).await;
    let cause = match scene.node_with_fault(begin).or(is_dead.then_some(id)) {
        Some(id) => Some(format!("node {id} has had a fault")),
        None if scene.book().lasting.get(&During::Resize) >= Some(&begin) => {
            Some("the groups are being resized".to_owned())
        }
        None if had_twin || has_twin() => Some("the operator has made a twin".to_owned()),
        None => {
            let destroyed = scene
                .book()
                .destroyed
                .clone()
                .into_iter()
                .find(|(_, end)| end.is_none_or(|end| end >= begin));
            destroyed.map(|(group, _)| format!("the operator has destroyed the group {group}"))
        }
    };
    scene.excuse_if(cause, Case::Backup, format_args!("a backup fails: {failure}"));
    None
}

/// `meanwhile` is called when the node has found the sources of all groups, and has asked none yet.
pub(crate) async fn attempt<A: Application>(
    scene: &Scene<A>,
    cluster: &Cluster<A>,
    id: u64,
    meanwhile: impl FnOnce() + Send + 'static,
) -> Result<Vec<u8>, String> {
    let take = async |node: Node<A>| {
        let pieces = node.raft_node().backup(Consistency::Linearizable).await?;
        meanwhile();
        Ok::<_, BackupError>(pieces.try_collect::<Vec<_>>().await?.concat())
    };
    let taken = cluster.on(id, take).await.map_err(|down| down.to_string())?;
    match taken {
        Ok(_) => {
            scene.count(Event::Backup, 0);
            scene.judge(Case::Backup);
        }
        Err(BackupError::HasGroups { .. }) => scene.count(Event::RefusedBackup, 0),
        Err(_) => {}
    }
    taken.map_err(|error| format!("node {id}: {error}"))
}

/// Restores the backup of node `id` on another machine, and checks that each group has the `due` writes. With
/// `grows`, another node joins, and must get them too.
pub(crate) async fn check(scene: &Scene, id: u64, bytes: Vec<u8>, mut due: Due, grows: bool) {
    // A group may have been destroyed meanwhile.
    due.retain(|group, names| scene.groups().contains(group) && (*group == 0 || !names.is_empty()));
    let earlier = fencing::highest(scene, &scene.cluster);
    let restored = scene.other_cluster(1);
    if let Err(cause) = restore(scene, &restored, 1, bytes).await {
        return scene.fail(format!("the backup of node {id} cannot be restored: {cause}"));
    }
    for (&group, due) in &due {
        match state_after_start(scene, &restored, group, &earlier).await {
            Ok(state) => scene.check(format_args!("the backup of node {id}"), group, &state, due),
            Err(cause) => scene.fail(format!("the backup of node {id} lacks the group {group}: {cause}")),
        }
    }
    if grows && !scene.has_failed() {
        match grow(scene, &restored, 1, due.keys().copied().skip(1).take(3)).await {
            Ok(()) => scene.count(Event::GrownRestore, 0),
            Err(cause) => scene.fail(format!("the restored cluster cannot grow: {cause}")),
        }
    }
}

/// A group may need a moment to elect its only member.
async fn state_after_start(
    scene: &Scene,
    restored: &Cluster,
    group: u64,
    earlier: &Highest,
) -> Result<Ledger, String> {
    let read_tokens = || fencing::check(scene, restored, (1, group), earlier);
    scene.within(6 * SECOND, "reading the tokens", read_tokens).await?;
    confirmed_state(restored, 1, group).await
}

/// Makes a new cluster from a backup, and starts it as node `id` of `restored`, which must have no directory. A fault may
/// strike each attempt.
pub(crate) async fn restore<A: Application>(
    scene: &Scene<A>,
    restored: &Cluster<A>,
    id: u64,
    bytes: Vec<u8>,
) -> Result<(), String> {
    const FILE: &str = "/backup";
    let (machine, address) = (restored.machine(id), restored.address(id).to_string());
    let save = || {
        let mut file = File::create(FILE)?;
        file.write_all(&bytes).and_then(|()| file.sync_all()).and_then(|()| fs::sync_dir(Path::new("/")))
    };
    machine.start().call(save).map_err(|error| error.to_string())?;
    if scene.settings.table_memory.is_some() {
        check_corrupt_copy(scene, bytes)?;
    }
    if scene.chance.one_in(2) {
        machine.disk().cut_power_after(scene.below(110) as u32);
    }
    let mut is_repeated = false;
    loop {
        let breaks_disk = !is_repeated && scene.takes(Branch::BreakDiskInRestore, 8);
        let mut aim = None;
        if breaks_disk {
            fail_for_good(machine.disk(), scene.below(60));
        } else if !scene.chance.one_in(3) {
            aim = Some(Aim::at(scene, std::slice::from_ref(&machine), Moment::Restore));
        }
        let address = address.clone();
        let creator = A::creator(&scene.settings).filter(|_| scene.chance.one_in(2));
        let restore = async move {
            match creator {
                Some(creator) => Restore::new(directory(), id, address)
                    .into_states(&creator)
                    .read_backup(FILE)
                    .await
                    .map(drop),
                None => Backup::open(FILE).await?.restore(directory(), id, &address, None).await,
            }
        };
        let result = machine.start().run(restore).await;
        if breaks_disk {
            machine.disk().heal();
        }
        match result {
            Some(Ok(())) => {
                // What the tool has reported is durable.
                machine.cut_power();
                break;
            }
            Some(Err(_)) if breaks_disk || aim.is_some_and(|aim| aim.strike() == Some(Strike::Failure)) => {}
            // The directory has a store. If that outlasts a power failure, the operator starts the node.
            Some(Err(BackupError::Directory { reason }))
                if is_repeated && reason.contains("openraft-store") =>
            {
                machine.cut_power();
                if machine.disk().copy(&directory().join("openraft-store")).is_some() {
                    break;
                }
                is_repeated = false;
                continue;
            }
            Some(Err(error)) => return Err(error.to_string()),
            None => {}
        }
        scene.count(Event::InterruptedTool, 0);
        is_repeated = true;
    }
    machine.disk().heal();
    first_start(scene, restored, id).await?;
    ask(restored, id, async |node| node.ready().await).await
}

/// A backup with a flipped bit, or without its end, must be refused.
fn check_corrupt_copy<A: Application>(scene: &Scene<A>, mut bytes: Vec<u8>) -> Result<(), String> {
    const FILE: &str = "/corrupt";
    let (at, is_truncated) = (scene.below(bytes.len() as u64 - 1) as usize, scene.chance.one_in(2));
    if is_truncated {
        // Each group ends with a line, so this may leave only complete groups.
        bytes.truncate(bytes[..at].iter().rposition(|byte| *byte == b'\n').map_or(at, |end| end + 1));
    } else {
        bytes[at] ^= 1;
    }
    let is_accepted = scene.reader.read(None, async move {
        File::create(FILE).and_then(|mut file| file.write_all(&bytes)).expect("this disk has no faults");
        Backup::open(FILE).await.is_ok()
    });
    if is_accepted {
        Err(format!("a copy that is corrupt at byte {at} is accepted; truncated: {is_truncated}"))
    } else {
        Ok(())
    }
}
