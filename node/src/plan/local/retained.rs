//! Releases the rows that this node's replicas have deleted and still retain, once they cannot be the last copy.
//!
//! That is when their owner confirms that it has lost nothing, or when they are in a durable file. For as long as the owner
//! does not answer, they stay where they are. No log entry waits for any of this. "Late deletions" in
//! `docs/internals/slots.md` has the whole picture.

use std::collections::BTreeMap;
use std::time::Duration;

use openraft_client::{ReadError, SlotSet};
use openraft_engine::{Backoff, Timestamp};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::Planning;
use super::departures::{Departure, Rows};
use super::keyed::Keyed;
use crate::host::replica::Replica;
use crate::plan::stored::copies::{SlotCopy, Stage};
use crate::plan::stored::deletions::{Retained, Selection};
use crate::safeguards::space::ballast;

/// The pauses between attempts while some rows cannot be released.
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5));
/// A replica that has been unable to release its rows for this long logs a warning.
const WARN_AFTER: Duration = Duration::from_secs(30);

/// The replicas of this node that may retain rows, by group. This is known even if their state has become unreadable.
#[derive(Default)]
pub(crate) struct RetainingReplicas {
    replicas: Mutex<BTreeMap<u64, Retaining>>,
    /// Wakes up [`run`].
    changed: Notify,
}

#[derive(Clone, Default, PartialEq, Eq)]
struct Retaining {
    slots: SlotSet,
    /// Counts the calls of [`RetainingReplicas::add`].
    additions: u64,
}

impl RetainingReplicas {
    /// Call this once readers can see that the replica of `group` retains rows of `slots`.
    pub(crate) fn add(&self, group: u64, slots: &SlotSet) {
        let mut replicas = self.replicas.lock();
        let retaining = replicas.entry(group).or_default();
        retaining.slots = &retaining.slots | slots;
        retaining.additions += 1;
        self.changed.notify_one();
    }

    /// Includes all slots of which the replica of `group` retains rows.
    pub(crate) fn slots(&self, group: u64) -> SlotSet {
        self.replicas.lock().get(&group).map(|retaining| retaining.slots.clone()).unwrap_or_default()
    }

    /// Forgets `group`, unless it has retained more rows since it was `seen`.
    fn remove(&self, group: u64, seen: &Retaining) {
        let mut replicas = self.replicas.lock();
        if replicas.get(&group) == Some(seen) {
            replicas.remove(&group);
        }
    }
}

impl Planning {
    /// The deleted rows that the local replica of `group` has not released yet.
    pub(crate) async fn retained(&self, group: u64) -> Result<Vec<Retained>, ReadError> {
        match &self.keyed {
            Some(keyed) => keyed.retained(group).await,
            None => Ok(Vec::new()),
        }
    }
}

/// Why a replica still retains rows.
#[derive(Debug, thiserror::Error)]
enum Kept {
    #[error("the owner of slots {0} has not confirmed yet that it has their rows")]
    Unconfirmed(SlotSet),
    #[error("they will be set aside once the group has deleted the rest")]
    StillDeleting,
    #[error("they may be the only copy, and cannot be set aside: {0}")]
    NotSaved(ReadError),
    #[error("{0}")]
    State(ReadError),
}

/// Since when a replica has been unable to release its rows.
enum Delay {
    Since(Timestamp),
    Reported,
}

/// Never returns.
pub(crate) async fn run(node: &Replica, planning: &Planning) {
    let keyed = planning.keyed.as_deref().expect("only an application with keys gets here");
    let retaining = &keyed.departures().retaining;
    let mut delays = BTreeMap::new();
    let mut backoff = RETRY_BACKOFF;
    loop {
        let replicas = retaining.replicas.lock().clone();
        for (group, seen) in replicas {
            let releaser = Releaser { node, planning, keyed, group };
            match releaser.release_all().await {
                Ok(()) => {
                    retaining.remove(group, &seen);
                    delays.remove(&group);
                }
                Err(reason) => {
                    let now = node.host.env.now();
                    let delay = delays.entry(group).or_insert(Delay::Since(now));
                    if matches!(*delay, Delay::Since(since) if now >= since + WARN_AFTER) {
                        tracing::warn!(group, %reason, "deleted rows still take disk space on this node");
                        *delay = Delay::Reported;
                    }
                }
            }
        }

        if delays.is_empty() {
            backoff = RETRY_BACKOFF;
            retaining.changed.notified().await;
        } else {
            // Either way, it is time for the next attempt.
            let _ = node.host.env.timeout(backoff.next_pause(), retaining.changed.notified()).await;
        }
    }
}

struct Releaser<'a> {
    node: &'a Replica,
    planning: &'a Planning,
    keyed: &'a dyn Keyed,
    group: u64,
}

impl Releaser<'_> {
    /// Releases as much as it can. Succeeds if nothing is left of what the replica retained at the time of the call.
    async fn release_all(&self) -> Result<(), Kept> {
        if !self.keyed.has_tables(self.group) {
            // The replica has stopped. If it starts again, it reports what it retains.
            return Ok(());
        }
        let mut outcome = Ok(());
        for retained in self.keyed.retained(self.group).await.map_err(Kept::State)? {
            outcome = outcome.and(self.release(retained).await);
        }
        outcome
    }

    async fn release(&self, retained: Retained) -> Result<(), Kept> {
        if !retained.is_saved {
            ballast::release_for_group_0(&self.node.host).await;
            match Departure::of_retained(&retained).judge(self.node, self.planning).await {
                Some(Rows::Safe) => {}
                Some(Rows::MayBeLost) => self.save(&retained).await?,
                None => return Err(Kept::Unconfirmed(retained.slots)),
            }
        }
        self.keyed.release(self.group, retained).await.map_err(Kept::State)
    }

    async fn save(&self, retained: &Retained) -> Result<(), Kept> {
        // Waiting for the last slice gives one file, instead of one for each slice.
        let copies = SlotCopy::in_table(&self.planning.tables.table(self.group)).unwrap_or_default();
        if copies.iter().any(|copy| copy.stage == Stage::Deleting { since: retained.since }) {
            return Err(Kept::StillDeleting);
        }
        let dir = self.node.host.rejoining.dir.path().expect("tables are in a data directory");
        let rows = Selection::Retained(retained.clone());
        self.keyed.set_aside(self.group, rows, dir.to_owned()).await.map_err(Kept::NotSaved)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_that_retains_more_of_the_same_slots_during_a_release_is_not_forgotten() {
        let retaining = RetainingReplicas::default();
        let slots = SlotSet::from(3..=3);
        retaining.add(1, &slots);
        let seen = retaining.replicas.lock()[&1].clone();

        retaining.add(1, &slots);
        retaining.remove(1, &seen);

        assert_eq!(retaining.slots(1), slots);
    }
}
