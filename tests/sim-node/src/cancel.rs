//! Callers that drop a call before it returns, as a gRPC handler does when its client leaves.

use std::time::Duration;

use openraft_adapters::Env;

use crate::application::Application;
use crate::scene::Scene;

/// When a caller drops one call, if it does.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Cancellation(Option<Duration>);

/// The caller has dropped the call, so it does not learn the outcome.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Cancelled;

impl Cancellation {
    pub(crate) const NEVER: Self = Self(None);

    /// Drops one call in ten. The delay is below a power of two of up to four seconds, so that it falls into every step of both
    /// quick and slow calls.
    pub(crate) fn draw<A: Application>(scene: &Scene<A>) -> Self {
        if !scene.chance.one_in(10) {
            return Self::NEVER;
        }
        let max_delay_ms = 1 << scene.below(13);
        Self(Some(scene.millis(0, max_delay_ms)))
    }

    /// Runs `call` until it returns or is dropped. For a call on a `Node`, use this on that node: work that was handed to its
    /// program continues without the future that awaits it.
    pub(crate) async fn run<T>(self, call: impl Future<Output = T>) -> Result<T, Cancelled> {
        match self.0 {
            None => Ok(call.await),
            Some(delay) => Env::tokio().timeout(delay, Box::pin(call)).await.map_err(|_| Cancelled),
        }
    }
}

impl std::fmt::Display for Cancelled {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("the caller has dropped the call")
    }
}

impl From<Cancelled> for String {
    fn from(cancelled: Cancelled) -> Self {
        cancelled.to_string()
    }
}
