//! `Suspects`: the nodes that have lately not answered. One short try finds a paused node, and the calls for all
//! groups then avoid it.

use std::collections::BTreeMap;
use std::time::Duration;

use openraft_engine::Timestamp;
use parking_lot::Mutex;

use crate::exchange::{Answer, Exchange, NoAnswer, Request};

/// After this time without an answer, the node is asked whether it runs. It has the second time to say so.
const PROBE_AFTER: Duration = Duration::from_millis(500);
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// A larger request may still be on its way by then, so its try is never short.
const MAX_SHORT_ATTEMPT_BYTES: usize = 16 << 10;
/// How long a node is avoided.
const SUSPECTED_FOR: Duration = Duration::from_secs(10);

/// How many attempts of one call may be [short](Suspects::ask). On a slow line, a node that runs seems silent too.
pub const SHORT_TRIES: u32 = 2;

/// The addresses of these nodes, each with the time until which it is avoided.
#[derive(Debug, Default)]
pub struct Suspects(Mutex<BTreeMap<String, Timestamp>>);

impl Suspects {
    /// Whether another node should be asked first.
    pub fn has(&self, target: &str, now: Timestamp) -> bool {
        self.0.lock().get(target).is_some_and(|until| now < *until)
    }

    /// Like [`Exchange::ask`], and notes whether `target` answers. If the try `is_short`, it ends early when the
    /// node does not even say that it runs. Use that only for a request that may be sent again.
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
        let (env, is_short) = (exchange.env(), is_short && request.body_bytes() <= MAX_SHORT_ATTEMPT_BYTES);
        let answer = tokio::select! {
            biased;
            answer = exchange.ask(target, request, within) => answer,
            () = is_silent(exchange, target), if is_short => Err(NoAnswer::Broken("it is unresponsive".to_owned())),
        };
        let mut suspects = self.0.lock();
        match &answer {
            Ok(_) => drop(suspects.remove(target)),
            // The time of the call was over, or this side has no memory. That says little about the node.
            Err(NoAnswer::Silent(_) | NoAnswer::NoRoom(_)) => {}
            Err(_) => {
                suspects.retain(|_, until| env.now() < *until);
                suspects.insert(target.to_owned(), env.now() + SUSPECTED_FOR);
            }
        }
        answer
    }
}

/// Completes only if `target` has a connection and says nothing on it.
async fn is_silent(exchange: &Exchange, target: &str) {
    exchange.env().sleep(PROBE_AFTER).await;
    // In a box, because few calls get here.
    if !Box::pin(exchange.is_silent(target, PROBE_TIMEOUT)).await {
        std::future::pending().await
    }
}
