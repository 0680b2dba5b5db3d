//! The leader refuses a command that adds data while its state has reached the limit, or while too few voters have
//! room. Sizes and disks differ between nodes, so `apply` could not decide this.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::FutureExt;
use futures::future::join_all;
use openraft_adapters::ClientSession;
use openraft_core::ReadPolicy;

use super::Capacity;
use super::known::Room;
use super::shortages::{report_of, spare_bytes_on_disk};
use crate::base::message::Outcome;
use crate::base::sets::{is_quorum, named};
use crate::erased::metrics::Metrics;
use crate::erased::raft::AnyRaft;
use crate::host::Host;

/// A command is taken to need so many times its size: in the log, in the state, and for the database's own pages.
const COST_FACTOR: u64 = 3;
/// And this, however small it is.
const LEAST_COST: u64 = 1 << 10;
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
    session: Option<ClientSession>,
}

impl Drop for Admitted<'_> {
    fn drop(&mut self) {
        Capacity::on(self.host).rooms.lock().finish(self.cost, self.session);
    }
}

/// A command that adds data, on the leader of its group.
pub(crate) struct Addition<'a> {
    pub(crate) raft: &'a dyn AnyRaft,
    pub(crate) host: &'a Host,
    pub(crate) group: u64,
    pub(crate) session: Option<ClientSession>,
    /// Its encoded size.
    pub(crate) bytes: usize,
}

impl<'a> Addition<'a> {
    /// Admits the command if that needs no question to anybody.
    pub(crate) fn admit_now(&self) -> Option<Admitted<'a>> {
        self.check_limit().ok()?;
        let (me, now) = (self.raft.replica().node_id, self.host.env.now());
        let mut rooms = Capacity::on(self.host).rooms.lock();
        if !rooms.is_fresh(now, me, OWN_DISK_FRESH_FOR) {
            let asked = rooms.ask();
            // A disk that does not say its room has enough.
            rooms.note(now, me, asked, spare_bytes_on_disk(self.host).or(Some(u64::MAX)));
        }
        rooms.is_enough_everywhere(self.cost()).then(|| {
            rooms.admit(self.cost(), self.session);
            Admitted { host: self.host, cost: self.cost(), session: self.session }
        })
    }

    /// Admits the command, or returns the outcome of its write, in about `within`. A repetition adds nothing, so it
    /// passes without room.
    pub(crate) async fn admit(self, within: Duration) -> Result<Option<Admitted<'a>>, Outcome> {
        let env = &self.host.env;
        let (end, checked) = (env.now() + within, self.check_limit().map_err(Outcome::Refused));
        let refusal = match checked {
            Ok(()) => match env.timeout(within / 2, self.find_room()).await {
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

    fn cost(&self) -> u64 {
        COST_FACTOR * self.bytes as u64 + LEAST_COST
    }

    fn check_limit(&self) -> Result<(), String> {
        Capacity::on(self.host).states.as_ref().map_or(Ok(()), |states| states.check_limit(self.group))
    }

    async fn find_room(&self) -> Result<Admitted<'a>, Outcome> {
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
        let (members, cost, mut rooms) =
            (&metrics.membership.membership, self.cost(), Capacity::on(self.host).rooms.lock());
        let is_quorum_with = |has_room: &dyn Fn(Room) -> bool| {
            // If no quorum answers, room is not what the write lacks.
            let all_count = !is_quorum(members.voters(), |id| answers(metrics, id));
            is_quorum(members.voters(), |id| {
                (all_count || answers(metrics, id)) && has_room(rooms.of(id, cost))
            })
        };
        if is_quorum_with(&|room| room == Room::Enough) {
            rooms.admit(cost, self.session);
            return Ok(Admitted { host: self.host, cost, session: self.session });
        }
        if is_quorum_with(&|room| room != Room::Lacking) {
            return Err(Outcome::NotTaken(
                "the disks are nearly full, and writes in flight may use up the remaining space".to_owned(),
            ));
        }
        let full: BTreeSet<u64> =
            members.voter_ids().into_iter().filter(|id| rooms.of(*id, cost) == Room::Lacking).collect();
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
            match rooms.of(id, self.cost()) {
                Room::Enough => false,
                Room::Promised => true,
                Room::Lacking => !rooms.is_fresh(now, id, LACK_FRESH_FOR),
            }
        };
        let ask = async |id: u64, address: &str| {
            let asked = Capacity::on(host).rooms.lock().ask();
            let spare_bytes = match id == metrics.id {
                true => spare_bytes_on_disk(host),
                false => {
                    report_of(host, id, address, TOLD_WITHIN).await.and_then(|report| report.spare_bytes)
                }
            };
            Capacity::on(host).rooms.lock().note(host.env.now(), id, asked, spare_bytes);
        };
        let mut questions = Vec::new();
        for (id, member) in members.nodes() {
            if members.is_voter(id) && answers(metrics, *id) && is_doubted(*id) {
                questions.push(ask(*id, &member.node.addr).boxed());
            }
        }
        join_all(questions).await;
    }

    /// Whether no earlier attempt of the write in `session` has been admitted here, is in the log, or has been executed.
    async fn is_new(&self, session: ClientSession) -> Result<bool, Outcome> {
        if Capacity::on(self.host).rooms.lock().is_under_way(session) {
            return Err(undecided());
        }
        let confirmed = self.raft.ensure_linearizable(ReadPolicy::ReadIndex).await;
        confirmed.map_err(|error| {
            if self.raft.metrics().leads() { undecided() } else { Outcome::NotTaken(error.to_string()) }
        })?;
        let last = self.raft.metrics().last_log;
        self.raft.wait_for(|metrics| metrics.applied >= last).await.ok_or_else(undecided)?;
        let is_new = self.raft.would_execute(session).await;
        is_new.filter(|_| !Capacity::on(self.host).rooms.lock().is_under_way(session)).ok_or_else(undecided)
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
