//! `RequestBudget`: limits the memory of forwarded requests that await a response, and of incoming responses to reads.

use std::sync::Arc;

use openraft_core::Config;
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::base::bodies::FREE_BYTES;

/// All clones share the memory.
#[derive(Clone)]
pub(crate) struct RequestBudget {
    limit: u32,
    /// One permit per byte.
    free: Arc<Semaphore>,
}

impl RequestBudget {
    pub(super) fn new(bytes: u64) -> Self {
        let limit = u32::try_from(bytes).unwrap_or(u32::MAX);
        Self { limit, free: Arc::new(Semaphore::new(limit as usize)) }
    }

    /// Uses the half of the node's memory budget that a leader needs for what it sends to its followers.
    pub(crate) fn of(config: &Config) -> Self {
        Self::new(config.memory_budget_bytes / 2)
    }

    /// How many bytes all requests may take together.
    pub(super) fn limit(&self) -> u32 {
        self.limit
    }

    /// Reserves the memory for a request of this size until the result is dropped. A small request needs none, and a
    /// single request may exceed the limit.
    pub(super) fn take(&self, bytes: usize) -> Option<SemaphorePermit<'_>> {
        self.free.try_acquire_many(counted(bytes).min(self.limit)).ok()
    }

    /// The same for the response to a read. The read and its response each count as at most half of the limit, so
    /// that they fit together.
    #[cfg(feature = "routes")]
    pub(super) fn take_for_answer(&self, bytes: usize) -> Option<Box<dyn Send>> {
        Some(Box::new(self.free.clone().try_acquire_many_owned(counted(bytes).min(self.limit / 2)).ok()?))
    }
}

fn counted(bytes: usize) -> u32 {
    if bytes > FREE_BYTES { u32::try_from(bytes).unwrap_or(u32::MAX) } else { 0 }
}

impl Default for RequestBudget {
    fn default() -> Self {
        Self::of(&Config::default())
    }
}
