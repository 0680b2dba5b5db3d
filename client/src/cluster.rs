//! Tracks which cluster a [`Client`](crate::Client) uses.
//!
//! The first node that serves the client decides. From then on, the client sends that cluster's id, and
//! rejects responses from any other. It only switches to a cluster that reports having replaced this one.

use hyper::HeaderMap;
use hyper::header::HeaderValue;
use parking_lot::Mutex;

use crate::api::{CLUSTER_ID_HEADER, REPLACES_HEADER};

/// How often the client has switched clusters. A session belongs to the epoch in which it was opened.
pub(crate) type Epoch = u32;

/// The cluster that a client currently uses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct KnownCluster {
    /// `None` until a node has reported it. Nodes on release 0.3.0 never do.
    pub(crate) id: Option<HeaderValue>,
    pub(crate) epoch: Epoch,
}

#[derive(Default)]
pub(crate) struct Cluster(Mutex<KnownCluster>);

/// Makes a deep copy, because a received header shares its connection's buffer.
fn copy(id: &HeaderValue) -> Option<HeaderValue> {
    HeaderValue::from_bytes(id.as_bytes()).ok()
}

impl Cluster {
    pub(crate) fn known(&self) -> KnownCluster {
        self.0.lock().clone()
    }

    /// Handles the `headers` of a successful response to a request that was sent in `epoch`. Returns whether
    /// to accept the response: another call may have chosen a different cluster in the meantime.
    pub(crate) fn served(&self, epoch: Epoch, headers: &HeaderMap) -> bool {
        let mut known = self.0.lock();
        match (&known.id, headers.get(CLUSTER_ID_HEADER)) {
            (Some(id), Some(reported)) => id == reported,
            (None, Some(reported)) => {
                known.id = copy(reported);
                true
            }
            (_, None) => known.epoch == epoch,
        }
    }

    /// Handles the `headers` of a refusal. Switches to the node's cluster if it has replaced the current one.
    pub(crate) fn refused(&self, headers: &HeaderMap) {
        let Some((old, new)) = headers.get(REPLACES_HEADER).zip(headers.get(CLUSTER_ID_HEADER)) else {
            return;
        };
        let mut known = self.0.lock();
        if known.id.as_ref() == Some(old) {
            *known = KnownCluster { id: copy(new), epoch: known.epoch + 1 };
            tracing::warn!(
                ?old,
                ?new,
                "the cluster was restored or recovered and may have lost acknowledged writes; switching to \
                 the new cluster"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(of: &'static str, replaces: Option<&'static str>) -> HeaderMap {
        let mut headers = HeaderMap::new();
        headers.insert(CLUSTER_ID_HEADER, HeaderValue::from_static(of));
        replaces.map(|old| headers.insert(REPLACES_HEADER, HeaderValue::from_static(old)));
        headers
    }

    #[test]
    fn the_first_answer_decides_and_only_a_replacement_changes_that() {
        let (cluster, unnamed) = (Cluster::default(), HeaderMap::new());
        cluster.refused(&answer("b", None));
        assert!(cluster.served(0, &unnamed) && cluster.served(0, &answer("a", None)));
        assert!(!cluster.served(0, &answer("b", None)) && cluster.served(0, &unnamed));
        for refusal in
            [answer("b", None), answer("b", Some("x")), answer("c", Some("a")), answer("d", Some("a"))]
        {
            cluster.refused(&refusal);
        }
        assert_eq!(cluster.known(), KnownCluster { id: Some(HeaderValue::from_static("c")), epoch: 1 });
        assert!(!cluster.served(0, &answer("a", None)) && !cluster.served(0, &unnamed), "these are late");
    }
}
