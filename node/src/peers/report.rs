//! What a node reports to the others about itself and its dials.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openraft_engine::{ClusterId, StoreId};
use serde::{Deserialize, Serialize};

use crate::budget::disk::Space;

/// The path at which a node serves its [`Report`]. A dial requests it too, and so learns who is listening.
pub(crate) const DIALS_PATH: &str = "/node/v1/dials";

/// A dial carries this much padding, which is more than a jumbo frame, and so does its answer. Otherwise it would pass a link
/// that loses only large packets.
pub(crate) const PADDING_BYTES: usize = 10_000;
/// The padding is split between these headers, because proxies limit each to 8 KiB.
pub(crate) const PADDING_HEADERS: [&str; 2] = ["x-raft-padding-1", "x-raft-padding-2"];

/// A node's report about itself and its last dials.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Report {
    pub(crate) id: u64,
    pub(crate) cluster_id: Option<ClusterId>,
    /// Release 0.3.0 does not send this field or the next two.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) cluster_name: Option<String>,
    /// The clusters from which that one was restored or recovered.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) replaces: Vec<ClusterId>,
    /// This node, if it would yield to a leader that knows it with a different store.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) alone: Option<Place>,
    /// Whether no node is running here yet, and the application wants to hear from any leader that has a member at
    /// this address.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_vacant: bool,
    /// How many bytes its disk has left for new data. Release 0.3.0 does not send it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) spare_bytes: Option<u64>,
    /// Whether those bytes are all inside existing files, so that no new replica fits.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_disk_full: bool,
    /// Release 0.4.0 does not send this field or the next.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) space: Option<Space>,
    /// How many replicas its limit on open files allows, if that restricts them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) replica_limit: Option<u64>,
    /// Its limit on the size of a state. Release 0.4.0 does not send it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) state_limit: Option<u64>,
    /// Whether its disk is hanging, or was slow a moment ago. Release 0.3.0 does not send it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_disk_slow: bool,
    /// The members that it knows to be left behind for lack of space, by group. Release 0.5.0 does not send it.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) left_behind: BTreeMap<u64, BTreeSet<u64>>,
    /// Keyed by the node that was dialled.
    pub(crate) dials: BTreeMap<u64, Dial>,
    /// How long its last round of dials took.
    #[serde(default)]
    pub(crate) round: Duration,
}

impl Report {
    /// Whether the node has no space for another replica.
    pub(crate) fn is_full(&self) -> bool {
        self.spare_bytes == Some(0) || self.is_disk_full
    }

    /// `None` if the node cannot measure its disk.
    pub(crate) fn space(&self) -> Option<Space> {
        self.space.clone().or(self.spare_bytes.map(Space::ForNewData))
    }
}

/// A node's last dial of another node. It uses durations instead of instants, because each node has its own clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Dial {
    pub(crate) connected: bool,
    /// How long ago it finished.
    pub(crate) age: Duration,
    /// The time from the first consecutive failure to this one. Failures only count while the other node was known as
    /// a leader, so a node that was down and is elected after its restart starts at zero.
    pub(crate) failing_for: Duration,
}

/// A node as a membership records it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Place {
    pub(crate) cluster_name: String,
    pub(crate) id: u64,
    /// Release 0.4.0 does not send it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) member_name: Option<String>,
    pub(crate) address: String,
    pub(crate) store_id: StoreId,
}

impl Place {
    /// Whether both claim one address with different stores, and share the name of their cluster or their own name. A
    /// restored or imported member loses its id together with its directory, and in raft-meta its cluster's name too.
    pub(crate) fn is_duplicate_of(&self, other: &Self) -> bool {
        let is_namesake = self.member_name.is_some() && self.member_name == other.member_name;
        self.store_id != other.store_id
            && self.address == other.address
            && (self.cluster_name == other.cluster_name || is_namesake)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duplicate_has_a_members_address_and_one_of_its_names_but_another_store() {
        let place = |name: &str, id, address: &str, store| Place {
            cluster_name: name.to_owned(),
            id,
            member_name: None,
            address: address.to_owned(),
            store_id: StoreId(store),
        };
        let member = place("shop", 1, "a:1", 1);
        assert!(place("shop", 1, "a:1", 2).is_duplicate_of(&member));
        assert!(place("shop", 2, "a:1", 2).is_duplicate_of(&member));
        for other in [member.clone(), place("bank", 1, "a:1", 2), place("shop", 1, "b:1", 2)] {
            assert!(!other.is_duplicate_of(&member), "{other:?}");
        }
        let named = |name: &str, place| Place { member_name: Some(name.to_owned()), ..place };
        let member = named("first", member);
        assert!(named("first", place("bank", 2, "a:1", 2)).is_duplicate_of(&member));
        assert!(!named("other", place("bank", 1, "a:1", 2)).is_duplicate_of(&member));
        assert!(!named("first", place("bank", 1, "b:1", 2)).is_duplicate_of(&member));
    }
}
