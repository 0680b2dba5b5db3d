//! Spreads the leaders of the groups over the nodes. After a node was restarted, the others lead its groups; without this, they
//! would go on doing so.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use openraft_adapters::{RaftTypeConfig, VoteOf};
use openraft_core::Raft;
use openraft_engine::Timestamp;

use crate::multi::{Inner, MultiRaft, for_each};

/// How long a node leads a group before it hands over by itself. This keeps a node that fails repeatedly from getting
/// its groups back each time.
const STAYS: Duration = Duration::from_secs(300);

/// The voter that should lead a group. If all groups have the same voters and consecutive numbers, each voter leads the same number
/// of them. The result depends on the group alone, so the nodes need not agree on it.
///
/// ```
/// use std::collections::BTreeSet;
/// use openraft_multi::preferred_leader;
///
/// let voters = BTreeSet::from([1, 2, 3]);
/// let leaders: Vec<u64> = (1..=6).filter_map(|group| preferred_leader(group, &voters)).collect();
/// assert_eq!(leaders, [2, 3, 1, 2, 3, 1]);
/// ```
pub fn preferred_leader<NID: Copy>(group: u64, voters: &BTreeSet<NID>) -> Option<NID> {
    let at = group.checked_rem(voters.len() as u64)?;
    voters.iter().nth(usize::try_from(at).ok()?).copied()
}

/// Since when this node leads a group, and under which vote.
pub(crate) struct Leading<C: RaftTypeConfig>(BTreeMap<u64, (VoteOf<C>, Timestamp)>);

impl<C: RaftTypeConfig> Default for Leading<C> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<C: RaftTypeConfig> Leading<C> {
    /// Hands over the groups that this node has led for long enough.
    pub(crate) async fn spread(&mut self, inner: &Inner<C>) {
        let now = inner.parts.env.now();
        let mut misplaced = inner.misplaced();
        let mut since = BTreeMap::new();
        misplaced.retain(|(group, raft, _)| {
            let vote = raft.metrics().borrow().vote;
            let known = self.0.get(group).filter(|(led, _)| *led == vote);
            let begun = known.map_or(now, |(_, begun)| *begun);
            since.insert(*group, (vote, begun));
            now.since(begun) >= STAYS
        });
        self.0 = since;
        hand_over::<C>(misplaced).await;
    }
}

/// A group that this node leads, and the node that should lead it.
type Misplaced<C> = (u64, Raft<C>, <C as RaftTypeConfig>::NodeId);

impl<C: RaftTypeConfig> Inner<C> {
    /// The groups that this node leads although another voter should, which answers, can be dialled and has the whole log.
    fn misplaced(&self) -> Vec<Misplaced<C>> {
        let undialled = (self.parts.undialled)();
        let groups = self.lock();
        let found = groups.running.iter().filter_map(|(group, running)| {
            let metrics = running.raft.metrics();
            let metrics = metrics.borrow();
            let membership = &metrics.membership.membership;
            let ([voters], true) = (membership.voters(), metrics.current_leader == Some(metrics.id)) else {
                return None;
            };
            let to = preferred_leader(*group, voters).filter(|to| !undialled.contains(to))?;
            let ready = |follower: &openraft_core::FollowerMetrics<C>| {
                follower.reachable && follower.matched >= metrics.committed
            };
            metrics.followers.get(&to).is_some_and(ready).then(|| (*group, running.raft.clone(), to))
        });
        found.collect()
    }
}

/// Hands over these groups, and returns how many have another leader now.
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

impl<C: RaftTypeConfig> MultiRaft<C> {
    /// Hands over the groups that this node leads and another one [should lead](preferred_leader), if that one answers, has the
    /// whole log and is not [undialled](crate::MultiParts::undialled). Returns how many groups have another leader now. With
    /// [`MultiParts::spread_leaders`](crate::MultiParts::spread_leaders), nodes do this by themselves.
    ///
    /// # Cancellation
    /// If the future is dropped, some groups may still get another leader.
    pub async fn spread_leaders(&self) -> usize {
        hand_over::<C>(self.inner.misplaced()).await
    }
}
