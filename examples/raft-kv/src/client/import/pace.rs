//! Limits the writes that an import has in flight. The limit falls while the cluster reports overload, and
//! rises again afterwards.

use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::{Semaphore, SemaphorePermit};

pub(super) struct Pace {
    turns: Semaphore,
    /// The present limit: the number of permits, taken or free.
    now: AtomicUsize,
    most: usize,
}

impl Pace {
    pub(super) fn new(most: usize) -> Self {
        Self { turns: Semaphore::new(most), now: AtomicUsize::new(most), most }
    }

    /// Waits for the permit for one write. Writers get permits in the order in which they asked.
    pub(super) async fn turn(&self) -> SemaphorePermit<'_> {
        self.turns.acquire().await.expect("it is never closed")
    }

    /// Returns the permit of a finished write. If the cluster reported overload, the permit is dropped. If it
    /// accepted the write at once, one is added.
    pub(super) fn note(&self, turn: SemaphorePermit<'_>, waited: bool) {
        let changed = self.now.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |now| match waited {
            true => (now > 1).then(|| now - 1),
            false => (now < self.most).then(|| now + 1),
        });
        match (changed, waited) {
            (Ok(_), true) => turn.forget(),
            (Ok(_), false) => self.turns.add_permits(1),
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
            pace.note(pace.turn().await, waited);
        }
        assert_eq!(pace.turns.available_permits(), 1, "one always goes on");
        for _ in 0..5 {
            pace.note(pace.turn().await, false);
        }
        assert_eq!(pace.turns.available_permits(), 3, "never more than were asked for");
    }
}
