//! `Cluster`: which cluster a [`Client`](crate::Client) uses.
//!
//! The first node that serves the client decides that. From then on, the client sends this id, and takes no answer
//! from another cluster. It changes only to a cluster that says that it has replaced this one.

use hyper::HeaderMap;
use hyper::header::HeaderValue;
use parking_lot::Mutex;

use crate::api::{CLUSTER_ID_HEADER, REPLACES_HEADER};

/// Counts how often the client has followed to another cluster. A session is of the epoch in which it was opened.
pub(crate) type Epoch = u32;

/// The cluster of a client at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct KnownCluster {
    /// `None` until a node has told it. Nodes of release 0.3.0 do not.
    pub(crate) id: Option<HeaderValue>,
    pub(crate) epoch: Epoch,
}

#[derive(Default)]
pub(crate) struct Cluster(Mutex<KnownCluster>);

/// A copy, because the value shares the buffer of its connection.
fn copy(id: &HeaderValue) -> Option<HeaderValue> {
    HeaderValue::from_bytes(id.as_bytes()).ok()
}

impl Cluster {
    pub(crate) fn known(&self) -> KnownCluster {
        self.0.lock().clone()
    }

    /// A node has served a request that was sent in this `epoch`, with these `headers`. Returns whether its answer
    /// counts. Another call may have decided for another cluster meanwhile.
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

    /// A node has refused a request, with these `headers`. Follows to its cluster if that has replaced this one.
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
