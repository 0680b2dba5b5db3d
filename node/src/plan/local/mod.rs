//! What every node does with the plan: it reads and edits it, guards its replicas, and answers calls for its groups.
//!
//! A node can read the plan in two ways. [`Planning::applied_view`] is immediate but may be stale.
//! [`Planning::confirmed_view`] is linearizable, and needs group 0's leader.
//!
//! | module | purpose |
//! |---|---|
//! | `settings` | The plan that the application asks for |
//! | `own_groups` | Records which nodes have groups outside the plan |
//! | `guards` | Decides which replicas may serve or join, and what the application may not do to planned groups |
//! | `keyed` | Checks a command's key before it is proposed |
//! | `routes` | Finds a slot's group and a group's replicas |
//! | `calls`, `answering` | Send a call to any planned group, and answer it there |
//! | `once` | Writes a command at most once, in one of the node's own sessions |
//! | `reports` | Asks a node about its resources |
//! | `departures` | Asks the owner of rows before a replica gives them up |
//! | `retained` | Releases deleted rows once their owner has answered |
//! | `removed` | Asks the owners before a removed replica is deleted |
//! | `checks` | Reads the surviving replicas for a recovery |
//! | `replaced` | Finds the replicas that must halt after a recovery |
//! | `earlier_history` | Decides which new groups must start above the terms of a lost one |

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
#[cfg(feature = "sled")]
pub(crate) mod retained;
pub(crate) mod routes;
pub(crate) mod settings;

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use openraft_adapters::{HistoryCut, PlanEdit, PlanKey, PlanTable};
use openraft_client::{Consistency, WriteError};
use openraft_engine::{ClusterVersion, LogId, LogIdOptionExt};
use parking_lot::Mutex;

use self::keyed::Keyed;
use self::settings::PlanSettings;
use crate::base::message::LeaderRequest;
use crate::host::Host;
use crate::host::replica::Replica;
use crate::plan::stored::rows::{self, GROUP, GroupRow, LAYOUT, PIN, Pin};
use crate::plan::stored::view::PlanView;
use crate::request::submit;
use crate::routing::replicas::Failures;

/// The limit on the edits in one log entry. Every node accepts a forwarded request of this size.
const MAX_ENTRY_BYTES: u64 = 32 << 10;

/// What the state machines on this node have applied, by group.
#[async_trait]
pub(crate) trait Tables: Send + Sync {
    /// The plan table of `group`. It is empty if no replica is running.
    fn table(&self, group: u64) -> PlanTable;

    /// Waits until the table of `group` has the row `key`. Never returns if no replica is running at the call.
    async fn until_row(&self, group: u64, key: PlanKey);

    /// The history cuts of `group`, oldest first.
    fn cuts(&self, group: u64) -> Vec<HistoryCut>;

    /// The size of the state of `group` in bytes, if it is known.
    fn size(&self, group: u64) -> Option<u64>;
}

/// A node's part in the plan. Every node with an application and a store for groups has one, so that it follows
/// its cluster's plan regardless of its own settings.
pub(crate) struct Planning {
    pub(super) tables: Box<dyn Tables>,
    /// `None` if the application has no keys.
    pub(super) keyed: Option<Box<dyn Keyed>>,
    failures: Failures,
    group_by_id: routes::GroupByIdCache,
    pub(super) settings: PlanSettings,
    /// Why this node's last attempt to start the plan failed, whether it tried as the leader or for the application.
    pub(super) obstacle: Mutex<Option<String>>,
    replaced_ids: Mutex<replaced::CachedResponse>,
    pub(super) pending_halts: replaced::PendingHalts,
    checks: Mutex<checks::Checks>,
    own_groups: own_groups::Record,
    #[cfg(feature = "sled")]
    removed_replicas: removed::RemovedReplicas,
}

impl Planning {
    /// `None` if the application supplies its own state machine, or the node can run only group 0.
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
            group_by_id: Default::default(),
            settings,
            obstacle: Mutex::default(),
            replaced_ids: Mutex::default(),
            pending_halts: Default::default(),
            checks: Mutex::default(),
            own_groups: Default::default(),
            #[cfg(feature = "sled")]
            removed_replicas: Default::default(),
        })
    }

    /// Waits until this node has applied the entry that starts the plan.
    pub(super) async fn until_begun(&self) {
        self.tables.until_row(0, LAYOUT).await;
    }

    /// The node that an operator or the balancer has chosen to lead `group`.
    pub(crate) fn chosen_leader(&self, group: u64) -> Option<u64> {
        rows::read::<Pin>(&self.tables.table(0), (PIN, group))?.leader
    }

    /// The last cut in the history of group 0, as far as this node has applied it.
    #[cfg(feature = "sled")]
    pub(crate) fn last_cut(&self) -> Option<HistoryCut> {
        self.tables.cuts(0).pop()
    }

    /// The row of `group` in the plan that this node has applied.
    fn group_row(&self, group: u64) -> Option<GroupRow> {
        rows::read(&self.tables.table(0), (GROUP, group))
    }

    /// The plan as far as `node` has applied it. Use it only as a hint: it may be stale, and its rows and members may be
    /// from different moments.
    pub(crate) fn applied_view(&self, node: &Replica) -> Option<PlanView> {
        PlanView::of(self.tables.table(0), node.raft.metrics().membership)
    }

    /// The plan with everything that was committed before this call, or `None` if there is no plan.
    ///
    /// Its membership is committed, and at least as new as its rows. So if a claim is void in this view, the cluster has
    /// really removed the node that made it.
    pub(crate) async fn confirmed_view(&self, node: &Replica) -> Result<Option<PlanView>, String> {
        let read_index =
            node.confirmed(Consistency::Linearizable).await.map_err(|error| error.to_string())?;
        let table = self.tables.table(0);

        // The table may be ahead of both the read index and the metrics, which have the membership.
        let row_ends = table.rows().iter().map(|row| row.generation + 1);
        let applied_end = row_ends.fold(read_index.next_index(), u64::max);
        let caught_up = node.raft.wait_for(|metrics| {
            metrics.applied.next_index() >= applied_end && metrics.membership.log_id <= metrics.committed
        });

        let timeout = Duration::from_millis(node.host.config.read_timeout_ms);
        match node.host.env.timeout(timeout, caught_up).await {
            Ok(Some(metrics)) => Ok(PlanView::of(table, metrics.membership)),
            _ => Err("a cluster membership change is in progress".to_owned()),
        }
    }
}

/// Asks the leader to write `edits` in order, in as many entries as they need.
///
/// Success means only that the entries are committed. Each edit is a compare-and-set, and a later
/// [confirmed view](Planning::confirmed_view) shows which have taken effect.
pub(super) async fn submit(node: &Replica, edits: Vec<PlanEdit>) -> Result<(), WriteError> {
    let max_bytes = MAX_ENTRY_BYTES.min(node.host.config.max_proposal_bytes / 2);
    for entry in split_into_entries(edits, max_bytes) {
        submit::request::<LogId<u64>>(node, LeaderRequest::ChangePlan(entry)).await?;
    }
    Ok(())
}

/// Packs consecutive edits into entries of at most `max_bytes`. A larger edit gets an entry of its own.
fn split_into_entries(edits: Vec<PlanEdit>, max_bytes: u64) -> Vec<Vec<PlanEdit>> {
    let mut entries: Vec<Vec<PlanEdit>> = Vec::new();
    let mut last_entry_bytes = 0;
    for edit in edits {
        let edit_bytes = edit.encoded_size();
        if let Some(last_entry) = entries.last_mut()
            && last_entry_bytes + edit_bytes <= max_bytes
        {
            last_entry.push(edit);
            last_entry_bytes += edit_bytes;
        } else {
            entries.push(vec![edit]);
            last_entry_bytes = edit_bytes;
        }
    }
    entries
}

/// The error for an `operation` on slots in a cluster whose version is too old for it.
pub(super) fn needs_version(operation: &str) -> String {
    let version = ClusterVersion::SLOTS;
    format!(
        "{operation} needs cluster version {version}: upgrade all nodes, then run `raftctl raise-version`"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn edits_are_packed_in_order_and_an_oversized_one_gets_its_own_entry() {
        let table = PlanTable::default();
        let edits: Vec<PlanEdit> = (1..=5).map(|group| table.edit((GROUP, group), None)).collect();
        let edit_bytes = edits[0].encoded_size();
        let cases: [(u64, &[usize]); 4] = [
            (5 * edit_bytes, &[5]),
            (2 * edit_bytes, &[2, 2, 1]),
            (2 * edit_bytes - 1, &[1; 5]),
            (edit_bytes - 1, &[1; 5]),
        ];
        for (max_bytes, expected_lengths) in cases {
            let entries = split_into_entries(edits.clone(), max_bytes);
            let lengths: Vec<usize> = entries.iter().map(Vec::len).collect();
            assert_eq!(lengths, expected_lengths, "at most {max_bytes} bytes");
            assert_eq!(entries.concat(), edits);
        }
        assert!(split_into_entries(Vec::new(), edit_bytes).is_empty());
    }
}
