//! The record of how a member's cluster began.
//!
//! The record never changes, so it needs no log entry and is not part of the replicated state. Each member
//! keeps it in a file beside its store. `import` writes that file, a member writes it when its membership
//! shows a bootstrap, and later members copy it from a peer. Restores and recoveries need none, because the
//! library lists the clusters they replace.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use openraft_ctl::client::Client;
use openraft_ctl::http::Call;
use openraft_node::Node;
use openraft_node::adapters::system::fs;
use openraft_node::adapters::system::thread::spawn_blocking;
use openraft_node::axum::http::Method;
use openraft_node::axum::routing::get;
use openraft_node::axum::{Json, Router};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::directory::{cluster_of, write_atomically};
use crate::store::Store;

pub(super) const FILE: &str = "cluster-origin";
/// On the peer port. Release 0.4.0 answers with 404.
const PATH: &str = "/raft-meta/v1/origin";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Origin {
    /// It began empty.
    Bootstrapped,
    /// It began with a snapshot, and cannot know which other clusters hold the same data.
    Imported,
    /// Like `Imported`, but from a directory that `etcdutl` restored. An installer may have done that unasked.
    TakenOver,
}

/// The file stays when the store is replaced or recovered, so it names the cluster that it describes.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Record {
    cluster_id: String,
    origin: Origin,
}

impl Record {
    fn origin_of(&self, cluster_id: &str) -> Option<Origin> {
        (self.cluster_id == cluster_id).then_some(self.origin)
    }

    /// A failure is not fatal: the guard has rules for clusters without a record.
    fn save(&self, data: &Path) {
        let text = serde_json::to_vec(self).expect("a record is valid JSON");
        if let Err(error) = write_atomically(data, FILE, &text) {
            tracing::warn!(%error, "cannot record how the cluster began in {}", data.join(FILE).display());
        }
    }
}

/// Records how the cluster of the closed store in `data` began.
pub(super) fn record(data: &Path, origin: Origin) {
    if let Ok(Some(cluster_id)) = cluster_of(data) {
        Record { cluster_id: cluster_id.to_string(), origin }.save(data);
    }
}

/// Asks the member at `address` how the cluster with this id began.
pub(super) async fn ask(peers: &Client, address: &str, cluster_id: &str) -> Option<Origin> {
    let answer = peers.ask(address, &Call::new(Method::GET, PATH)).await.ok()?;
    serde_json::from_slice::<Record>(&answer.body).ok()?.origin_of(cluster_id)
}

/// A running member's record. Clones share it.
#[derive(Clone)]
pub(super) struct OriginFile {
    data: PathBuf,
    record: Arc<Mutex<Option<Record>>>,
}

impl OriginFile {
    /// A file that cannot be read counts as missing, and is learned again.
    pub(super) fn open(data: &Path) -> Self {
        let record = fs::read(&data.join(FILE)).ok().and_then(|text| serde_json::from_slice(&text).ok());
        Self { data: data.to_owned(), record: Arc::new(Mutex::new(record)) }
    }

    /// How the cluster of `node` began, if that is known.
    pub(super) async fn of(&self, node: &Node<Store>) -> Option<Origin> {
        let cluster_id = node.status().cluster_id?;
        if self.known(&cluster_id).is_none() && has_bootstrap_member(node) {
            self.keep(Record { cluster_id: cluster_id.clone(), origin: Origin::Bootstrapped }).await;
        }
        self.known(&cluster_id)
    }

    /// Copies the record from the member at `address`, unless this member has it already.
    pub(super) async fn learn(&self, peers: &Client, address: &str, cluster_id: &str) {
        if self.known(cluster_id).is_none()
            && let Some(origin) = ask(peers, address, cluster_id).await
        {
            self.keep(Record { cluster_id: cluster_id.to_owned(), origin }).await;
        }
    }

    /// The route that answers [`ask`].
    pub(super) fn route(self, node: Node<Store>) -> Router {
        let answer = async move || {
            self.of(&node).await;
            Json(self.record.lock().clone())
        };
        Router::new().route(PATH, get(answer))
    }

    fn known(&self, cluster_id: &str) -> Option<Origin> {
        self.record.lock().as_ref()?.origin_of(cluster_id)
    }

    async fn keep(&self, record: Record) {
        let earlier = self.record.lock().replace(record.clone());
        // Several peers may answer concurrently. Only the first answer is saved.
        if earlier.is_none_or(|earlier| earlier.cluster_id != record.cluster_id) {
            let data = self.data.clone();
            drop(spawn_blocking(move || record.save(&data)).await);
        }
    }
}

/// Whether a current member was admitted in term 0, which only a bootstrap does. A membership from before
/// this member's own admission does not count: it may be from the history that a recovery kept.
fn has_bootstrap_member(node: &Node<Store>) -> bool {
    let stored = node.raft().metrics().borrow().membership.clone();
    stored.membership.knows(&node.raft().replica())
        && stored.membership.nodes().values().any(|member| member.admitted.leader_id.term == 0)
}
