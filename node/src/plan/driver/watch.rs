//! What the driver finds out by asking the nodes: whose disks are full, which replica moves are stuck, and whether the
//! other voters can reach a silent node.
//!
//! None of this is stored, so each driver starts afresh. It polls only while the answers can affect a placement.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::FutureExt;
use futures::future::join_all;
use openraft_adapters::Env;
use openraft_client::shared::values;
use openraft_engine::{ClusterId, Replica as Store, Timestamp};

use crate::base::message::{Address, LeaderRequest};
use crate::base::sets::is_quorum;
use crate::cluster::inventory::{self, INVENTORY_TIMEOUT};
use crate::cluster::node_inventory::{self, HeldReplica, NodeInventory};
use crate::host::replica::Replica;
use crate::peers::report::Report;
use crate::peers::whois;
use crate::plan::decide::blockers::{Blockers, Move};
use crate::plan::decide::headroom::Headroom;
use crate::plan::decide::silence::Presences;
use crate::plan::local::reports::report_from;
use crate::plan::stored::rows::GroupRow;
use crate::plan::stored::view::PlanView;

/// How long a node may take to report its free space or the progress of a move.
const POLL_TIMEOUT: Duration = Duration::from_secs(1);
/// How often the nodes are asked for their free space while the driver places replicas, a replica moves or a disk is full.
const SPACE_POLL_INTERVAL: Duration = Duration::from_secs(5);
/// How often they are asked otherwise, if rebalancing may be waiting for space.
const IDLE_SPACE_POLL_INTERVAL: Duration = Duration::from_secs(30);
/// How often the target of a move is asked for its progress.
const PROGRESS_POLL_INTERVAL: Duration = Duration::from_secs(30);
/// A move is abandoned after this long without progress. Syncing and opening a large state takes minutes.
const STUCK_AFTER: Duration = Duration::from_secs(300);
/// For this long after a move is abandoned, its group is not moved to that node again.
const AVOID_FOR: Duration = Duration::from_secs(1_800);
/// This applies instead when a move first meets a full disk, because something else may have filled it.
const AVOID_FOR_AFTER_FIRST_FULL_DISK: Duration = Duration::from_secs(60);

/// What the driver does in the current round.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Activity {
    /// It is about to decide where replicas go.
    Placing,
    /// It had nothing to do, and neither the plan nor the nodes' presence has changed since.
    Idle,
}

/// The high-water marks of a new replica. They never fall, so a transfer that keeps restarting makes no progress.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Progress {
    received_bytes: Option<u64>,
    last_log_index: Option<u64>,
    applied_index: Option<u64>,
}

impl Progress {
    fn raised_by(self, replica: &HeldReplica) -> Self {
        Self {
            received_bytes: self.received_bytes.max(replica.received_bytes),
            last_log_index: self.last_log_index.max(replica.last_log.map(|last| last.index)),
            applied_index: self.applied_index.max(replica.info.applied_index),
        }
    }
}

/// A replica move that is under way.
struct WatchedMove {
    progress: Progress,
    /// When `progress` last rose, moved forward by any time in which the target could not be observed.
    progressed_at: Timestamp,
    /// When the target was last asked.
    polled_at: Timestamp,
}

impl WatchedMove {
    fn new(now: Timestamp) -> Self {
        Self { progress: Progress::default(), progressed_at: now, polled_at: now }
    }
}

/// The groups that are moving to one node and are due for a poll, each with the time since its last poll.
type DueMoves = BTreeMap<ClusterId, Duration>;

/// What one driver has seen of the nodes' disks and of the replica moves.
#[derive(Default)]
pub(crate) struct Watch {
    /// When the nodes were last asked for their free space. `None` if there are no current figures.
    space_polled_at: Option<Timestamp>,
    full_nodes: BTreeSet<u64>,
    headroom: Headroom,
    /// How many nodes were responding at the last [`record_moves`](Self::record_moves).
    responding_nodes: usize,
    moves: BTreeMap<Move, WatchedMove>,
    /// The abandoned moves, and when each may be tried again.
    avoided_until: BTreeMap<Move, Timestamp>,
    /// When each move last met a full disk.
    met_full_disk_at: BTreeMap<Move, Timestamp>,
}

impl Watch {
    pub(crate) fn blockers(&self) -> Blockers {
        Blockers {
            full: self.full_nodes.clone(),
            stuck: self.avoided_until.keys().copied().collect(),
            headroom: self.headroom.clone(),
        }
    }

    /// Starts watching the moves that are new in `view`, and forgets those that have ended.
    ///
    /// This includes moves to silent nodes. A node whose disk stalls accepts no entries, but never counts as dead.
    pub(crate) fn record_moves(&mut self, view: &PlanView, presences: &Presences, now: Timestamp) {
        let mut earlier_moves = std::mem::take(&mut self.moves);
        for (_, row) in view.groups() {
            // Another target would not help a group that has no quorum.
            if !row.is_complete() || row.recovery.is_some() || !has_responding_majority(&row, presences) {
                continue;
            }
            let Some(group_id) = row.id() else { continue };
            for &target in &row.wanted {
                if !view.is_in_place(&row, target) {
                    let key = (group_id, target);
                    let watched = earlier_moves.remove(&key).unwrap_or(WatchedMove::new(now));
                    self.moves.insert(key, watched);
                }
            }
        }
        let has_move_ended = !earlier_moves.is_empty();

        let responding_nodes = view.node_ids().filter(|id| presences.answers(*id)).count();
        let has_new_node = responding_nodes > self.responding_nodes;
        self.responding_nodes = responding_nodes;

        // A finished move has used up space, and a new node is about to get replicas.
        if has_move_ended || has_new_node {
            self.space_polled_at = None;
        }
    }

    /// Records the `replica` that the target of a move has reported, and abandons the move if it is stuck.
    pub(crate) fn record_progress(&mut self, key: Move, replica: Option<&HeldReplica>, now: Timestamp) {
        let Some(watched) = self.moves.get_mut(&key) else { return };
        let progress = replica.map_or(watched.progress, |replica| watched.progress.raised_by(replica));
        if progress != watched.progress {
            watched.progress = progress;
            watched.progressed_at = now;
            return;
        }
        if now.since(watched.progressed_at) < STUCK_AFTER {
            return;
        }

        let is_newly_stuck = self.avoided_until.insert(key, now + AVOID_FOR).is_none();
        if is_newly_stuck {
            let (group_id, target) = key;
            tracing::warn!(
                group_id = %group_id, node = target,
                "a replica move is making no progress: the plan will choose another target if there is one"
            );
        }
    }

    /// Abandons the moves to a node whose disk is full. Their transfers may be what fills it, so this may free the space.
    fn abandon_moves_to(&mut self, full_node: u64, now: Timestamp) {
        for key in self.moves.keys().filter(|(_, target)| *target == full_node) {
            let is_first_time = self.met_full_disk_at.insert(*key, now).is_none();
            let avoid_for = if is_first_time { AVOID_FOR_AFTER_FIRST_FULL_DISK } else { AVOID_FOR };
            let until = self.avoided_until.entry(*key).or_insert(now);
            *until = (*until).max(now + avoid_for);
        }
    }

    fn forget_expired(&mut self, now: Timestamp) {
        self.avoided_until.retain(|_, until| now < *until);
        self.met_full_disk_at.retain(|_, met_at| now.since(*met_at) < 2 * AVOID_FOR);
    }

    /// Makes the polls that are due.
    pub(super) async fn poll_nodes(
        &mut self,
        node: &Replica,
        view: &PlanView,
        presences: &Presences,
        activity: Activity,
    ) {
        let now = node.host.env.now();
        self.forget_expired(now);
        if self.is_space_poll_due(activity, now) {
            self.space_polled_at = Some(now);
            self.poll_space(node, view, presences).await;
        }
        self.poll_progress(node, view).await;
    }

    fn is_space_poll_due(&self, activity: Activity, now: Timestamp) -> bool {
        let interval =
            if activity == Activity::Placing || !self.full_nodes.is_empty() || !self.moves.is_empty() {
                SPACE_POLL_INTERVAL
            } else if self.headroom.is_short() {
                IDLE_SPACE_POLL_INTERVAL
            } else {
                return false;
            };
        self.space_polled_at.is_none_or(|polled_at| now.since(polled_at) >= interval)
    }

    async fn poll_space(&mut self, node: &Replica, view: &PlanView, presences: &Presences) {
        self.full_nodes.retain(|id| view.store_of(*id).is_some());
        let reports = collect_reports(node, view, presences).await;

        self.headroom.record_reports(view, &reports);
        if self.headroom.is_short() {
            let inventory = inventory::take(node, None, INVENTORY_TIMEOUT).await;
            self.headroom.record_loads(inventory.loads());
        }

        for (id, report) in reports {
            if report.spare_bytes.is_none() {
                continue;
            }
            if !report.is_full() {
                self.full_nodes.remove(&id);
                continue;
            }
            let is_newly_full = self.full_nodes.insert(id);
            if is_newly_full {
                tracing::warn!(
                    node = id,
                    "a node's disk is nearly full: the plan will not place new replicas on it"
                );
                self.abandon_moves_to(id, node.host.env.now());
            }
        }
    }

    async fn poll_progress(&mut self, node: &Replica, view: &PlanView) {
        let env = &node.host.env;
        let due = self.begin_progress_polls(env);
        let polls: Vec<_> = due.keys().map(|target| inventory_of(node, view, *target).boxed()).collect();
        let responses = join_all(polls).await;

        for ((target, due_moves), response) in due.into_iter().zip(responses) {
            match response {
                // Another node may answer at that address, and release 0.3.0 does not report the progress of a snapshot.
                Some(inventory) if inventory.id == target && inventory.reports_transfers => {
                    for group_id in due_moves.into_keys() {
                        let replica =
                            inventory.groups.iter().find(|replica| replica.group_id == Some(group_id));
                        self.record_progress((group_id, target), replica, env.now());
                    }
                }
                _ => self.discount_unobserved_time(target, due_moves, env),
            }
        }
    }

    /// Returns the moves that are due for a poll, by target node, and marks them as polled.
    fn begin_progress_polls(&mut self, env: &Env) -> BTreeMap<u64, DueMoves> {
        let mut due = BTreeMap::<u64, DueMoves>::new();
        for (&(group_id, target), watched) in &mut self.moves {
            let since_last_poll = env.now().since(watched.polled_at);
            if since_last_poll >= PROGRESS_POLL_INTERVAL {
                watched.polled_at = env.now();
                due.entry(target).or_default().insert(group_id, since_last_poll);
            }
        }
        due
    }

    /// Time in which `target` could not be observed does not count toward [`STUCK_AFTER`]. If the node is down, the
    /// detection of dead nodes handles it.
    fn discount_unobserved_time(&mut self, target: u64, due_moves: DueMoves, env: &Env) {
        for (group_id, unobserved) in due_moves {
            let watched = self.moves.get_mut(&(group_id, target)).expect("it was due");
            watched.progressed_at = env.now().min(watched.progressed_at + unobserved);
        }
    }
}

fn has_responding_majority(row: &GroupRow, presences: &Presences) -> bool {
    let voters = row.seats.iter().filter(|seat| seat.votes);
    let responding = voters.clone().filter(|seat| presences.answers(seat.node));
    2 * responding.count() > voters.count()
}

/// Asks all responding nodes concurrently. Returns the reports that arrive in time, each with its node.
async fn collect_reports(node: &Replica, view: &PlanView, presences: &Presences) -> Vec<(u64, Report)> {
    let ids: Vec<u64> = view.node_ids().filter(|id| presences.answers(*id)).collect();
    let requests: Vec<_> = ids.iter().map(|id| report_from(node, view, *id, POLL_TIMEOUT).boxed()).collect();
    let responses = join_all(requests).await;
    ids.into_iter().zip(responses).filter_map(|(id, report)| Some((id, report?))).collect()
}

/// The inventory of node `id`, which may be this node. `None` if it does not arrive in time.
async fn inventory_of(node: &Replica, view: &PlanView, id: u64) -> Option<NodeInventory> {
    if id == node.raft.replica().node_id {
        return Some(node_inventory::of(node));
    }
    let request = NodeInventory::at(&node.host.forwarder, view.address_of(id)?);
    node.host.env.timeout(POLL_TIMEOUT, request).await.ok()?
}

/// Whether a quorum of group 0's voters says that it cannot reach `suspect`.
///
/// `node` is the leader, and counts toward that quorum because it has found `suspect` silent. A voter that does not
/// respond does not count.
pub(super) async fn is_unreachable_for_quorum(node: &Replica, view: &PlanView, suspect: u64) -> bool {
    let Some((store_id, cluster_id)) = view.store_of(suspect).zip(node.cluster_id()) else { return false };
    let question = LeaderRequest::<()>::Hears(Store { node_id: suspect, store_id });
    let question = postcard::to_vec(&question).unwrap_or_default();

    let leader = node.raft.replica().node_id;
    let membership = &view.members.membership;
    let witnesses: Vec<u64> =
        membership.voter_ids().into_iter().filter(|voter| *voter != leader && *voter != suspect).collect();
    let requests: Vec<_> = witnesses
        .iter()
        .map(|voter| ask_witness(node, view, cluster_id, *voter, &question).boxed())
        .collect();
    let responses = join_all(requests).await;

    let mut agreeing = BTreeSet::from([leader]);
    for (voter, reaches_suspect) in witnesses.into_iter().zip(responses) {
        if reaches_suspect == Some(false) {
            agreeing.insert(voter);
        }
    }
    is_quorum(membership.voters(), |voter| agreeing.contains(&voter))
}

/// Sends `voter` the encoded `question` of whether it can reach a node. `None` if it gives no valid answer.
async fn ask_witness(
    node: &Replica,
    view: &PlanView,
    cluster_id: ClusterId,
    voter: u64,
    question: &[u8],
) -> Option<bool> {
    // The voter needs time for its own attempt to reach the node.
    let within_ms = 2 * whois::TIMEOUT.as_millis() as u64;
    let address = Address { to: voter, cluster_id, within_ms };
    let outcome = node.host.forwarder.send(view.address_of(voter)?, None, address, question).await;
    values::decode(&outcome.into_result().ok()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn second(seconds: u64) -> Timestamp {
        Timestamp::default() + Duration::from_secs(seconds)
    }

    #[test]
    fn a_move_to_a_disk_that_was_full_is_tried_again_soon_but_only_once() {
        let key = (ClusterId(1), 6);
        let mut watch = Watch::default();
        watch.moves.insert(key, WatchedMove::new(second(0)));
        for (full_at, retried_at) in [(0, 60), (100, 1_900), (2_000, 3_800)] {
            watch.abandon_moves_to(6, second(full_at));
            for (now, is_avoided) in [(retried_at - 1, true), (retried_at, false)] {
                watch.forget_expired(second(now));
                assert_eq!(watch.blockers().stuck.contains(&key), is_avoided, "at {now} s");
            }
        }
    }
}
