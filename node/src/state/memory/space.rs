//! Checks whether the disk has enough free space to save an in-memory state. That is needed for the copy of a
//! fenced state, and for the snapshot after a history cut, without which a replica cannot start.

use std::io::{self, Write};
use std::time::Duration;

use openraft_adapters::Env;
use openraft_adapters::system::thread::spawn_blocking;
use openraft_client::App;

use crate::budget::Budget;
use crate::budget::disk::Purpose;

/// The pause between two checks of the disk.
const PAUSE: Duration = Duration::from_secs(1);
/// For the sessions and the checksums in a snapshot's file.
const MARGIN_BYTES: u64 = 1 << 20;

/// Returns a function that computes how many bytes the disk lacks for a snapshot of `view`, or `None` if `view`
/// cannot be serialized.
pub(super) async fn space_shortfall<A: App>(view: A, budget: &Budget) -> Option<impl Fn() -> u64> {
    let counting = spawn_blocking(move || {
        let mut counter = Counter(0);
        view.snapshot(&mut counter).map(|()| counter.0)
    });
    let bytes = counting.await.ok()?.ok()?;
    Some(move || budget.shortfall(Purpose::Checkpoint, bytes + MARGIN_BYTES))
}

/// Call this after a snapshot of `view` has failed. Returns `true` once there is enough free space, or `false`
/// immediately if space was not the problem.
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
