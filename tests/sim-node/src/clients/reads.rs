//! All ways to read. Each answer is judged when it comes: it must show all that was applied anywhere when its call began.

use futures::TryStreamExt;
use openraft_adapters::Env;
use openraft_node::{App, Consistency, DiskApp, Group, ReadError};
use openraft_simulation::history::{Op, Outcome};

use super::User;
use crate::ask::ask_group;
use crate::cancel::Cancellation;
use crate::database;
use crate::ledger::{Ledger, POSITION};
use crate::meetings::Event;
use crate::scene::{SECOND, Scene};

impl User {
    pub(super) async fn read(&mut self, group: u64, key: u8) {
        let Some(id) = self.node_for(group) else { return };
        match self.scene.below(12) {
            0 => self.watch(id, group).await,
            1 => stream(&self.scene, id, group).await,
            2..5 => {
                let least = self.scene.last_applied(group);
                check_position(&self.scene, group, least, self.ask(id, group, POSITION).await);
            }
            _ => self.read_key(id, group, key).await,
        }
    }

    /// Asks a client, or the replica on node `id`.
    async fn ask(&self, id: u64, group: u64, key: u8) -> Option<Option<u64>> {
        let cancellation = Cancellation::draw(&self.scene);
        let how = consistency(&self.scene);
        let answered = if self.has_client(group) && self.scene.chance.one_in(2) {
            cancellation.run(self.client(group).read(key, how)).await.ok()?
        } else {
            let read = async move |replica: Group<Ledger>| cancellation.run(replica.read(key, how)).await;
            ask_group(&self.scene.cluster, (id, group), read).await.ok()?
        };
        answered.ok()
    }

    async fn read_key(&mut self, id: u64, group: u64, key: u8) {
        let least = self.scene.book().groups.get(&group).and_then(|known| known.last_sets.get(&key).copied());
        let at = self.call(Op::Get, group, key, None);
        let found = self.ask(id, group, key).await;
        self.finish(at, if found.is_some() { Outcome::Ok } else { Outcome::Fail }, found);
        self.seen.extend(found.map(|found| ((group, key), found)));
        let Some((least, found)) = least.zip(found) else { return };
        // The entry of a write whose outcome is unknown is judged only with the whole history.
        let index_of = |name| self.scene.book().groups.get(&group)?.indexes.get(&name).copied();
        if found.map_or(Some(0), index_of).is_some_and(|index| index < least) {
            self.scene.fail(format!(
                "a stale read: the key {key} of the group {group} was set at entry {least}, and a later read finds {found:?}"
            ));
        }
    }

    /// Waits for the next entry for a moment. The read after it must show all writes up to there.
    async fn watch(&self, id: u64, group: u64) {
        let (scene, beyond) = (&self.scene, self.scene.last_applied(group));
        let through_client = async {
            let client = self.client(group);
            let applied = client.applied_beyond(beyond).await.ok()?;
            Some((applied, client.read(POSITION, Consistency::Linearizable).await.ok()?))
        };
        let on_replica = async move |replica: Group<Ledger>| {
            let applied = Env::tokio().timeout(SECOND, replica.applied_beyond(beyond)).await.ok()?.ok()?;
            Some((applied, replica.read(POSITION, Consistency::Stale).await.ok()?))
        };
        let seen = if self.has_client(group) && scene.chance.one_in(2) {
            Env::tokio().timeout(SECOND, through_client).await.ok().flatten()
        } else {
            let work = async move |replica| on_replica(replica).await.ok_or("it has seen nothing");
            ask_group(&scene.cluster, (id, group), work).await.ok()
        };
        let Some((applied, position)) = seen else { return };
        if applied <= beyond {
            scene
                .fail(format!("a watcher of the group {group} waits beyond {beyond}, and is told {applied}"));
        }
        let writes = scene.book().groups.get(&group).map(|known| known.indexes.clone()).unwrap_or_default();
        let least = writes.into_values().filter(|index| *index <= applied).max().unwrap_or(beyond);
        check_position(scene, group, least, Some(position));
        scene.count(Event::Watch, group);
    }
}

fn consistency(scene: &Scene) -> Consistency {
    let by_lease = scene.settings.config.lease_reads && scene.chance.one_in(2);
    if by_lease { Consistency::Lease } else { Consistency::Linearizable }
}

async fn ask_replica(scene: &Scene, replica: (u64, u64), key: u8, how: Consistency) -> Option<Option<u64>> {
    ask_group(&scene.cluster, replica, async move |replica| replica.read(key, how).await).await.ok()
}

/// Checks the answer to a read of [`POSITION`], if it has got one.
pub(super) fn check_position(scene: &Scene, group: u64, least: u64, answer: Option<Option<u64>>) {
    match answer.flatten() {
        Some(index) if index < least => scene.fail(format!(
            "a stale read: the group {group} had applied the entry {least}, and a later read sees only {index}"
        )),
        Some(index) => scene.note_applied(group, index),
        None => {}
    }
}

/// Writes through the `new` leader of `group`, and then asks the `old` one, which has not heard of that yet.
pub(crate) async fn ask_deposed_leader(scene: Scene, group: u64, old: u64, new: u64) {
    if scene.write(new, group).await.is_ok() && { scene.book().twin } != Some((group, old)) {
        scene.count(Event::ReadOnDeposedLeader, group);
        let least = scene.last_applied(group);
        check_position(
            &scene,
            group,
            least,
            ask_replica(&scene, (old, group), POSITION, consistency(&scene)).await,
        );
    }
}

/// Has a state on disk streamed, and reads that late. It must be one whole state, or end with an error.
async fn stream(scene: &Scene, id: u64, group: u64) {
    let (due, how, pause) = (scene.acknowledged(group), consistency(scene), scene.millis(0, 500));
    let read = async move |replica: Group<Ledger>| {
        if database::peek(group, |_| ()).is_none() {
            return Ok(None);
        }
        let pieces = replica.stream(how, |view, out| <Ledger as DiskApp>::snapshot(view, out)).await?;
        Env::tokio().sleep(pause).await;
        Ok::<_, ReadError>(Some(pieces.try_collect::<Vec<_>>().await?.concat()))
    };
    let Ok(Some(bytes)) = ask_group(&scene.cluster, (id, group), read).await else { return };
    match <Ledger as App>::restore(&mut &bytes[..]) {
        Ok(state) => scene.check(format_args!("the answer that node {id} has streamed"), group, &state, &due),
        Err(error) => scene.fail(format!("node {id} streams only a part of the group {group}: {error}")),
    }
    scene.count(Event::Stream, group);
}
