//! The file in which a node records that its cluster is new, and which version all its nodes support. It is
//! removed once the cluster has that version.

use std::io;
use std::path::Path;

use openraft_adapters::Identity;
use openraft_core::formation::is_formed_from;
use openraft_engine::{ClusterId, ClusterVersion, StoreId};
use serde::{Deserialize, Serialize};

use crate::directory::markers::{read_marker, remove_marker, write_marker};

/// The store leaves this file alone.
pub(super) const FILE: &str = "first-version";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct VersionRecord {
    pub(super) store_id: StoreId,
    /// The hash of the name and the list. The id of the cluster is not known yet when this is written.
    pub(super) cluster_id: ClusterId,
    pub(super) version: ClusterVersion,
    /// Whether all its nodes have shown the token.
    #[serde(default)]
    pub(super) requires_token: bool,
}

impl VersionRecord {
    /// Also returns `None` if the file is corrupt. An operator can still raise the version then.
    pub(super) fn read(dir: &Path) -> Option<Self> {
        read_marker(dir, FILE).ok()?
    }

    /// Whether it was written for this store in this cluster. A recovery or a replacement may leave one
    /// behind.
    pub(super) fn is_of(&self, identity: &Identity<u64>) -> bool {
        self.store_id == identity.replica.store_id
            && identity.cluster_id.is_some_and(|id| is_formed_from(id, self.cluster_id))
    }

    /// The recorded version, capped at what this release supports, because a later release may have written it.
    pub(super) fn version(&self) -> ClusterVersion {
        self.version.min(ClusterVersion::NEWEST)
    }

    /// If a crash interrupts this, the node has not bootstrapped yet, and writes the record again.
    pub(super) fn write(&self, dir: &Path) -> io::Result<()> {
        write_marker(dir, FILE, self)
    }

    /// Removes the record in `dir`, if there is one.
    pub(crate) fn remove(dir: &Path) -> io::Result<()> {
        remove_marker(dir, FILE)
    }
}

#[cfg(test)]
mod tests {
    use openraft_engine::Replica;

    use super::*;

    #[test]
    fn a_record_counts_only_whole_and_only_for_its_store_and_cluster() {
        let dir = tempfile::tempdir().unwrap();
        let (store_id, cluster_id) = (StoreId(u128::MAX), ClusterId(u128::MAX - 1));
        let record =
            VersionRecord { store_id, cluster_id, version: ClusterVersion::TOKEN, requires_token: true };
        record.write(dir.path()).unwrap();
        assert_eq!(VersionRecord::read(dir.path()), Some(record));

        let of = |store_id, cluster_id| {
            let replica = Replica { node_id: 1, store_id };
            record.is_of(&Identity { replica, cluster_name: String::new(), cluster_id })
        };
        assert!(of(store_id, Some(cluster_id)));
        assert!(
            !of(StoreId(1), Some(cluster_id)) && !of(store_id, Some(ClusterId(1))) && !of(store_id, None)
        );

        let whole = std::fs::read(dir.path().join(FILE)).unwrap();
        for length in 0..whole.len() {
            std::fs::write(dir.path().join(FILE), &whole[..length]).unwrap();
            assert_eq!(VersionRecord::read(dir.path()), None, "cut to {length} bytes");
        }
        for _ in 0..2 {
            VersionRecord::remove(dir.path()).unwrap();
        }
    }
}
