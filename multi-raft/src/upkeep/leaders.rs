//! Spreads the leaders of the groups over the nodes. After a node restarts, the others lead its groups, and
//! without this they would keep doing so.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use litemap::LiteMap;
use openraft_adapters::{RaftTypeConfig, VoteOf};
use openraft_engine::Timestamp;

use crate::concurrent::for_each;
use crate::erased::raft::AnyRaft;
use crate::lifecycle::replicas::Replicas;
use crate::placement::preferred_leader;

/// How long a node leads a group before it transfers it automatically. This keeps a node that fails
/// repeatedly from getting its groups back each time.
const MIN_TENURE: Duration = Duration::from_secs(300);

/// Since when this node leads a group, and under which vote.
pub(super) struct Leading<C: RaftTypeConfig>(LiteMap<u64, (VoteOf<C>, Timestamp)>);

impl<C: RaftTypeConfig> Default for Leading<C> {
    fn default() -> Self {
        Self(LiteMap::new())
    }
}

impl<C: RaftTypeConfig> Leading<C> {
    /// Hands over the groups that this node has led for long enough.
    pub(super) async fn spread(&mut self, replicas: &Replicas<C>) {
        let now = replicas.parts.env.now();
        let mut misplaced = find_misplaced(replicas);
        let mut since = LiteMap::new();
        misplaced.retain(|(group, raft, _)| {
            let vote = raft.metrics().borrow().vote;
            let known = self.0.get(group).filter(|(led, _)| *led == vote);
            let begun = known.map_or(now, |(_, begun)| *begun);
            let is_due = now.since(begun) >= MIN_TENURE;
            // Writes wait during a transfer, and a replica without a state refuses every one. So after an
            // attempt, the tenure starts over.
            since.insert(*group, (vote, if is_due { now } else { begun }));
            is_due
        });
        self.0 = since;
        hand_over::<C>(misplaced).await;
    }
}

/// A group that this node leads, and the node that should lead it.
type Misplaced<C> = (u64, Arc<dyn AnyRaft<C>>, <C as RaftTypeConfig>::NodeId);

/// The groups that this node leads although another voter should, provided that this voter responds, accepts
/// connections and has every committed entry.
fn find_misplaced<C: RaftTypeConfig>(replicas: &Replicas<C>) -> Vec<Misplaced<C>> {
    let undialled = (replicas.parts.undialled)();
    let groups = replicas.lock();
    let found = groups.all_running().filter_map(|running| {
        let group = running.group;
        let metrics = running.raft.metrics().borrow();
        let membership = &metrics.membership.membership;
        let [voters] = membership.voters() else { return None };
        if metrics.current_leader != Some(metrics.id) {
            return None;
        }
        let chosen = (replicas.parts.chosen_leader)(group).filter(|to| voters.contains(to));
        let to = chosen.or_else(|| preferred_leader(group, voters)).filter(|to| !undialled.contains(to))?;
        let follower = metrics.followers.get(&to)?;
        let is_ready = follower.reachable && follower.matched >= metrics.committed;
        is_ready.then(|| (group, running.raft.clone(), to))
    });
    found.collect()
}

/// Transfers the leadership of these groups, and returns how many transfers succeeded.
async fn hand_over<C: RaftTypeConfig>(misplaced: Vec<Misplaced<C>>) -> usize {
    let moved = &AtomicUsize::new(0);
    for_each(misplaced, |(group, raft, to)| async move {
        match raft.transfer_leader(Some(to)).await {
            Ok(()) => drop(moved.fetch_add(1, Ordering::Relaxed)),
            Err(error) => tracing::debug!(group, %to, %error, "the group keeps its leader for now"),
        }
    })
    .await;
    moved.load(Ordering::Relaxed)
}

/// See [`MultiRaft::spread_leaders`](crate::MultiRaft::spread_leaders).
pub(crate) async fn spread_now<C: RaftTypeConfig>(replicas: &Replicas<C>) -> usize {
    hand_over::<C>(find_misplaced(replicas)).await
}
