//! What services build on a node: a job for the leader, a limit on the state, and versions of the application.

use std::collections::BTreeSet;

use futures::channel::oneshot;
use openraft_adapters::Env;
use openraft_node::api::Effect;
use openraft_node::{Leader, WriteError};
use rand::Rng;
use rand::rngs::SmallRng;

use crate::application::Application;
use crate::ask::ask;
use crate::clients::KEYS;
use crate::doctor::{Stop, Stopped};
use crate::ledger::{Ballast, Ledger, POSITION, Write, Written};
use crate::meetings::Event;
use crate::planned::placement::current_holder;
use crate::scene::{Builder, Scene, WeakScene};

/// The versions of the application that the old program knows, and the new one.
const OLD: u16 = 1;
pub(crate) const NEW: u16 = 2;

/// Most heavy writes fill a state.
const STATE_LIMIT: u64 = 20_000;

/// Which of them a seed has switched on.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Features {
    pub(crate) has_job: bool,
    pub(crate) has_limit: bool,
    /// The founders begin with the old program, and get the new one at their next start.
    pub(crate) has_versions: bool,
}

impl Features {
    pub(crate) fn draw(rng: &mut SmallRng) -> Self {
        let [has_job, has_limit, has_versions] = [(); 3].map(|()| rng.random_ratio(1, 3));
        Self { has_job, has_limit, has_versions }
    }

    pub(crate) fn give_to_node(self, scene: &WeakScene, is_old: bool, mut builder: Builder) -> Builder {
        if self.has_job {
            let scene = scene.clone();
            builder = builder.while_leader(move |leader| job(scene.clone(), leader));
        }
        if self.has_limit {
            builder = builder.state_size(Ledger::size).state_limit(STATE_LIMIT, adds_data);
        }
        if self.has_versions {
            builder = builder.app_version(if is_old { OLD } else { NEW }, |write| write.version);
        }
        builder
    }
}

/// Half of the light writes of clients count as deletions.
fn adds_data(write: &Write) -> bool {
    u64::from(write.key) < KEYS && write.size() >= 300
}

/// Writes at the beginning of its term, and once more after its end. The state checks the term of each entry.
async fn job(scene: WeakScene, leader: Leader<Ledger>) {
    let (_running, ended) = oneshot::channel::<()>();
    let (of_late, late, env) = (scene.clone(), leader.clone(), Env::tokio());
    env.clone().spawn("late-write", async move {
        // Nothing is sent.
        let _ = ended.await;
        let Some(pause) = of_late.with(|scene| scene.millis(0, 2_000)) else { return };
        env.sleep(pause).await;
        write_in_term(&of_late, &late).await;
    });
    if let Some(Written { position, .. }) = write_in_term(&scene, &leader).await {
        let applied = leader.applied_beyond(position.index - 1).await;
        let read = leader.read(POSITION).await.ok().flatten();
        scene.with(|scene| {
            match read.is_some_and(|read| read < position.index) || applied < position.index {
                true => scene.fail(format!(
                    "{leader:?} has written at {}, and sees {applied} and {read:?}",
                    position.index
                )),
                false => scene.count(Event::Job, leader.group()),
            }
        });
    }
    std::future::pending().await
}

async fn write_in_term(scene: &WeakScene, leader: &Leader<Ledger>) -> Option<Written> {
    let write = Write { term: Some(leader.token()), ..scene.with(Scene::new_write)? };
    let (name, written) = (write.name, leader.write(write).await);
    if written.as_ref().is_err_and(|error| error.code().effect() == Effect::NotTaken) {
        scene.with(|scene| {
            scene.book().groups.get_mut(&leader.group()).map(|known| known.refused.insert(name))
        });
    }
    written.ok()
}

/// The version rises only to one that the programs of all members know.
pub(crate) async fn raise_app_version<A: Application>(scene: &Scene<A>, id: u64) {
    let to = scene.pick([None, Some(OLD), Some(NEW)]).flatten();
    {
        let ordered = &mut scene.book().app_version_ordered;
        *ordered = to.unwrap_or(NEW).max(*ordered);
    }
    let Ok(raised) = ask(&scene.cluster, id, async move |node| node.raise_app_version(to).await).await else {
        return;
    };
    scene.count(Event::RaisedAppVersion, 0);
    let old = with_old_program(scene, &scene.present(0));
    if raised > OLD && !old.is_empty() {
        scene.fail(format!(
            "the application has the version {raised}, and the nodes {old:?} run the old program"
        ));
    }
    let version = &mut scene.book().app_version;
    *version = raised.max(*version);
}

fn with_old_program<A: Application>(scene: &Scene<A>, nodes: &BTreeSet<u64>) -> BTreeSet<u64> {
    &scene.book().old_programs & nodes
}

/// Checks a write of this `version` that has taken effect.
pub(crate) fn check_version(scene: &Scene, name: u64, version: u16) {
    let ordered = scene.book().app_version_ordered;
    if version > ordered {
        scene.fail(format!(
            "the write {name} needs the version {version}, and nobody has raised it above {ordered}"
        ));
    }
}

/// Restarts the nodes that still run the old program. Only equal programs compare their states.
pub(crate) async fn finish_upgrade(scene: &Scene) {
    for id in with_old_program(scene, &scene.members()) {
        Stopped::by(scene, id, Stop::Shutdown).await;
        let runs = async || scene.cluster.look(id, |_| ()).map_err(|down| down.to_string());
        scene.until(format!("waiting for node {id}"), runs).await;
    }
}

/// Each group takes the commands of the version that was reported, and a full state refuses only what adds data. The
/// cluster must be in order, and the clients quiet.
pub(crate) async fn check(scene: &Scene) {
    let version = scene.book().app_version;
    for group in scene.groups().into_iter().take(4) {
        let id = scene.any_present(group);
        if version > 0 {
            let write = || {
                scene.send(current_holder(scene, id, group), group, Write { version, ..scene.new_write() })
            };
            scene.until(format!("writing a new command to the group {group}"), write).await;
        }
        if scene.settings.features.has_limit {
            check_limit(scene, id, group).await;
        }
    }
}

async fn check_limit(scene: &Scene, id: u64, group: u64) {
    const UNUSED_KEY: u8 = KEYS as u8;
    let write = |key, bytes| Write { key, ballast: Ballast("x".repeat(bytes)), ..scene.new_write() };
    scene
        .until("filling a state", || {
            scene.send(current_holder(scene, id, group), group, write(UNUSED_KEY, STATE_LIMIT as usize))
        })
        .await;
    let is_refused = async || {
        // Its condition never holds, so it would change no key that clients read.
        let more = Write { expect: Some(Some(0)), ..write(0, 300) };
        let add = async move |node: openraft_node::Node<Ledger>| Some(node.group(group)?.write(more).await);
        match scene.cluster.on(current_holder(scene, id, group), add).await {
            Ok(Some(Ok(_))) => {
                scene.fail(format!("the state of the group {group} is full, and takes a write"))
            }
            Ok(Some(Err(WriteError::Refused { .. }))) => scene.count(Event::FullState, group),
            other => return Err(format!("{other:?}")),
        }
        Ok(())
    };
    scene.until("adding to a full state", is_refused).await;
    scene
        .until("emptying a state", || {
            scene.send(current_holder(scene, id, group), group, write(UNUSED_KEY, 0))
        })
        .await;
}
