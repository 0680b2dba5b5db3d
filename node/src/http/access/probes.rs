//! The liveness and readiness probes, which need no credentials and reveal nothing but yes or no. The empty
//! status page needs none either; it asks for the token once it has loaded.

use bytes::Bytes;
use http_body_util::Full;
use hyper::{Method, Response};
use openraft_client::api::{APP_PATH, Code, HEALTH_PATH, READY_PATH, STATUS_PATH};
use openraft_network_http::OperatorPaths;

use crate::base::answers::{json, refusal};

pub(crate) const PAGE_PATH: &str = "/node/v1/ui";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Probe {
    Health,
    Ready,
    #[cfg(feature = "routes")]
    Page,
    #[cfg(feature = "routes")]
    Root,
}

/// The application's own paths for the health, readiness and status routes.
#[derive(Clone)]
pub(crate) struct ProbePaths {
    pub(crate) health: String,
    pub(crate) ready: String,
    pub(crate) status: String,
}

impl Default for ProbePaths {
    fn default() -> Self {
        Self { health: HEALTH_PATH.to_owned(), ready: READY_PATH.to_owned(), status: STATUS_PATH.to_owned() }
    }
}

impl ProbePaths {
    fn all(&self) -> [(&str, Probe); 4] {
        [
            (HEALTH_PATH, Probe::Health),
            (READY_PATH, Probe::Ready),
            (&self.health, Probe::Health),
            (&self.ready, Probe::Ready),
        ]
    }

    /// The paths that need no credentials.
    pub(crate) fn open(&self) -> Vec<String> {
        self.all().into_iter().map(|(path, _)| path).chain([PAGE_PATH]).map(str::to_owned).collect()
    }

    /// The paths that a node serves even if its clients hold all their connections.
    pub(crate) fn for_operators(&self) -> OperatorPaths {
        let listed = vec![self.health.clone(), self.ready.clone(), self.status.clone()];
        OperatorPaths { listed, rule: Some(is_admin_path) }
    }

    /// Which probe a request is, if it is one.
    pub(crate) fn probe(&self, method: &Method, path: &str) -> Option<Probe> {
        let (_, probe) = self.all().into_iter().find(|(open, _)| *open == path)?;
        matches!(*method, Method::GET | Method::HEAD).then_some(probe)
    }
}

fn is_admin_path(path: &str) -> bool {
    path.starts_with("/node/v1/") && !path.starts_with(APP_PATH)
}

impl Probe {
    /// The response from a running node.
    pub(crate) fn answer(self, is_ready: bool) -> Response<Full<Bytes>> {
        match self {
            Self::Health => json(&serde_json::json!({ "status": "ok" })),
            #[cfg(feature = "routes")]
            Self::Page => crate::http::page::page(),
            #[cfg(feature = "routes")]
            Self::Root => crate::http::page::redirect_to_page(),
            Self::Ready if is_ready => json(&serde_json::json!({ "status": "ready" })),
            Self::Ready => {
                refusal(Code::NotReady, "the node is not ready; only callers with credentials can see why")
            }
        }
    }
}
