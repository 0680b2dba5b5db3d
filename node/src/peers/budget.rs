//! `RequestBudget`: the memory for forwarded requests that wait for the leader's answer.

use std::sync::Arc;

use openraft_core::Config;
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::base::bodies::FREE_BYTES;

/// All clones share the memory.
#[derive(Clone)]
pub(crate) struct RequestBudget {
    limit: u32,
    /// A permit is a byte.
    free: Arc<Semaphore>,
}

impl RequestBudget {
    pub(super) fn new(bytes: u64) -> Self {
        let limit = u32::try_from(bytes).unwrap_or(u32::MAX);
        Self { limit, free: Arc::new(Semaphore::new(limit as usize)) }
    }

    /// The half of the node's memory budget that it uses as a leader for what it sends to its followers.
    pub(crate) fn of(config: &Config) -> Self {
        Self::new(config.memory_budget_bytes / 2)
    }

    /// How many bytes all requests may take together.
    pub(super) fn limit(&self) -> u32 {
        self.limit
    }

    /// Takes the memory for a request of this size, until the result is dropped. A small request takes none, and
    /// one that is alone may be larger than the limit.
    pub(super) fn take(&self, bytes: usize) -> Option<SemaphorePermit<'_>> {
        let counted = if bytes > FREE_BYTES { u32::try_from(bytes).unwrap_or(u32::MAX) } else { 0 };
        self.free.try_acquire_many(counted.min(self.limit)).ok()
    }
}

impl Default for RequestBudget {
    fn default() -> Self {
        Self::of(&Config::default())
    }
}
