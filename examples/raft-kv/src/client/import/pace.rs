//! Limits the writes that an import has in flight. The limit falls while the cluster reports overload, and
//! rises again afterwards.

use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::{Semaphore, SemaphorePermit};

pub(super) struct Pace {
    permits: Semaphore,
    /// The current limit: the number of permits, taken or free.
    limit: AtomicUsize,
    max_limit: usize,
}

impl Pace {
    pub(super) fn new(max_limit: usize) -> Self {
        Self { permits: Semaphore::new(max_limit), limit: AtomicUsize::new(max_limit), max_limit }
    }

    /// Waits for the permit for one write. Writers get permits in the order in which they asked.
    pub(super) async fn acquire(&self) -> SemaphorePermit<'_> {
        self.permits.acquire().await.expect("it is never closed")
    }

    /// Returns the permit of a finished write. If the cluster reported overload, the permit is dropped. If it
    /// accepted the write immediately, one is added.
    pub(super) fn release(&self, permit: SemaphorePermit<'_>, waited: bool) {
        let changed = self.limit.try_update(Ordering::Relaxed, Ordering::Relaxed, |limit| {
            if waited { (limit > 1).then(|| limit - 1) } else { (limit < self.max_limit).then(|| limit + 1) }
        });
        match (changed, waited) {
            (Ok(_), true) => permit.forget(),
            (Ok(_), false) => self.permits.add_permits(1),
            (Err(_), _) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn writes_that_had_to_wait_make_fewer_and_others_more_again() {
        let pace = Pace::new(3);
        for waited in [true, true, true, true] {
            pace.release(pace.acquire().await, waited);
        }
        assert_eq!(pace.permits.available_permits(), 1, "one always goes on");
        for _ in 0..5 {
            pace.release(pace.acquire().await, false);
        }
        assert_eq!(pace.permits.available_permits(), 3, "never more than were asked for");
    }
}
