//! Starts replicas that have lost their snapshot, as soon as another member sends one.
//!
//! The node's start must not wait for this. A node serves its peers only after it has started, so nodes that
//! lack the snapshots of different groups would wait for each other.

use std::sync::Arc;
use std::time::Duration;

use openraft_adapters::RaftTypeConfig;
use openraft_engine::Backoff;

use crate::concurrent::for_each;
use crate::lifecycle::replicas::Replicas;
use crate::running::address::announce_address;
use crate::upkeep::round::UpkeepRound;

/// The pause after each attempt doubles, from the first of these to the second.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(15);

/// Spawns the task, which ends when the groups shut down. It is separate from the main task, because a
/// snapshot may take minutes to arrive.
pub(super) fn spawn<C: RaftTypeConfig>(replicas: &Arc<Replicas<C>>) {
    let weak = Arc::downgrade(replicas);
    let env = replicas.parts.env.clone();
    replicas.parts.env.spawn("group-restoring", async move {
        let mut backoff = Backoff::new(PAUSE_MIN, PAUSE_MAX);
        while let Some(round) = UpkeepRound::next(&weak, &env).await {
            let replicas = &round.replicas;
            let groups = replicas.lock().all_restoring();
            // After a shutdown there is no next round.
            let _ =
                replicas.changes.until_stopped(for_each(groups, |(group, _)| restore(replicas, group))).await;
            drop(round);
            env.sleep(backoff.next_pause()).await;
        }
    });
}

/// Tries once more to start the replica, unless its group was destroyed meanwhile.
async fn restore<C: RaftTypeConfig>(replicas: &Replicas<C>, group: u64) {
    let Ok(change) = replicas.changes.begin(group) else { return };
    let Some(record) = replicas.lock().waiting(group).cloned() else { return };
    // An error is logged, and stays in the list of groups.
    let Ok(running) = replicas.run(group, record).await else { return };
    drop(change);
    announce_address(&replicas.parts, &running).await;
}
