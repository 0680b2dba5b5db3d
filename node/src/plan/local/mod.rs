//! What every node does with the plan: it reads and edits it, guards its replicas, and answers calls for its groups.
//!
//! - `settings`: what the application asks for. `own_groups`: which nodes have groups outside the plan.
//! - `guards`: what the plan forbids. `keyed`: what a node checks before it proposes a command.
//! - `routes`: what routing needs. `calls` takes a message to any group, and `reports` asks a node for its resources.
//!   `once` writes in the node's own sessions.
//! - `departures` asks the owner of rows before a replica deletes them, and `removed` does so for a removed replica.
//! - For recoveries, `checks` reads the surviving replicas, and `replaced` finds those that must halt. `earlier_history` says
//!   which new groups must begin above the terms of a lost one.

mod answering;
pub(crate) mod calls;
pub(crate) mod checks;
#[cfg(feature = "sled")]
pub(crate) mod departures;
mod earlier_history;
pub(crate) mod guards;
pub(crate) mod keyed;
pub(crate) mod once;
pub(crate) mod own_groups;
#[cfg(feature = "sled")]
pub(super) mod removed;
pub(crate) mod replaced;
pub(super) mod reports;
pub(crate) mod routes;
pub(crate) mod settings;

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use openraft_adapters::{HistoryCut, PlanEdit, PlanKey, PlanTable};
use openraft_client::{Consistency, WriteError};
use openraft_engine::{LogId, LogIdOptionExt};
use parking_lot::Mutex;

use self::keyed::Keyed;
use self::settings::PlanSettings;
use crate::base::message::LeaderRequest;
use crate::erased::metrics::Metrics;
use crate::host::Host;
use crate::host::replica::Replica;
use crate::plan::stored::rows::{self, LAYOUT, PIN, Pin};
use crate::plan::stored::view::View;
use crate::request::submit;
use crate::routing::replicas::Failures;

/// The size of the edits in one entry. An order of this size is read by every node.
const ENTRY_BYTES: u64 = 32 << 10;

/// The tables that the state machines of a node have applied.
#[async_trait]
pub(crate) trait Tables: Send + Sync {
    /// That of a group. Empty if no replica runs.
    fn table(&self, group: u64) -> PlanTable;

    /// Waits until that of a group has this row.
    async fn until_row(&self, group: u64, key: PlanKey);

    fn cuts(&self, group: u64) -> Vec<HistoryCut>;

    fn size(&self, group: u64) -> Option<u64>;
}

/// A node's part in the plan. Every node with an application and a store for groups has one, so that it follows
/// the plan of its cluster whatever its own settings are.
pub(crate) struct Planning {
    pub(super) tables: Box<dyn Tables>,
    /// `None` if the application has no keys.
    pub(super) keyed: Option<Box<dyn Keyed>>,
    failures: Failures,
    groups_of_ids: routes::GroupsOfIds,
    pub(super) settings: PlanSettings,
    /// Why this node has not begun the plan, as the leader or at the program's call.
    pub(super) obstacle: Mutex<Option<String>>,
    replaced_ids: Mutex<replaced::CachedResponse>,
    pub(super) heard: replaced::Heard,
    checks: Mutex<checks::Checks>,
    own_groups: own_groups::Record,
    #[cfg(feature = "sled")]
    removed_replicas: removed::RemovedReplicas,
}

impl Planning {
    /// `None` if the state machine is the program's own, or the node can have only its own group.
    pub(crate) fn on(host: &Host) -> Option<&Arc<Self>> {
        host.features.get::<Option<Arc<Self>>>().as_ref()
    }

    pub(crate) fn new(
        tables: impl Tables + 'static,
        keyed: Option<Box<dyn Keyed>>,
        settings: PlanSettings,
    ) -> Arc<Self> {
        Arc::new(Self {
            tables: Box::new(tables),
            keyed,
            failures: Default::default(),
            groups_of_ids: Default::default(),
            settings,
            obstacle: Mutex::default(),
            replaced_ids: Mutex::default(),
            heard: Default::default(),
            checks: Default::default(),
            own_groups: Default::default(),
            #[cfg(feature = "sled")]
            removed_replicas: Default::default(),
        })
    }

    pub(super) async fn until_begun(&self) {
        self.tables.until_row(0, LAYOUT).await;
    }

    pub(crate) fn chosen_leader(&self, group: u64) -> Option<u64> {
        rows::read::<Pin>(&self.tables.table(0), (PIN, group))?.leader
    }

    /// What `node` has applied. It may be old, and its members may not fit it: use it only as a hint.
    pub(crate) fn present_view(&self, node: &Replica) -> Option<View> {
        View::of(self.tables.table(0), node.raft.metrics().membership)
    }

    /// A plan with all that was committed before the call. Its members are committed, and not older than its rows.
    /// So a claim that is void in it was made by a node that the cluster has removed since.
    pub(crate) async fn confirmed_view(&self, node: &Replica) -> Result<Option<View>, String> {
        let read = node.confirmed(Consistency::Linearizable).await.map_err(|error| error.to_string())?;
        let table = self.tables.table(0);
        let end = table.rows().iter().map(|row| row.generation + 1).fold(read.next_index(), u64::max);
        let is_new = |m: &Metrics| m.applied.next_index() >= end && m.membership.log_id <= m.committed;
        let within = Duration::from_millis(node.host.config.read_timeout_ms);
        match node.host.env.timeout(within, node.raft.wait_for(is_new)).await {
            Ok(Some(metrics)) => Ok(View::of(table, metrics.membership)),
            _ => Err("a cluster membership change is in progress".to_owned()),
        }
    }
}

/// Has the leader write `edits`. A later [confirmed view](Planning::confirmed_view) shows which have taken effect.
pub(super) async fn submit(node: &Replica, edits: Vec<PlanEdit>) -> Result<(), WriteError> {
    let limit = ENTRY_BYTES.min(node.host.config.max_proposal_bytes / 2);
    let mut edits = edits.into_iter().peekable();
    while let Some(first) = edits.next() {
        let (mut bytes, mut some) = (first.encoded_size(), vec![first]);
        while let Some(next) = edits.next_if(|next| bytes + next.encoded_size() <= limit) {
            bytes += next.encoded_size();
            some.push(next);
        }
        let _: LogId<u64> = submit::request(node, LeaderRequest::ChangePlan(some)).await?;
    }
    Ok(())
}

/// Why `what` is refused in an older cluster.
pub(super) fn needs_version(what: &str) -> String {
    let version = openraft_engine::ClusterVersion::SLOTS;
    format!("{what} needs cluster version {version}: upgrade all nodes, then run `raftctl raise-version`")
}
