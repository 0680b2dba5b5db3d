//! Slows the writers of slots that are being copied to another group, so that the copy can catch up with them.
//!
//! The driver of the move sets a [`Pace`] on every replica of the source, and renews it. The leader then lets one write to those
//! slots through per interval. The slots take turns, so a quiet one hardly waits behind a busy one. Writes to slots outside the
//! copy never wait here.
//!
//! A pace is only a hint, kept in memory. If it is lost, or outlives its move, nothing but speed is affected.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use openraft_adapters::Env;
use openraft_engine::Timestamp;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::host::Host;

/// A pace ends unless it is renewed within this time, so it does not outlast a driver that has failed.
pub(crate) const PACE_LIFETIME: Duration = Duration::from_secs(10);
/// How soon a waiting write notices that the pace has changed.
const RECHECK_INTERVAL: Duration = Duration::from_millis(50);

/// How fast some slots may be written. This is a wire format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Pace {
    pub(crate) slots: RangeInclusive<u16>,
    /// The time between two writes. Zero lifts the limit.
    pub(crate) interval: Duration,
}

/// A node has at most one pace, because the plan copies one range of slots at a time.
#[derive(Default)]
pub(crate) struct Pacing {
    /// Lets every write avoid the locks.
    is_set: AtomicBool,
    current: Mutex<Option<Current>>,
    /// The writes to each slot queue for its lock, in the order of their arrival.
    queues: Mutex<BTreeMap<u16, Arc<tokio::sync::Mutex<()>>>>,
    /// When the last write was let through. The first write of each slot queues for this lock.
    last_write_at: tokio::sync::Mutex<Option<Timestamp>>,
}

struct Current {
    group: u64,
    pace: Pace,
    expires_at: Timestamp,
}

impl Pacing {
    pub(crate) fn on(host: &Host) -> &Self {
        host.features.get()
    }

    pub(crate) fn is_set(&self) -> bool {
        self.is_set.load(Ordering::Relaxed)
    }

    /// Replaces the node's pace.
    pub(crate) fn set(&self, now: Timestamp, group: u64, pace: Pace) {
        let mut current = self.current.lock();
        self.is_set.store(!pace.interval.is_zero(), Ordering::Relaxed);
        if current.as_ref().is_some_and(|current| current.pace.slots != pace.slots) || pace.interval.is_zero()
        {
            self.queues.lock().clear();
        }
        *current = Some(Current { group, pace, expires_at: now + PACE_LIFETIME });
    }

    /// Waits until a write to `slot` of `group` may be proposed. A caller that gives up loses only its place in the queue.
    pub(crate) async fn wait_for_turn(&self, env: &Env, group: u64, slot: u16) {
        if self.interval_of(env.now(), group, slot).is_zero() {
            return;
        }
        let queue = self.queues.lock().entry(slot).or_default().clone();
        let _first_in_slot = queue.lock().await;
        let mut last_write_at = self.last_write_at.lock().await;
        while let Some(last) = *last_write_at {
            let now = env.now();
            let remaining = self.interval_of(now, group, slot).saturating_sub(now.since(last));
            if remaining.is_zero() {
                break;
            }
            env.sleep(remaining.min(RECHECK_INTERVAL)).await;
        }
        *last_write_at = Some(env.now());
    }

    fn interval_of(&self, now: Timestamp, group: u64, slot: u16) -> Duration {
        match &*self.current.lock() {
            Some(current) if now >= current.expires_at => {
                self.is_set.store(false, Ordering::Relaxed);
                Duration::ZERO
            }
            Some(current) if current.group == group && current.pace.slots.contains(&slot) => {
                current.pace.interval
            }
            _ => Duration::ZERO,
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// After how many seconds each of these concurrent writes to a group and a slot is let through.
    async fn delays(pacing: &Pacing, env: &Env, writes: &[(u64, u16)]) -> Vec<u64> {
        let started = env.now();
        let waits = writes.iter().map(|&(group, slot)| async move {
            pacing.wait_for_turn(env, group, slot).await;
            env.now().since(started).as_secs()
        });
        join_all(waits).await
    }

    #[tokio::test(start_paused = true)]
    async fn only_writes_to_the_paced_slots_wait_and_they_keep_their_order() {
        let env = Env::tokio();
        let pacing = Pacing::default();
        pacing.set(env.now(), 1, Pace { slots: 5..=6, interval: SECOND });
        assert_eq!(delays(&pacing, &env, &[(1, 5), (1, 6), (1, 7), (2, 5), (1, 5)]).await, [0, 1, 0, 0, 2]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_quiet_slot_overtakes_the_queue_of_a_busy_one() {
        let env = Env::tokio();
        let pacing = Pacing::default();
        pacing.set(env.now(), 1, Pace { slots: 5..=6, interval: SECOND });
        assert_eq!(delays(&pacing, &env, &[(1, 5), (1, 5), (1, 5), (1, 5), (1, 6)]).await, [0, 1, 3, 4, 2]);
    }

    #[tokio::test(start_paused = true)]
    async fn waiting_writes_are_released_when_the_pace_is_lifted_or_expires() {
        let env = Env::tokio();
        let pacing = Pacing::default();
        let slow = Pace { slots: 5..=5, interval: 100 * SECOND };
        pacing.set(env.now(), 1, slow.clone());
        assert_eq!(delays(&pacing, &env, &[(1, 5); 3]).await, [0, 10, 10]);
        assert!(!pacing.is_set());

        pacing.set(env.now(), 1, slow.clone());
        let lifting = async {
            env.sleep(2 * SECOND).await;
            pacing.set(env.now(), 1, Pace { interval: Duration::ZERO, ..slow });
        };
        assert_eq!(futures::join!(delays(&pacing, &env, &[(1, 5); 2]), lifting).0, [2, 2]);
    }
}
