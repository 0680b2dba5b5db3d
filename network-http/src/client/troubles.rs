//! `Troubles`: the peers with which this node cannot exchange messages.

use std::collections::BTreeMap;
use std::fmt;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::{Arc, Weak};
use std::time::Duration;

use litemap::LiteMap;
use openraft_adapters::NetworkError;
use openraft_engine::NodeId;
use parking_lot::Mutex;

use super::outage::Outage;

pub(super) type Outages<NID> = Arc<Mutex<LiteMap<(NID, String), Weak<Outage>>>>;

/// For an operator: the peers that this node cannot reach, or that refuse its messages. This value does not
/// keep the network's connections open.
#[derive(Clone)]
pub struct Troubles<NID>(pub(super) Outages<NID>);

// A panic cannot leave what is behind a lock half changed.
impl<NID> UnwindSafe for Troubles<NID> {}
impl<NID> RefUnwindSafe for Troubles<NID> {}

impl<NID: NodeId> Troubles<NID> {
    /// The peers that the last attempt to connect did not reach, and those that refuse what is sent to them,
    /// each with the reason. Only peers that the core uses are listed.
    pub fn list(&self) -> BTreeMap<NID, NetworkError> {
        self.by_peer(&Outage::trouble)
    }

    /// Like [`list`](Self::list), but omits peers that only refuse the messages of other groups.
    pub fn of_group(&self, group: u64) -> BTreeMap<NID, NetworkError> {
        self.by_peer(&|outage| outage.trouble_of(group))
    }

    /// The approximate round-trip time to each peer.
    pub fn round_trips(&self) -> BTreeMap<NID, Duration> {
        self.by_peer(&Outage::round_trip)
    }

    fn by_peer<T>(&self, read: &dyn Fn(&Outage) -> Option<T>) -> BTreeMap<NID, T> {
        let mut found = BTreeMap::new();
        for ((id, _), outage) in self.0.lock().iter() {
            if let Some(value) = outage.upgrade().and_then(|outage| read(&outage)) {
                found.insert(*id, value);
            }
        }
        found
    }
}

impl<NID: NodeId> fmt::Debug for Troubles<NID> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Troubles").field(&self.list()).finish()
    }
}
