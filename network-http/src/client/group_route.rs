//! `GroupRoute`: the route to one peer, as one group uses it.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use openraft_adapters::NetworkError;
use tokio::time::timeout;

use super::control::Control;
use super::outage::Acceptance;
use super::route::Route;
use crate::wire::frame::{Frame, Kind};

/// The route that all groups share, plus one group's own state. Clones share both.
#[derive(Clone)]
pub(crate) struct GroupRoute {
    pub(crate) route: Arc<Route>,
    pub(crate) group: u64,
    pub(crate) acceptance: Arc<Acceptance>,
}

impl GroupRoute {
    pub(crate) fn new(route: Arc<Route>, group: u64) -> Self {
        let acceptance = Arc::new(Acceptance::new(route.outage.clone(), group));
        Self { route, group, acceptance }
    }

    /// The replica answered, but does not follow this node, although this node is its leader.
    pub(crate) fn refuses_its_leader(&self) {
        let reason = "it is not following its leader; check its status for the reason".to_owned();
        self.acceptance.rejected(&NetworkError::Refused { target: self.route.name.clone(), reason });
    }

    /// Sends one request on the control connection. Returns the connection, and the answer that came on it.
    pub(crate) fn call(
        &self,
        kinds: (Kind, Kind),
        payload: Vec<u8>,
        within: Duration,
    ) -> BoxFuture<'_, Result<(Arc<Control>, Frame), NetworkError>> {
        let call = async move {
            let control = self.route.control().await?;
            #[cfg(feature = "next-release")]
            if self.route.version() >= openraft_engine::ClusterVersion::MADE_UP {
                control.send_made_up();
            }
            let answer = control.call(self.group, kinds, &payload).await?;
            Ok((control, answer))
        };
        async move { timeout(within, call).await.unwrap_or_else(|_| Err(self.timed_out(within))) }.boxed()
    }

    pub(crate) fn timed_out(&self, after: Duration) -> NetworkError {
        NetworkError::Timeout { target: self.route.name.clone(), after }
    }
}
