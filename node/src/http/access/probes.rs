//! The liveness and readiness probes, which need no credentials and reveal nothing but yes or no. The empty
//! status page needs none either; it asks for the token once it has loaded.

use bytes::Bytes;
use http_body_util::Full;
use hyper::{Method, Response};
use openraft_client::api::{Code, HEALTH_PATH, READY_PATH, STATUS_PATH};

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

    /// Which probe a request is, if it is one.
    pub(crate) fn probe(&self, method: &Method, path: &str) -> Option<Probe> {
        let (_, probe) = self.all().into_iter().find(|(open, _)| *open == path)?;
        matches!(*method, Method::GET | Method::HEAD).then_some(probe)
    }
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
