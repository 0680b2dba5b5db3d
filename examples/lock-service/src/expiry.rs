//! The leader's job: it ends locks whose time is over.
#![allow(clippy::disallowed_methods)] // A program may use tokio's clock.

use std::collections::BTreeMap;
use std::time::Duration;

use openraft_node::Leader;
use tokio::time::{Instant, sleep};

use crate::{Answer, Command, Locks, Query};

/// How often the job looks at the locks while there are any.
const PAUSE: Duration = Duration::from_millis(100);

/// Counts each lock's time on this node's clock, from when it first sees its last renewal. So a lock never ends
/// early, and lasts longer if the leader changes.
pub async fn end_expired_locks(leader: Leader<Locks>) {
    let (mut seen, mut index) = (BTreeMap::new(), 0);
    loop {
        if let Ok(Answer::Locks(locks)) = leader.read(Query::Locks).await {
            let since = |renewed| (renewed, seen.get(&renewed).copied().unwrap_or_else(Instant::now));
            seen = locks.iter().map(|(_, lock)| since(lock.renewed)).collect();
            if locks.is_empty() {
                index = leader.applied_beyond(index).await;
            }
            for (name, lock) in locks {
                if seen[&lock.renewed].elapsed() >= Duration::from_millis(lock.ttl_ms) {
                    // If this fails, the next round tries again.
                    let _ = leader.write(Command::Expire { name, renewed: lock.renewed }).await;
                }
            }
        }
        sleep(PAUSE).await;
    }
}
