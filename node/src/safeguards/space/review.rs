//! The task that reviews the members which are left behind, and lets them catch up once they have space. It sleeps while there
//! are none.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::join_all;
use openraft_engine::{LogId, LogIdOptionExt};

use super::Capacity;
use super::catch_up::{CatchUp, Gap};
use super::footprints::{self, FootprintQuery, Footprints, ReplicaFootprint, Unanswered};
use super::left_behind::{self, LeftBehind, MembersByGroup, Phase, Straggler};
use super::shortages::report_of_member;
use crate::base::sets::is_quorum;
use crate::budget::disk::Space;
use crate::erased::metrics::Metrics;
use crate::erased::raft::AnyRaft;
use crate::host::replica::Replica;

const REVIEW_INTERVAL: Duration = Duration::from_secs(1);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// A member that lacks no entry stays listed for this long, because the write that it was left behind for may still come.
const MIN_LISTED_FOR: Duration = Duration::from_secs(5);
/// How soon a snapshot is offered again in one group.
const SNAPSHOT_RETRY_AFTER: Duration = Duration::from_secs(10);
/// How often a snapshot is taken only to learn the size of an in-memory state.
const MEASURE_INTERVAL: Duration = Duration::from_secs(60);

pub(crate) fn start_reviewing(node: &Replica) {
    node.run_until_closing("left-behind", run);
}

async fn run(node: Replica) {
    let table = &Capacity::on(&node.host).left_behind;
    loop {
        let news = table.next_news().await;
        for (reporter, reported) in news.reports {
            adopt_report(&node, table, reporter, &reported);
        }
        for id in news.overdrawn {
            leave_silent_node(&node, table, id);
        }

        let mut reviews = Vec::new();
        for (id, member) in members_to_review(&node, table) {
            reviews.push(review_member(&node, id, member).boxed());
        }
        join_all(reviews).await;
        node.host.env.sleep(REVIEW_INTERVAL).await;
    }
}

/// Takes over what `reporter` says about the groups that it leads.
fn adopt_report(node: &Replica, table: &LeftBehind, reporter: u64, reported: &MembersByGroup) {
    let now = node.host.env.now();
    let groups: BTreeSet<u64> = table.groups().into_iter().chain(reported.keys().copied()).collect();
    for group in groups {
        let Some(raft) = node.raft_of(group) else { continue };
        if raft.metrics().current_leader != Some(reporter) {
            continue;
        }
        table.change(group, &*raft, |stragglers| {
            let members = reported.get(&group).into_iter().flatten();
            *stragglers = members.map(|id| (*id, Straggler::withheld(now))).collect();
        });
    }
}

/// Leaves node `id` behind in the groups in which it is missing entries, so that it is not flooded when it returns.
fn leave_silent_node(node: &Replica, table: &LeftBehind, id: u64) {
    for (group, raft) in node.host.running_groups().chain([(0, node.raft.clone())]) {
        let metrics = raft.metrics();
        let Some(follower) = metrics.followers.get(&id) else { continue };
        if follower.reachable || follower.matched >= metrics.last_log {
            continue;
        }
        let mut withheld = left_behind::withheld(&table.stragglers(group));
        let is_new = withheld.insert(id);
        let is_minority =
            is_quorum(metrics.membership.membership.voters(), |voter| !withheld.contains(&voter));
        if is_new && is_minority && Capacity::on(&node.host).may_leave_behind_in(group) {
            table.leave(node.host.env.now(), group, &*raft, &BTreeSet::from([id]));
        }
    }
}

/// A node that is behind in groups which this node leads.
struct Member {
    address: String,
    groups: BTreeMap<u64, Arc<dyn AnyRaft>>,
}

/// Also drops the entries that no longer apply.
fn members_to_review(node: &Replica, table: &LeftBehind) -> BTreeMap<u64, Member> {
    let mut members = BTreeMap::new();
    for group in table.groups() {
        let Some(raft) = node.raft_of(group) else {
            table.forget(group);
            continue;
        };
        let metrics = raft.metrics();
        let is_allowed = Capacity::on(&node.host).may_leave_behind_in(group);
        table.change(group, &*raft, |stragglers| {
            stragglers.retain(|id, straggler| is_allowed && is_still_behind(&metrics, *id, straggler));
        });
        if !metrics.leads() {
            continue;
        }
        for id in table.stragglers(group).into_keys() {
            let Some(found) = metrics.membership.membership.nodes().get(&id) else { continue };
            let member = members
                .entry(id)
                .or_insert_with(|| Member { address: found.node.addr.clone(), groups: BTreeMap::new() });
            member.groups.insert(group, raft.clone());
        }
    }
    members
}

/// Whether the entry for member `id` still applies, according to this node's `metrics` of their group.
pub(super) fn is_still_behind(metrics: &Metrics, id: u64, straggler: &Straggler) -> bool {
    // A leader keeps replicating to a removed member for a while. Without entries, that member finds out by asking.
    let is_member =
        metrics.membership.membership.nodes().contains_key(&id) || metrics.followers.contains_key(&id);
    if !is_member || metrics.current_leader == Some(id) {
        return false;
    }
    match straggler.phase {
        Phase::Withheld => true,
        Phase::CatchingUp { until } => {
            metrics.followers.get(&id).is_none_or(|follower| follower.matched < until)
        }
    }
}

async fn review_member(node: &Replica, id: u64, member: Member) {
    let query = FootprintQuery { groups: member.groups.keys().copied().collect(), required_entry: None };
    let ledger = &Capacity::on(&node.host).ledger;
    let watermark = ledger.lock().watermark();
    let answer = match footprints::ask(&node.host, id, &member.address, &query, ANSWER_TIMEOUT).await {
        Ok(answer) => answer,
        Err(Unanswered::Silent) => return,
        Err(Unanswered::EarlierRelease) => {
            let Some(report) = report_of_member(&node.host, id, &member.address, ANSWER_TIMEOUT).await else {
                return;
            };
            Footprints { id, space: report.space(), replicas: BTreeMap::new() }
        }
    };
    // If it has caught up because the quorum needed it, its last report may show space that those entries have taken.
    ledger.lock().record(node.host.env.now(), id, watermark, answer.space.clone());
    // A disk that cannot be measured is assumed to have enough space.
    let space = answer.space.unwrap_or(Space::ForNewData(u64::MAX));

    let mut claimed_bytes = space.unflushed();
    for (group, raft) in member.groups {
        let review = Review { node, id, group, raft: &*raft, reported: answer.replicas.get(&group).copied() };
        claimed_bytes = claimed_bytes.saturating_add(review.run(&space, claimed_bytes).await);
    }
}

/// The review of one member in one group.
struct Review<'a> {
    node: &'a Replica,
    id: u64,
    group: u64,
    /// The leader's replica.
    raft: &'a dyn AnyRaft,
    /// `None` if the member's replica is not running, or its release does not report it.
    reported: Option<ReplicaFootprint>,
}

impl Review<'_> {
    fn capacity(&self) -> &Capacity {
        Capacity::on(&self.node.host)
    }

    /// Returns how much of the member's `space` it is now about to use, in addition to `claimed_bytes`.
    async fn run(&self, space: &Space, claimed_bytes: u64) -> u64 {
        let Some(straggler) = self.capacity().left_behind.stragglers(self.group).remove(&self.id) else {
            return 0;
        };
        let metrics = self.raft.metrics();
        let Some(follower) = metrics.followers.get(&self.id) else { return 0 };
        let last_log = self.reported.map_or(follower.matched, |reported| reported.last_log);
        let applied = self.reported.map_or(follower.matched, |reported| reported.applied);

        let listed_for = self.node.host.env.now().since(straggler.since);
        if applied >= metrics.last_log && listed_for >= MIN_LISTED_FOR {
            self.resume(metrics.last_log);
            return 0;
        }

        // If its transfer has broken off, the part that has arrived takes the space until the next one begins.
        if self.reported.is_some_and(|reported| reported.is_dropped) {
            self.offer_snapshot(&straggler, &metrics).await;
            return 0;
        }

        let mut backlog_bytes = None;
        if last_log.next_index() >= metrics.purged.next_index() {
            backlog_bytes = self.raft.log_bytes_from(applied.next_index()).await;
        }
        let gap = Gap {
            group: self.group,
            space,
            claimed_bytes,
            backlog_bytes,
            stated_bytes: straggler.stated_bytes,
            old: self.reported.and_then(|reported| reported.state).unwrap_or_default(),
            new: footprints::of_state(&self.node.host, self.group, self.raft).await.unwrap_or_default(),
        };
        match gap.decide() {
            CatchUp::FromLog { bytes } => {
                self.resume(metrics.last_log);
                bytes
            }
            // It would not install a snapshot that is no newer than its state.
            CatchUp::BySnapshot { .. } if applied >= metrics.applied => {
                self.update(|straggler| straggler.phase = Phase::Withheld);
                0
            }
            CatchUp::BySnapshot { bytes } => {
                self.update(|straggler| straggler.phase = Phase::Withheld);
                self.offer_snapshot(&straggler, &metrics).await;
                bytes.saturating_sub(gap.old.file_bytes())
            }
            CatchUp::NotYet => {
                self.update(|straggler| straggler.phase = Phase::Withheld);
                self.measure_state(&straggler).await;
                0
            }
        }
    }

    /// Takes a snapshot now and then, if nothing else would show that the state has shrunk.
    async fn measure_state(&self, straggler: &Straggler) {
        let now = self.node.host.env.now();
        let is_due = now.since(straggler.measured_at) >= MEASURE_INTERVAL;
        if is_due && footprints::is_sized_by_snapshot(&self.node.host, self.group, self.raft) {
            self.update(|straggler| straggler.measured_at = now);
            // This fails only if the replica has stopped.
            let _ = self.raft.trigger_snapshot().await;
        }
    }

    /// Lets the member have entries again. `until` is the end of the leader's log.
    fn resume(&self, until: Option<LogId<u64>>) {
        self.update(|straggler| {
            if straggler.phase == Phase::Withheld {
                tracing::info!(
                    group = self.group,
                    node = self.id,
                    "a node that was left behind is catching up"
                );
                straggler.phase = Phase::CatchingUp { until };
            }
        });
    }

    /// The member stays withheld meanwhile, so a failed transfer does not turn into a replay of the log.
    async fn offer_snapshot(&self, straggler: &Straggler, metrics: &Metrics) {
        let now = self.node.host.env.now();
        let is_too_soon = straggler.offered_at.is_some_and(|at| now.since(at) < SNAPSHOT_RETRY_AFTER);
        // A replica that has lost its state fetches one itself, and may have no space for a second transfer.
        let is_fetching =
            self.reported.is_some_and(|reported| reported.state.is_none() && !reported.is_dropped);
        if is_too_soon || is_fetching {
            return;
        }

        // An on-disk state is sent as it is now. The last snapshot of any other may be from before the deletions.
        if !self.raft.has_state_on_disk() {
            let awaited = straggler.awaited_snapshot.or(metrics.applied);
            if metrics.snapshot < awaited {
                self.update(|straggler| straggler.awaited_snapshot = awaited);
                // This fails only if the replica has stopped.
                let _ = self.raft.trigger_snapshot().await;
                return;
            }
        }

        let Some(member) = metrics.membership.membership.nodes().get(&self.id) else { return };
        self.raft.send_snapshot_to(openraft_engine::Replica { node_id: self.id, store_id: member.store_id });
        self.update(|straggler| {
            straggler.offered_at = Some(now);
            straggler.awaited_snapshot = None;
            straggler.stated_bytes = 0;
        });
    }

    fn update(&self, change: impl FnOnce(&mut Straggler)) {
        self.capacity().left_behind.change(self.group, self.raft, |stragglers| {
            if let Some(straggler) = stragglers.get_mut(&self.id) {
                change(straggler);
            }
        });
    }
}
