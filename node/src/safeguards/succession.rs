//! Stops a node whose cluster has been replaced by a restore or a recovery. Even if group 0 of the old cluster has lost
//! its majority, other groups may still have one, and would serve a different history.
//!
//! - The new cluster never contacts old nodes, so trying out a backup cannot harm the cluster that it was taken from.
//!   Instead, the old node asks, and only at the addresses of its own members.
//! - A node does not stop while its group 0 has a leader. The old cluster is then alive, and an operator must choose
//!   between the two. The `dials` module reports this in the health status.
//! - A node that stops records this in its directory, and refuses to start until an operator calls
//!   [`resume_old_cluster`].

use std::io;
use std::path::Path;
use std::time::Duration;

use futures::FutureExt;
use openraft_core::{Fatal, ReadPolicy};
use openraft_engine::{ClusterId, StoreId};
use serde::{Deserialize, Serialize};

use super::dials::report::{undialled_nodes, why_cut_off};
use super::shutdown::stop_all_replicas;
use crate::directory::markers::{read_marker, write_marker};
use crate::host::replica::Replica;
use crate::peers::report::{DIALS_PATH, Report};
use crate::peers::whois::Found;

/// The file that holds the [`StopMarker`]. The store does not touch it.
const MARKER_FILE: &str = "replaced-by";
/// The pause between two checks for a missing leader.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Before a node stops, group 0 must have had no confirmed leader for this long, and for [`MIN_LEADERLESS_ELECTIONS`]
/// election timeouts.
const MIN_LEADERLESS_TIME: Duration = Duration::from_secs(10);
const MIN_LEADERLESS_ELECTIONS: u32 = 5;

/// The durable marker of a node that has stopped because its cluster was replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct StopMarker {
    /// The store that stopped. The marker does not apply to any other store in the same directory.
    store_id: StoreId,
    /// The cluster that replaced this node's cluster.
    by: ClusterId,
    /// Whether an operator has allowed the node to resume.
    is_undone: bool,
}

impl StopMarker {
    fn read(dir: &Path) -> io::Result<Option<Self>> {
        read_marker(dir, MARKER_FILE).map_err(|cause| {
            io::Error::other(format!(
                "{} records whether another cluster has replaced this node's cluster, but cannot be read \
                 ({cause}): if none has, move that file aside",
                dir.join(MARKER_FILE).display()
            ))
        })
    }

    fn write(&self, dir: &Path) -> io::Result<()> {
        write_marker(dir, MARKER_FILE, self)
    }
}

/// Checks that a node may start on the store `store_id` in `dir`. An error is a message for the operator.
///
/// If an operator has resumed the node, returns the new cluster, which the node must ignore from then on.
pub(crate) fn check(dir: &Path, store_id: StoreId) -> Result<Option<ClusterId>, String> {
    let Some(marker) = StopMarker::read(dir).map_err(|error| error.to_string())? else {
        return Ok(None);
    };
    if marker.store_id != store_id {
        return Ok(None);
    }
    if !marker.is_undone {
        return Err(Fatal::ClusterReplaced { by: marker.by }.to_string());
    }
    Ok(Some(marker.by))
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
    let dir = dir.as_ref();
    let Some(mut marker) = StopMarker::read(dir)? else {
        return Ok(None);
    };
    marker.is_undone = true;
    marker.write(dir)?;
    Ok(Some(marker.by))
}

/// Starts the task that watches for a successor other than `ignored`. It ends when the node begins to close.
pub(crate) fn start(replica: &Replica, ignored: Option<ClusterId>) {
    replica.run_until_closing("succession", |node| async move {
        tokio::select! {
            biased;
            // The condition never holds, so this completes only when the core has stopped.
            _ = node.raft.wait_for_event(|_| false) => {}
            successor = wait_until_replaced(&node, ignored).boxed() => stop_node(&node, successor).boxed().await,
        }
    });
}

/// Waits until this node must stop, and returns the id of the cluster that has replaced its own.
async fn wait_until_replaced(node: &Replica, ignored: Option<ClusterId>) -> ClusterId {
    loop {
        node.host.env.sleep(CHECK_INTERVAL).await;
        if may_lack_leader(node)
            && let Some(successor) = find_successor(node, ignored).await
            && has_no_leader(node).await
            // Ask again: during that wait, an operator may have noticed a mistake and stopped the new cluster.
            && find_successor(node, ignored).await == Some(successor)
        {
            return successor;
        }
    }
}

/// A local check that spares a healthy cluster the requests. A learner does not notice that its leader has gone silent,
/// but its dials to the leader fail.
fn may_lack_leader(node: &Replica) -> bool {
    node.raft.metrics().current_leader.is_none() || !undialled_nodes(node).is_empty()
}

/// Asks at the other members' addresses, and returns the first cluster that lists this node's cluster as replaced.
async fn find_successor(node: &Replica, ignored: Option<ClusterId>) -> Option<ClusterId> {
    let our_cluster = node.cluster_id()?;
    let members = node.raft.metrics().other_members();
    let answers = node.host.forwarder.ask_members::<Report>(members, DIALS_PATH, None).await;
    for (_, answer) in answers {
        if let Found::Node(report) = answer
            && report.replaces.contains(&our_cluster)
            && let Some(their_cluster) = report.cluster_id
            && Some(their_cluster) != ignored
        {
            return Some(their_cluster);
        }
    }
    None
}

/// Whether group 0 has no confirmed leader for much longer than an election takes.
async fn has_no_leader(node: &Replica) -> bool {
    let env = &node.host.env;
    let election_timeout = Duration::from_millis(node.host.config.election_timeout_max_ms);
    let leader_confirmed = async {
        while node.raft.ensure_linearizable(ReadPolicy::Follower).await.is_err() {
            env.sleep(election_timeout / 4).await;
        }
    };
    let timeout = MIN_LEADERLESS_TIME.max(MIN_LEADERLESS_ELECTIONS * election_timeout);
    if env.timeout(timeout, leader_confirmed).await.is_ok() {
        return false;
    }
    // Reads also fail on a node that lags far behind, but such a node is still in contact with its leader.
    !is_in_contact_with_leader(node)
}

fn is_in_contact_with_leader(node: &Replica) -> bool {
    let metrics = node.raft.metrics();
    metrics.follows() && why_cut_off(node, &metrics).is_none()
}

/// Stops serving, records why, and then stops the replicas.
async fn stop_node(node: &Replica, successor: ClusterId) {
    let me = node.raft.replica();
    let cause = Fatal::ClusterReplaced { by: successor };
    tracing::error!(id = me.node_id, "{cause}");
    node.host.wrong_cluster.get_or_init(|| cause);

    let marker = StopMarker { store_id: me.store_id, by: successor, is_undone: false };
    if let Err(error) = node.host.rejoining.dir.change_markers(move |dir| marker.write(dir)).await {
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
    fn a_marker_stops_only_its_own_store_until_it_is_undone_and_a_truncated_one_stops_any_store() {
        let temp_dir = tempfile::tempdir().unwrap();
        let dir = temp_dir.path();
        let store_id = StoreId(u128::MAX);
        let by = ClusterId(u128::MAX);
        assert_eq!(check(dir, store_id), Ok(None));
        assert_eq!(resume_old_cluster(dir).unwrap(), None);
        write_marker(dir, MARKER_FILE, &StopMarker { store_id, by, is_undone: false }).unwrap();
        assert!(check(dir, store_id).unwrap_err().contains("resume-cluster"));
        assert_eq!(check(dir, StoreId(1)), Ok(None));
        assert_eq!(resume_old_cluster(dir).unwrap(), Some(by));
        assert_eq!(check(dir, store_id), Ok(Some(by)));
        let whole = std::fs::read(dir.join(MARKER_FILE)).unwrap();
        for length in 0..whole.len() {
            std::fs::write(dir.join(MARKER_FILE), &whole[..length]).unwrap();
            assert!(check(dir, StoreId(1)).unwrap_err().contains("move that file aside"), "{length}");
        }
    }
}
