//! Compares the states of a group's replicas by their hashes. A majority of the voters decides which state is right.
//!
//! Each replica is judged by its own node, from what the voters tell it. So the leader has no special say, and nothing is
//! fenced on one node's word. Nothing here sends a message to a core, so a quiescent group stays so.
//!
//! - `round`: the task that hashes, asks and judges. `judge` is the rule, without I/O.
//! - `advice`: what an operator is told.
//! - `gaps`: the replicas that cannot be compared, and why.

pub(crate) mod advice;
pub(crate) mod gaps;
mod judge;
pub(crate) mod round;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use openraft_engine::{StateHash, StoreId};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use self::gaps::MissingHash;
use self::judge::Finding;
use crate::directory::fences::Fences;
use crate::host::Host;

/// Where a node tells its hashes to another member. Release 0.3.0 and earlier ones do not have this path.
pub(crate) const HASHES_PATH: &str = "/node/v1/state-hashes";

/// The pause between two comparisons, unless the program chooses one.
pub(crate) const USUAL_PAUSE: Duration = Duration::from_secs(60);

/// Hashes `value` for [`NodeBuilder::state_hash`](crate::NodeBuilder::state_hash). The result is the same on
/// every platform and in every release.
///
/// Equal values must serialize to the same bytes, so use ordered maps and sets: two equal `HashMap`s can have
/// different hashes.
///
/// # Panics
/// If `value` cannot be serialized with postcard.
pub fn hash_of(value: &impl Serialize) -> u64 {
    struct Hashing(Sha256);
    impl io::Write for Hashing {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.update(bytes);
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }
    let hashed = postcard::to_io(value, Hashing(Sha256::new())).expect("a state can be serialized");
    hashed.0.finalize()[..8].iter().fold(0, |hash, byte| hash << 8 | u64::from(*byte))
}

/// What a node knows of the states of its replicas.
#[derive(Default)]
pub(crate) struct Comparisons {
    /// By the number of the group.
    replicas: Mutex<BTreeMap<u64, Compared>>,
    /// The groups whose state machines last returned no hash.
    missing_hashes: Mutex<BTreeMap<u64, MissingHash>>,
    /// Whether the application's hash is that of the library's tables. False until it has been asked for a hash.
    pub(crate) uses_table_hash: AtomicBool,
    pub(crate) fences: Fences,
}

struct Compared {
    store_id: StoreId,
    hashes: Vec<StateHash>,
    /// The last one. It stays while nothing can be compared.
    finding: Option<Finding>,
    /// Whether the finding before it was a dispute too. The first may only mean that a voter has not hashed yet.
    is_confirmed: bool,
    /// False with a custom transport.
    asks_peers: bool,
    /// The number of consecutive rounds in which an intact state had no hashes.
    empty_rounds: u8,
}

/// A node's answer at [`HASHES_PATH`].
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Told {
    /// The newest version of the application that its program knows. Another program may hash in another way.
    app_version: u16,
    groups: BTreeMap<u64, ToldReplica>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct ToldReplica {
    store_id: StoreId,
    hashes: Vec<StateHash>,
    /// The index at which it has last found that its state is that of the majority, unless it has found otherwise since.
    agrees_at: Option<u64>,
    /// Whether a rehash of the tables determines its hash. Release 0.4.0 does not send this.
    #[serde(default)]
    uses_table_hash: bool,
}

impl Comparisons {
    pub(crate) fn on(host: &Host) -> &Arc<Self> {
        host.features.get()
    }

    /// A replica that differs tells nothing. So it is in no majority that could fence another one.
    pub(crate) fn tell(&self, groups: &[u64], app_version: u16) -> Told {
        let uses_table_hash = self.uses_table_hash.load(Ordering::Relaxed);
        let replicas = self.replicas.lock();
        let told = |group: &u64| {
            let Compared { store_id, hashes, finding, .. } = replicas.get(group)?;
            let agrees_at = match finding {
                Some(Finding::Differs { .. }) => return None,
                Some(Finding::Agrees { index }) => Some(*index),
                Some(Finding::Disputed { .. }) | None => None,
            };
            Some((
                *group,
                ToldReplica { store_id: *store_id, hashes: hashes.clone(), agrees_at, uses_table_hash },
            ))
        };
        Told { app_version, groups: groups.iter().filter_map(told).collect() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Replicas of different releases compare these.
    #[test]
    fn a_hash_is_the_beginning_of_the_sha_256_of_the_encoding() {
        assert_eq!(hash_of(b"abc"), 0xba78_16bf_8f01_cfea);
    }
}
