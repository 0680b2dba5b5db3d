//! `Gate`: limits how many messages from peers may wait for the core.
//!
//! Tokio's `Semaphore` would do the same, but it takes a lock whenever a permit is released, which happens
//! for every append.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Counts the messages that wait.
#[derive(Debug)]
pub(crate) struct Gate {
    limit: usize,
    waiting: AtomicUsize,
}

/// One of the messages that a [`Gate`] counts. When it is dropped, another one may enter.
#[derive(Debug)]
pub(crate) struct GatePermit(Arc<Gate>);

impl Gate {
    /// A gate for at most `limit` messages.
    pub(crate) fn new(limit: usize) -> Arc<Self> {
        Arc::new(Self { limit, waiting: AtomicUsize::new(0) })
    }

    /// Counts one more message, or returns `None` if the limit is reached.
    pub(crate) fn enter(self: &Arc<Self>) -> Option<GatePermit> {
        if self.waiting.fetch_add(1, Ordering::Relaxed) >= self.limit {
            self.waiting.fetch_sub(1, Ordering::Relaxed);
            return None;
        }
        Some(GatePermit(self.clone()))
    }
}

impl Drop for GatePermit {
    fn drop(&mut self) {
        self.0.waiting.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_place_is_free_again_once_it_is_given_back() {
        let gate = Gate::new(2);
        let (first, _second) = (gate.enter().unwrap(), gate.enter().unwrap());
        assert!(gate.enter().is_none());
        drop(first);
        assert!(gate.enter().is_some());
    }
}
