//! How two clusters with the same data learn of each other, although only one of them knows the other's address.
//!
//! That one sends a [`Notice`], and gets one back. A restored member that has not served yet then waits (see `takeover`). A
//! member that serves reports the other cluster in its health status, and keeps serving: only an operator can choose.
//!
//! Notices go only to the addresses of members and of the flags. A snapshot's addresses are never used, so a test restore
//! does not dial production.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use openraft_ctl::client::Client;
use openraft_ctl::http::Call;
use openraft_node::axum::body::Bytes;
use openraft_node::axum::http::Method;
use openraft_node::axum::routing::post;
use openraft_node::axum::{Json, Router};
use openraft_node::engine::Timestamp;
use openraft_node::{Env, Node, NodeStatus, Severity};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::facts::replaced_by;
use crate::server::Shared;
use crate::store::Store;

/// On the peer port. Release 0.5.0 answers with 404.
pub(in crate::program) const NOTICE_PATH: &str = "/raft-meta/v1/notice";
/// For how long another cluster is reported after the last sign of it.
const REPORTED_FOR: Duration = Duration::from_secs(15);
const MAX_SIGHTINGS: usize = 16;
const HEALTH_CHECK: &str = "second cluster";

/// What a member says about itself to one that may be in another cluster. This is a wire format.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(in crate::program) struct Notice {
    pub(in crate::program) address: String,
    /// The fingerprint of the snapshot that etcd's tool has restored into its directory.
    pub(in crate::program) snapshot: Option<String>,
    cluster_id: String,
    /// The clusters from which that one was restored or recovered.
    replaces: Vec<String>,
    has_leader: bool,
    /// Whether its cluster has a member at the address to which the notice is sent.
    lists_receiver: bool,
}

/// How sure a member is that another cluster has begun with the same data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Evidence {
    /// One has the other's address. A snapshot of etcd does not say which cluster it is from, so this may be all there is.
    Address,
    SameData,
}

impl Notice {
    /// What speaks for a split brain between the clusters of this member and the `other`, if that one takes writes.
    fn evidence(&self, other: &Self) -> Option<Evidence> {
        if !other.has_leader || other.cluster_id == self.cluster_id {
            return None;
        }
        let has_common_ancestor = self.lineage().any(|own| other.lineage().any(|theirs| theirs == own));
        let is_restored = self.snapshot.is_some();
        if has_common_ancestor || (is_restored && (self.snapshot == other.snapshot || other.lists_receiver)) {
            Some(Evidence::SameData)
        } else if is_restored && other.snapshot.is_some() {
            Some(Evidence::Address)
        } else {
            None
        }
    }

    fn lineage(&self) -> impl Iterator<Item = &String> {
        self.replaces.iter().chain([&self.cluster_id])
    }
}

struct Sighting {
    cluster_id: String,
    evidence: Evidence,
    seen_at: Timestamp,
}

/// The other clusters that one start of a member has noticed. Clones share them.
#[derive(Clone)]
pub(in crate::program) struct Rivals {
    env: Env,
    shared: Arc<Shared>,
    snapshot: Option<String>,
    /// By peer address.
    sightings: Arc<Mutex<BTreeMap<String, Sighting>>>,
}

impl Rivals {
    pub(in crate::program) fn new(shared: Arc<Shared>, snapshot: Option<String>) -> Self {
        Self { env: Env::tokio(), shared, snapshot, sightings: Arc::default() }
    }

    pub(super) fn has_snapshot(&self) -> bool {
        self.snapshot.is_some()
    }

    /// `None` until this member is in a cluster.
    fn own_notice(&self, status: &NodeStatus, receiver: &str) -> Option<Notice> {
        Some(Notice {
            address: status.address.clone(),
            snapshot: self.snapshot.clone(),
            cluster_id: status.cluster_id.clone()?,
            replaces: replaced_by(status).map(str::to_owned).collect(),
            has_leader: status.leader.is_some(),
            lists_receiver: status.members.iter().any(|member| member.address == receiver),
        })
    }

    /// The route that receives notices.
    pub(in crate::program) fn route(self, node: Node<Store>) -> Router {
        let answer = async move |body: Bytes| Json(self.receive(&node, &body));
        Router::new().route(NOTICE_PATH, post(answer))
    }

    fn receive(&self, node: &Node<Store>, body: &[u8]) -> Option<Notice> {
        let other: Notice = serde_json::from_slice(body).ok()?;
        let own = self.own_notice(&node.status(), &other.address)?;
        if let Some(evidence) = own.evidence(&other) {
            self.record(&other.address, &other.cluster_id, evidence);
        }
        Some(own)
    }

    /// Tells whoever is at `address` about this member.
    pub(super) async fn notify(&self, node: &Node<Store>, peers: &Client, address: &str) {
        let Some(own) = self.own_notice(&node.status(), address) else { return };
        let body = serde_json::to_vec(&own).expect("a notice is valid JSON");
        let call = Call::new(Method::POST, NOTICE_PATH).body(body.into());
        let Ok(answer) = peers.ask(address, &call).await else { return };
        if let Ok(other) = serde_json::from_slice::<Notice>(&answer.body)
            && let Some(evidence) = own.evidence(&other)
        {
            self.record(address, &other.cluster_id, evidence);
        }
    }

    /// Records that the cluster `cluster_id` serves at `address`.
    pub(super) fn record(&self, address: &str, cluster_id: &str, evidence: Evidence) {
        let mut sightings = self.sightings.lock();
        let evidence = match sightings.get(address) {
            Some(earlier) if earlier.cluster_id == cluster_id => earlier.evidence.max(evidence),
            None if sightings.len() >= MAX_SIGHTINGS => return,
            _ => {
                tracing::error!("{}", describe(address, cluster_id));
                evidence
            }
        };
        let sighting = Sighting { cluster_id: cluster_id.to_owned(), evidence, seen_at: self.env.now() };
        sightings.insert(address.to_owned(), sighting);
    }

    /// Brings the health status up to date.
    pub(super) fn report(&self, node: &Node<Store>) {
        let Some((evidence, message)) = self.strongest_sighting() else {
            self.shared.report_second_cluster(None);
            return node.raft_node().withdraw_problem(HEALTH_CHECK);
        };
        // A load balancer may follow `/health`. Neither a stray member nor a reused address may take a cluster out of service.
        let fails_probe = evidence == Evidence::SameData && node.status().members.len() == 1;
        self.shared.report_second_cluster(if fails_probe { Some(message.clone()) } else { None });
        node.raft_node().report_problem(HEALTH_CHECK, Severity::Fault, message);
    }

    fn strongest_sighting(&self) -> Option<(Evidence, String)> {
        let now = self.env.now();
        let mut sightings = self.sightings.lock();
        sightings.retain(|_, sighting| now.since(sighting.seen_at) < REPORTED_FOR);
        let (address, sighting) = sightings.iter().max_by_key(|(_, sighting)| sighting.evidence)?;
        Some((sighting.evidence, describe(address, &sighting.cluster_id)))
    }
}

fn describe(address: &str, cluster_id: &str) -> String {
    format!(
        "a second cluster, {cluster_id}, serves at {address} and may have begun with the same data: both take writes. Choose \
         one, stop the members of the other, move their directories aside, and add them with `etcdctl member add`. If the \
         clusters are unrelated, one of them has an outdated address of the other among its members or in --initial-cluster: \
         remove that"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn notice(cluster_id: &str, snapshot: Option<&str>, replaces: &[&str]) -> Notice {
        Notice {
            cluster_id: cluster_id.to_owned(),
            snapshot: snapshot.map(str::to_owned),
            replaces: replaces.iter().map(|id| (*id).to_owned()).collect(),
            has_leader: true,
            ..Notice::default()
        }
    }

    #[test]
    fn both_sides_find_the_same_evidence_in_snapshots_and_lineages() {
        let table = [
            (notice("a", None, &[]), notice("b", None, &[]), None),
            (notice("a", Some("monday"), &[]), notice("b", None, &[]), None),
            (notice("a", Some("monday"), &[]), notice("a", Some("monday"), &[]), None),
            (notice("a", Some("monday"), &[]), notice("b", Some("tuesday"), &[]), Some(Evidence::Address)),
            (notice("a", Some("monday"), &[]), notice("b", Some("monday"), &[]), Some(Evidence::SameData)),
            (notice("a", None, &["b"]), notice("b", None, &[]), Some(Evidence::SameData)),
            (notice("a", None, &["old"]), notice("b", None, &["old"]), Some(Evidence::SameData)),
        ];
        for (one, other, expected) in table {
            assert_eq!([one.evidence(&other), other.evidence(&one)], [expected; 2], "{one:?}, {other:?}");
        }
    }

    #[test]
    fn a_cluster_with_a_member_at_a_restored_address_counts_while_it_has_a_leader() {
        let restored = notice("a", Some("monday"), &[]);
        let old = Notice { lists_receiver: true, ..notice("b", None, &[]) };
        assert_eq!(restored.evidence(&old), Some(Evidence::SameData));
        assert_eq!(restored.evidence(&Notice { has_leader: false, ..old }), None);
    }
}
