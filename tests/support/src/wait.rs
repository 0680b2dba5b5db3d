//! Waiting for a condition, with a limit that only a failing test reaches.

use std::time::{Duration, Instant};

/// The time limit for any step of a test. It is generous, because tests share the machine.
pub const PATIENCE: Duration = Duration::from_secs(60);

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Calls `look` until it returns a value, at least once. `None` if `limit` has passed before.
pub fn poll_within<T>(limit: Duration, mut look: impl FnMut() -> Option<T>) -> Option<T> {
    let end = Instant::now() + limit;
    loop {
        let found = look();
        if found.is_some() || Instant::now() >= end {
            return found;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Calls `look` until it returns a value. After [`PATIENCE`], panics and says for `what` it has waited.
#[track_caller]
pub fn eventually<T>(what: &str, look: impl FnMut() -> Option<T>) -> T {
    let Some(found) = poll_within(PATIENCE, look) else {
        panic!("waited {PATIENCE:?} without success for {what}")
    };
    found
}

/// Awaits `future`, and panics after `limit`.
pub async fn within<F: Future>(limit: Duration, future: F) -> F::Output {
    let result = tokio::time::timeout(limit, future).await;
    result.unwrap_or_else(|_| panic!("it takes longer than {limit:?}"))
}

/// Awaits `future`, and panics after [`PATIENCE`].
pub async fn soon<F: Future>(future: F) -> F::Output {
    within(PATIENCE, future).await
}

/// Waits until `holds` returns `true`, and panics after [`PATIENCE`].
pub async fn until(holds: impl Fn() -> bool) {
    until_checked_every(POLL_INTERVAL / 2, holds).await;
}

/// Like [`until`], for a test that must go on within `interval` after the condition began to hold.
pub async fn until_checked_every(interval: Duration, holds: impl Fn() -> bool) {
    let polling = async {
        while !holds() {
            tokio::time::sleep(interval).await;
        }
    };
    soon(polling).await;
}
