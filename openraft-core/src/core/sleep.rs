//! How the core gives up its task, and gets one again. [`wake`](super::wake) decides when.

use std::time::Duration;

use openraft_adapters::RaftTypeConfig;
use openraft_replication::Follower;

use super::state::{Awake, Turn};
use super::{RaftCore, run_core};
use crate::host::sleeping::Sleeper;
use crate::observe::leadership::{LeaderView, UrgentMetrics};

/// A core without a task.
type SleepingCore<C> = RaftCore<C, (), ()>;

impl<C: RaftTypeConfig, T, A> RaftCore<C, T, A> {
    /// The same core with another `turn` and `awake`.
    fn with<U, B>(self, turn: U, awake: B) -> RaftCore<C, U, B> {
        RaftCore {
            config: self.config,
            me: self.me,
            group: self.group,
            env: self.env,
            engine: self.engine,
            budget: self.budget,
            tail: self.tail,
            log: self.log,
            reader: self.reader,
            factory: self.factory,
            state_machine: self.state_machine,
            metrics: self.metrics,
            requires_token: self.requires_token,
            avoided: self.avoided,
            withheld: self.withheld,
            hooks: self.hooks,
            inbox: self.inbox,
            state_machine_done: self.state_machine_done,
            host: self.host,
            fatal: self.fatal,
            last_snapshot: self.last_snapshot,
            turn,
            awake,
            kept: self.kept,
        }
    }
}

impl<C: RaftTypeConfig> RaftCore<C> {
    /// Parks the core until the next message arrives or `pause` has elapsed.
    ///
    /// # Errors
    /// Returns the core if it must keep running.
    pub(super) fn sleep(self: Box<Self>, pause: Duration) -> Result<(), Box<Self>> {
        let Some(host) = self.host.clone() else { return Err(self) };
        let inbox = self.inbox.clone();
        let slept = inbox.sleep(self, |core| {
            let core = Box::new(core.suspend());
            host.sleeping.add(core, pause).map_err(|core| Box::new(core.resume()))
        });
        host.sleeping.watch();
        slept
    }

    fn suspend(mut self) -> SleepingCore<C> {
        self.engine.shrink();
        self.tail.clear();
        self.state_machine.share(self.engine.membership());
        self.kept.networks.shrink();
        // The tasks of the followers end here. Every follower has the whole log, or does not answer.
        self.with((), ())
    }
}

impl<C: RaftTypeConfig> SleepingCore<C> {
    fn resume(self) -> RaftCore<C> {
        let leader_view = LeaderView::of(&self.engine);
        let urgent = UrgentMetrics::of(&self.engine, leader_view);
        let awake =
            Awake { leader_view, urgent, ..Awake::new(&self.config, self.kept.spare_follower_lag_ms) };
        let mut core = self.with(Turn::default(), awake);
        for target in core.engine.replications() {
            let id = target.replica.node_id;
            let answered = core.engine.followers().any(|(other, _, answers)| other == id && answers);
            let follower = if answered { Follower::CaughtUp } else { Follower::Silent };
            let replication = core.start_replication(&target, follower);
            core.awake.replications.insert(id, replication);
        }
        core
    }
}

impl<C: RaftTypeConfig> Sleeper for SleepingCore<C> {
    fn wake(self: Box<Self>) {
        let core = Box::new(self.resume());
        let env = core.env.clone();
        env.spawn("raft-core", run_core(core));
    }
}
