//! Whether the disk has room for a state from memory: for the copy of a fenced one, and for the snapshot after a cut of the
//! history, without which a replica cannot start.

use std::io::{self, Write};
use std::time::Duration;

use openraft_adapters::Env;
use openraft_adapters::system::thread::spawn_blocking;
use openraft_client::App;

use crate::budget::Budget;
use crate::budget::disk::Purpose;

/// The pause before the disk is looked at again.
const PAUSE: Duration = Duration::from_secs(1);
/// For the sessions and the checksums in a snapshot's file.
const MARGIN_BYTES: u64 = 1 << 20;

/// A function that says how many bytes the disk lacks for a snapshot of `view`. `None` if that cannot be written.
pub(super) async fn space_shortfall<A: App>(view: A, budget: &Budget) -> Option<impl Fn() -> u64> {
    let counting = spawn_blocking(move || {
        let mut counter = Counter(0);
        view.snapshot(&mut counter).map(|()| counter.0)
    });
    let bytes = counting.await.ok()?.ok()?;
    Some(move || budget.shortfall(Purpose::Checkpoint, bytes + MARGIN_BYTES))
}

/// Call this when a snapshot of `view` has failed. Returns `true` when there is room for it, and `false` at once if
/// room is not what it lacks.
pub(super) async fn wait_if_full<A: App>(view: A, group: u64, budget: &Budget, env: &Env) -> bool {
    let Some(lacking) = space_shortfall(view, budget).await else { return false };
    let lacking_bytes @ 1.. = lacking() else { return false };
    tracing::error!(
        group,
        lacking_bytes,
        "the disk is full: startup is waiting for free space to write the snapshot that follows a restore or \
         recovery"
    );
    while lacking() > 0 {
        env.sleep(PAUSE).await;
    }
    true
}

struct Counter(u64);

impl Write for Counter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0 += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
