//! All nodes lose power under load, and the operator makes a new cluster on one of their machines, by a restore or a
//! recovery. Clients live through this, and keep all addresses. Then the old nodes come back.
//!
//! A client must follow to the new cluster, and must never be served by the old one again. A write that it had in doubt
//! must not run in both. Old nodes must stop for good, unless they have a leader.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use futures::FutureExt;
use futures::future::{join, join_all};
use openraft_adapters::simulation::sleep;
use openraft_node::api::Effect;
use openraft_node::{Client, Consistency};
use parking_lot::Mutex;

use crate::ask::{ask, confirmed_state, peek};
use crate::book::Group;
use crate::branches::Branch;
use crate::excuses::Waiver;
use crate::faults::heal_lines;
use crate::ledger::{Ledger, Write};
use crate::meetings::Event;
use crate::planned::placement;
use crate::proxy::Borrowed;
use crate::scene::{SECOND, Scene, directory};
use crate::{backups, fencing, recovery};

/// One for each client. The other clients of a run do not use these.
const KEYS: [u8; 4] = [10, 11, 12, 13];
/// No earlier part of a run uses this number.
const NEW_GROUP: u64 = 1_000;
/// What a node says that has stopped for the new cluster.
const REPLACED: &str = "has replaced its cluster";

/// Names of writes, by group.
type Names = BTreeMap<u64, BTreeSet<u64>>;

struct Story<'a> {
    scene: &'a Scene,
    /// The node on whose machine the new cluster runs.
    heir: u64,
    /// The clients use this group, and the group 0.
    group: u64,
    /// The machine of the clients.
    clients: IpAddr,
    notes: Mutex<Notes>,
}

/// What the clients and the operator tell each other.
#[derive(Default)]
struct Notes {
    /// The new cluster exists. No old node runs from then on, until all clients have followed.
    is_replaced: bool,
    is_over: bool,
    /// The writes that wait for their outcome, each with its group.
    pending: BTreeSet<(u64, u64)>,
    /// Only those since the cluster was replaced.
    acknowledged: Names,
    refused: BTreeSet<u64>,
    /// The keys of the clients that have such an acknowledged write.
    followed: BTreeSet<u8>,
}

/// The cluster must be in order, and nothing else may use it or start its nodes.
pub(crate) async fn replace_cluster(scene: &Scene) -> Result<(), String> {
    let (heir, machine) = (scene.any_present(0), Borrowed(scene.cluster.world().machine()));
    let group = scene.pick(scene.groups_of(heir).into_iter().skip(1)).unwrap_or(0);
    let heir = placement::pin(scene, heir, group).await;
    let story = Story { scene, heir, group, clients: machine.0.address(), notes: Mutex::default() };
    let program = machine.0.start();
    let connect = |key: u8| {
        let group = if key.is_multiple_of(2) { 0 } else { group };
        // Only with a plan does a node pass on requests for a group that it does not have.
        let nodes = if scene.settings.planned.is_some() { scene.members() } else { scene.holders(group) };
        let addresses = nodes.into_iter().map(|id| scene.cluster.address(id).to_string());
        let addresses: Vec<_> = addresses.collect();
        let client = program.call(|| {
            let client = scene.settings.credentials.give_to_client(Client::connect(addresses));
            client.group(group).within(scene.millis(8_000, 20_000))
        });
        (client, group, key)
    };
    let clients = KEYS.map(connect);
    for (client, _, key) in &clients {
        let read = async || client.read(*key, Consistency::Linearizable).await.map_err(|it| it.to_string());
        scene.until("a first read", read).await;
    }
    let work: Vec<_> = clients.iter().map(|(client, group, key)| story.work(client, *group, *key)).collect();
    let operating = story.operate().inspect(|_| story.notes.lock().is_over = true);
    let (_, operated) = join(join_all(work), operating.boxed()).await;
    program.call(|| drop(clients));
    let (old, kept) = operated?;
    story.judge(old, kept).await
}

/// What the clients do.
impl Story<'_> {
    async fn work(&self, client: &Client<Ledger>, group: u64, key: u8) {
        let scene = self.scene;
        // Both are of the new cluster.
        let (mut last, mut in_doubt) = (None, BTreeSet::new());
        while !self.notes.lock().is_over {
            sleep(scene.millis(20, 600)).await;
            if last.is_some() && scene.chance.one_in(2) {
                // The new cluster has only one node, so no read is stale.
                let how = if scene.chance.one_in(2) { Consistency::Stale } else { Consistency::Linearizable };
                if let Ok(found) = client.read(key, how).await
                    && found != last
                    && found.is_none_or(|found| !in_doubt.contains(&found))
                {
                    scene.fail(format!(
                        "a client has written {last:?} to the new cluster, and reads {found:?}"
                    ));
                }
                continue;
            }
            let write = Write { key, ..scene.new_write() };
            let (name, begins_in_new) = (write.name, self.notes.lock().is_replaced);
            self.notes.lock().pending.insert((group, name));
            let outcome = client.write(write).await.map_err(|error| error.code().effect());
            let mut notes = self.notes.lock();
            notes.pending.remove(&(group, name));
            match outcome {
                Ok(_) | Err(Effect::Done) if notes.is_replaced => {
                    notes.acknowledged.entry(group).or_default().insert(name);
                    notes.followed.insert(key);
                    last = Some(name);
                }
                Ok(_) | Err(Effect::Done) => {}
                Err(Effect::Unknown) => in_doubt.extend(begins_in_new.then_some(name)),
                Err(_) => _ = notes.refused.insert(name),
            }
        }
    }

    /// Checks what the new cluster has got since its start. The `old` cluster had applied these writes, and the new
    /// one has begun with the `kept` ones.
    async fn judge(&self, old: Names, kept: Names) -> Result<(), String> {
        let (scene, notes) = (self.scene, std::mem::take(&mut *self.notes.lock()));
        for (group, kept) in kept {
            let read = || confirmed_state(&scene.cluster, self.heir, group);
            let state = scene.until(format!("reading the group {group}"), read).await;
            let due = notes.acknowledged.get(&group).cloned().unwrap_or_default();
            let checked = Group::default().check(&state, &due);
            checked.map_err(|what| format!("in the group {group}, the new cluster has {what}"))?;
            let (old, new) = (&old[&group], &state.names - &kept);
            if let Some(name) = old.intersection(&new).next() {
                return Err(format!(
                    "the write {name} was executed in the old cluster, and again in the new one"
                ));
            }
            // A recovery may also keep entries that were never committed. So the kept ones do not count.
            let revived = kept.difference(old).filter(|name| notes.refused.contains(name));
            scene.waive_times(Waiver::RefusedWriteRevived, revived.count());
            if let Some(name) = old.union(&new).find(|name| notes.refused.contains(name)) {
                return Err(format!(
                    "the write {name} was executed, and its client was told that it was not"
                ));
            }
        }
        Ok(())
    }
}

/// What happens to the cluster.
impl Story<'_> {
    fn groups(&self) -> BTreeSet<u64> {
        [0, self.group].into()
    }

    fn cut_clients_from_heir(&self) {
        self.scene.lines().cut(self.clients, self.scene.cluster.address(self.heir).ip());
    }

    /// Returns the writes that the old cluster had applied, and those with which the new one has begun.
    async fn operate(&self) -> Result<(Names, Names), String> {
        let Self { scene, heir, .. } = *self;
        sleep(scene.millis(1_000, 2_000)).await;
        let before_backup = recovery::applied_on(scene, heir);
        let backup = match scene.takes(Branch::Restore, 2) {
            true => backups::take(scene, heir).await,
            false => None,
        };
        if backup.is_none() && !scene.chance.one_in(4) {
            scene.tell(format_args!("node {heir} is cut off"));
            scene.cluster.partition(&[heir]);
        }
        sleep(scene.millis(0, 3_000)).await;
        let (old, on_heir, earlier) = self.lose_all_nodes().await;
        let due = if backup.is_some() { before_backup } else { on_heir };
        heal_lines(scene);
        self.cut_clients_from_heir();
        let event = if let Some(backup) = backup {
            scene.tell(format_args!("a backup is restored on the machine of node {heir}"));
            scene.cluster.machine(heir).disk().remove(directory());
            backups::restore(scene, &scene.cluster, heir, backup).await?;
            Event::FollowedRestore
        } else {
            scene.tell(format_args!("node {heir} is recovered on its machine"));
            recovery::recover_in_place(scene, heir).await?;
            Event::FollowedRecovery
        };
        let mut kept = Names::new();
        for group in self.groups() {
            let tokens = || fencing::check(scene, &scene.cluster, (heir, group), &earlier);
            scene.until("reading the tokens", tokens).await;
            let read = || confirmed_state(&scene.cluster, heir, group);
            let state = scene.until(format!("reading the group {group}"), read).await;
            due.get(&group)
                .into_iter()
                .try_for_each(|due| recovery::check(scene, heir, group, &state, due))?;
            kept.insert(group, state.names);
        }
        self.notes.lock().is_replaced = true;
        heal_lines(scene);
        self.create_group(&earlier).await;
        let have_followed = async || match self.notes.lock().followed.len() {
            count if count == KEYS.len() => Ok(()),
            count => Err(format!("only {count} have")),
        };
        scene.until("waiting until the clients have followed", have_followed).await;
        scene.count(event, 0);
        self.come_back().await?;
        Ok((old, kept))
    }

    /// Cuts the power of all nodes, if possible while the reply to a write is on its way. Returns what they had applied,
    /// what the heir had, and their tokens.
    async fn lose_all_nodes(&self) -> (Names, Names, fencing::Highest) {
        let (scene, members) = (self.scene, self.scene.members());
        for id in &members {
            scene.lines().slow_down(self.clients, scene.cluster.address(*id).ip(), scene.millis(100, 400));
        }
        let is_applied = |&(group, name): &(u64, u64)| {
            let has_it = |id| peek(&scene.cluster, (id, group), |state| state.names.contains(&name));
            members.iter().any(|id| has_it(*id) == Some(true))
        };
        sleep(SECOND).await;
        for _ in 0..200 {
            let pending = self.notes.lock().pending.clone();
            if pending.iter().any(is_applied) {
                scene.count(Event::WriteInDoubtAtCut, 0);
                break;
            }
            sleep(SECOND / 50).await;
        }
        let applied: Vec<_> = members.iter().map(|id| recovery::applied_on(scene, *id)).collect();
        let of_group = |group| applied.iter().filter_map(|it| it.get(&group)).flatten().copied().collect();
        let old = self.groups().into_iter().map(|group| (group, of_group(group))).collect();
        let (on_heir, earlier) =
            (recovery::writes_on(scene, self.heir), fencing::highest(scene, &scene.cluster));
        scene.tell("all nodes lose power");
        members.iter().for_each(|id| scene.cluster.crash(*id));
        (old, on_heir, earlier)
    }

    /// The new cluster cannot know whether the old one has had a group with this number. So its tokens must be high too.
    async fn create_group(&self, earlier: &fencing::Highest) {
        let Self { scene, heir, .. } = *self;
        let create = || ask(&scene.cluster, heir, async |node| node.groups().lead(NEW_GROUP).await.map(drop));
        scene.until("creating a group in the new cluster", create).await;
        let earlier = [(NEW_GROUP, earlier[&0])].into();
        let tokens = || fencing::check(scene, &scene.cluster, (heir, NEW_GROUP), &earlier);
        scene.until("reading the tokens of a new group", tokens).await;
    }

    /// Starts old nodes. For a while, the clients reach only these.
    async fn come_back(&self) -> Result<(), String> {
        let Self { scene, heir, group, .. } = *self;
        let mut old: Vec<u64> = scene.members().into_iter().filter(|id| *id != heir).collect();
        // The first ones are no majority of the group 0, but may be one of the other group.
        old.sort_by_key(|id| !scene.holders(group).contains(id));
        let (few, others) = old.split_at((scene.holders(0).len() - 1) / 2);
        self.cut_clients_from_heir();
        if scene.takes(Branch::OldClusterLives, 2) {
            self.let_old_cluster_live(&old).await?;
            others.iter().for_each(|id| scene.cluster.crash(*id));
        } else {
            scene.tell(format_args!("the old nodes {few:?} come back, and reach only each other"));
            scene.cluster.partition(few);
            few.iter().for_each(|id| scene.cluster.launch(*id));
            sleep(scene.millis(3_000, 12_000)).await;
        }
        heal_lines(scene);
        for &id in few {
            let has_stopped = async || match scene.cluster.look(id, |_| ()) {
                Err(down) if down.to_string().contains(REPLACED) => Ok(()),
                Err(down) => Err(down.to_string()),
                Ok(()) => Err("it runs on, although it reaches the new cluster".to_owned()),
            };
            scene
                .within(60 * SECOND, format!("waiting until the old node {id} has stopped"), has_stopped)
                .await?;
            scene.cluster.crash(id);
            match scene.cluster.restart(id).await {
                Err(down) if down.to_string().contains(REPLACED) => scene.count(Event::StoppedOldNode, 0),
                other => {
                    return Err(format!("the old node {id} has stopped, and its next start gives {other:?}"));
                }
            }
        }
        Ok(())
    }

    /// The `old` nodes are a majority. They must go on, because the operator may only be trying a backup.
    async fn let_old_cluster_live(&self, old: &[u64]) -> Result<(), String> {
        let scene = self.scene;
        scene.tell("all old nodes come back");
        // The first one finds the new cluster before it has a leader.
        scene.cluster.launch(old[0]);
        sleep(scene.millis(0, 5_000)).await;
        old[1..].iter().for_each(|id| scene.cluster.launch(*id));
        // That is longer than a node without a leader waits before it stops.
        sleep(20 * SECOND).await;
        for id in old {
            let runs = scene.cluster.look(*id, |_| ());
            runs.map_err(|down| format!("the old cluster has a majority, and {down}"))?;
        }
        scene.until("writing to the old cluster", || scene.write(old[0], 0)).await;
        scene.count(Event::LivingOldCluster, 0);
        Ok(())
    }
}
