//! Detects diverged replicas by comparing hashes of their states. A majority of the voters decides which state is right.
//!
//! - Each node judges its own replicas, from the hashes that the voters report. The leader has no special say: a
//!   replica is fenced only if a majority of the voters agrees on another state.
//! - A replica that knows it differs from the majority reports no hashes, so it cannot help to outvote another one.
//! - Nothing here sends a message to a core, so a quiescent group stays quiescent.
//!
//! `round` is the task that hashes the states, asks the other members and acts on the findings. `judge` is the rule, without
//! I/O. `advice` describes differences to an operator, and `gaps` tracks the replicas that cannot be compared.

pub(crate) mod advice;
pub(crate) mod gaps;
mod judge;
pub(crate) mod round;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use openraft_adapters::codec;
use openraft_engine::{StateHash, StoreId};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use self::gaps::MissingHash;
use self::judge::Finding;
use crate::directory::fences::Fences;
use crate::host::Host;

/// The route on which a node reports its hashes to other members. Releases up to 0.3.0 do not have it.
pub(crate) const HASHES_PATH: &str = "/node/v1/state-hashes";

/// The default pause between two comparisons.
pub(crate) const DEFAULT_INTERVAL: Duration = Duration::from_secs(60);

/// Hashes `value` for [`NodeBuilder::state_hash`](crate::NodeBuilder::state_hash). The result is the same on
/// every platform and in every release.
///
/// Equal values must serialize to the same bytes, so use ordered maps and sets: two equal `HashMap`s can have
/// different hashes.
///
/// # Panics
/// If `value` cannot be serialized with postcard.
pub fn hash_of(value: &impl Serialize) -> u64 {
    let mut writer = HashWriter(Sha256::new());
    codec::write_value(value, &mut writer).expect("a state can be serialized");
    let digest = writer.0.finalize();
    // The first eight bytes, in big-endian order.
    digest[..8].iter().fold(0, |hash, byte| hash << 8 | u64::from(*byte))
}

/// Hashes an encoding as it is produced, so that it is never in memory as a whole.
struct HashWriter(Sha256);

impl io::Write for HashWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.update(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// What a node knows about the states of its replicas.
#[derive(Default)]
pub(crate) struct Comparisons {
    /// By group.
    replicas: Mutex<BTreeMap<u64, ReplicaRecord>>,
    /// The groups whose state machines returned no hash when they were last asked.
    missing_hashes: Mutex<BTreeMap<u64, MissingHash>>,
    /// Whether the application uses the hash of the library's tables. False until it has been asked for a hash.
    pub(crate) uses_table_hash: AtomicBool,
    pub(crate) fences: Fences,
}

impl Comparisons {
    pub(crate) fn on(host: &Host) -> &Arc<Self> {
        host.features.get()
    }

    /// Answers another member's request for the hashes of `groups`.
    pub(crate) fn report(&self, groups: &[u64], app_version: u16) -> HashReport {
        let uses_table_hash = self.uses_table_hash.load(Ordering::Relaxed);
        let replicas = self.replicas.lock();
        let mut report = HashReport { app_version, groups: BTreeMap::new() };
        for group in groups {
            let Some(record) = replicas.get(group) else { continue };
            let agrees_at = match record.finding {
                // An outvoted replica must not be part of a majority that fences another one.
                Some(Finding::Differs { .. }) => continue,
                Some(Finding::Agrees { index }) => Some(index),
                Some(Finding::Disputed { .. }) | None => None,
            };
            let hashes = record.hashes.clone();
            report.groups.insert(
                *group,
                ReplicaHashes { store_id: record.store_id, hashes, agrees_at, uses_table_hash },
            );
        }
        report
    }
}

/// A node's response on [`HASHES_PATH`].
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct HashReport {
    /// The newest application version that the node knows. Different versions may hash the same state differently.
    app_version: u16,
    groups: BTreeMap<u64, ReplicaHashes>,
}

/// One replica's part of a [`HashReport`].
#[derive(Clone, Debug, Serialize, Deserialize)]
struct ReplicaHashes {
    store_id: StoreId,
    hashes: Vec<StateHash>,
    /// The index of the replica's latest finding, if that is an agreement with the majority.
    agrees_at: Option<u64>,
    /// Whether its hash is that of its tables, so that rehashing them determines it. Release 0.4.0 does not send this.
    #[serde(default)]
    uses_table_hash: bool,
}

/// What the comparisons so far have shown about one replica on this node.
struct ReplicaRecord {
    store_id: StoreId,
    /// Its most recent hashes, oldest first.
    hashes: Vec<StateHash>,
    /// The latest finding. It is kept through rounds in which nothing can be compared.
    finding: Option<Finding>,
    /// Whether the last two findings were both disputes. A single one may only mean that a voter has not hashed yet.
    is_dispute_confirmed: bool,
    /// Whether this node can ask its peers for their hashes. It cannot with a custom transport.
    asks_peers: bool,
    /// The number of consecutive rounds in which an intact state had no hashes.
    empty_rounds: u8,
}

impl ReplicaRecord {
    fn new(store_id: StoreId, asks_peers: bool) -> Self {
        Self {
            store_id,
            hashes: Vec::new(),
            finding: None,
            is_dispute_confirmed: false,
            asks_peers,
            empty_rounds: 0,
        }
    }

    /// Whether `finding` is the first one, repeats the latest one, or is about a later index.
    fn is_current(&self, finding: &Finding) -> bool {
        self.finding.as_ref().is_none_or(|latest| latest == finding || latest.index() < finding.index())
    }

    /// Stores `finding`. Returns whether it is a new problem to log: the replica has just been outvoted, or a dispute has just
    /// been confirmed.
    fn record_finding(&mut self, finding: Finding) -> bool {
        let was_outvoted = matches!(self.finding, Some(Finding::Differs { .. }));
        let was_disputed = matches!(self.finding, Some(Finding::Disputed { .. }));
        let is_new_problem = match finding {
            Finding::Agrees { .. } => false,
            Finding::Differs { .. } => !was_outvoted,
            Finding::Disputed { .. } => was_disputed && !self.is_dispute_confirmed,
        };
        self.is_dispute_confirmed = was_disputed && matches!(finding, Finding::Disputed { .. });
        self.finding = Some(finding);
        is_new_problem
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Replicas on different releases compare these hashes, so they must never change.
    #[test]
    fn a_hash_is_the_beginning_of_the_sha_256_of_the_encoding() {
        assert_eq!(hash_of(b"abc"), 0xba78_16bf_8f01_cfea);
    }

    #[test]
    fn a_difference_is_logged_once_and_a_dispute_only_when_it_is_found_twice_in_a_row() {
        let mut record = ReplicaRecord::new(StoreId(1), true);
        // Each row: the next finding, whether it is logged, and whether a dispute is confirmed afterwards.
        let table = [
            (Finding::Disputed { index: 1 }, false, false),
            (Finding::Agrees { index: 2 }, false, false),
            (Finding::Disputed { index: 3 }, false, false),
            (Finding::Disputed { index: 4 }, true, true),
            (Finding::Disputed { index: 5 }, false, true),
            (Finding::Differs { index: 6, majority: Vec::new() }, true, false),
            (Finding::Differs { index: 7, majority: Vec::new() }, false, false),
            (Finding::Disputed { index: 8 }, false, false),
        ];
        for (finding, is_logged, is_confirmed) in table {
            assert_eq!(record.record_finding(finding.clone()), is_logged, "{finding:?}");
            assert_eq!(record.is_dispute_confirmed, is_confirmed, "{finding:?}");
        }
    }
}
