//! Starts replicas that have lost their snapshot, as soon as another member sends one.
//!
//! The node's start must not wait for this. A node serves its peers only after it has started, so nodes that lack the snapshots of
//! different groups would wait for each other.

use std::sync::Arc;
use std::time::Duration;

use openraft_adapters::RaftTypeConfig;

use crate::GroupError;
use crate::multi::{Inner, for_each};
use crate::upkeep::UpkeepRound;

/// The pause after each attempt is a second longer than the one before, up to this.
const PAUSE_MAX: Duration = Duration::from_secs(15);
/// How often a caller checks whether its replica has started.
const CHECK_EVERY: Duration = Duration::from_millis(100);

/// Starts the task, which ends with the groups. It is not part of `upkeep`, because a snapshot may take minutes to arrive.
pub(crate) fn spawn<C: RaftTypeConfig>(inner: &Arc<Inner<C>>) {
    let (weak, env) = (Arc::downgrade(inner), inner.parts.env.clone());
    inner.parts.env.spawn("group-restoring", async move {
        let mut pause = Duration::ZERO;
        while let Some(round) = UpkeepRound::next(&weak, &env).await {
            let inner = &round.inner;
            let groups: Vec<u64> = inner.lock().restoring.keys().copied().collect();
            // After a shutdown there is no next round.
            let _ = inner.changes.until_stopped(for_each(groups, |group| inner.restore(group))).await;
            drop(round);
            env.sleep(pause).await;
            pause = (pause + Duration::from_secs(1)).min(PAUSE_MAX);
        }
    });
}

impl<C: RaftTypeConfig> Inner<C> {
    /// Tries once more to start the replica, unless its group was destroyed meanwhile.
    async fn restore(&self, group: u64) {
        let Ok(change) = self.changes.begin(group) else { return };
        let Some(record) = self.lock().restoring.get(&group).cloned() else { return };
        // An error is logged, and stays in the list of groups.
        let Ok(running) = self.run(group, record).await else { return };
        drop(change);
        self.tell_address(&running).await;
    }

    /// Waits while this node's replica of the group lacks its snapshot, and while one that has failed is being removed.
    pub(crate) async fn restored(&self, group: u64) -> Result<(), GroupError> {
        let is_undecided = || {
            let is_changed = self.changes.include(group);
            let groups = self.lock();
            groups.restoring.contains_key(&group) || (is_changed && groups.failed.contains_key(&group))
        };
        while is_undecided() {
            self.changes.until_stopped(self.parts.env.sleep(CHECK_EVERY)).await?;
        }
        Ok(())
    }
}
