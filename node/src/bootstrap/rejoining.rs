//! How a node that its cluster has removed rejoins with a new store. `replacement` requests this.
//!
//! The node first writes a [`RejoinMarker`] to its directory. If it still has its old store, it then stops, and the
//! next start moves that store aside. While the marker exists, the node joins the members that it lists, and never
//! bootstraps a cluster, whatever list of nodes it was given.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use openraft_adapters::system::fs;
use openraft_engine::{BasicNode, ClusterId, StoreId};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::alone::FirstStartGuard;
use super::task::Arrival;
use super::waiting::Waiting;
use crate::directory::NodeDirectory;
use crate::directory::markers::{read_marker, write_marker};
use crate::erased::bootstrap::AnyBootstrap;

/// The marker's file name. The store leaves this file alone.
pub(crate) const MARKER_FILE: &str = "rejoin";

/// What a node must remember until it has rejoined.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RejoinMarker {
    /// The store to move aside. Any other store in the directory stays.
    pub(crate) old_store: Option<StoreId>,
    /// The addresses to join through. Never empty.
    pub(crate) members: Vec<String>,
    /// Whether the node becomes a voter.
    pub(crate) promote: bool,
    /// The only cluster that it may join. Release 0.3.0 does not record this.
    #[serde(default)]
    pub(crate) cluster_id: Option<ClusterId>,
    /// Set if its cluster has not removed it yet. It then waits for an operator before it joins.
    #[serde(default)]
    pub(crate) waits: bool,
    /// While it waits: the member that the cluster has at its address. Release 0.4.0 assumes the node's own id.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) member: Option<u64>,
}

impl RejoinMarker {
    /// Reads the marker in `dir`, if there is one. An error is a message for the operator.
    pub(crate) fn read(dir: &Path) -> Result<Option<Self>, String> {
        let path = dir.join(MARKER_FILE);
        let marker = match read_marker::<Self>(dir, MARKER_FILE) {
            Ok(Some(marker)) if marker.members.is_empty() => Err("it lists no members".to_owned()),
            marker => marker.map_err(|error| error.to_string()),
        };
        marker.map_err(|cause| {
            format!(
                "{} tells this node how to rejoin its cluster, but cannot be read ({cause}): move that file \
                 aside, start the node, and rerun `raftctl member replace ID`",
                path.display()
            )
        })
    }

    /// How the node at `me` joins according to this marker.
    pub(crate) fn arrival(self, bootstrap: &dyn AnyBootstrap, me: BasicNode) -> Arrival {
        let members = self.members.into_iter().map(BasicNode::new).collect();
        Arrival::Joining(bootstrap.joining(me, members, self.promote), self.cluster_id)
    }

    fn write(&self, dir: &Path) -> io::Result<()> {
        write_marker(dir, MARKER_FILE, self)
    }
}

/// What a node needs to rejoin.
pub(crate) struct Rejoining {
    pub(crate) dir: Arc<NodeDirectory>,
    /// Whether the node was started to be a voter.
    pub(crate) promote: bool,
    /// Passes the marker to a node that is not in any cluster, and so can join without a restart.
    pub(crate) requested: watch::Sender<Option<RejoinMarker>>,
    /// What the node has been waiting for since it got that marker.
    pub(crate) waiting: watch::Sender<Option<Waiting>>,
    /// Whether the node has stopped so that its next start moves its store aside.
    pub(crate) stopped: AtomicBool,
    /// Keeps a node that is listed alone from bootstrapping a second cluster.
    pub(crate) first_start_guard: FirstStartGuard,
}

impl Rejoining {
    pub(crate) fn new(dir: Option<PathBuf>, promote: bool) -> Arc<Self> {
        Arc::new(Self {
            dir: NodeDirectory::new(dir),
            promote,
            requested: watch::Sender::new(None),
            waiting: watch::Sender::new(None),
            stopped: AtomicBool::new(false),
            first_start_guard: FirstStartGuard::default(),
        })
    }

    pub(crate) fn is_possible(&self) -> bool {
        self.dir.path().is_some()
    }

    pub(crate) fn has_stopped_the_node(&self) -> bool {
        self.stopped.load(Ordering::Acquire)
    }

    /// Makes `marker` durable. A marker that only says to wait does not overwrite an operator's request to rejoin.
    pub(crate) async fn save_marker(&self, marker: RejoinMarker) -> Result<(), String> {
        let written = self.dir.change_markers(move |dir| {
            if marker.waits && matches!(RejoinMarker::read(dir), Ok(Some(RejoinMarker { waits: false, .. })))
            {
                return Ok(());
            }
            marker.write(dir)
        });
        written
            .await
            .map_err(|error| format!("it cannot write the file `{MARKER_FILE}` to its directory: {error}"))
    }

    /// Removes the marker once the store `new` has joined. A later marker, which moves this store aside, is kept.
    pub(crate) async fn forget(&self, new: StoreId) {
        let removed = self.dir.change_markers(move |dir| match RejoinMarker::read(dir) {
            Ok(Some(marker)) if marker.old_store != Some(new) => fs::remove_file(&dir.join(MARKER_FILE)),
            _ => Ok(()),
        });
        if let Err(error) = removed.await {
            tracing::warn!(%error, "cannot remove the obsolete file `{MARKER_FILE}` from the data directory");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_note_stays_until_another_store_than_the_old_one_has_joined() {
        let dir = tempfile::tempdir().unwrap();
        let rejoining = Rejoining::new(Some(dir.path().to_owned()), true);
        let old = StoreId(u128::MAX);
        let marker = RejoinMarker {
            old_store: Some(old),
            members: vec!["host:1".to_owned()],
            promote: true,
            cluster_id: Some(ClusterId(u128::MAX)),
            waits: false,
            member: None,
        };
        rejoining.save_marker(marker.clone()).await.unwrap();
        rejoining.save_marker(RejoinMarker { waits: true, ..marker.clone() }).await.unwrap();
        rejoining.forget(old).await;
        assert_eq!(RejoinMarker::read(dir.path()), Ok(Some(marker)));
        rejoining.forget(StoreId(2)).await;
        assert_eq!(RejoinMarker::read(dir.path()), Ok(None));
    }

    #[test]
    fn a_note_that_is_cut_or_names_nobody_is_an_error() {
        let dir = tempfile::tempdir().unwrap();
        let whole = r#"{"old_store":5,"members":[],"promote":true}"#;
        for length in 0..=whole.len() {
            std::fs::write(dir.path().join(MARKER_FILE), &whole[..length]).unwrap();
            assert!(RejoinMarker::read(dir.path()).unwrap_err().contains("move that file aside"), "{length}");
        }
    }
}
