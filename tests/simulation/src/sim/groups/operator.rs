//! The operator of a group: creates it, adds and removes replicas, writes to it, and sometimes destroys it.

use std::collections::BTreeSet;
use std::time::Duration;

use openraft_multi::GroupError;
use rand::Rng;

use super::super::clock::sleep;
use super::super::kv::Action;
use super::nodes::{Nodes, address};

/// How long the operator waits for the answer to a call.
const PATIENCE: Duration = Duration::from_secs(30);

/// What the operator and the clients of a group know.
#[derive(Debug, Default)]
pub(super) struct GroupHistory {
    pub(super) sent: u64,
    pub(super) acknowledged: BTreeSet<u64>,
    pub(super) end: End,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum End {
    /// The operator has not asked to destroy the group.
    #[default]
    Lives,
    /// The operator has asked, and does not know whether the group was destroyed.
    Open,
    Destroyed,
}

/// Operates a group until the run has had this many steps.
pub(super) async fn tend(nodes: &Nodes, group: u64, steps: u64) -> GroupHistory {
    let mut history = GroupHistory::default();
    let ids = nodes.ids();
    let any = || ids[nodes.chance.draw(|rng| rng.random_range(0..ids.len()))];
    let over = || nodes.observer.steps() >= steps || nodes.observer.violation().is_some();
    let home = any();
    // Create the group on the same node each time: another node would create another group.
    while nodes
        .call(home, PATIENCE, |multi| async move { multi.lead(group).await })
        .await
        .is_none_or(|led| led.is_err())
    {
        sleep(Duration::from_secs(1)).await;
    }
    nodes.observer.note(format!("group {group} is there, on n{home}"));
    while !over() {
        let id = any();
        let told = match nodes.chance.draw(|rng| rng.random_range(0..40)) {
            0..10 => {
                let others = ids.iter().filter(|other| **other != id).map(|other| address(*other)).collect();
                let join = |multi: openraft_multi::MultiRaft<_>| async move {
                    multi.join(group, others).await.map(drop)
                };
                (format!("n{id} joins"), nodes.call(id, PATIENCE, join).await)
            }
            10..15 => {
                let leave = |multi: openraft_multi::MultiRaft<_>| async move { multi.leave(group).await };
                (format!("n{id} leaves"), nodes.call(id, PATIENCE, leave).await)
            }
            15 => {
                let destroy = |multi: openraft_multi::MultiRaft<_>| async move { multi.destroy(group).await };
                let told = nodes.call(id, PATIENCE, destroy).await;
                match &told {
                    // This node has no replica, so it cannot destroy the group.
                    Some(Err(GroupError::NoReplica { .. })) => {}
                    Some(Ok(())) => history.end = End::Destroyed,
                    _ => history.end = End::Open,
                }
                (format!("n{id} destroys"), told)
            }
            // This is long enough for the group to rest.
            16 => {
                sleep(nodes.chance.micros(1_000_000, 300_000_000)).await;
                continue;
            }
            _ => {
                write(nodes, group, &mut history).await;
                continue;
            }
        };
        nodes.observer.note(format!("group {group}: {}: {:?}", told.0, told.1));
        if let Some(Err(error @ GroupError::Failed { .. })) = &told.1 {
            nodes.observer.fail(format!("{}: {error}", told.0));
        }
        if history.end != End::Lives {
            break;
        }
        sleep(nodes.chance.micros(1_000, 5_000_000)).await;
    }
    history
}

/// Writes a new number to the leader of the group.
async fn write(nodes: &Nodes, group: u64, history: &mut GroupHistory) {
    for id in nodes.ids() {
        let leads = nodes.multi(id).and_then(|multi| multi.group(group)).is_some_and(|raft| {
            let metrics = raft.metrics();
            let leader = metrics.borrow().current_leader;
            leader == Some(id)
        });
        if !leads {
            continue;
        }
        history.sent += 1;
        let number = history.sent;
        let change = super::change(Action::Put(number.to_string()));
        let write = |multi: openraft_multi::MultiRaft<super::Types>| async move {
            match multi.group(group) {
                Some(raft) => raft.client_write(change).await.is_ok(),
                None => false,
            }
        };
        if nodes.call(id, PATIENCE, write).await == Some(true) {
            history.acknowledged.insert(number);
            return;
        }
    }
    sleep(Duration::from_millis(100)).await;
}
