//! What all connections of a server share: its parts, and its shutdown phase.

use std::sync::Arc;

use tokio::sync::watch;

use super::guard::Guard;
use super::intake::Intake;
use super::listeners::OperatorPaths;
use super::refusal_log::RefusalLog;
use super::service::PeerService;
use super::unsent::ResponseBudget;
use crate::options::ServerLimits;
use crate::tls::Tls;

/// The phases of a shutdown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Phase {
    Serving,
    /// The server accepts no new connections, and finishes the requests of clients. It still serves peers.
    Draining,
    /// All connections end now.
    Cut,
}

/// Completes when the shutdown has reached the phase `at_least`, or the server was dropped.
pub(super) async fn reached(mut phase: watch::Receiver<Phase>, at_least: Phase) {
    let _ = phase.wait_for(|now| *now >= at_least).await;
}

/// The values that all connections share.
pub(super) struct SharedServer {
    pub(super) peers: Box<dyn PeerService>,
    pub(super) guard: Arc<Guard>,
    pub(super) received: Arc<std::sync::atomic::AtomicU64>,
    pub(super) intake: Arc<Intake>,
    pub(super) limits: ServerLimits,
    pub(super) max_streams: u32,
    pub(super) operator_paths: OperatorPaths,
    /// While this is false, new gRPC connections are held back.
    pub(super) takes_clients: Option<watch::Receiver<bool>>,
    pub(super) responses: ResponseBudget,
    pub(super) tls: Option<Tls>,
    pub(super) phase: watch::Receiver<Phase>,
    pub(super) refusals: Arc<RefusalLog>,
}
