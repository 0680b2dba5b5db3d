//! The commands that an operator or a probe may give at any time.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::path::Path;

use futures::TryStreamExt;
use openraft_adapters::simulation::sleep;
use openraft_adapters::system::fs::{self, File};
use openraft_node::{Backup, BackupError, Consistency, Node};

use crate::ask::{ask, ask_group, confirmed_state, state_of};
use crate::faults::victim;
use crate::fencing::{self, Highest};
use crate::ledger::Ledger;
use crate::meetings::Event;
use crate::recovery::first_start;
use crate::scene::{Admits, Cluster, SECOND, Scene, cluster_in, directory};

#[derive(Clone, Copy, Debug)]
pub(crate) enum Tool {
    Backup,
    Snapshot,
    Transfer,
    RaiseVersion,
    /// Switches it on or off.
    RequireToken,
    Ready,
}

impl Tool {
    pub(crate) const ALL: [Self; 6] =
        [Self::Backup, Self::Snapshot, Self::Transfer, Self::RaiseVersion, Self::RequireToken, Self::Ready];
}

pub(crate) async fn call(scene: Scene, number: u64, tool: Tool) {
    let (id, group) = (victim(&scene), scene.pick(scene.groups()).unwrap_or(0));
    if scene.book().twin == Some((group, id)) {
        return;
    }
    scene.tell(format_args!("{number}: node {id} gets the order {tool:?} for the group {group}"));
    let (cluster, to, is_on) = (&scene.cluster, scene.pick(scene.holders(group)), scene.chance.one_in(2));
    // Each may be refused.
    match tool {
        Tool::Backup => {
            // Like a script that saves the state after each of its changes.
            let rounds = 1 + scene.below(3);
            for round in 1..=rounds {
                scene.write(id, 0).await.ok();
                back_up(&scene, id, round == rounds).await;
            }
        }
        Tool::Ready => probe(&scene, id).await,
        Tool::Snapshot => take_snapshot(scene.clone(), id, group).await,
        Tool::Transfer => {
            ask_group(cluster, (id, group), async move |replica| replica.transfer_leader(to).await)
                .await
                .ok();
        }
        Tool::RequireToken => {
            ask(cluster, id, async move |node| node.raft_node().set_token_required(is_on).await).await.ok();
        }
        Tool::RaiseVersion => raise_version(&scene, id).await,
    }
}

pub(crate) async fn take_snapshot(scene: Scene, id: u64, group: u64) {
    ask_group(&scene.cluster, (id, group), async |replica| replica.raft().trigger().snapshot().await)
        .await
        .ok();
}

async fn raise_version(scene: &Scene, id: u64) {
    let raised = ask(&scene.cluster, id, async |node| node.raft_node().raise_version(None).await).await.ok();
    let before = scene.book().version;
    if raised > before.max(Some(scene.settings.first_version)) {
        scene.count(Event::RaisedVersion, 0);
    }
    scene.book().version = before.max(raised);
}

/// A node that says that it is ready has all writes that were acknowledged before it was asked.
async fn probe(scene: &Scene, id: u64) {
    let due = scene.acknowledged(0);
    let ready = async |node: Node<Ledger>| {
        node.raft_node().check_ready().await?;
        Ok::<_, String>(state_of(&node.group(0).expect("every node has it")).await)
    };
    if let Ok(state) = ask(&scene.cluster, id, ready).await {
        scene.check(format_args!("node {id}, which says that it is ready,"), 0, &state, &due);
    }
}

/// The bytes of a backup, unless node `id` gives none.
pub(crate) async fn take_backup(scene: &Scene, id: u64) -> Option<Vec<u8>> {
    let take = async |node: Node<Ledger>| {
        let pieces = node.raft_node().backup(Consistency::Linearizable).await?;
        Ok::<_, BackupError>(pieces.try_collect::<Vec<_>>().await?.concat())
    };
    let taken = scene.cluster.on(id, take).await.ok()?;
    match taken {
        Ok(_) => scene.count(Event::Backup, 0),
        Err(BackupError::HasGroups { .. }) => scene.count(Event::RefusedBackup, 0),
        Err(_) => {}
    }
    taken.ok()
}

/// Takes a backup. With `restores`, restores it on another machine, and checks that each group has every write that
/// was acknowledged before it was asked for.
async fn back_up(scene: &Scene, id: u64, restores: bool) {
    let mut due: BTreeMap<_, _> =
        scene.groups().into_iter().map(|group| (group, scene.acknowledged(group))).collect();
    let Some(bytes) = take_backup(scene, id).await.filter(|_| restores) else { return };
    // A group may have been destroyed meanwhile.
    due.retain(|group, names| scene.groups().contains(group) && (*group == 0 || !names.is_empty()));
    let earlier = fencing::highest(scene, &scene.cluster);
    let restored = cluster_in(scene.cluster.world(), vec![1], &scene.settings, &scene.chance, Admits::Nobody);
    if let Err(cause) = restore(scene, &restored, 1, bytes).await {
        return scene.fail(format!("the backup of node {id} cannot be restored: {cause}"));
    }
    for (group, due) in due {
        match state_after_start(scene, &restored, group, &earlier).await {
            Ok(state) => scene.check(format_args!("the backup of node {id}"), group, &state, &due),
            Err(cause) => scene.fail(format!("the backup of node {id} lacks the group {group}: {cause}")),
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
    for _ in 0..10 {
        match fencing::check(scene, restored, (1, group), earlier).await {
            Err(_) => sleep(SECOND / 2).await,
            Ok(()) => return confirmed_state(restored, 1, group).await,
        }
    }
    fencing::check(scene, restored, (1, group), earlier).await?;
    confirmed_state(restored, 1, group).await
}

/// Makes a new cluster from a backup, and starts it as node `id` of `restored`, which must have no directory. The power may
/// fail during the first attempt.
pub(crate) async fn restore(
    scene: &Scene,
    restored: &Cluster,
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
    if scene.chance.one_in(2) {
        machine.disk().cut_power_after(scene.below(110) as u32);
    }
    let mut is_repeated = false;
    loop {
        let address = address.clone();
        let restore = async move { Backup::open(FILE).await?.restore(directory(), id, &address, None).await };
        match machine.start().run(restore).await {
            // The first attempt was complete.
            Some(Err(BackupError::Directory { reason }))
                if is_repeated && reason.contains("\"openraft-store\"") =>
            {
                break;
            }
            Some(done) => break done.map_err(|error| error.to_string())?,
            None => scene.count(Event::InterruptedTool, 0),
        }
        is_repeated = true;
    }
    // What the tool has reported is durable.
    machine.cut_power();
    first_start(scene, restored, id).await?;
    ask(restored, id, async |node| node.ready().await).await
}
