//! The operator of a group: creates it, adds and removes replicas, writes to it and reads it, and sometimes
//! destroys it.

use std::collections::BTreeSet;
use std::time::Duration;

use openraft_adapters::simulation::sleep;
use openraft_core::ReadPolicy;
use openraft_engine::{ClusterId, Replica};
use openraft_multi::{GroupError, Raft};
use rand::Rng;

use super::super::kv::Action;
use super::nodes::{Nodes, address};
use super::{Types, known_members, twins};

/// How long the operator waits for the answer to a call.
pub(super) const PATIENCE: Duration = Duration::from_secs(30);

/// What the operator and the clients of a group know.
#[derive(Debug, Default)]
pub(super) struct GroupHistory {
    /// The id of the group. Any other group with its number is a twin.
    pub(super) id: Option<ClusterId>,
    /// A replica whose data was lost, and which may still be a member.
    pub(super) lost: Option<Replica<u64>>,
    /// The numbers from 1 to this one were sent to the group.
    pub(super) sent: u64,
    /// How many reads were answered.
    pub(super) reads: u64,
    pub(super) acknowledged: BTreeSet<u64>,
    /// The nodes that the operator has told to leave, except those known to be members when it destroyed the group.
    pub(super) may_have_left: BTreeSet<u64>,
    pub(super) end: End,
}

impl GroupHistory {
    /// The replica of this node, if it is known to be one of the group and not of a twin.
    pub(super) fn replica(&self, nodes: &Nodes, id: u64, group: u64) -> Option<Raft<Types>> {
        nodes.replica(id, group).filter(|replica| replica.group_id == self.id).map(|replica| replica.raft)
    }

    /// The nodes whose replicas take themselves for the leader.
    pub(super) fn leaders(&self, nodes: &Nodes, group: u64) -> Vec<(u64, Raft<Types>)> {
        let replicas = nodes.ids().into_iter().filter_map(|id| Some((id, self.replica(nodes, id, group)?)));
        replicas.filter(|(id, raft)| raft.metrics().borrow().current_leader == Some(*id)).collect()
    }

    /// The nodes that every leader has in its membership. It is empty without a leader.
    fn certain_members(&self, nodes: &Nodes, group: u64) -> BTreeSet<u64> {
        let memberships = self.leaders(nodes, group).into_iter().map(|(_, leader)| known_members(&leader));
        memberships.reduce(|common, members| &common & &members).unwrap_or_default()
    }

    /// Checks a state that must have all writes that were acknowledged so far.
    pub(super) fn judge(&self, written: &[u64]) -> Result<(), String> {
        let found: BTreeSet<u64> = written.iter().copied().collect();
        if found.len() != written.len() {
            return Err(format!("a write was carried out twice: {written:?}"));
        }
        if found.last() > Some(&self.sent) {
            return Err(format!("it has writes of a twin: {written:?}"));
        }
        let lost: Vec<_> = self.acknowledged.difference(&found).collect();
        if lost.is_empty() { Ok(()) } else { Err(format!("it has lost {lost:?}, which it had acknowledged")) }
    }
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
    while nodes
        .call(home, PATIENCE, |multi| async move { multi.lead(group).await })
        .await
        .is_none_or(|led| led.is_err())
    {
        sleep(Duration::from_secs(1)).await;
    }
    history.id = twins::recorded_id(nodes, home, group);
    nodes.observer.note(format!("group {group} is there, on n{home}"));
    let mut had_twins = false;
    while !over() {
        let id = any();
        let told = match nodes.chance.draw(|rng| rng.random_range(0..50)) {
            0..10 => {
                let others = ids.iter().filter(|other| **other != id).map(|other| address(*other)).collect();
                let join = |multi: openraft_multi::MultiRaft<_>| async move {
                    multi.join(group, others).await.map(drop)
                };
                (format!("n{id} joins"), nodes.call(id, PATIENCE, join).await)
            }
            10..15 => {
                let leave = |multi: openraft_multi::MultiRaft<_>| async move { multi.leave(group).await };
                history.may_have_left.insert(id);
                (format!("n{id} leaves"), nodes.call(id, PATIENCE, leave).await)
            }
            15 => {
                let destroy = |multi: openraft_multi::MultiRaft<_>| async move { multi.destroy(group).await };
                let is_member = history.replica(nodes, id, group).is_some();
                let members = history.certain_members(nodes, group);
                let told = nodes.call(id, PATIENCE, destroy).await;
                match &told {
                    // This node has no replica, so it cannot destroy the group.
                    Some(Err(GroupError::NoReplica { .. })) => {}
                    // A replica that is still joining may have found a twin.
                    Some(Ok(())) if is_member || !had_twins => history.end = End::Destroyed,
                    _ => history.end = End::Open,
                }
                if history.end != End::Lives {
                    history.may_have_left = &history.may_have_left - &members;
                }
                (format!("n{id} destroys"), told)
            }
            // This is long enough for the group to rest.
            16 => {
                sleep(nodes.chance.micros(1_000_000, 300_000_000)).await;
                continue;
            }
            17..19 => {
                had_twins = true;
                twins::create(nodes, group, id, &mut history).await;
                for _ in 0..nodes.chance.draw(|rng| rng.random_range(0..20)) {
                    write(nodes, group, &mut history).await;
                    read(nodes, group, any(), &mut history).await;
                    sleep(nodes.chance.micros(1_000, 5_000_000)).await;
                }
                while !over() && !twins::clear_up(nodes, group, &history).await {
                    sleep(Duration::from_secs(1)).await;
                }
                history.lost.take_if(|_| !over());
                continue;
            }
            19..27 => {
                read(nodes, group, id, &mut history).await;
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
    for (id, raft) in history.leaders(nodes, group) {
        history.sent += 1;
        let number = history.sent;
        let change = super::change(Action::Put(number.to_string()));
        if nodes.call(id, PATIENCE, |_| async move { raft.client_write(change).await.is_ok() }).await
            == Some(true)
        {
            history.acknowledged.insert(number);
            return;
        }
    }
    sleep(Duration::from_millis(100)).await;
}

/// Makes a linearizable read on this node, and checks what it sees.
async fn read(nodes: &Nodes, group: u64, id: u64, history: &mut GroupHistory) {
    let Some((raft, state)) = history.replica(nodes, id, group).zip(nodes.state(id, group)) else { return };
    let read =
        |_| async move { raft.ensure_linearizable(ReadPolicy::Follower).await.ok().map(|_| state.get()) };
    let Some(Some(seen)) = nodes.call(id, PATIENCE, read).await else { return };
    history.reads += 1;
    let seen: Vec<u64> = seen.0.iter().map(|number| number.parse().expect("a number was written")).collect();
    if let Err(what) = history.judge(&seen) {
        nodes.observer.fail(format!("group {group}: a read on node {id} shows that {what}"));
    }
}
