//! Divides a node's open files among its store, its peers, its replicas and the connections that it accepts.

/// For the log, sled, snapshots and the process's own files. A high limit gives them a sixteenth.
const FOR_STORE: u64 = 64;
/// For connections to peers. The server reserves as many for theirs.
const FOR_PEERS: u64 = 96;
/// Even a node with too many replicas must accept its peers and an operator.
const CONNECTIONS_MIN: u64 = 32;

/// What the shares depend on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Files {
    pub(crate) limit: Option<u64>,
    /// `ServerLimits::max_connections`.
    pub(crate) wanted_connections: u64,
    /// Whether each replica keeps a file open.
    pub(crate) is_on_disk: bool,
}

impl Files {
    fn for_store(limit: u64) -> u64 {
        FOR_STORE.clamp(limit / 16, limit / 4)
    }

    /// What replicas and accepted connections share.
    fn shared(limit: u64) -> u64 {
        limit - Self::for_store(limit) - FOR_PEERS.min(limit / 8)
    }

    /// How many replicas fit besides that of group 0. `None` if there is no limit.
    pub(crate) fn replica_limit(&self) -> Option<u64> {
        if !self.is_on_disk {
            return None;
        }
        let shared = Self::shared(self.limit?);
        Some(shared - self.wanted_connections.min(shared / 2))
    }

    /// How many connections a node may accept if it starts with this many `replicas`. Existing replicas always
    /// start, even beyond their share.
    pub(crate) fn connection_limit(&self, replicas: u64) -> u64 {
        let left = match (self.limit, self.replica_limit()) {
            (None, _) => u64::MAX,
            (Some(limit), None) => limit - Self::for_store(limit),
            (Some(limit), Some(share)) => Self::shared(limit).saturating_sub(share.max(replicas)),
        };
        self.wanted_connections.min(left.max(CONNECTIONS_MIN))
    }

    /// Whether this many `open` files leave too few for the store.
    pub(crate) fn is_running_out(&self, open: u64) -> bool {
        self.limit.is_some_and(|limit| limit.saturating_sub(open) < FOR_STORE.min(limit / 4) / 4)
    }
}

/// The message for node `id` if it cannot have this many `replicas`.
pub(crate) fn too_many_replicas(id: u64, replicas: u64, replica_limit: u64) -> String {
    format!(
        "node {id} would have {replicas} replicas, but its limit on open files allows {replica_limit}: raise that \
         limit (LimitNOFILE or ulimit -n) and restart the node, or add nodes"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replicas_and_connections_each_have_a_share() {
        let table = [
            (Some(1_024), true, 0, Some(432), 432),
            (Some(1_024), true, 700, Some(432), 164),
            (Some(1_024), true, 1_100, Some(432), 32),
            (Some(128), true, 0, Some(40), 40),
            (Some(65_536), true, 0, Some(60_544), 800),
            (Some(0), true, 0, Some(0), 32),
            (Some(1_024), false, 5_000, None, 800),
            (Some(256), false, 0, None, 192),
            (None, true, 0, None, 800),
        ];
        for (limit, is_on_disk, replicas, replica_limit, connections) in table {
            let files = Files { limit, wanted_connections: 800, is_on_disk };
            let shares = (files.replica_limit(), files.connection_limit(replicas));
            assert_eq!(shares, (replica_limit, connections), "{files:?} with {replicas} replicas");
        }
    }

    #[test]
    fn files_are_running_out_shortly_before_the_limit() {
        let files = Files { limit: Some(1_024), wanted_connections: 800, is_on_disk: true };
        assert_eq!([1_008, 1_009, 2_000].map(|open| files.is_running_out(open)), [false, true, true]);
    }
}
