//! Discards a node's replica of a group, whatever state it is in.

use std::path::PathBuf;

use openraft_engine::BasicNode;
use openraft_multi::GroupError;
use openraft_storage_sled::SledOptions;

use super::node_inventory;
use crate::directory::discarding::ReplicaCopy;
use crate::host::APPLICATION_MUST_DISCARD;
use crate::host::replica::Replica;
use crate::safeguards::comparison::Comparisons;

/// A request to discard a node's replica of a group. Pass it to
/// [`RaftNode::discard`](crate::RaftNode::discard).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Discard {
    /// The number of the group.
    pub group: u64,
    /// Discard the replica even if its snapshot or a log entry cannot be read. The copy that is set aside
    /// then lacks the snapshot, or all entries from the unreadable one onwards.
    pub force: bool,
}

impl Discard {
    /// Creates a request for `group` that is refused unless all of the replica's data can be set aside.
    pub fn of(group: u64) -> Self {
        Self { group, force: false }
    }
}

/// See [`RaftNode::discard`](crate::RaftNode::discard).
pub(crate) async fn drop_replica(node: &Replica, request: Discard) -> Result<PathBuf, GroupError> {
    let group = request.group;
    let groups = node.host.groups().ok_or(GroupError::Stopped)?;
    let Some(mut copy) = copy_for(node, request) else {
        let reason = APPLICATION_MUST_DISCARD.to_owned();
        return Err(GroupError::Refused { group, reason });
    };
    let held = node_inventory::of(node).groups.into_iter().find(|held| held.info.group == group);
    let store_id = held.and_then(|held| held.store_id);
    let fence = Comparisons::on(&node.host).fences.of_fenced(&copy.dir, group, store_id);
    copy.fence = fence.map_err(|reason| GroupError::Refused { group, reason })?;
    let place = groups.discard(copy).await?;
    tracing::warn!(group, to = %place.display(), "moved the replica's data aside");
    Ok(place)
}

/// Describes the copy that sets the replica's data aside. `None` if the node uses custom stores.
pub(crate) fn copy_for(replica: &Replica, Discard { group, force }: Discard) -> Option<ReplicaCopy> {
    let options = SledOptions::new(replica.raft.replica().node_id, replica.host.cluster_name.clone());
    let node = BasicNode::new(&replica.host.address);
    Some(ReplicaCopy {
        group,
        dir: replica.host.rejoining.dir.path()?.to_owned(),
        options,
        node,
        force,
        fence: None,
    })
}
