//! The first start of a node that is listed alone.
//!
//! It needs nobody to form a cluster. But it may be the first node of a cluster that has grown since, and have
//! lost its directory. It knows no address to ask. So it listens first: the members of that cluster still call
//! it. If one does, it waits until an operator replaces it. `duplicates` is for the case that none gets through in time.
//!
//! The call may be for another node id or cluster name: a restore or an import can give a directory an identity that
//! the node's own settings would not.

use std::time::Duration;

use futures::future::BoxFuture;
use openraft_adapters::Env;
use openraft_engine::ClusterId;
use tokio::sync::watch;

/// How long a node listens, unless its program says otherwise. With the default settings, a candidate calls a member
/// once a second. A leader may take 1.5 s, if its last call went to a machine that was off: a time limit, and then a pause.
pub(crate) const DEFAULT_LISTEN_TIME: Duration = Duration::from_secs(2);

/// Completes when a member calls this node. Returns the caller's id, the id that it called, and its cluster.
pub(crate) type Call = BoxFuture<'static, (u64, u64, ClusterId)>;

/// Whether the node may form a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum FirstStart {
    /// Nothing holds it back.
    #[default]
    Done,
    Listens,
    /// The cluster with this id has a member at this node's address, with another store.
    Waits {
        cluster_id: ClusterId,
        /// The id of that member.
        member: u64,
        /// Whether a leader has confirmed that. Then the node also waits after a restart.
        is_confirmed: bool,
    },
}

impl FirstStart {
    /// What the node `id` waits for. It continues "the node waits".
    pub(super) fn describe(&self, id: u64) -> Option<String> {
        let (cluster_id, member, afresh) = match *self {
            Self::Done => return None,
            Self::Listens => {
                return Some(
                    "briefly before it bootstraps a cluster, in case it is already a member of one"
                        .to_owned(),
                );
            }
            Self::Waits { cluster_id, member, is_confirmed: false } => {
                (cluster_id, member, "restart this node")
            }
            Self::Waits { cluster_id, member, is_confirmed: true } => {
                (cluster_id, member, "start this node on a new directory")
            }
        };
        if member != id {
            return Some(format!(
                "to be replaced, because cluster {cluster_id} expects node {member} at this address: that \
                 member's directory was lost or is not mounted. Put the original directory back, or run \
                 {}. To bootstrap a new cluster instead, remove that member or use another address, \
                 and {afresh}",
                takeover_commands(id, member)
            ));
        }
        Some(format!(
            "to be replaced, because cluster {cluster_id} knows node {id} with a different store id: its \
             directory was lost or is not mounted. Put the original directory back, or run `raftctl member \
             replace {id}` with this node among the endpoints (it must have that cluster's name). To \
             bootstrap a new cluster instead, stop the old cluster's nodes and {afresh}"
        ))
    }
}

/// How to give the place of `member` to the duplicate `id`. It continues "run". A replacement would keep the member's id.
pub(crate) fn takeover_commands(id: u64, member: u64) -> String {
    if id == member {
        return format!("`raftctl member replace {member}`");
    }
    format!(
        "`raftctl member remove {member}`, then restart the node with join settings, because it never joins \
         while it lists only itself (raft-meta: run `etcdctl member add`, list the other members in \
         --initial-cluster, and pass --initial-cluster-state existing)"
    )
}

#[derive(Default)]
pub(crate) struct FirstStartGuard {
    pub(crate) first_start: watch::Sender<FirstStart>,
}

impl FirstStartGuard {
    pub(crate) fn begin(&self, first_start: FirstStart) {
        self.first_start.send_replace(first_start);
    }

    pub(crate) fn watch(&self) -> watch::Receiver<FirstStart> {
        self.first_start.subscribe()
    }

    /// If the node `id` waits: why it serves nothing. Its empty state is not that of its cluster.
    pub(crate) fn why_not_serving(&self, id: u64) -> Option<String> {
        let first_start = self.first_start.borrow();
        let waits = matches!(*first_start, FirstStart::Waits { .. });
        Some(format!("the node is waiting {}", waits.then(|| first_start.describe(id))??))
    }

    /// Completes when the node no longer listens.
    pub(crate) async fn has_listened(&self) {
        // The channel cannot close: `self` holds its sender.
        let _ = self.watch().wait_for(|now| *now != FirstStart::Listens).await;
    }

    /// Listens for `call` for the given `time`, if the node is to listen. Returns only if it may form a cluster.
    pub(super) async fn listen(&self, id: u64, call: Call, env: &Env, time: Duration) {
        if *self.first_start.borrow() == FirstStart::Listens {
            let found = match env.timeout(time, call).await {
                Ok((caller, member, cluster_id)) => {
                    tracing::info!(
                        id,
                        member = caller,
                        "a member of an existing cluster contacted this node"
                    );
                    FirstStart::Waits { cluster_id, member, is_confirmed: false }
                }
                Err(_) => FirstStart::Done,
            };
            // A leader or an operator may have decided meanwhile.
            self.first_start
                .send_if_modified(|now| (*now == FirstStart::Listens).then(|| *now = found).is_some());
        }
        if let Some(reason) = self.why_not_serving(id) {
            tracing::error!(id, "{reason}");
            std::future::pending::<()>().await;
        }
    }
}
