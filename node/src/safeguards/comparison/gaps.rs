//! Tracks the replicas that should be compared but cannot be, so that the comparison is never silently off.

use std::collections::{BTreeMap, BTreeSet};

use openraft_adapters::PlanEdit;
use serde::{Deserialize, Serialize};

use super::Comparisons;
use crate::base::sets::named;
use crate::host::Host;

/// Why a replica is not compared. Nodes send this to each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Gap {
    /// Its tables have no hash, and the cluster version is too low for them to acquire one.
    AwaitsVersion,
    /// Its tables have no hash, and it is asking its group for one.
    AwaitsRehash,
    /// The application provides no hash.
    NoHash,
    /// The node cannot query its peers, and heartbeats carry no hashes.
    CustomTransport,
    /// The state machine returns no hash and gives no reason: it is a custom one, or hashing panics.
    Unexplained,
    /// Hashing returned an error. This also stands for any reason that only a newer release knows.
    #[serde(other)]
    Failed,
}

/// The gaps of one node, by group.
pub(crate) type Gaps = BTreeMap<u64, Gap>;

/// Why a state machine's last attempt produced no hash.
#[derive(Clone)]
pub(crate) struct MissingHash {
    pub(crate) gap: Gap,
    /// The edit that gives the group a hash, if there is one.
    #[cfg_attr(not(feature = "sled"), expect(dead_code))]
    pub(crate) remedy: Option<PlanEdit>,
}

impl From<Gap> for MissingHash {
    fn from(gap: Gap) -> Self {
        Self { gap, remedy: None }
    }
}

impl Gap {
    fn message(self, groups: &BTreeSet<u64>) -> String {
        format!("a diverged replica of {} would go unnoticed: {}", named("group", groups), self.explanation())
    }

    fn explanation(self) -> &'static str {
        match self {
            Self::AwaitsVersion => {
                "the tables have no hash. Upgrade all nodes, then run `raftctl raise-version`"
            }
            Self::AwaitsRehash => {
                "the tables have no hash yet. The replicas compute one automatically once all members answer \
                 over HTTP and use the default `TableApp::hash`"
            }
            Self::NoHash => {
                "the application provides no hash. It must implement `hash`, or call `state_hash` for a state \
                 in memory"
            }
            Self::CustomTransport => "a custom transport needs the setting `state_hash_every`",
            Self::Unexplained => {
                "the state machine returned no hash. Look for a panic in the nodes' logs. A custom state machine \
                 must implement `state_hash`"
            }
            Self::Failed => "hashing the state failed. See the nodes' logs",
        }
    }
}

impl Comparisons {
    /// Remembers why `group` has no hash, or forgets that once it has one. Returns the hash.
    pub(crate) fn record_hash(&self, group: u64, hash: Result<u64, MissingHash>) -> Option<u64> {
        let mut missing = self.missing_hashes.lock();
        match hash {
            Ok(hash) => {
                missing.remove(&group);
                Some(hash)
            }
            Err(cause) => {
                missing.insert(group, cause);
                None
            }
        }
    }

    /// Returns why states have no hash, by group. Leaves out groups with nothing to compare, such as those with one member.
    pub(crate) fn missing_hashes(&self) -> BTreeMap<u64, MissingHash> {
        let mut missing = self.missing_hashes.lock().clone();
        let replicas = self.replicas.lock();
        missing.retain(|group, _| replicas.contains_key(group));
        missing
    }
}

/// Returns the gaps of this node's replicas.
pub(crate) fn gaps(host: &Host) -> Gaps {
    let comparisons = Comparisons::on(host);
    let mut gaps: Gaps =
        comparisons.missing_hashes().into_iter().map(|(group, missing)| (group, missing.gap)).collect();
    let heartbeats_carry_hashes = host.config.state_hash_every.is_some();
    for (group, record) in comparisons.replicas.lock().iter() {
        if !record.asks_peers && !heartbeats_carry_hashes {
            gaps.insert(*group, Gap::CustomTransport);
        } else if record.empty_rounds > 1 {
            // One empty round proves nothing: a lost state may have been replaced just after it was asked.
            gaps.entry(*group).or_insert(Gap::Unexplained);
        }
    }
    gaps
}

/// Returns one message for each kind of gap that these nodes report.
pub(crate) fn describe<'a>(nodes: impl IntoIterator<Item = &'a Gaps>) -> Vec<String> {
    let mut groups_by_gap: BTreeMap<Gap, BTreeSet<u64>> = BTreeMap::new();
    for (group, gap) in nodes.into_iter().flatten() {
        groups_by_gap.entry(*gap).or_default().insert(*group);
    }
    groups_by_gap.iter().map(|(gap, groups)| gap.message(groups)).collect()
}
