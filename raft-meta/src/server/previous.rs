//! Reads the previous versions of recent events, for watchers that ask for `prev_kv`.
//!
//! Such a read may wait for the disk, so `apply` only records where the version is. The first stream that needs it reads it on a
//! query thread, and all others share the result. A sweep hands the versions that it deletes to the hub before any query can see
//! their absence, so a compaction takes nothing from an event in the ring.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use openraft_node::{Consistency, StateError};
use tokio::sync::SetOnce;

use super::Server;
use super::notices::SharedEvent;
use crate::api::KeyValue;
use crate::store::{UnreadVersion, View};

/// An event in the ring, as the watchers that ask for `prev_kv` get it.
pub(super) struct EventWithPrevious {
    plain: Arc<SharedEvent>,
    previous: UnreadVersion,
    /// Whether a stream has started to read the previous version.
    is_claimed: AtomicBool,
    completed: OnceLock<Arc<SharedEvent>>,
    /// Set once it is complete, or the read has failed. A sweep may still complete it after a failure.
    settled: SetOnce<()>,
}

pub(super) enum Completion<'a> {
    Unread,
    Done(&'a Arc<SharedEvent>),
    /// Each watcher must read the event from the store, and finds out there what is wrong.
    Failed,
}

impl EventWithPrevious {
    pub(super) fn new(plain: Arc<SharedEvent>, previous: UnreadVersion) -> Self {
        Self {
            plain,
            previous,
            is_claimed: AtomicBool::new(false),
            completed: OnceLock::new(),
            settled: SetOnce::new(),
        }
    }

    pub(super) fn completion(&self) -> Completion<'_> {
        let is_settled = self.settled.initialized();
        match self.completed.get() {
            Some(event) => Completion::Done(event),
            None if is_settled => Completion::Failed,
            None => Completion::Unread,
        }
    }

    /// `previous` is `None` if it could not be read.
    pub(super) fn complete(&self, previous: Option<KeyValue>) {
        if let Some(previous) = previous {
            self.completed.get_or_init(|| self.plain.with_previous(previous));
        }
        // It may have been settled before.
        let _ = self.settled.set(());
    }

    /// About the encoded length of the completed event.
    pub(super) fn expected_len(&self) -> usize {
        self.plain.whole_len() + self.previous.bytes
    }

    /// About how much memory it takes once it is complete, beyond that of the plain event.
    pub(super) fn weight(&self) -> usize {
        let encoded_bytes = if self.plain.is_encoded() { self.expected_len() } else { 0 };
        size_of::<Self>() + size_of::<SharedEvent>() + self.previous.bytes + encoded_bytes
    }
}

/// The events that one read must complete. Other streams wait for them, so they fail if this is dropped first.
struct Claim(Vec<Arc<EventWithPrevious>>);

impl Claim {
    fn of_unclaimed(events: &[Arc<EventWithPrevious>]) -> Self {
        let mut claimed = Vec::new();
        for event in events {
            if !event.is_claimed.swap(true, Ordering::Relaxed) {
                claimed.push(event.clone());
            }
        }
        Self(claimed)
    }

    fn read(self, view: &View) -> Result<(), StateError> {
        for event in &self.0 {
            event.complete(view.previous_version(event.previous, event.plain.kv())?);
        }
        Ok(())
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        for event in &self.0 {
            event.complete(None);
        }
    }
}

impl Server {
    /// Returns when none of `events` is [unread](Completion::Unread).
    pub(super) async fn read_previous_versions(&self, events: &[Arc<EventWithPrevious>]) {
        let claim = Claim::of_unclaimed(events);
        if !claim.0.is_empty() {
            // A stream whose client stops reading is not polled, and must not hold up the others.
            let server = self.clone();
            self.shared.env.spawn("read", async move {
                let _permit = server.shared.permits.previous_versions.acquire().await;
                drop(server.read(Consistency::Stale, move |view| claim.read(view)).await);
            });
        }
        // The read completes them in order, so waiting for the last one first needs only one wakeup.
        for event in events.iter().rev() {
            event.settled.wait().await;
        }
    }
}
