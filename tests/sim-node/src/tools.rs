//! The commands that an operator or a probe may give at any time.

use openraft_node::Node;

use crate::application::Application;
use crate::ask::{ask, ask_group, state_of};
use crate::faults::victim;
use crate::ledger::Ledger;
use crate::meetings::Event;
use crate::scene::Scene;
use crate::{backups, features};

#[derive(Clone, Copy, Debug)]
pub(crate) enum Tool {
    Backup,
    /// A backup of which one source is behind, and the others are cut off.
    BackupBesideCut,
    Snapshot,
    Transfer,
    RaiseVersion,
    /// Only in runs whose application has versions.
    RaiseAppVersion,
    /// Switches it on or off.
    RequireToken,
    Ready,
}

impl Tool {
    pub(crate) const ALL: [Self; 7] = [
        Self::Backup,
        Self::BackupBesideCut,
        Self::Snapshot,
        Self::Transfer,
        Self::RaiseVersion,
        Self::RequireToken,
        Self::Ready,
    ];
}

pub(crate) async fn call<A: Application>(scene: Scene<A>, number: u64, tool: Tool) {
    let (id, group) = (victim(&scene), scene.pick(scene.groups()).unwrap_or(0));
    if scene.book().twin == Some((group, id)) {
        return;
    }
    scene.tell(format_args!("{number}: node {id} gets the order {tool:?} for the group {group}"));
    let (cluster, to, is_on) = (&scene.cluster, scene.pick(scene.holders(group)), scene.chance.one_in(2));
    // Each may be refused.
    match tool {
        Tool::BackupBesideCut => backups::from_a_source_that_is_behind(&scene, group).await,
        Tool::Backup => backups::after_each_write(&scene, id).await,
        Tool::Ready => {
            if let Some(scene) = scene.of_ledger() {
                probe(scene, id).await
            }
        }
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
        Tool::RaiseAppVersion => features::raise_app_version(&scene, id).await,
    }
}

pub(crate) async fn take_snapshot<A: Application>(scene: Scene<A>, id: u64, group: u64) {
    ask_group(&scene.cluster, (id, group), async |replica| replica.raft().trigger().snapshot().await)
        .await
        .ok();
}

pub(crate) async fn raise_version<A: Application>(scene: &Scene<A>, id: u64) {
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
