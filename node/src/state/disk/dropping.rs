//! Drops a state before its replacement has arrived, because the disk cannot hold both.
//!
//! That happens for a snapshot that would not fit otherwise, or when an operator asks for a rebuild. The replica keeps its vote
//! and its log, and continues like one whose state is corrupt. It first makes sure of all of these:
//!
//! - A quorum formed by the other voters has working states that include its own, and the snapshot if there is one.
//! - No member reports that it has diverged, because any of them may supply the replacement. For a rebuild, all must answer.
//! - The replica's membership has not changed meanwhile, so the other voters are still members.
//! - None of those voters is about to drop its state too. Each says so before it asks, so of two that ask at the same time, at
//!   least one learns of the other.
//! - The owners of its slots and of its retained rows have lost nothing, so this is not the last copy of rows that have moved.
//! - The replacement fits once this state is gone.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::join_all;
use openraft_client::SlotSet;
use openraft_engine::{BasicNode, Lineage, LogId, LogIdOptionExt, Membership};

use super::records::Meta;
use super::site::OpenDatabase;
use super::state::DiskState;
use crate::base::sets::{is_quorum, named};
use crate::budget::disk::{Disk, Purpose};
use crate::erased::raft::AnyRaft;
use crate::host::replica::Replica;
use crate::plan::local::Planning;
use crate::plan::local::departures::{Departure, Rows};
use crate::plan::stored::copies::SlotCopy;
use crate::plan::stored::owned_slots::OWNED_SLOTS;
use crate::plan::stored::rows;
use crate::safeguards::comparison::advice::differences;
use crate::safeguards::space::ballast;
use crate::safeguards::space::footprints::{self, FootprintQuery, ReplicaFootprint, StateFootprint};
use crate::state::node_link::NodeLink;

/// How long all checks may take together. The sender of a snapshot gives up after twice as long, by default.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// Followers apply an entry a moment after the leader, so they are asked this often.
const ROUNDS: u32 = 3;
const ROUND_PAUSE: Duration = Duration::from_millis(200);

/// Why a state is kept.
#[derive(Debug, thiserror::Error)]
pub(super) enum Kept {
    #[error("the replica is not working, or is already replacing its state")]
    NotWorking,
    #[error("it differs from another replica's, and may be the right one: see `raftctl health --cluster`")]
    Diverged,
    #[error(
        "the state of node {0} differs from another replica's, and could replace it: see `raftctl health --cluster`"
    )]
    OtherDiverged(u64),
    #[error("{} must be running and upgraded first, because any member may supply the copy", named("node", .0))]
    SilentMembers(BTreeSet<u64>),
    #[error("the members of the group are changing")]
    MembersChange,
    #[error("the replica leads its group: transfer the leadership first")]
    Leads,
    #[error("the snapshot does not continue this replica's history")]
    NotNewer,
    #[error("the other voters must form a quorum with up-to-date states, but there is none on {}", named("node", .0))]
    NoQuorum(BTreeSet<u64>),
    #[error("the other voters must form a quorum, so the group needs at least three")]
    TooFewVoters,
    #[error("it may have the last copy of rows that have moved, or their owner does not respond")]
    MayHaveLastCopy,
    #[error("the disk has space for both states")]
    BothFit,
    #[error("the new state would not fit either: free {} MiB first", .0.div_ceil(1 << 20))]
    NeitherFits(u64),
    #[error("the other members did not respond in time")]
    TimedOut,
}

/// Drops the state if that lets the snapshot `meta` fit, and is safe. Otherwise the transfer proceeds as usual.
pub(super) async fn make_space_for(state: &DiskState, link: &NodeLink, meta: &Meta) {
    let Some(node) = link.node() else { return };
    let Some(disk) = node.host.budget.disk() else { return };
    // If far more is free than the state takes, dropping it would hardly help.
    if disk.allowance(Purpose::Deletion) > 4 * state.gauges.state_footprint().file_bytes() {
        return;
    }
    match drop_state(state, &node, Some(meta)).boxed().await {
        Ok(()) | Err(Kept::BothFit | Kept::NotWorking) => {}
        Err(reason) => {
            let group = state.site().map(|site| site.owner.group).ok();
            tracing::info!(group, %reason, "space is short for a snapshot, but the old state is kept until it has arrived");
        }
    }
}

/// Drops the state on an operator's request. The core then fetches a copy from another member.
pub(super) async fn rebuild(state: &DiskState, node: &Replica) -> Result<(), Kept> {
    drop_state(state, node, None).await
}

async fn drop_state(state: &DiskState, node: &Replica, snapshot: Option<&Meta>) -> Result<(), Kept> {
    let opened = state.current().map_err(|_| Kept::NotWorking)?;
    let group = opened.site.owner.group;
    // The checks must not keep a database open that is closed meanwhile.
    let checked = Arc::downgrade(&opened);
    drop(opened);

    let _announced = Announcement::begin(state)?;
    let raft = node.raft_of(group).ok_or(Kept::NotWorking)?;
    let checks = Checks { state, node, raft: &*raft, group, snapshot };
    let new_bytes =
        node.host.env.timeout(CHECK_TIMEOUT, checks.run()).await.map_err(|_| Kept::TimedOut)??;

    let opened = checked.upgrade().ok_or(Kept::NotWorking)?;
    discard(state, opened, new_bytes).await
}

async fn discard(state: &DiskState, opened: Arc<OpenDatabase>, new_bytes: u64) -> Result<(), Kept> {
    let site = opened.site.clone();
    let cause = site.error("using", "it was dropped to make space for a copy from another member");
    if !state.drop_database(&opened, cause, site.budget.claim_space(new_bytes)) {
        return Err(Kept::NotWorking);
    }
    tracing::warn!(
        group = site.owner.group,
        "dropping the state to make space for a copy from another member"
    );
    state.discard_received();
    // If a view delays this, the first transfer may find no space. It is retried.
    let _ = site.env.timeout(CHECK_TIMEOUT, opened.close()).await;
    Ok(())
}

/// Tells the members that ask that this state may be about to be dropped.
struct Announcement<'a>(&'a DiskState);

impl<'a> Announcement<'a> {
    fn begin(state: &'a DiskState) -> Result<Self, Kept> {
        let was_announced = state.gauges.record_about_to_be_dropped(true);
        if was_announced { Err(Kept::NotWorking) } else { Ok(Self(state)) }
    }
}

impl Drop for Announcement<'_> {
    fn drop(&mut self) {
        self.0.gauges.record_about_to_be_dropped(false);
    }
}

/// What the other voters must confirm.
struct Target {
    applied: Option<LogId<u64>>,
    membership: Membership<u64, BasicNode>,
}

impl Target {
    /// The state of `replica`, if it works and has reached this target.
    fn state_of(&self, replica: &ReplicaFootprint) -> Option<StateFootprint> {
        let has_reached =
            replica.applied >= self.applied && replica.applied.next_index() >= self.applied.next_index();
        if has_reached { replica.state } else { None }
    }
}

struct Checks<'a> {
    state: &'a DiskState,
    node: &'a Replica,
    raft: &'a dyn AnyRaft,
    group: u64,
    snapshot: Option<&'a Meta>,
}

impl Checks<'_> {
    /// Returns the estimated size of the replacement.
    async fn run(&self) -> Result<u64, Kept> {
        let own_membership = self.raft.metrics().membership.log_id;
        let target = self.check_replica()?;
        let newer = self.confirm(&target).await?;
        let new_bytes = self.check_space(&newer)?;
        self.check_moved_rows().await?;
        // That may have taken seconds, so the last word is again the voters', and this replica's.
        self.confirm(&target).await?;
        self.check_replica()?;
        if self.raft.metrics().membership.log_id != own_membership {
            return Err(Kept::MembersChange);
        }
        Ok(new_bytes)
    }

    fn check_replica(&self) -> Result<Target, Kept> {
        let metrics = self.raft.metrics();
        let is_working = metrics.fatal.is_none() && metrics.quarantine.is_none() && !metrics.removed;
        if !is_working || self.raft.state_loss().is_some() {
            return Err(Kept::NotWorking);
        }
        if differences(self.node).contains_key(&self.group) {
            return Err(Kept::Diverged);
        }
        if metrics.leads() {
            return Err(Kept::Leads);
        }
        let Some(meta) = self.snapshot else {
            if metrics.membership.log_id > metrics.committed {
                return Err(Kept::MembersChange);
            }
            return Ok(Target {
                applied: metrics.applied,
                membership: metrics.membership.membership.clone(),
            });
        };

        // The engine would refuse a snapshot of another history, but only once this state is gone.
        let mut history = self.state.lineage.lock().log_ids().to_vec();
        history.extend(metrics.committed);
        let is_newer = meta.last_log_id.next_index() > metrics.applied.next_index();
        let membership = &meta.membership.membership;
        if !is_newer
            || Lineage::diverge(&history, Lineage::of(meta).log_ids())
            || !membership.knows(&self.raft.replica())
        {
            return Err(Kept::NotNewer);
        }
        // An entry up to the snapshot's last one is either part of the snapshot, or will never be committed.
        if metrics.membership.log_id > meta.last_log_id {
            return Err(Kept::MembersChange);
        }
        Ok(Target { applied: meta.last_log_id, membership: membership.clone() })
    }

    /// Returns the smallest state among the voters that have confirmed `target`.
    async fn confirm(&self, target: &Target) -> Result<StateFootprint, Kept> {
        let me = self.raft.replica().node_id;
        let voters = target.membership.voter_ids();
        let others: Vec<u64> = target.membership.nodes().keys().copied().filter(|id| *id != me).collect();
        let mut missing = BTreeSet::new();
        for round in 0..ROUNDS {
            if round > 0 {
                self.node.host.env.sleep(ROUND_PAUSE).await;
            }
            let answers = join_all(others.iter().map(|id| self.ask(*id, target))).await;
            let mut states = Vec::new();
            let mut silent = BTreeSet::new();
            missing.clear();
            for (id, answer) in others.iter().zip(answers) {
                match answer {
                    Some(replica) if replica.offers_diverged_state => return Err(Kept::OtherDiverged(*id)),
                    Some(_) => {}
                    None => drop(silent.insert(*id)),
                }
                match answer.and_then(|replica| target.state_of(&replica)) {
                    _ if !voters.contains(id) => {}
                    Some(state) => states.push(state),
                    None => drop(missing.insert(*id)),
                }
            }
            let has_quorum = is_quorum(target.membership.voters(), |id| id != me && !missing.contains(&id));
            if has_quorum && let Some(smallest) = states.into_iter().min_by_key(|state| state.used_bytes) {
                // A member that is down must not keep this one from catching up. The leader sends the snapshot, and another
                // member supplies a copy only if that transfer breaks.
                if self.snapshot.is_none() && !silent.is_empty() {
                    return Err(Kept::SilentMembers(silent));
                }
                return Ok(smallest);
            }
        }
        if missing.is_empty() { Err(Kept::TooFewVoters) } else { Err(Kept::NoQuorum(missing)) }
    }

    /// What member `id` says about its replica. `None` if it is silent, or has another store than the membership names.
    async fn ask(&self, id: u64, target: &Target) -> Option<ReplicaFootprint> {
        let member = target.membership.nodes().get(&id)?;
        let metrics = self.raft.metrics();
        // Without this state, the committed entries after it could no longer be applied either.
        let required_entry = metrics.applied.max(metrics.committed);
        let query = FootprintQuery { groups: vec![self.group], required_entry };
        let mut answer =
            footprints::ask(&self.node.host, id, &member.node.addr, &query, ANSWER_TIMEOUT).await.ok()?;
        answer.replicas.remove(&self.group).filter(|replica| replica.store_id == member.store_id)
    }

    fn check_space(&self, newer: &StateFootprint) -> Result<u64, Kept> {
        let old = self.state.gauges.state_footprint();
        let new_bytes = old.replaced_by(newer);
        let budget = &self.node.host.budget;
        let Some(measured) = budget.disk() else { return Ok(new_bytes) };
        // Other states may have been dropped already, and wait for their replacements.
        let disk = Disk { free: measured.free.saturating_sub(budget.claimed_bytes()), ..measured };
        // The estimate may be too low, and a transfer that fails would be repeated forever.
        if self.snapshot.is_some() && new_bytes + new_bytes / 2 <= disk.allowance(Purpose::Deletion) {
            return Err(Kept::BothFit);
        }
        let without_old = Disk { free: disk.free.saturating_add(old.file_bytes()), ..disk };
        match without_old.shortfall(Purpose::Deletion, new_bytes) {
            0 => Ok(new_bytes),
            missing_bytes => Err(Kept::NeitherFits(missing_bytes)),
        }
    }

    async fn check_moved_rows(&self) -> Result<(), Kept> {
        let Some(planning) = Planning::on(&self.node.host) else { return Ok(()) };
        if self.group == 0 || !planning.may_have_movable_rows(self.group) {
            return Ok(());
        }
        let table = self.state.gauges.plan();
        let former = rows::read(&table, OWNED_SLOTS).unwrap_or_default();
        // A replica that does not check keys yet may have rows of any slot.
        let slots =
            SlotCopy::in_table(&table).map_or_else(SlotSet::all, |copies| SlotCopy::slots(&copies, |_| true));

        ballast::release_for_group_0(&self.node.host).await;
        let Ok(view) = planning.confirmed_view(self.node).await else { return Err(Kept::MayHaveLastCopy) };
        let has_any_slot_moved = view.is_some_and(|view| view.layout.epoch() > 0);
        if !has_any_slot_moved {
            return Ok(());
        }
        let mut departures = vec![Departure { slots, former }];
        // Rows move from the slots into retained slices, so listing those after reading the table misses none.
        for retained in planning.retained(self.group).await.map_err(|_| Kept::NotWorking)? {
            if !retained.is_saved {
                departures.push(Departure::of_retained(&retained));
            }
        }
        for departure in departures {
            if departure.judge(self.node, planning).await != Some(Rows::Safe) {
                return Err(Kept::MayHaveLastCopy);
            }
        }
        Ok(())
    }
}
