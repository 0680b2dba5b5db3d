//! The members that a leader has left behind because their disks are full: they get heartbeats, but no entries.
//!
//! The leader decides, and its reports tell the other members. So a member knows that it is behind, and the next leader does not
//! flood it. Nothing is stored. See "A full minority" in `docs/internals/space.md`.

use std::collections::{BTreeMap, BTreeSet};

use openraft_engine::{BasicNode, LogId, MembershipChange, Timestamp};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::base::sets::{is_quorum, named};
use crate::erased::raft::AnyRaft;

/// Node ids, by group.
pub(super) type MembersByGroup = BTreeMap<u64, BTreeSet<u64>>;
/// The members of one group that are behind, by node id.
pub(super) type Stragglers = BTreeMap<u64, Straggler>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Straggler {
    pub(super) since: Timestamp,
    pub(super) phase: Phase,
    /// The costs that the wide deletions since then have stated.
    pub(super) stated_bytes: u64,
    /// When the leader last took a snapshot to learn the size of its state, or else `since`.
    pub(super) measured_at: Timestamp,
    /// When it was last offered a snapshot.
    pub(super) offered_at: Option<Timestamp>,
    /// The entry that a snapshot of an in-memory state must reach before it is offered.
    pub(super) awaited_snapshot: Option<LogId<u64>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    Withheld,
    /// It gets entries although its disk may be full, until it has this one. Otherwise the next write would leave it behind
    /// before it gets to the deletions.
    CatchingUp {
        until: Option<LogId<u64>>,
    },
}

impl Straggler {
    pub(super) fn withheld(now: Timestamp) -> Self {
        Self {
            since: now,
            phase: Phase::Withheld,
            stated_bytes: 0,
            measured_at: now,
            offered_at: None,
            awaited_snapshot: None,
        }
    }
}

/// What has happened since the last review.
#[derive(Default)]
pub(super) struct News {
    /// What other nodes have reported as left behind, by reporter.
    pub(super) reports: BTreeMap<u64, MembersByGroup>,
    /// The nodes that do not answer, and may lack the space for what they are missing.
    pub(super) overdrawn: BTreeSet<u64>,
}

#[derive(Default)]
pub(crate) struct LeftBehind {
    /// By group. No entry is empty.
    groups: Mutex<BTreeMap<u64, Stragglers>>,
    news: Mutex<News>,
    /// Wakes the task in `review`.
    has_work: Notify,
}

impl LeftBehind {
    /// The members whose entries are withheld.
    pub(crate) fn by_group(&self) -> MembersByGroup {
        let mut by_group = MembersByGroup::new();
        for (group, stragglers) in self.groups.lock().iter() {
            let members = withheld(stragglers);
            if !members.is_empty() {
                by_group.insert(*group, members);
            }
        }
        by_group
    }

    /// The groups in which node `id` is left behind.
    pub(super) fn groups_of(&self, id: u64) -> BTreeSet<u64> {
        self.by_group()
            .into_iter()
            .filter(|(_, members)| members.contains(&id))
            .map(|(group, _)| group)
            .collect()
    }

    pub(super) fn groups(&self) -> Vec<u64> {
        self.groups.lock().keys().copied().collect()
    }

    pub(super) fn stragglers(&self, group: u64) -> Stragglers {
        self.groups.lock().get(&group).cloned().unwrap_or_default()
    }

    /// Changes the stragglers of `group`, and passes the result to its replica `raft`.
    pub(super) fn change(&self, group: u64, raft: &dyn AnyRaft, change: impl FnOnce(&mut Stragglers)) {
        let mut groups = self.groups.lock();
        let mut stragglers = groups.remove(&group).unwrap_or_default();
        change(&mut stragglers);
        raft.withhold_entries_from(withheld(&stragglers));
        if !stragglers.is_empty() {
            groups.insert(group, stragglers);
            self.has_work.notify_one();
        }
    }

    /// Forgets a group whose replica is no longer running.
    pub(super) fn forget(&self, group: u64) {
        self.groups.lock().remove(&group);
    }

    /// The leader's decision. `members` get none of the entries that are proposed after this call.
    pub(super) fn leave(&self, now: Timestamp, group: u64, raft: &dyn AnyRaft, members: &BTreeSet<u64>) {
        tracing::warn!(
            group,
            "there is no space for more data on {}: the group continues with fewer up-to-date replicas",
            named("node", members)
        );
        self.change(group, raft, |stragglers| {
            stragglers.extend(members.iter().map(|id| (*id, Straggler::withheld(now))));
        });
    }

    /// Records that the stragglers of `group` will need `bytes` for a deletion whose entry is small.
    pub(super) fn add_stated_cost(&self, group: u64, bytes: u64) {
        for straggler in self.groups.lock().get_mut(&group).into_iter().flat_map(BTreeMap::values_mut) {
            straggler.stated_bytes = straggler.stated_bytes.saturating_add(bytes);
        }
    }

    pub(super) fn record_report(&self, reporter: u64, left_behind: &MembersByGroup) {
        if left_behind.is_empty() && self.groups.lock().is_empty() {
            return;
        }
        self.news.lock().reports.insert(reporter, left_behind.clone());
        self.has_work.notify_one();
    }

    pub(super) fn record_overdrawn(&self, id: u64) {
        self.news.lock().overdrawn.insert(id);
        self.has_work.notify_one();
    }

    /// Waits until there may be something to review.
    pub(super) async fn next_news(&self) -> News {
        if self.groups.lock().is_empty() {
            self.has_work.notified().await;
        }
        std::mem::take(&mut *self.news.lock())
    }
}

/// Refuses a membership change after which the leader `raft` could commit nothing without a member that is behind. That member
/// responds, so the engine's own check would pass, and the change could not even be undone.
pub(crate) fn check_change(
    raft: &dyn AnyRaft,
    change: &MembershipChange<u64, BasicNode>,
) -> Result<(), String> {
    let behind = raft.withheld_members();
    if behind.is_empty() {
        return Ok(());
    }

    // The engine refuses a change on a follower, during another change, or if it is invalid.
    let metrics = raft.metrics();
    let current = &metrics.membership.membership;
    if !metrics.leads() || current.is_joint() {
        return Ok(());
    }
    let Some(log_id) = metrics.last_log else { return Ok(()) };
    let Ok(Some(changed)) = current.changed(change, log_id) else { return Ok(()) };

    if is_quorum(changed.voters(), |id| !behind.contains(&id)) {
        return Ok(());
    }
    Err(format!(
        "there is no space for the latest entries on {0}, and after this change the group would have no quorum without {0}: \
         free some disk space or add a voter first, or force the change if you are sure",
        named("node", &behind)
    ))
}

pub(super) fn withheld(stragglers: &Stragglers) -> BTreeSet<u64> {
    stragglers.iter().filter(|(_, straggler)| straggler.phase == Phase::Withheld).map(|(id, _)| *id).collect()
}
