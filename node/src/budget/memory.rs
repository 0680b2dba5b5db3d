//! Divides a node's memory limit among its queues and caches.

use openraft_network_http::Listeners;

/// The smallest page cache of a group.
const GROUP_CACHE_BYTES_MIN: u64 = 16 << 10;
/// The default settings of a node fit into this. The part of an explicit limit that exceeds it raises the page caches.
const AMPLE_LIMIT_BYTES: u64 = 2 << 30;

/// The most bytes that each part may take. A setting that asks for less gets less.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "sled"), allow(dead_code))]
pub(crate) struct Memory {
    pub(crate) limit: Option<u64>,
    /// `Config::memory_budget_bytes`. Group 0, the other groups, and request bodies each have a budget of this size.
    pub(crate) entries: u64,
    /// Changes that the tables have not flushed yet.
    pub(crate) tables: u64,
    /// Rows that arrive out of order while snapshots are loaded into tables.
    pub(crate) loads: u64,
    /// The page cache of group 0's tables.
    pub(crate) main_cache: u64,
    /// The page caches of all other groups' tables together.
    pub(crate) group_caches: u64,
    /// What the page cache of group 0 gets beyond its setting. The other groups together get as much again.
    pub(crate) extra_cache: u64,
    /// sled's cache.
    pub(crate) store_cache: u64,
    /// The cost that one command may state. All its changes are in memory at once, where they take several times as much.
    pub(crate) command_cost: u64,
    /// Responses that wait for their clients.
    pub(crate) responses: u64,
}

impl Memory {
    /// About half of `limit` is left for connections, the application and the allocator.
    pub(crate) fn divide(limit: Option<u64>, max_proposal_bytes: u64) -> Self {
        Self {
            limit,
            entries: share(limit, 8, max_proposal_bytes.saturating_mul(2).max(1 << 20)),
            tables: share(limit, 8, 1 << 20),
            loads: share(limit, 8, 0),
            main_cache: share(limit, 16, 1 << 20),
            group_caches: share(limit, 8, 1 << 20),
            extra_cache: 0,
            store_cache: share(limit, 32, 1 << 20),
            command_cost: share(limit, 4, 4 << 20),
            responses: share(limit, 8, 4 << 20).min(Listeners::DEFAULT_UNSENT_BYTES),
        }
    }

    /// Like [`divide`](Self::divide), for a limit that was set for this node. A cgroup's may be meant for other work.
    pub(crate) fn divide_explicit(limit: u64, max_proposal_bytes: u64) -> Self {
        let extra_cache = limit.saturating_sub(AMPLE_LIMIT_BYTES) / 8;
        Self { extra_cache, ..Self::divide(Some(limit), max_proposal_bytes) }
    }

    /// The extra page cache of one more group, if the others have `taken` so much. It serves best if the groups are few.
    #[cfg_attr(not(feature = "sled"), allow(dead_code))]
    pub(crate) fn next_extra_cache(&self, taken: u64) -> u64 {
        self.extra_cache.saturating_sub(taken) / 32
    }

    /// The page cache of one more group, if the others have `taken` so much. A cache cannot shrink while its tables are
    /// open, so each takes a small part of what is left.
    #[cfg_attr(not(feature = "sled"), allow(dead_code))]
    pub(crate) fn next_group_cache(&self, taken: u64) -> u64 {
        (self.group_caches.saturating_sub(taken) / 512).max(GROUP_CACHE_BYTES_MIN)
    }
}

/// `limit / divisor`, but at least `min_bytes`. Unlimited if there is no limit.
fn share(limit: Option<u64>, divisor: u64, min_bytes: u64) -> u64 {
    limit.map_or(u64::MAX, |limit| (limit / divisor).max(min_bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shares_follow_the_limit_and_always_fit_the_largest_entry() {
        let table = [
            (2048, 8, [256, 256, 128, 64]),
            (256, 8, [32, 32, 16, 8]),
            (256, 64, [128, 32, 16, 8]),
            (0, 8, [16, 1, 1, 1]),
        ];
        for (limit, proposal, expected) in table {
            let it = Memory::divide(Some(limit << 20), proposal << 20);
            let shares = [it.entries, it.tables, it.main_cache, it.store_cache];
            assert_eq!(shares.map(|bytes| bytes >> 20), expected, "{limit} MiB");
        }
        assert_eq!(Memory::divide(None, 8).entries, u64::MAX);
    }

    #[test]
    fn only_a_large_explicit_limit_raises_the_caches() {
        let extra_mib = |limit_gib: u64| Memory::divide_explicit(limit_gib << 30, 0).extra_cache >> 20;
        assert_eq!([1, 2, 4, 18].map(extra_mib), [0, 0, 256, 2_048]);
        assert_eq!(Memory::divide(Some(18 << 30), 0).extra_cache, 0);

        let memory = Memory::divide_explicit(18 << 30, 0);
        let total = |groups| (0..groups).fold(0, |taken, _| taken + memory.next_extra_cache(taken));
        assert_eq!([1, 4, 2_000].map(|groups| total(groups) >> 20), [64, 244, 2_047]);
    }

    #[test]
    fn the_caches_of_many_groups_stay_within_their_share() {
        let memory = Memory::divide(Some(4 << 30), 8 << 20);
        let total = |groups| (0..groups).fold(0, |taken, _| taken + memory.next_group_cache(taken));
        assert_eq!([1, 256, 2_000].map(|groups| total(groups) >> 20), [1, 201, 501]);
        assert!(total(16_384) <= memory.group_caches + 16_384 * GROUP_CACHE_BYTES_MIN);
    }
}
