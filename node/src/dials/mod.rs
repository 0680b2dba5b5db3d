//! Finds the leaders that nobody can dial, and makes them hand over.
//!
//! Heartbeats and their answers travel on connections that the leader has opened. So it stays the leader if a firewall, a
//! certificate or a name keeps all others from connecting to it, and no write reaches it. Raft itself notices nothing.
//!
//! Therefore each node regularly opens a new connection to the nodes that lead its groups. If that fails, it also dials the other
//! voters. It tells the results to whoever asks. A leader asks on connections of its own, and alone decides. All this is done once
//! for each pair of nodes, however many groups they share, and wakes no group.
//!
//! - `ties`: the nodes that matter to this one. `knowledge`: who could dial whom.
//! - `judge`: whether a leader hands over, and to whom.
//! - `round`: the task that dials, asks and hands over.
//!
//! Nodes of release 0.2.0 answer that they do not know the path. So they can be dialled, and report nothing.

mod judge;
mod knowledge;
mod round;
mod ties;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use openraft_engine::ClusterId;
use serde::{Deserialize, Serialize};

use self::knowledge::{Dial, Knowledge};
use crate::parts::NodeTypeConfig;
use crate::raft_node::RaftNode;

/// Where a node tells its [`Report`]. A dial asks for it too, and so learns who listens.
pub(crate) const DIALS_PATH: &str = "/node/v1/dials";

/// What a node says of its last dials.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Report {
    id: u64,
    cluster_id: Option<ClusterId>,
    /// By the node that was dialled.
    dials: BTreeMap<u64, Dial>,
    /// How long its last round of dials took.
    #[serde(default)]
    round: Duration,
}

/// What a node knows of dials. All clones are the same.
#[derive(Clone, Default)]
pub(crate) struct Dials(Arc<Mutex<Knowledge>>);

impl Dials {
    pub(crate) fn lock(&self) -> MutexGuard<'_, Knowledge> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<C: NodeTypeConfig> RaftNode<C> {
    /// The nodes to which this node or another voter has failed to connect, and has not connected since. A program that moves
    /// leaders should give them no group: writes might not reach them, and they would hand it over again.
    ///
    /// Only leaders are dialled regularly, so a node that is down may be missing. With a
    /// [network of its own](crate::NodeBuilder::network), a node dials nobody, and this is empty.
    pub fn undialled_nodes(&self) -> BTreeSet<u64> {
        self.host().dials.lock().undialled()
    }

    pub(crate) fn dial_report(&self) -> Report {
        let (id, cluster_id) = (self.replica().node_id, self.replica.cluster_id());
        let known = self.host().dials.lock();
        Report { id, cluster_id, dials: known.dials(self.host().env.now()), round: known.round }
    }
}
