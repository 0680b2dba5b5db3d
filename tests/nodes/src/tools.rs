//! The commands that an operator or a probe may give at any time.

use std::io::Write as _;
use std::path::Path;

use futures::TryStreamExt;
use openraft_adapters::system::fs::{self, File};
use openraft_node::{Backup, BackupError, Consistency, Node};

use crate::faults::victim;
use crate::ledger::Ledger;
use crate::meetings::Event;
use crate::scene::{Admits, Scene, ask, cluster_in, confirmed_state, directory, group_of, raft_of};

#[derive(Clone, Copy, Debug)]
pub(crate) enum Tool {
    Backup,
    Snapshot,
    Transfer,
    RaiseVersion,
    Ready,
}

impl Tool {
    pub(crate) const ALL: [Self; 5] =
        [Self::Backup, Self::Snapshot, Self::Transfer, Self::RaiseVersion, Self::Ready];
}

pub(crate) async fn call(scene: Scene, number: u64, tool: Tool) {
    let (id, group) = (victim(&scene), scene.pick(scene.groups()).unwrap_or(0));
    if scene.book().twin == Some((group, id)) {
        return;
    }
    let to = scene.pick(scene.holders(group));
    let order = async move |node: Node<Ledger>| match tool {
        Tool::Snapshot => {
            let raft = raft_of(&node, group).ok_or("no replica")?;
            raft.trigger().snapshot().await.map(drop).map_err(|fatal| fatal.to_string())
        }
        Tool::Transfer if group == 0 => {
            node.transfer_leader(to).await.map(drop).map_err(|error| error.to_string())
        }
        Tool::Transfer => {
            group_of(&node, group)?.transfer_leader(to).await.map(drop).map_err(|error| error.to_string())
        }
        _ => node.raft_node().raise_version(None).await.map(drop).map_err(|error| error.to_string()),
    };
    match tool {
        Tool::Backup => {
            // Like a script that saves the state after each of its changes.
            let rounds = 1 + scene.below(3);
            for round in 1..=rounds {
                let write = scene.new_write();
                let name = write.name;
                if ask(&scene.cluster, id, async |node| node.write(write).await).await.is_ok() {
                    scene.book().groups.entry(0).or_default().acknowledged.insert(name);
                }
                back_up(&scene, number, id, round == rounds).await;
            }
        }
        Tool::Ready => probe(&scene, id).await,
        Tool::Snapshot | Tool::Transfer | Tool::RaiseVersion => {
            scene.tell(format_args!("{number}: node {id} gets the order {tool:?} for the group {group}"));
            // Each may be refused.
            let _ = ask(&scene.cluster, id, order).await;
        }
    }
}

/// A node that says that it is ready has all writes that were acknowledged before it was asked.
async fn probe(scene: &Scene, id: u64) {
    let due = scene.acknowledged(0);
    let ready =
        async |node: Node<Ledger>| node.raft_node().check_ready().await.map(|()| node.peek(Ledger::clone));
    if let Ok(state) = ask(&scene.cluster, id, ready).await {
        scene.check(format_args!("node {id}, which says that it is ready,"), 0, &state, &due);
    }
}

/// Takes a backup. With `restores`, restores it on another machine, and checks that it has every write that
/// was acknowledged before it was asked for.
async fn back_up(scene: &Scene, number: u64, id: u64, restores: bool) {
    scene.tell(format_args!("{number}: a backup is taken from node {id}"));
    let groups_of_node =
        || scene.groups().into_iter().skip(1).filter(|group| scene.sound_holders(*group).contains(&id));
    let (due, groups): (_, Vec<_>) = (scene.acknowledged(0), groups_of_node().collect());
    let take = async |node: Node<Ledger>| {
        let pieces = node.raft_node().backup(Consistency::Linearizable).await?;
        Ok::<_, BackupError>(pieces.try_collect::<Vec<_>>().await?.concat())
    };
    let bytes = match scene.cluster.on(id, take).await {
        Ok(Ok(bytes)) => bytes,
        Ok(Err(BackupError::HasGroups { .. })) => return scene.count(Event::RefusedBackup, 0),
        _ => return,
    };
    scene.count(Event::Backup, 0);
    if let Some(group) = groups_of_node().find(|group| groups.contains(group)) {
        scene.fail(format!("the backup of node {id} lacks its group {group}"));
    }
    if !restores {
        return;
    }
    match restore(scene, bytes).await {
        Ok(state) => scene.check(format_args!("the backup of node {id}"), 0, &state, &due),
        Err(cause) => scene.fail(format!("the backup of node {id} cannot be restored: {cause}")),
    }
}

/// The state of a new cluster that is made from a backup. The power may fail during the first attempt.
async fn restore(scene: &Scene, bytes: Vec<u8>) -> Result<Ledger, String> {
    const FILE: &str = "/backup";
    let restored = cluster_in(scene.cluster.world(), vec![1], &scene.settings, &scene.chance, Admits::Nobody);
    let (machine, address) = (restored.machine(1), restored.address(1).to_string());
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
        let restore = async move { Backup::open(FILE).await?.restore(directory(), 1, &address, None).await };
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
    restored.restart(1).await.map_err(|down| down.to_string())?;
    ask(&restored, 1, async |node| node.ready().await).await?;
    confirmed_state(&restored, 1, 0).await
}
