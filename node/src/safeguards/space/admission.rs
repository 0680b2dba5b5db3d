//! Admission control: the leader refuses a command that there is no space for, before it proposes it. Sizes and disks
//! differ between nodes, so `apply` could not decide this deterministically.
//!
//! | the leader refuses | if |
//! |---|---|
//! | a command that adds data | its state has reached the size limit, or too few voters have disk space |
//! | any command, if the application has not classified them | too few voters have disk space. A `permit` makes more available |
//! | a command that states a large cost | too few voters have disk space, or the cost exceeds the leader's memory limit |
//!
//! Members without space for admitted data are left behind first. If the leader is one of them, it transfers its leadership.
//!
//! A refusal tells the client that nothing was written. So a write in a session is refused only once the leader knows that
//! no other attempt of it has been executed or is in flight here.
//!
//! [`Request::of`] and [`Request::admit_now`] are on the hot path of writes, and never wait for a peer.

use std::any::Any;
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use futures::FutureExt;
use futures::future::join_all;
use openraft_adapters::ClientSession;
use openraft_core::ReadPolicy;
use openraft_engine::Timestamp;
use parking_lot::MutexGuard;

use super::known::{Headroom, Need, SpaceLedger};
use super::left_behind;
use super::permit::PERMITTED_COMMAND_BYTES;
use super::polling::poll;
use super::quorum::{Decision, QuorumCheck};
use super::review::is_still_behind;
use super::shortages::{report_of_member, space_on_disk};
use super::{Capacity, Estimate, Growth};
use crate::base::message::Outcome;
use crate::base::sets::named;
use crate::budget::disk::{Purpose, Space, small_cost};
use crate::erased::metrics::Metrics;
use crate::erased::raft::AnyRaft;
use crate::host::Host;

/// A command is assumed to need this many times its encoded size: in the log, in the state, and for the database's own
/// pages.
pub(super) const COST_FACTOR: u64 = 3;
/// This is added to the cost of every command, however small.
const BASE_COST_BYTES: u64 = 1 << 10;
/// Keeps sums of costs from overflowing, whatever an application states.
const MAX_COST_BYTES: u64 = 1 << 50;
/// A stated cost is assumed never to exceed this many times the size of the state. If that much fits, measuring is skipped.
const WORST_CASE_FACTOR: u64 = 8;
/// A cost that takes too long to measure is assumed to be this many times the size of the state.
const UNMEASURED_FACTOR: u64 = 2;
/// How long the leader relies on a measurement of its own disk.
const LOCAL_REPORT_MAX_AGE: Duration = Duration::from_millis(100);
/// How long the leader relies on a voter's report of too little space before it asks again.
const FULL_REPORT_MAX_AGE: Duration = Duration::from_millis(250);
/// How long a voter may take to report its free space.
const REPORT_TIMEOUT: Duration = Duration::from_millis(500);

/// The space reserved for one command. Keep this until the write has ended.
pub(crate) struct Admitted<'a> {
    host: &'a Host,
    cost: u64,
}

impl Drop for Admitted<'_> {
    fn drop(&mut self) {
        lock_ledger(self.host).finish(self.cost);
    }
}

/// One attempt of a write in a session. While it may still be proposed, a retry must not be told that nothing was written.
pub(crate) struct Attempt<'a> {
    host: &'a Host,
    write: ClientSession,
}

impl<'a> Attempt<'a> {
    /// Call this before admission, and keep the result until the write has ended.
    pub(crate) fn begin(host: &'a Host, write: ClientSession) -> Self {
        lock_ledger(host).begin_attempt(write);
        Self { host, write }
    }
}

impl Drop for Attempt<'_> {
    fn drop(&mut self) {
        lock_ledger(self.host).end_attempt(self.write);
    }
}

/// Why a command has no space.
enum NotReserved {
    /// Members would have to be left behind, which takes new reports.
    StaleReports,
    /// The leader itself has too little, and this voter should take over.
    LeaderIsFull {
        successor: u64,
    },
    Refused(Outcome),
}

/// Whether the members have been asked for their space on behalf of a command.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Reports {
    Earlier,
    Refreshed,
}

/// A command that needs disk space, on the leader of its group.
pub(crate) struct Request<'a> {
    raft: &'a dyn AnyRaft,
    host: &'a Host,
    session: Option<ClientSession>,
    growth: Growth,
    need: Need,
    /// The part of the need that the application has stated. Zero until it is measured.
    stated_bytes: u64,
}

impl<'a> Request<'a> {
    /// Returns `None` if `command` needs no admission. Otherwise returns the request, and the estimate that
    /// [`admit`](Self::admit) must measure first, if any.
    pub(crate) fn of(
        (raft, host, group): (&'a dyn AnyRaft, &'a Host, u64),
        session: Option<ClientSession>,
        command: &dyn Any,
        encoded_bytes: usize,
    ) -> Option<(Self, Option<Estimate>)> {
        let states = Capacity::on(host).states.as_ref()?;
        let growth = states.growth_of(command);
        let estimate = states.estimate(group, command);
        let purpose = match growth {
            Growth::AddsNothing => Purpose::Deletion,
            Growth::Unclassified if encoded_bytes <= PERMITTED_COMMAND_BYTES && has_permit(host) => {
                Purpose::Deletion
            }
            Growth::AddsData | Growth::Unclassified => Purpose::NewData,
        };
        let need = Need { purpose, group, bytes: COST_FACTOR * encoded_bytes as u64 + BASE_COST_BYTES };
        let request = Self { raft, host, session, growth, need, stated_bytes: 0 };

        let estimate = estimate.filter(|estimate| request.must_measure(estimate));
        if growth == Growth::AddsNothing && estimate.is_none() {
            return None;
        }
        Some((request, estimate))
    }

    /// Measuring reads the state, so it is skipped if even the worst case fits in memory and on every disk.
    fn must_measure(&self, estimate: &Estimate) -> bool {
        let Some(state_bytes) = estimate.state_bytes else { return true };
        let worst_case = Need { bytes: state_bytes.saturating_mul(WORST_CASE_FACTOR), ..self.need };
        worst_case.bytes > self.host.budget.memory.command_cost
            || !self.lock_fresh_ledger().is_enough_everywhere(worst_case)
    }

    /// The fast path: admits the command if every known report shows enough space. Otherwise, call [`admit`](Self::admit).
    pub(crate) fn admit_now(&self) -> Option<Admitted<'a>> {
        self.check_state_limit().ok()?;
        // A member that is behind may report space for this command, but has none for the entries before it.
        if !self.raft.withheld_members().is_empty() {
            return None;
        }
        let mut ledger = self.lock_fresh_ledger();
        if !ledger.is_enough_everywhere(self.need) {
            return None;
        }
        Some(self.reserve(&mut ledger))
    }

    /// The slow path: admits the command, or returns the outcome of its write, in about `within`.
    ///
    /// Returns `Ok(None)` for a write that would be refused, but that the state machine will not execute because it is a
    /// retry or its session has ended. It adds no data, so it may be proposed without space.
    pub(crate) async fn admit(
        mut self,
        estimate: Option<Estimate>,
        within: Duration,
    ) -> Result<Option<Admitted<'a>>, Outcome> {
        let env = &self.host.env;
        let deadline = env.now() + within;

        let mut local_checks = self.check_state_limit();
        if let Some(estimate) = estimate
            && local_checks.is_ok()
        {
            local_checks = self.measure_cost(estimate, within / 2).await;
            if local_checks.is_ok() && self.is_small_deletion() {
                // It is never refused, but uses up space like any other command.
                return Ok(Some(self.reserve(&mut lock_ledger(self.host))));
            }
        }

        // Leave half of the remaining time for finding out whether a refused write is a retry.
        let timeout = deadline.since(env.now()) / 2;
        let refusal = match local_checks {
            Ok(()) => match env.timeout(timeout, self.find_space(timeout)).await {
                Ok(Ok(admitted)) => return Ok(Some(admitted)),
                Ok(Err(refusal)) => refusal,
                Err(_) => self.refusal_without_new_reports(),
            },
            Err(refusal) => refusal,
        };

        let Some(session) = self.session else { return Err(refusal) };
        match env.timeout(deadline.since(env.now()), self.is_new_write(session)).await {
            Ok(Ok(true)) => Err(refusal),
            Ok(Ok(false)) => Ok(None),
            Ok(Err(outcome)) => Err(outcome),
            Err(_) => Err(retry_undecided()),
        }
    }

    /// Locks the ledger, and measures this node's own disk again if the last measurement is too old.
    fn lock_fresh_ledger(&self) -> MutexGuard<'a, SpaceLedger> {
        let me = self.raft.replica().node_id;
        let now = self.host.env.now();
        let mut ledger = lock_ledger(self.host);
        if !ledger.is_fresh(now, me, LOCAL_REPORT_MAX_AGE) {
            let watermark = ledger.watermark();
            // A disk that cannot be measured is assumed to have enough space.
            let space = space_on_disk(self.host).unwrap_or(Space::ForNewData(u64::MAX));
            ledger.record(now, me, watermark, Some(space));
        }
        ledger
    }

    fn reserve(&self, ledger: &mut SpaceLedger) -> Admitted<'a> {
        ledger.admit(self.need.bytes);
        self.request_poll(ledger);
        if self.stated_bytes > 0 {
            Capacity::on(self.host).left_behind.add_stated_cost(self.need.group, self.stated_bytes);
        }
        Admitted { host: self.host, cost: self.need.bytes }
    }

    fn request_poll(&self, ledger: &mut SpaceLedger) {
        ledger.mark_written(self.need.group);
        Capacity::on(self.host).needs_poll.notify_one();
    }

    /// Refuses new data for a state that has reached its size limit.
    fn check_state_limit(&self) -> Result<(), Outcome> {
        match &Capacity::on(self.host).states {
            Some(states) if self.need.purpose == Purpose::NewData => {
                states.check_limit(self.need.group).map_err(Outcome::Refused)
            }
            _ => Ok(()),
        }
    }

    /// Measures the stated cost and adds it to the need. Refuses a command whose cost exceeds the leader's memory limit.
    async fn measure_cost(&mut self, estimate: Estimate, timeout: Duration) -> Result<(), Outcome> {
        let memory_limit = self.host.budget.memory.command_cost;
        self.stated_bytes = match self.host.env.timeout(timeout, estimate.bytes).await {
            Ok(Some(bytes)) => bytes,
            // The state cannot be read, so the cost is unknown. The reserve covers it.
            Ok(None) => 0,
            Err(_) => unmeasured_cost(estimate.state_bytes, memory_limit)?,
        };
        self.need.bytes = self.need.bytes.saturating_add(self.stated_bytes).min(MAX_COST_BYTES);
        if self.stated_bytes > memory_limit {
            return Err(Outcome::Refused(format!(
                "the command changes about {} MiB, but the leader's memory limit allows {} MiB at once: split it into {} \
                 or more parts, or raise the limit",
                self.stated_bytes.div_ceil(1 << 20),
                memory_limit >> 20,
                self.stated_bytes.div_ceil(memory_limit)
            )));
        }
        Ok(())
    }

    fn is_small_deletion(&self) -> bool {
        self.growth == Growth::AddsNothing && !self.is_wide()
    }

    /// Whether the command is wide: its stated cost is so large that it could fill a disk on its own, and it can be split.
    fn is_wide(&self) -> bool {
        // The first comparison avoids measuring the disk for commands that state no cost.
        self.stated_bytes > 0 && self.stated_bytes > self.small_cost()
    }

    /// The largest stated cost that is not wide. This measures the disk.
    fn small_cost(&self) -> u64 {
        self.host.budget.disk().map_or(u64::MAX, |disk| small_cost(disk.unit))
    }

    /// Reserves space if enough voters have it. Asks them for new reports before it gives up.
    async fn find_space(&mut self, within: Duration) -> Result<Admitted<'a>, Outcome> {
        if self.is_wide() {
            self.account_for_earlier_commands(within / 2).await;
        }
        match self.reserve_with_new_reports().await {
            Ok(admitted) => Ok(admitted),
            Err(NotReserved::Refused(refusal)) => Err(refusal),
            Err(NotReserved::LeaderIsFull { successor }) => {
                // Recorded first, because the write may time out during the transfer. If that fails, a retry tries another voter.
                lock_ledger(self.host).record_handover(self.host.env.now(), successor);
                let _ = self.raft.transfer_leader(Some(successor)).await;
                Err(Outcome::NotTaken(format!(
                    "the leader's disk is full, so it is handing over to node {successor}"
                )))
            }
            Err(NotReserved::StaleReports) => unreachable!("the reports were refreshed"),
        }
    }

    async fn reserve_with_new_reports(&self) -> Result<Admitted<'a>, NotReserved> {
        if let Ok(admitted) = self.try_reserve(Reports::Earlier) {
            return Ok(admitted);
        }
        let _refreshing = Capacity::on(self.host).refresh_lock.lock().await;
        // Another write may have refreshed the reports while this one waited for the lock.
        if let Ok(admitted) = self.try_reserve(Reports::Earlier) {
            return Ok(admitted);
        }
        self.refresh_reports().await;
        self.try_reserve(Reports::Refreshed)
    }

    /// The outcome if new reports have not arrived in time. If that happens on every attempt, a client must still learn that
    /// its command does not fit, so the earlier reports may refuse it.
    fn refusal_without_new_reports(&self) -> Outcome {
        let metrics = self.raft.metrics();
        let ledger = lock_ledger(self.host);
        self.with_quorum_check(&metrics, &ledger, |check| match check.decide() {
            Decision::Refuse => Outcome::Refused(self.describe_shortage(check)),
            _ => Outcome::NotTaken("the voters did not report their free space in time".to_owned()),
        })
    }

    /// Measures this node's disk once it has applied all earlier commands, including those of a former leader.
    ///
    /// Their changes may still be in memory. If those might not fit together with this command, they are flushed first.
    /// Whatever is still unflushed after `flush_timeout` is added to the need.
    async fn account_for_earlier_commands(&mut self, flush_timeout: Duration) {
        let Host { env, budget, .. } = self.host;
        let watermark = lock_ledger(self.host).watermark();
        let last_log = self.raft.metrics().last_log;
        self.raft.wait_for(|metrics| metrics.applied >= last_log).await;

        let fits = budget.shortfall(self.need.purpose, self.need.bytes + budget.unflushed_bytes()) == 0;
        if !fits && env.timeout(flush_timeout, budget.flush()).await.is_err() {
            self.need.bytes += budget.unflushed_bytes();
        }
        let space = space_on_disk(self.host);
        lock_ledger(self.host).record(env.now(), self.raft.replica().node_id, watermark, space);
    }

    /// Decides by the reports that have arrived so far. The check and the reservation happen under one lock.
    fn try_reserve(&self, reports: Reports) -> Result<Admitted<'a>, NotReserved> {
        let metrics = self.raft.metrics();
        let mut ledger = lock_ledger(self.host);
        self.with_quorum_check(&metrics, &ledger, |check| self.make_room(check, reports, &metrics))?;
        Ok(self.reserve(&mut ledger))
    }

    fn with_quorum_check<T>(
        &self,
        metrics: &Metrics,
        ledger: &SpaceLedger,
        decide: impl FnOnce(&QuorumCheck<'_>) -> T,
    ) -> T {
        let (withheld, protected) = self.withheld_and_protected(metrics);
        decide(&QuorumCheck {
            ledger,
            voter_sets: metrics.membership.membership.voters(),
            is_reachable: &|id| is_reachable(metrics, id),
            need: self.need,
            is_wide: self.is_wide(),
            withheld: &withheld,
            protected: &protected,
            min_gain_bytes: self.host.budget.unit(),
        })
    }

    /// Succeeds if the command fits, after leaving full members behind if necessary.
    fn make_room(
        &self,
        check: &QuorumCheck<'_>,
        reports: Reports,
        metrics: &Metrics,
    ) -> Result<(), NotReserved> {
        match check.decide() {
            Decision::Admit => {}
            Decision::AdmitWithout(_) if reports == Reports::Earlier => {
                return Err(NotReserved::StaleReports);
            }
            Decision::AdmitWithout(members) => self.leave_behind(members, check, metrics)?,
            Decision::Wait => {
                let reason = "the disks are nearly full, and writes in flight may use up the remaining space";
                return Err(NotReserved::Refused(Outcome::NotTaken(reason.to_owned())));
            }
            Decision::Refuse => {
                return Err(NotReserved::Refused(Outcome::Refused(self.describe_shortage(check))));
            }
        }
        if self.need.purpose == Purpose::NewData && self.raft.needs_withheld_members() {
            return Err(NotReserved::Refused(Outcome::NotTaken(format!(
                "there is no space for more data on {}, and the other voters are not keeping up",
                named("node", check.withheld)
            ))));
        }
        Ok(())
    }

    /// The members that get no entries, and those that get new data only if they have space. A member that is catching up is
    /// neither.
    fn withheld_and_protected(&self, metrics: &Metrics) -> (BTreeSet<u64>, BTreeSet<u64>) {
        let capacity = Capacity::on(self.host);
        let mut stragglers = capacity.left_behind.stragglers(self.need.group);
        stragglers.retain(|id, straggler| is_still_behind(metrics, *id, straggler));
        let mut protected = BTreeSet::new();
        if metrics.leads() && capacity.may_leave_behind_in(self.need.group) {
            protected.extend(
                metrics.membership.membership.nodes().keys().filter(|id| !stragglers.contains_key(id)),
            );
        }
        (left_behind::withheld(&stragglers), protected)
    }

    /// Keeps all later entries from `members`. Fails if the leader is one of them, and another voter can take over.
    fn leave_behind(
        &self,
        mut members: BTreeSet<u64>,
        check: &QuorumCheck<'_>,
        metrics: &Metrics,
    ) -> Result<(), NotReserved> {
        if members.remove(&metrics.id) {
            // With a custom transport there are no reports, so a successor could not leave this node behind either.
            let has_report = |id| check.ledger.allowance(id, self.need).is_some();
            let candidates = metrics.followers.iter().filter(|(id, _)| {
                metrics.membership.membership.is_voter(id) && check.has_plenty(**id) && has_report(**id)
            });
            // A voter that cannot apply entries looks like any other here, but refuses to lead. So the voters take turns.
            let best = candidates
                .max_by_key(|(id, follower)| (Reverse(check.ledger.last_handover(**id)), follower.matched));
            if let Some((successor, _)) = best {
                return Err(NotReserved::LeaderIsFull { successor: *successor });
            }
        }
        if !members.is_empty() {
            Capacity::on(self.host).left_behind.leave(
                self.host.env.now(),
                self.need.group,
                self.raft,
                &members,
            );
        }
        Ok(())
    }

    /// Tells the client which voters lack space, and what to do about it.
    fn describe_shortage(&self, check: &QuorumCheck<'_>) -> String {
        let full_voters = check.full_voters();
        if !self.is_wide() {
            return format!(
                "too few voters have space for more data: free some disk space on {}{}",
                named("node", &full_voters),
                self.deletion_advice()
            );
        }
        let available_bytes =
            full_voters.iter().filter_map(|id| check.ledger.allowance(*id, self.need)).min().unwrap_or(0);
        // Suggest parts of half the available space, because each part leaves a little less for the next.
        let part_bytes = (available_bytes / 2).max(self.small_cost());
        let parts = self.need.bytes.div_ceil(part_bytes);
        format!(
            "the command needs about {} MiB of disk space, but only {} MiB are available on {}: split it into {parts} or \
             more parts, or free some disk space",
            self.need.bytes.div_ceil(1 << 20),
            available_bytes >> 20,
            named("node", &full_voters)
        )
    }

    /// The other remedy for a refusal, if there is one.
    fn deletion_advice(&self) -> String {
        match self.growth {
            Growth::AddsData | Growth::AddsNothing => ", or delete data".to_owned(),
            // The reserve for deletions is used up too.
            Growth::Unclassified if self.need.purpose == Purpose::Deletion => String::new(),
            Growth::Unclassified if has_permit(self.host) => {
                format!(", or delete data with commands of at most {} KiB", PERMITTED_COMMAND_BYTES >> 10)
            }
            Growth::Unclassified => ", or delete data. The application has not said which commands add data \
                 (`NodeBuilder::adds_data`), so deletions are refused too until you run `raftctl allow-deletions`"
                .to_owned(),
        }
    }

    /// Requests reports from the reachable members that have not been asked yet, or may have too little space.
    async fn refresh_reports(&self) {
        let now = self.host.env.now();
        let metrics = self.raft.metrics();
        let mut requests = Vec::new();
        for (id, member) in metrics.membership.membership.nodes() {
            if !is_reachable(&metrics, *id) {
                continue;
            }
            let needs_first_report = *id != metrics.id && lock_ledger(self.host).needs_first_report(*id);
            if needs_first_report {
                // This write may time out first. The background poll finishes anyway, so its retries need not wait again.
                self.request_poll(&mut lock_ledger(self.host));
                requests.push(poll(self.host, *id, &member.node.addr).boxed());
            } else if self.needs_new_report(now, *id) {
                requests.push(refresh_report(self.host, metrics.id, *id, &member.node.addr).boxed());
            }
        }
        join_all(requests).await;
    }

    fn needs_new_report(&self, now: Timestamp, id: u64) -> bool {
        let ledger = lock_ledger(self.host);
        match ledger.headroom(id, self.need) {
            Headroom::Enough => false,
            Headroom::Promised => true,
            Headroom::Lacking => !ledger.is_fresh(now, id, FULL_REPORT_MAX_AGE),
        }
    }

    /// Whether the state machine would execute the write in `session` once it has applied the whole log. Only such a write
    /// may be refused. Fails if that cannot be known, for example while another attempt is in flight on this node.
    async fn is_new_write(&self, session: ClientSession) -> Result<bool, Outcome> {
        self.check_only_attempt(session)?;
        if let Err(error) = self.raft.ensure_linearizable(ReadPolicy::ReadIndex).await {
            if self.raft.metrics().leads() {
                return Err(retry_undecided());
            }
            return Err(Outcome::NotTaken(error.to_string()));
        }

        // An earlier attempt may be in the log without having been applied.
        let last_log = self.raft.metrics().last_log;
        self.raft.wait_for(|metrics| metrics.applied >= last_log).await.ok_or_else(retry_undecided)?;
        let would_execute = self.raft.would_execute(session).await.ok_or_else(retry_undecided)?;

        // Another attempt may have arrived during those waits.
        self.check_only_attempt(session)?;
        Ok(would_execute)
    }

    fn check_only_attempt(&self, session: ClientSession) -> Result<(), Outcome> {
        let attempts = lock_ledger(self.host).attempts(session);
        if attempts == 1 { Ok(()) } else { Err(retry_undecided()) }
    }
}

fn has_permit(host: &Host) -> bool {
    Capacity::on(host).permit.is_valid(host.env.now())
}

fn lock_ledger(host: &Host) -> MutexGuard<'_, SpaceLedger> {
    Capacity::on(host).ledger.lock()
}

/// Records the current free space of member `id`, which is either this node, `me`, or the peer at `address`.
///
/// A peer that does not answer counts as having space until its next regular report. Otherwise every write would wait for
/// it in turn, or leave it behind because of an outdated report.
async fn refresh_report(host: &Host, me: u64, id: u64, address: &str) {
    let watermark = lock_ledger(host).watermark();
    let space = if id == me {
        space_on_disk(host)
    } else {
        report_of_member(host, id, address, REPORT_TIMEOUT).await.and_then(|report| report.space())
    };
    lock_ledger(host).record(host.env.now(), id, watermark, space);
}

/// The cost to assume for a command that could not be measured in time. Fails unless that is within `memory_limit`.
fn unmeasured_cost(state_bytes: Option<u64>, memory_limit: u64) -> Result<u64, Outcome> {
    let Some(state_bytes) = state_bytes else {
        return Err(Outcome::Refused(
            "the command touches too much data to measure its cost in time: split it into smaller parts"
                .to_owned(),
        ));
    };
    let assumed_bytes = state_bytes.saturating_mul(UNMEASURED_FACTOR);
    if assumed_bytes > memory_limit {
        // The client may retry: the command may be small, and the leader merely busy.
        return Err(Outcome::Overloaded(
            "the leader could not measure the command's cost in time: try again, or split it into smaller parts"
                .to_owned(),
        ));
    }
    Ok(assumed_bytes)
}

/// Whether node `id` is this node, or a follower that responds to it.
fn is_reachable(metrics: &Metrics, id: u64) -> bool {
    id == metrics.id || metrics.followers.get(&id).is_some_and(|follower| follower.reachable)
}

/// The outcome of a write that has no space, if another attempt of it may still take effect.
fn retry_undecided() -> Outcome {
    Outcome::Unknown(
        "there is no space for more data, and the leader cannot tell yet whether this write is a retry"
            .to_owned(),
    )
}
