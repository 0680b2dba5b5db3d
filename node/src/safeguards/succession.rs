//! Stops a node of a cluster that a restore or a recovery has replaced. Its group 0 may have no majority, but other
//! groups can still have one, and would serve another history.
//!
//! The new cluster never dials old nodes, so trying a backup cannot harm the cluster that it was taken from. The old
//! node asks instead, and only at the addresses of its own members. It stays as it is while its group 0 has a leader:
//! then the old cluster lives, and an operator must choose. The `dials` make the verdict say so.

use std::io;
use std::path::Path;
use std::time::Duration;

use futures::FutureExt;
use openraft_core::{Fatal, ReadPolicy};
use openraft_engine::{ClusterId, StoreId};
use serde::{Deserialize, Serialize};

use super::dials::report::{undialled_nodes, why_cut_off};
use super::shutdown::stop_all_replicas;
use crate::directory::notes::{read_note, write_note};
use crate::host::replica::Replica;
use crate::peers::report::{DIALS_PATH, Report};
use crate::peers::whois::Found;

/// The store leaves this file alone.
const FILE: &str = "replaced-by";
/// The pause before a node looks again whether it lacks a leader.
const PAUSE: Duration = Duration::from_secs(2);
/// How long no leader must have confirmed itself before a node stops, unless five elections take longer.
const WITHOUT_LEADER: Duration = Duration::from_secs(10);

/// Says that the node has stopped, until an operator undoes that.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct StopNote {
    /// The note says nothing of another store in the directory.
    store_id: StoreId,
    /// The new cluster.
    by: ClusterId,
    is_undone: bool,
}

impl StopNote {
    fn read(dir: &Path) -> io::Result<Option<Self>> {
        read_note(dir, FILE).map_err(|cause| {
            io::Error::other(format!(
                "{} records whether another cluster has replaced this node's cluster, but cannot be read \
                 ({cause}): if none has, move that file aside",
                dir.join(FILE).display()
            ))
        })
    }
}

/// Checks that a node may start on the store with this id in `dir`. Returns the cluster beside which an operator has
/// told it to go on, if there is one. An error is a sentence for the operator.
pub(crate) fn check(dir: &Path, store_id: StoreId) -> Result<Option<ClusterId>, String> {
    match StopNote::read(dir).map_err(|error| error.to_string())?.filter(|note| note.store_id == store_id) {
        Some(StopNote { by, is_undone: false, .. }) => Err(Fatal::ClusterReplaced { by }.to_string()),
        note => Ok(note.map(|note| note.by)),
    }
}

/// Allows a node that stopped with [`Fatal::ClusterReplaced`] to start again. The node then continues in its
/// old cluster, and no longer stops when it finds the new one. Returns the id of the new cluster, or `None`
/// if the node in `dir` never stopped for this reason. This call blocks.
///
/// **Stop the new cluster first.** Otherwise both clusters may serve, each with different data.
///
/// # Errors
/// Fails if the file that records the replacement cannot be read or written.
#[doc(alias = "split brain")]
pub fn resume_old_cluster(dir: impl AsRef<Path>) -> io::Result<Option<ClusterId>> {
    let Some(note) = StopNote::read(dir.as_ref())? else { return Ok(None) };
    write_note(dir.as_ref(), FILE, &StopNote { is_undone: true, ..note })?;
    Ok(Some(note.by))
}

/// Starts the task. It ends when the node begins to close. The node does not stop for the cluster `ignored`.
pub(crate) fn start(replica: &Replica, ignored: Option<ClusterId>) {
    replica.run_until_closing("succession", |node| async move {
        tokio::select! {
            biased;
            _ = node.raft.wait_for_event(|_| false) => {}
            by = until_replaced(&node, ignored).boxed() => stop_for(&node, by).boxed().await,
        }
    });
}

/// Returns the id of the new cluster.
async fn until_replaced(node: &Replica, ignored: Option<ClusterId>) -> ClusterId {
    loop {
        node.host.env.sleep(PAUSE).await;
        // A learner does not notice that its leader is silent, but it dials it.
        let may_lack_leader =
            node.raft.metrics().current_leader.is_none() || !undialled_nodes(node).is_empty();
        if may_lack_leader
            && let Some(by) = successor(node, ignored).await
            && has_no_leader(node).await
            // An operator may have seen the mistake meanwhile, and have stopped the new cluster.
            && successor(node, ignored).await == Some(by)
        {
            return by;
        }
    }
}

/// The cluster at a member's address that lists this one as replaced.
async fn successor(node: &Replica, ignored: Option<ClusterId>) -> Option<ClusterId> {
    let (ours, metrics) = (node.cluster_id()?, node.raft.metrics());
    node.host
        .forwarder
        .ask_members::<Report>(metrics.other_members(), DIALS_PATH, None)
        .await
        .into_iter()
        .find_map(|(_, found)| match found {
            Found::Node(report) if report.replaces.contains(&ours) => {
                report.cluster_id.filter(|id| Some(*id) != ignored)
            }
            _ => None,
        })
}

/// Whether no leader of the group 0 confirms itself for much longer than an election takes.
async fn has_no_leader(node: &Replica) -> bool {
    let (env, election) = (&node.host.env, Duration::from_millis(node.host.config.election_timeout_max_ms));
    let confirmed = async {
        while node.raft.ensure_linearizable(ReadPolicy::Follower).await.is_err() {
            env.sleep(election / 4).await;
        }
    };
    // A read also fails if this node is far behind. It hears from its leader then.
    let hears_leader = || {
        let metrics = node.raft.metrics();
        metrics.follows() && why_cut_off(node, &metrics).is_none()
    };
    env.timeout(WITHOUT_LEADER.max(5 * election), confirmed).await.is_err() && !hears_leader()
}

async fn stop_for(node: &Replica, by: ClusterId) {
    let (me, cause) = (node.raft.replica(), Fatal::ClusterReplaced { by });
    tracing::error!(id = me.node_id, "{cause}");
    node.host.wrong_cluster.get_or_init(|| cause);
    let note = StopNote { store_id: me.store_id, by, is_undone: false };
    if let Err(error) = node.host.rejoining.dir.change_notes(move |dir| write_note(dir, FILE, &note)).await {
        tracing::warn!(
            id = me.node_id,
            %error,
            "cannot record that the cluster was replaced, so this node would serve again after a restart"
        );
    }
    stop_all_replicas(node).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_note_stops_only_its_own_store_until_it_is_undone_and_a_part_of_one_stops_all() {
        let (dir, store_id, by) = (tempfile::tempdir().unwrap(), StoreId(u128::MAX), ClusterId(u128::MAX));
        let dir = dir.path();
        assert_eq!((check(dir, store_id), resume_old_cluster(dir).unwrap()), (Ok(None), None));
        write_note(dir, FILE, &StopNote { store_id, by, is_undone: false }).unwrap();
        assert!(check(dir, store_id).unwrap_err().contains("resume-cluster"));
        assert_eq!(check(dir, StoreId(1)), Ok(None));
        assert_eq!(resume_old_cluster(dir).unwrap(), Some(by));
        assert_eq!(check(dir, store_id), Ok(Some(by)));
        let whole = std::fs::read(dir.join(FILE)).unwrap();
        for length in 0..whole.len() {
            std::fs::write(dir.join(FILE), &whole[..length]).unwrap();
            assert!(check(dir, StoreId(1)).unwrap_err().contains("move that file aside"), "{length}");
        }
    }
}
