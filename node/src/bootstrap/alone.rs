//! The first start of a node that is listed alone.
//!
//! Such a node can bootstrap a cluster on its own. But it may be the first node of a cluster that has grown since,
//! and have lost its directory. It has no address to ask, so it listens first: the members of that cluster keep
//! calling it. If one does, it waits until an operator replaces it. `duplicates` covers the case that no call gets
//! through in time.
//!
//! The call may be for another node id or cluster name, because a restore or an import can give a directory an
//! identity that differs from the node's own settings.

use std::time::Duration;

use futures::future::BoxFuture;
use openraft_adapters::Env;
use openraft_engine::ClusterId;
use tokio::sync::watch;

/// How long a node listens by default. With the default settings, a candidate calls a member once a second. A
/// leader may take 1.5 s if its last call went to a machine that was off: a timeout, followed by a pause.
pub(crate) const DEFAULT_LISTEN_TIME: Duration = Duration::from_secs(2);

/// Completes when a member calls this node. Returns the caller's id, the id that it called, and its cluster.
pub(crate) type Call = BoxFuture<'static, (u64, u64, ClusterId)>;

/// Whether the node may bootstrap a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum FirstStart {
    /// Nothing prevents it.
    #[default]
    Done,
    Listens,
    /// The cluster with this id has a member at this node's address, with a different store.
    Waits {
        cluster_id: ClusterId,
        /// The id of that member.
        member: u64,
        /// Whether a leader has confirmed that. If so, the node keeps waiting after a restart.
        is_confirmed: bool,
    },
}

impl FirstStart {
    /// What node `id` is waiting for. Completes "the node is waiting".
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
             replace {id} --endpoints OTHER_MEMBER,THIS_NODE` (this node must have that cluster's name). To \
             bootstrap a new cluster instead, stop the old cluster's nodes and {afresh}"
        ))
    }
}

/// The commands that give the place of `member` to its duplicate `id`. Completes "run". A replacement only works
/// if the ids are equal, because it keeps the member's id.
pub(crate) fn takeover_commands(id: u64, member: u64) -> String {
    if id == member {
        return format!("`raftctl member replace {member} --endpoints OTHER_MEMBER,THE_DUPLICATE`");
    }
    format!(
        "`raftctl member remove {member} --endpoints OTHER_MEMBER`, then restart the node with join settings, because it never joins \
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

    /// Why node `id` serves nothing, if it is waiting to be replaced. Its empty state is not its cluster's state.
    pub(crate) fn why_not_serving(&self, id: u64) -> Option<String> {
        let first_start = self.first_start.borrow();
        if !matches!(*first_start, FirstStart::Waits { .. }) {
            return None;
        }
        Some(format!("the node is waiting {}", first_start.describe(id)?))
    }

    /// Completes when the node has stopped listening.
    pub(crate) async fn has_listened(&self) {
        // The channel cannot close: `self` holds its sender.
        let _ = self.watch().wait_for(|state| *state != FirstStart::Listens).await;
    }

    /// If the node must listen, waits up to `time` for `call`. Returns only if the node may bootstrap a cluster.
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
            self.first_start.send_if_modified(|state| {
                let is_undecided = *state == FirstStart::Listens;
                if is_undecided {
                    *state = found;
                }
                is_undecided
            });
        }
        if let Some(reason) = self.why_not_serving(id) {
            tracing::error!(id, "{reason}");
            std::future::pending::<()>().await;
        }
    }
}
