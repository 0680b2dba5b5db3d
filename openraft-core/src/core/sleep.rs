//! How the core falls asleep and wakes: see [`Sleepers`](crate::Sleepers).

use std::time::Duration;

use litemap::LiteMap;
use openraft_adapters::{EntryPayload, RaftTypeConfig, Tuning};
use openraft_engine::{ClusterVersion, Timestamp};
use openraft_replication::{resume_replication, retry_replication};

use super::campaign::Campaign;
use super::pending_calls::PendingCalls;
use super::reads::FollowerReads;
use super::repair::Repair;
use super::{PeerNetwork, RaftCore, Work, run_core};
use crate::apply::pending_writes::PendingWrites;
use crate::host::sleeping::Sleeper;
use crate::observe::leadership::{LeaderView, UrgentMetrics};
use crate::observe::state_hash::StateHashes;
use crate::observe::write_times::WriteCounters;

/// The longest sleep, for a core without a deadline.
const LONGEST: Duration = Duration::from_secs(3600);

/// How long a core keeps its task after a write. On a busy node, groups rest after a fifth of a second. To fall asleep and wake up
/// between their writes would cost more than the writes.
const AWAKE_AFTER_WRITE: Duration = Duration::from_secs(1);

/// What a sleeping core remembers of its [`Work`].
pub(super) struct Kept<C: RaftTypeConfig> {
    /// How often the places of callers were used.
    calls: u32,
    /// The number of the last question to a leader.
    questions: u64,
    pending: PendingWrites<C>,
    session_time: Option<(u64, Timestamp)>,
    networks: LiteMap<C::NodeId, PeerNetwork<C>>,
    version: Option<ClusterVersion>,
    published_at: Timestamp,
    times: WriteCounters,
    state_hashes: Option<Box<StateHashes<C>>>,
    campaign: Campaign,
    repair: Option<Box<Repair<C>>>,
}

impl<C: RaftTypeConfig> Work<C> {
    /// Whether nothing is under way, so that [`Kept`] is all that must be remembered.
    fn is_done(&self) -> bool {
        self.taken.is_empty()
            && self.responders.is_empty()
            && self.pending.is_empty()
            && self.follower_reads.is_empty()
            && self.repair.is_done()
            && !self.has_submissions()
            && self.notices.is_empty()
            && self.metrics_due.is_none()
            && !self.campaign.is_under_way()
            && self.retries_until.is_none_or(|until| until <= self.turned_at)
            && self.awake_until <= self.turned_at
            && self.stopping.is_none()
    }

    fn keep(self) -> Kept<C> {
        let mut networks = self.networks.into_tuple_vec();
        networks.shrink_to_fit();
        Kept {
            calls: self.responders.uses(),
            questions: self.follower_reads.asked_before(),
            pending: self.pending,
            session_time: self.session_time,
            networks: LiteMap::from_sorted_store_unchecked(networks),
            version: self.version,
            published_at: self.published_at,
            times: self.stopwatch.counted(),
            state_hashes: self.state_hashes.keep(),
            campaign: self.campaign,
            repair: self.repair.keep(),
        }
    }
}

impl<C: RaftTypeConfig, W> RaftCore<C, W> {
    /// The same core with other work.
    fn with_work<V>(self, change: impl FnOnce(W) -> V) -> RaftCore<C, V> {
        let Self { config, me, env, engine, budget, tail, log, reader, factory, last_snapshot, .. } = self;
        let Self { state_machine, metrics, requires_token, hooks, inbox, state_machine_done, .. } = self;
        let Self { avoided, host, fatal, work, .. } = self;
        RaftCore {
            config,
            me,
            env,
            engine,
            budget,
            tail,
            log,
            reader,
            factory,
            state_machine,
            metrics,
            requires_token,
            avoided,
            hooks,
            inbox,
            state_machine_done,
            host,
            fatal,
            last_snapshot,
            work: change(work),
        }
    }
}

impl<C: RaftTypeConfig> RaftCore<C> {
    /// Whether the core may sleep until its next deadline, unless something comes.
    pub(super) fn may_sleep(&self) -> bool {
        self.host.is_some()
            && (self.engine.is_at_rest() || self.waits_to_campaign())
            && self.engine.damaged().is_none()
            && self.work.is_done()
    }

    /// Called before a turn submits its entries. Only proposals count: after a start, every group appends an entry of its new leader, and
    /// thousands of them must not be awake at once.
    pub(super) fn stay_awake_after_write(&mut self, now: Timestamp) {
        let Some((_, entries)) = self.work.append.as_ref().filter(|_| self.host.is_some()) else {
            return;
        };
        if Tuning::AwakeAfterWrite.is_on()
            && entries.iter().any(|entry| matches!(entry.payload, EntryPayload::Normal(_)))
        {
            self.work.awake_until = now + AWAKE_AFTER_WRITE;
        }
    }

    /// Called at the end of each turn. A leader at rest stays awake long enough to try each follower that does not answer, after
    /// the longest pause and for a whole timeout. Otherwise it would always sleep before a slow follower can answer.
    pub(super) fn time_retries(&mut self, now: Timestamp) {
        let retries = self.engine.is_resting() && self.engine.followers().any(|(_, _, answers)| !answers);
        let pace = &self.config.replication;
        self.work.retries_until =
            retries.then(|| self.work.retries_until.unwrap_or(now + pace.backoff_max + pace.rpc_timeout));
    }

    /// Leaves the core where the next message or deadline wakes it.
    ///
    /// # Errors
    /// The core, if it must continue at once.
    pub(crate) fn sleep(self: Box<Self>, pause: Duration) -> Result<(), Box<Self>> {
        let Some(host) = self.host.clone() else { return Err(self) };
        let inbox = self.inbox.clone();
        let slept = inbox.sleep(self, |core| {
            let core = Box::new(core.suspend());
            host.sleeping.add(core, pause.min(LONGEST)).map_err(|core| Box::new(core.resume()))
        });
        host.sleeping.watch();
        slept
    }

    fn suspend(mut self) -> RaftCore<C, Kept<C>> {
        self.engine.shrink();
        self.tail.clear();
        self.state_machine.share(self.engine.membership());
        // The tasks of the followers end here. Every follower has the whole log, or does not answer.
        self.with_work(Work::keep)
    }
}

impl<C: RaftTypeConfig> RaftCore<C, Kept<C>> {
    fn resume(self) -> RaftCore<C> {
        let leader_view = LeaderView::of(&self.engine);
        let urgent = UrgentMetrics::of(&self.engine, leader_view);
        let config = self.config.clone();
        let mut core = self.with_work(|kept| Work {
            responders: PendingCalls::after(kept.calls),
            follower_reads: FollowerReads::after(kept.questions),
            session_time: kept.session_time,
            networks: kept.networks,
            version: kept.version,
            published_at: kept.published_at,
            state_hashes: kept.state_hashes.map(|hashes| *hashes).unwrap_or_default(),
            campaign: kept.campaign,
            repair: kept.repair.map(|repair| *repair).unwrap_or_default(),
            leader_view,
            urgent,
            ..Work::new(&config, kept.pending, kept.times)
        });
        for target in core.engine.replications() {
            let id = target.replica.node_id;
            let answered = core.engine.followers().any(|(other, _, answers)| other == id && answers);
            let start = if answered { resume_replication } else { retry_replication };
            let replication = core.start_replication(&target, start);
            core.work.replications.insert(id, replication);
        }
        core
    }
}

impl<C: RaftTypeConfig> Sleeper for RaftCore<C, Kept<C>> {
    fn wake(self: Box<Self>) {
        let core = Box::new(self.resume());
        let env = core.env.clone();
        env.spawn("raft-core", run_core(core));
    }
}
