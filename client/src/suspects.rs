//! Tracks the nodes that recently failed to respond. One short attempt detects a paused node, and the calls
//! for all groups then avoid it.

use std::collections::BTreeMap;
use std::time::Duration;

use openraft_engine::Timestamp;
use parking_lot::Mutex;

use crate::exchange::{Answer, Exchange, NoAnswer, Request};

/// A short attempt sends a liveness probe after this long without a response.
const PROBE_AFTER: Duration = Duration::from_millis(500);
/// How long the node then has to show a sign of life.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// A larger request may still be in transit when the probe times out, so its attempts are never short.
const MAX_SHORT_ATTEMPT_BYTES: usize = 16 << 10;
/// How long a node is avoided.
const SUSPECTED_FOR: Duration = Duration::from_secs(10);

/// How many attempts of one call may be [short](Suspects::ask). There is a limit because on a slow link even
/// a running node seems silent.
pub const SHORT_TRIES: u32 = 2;

/// The addresses of unresponsive nodes, each with the time until which it is avoided.
#[derive(Debug, Default)]
pub struct Suspects(Mutex<BTreeMap<String, Timestamp>>);

impl Suspects {
    /// Whether another node should be asked first.
    pub fn has(&self, target: &str, now: Timestamp) -> bool {
        self.0.lock().get(target).is_some_and(|until| now < *until)
    }

    /// Like [`Exchange::ask`], and records whether `target` responds. If the attempt `is_short`, it ends
    /// early when the node ignores a liveness probe too. Only use that for a request that is safe to retry.
    ///
    /// # Errors
    /// Like [`Exchange::ask`].
    pub async fn ask(
        &self,
        exchange: &Exchange,
        target: &str,
        request: Request,
        within: Duration,
        is_short: bool,
    ) -> Result<Answer, NoAnswer> {
        let env = exchange.env();
        let is_short = is_short && request.body_bytes() <= MAX_SHORT_ATTEMPT_BYTES;
        let answer = tokio::select! {
            biased;
            answer = exchange.ask(target, request, within) => answer,
            () = is_silent(exchange, target), if is_short => Err(NoAnswer::Broken("it is unresponsive".to_owned())),
        };
        let mut suspects = self.0.lock();
        match &answer {
            Ok(_) => drop(suspects.remove(target)),
            // The call ran out of time, or this process is out of memory. Neither says much about the node.
            Err(NoAnswer::Silent(_) | NoAnswer::NoRoom(_)) => {}
            Err(_) => {
                suspects.retain(|_, until| env.now() < *until);
                suspects.insert(target.to_owned(), env.now() + SUSPECTED_FOR);
            }
        }
        answer
    }
}

/// Completes only if there is a connection to `target`, and the node sends nothing on it.
async fn is_silent(exchange: &Exchange, target: &str) {
    exchange.env().sleep(PROBE_AFTER).await;
    // Boxed to keep this future small, because few calls get this far.
    if !Box::pin(exchange.is_silent(target, PROBE_TIMEOUT)).await {
        std::future::pending().await
    }
}
