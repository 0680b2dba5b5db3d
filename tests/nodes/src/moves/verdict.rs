//! The checks of a cluster without faults.

use openraft_adapters::Env;
use openraft_adapters::simulation::sleep;
use openraft_node::{Client, Consistency, ReadError, SlotMap, SlotSet, Verdict, slot_of};

use super::operator::{resize_to_the_end, until_at_rest};
use super::site::{Site, State};
use super::users::{self, Way, with_each_key};
use super::{Checked, SECOND};
use crate::meetings::Event;

/// The writes that a cluster must have: all that were acknowledged before an instant, except in some slots.
pub(super) struct Due {
    pub(super) before: u64,
    pub(super) except: SlotSet,
}

impl Due {
    pub(super) fn all() -> Self {
        Self { before: u64::MAX, except: SlotSet::default() }
    }
}

/// Waits until the nodes call the cluster healthy. A replica that differs fails at once.
pub(super) async fn until_healthy(site: &Site) -> Checked {
    let is_decided = async || {
        let health = site.ask(async |node| Ok::<_, String>(node.raft_node().groups_health(2 * SECOND).await));
        let health = health.await?;
        if health.verdict == Some(Verdict::Healthy) || !health.differing.is_empty() {
            Ok(health.differing)
        } else {
            Err(format!("{}: {:?}", health.summary, health.faults()))
        }
    };
    let differing = site.until("getting healthy", is_decided).await?;
    if differing.is_empty() { Ok(()) } else { Err(format!("replicas differ: {differing:?}")) }
}

/// The plan gives each slot to one group. So each group must serve exactly what the plan gives it.
async fn check_owners(site: &Site, client: &Client<State>) -> Checked {
    let agree = async || {
        for (group, planned) in site.plan()?.slots.owners() {
            let served = match client.group(group).read(None, Consistency::Linearizable).await {
                Ok(answer) => answer.served.ok_or_else(|| format!("the group {group} checks no keys"))?,
                Err(ReadError::Moved { .. }) => SlotSet::default(),
                Err(error) => return Err(format!("the group {group}: {error}")),
            };
            if served != planned {
                return Err(format!(
                    "the group {group} serves the slots {served}, and should serve {planned}"
                ));
            }
        }
        Ok(())
    };
    site.until("serving each slot in one group", agree).await
}

/// Checks every register. Then it writes to those that are empty, and to some others, whose versions must go on rising.
async fn check_keys(site: &Site, client: &Client<State>, due: &Due) -> Checked {
    with_each_key(async |key: String| {
        let read = async || users::read(site, Way::Client(client), &key).await;
        let register = site.until(&format!("reading {key}"), read).await?;
        let before = if due.except.contains(slot_of(key.as_bytes())) { 0 } else { due.before };
        site.record.borrow().check(&key, &register, before)?;
        site.record.borrow_mut().go_on_from(&key, &register);
        if register.value.is_none() || site.chance.one_in(5) {
            users::set(site, client, &key).await?;
        }
        Ok(())
    })
    .await
}

/// A watcher that has seen a lost write must be told, also if its slot has moved since the plan had these `slots`. Then it goes on.
async fn check_watchers(site: &Site, client: &Client<State>, slots: &SlotMap) -> Checked {
    let now = site.slots().await?;
    let lost = site.record.borrow().lost.clone();
    for (key, version) in lost {
        let (watcher, slot) = (client.key(&key), slot_of(key.as_bytes()));
        let beyond = async |version| {
            Env::tokio().timeout(20 * SECOND, Box::pin(watcher.applied_beyond(version))).await.ok()
        };
        let told = beyond(version).await;
        if !matches!(told, Some(Err(ReadError::HistoryCut(_)))) {
            return Err(format!("a watcher has seen the lost version {version} of {key}, and gets {told:?}"));
        }
        let anew =
            beyond(0).await.and_then(Result::ok).ok_or(format!("a watcher of {key} cannot begin anew"))?;
        users::set(site, client, &key).await?;
        if let told @ (None | Some(Err(_))) = beyond(anew).await {
            return Err(format!("a watcher of {key} has begun anew at {anew}, and gets {told:?}"));
        }
        if slots.group_of(slot) != now.group_of(slot) {
            site.count(Event::CutAfterMove);
        }
    }
    Ok(())
}

/// The cluster has what is `due`, and keeps it through one more resize.
pub(super) async fn check(site: &Site, due: &Due) -> Checked {
    let client = site.connect::<State>(10 * SECOND);
    until_at_rest(site).await?;
    check_owners(site, client.get()).await?;
    check_keys(site, client.get(), due).await?;
    let slots = site.slots().await?;
    resize_to_the_end(site).await?;
    check_owners(site, client.get()).await?;
    check_watchers(site, client.get(), &slots).await?;
    check_keys(site, client.get(), &Due::all()).await?;
    users::list(site, client.get()).await?;
    // The replicas compare their states twice in this time.
    sleep(7 * SECOND).await;
    until_healthy(site).await
}
