//! The checks of a cluster without faults.

use std::collections::BTreeMap;

use openraft_adapters::Env;
use openraft_adapters::simulation::sleep;
use openraft_node::tables::View;
use openraft_node::{
    Client, Consistency, ListedRow, Listing, ReadError, SLOTS, SlotMap, SlotSet, StateError, Verdict, slot_of,
};

use super::operator::{resize_to_the_end, until_at_rest};
use super::registers::{LISTED, numbers};
use super::users::{self, User};
use super::{Checked, Register, Scene, State, backups, feeds, hand_made};
use crate::ask::ask_group;
use crate::excuses::Waiver;
use crate::meetings::Event;
use crate::planned::confirmed_plan;
use crate::scene::SECOND;
use crate::workload::{Rows, SUMMARIES, Summary, TABLES};
use crate::{service, watch};

/// Waits until the nodes call the cluster healthy. A replica that differs fails at once.
pub(super) async fn until_healthy(scene: &Scene) {
    let is_healthy = async || {
        let health =
            scene.ask(async |node| Ok::<_, String>(node.raft_node().groups_health(2 * SECOND).await)).await?;
        if !health.differing.is_empty() {
            scene.fail(format!("replicas differ: {:?}", health.differing));
        }
        match health.verdict {
            Some(Verdict::Healthy) => Ok(()),
            _ => Err(format!("{}: {:?}", health.summary, health.faults())),
        }
    };
    scene.until("getting healthy", is_healthy).await;
}

/// What is `served` after a cut must stay, and what it has lost must not come back.
pub(super) fn accept_losses(scene: &Scene, served: &BTreeMap<String, Register>) {
    scene.waive_for_the_run(Waiver::ChecksOffAfterCut);
    for (key, register) in served {
        let effects = scene.record().continue_from(key, register);
        scene.waive_times(Waiver::AllowedLoss, effects.lost);
        scene.waive_times(Waiver::OtherAttemptKept, effects.replaced);
        scene.waive_times(Waiver::RefusedWriteRevived, effects.revived);
    }
    if !scene.record().lost.is_empty() {
        scene.count(Event::AllowedLoss, 0);
    }
}

/// The plan gives each slot to one group. So each group must serve exactly what the plan gives it.
async fn check_owners(scene: &Scene, client: &Client<State>) -> SlotMap {
    let agree = async || {
        let slots = confirmed_plan(scene).await?.slots;
        for (group, planned) in slots.owners() {
            let served = match client.group(group).read(None, Consistency::Linearizable).await {
                Ok(answer) => answer.served.ok_or_else(|| format!("group {group} checks no keys"))?,
                Err(ReadError::Moved { .. }) => SlotSet::default(),
                Err(error) => return Err(format!("group {group}: {error}")),
            };
            if served != planned {
                return Err(format!("group {group} serves the slots {served}, and should serve {planned}"));
            }
        }
        Ok(slots)
    };
    scene.until("serving each slot in one group", agree).await
}

/// A watcher that has seen the lost `version` of `key` must be told. Then it continues.
async fn check_watcher(scene: &Scene, client: &Client<State>, key: &str, version: u64) -> Checked {
    let watcher = client.key(key);
    let beyond = async |version| {
        Env::tokio().timeout(20 * SECOND, Box::pin(watcher.applied_beyond(version))).await.ok()
    };
    let told = beyond(version).await;
    if !matches!(told, Some(Err(ReadError::HistoryCut(_)))) {
        return Err(format!("a watcher has seen the lost version {version} of {key}, and gets {told:?}"));
    }
    let anew = beyond(0).await.and_then(Result::ok).ok_or(format!("a watcher of {key} cannot start over"))?;
    users::set(scene, key).await;
    match beyond(anew).await {
        Some(Ok(_)) => Ok(()),
        told => Err(format!("a watcher of {key} has started over at {anew}, and gets {told:?}")),
    }
}

pub(super) async fn list(scene: &Scene, user: &User, table: &str) -> Vec<ListedRow> {
    let (mut rows, mut next) = (Vec::new(), Some(Listing::of(table).at_most(10 + scene.below(60) as u32)));
    while let Some(listing) = next {
        let page = scene
            .until("listing a table", || user.any_way(scene.any_member()).list(scene, listing.clone()))
            .await;
        rows.extend(page.rows);
        next = page.next;
    }
    rows
}

/// The listings of all tables must have exactly the rows of the registers. Their pages also end within a routing key.
async fn check_listings(scene: &Scene, user: &User) -> Checked {
    let registers = users::read_all(scene).await;
    let mut listed = BTreeMap::<Vec<u8>, Rows>::new();
    for (at, table) in TABLES.into_iter().enumerate() {
        for ListedRow { routing_key, key, value, .. } in list(scene, user, table).await {
            if listed.entry(routing_key).or_default()[at].insert(key, value).is_some() {
                return Err(format!("a listing of {table} repeats a row"));
            }
        }
    }
    let (summaries, values) = (list(scene, user, SUMMARIES).await, list(scene, user, LISTED).await);
    for (key, register) in registers.iter().filter(|(key, _)| !hand_made::has(key)) {
        let is_own = |row: &&ListedRow| row.routing_key == key.as_bytes();
        let summary = Summary::of(register.writes.len(), &listed.remove(key.as_bytes()).unwrap_or_default());
        if !summaries.iter().filter(is_own).map(|row| Summary::decode(&row.value)).eq([summary])
            || !values.iter().filter(is_own).map(|row| numbers(&row.value)[0]).eq(register.value)
        {
            return Err(format!("the listed rows of {key} differ from {register:?}"));
        }
    }
    Ok(())
}

/// Once moves have ended, no replica keeps rows of slots that its group does not serve.
async fn check_leftovers(scene: &Scene) {
    let are_gone = async || {
        for row in confirmed_plan(scene).await?.groups {
            let id = scene.pick(row.voters).ok_or("a group has no voters")?;
            let foreign = ask_group(&scene.cluster, (id, row.group), async |replica| {
                replica.read_with(Consistency::Linearizable, foreign_table).await
            });
            if let Some(table) = foreign.await? {
                return Err(format!("group {} has some in the table {table}", row.group));
            }
        }
        Ok(())
    };
    scene.require(scene.within(90 * SECOND, "waiting for the deletion of moved rows", are_gone).await);
}

fn foreign_table(tables: &View) -> Result<Option<String>, StateError> {
    let (foreign, mut found) =
        (&SlotSet::from(0..=SLOTS - 1) - &tables.slots().cloned().unwrap_or_default(), None);
    tables.limited_to(None).visit_slots(&foreign, |table, _, _, _| {
        found = Some(table.to_owned());
        false
    })?;
    Ok(found)
}

/// The cluster keeps what it has through one more resize, and through a backup or a power failure.
pub(super) async fn check(scene: &Scene) {
    service::until_settled(scene).await;
    let _watch = scene.begin(watch::watch(scene.clone()));
    let user = User::new(scene, scene.members(), 10 * SECOND);
    until_at_rest(scene).await;
    let before = check_owners(scene, user.client()).await;
    feeds::check(scene).await;
    let registers = &users::read_all(scene).await;
    // The versions of these writes must exceed all earlier ones.
    users::with_each_key(scene, |key| async move {
        if registers[&key].value.is_none() || scene.chance.one_in(5) {
            users::set(scene, &key).await;
        }
    })
    .await;
    resize_to_the_end(scene).await;
    let now = check_owners(scene, user.client()).await;
    let mut lost = scene.record().lost.clone();
    // Versions survive a cut only in planned groups.
    let hand_made_keys = lost.extract_if(.., |key, _| hand_made::has(key));
    scene.waive_times(Waiver::WatcherNotChecked, hand_made_keys.count());
    for (key, version) in lost {
        scene.require(check_watcher(scene, user.client(), &key, version).await);
        let slot = slot_of(key.as_bytes());
        if before.group_of(slot) != now.group_of(slot) {
            scene.count(Event::CutAfterMove, 0);
        }
    }
    feeds::check(scene).await;
    check_leftovers(scene).await;
    if scene.chance.one_in(2) {
        backups::check(scene, backups::take(scene).await, scene.chance.one_in(4)).await;
    } else {
        scene.tell("all nodes lose power");
        scene.members().into_iter().for_each(|id| scene.cluster.crash(id));
    }
    // The replicas compare their states in this time.
    sleep(7 * SECOND).await;
    until_healthy(scene).await;
    scene.require(check_listings(scene, &user).await);
    scene.require(scene.record().check_history());
}
