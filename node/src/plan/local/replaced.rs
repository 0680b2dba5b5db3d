//! Finds the replicas that a recovery has replaced, on a node that may no longer receive the plan.
//!
//! The lost members of a recovered group may be a majority of its old membership. If they came back, they would serve a
//! second history. So such a node asks the other members which group ids were replaced. It closes those replicas
//! immediately, and leaves it to the reconciler to halt them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, stream};
use openraft_adapters::PlanTable;
use openraft_engine::{Backoff, ClusterId};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::Planning;
use crate::erased::groups::AnyGroups;
use crate::erased::metrics::Metrics;
use crate::host::replica::Replica;
use crate::peers::members::ask_each;
use crate::peers::whois::Found;
use crate::plan::stored::view::PlanView;

/// The route on which a node lists the replaced ids in its plan.
pub(crate) const REPLACED_PATH: &str = "/node/v1/replaced";

/// The pauses between two rounds of requests.
const POLL_BACKOFF: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(5));
const MAX_CONCURRENT_HALTS: usize = 64;

/// Group numbers, each with an id that a recovery has replaced or is replacing. This is a wire format.
type ReplacedIds = Vec<(u64, ClusterId)>;

/// This node's last response on [`REPLACED_PATH`]. It is valid until the plan changes.
#[derive(Default)]
pub(crate) struct CachedResponse {
    /// The plan from which `ids` were read.
    table: PlanTable,
    ids: Arc<ReplacedIds>,
}

/// The local replicas that other members have reported as replaced, and that the reconciler has not yet tried to halt.
#[derive(Default)]
pub(crate) struct PendingHalts {
    ids: Mutex<BTreeSet<(u64, ClusterId)>>,
    added: Notify,
}

impl PendingHalts {
    fn add(&self, ids: ReplacedIds) {
        if !ids.is_empty() {
            self.ids.lock().extend(ids);
            self.added.notify_one();
        }
    }

    /// Waits until there are replicas to halt, and returns them. Only [`halt_all`] removes them, so this is safe to cancel.
    pub(crate) async fn next(&self) -> ReplacedIds {
        while self.ids.lock().is_empty() {
            self.added.notified().await;
        }
        self.ids.lock().iter().copied().collect()
    }
}

/// Answers a request on [`REPLACED_PATH`] from the plan that this node has applied.
pub(crate) fn replaced_ids(node: &Replica) -> Arc<ReplacedIds> {
    let Some((planning, cluster)) = Planning::on(&node.host).zip(node.cluster_id()) else {
        return Arc::default();
    };
    let mut cached = planning.replaced_ids.lock();
    if let Some(view) = planning.applied_view(node)
        && !view.table.is_same_as(&cached.table)
    {
        *cached = CachedResponse { table: view.table.clone(), ids: Arc::new(replaced_in(&view, cluster)) };
    }
    cached.ids.clone()
}

/// The ids that finished recoveries have replaced, and the current id of each group that `cluster` is recovering.
fn replaced_in(view: &PlanView, cluster: ClusterId) -> ReplacedIds {
    let mut ids = Vec::new();
    for (group, row) in view.groups() {
        ids.extend(row.replaced.iter().map(|id| (group, *id)));
        if row.recovery_in(cluster).is_some()
            && let Some(current_id) = row.id()
        {
            ids.push((group, current_id));
        }
    }
    ids
}

/// Whether this node may be missing updates of the plan.
///
/// A learner always may, because only a voter notices that its leader is silent. A node that was notified of its removal
/// may still be a voter in its stale membership.
fn may_miss_plan(metrics: &Metrics) -> bool {
    let is_voter = metrics.membership.membership.is_voter(&metrics.id);
    metrics.current_leader.is_none() || metrics.removed || !is_voter
}

/// Polls the other members when this node starts, and then whenever it may miss the plan. Ends when `node` stops.
pub(crate) async fn watch(node: &Replica, planning: &Planning) {
    let mut backoff = POLL_BACKOFF;
    for round in 0.. {
        let members = members_to_ask(&node.raft.metrics(), round);
        let has_running_replica = node.host.running_groups().next().is_some();
        if has_running_replica {
            // Each response takes effect when it arrives, so a silent member does not delay the others.
            ask_each(&node.host.env, members, None, |_, address| async move {
                ask_and_close(node, &planning.pending_halts, &address).await;
            })
            .await;
        }

        node.host.env.sleep(backoff.next_pause()).await;
        if !may_miss_plan(&node.raft.metrics()) {
            backoff = POLL_BACKOFF;
            if node.raft.wait_for_event(may_miss_plan).await.is_err() {
                return;
            }
        }
    }
}

/// The id and address of each member to ask in this `round`.
fn members_to_ask(metrics: &Metrics, round: usize) -> Vec<(u64, String)> {
    let mut others = metrics.other_members();
    let is_urgent = round == 0 || metrics.current_leader.is_none() || metrics.removed;
    if is_urgent || others.is_empty() {
        return others;
    }
    // A cluster may have many learners, and they never stop polling. So each asks one member per round, in turn.
    vec![others.swap_remove(round % others.len())]
}

/// Asks the member at `address` for its replaced ids, and closes the local replicas that have one of them.
///
/// One member's response is enough: it reports only what it has applied, and group ids are random.
async fn ask_and_close(node: &Replica, pending_halts: &PendingHalts, address: &str) {
    let Found::Node(reported) = node.host.forwarder.ask::<ReplacedIds>(address, REPLACED_PATH).await else {
        return;
    };
    let Some(groups) = node.host.groups() else { return };
    let mut running_here = *reported;
    running_here.retain(|&(group, id)| runs_with_id(&*groups, group, id));

    // Halting is slow, because the reconciler reads each replica first. They must not serve meanwhile.
    for &(group, id) in &running_here {
        groups.close(group, id);
    }
    pending_halts.add(running_here);
}

fn runs_with_id(groups: &dyn AnyGroups, group: u64, id: ClusterId) -> bool {
    groups.replica(group).is_some_and(|replica| replica.named_group == Some(id))
}

/// Tries once to halt each replica in `replaced`, and then empties `pending_halts`.
///
/// A replica that is still running is reported again by a later poll. That leaves the reconciler time for its other work.
pub(crate) async fn halt_all(groups: &dyn AnyGroups, pending_halts: &PendingHalts, replaced: ReplacedIds) {
    let halts: Vec<_> = replaced.into_iter().map(|(group, id)| groups.halt(group, id)).collect();
    let mut results = stream::iter(halts).buffer_unordered(MAX_CONCURRENT_HALTS);
    while let Some(result) = results.next().await {
        if let Err(error) = result {
            tracing::debug!(%error, "a replaced replica is not halted yet");
        }
    }
    pending_halts.ids.lock().clear();
}
