//! The job that runs on the leader and releases expired locks.
#![allow(clippy::disallowed_methods)] // An application may use tokio's clock.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use openraft_node::{Leader, WriteError};
use tokio::time::{Instant, sleep};

use crate::{Answer, Command, Locks, Query};

/// How often the job checks the locks while there are any.
const PAUSE: Duration = Duration::from_millis(100);
const MAX_LOCKS_PER_COMMAND: usize = 1_000;

/// Releases locks whose TTL has passed.
///
/// The TTL is measured on this node's clock, from when the job first sees the lock's latest renewal. So a lock
/// never expires early, but it lasts longer if the leader changes.
pub async fn end_expired_locks(leader: Leader<Locks>) {
    // When each renewal was first seen, by its log index.
    let mut first_seen: BTreeMap<u64, Instant> = BTreeMap::new();
    let mut applied_index = 0;
    loop {
        if let Ok(Answer::Locks(locks)) = leader.read(Query::Locks).await {
            let previous = std::mem::take(&mut first_seen);
            for (_, lock) in &locks {
                let since = previous.get(&lock.renewed).copied().unwrap_or_else(Instant::now);
                first_seen.insert(lock.renewed, since);
            }
            if locks.is_empty() {
                applied_index = leader.applied_beyond(applied_index).await;
            }
            let mut expired = Vec::new();
            for (name, lock) in locks {
                if first_seen[&lock.renewed].elapsed() >= Duration::from_millis(lock.ttl_ms) {
                    expired.push((name, lock.renewed));
                }
            }
            release(&leader, &expired).await;
        }
        sleep(PAUSE).await;
    }
}

/// Releases locks, each given by its name and the log index of its latest renewal.
async fn release(leader: &Leader<Locks>, expired: &[(String, u64)]) {
    for locks in expired.chunks(MAX_LOCKS_PER_COMMAND) {
        // If a write fails, the next round tries again.
        let result = leader.write(Command::ExpireAll { locks: locks.to_vec() }).await;
        if let Err(WriteError::Refused { .. }) = result {
            // The application version has not been raised yet, so fall back to one command per lock.
            let commands = locks.iter().cloned().map(|(name, renewed)| Command::Expire { name, renewed });
            join_all(commands.map(|command| leader.write(command))).await;
        }
    }
}
