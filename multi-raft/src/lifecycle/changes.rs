//! Tracks the changes in progress: groups that are being created, left or destroyed.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::future::BoxFuture;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use crate::error::GroupError;

/// At most one change of each group at a time, and none after [`stop`](Changes::stop).
#[derive(Clone, Default)]
pub(crate) struct Changes(Arc<SharedChanges>);

#[derive(Default)]
struct SharedChanges {
    state: Mutex<ChangesState>,
    /// Wakes waiters in order of arrival. Tokio's `watch` uses a random order, which would make simulations
    /// irreproducible.
    changed: Notify,
}

#[derive(Default)]
struct ChangesState {
    groups: BTreeSet<u64>,
    /// How many upkeep rounds are in progress.
    rounds: usize,
    stopped: bool,
}

/// A change in progress. It ends when this is dropped.
pub(crate) struct Change {
    changes: Changes,
    /// `None`: a round of upkeep.
    group: Option<u64>,
}

impl Drop for Change {
    fn drop(&mut self) {
        match self.group {
            Some(group) => _ = self.changes.state().groups.remove(&group),
            None => self.changes.state().rounds -= 1,
        }
        self.changes.0.changed.notify_waiters();
    }
}

impl Changes {
    fn state(&self) -> MutexGuard<'_, ChangesState> {
        self.0.state.lock()
    }

    /// Begins a change, unless another one of this group is under way.
    pub(crate) fn begin(&self, group: u64) -> Result<Change, GroupError> {
        let mut state = self.state();
        if state.stopped {
            return Err(GroupError::Stopped);
        }
        if !state.groups.insert(group) {
            return Err(GroupError::Busy { group });
        }
        Ok(Change { changes: self.clone(), group: Some(group) })
    }

    /// Begins a round of upkeep, unless the changes are stopped. It counts as a change, of no particular
    /// group.
    pub(crate) fn begin_round(&self) -> Option<Change> {
        let mut state = self.state();
        if state.stopped {
            return None;
        }
        state.rounds += 1;
        Some(Change { changes: self.clone(), group: None })
    }

    /// Refuses all further changes.
    pub(crate) fn stop(&self) {
        self.state().stopped = true;
        self.0.changed.notify_waiters();
    }

    pub(crate) fn are_stopped(&self) -> bool {
        self.state().stopped
    }

    /// Whether a change of this group is under way.
    pub(crate) fn is_under_way(&self, group: u64) -> bool {
        self.state().groups.contains(&group)
    }

    /// Waits until no change is under way.
    pub(crate) async fn all_ended(&self) {
        self.wait_until(|state| state.groups.is_empty() && state.rounds == 0).await;
    }

    async fn wait_until(&self, reached: fn(&ChangesState) -> bool) {
        loop {
            // Register before the check, so that no change is missed.
            let changed = self.0.changed.notified();
            if reached(&self.state()) {
                return;
            }
            changed.await;
        }
    }

    fn stopped(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.wait_until(|state| state.stopped))
    }

    /// Runs `work`, but cancels it as soon as the changes are stopped.
    pub(crate) fn until_stopped<'a, T: Send + 'a>(
        &'a self,
        work: impl Future<Output = T> + Send + 'a,
    ) -> impl Future<Output = Result<T, GroupError>> + Send + 'a {
        self.boxed_until_stopped(Box::pin(work))
    }

    /// Takes a box, so that it is not compiled again for each kind of work.
    async fn boxed_until_stopped<T>(&self, work: BoxFuture<'_, T>) -> Result<T, GroupError> {
        tokio::select! {
            biased;
            () = self.stopped() => Err(GroupError::Stopped),
            done = work => Ok(done),
        }
    }
}
