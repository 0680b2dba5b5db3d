//! The leader's job: it ends locks whose time is over.
#![allow(clippy::disallowed_methods)] // A program may use tokio's clock.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use openraft_node::{Leader, WriteError};
use tokio::time::{Instant, sleep};

use crate::{Answer, Command, Locks, Query};

/// How often the job looks at the locks while there are any.
const PAUSE: Duration = Duration::from_millis(100);
const MAX_LOCKS_PER_COMMAND: usize = 1_000;

/// Counts each lock's time on this node's clock, from when it first sees its last renewal. So a lock never ends
/// early, and lasts longer if the leader changes.
pub async fn end_expired_locks(leader: Leader<Locks>) {
    let (mut first_seen, mut index) = (BTreeMap::new(), 0);
    loop {
        if let Ok(Answer::Locks(locks)) = leader.read(Query::Locks).await {
            let since = |renewed| (renewed, first_seen.get(&renewed).copied().unwrap_or_else(Instant::now));
            first_seen = locks.iter().map(|(_, lock)| since(lock.renewed)).collect();
            if locks.is_empty() {
                index = leader.applied_beyond(index).await;
            }
            let expired = locks.into_iter().filter(|(_, lock)| {
                first_seen[&lock.renewed].elapsed() >= Duration::from_millis(lock.ttl_ms)
            });
            let expired: Vec<_> = expired.map(|(name, lock)| (name, lock.renewed)).collect();
            for locks in expired.chunks(MAX_LOCKS_PER_COMMAND) {
                // If a write fails, the next round tries again.
                if let Err(WriteError::Refused { .. }) =
                    leader.write(Command::ExpireAll { locks: locks.to_vec() }).await
                {
                    // The version of the application is not raised yet.
                    join_all(
                        locks
                            .iter()
                            .cloned()
                            .map(|(name, renewed)| leader.write(Command::Expire { name, renewed })),
                    )
                    .await;
                }
            }
        }
        sleep(PAUSE).await;
    }
}
