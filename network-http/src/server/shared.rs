//! What all connections of a server share: its parts, the phase of its stop, and the refusals that were logged.

use std::collections::BTreeMap;
use std::sync::Arc;

use openraft_adapters::{FormationServer, IdentityStore, JoinServer, RaftTypeConfig};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::cores::RaftSlot;
use crate::options::ServerLimits;
use crate::tls::Tls;

/// The steps of a stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Phase {
    Serving,
    /// The server accepts no new connections, and finishes the requests of clients. It still serves peers.
    Draining,
    /// All connections end now.
    Cut,
}

/// Completes when the stop has reached the phase `at_least`, or the server was dropped.
pub(super) async fn reached(mut phase: watch::Receiver<Phase>, at_least: Phase) {
    let _ = phase.wait_for(|now| *now >= at_least).await;
}

/// The values that all connections share.
pub(super) struct SharedServer<C: RaftTypeConfig> {
    pub(super) identity: Arc<dyn IdentityStore<C>>,
    pub(super) raft: RaftSlot<C>,
    pub(super) formation: Arc<dyn FormationServer<C>>,
    pub(super) join: Arc<dyn JoinServer<C>>,
    pub(super) limits: ServerLimits,
    pub(super) tls: Option<Tls>,
    pub(super) phase: watch::Receiver<Phase>,
    pub(super) refusals: Arc<Refusals>,
}

/// The last reason for refusing each peer. With it, a peer that asks again and again does not fill the log.
#[derive(Default)]
pub(super) struct Refusals(Mutex<BTreeMap<String, String>>);

/// For how many peers the reason is remembered.
const REMEMBERED_REFUSALS: usize = 256;

impl Refusals {
    /// Logs that `asker` was refused: as a warning if the reason is new, and for debugging if it is the same as before.
    pub(super) fn log(&self, asker: &str, reason: &str) {
        let mut refused = self.0.lock();
        if refused.get(asker).is_some_and(|before| before == reason) {
            tracing::debug!(asker, reason, "refused a peer again");
            return;
        }
        if refused.len() >= REMEMBERED_REFUSALS {
            refused.clear();
        }
        refused.insert(asker.to_owned(), reason.to_owned());
        tracing::warn!(asker, reason, "refused a peer");
    }
}
