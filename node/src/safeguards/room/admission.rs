//! The leader refuses a command that adds data while its state has reached the limit, and one that adds data or states a
//! large cost while too few voters have the space or its own memory is too small. Sizes and disks differ between nodes, so `apply` could not decide this.

use std::any::Any;
use std::collections::BTreeSet;
use std::time::Duration;

use futures::FutureExt;
use futures::future::join_all;
use openraft_adapters::ClientSession;
use openraft_core::ReadPolicy;
use parking_lot::MutexGuard;

use super::known::{Need, Room, Rooms};
use super::shortages::{report_of, space_on_disk};
use super::{Capacity, Estimate};
use crate::base::message::Outcome;
use crate::base::sets::{is_quorum, named};
use crate::budget::disk::{Purpose, Space, small_cost};
use crate::erased::metrics::Metrics;
use crate::erased::raft::AnyRaft;
use crate::host::Host;

/// A command is taken to need so many times its size: in the log, in the state, and for the database's own pages.
const COST_FACTOR: u64 = 3;
/// And this, however small it is.
const LEAST_COST: u64 = 1 << 10;
/// Keeps the sums of costs from overflowing, whatever an application states.
const LARGEST_COST: u64 = 1 << 50;
/// No stated cost is taken to exceed so many times the size of its state. With that much space, nothing is counted.
const STATED_FACTOR: u64 = 8;
/// A cost that takes too long to count is taken to be this many times the size of its state.
const UNCOUNTED_FACTOR: u64 = 2;
/// How long the leader relies on a look at its own disk.
const OWN_DISK_FRESH_FOR: Duration = Duration::from_millis(100);
/// How long it refuses commands without asking a voter again.
const LACK_FRESH_FOR: Duration = Duration::from_millis(250);
/// How long a voter may take to tell its room.
const TOLD_WITHIN: Duration = Duration::from_millis(500);

/// The room for one command. Keep this until its write has ended.
pub(crate) struct Admitted<'a> {
    host: &'a Host,
    cost: u64,
}

impl Drop for Admitted<'_> {
    fn drop(&mut self) {
        Capacity::on(self.host).rooms.lock().finish(self.cost);
    }
}

/// One attempt of a write in a session. While it may still be proposed, a retry must not be told that nothing was written.
pub(crate) struct Attempt<'a>(&'a Host, ClientSession);

impl<'a> Attempt<'a> {
    /// Call this before admission, and keep the result until the write has ended.
    pub(crate) fn begin(host: &'a Host, write: ClientSession) -> Self {
        Capacity::on(host).rooms.lock().begin_attempt(write);
        Self(host, write)
    }
}

impl Drop for Attempt<'_> {
    fn drop(&mut self) {
        Capacity::on(self.0).rooms.lock().end_attempt(self.1);
    }
}

/// A command that needs disk space, on the leader of its group.
pub(crate) struct Request<'a> {
    raft: &'a dyn AnyRaft,
    host: &'a Host,
    session: Option<ClientSession>,
    need: Need,
    /// The part of the need that the application has stated.
    stated_bytes: u64,
}

impl<'a> Request<'a> {
    /// `None` if `command`, which has so many `bytes` when it is encoded, is never refused. Otherwise the request, and what
    /// [`admit`](Self::admit) must count first.
    pub(crate) fn of(
        (raft, host, group): (&'a dyn AnyRaft, &'a Host, u64),
        session: Option<ClientSession>,
        command: &dyn Any,
        bytes: usize,
    ) -> Option<(Self, Option<Estimate>)> {
        let states = Capacity::on(host).states.as_ref()?;
        let (adds_data, estimate) = (states.adds_data(command), states.estimate(group, command));
        let purpose = if adds_data { Purpose::NewData } else { Purpose::Deletion };
        let need = Need { purpose, group, bytes: COST_FACTOR * bytes as u64 + LEAST_COST };
        let request = Self { raft, host, session, need, stated_bytes: 0 };
        let is_worth_counting = |estimate: &Estimate| {
            let bytes = estimate.state_bytes.map(|bytes| bytes.saturating_mul(STATED_FACTOR));
            bytes.is_none_or(|bytes| {
                bytes > host.budget.memory.command_cost
                    || !request.fresh_rooms().is_enough_everywhere(Need { bytes, ..need })
            })
        };
        let estimate = estimate.filter(is_worth_counting);
        (adds_data || estimate.is_some()).then_some((request, estimate))
    }

    /// What the nodes have reported, with a recent look at this node's own disk.
    fn fresh_rooms(&self) -> MutexGuard<'a, Rooms> {
        let (me, now) = (self.raft.replica().node_id, self.host.env.now());
        let mut rooms = Capacity::on(self.host).rooms.lock();
        if !rooms.is_fresh(now, me, OWN_DISK_FRESH_FOR) {
            let asked = rooms.ask();
            // A disk that does not say its room has enough.
            rooms.note(now, me, asked, space_on_disk(self.host).or(Some(Space::ForNewData(u64::MAX))));
        }
        rooms
    }

    /// Admits the command if that needs no question to anybody.
    pub(crate) fn admit_now(&self) -> Option<Admitted<'a>> {
        self.check_limit().ok()?;
        let mut rooms = self.fresh_rooms();
        rooms.is_enough_everywhere(self.need).then(|| self.take(&mut rooms))
    }

    fn take(&self, rooms: &mut Rooms) -> Admitted<'a> {
        rooms.admit(self.need.bytes);
        Admitted { host: self.host, cost: self.need.bytes }
    }

    /// Admits the command, or returns the outcome of its write, in about `within`. A repetition adds nothing, so it
    /// passes without room.
    pub(crate) async fn admit(
        mut self,
        estimate: Option<Estimate>,
        within: Duration,
    ) -> Result<Option<Admitted<'a>>, Outcome> {
        let env = &self.host.env;
        let (end, mut checked) = (env.now() + within, self.check_limit().map_err(Outcome::Refused));
        if let Some(estimate) = estimate.filter(|_| checked.is_ok()) {
            checked = self.count(estimate, within / 2).await;
            if checked.is_ok() && self.need.purpose == Purpose::Deletion && !self.is_wide() {
                // It is never refused, but takes space like any other.
                return Ok(Some(self.take(&mut Capacity::on(self.host).rooms.lock())));
            }
        }
        let half = end.since(env.now()) / 2;
        let refusal = match checked {
            Ok(()) => match env.timeout(half, self.find_room(half)).await {
                Ok(Ok(admitted)) => return Ok(Some(admitted)),
                Ok(Err(refusal)) => refusal,
                Err(_) => Outcome::NotTaken("the voters did not report their free space in time".to_owned()),
            },
            Err(refusal) => refusal,
        };
        let Some(session) = self.session else { return Err(refusal) };
        match env.timeout(end.since(env.now()), self.is_new(session)).await {
            Ok(Ok(true)) => Err(refusal),
            Ok(Ok(false)) => Ok(None),
            Ok(Err(outcome)) => Err(outcome),
            Err(_) => Err(undecided()),
        }
    }

    /// Adds the stated cost to the need. If the state cannot be read, the cost is unknown, and the reserve covers it.
    async fn count(&mut self, estimate: Estimate, within: Duration) -> Result<(), Outcome> {
        let most = self.host.budget.memory.command_cost;
        self.stated_bytes = match self.host.env.timeout(within, estimate.bytes).await {
            Ok(bytes) => bytes.unwrap_or(0),
            Err(_) => uncounted_cost(estimate.state_bytes, most)?,
        };
        self.need.bytes = self.need.bytes.saturating_add(self.stated_bytes).min(LARGEST_COST);
        if self.stated_bytes > most {
            return Err(Outcome::Refused(format!(
                "the command changes about {} MiB, but the leader's memory limit allows {} MiB at once: split it into {} \
                 or more parts, or raise the limit",
                self.stated_bytes.div_ceil(1 << 20),
                most >> 20,
                self.stated_bytes.div_ceil(most)
            )));
        }
        Ok(())
    }

    /// Whether the command can be split, and could fill a disk alone.
    fn is_wide(&self) -> bool {
        self.stated_bytes > 0 && self.stated_bytes > self.small_cost()
    }

    fn small_cost(&self) -> u64 {
        self.host.budget.disk().map_or(u64::MAX, |disk| small_cost(disk.unit))
    }

    fn check_limit(&self) -> Result<(), String> {
        let states =
            Capacity::on(self.host).states.as_ref().filter(|_| self.need.purpose == Purpose::NewData);
        states.map_or(Ok(()), |states| states.check_limit(self.need.group))
    }

    /// Measures this node's disk once it has applied all earlier commands, including those of a former leader. What they have
    /// not written to disk `within` this time adds to the need.
    async fn count_earlier_commands(&mut self, within: Duration) {
        let (Host { env, budget, .. }, rooms) = (self.host, &Capacity::on(self.host).rooms);
        let (asked, last) = (rooms.lock().ask(), self.raft.metrics().last_log);
        self.raft.wait_for(|metrics| metrics.applied >= last).await;
        let fits = budget.lacking(self.need.purpose, self.need.bytes + budget.unflushed_bytes()) == 0;
        if !fits && env.timeout(within, budget.flush()).await.is_err() {
            self.need.bytes += budget.unflushed_bytes();
        }
        let space = space_on_disk(self.host);
        rooms.lock().note(env.now(), self.raft.replica().node_id, asked, space);
    }

    async fn find_room(&mut self, within: Duration) -> Result<Admitted<'a>, Outcome> {
        if self.is_wide() {
            self.count_earlier_commands(within / 2).await;
        }
        let metrics = self.raft.metrics();
        if let Ok(admitted) = self.try_to_take(&metrics) {
            return Ok(admitted);
        }
        // The answers to one caller's questions serve those who wait here.
        let _asking = Capacity::on(self.host).asking.lock().await;
        if let Ok(admitted) = self.try_to_take(&metrics) {
            return Ok(admitted);
        }
        self.ask_voters(&metrics).await;
        self.try_to_take(&metrics)
    }

    /// Decides by what the voters have told so far.
    fn try_to_take(&self, metrics: &Metrics) -> Result<Admitted<'a>, Outcome> {
        let (members, need, mut rooms) =
            (&metrics.membership.membership, self.need, Capacity::on(self.host).rooms.lock());
        // Followers that lag report space that earlier commands will take, so a quorum's word is not enough for a wide one.
        let is_wide = self.is_wide();
        let must_fit = |id: &u64| is_wide && answers(metrics, *id) && !rooms.is_exhausted(*id);
        let is_quorum_with = |has_room: &dyn Fn(Room) -> bool| {
            if members.voter_ids().into_iter().filter(must_fit).any(|id| !has_room(rooms.of(id, need))) {
                return false;
            }
            // If no quorum answers, room is not what the write lacks.
            let all_count = !is_quorum(members.voters(), |id| answers(metrics, id));
            is_quorum(members.voters(), |id| {
                (all_count || answers(metrics, id)) && has_room(rooms.of(id, need))
            })
        };
        if is_quorum_with(&|room| room == Room::Enough) {
            return Ok(self.take(&mut rooms));
        }
        if is_quorum_with(&|room| room != Room::Lacking) {
            return Err(Outcome::NotTaken(
                "the disks are nearly full, and writes in flight may use up the remaining space".to_owned(),
            ));
        }
        let full: BTreeSet<u64> =
            members.voter_ids().into_iter().filter(|id| rooms.of(*id, need) == Room::Lacking).collect();
        let left = full.iter().filter_map(|id| rooms.allowance(*id, need)).min().unwrap_or(0);
        if self.is_wide() {
            // Each part leaves a little less for the next.
            let parts = need.bytes.div_ceil((left / 2).max(self.small_cost()));
            return Err(Outcome::Refused(format!(
                "the command needs about {} MiB of disk space, but only {} MiB are available on {}: split it into {parts} or \
                 more parts, or free some disk space",
                need.bytes.div_ceil(1 << 20),
                left >> 20,
                named("node", &full)
            )));
        }
        Err(Outcome::Refused(format!(
            "too few voters have space for more data: free some disk space on {}, or delete data",
            named("node", &full)
        )))
    }

    /// Asks the voters that may have too little room how much they have now.
    async fn ask_voters(&self, metrics: &Metrics) {
        let (host, now, members) = (self.host, self.host.env.now(), &metrics.membership.membership);
        let is_doubted = |id: u64| {
            let rooms = Capacity::on(host).rooms.lock();
            match rooms.of(id, self.need) {
                Room::Enough => false,
                Room::Promised => true,
                Room::Lacking => !rooms.is_fresh(now, id, LACK_FRESH_FOR),
            }
        };
        let ask = async |id: u64, address: &str| {
            let asked = Capacity::on(host).rooms.lock().ask();
            let space = match id == metrics.id {
                true => space_on_disk(host),
                false => report_of(host, id, address, TOLD_WITHIN).await.and_then(|report| report.space()),
            };
            Capacity::on(host).rooms.lock().note(host.env.now(), id, asked, space);
        };
        let mut questions = Vec::new();
        for (id, member) in members.nodes() {
            if members.is_voter(id) && answers(metrics, *id) && is_doubted(*id) {
                questions.push(ask(*id, &member.node.addr).boxed());
            }
        }
        join_all(questions).await;
    }

    /// Whether no other attempt of the write in `session` is under way here, is in the log, or has been executed.
    async fn is_new(&self, session: ClientSession) -> Result<bool, Outcome> {
        let is_only_attempt = || Capacity::on(self.host).rooms.lock().attempts(session) == 1;
        if !is_only_attempt() {
            return Err(undecided());
        }
        let confirmed = self.raft.ensure_linearizable(ReadPolicy::ReadIndex).await;
        confirmed.map_err(|error| {
            if self.raft.metrics().leads() { undecided() } else { Outcome::NotTaken(error.to_string()) }
        })?;
        let last = self.raft.metrics().last_log;
        self.raft.wait_for(|metrics| metrics.applied >= last).await.ok_or_else(undecided)?;
        let is_new = self.raft.would_execute(session).await;
        is_new.filter(|_| is_only_attempt()).ok_or_else(undecided)
    }
}

/// The cost to assume for a command that could not be measured in time, if that fits into `most` bytes of memory.
fn uncounted_cost(state_bytes: Option<u64>, most: u64) -> Result<u64, Outcome> {
    match state_bytes.map(|bytes| bytes.saturating_mul(UNCOUNTED_FACTOR)) {
        Some(bytes) if bytes <= most => Ok(bytes),
        // The command may be small, and the leader merely busy.
        Some(_) => Err(Outcome::Overloaded(
            "the leader could not measure the command's cost in time: try again, or split it into smaller parts"
                .to_owned(),
        )),
        None => Err(Outcome::Refused(
            "the command touches too much data to measure its cost in time: split it into smaller parts".to_owned(),
        )),
    }
}

fn answers(metrics: &Metrics, id: u64) -> bool {
    id == metrics.id || metrics.followers.get(&id).is_some_and(|follower| follower.reachable)
}

fn undecided() -> Outcome {
    Outcome::Unknown(
        "there is no space for more data, and the leader cannot tell yet whether this write is a retry"
            .to_owned(),
    )
}
