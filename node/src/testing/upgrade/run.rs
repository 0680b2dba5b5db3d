//! One run of an upgrade test: takes each step of its script while the workload runs, and then compares the replicas.

use std::cell::Cell;
use std::collections::BTreeMap;

use openraft_adapters::simulation::{Chance, sleep};

use super::comparison::{Comparison, GroupKey};
use super::failure::{UpgradeFailure, UpgradeFailureKind};
use super::nodes::Nodes;
use super::probes;
use super::release::WorkloadTurn;
use super::script::{self, Handover, Release, Setting, Step, random_below};
use crate::plan::admin::resize::{Resize, ResizeRequest};

/// The longest pause before a turn of the workload.
const TURN_PAUSE_MAX_US: u64 = 200_000;
/// The longest time for which a node is down or partitioned. It allows for an election with the default timeouts.
const OUTAGE_MAX_US: u64 = 3_000_000;
/// The node that gets the operator's requests.
const CONTACT: u64 = 1;

#[derive(Clone, Copy)]
pub(super) struct RunOptions {
    pub(super) turns_per_step: u64,
    pub(super) may_resize: bool,
}

pub(super) struct Run {
    seed: u64,
    nodes: Nodes,
    options: RunOptions,
    /// Separate from the world's generator, so that the script does not depend on the nodes' timing.
    chance: Chance,
    started_turns: Cell<u64>,
    finished_turns: Cell<u64>,
    app_version: Cell<u16>,
}

impl Run {
    pub(super) fn new(seed: u64, nodes: Nodes, options: RunOptions) -> Self {
        Self {
            seed,
            nodes,
            options,
            chance: Chance::new(!seed),
            started_turns: Cell::new(0),
            finished_turns: Cell::new(0),
            app_version: Cell::new(0),
        }
    }

    pub(super) async fn execute(self) -> Result<(), UpgradeFailure> {
        let setting =
            self.start_cluster().await.map_err(|kind| self.failure("starting the cluster", kind))?;
        let steps = script::write(&setting, &self.chance);
        self.check_workload_writes().await.map_err(|kind| self.failure(Step::Work, kind))?;
        for step in steps {
            self.take_and_compare(step).await.map_err(|kind| self.failure(step, kind))?;
        }
        Ok(())
    }

    fn failure(&self, step: impl ToString, kind: UpgradeFailureKind) -> UpgradeFailure {
        // Any further panics would make the cluster panic when it is dropped, which would hide this failure.
        self.nodes.world().take_panics();
        UpgradeFailure { seed: self.seed, step: step.to_string(), kind }
    }

    async fn start_cluster(&self) -> Result<Setting, UpgradeFailureKind> {
        let nodes = &self.nodes;
        for id in nodes.ids() {
            nodes.release_of(id).launch(id);
        }
        for id in nodes.ids() {
            nodes.retry(async || nodes.ask(id, probes::check_ready).await).await?;
        }
        if nodes.has_previous_release() {
            self.raise().await?;
        }
        let mut resizable_groups = None;
        if self.options.may_resize {
            resizable_groups =
                nodes.retry(async || nodes.ask(CONTACT, probes::resizable_groups).await).await?;
        }
        Ok(Setting {
            nodes: nodes.count(),
            has_previous_release: nodes.has_previous_release(),
            resizable_groups,
        })
    }

    /// Runs the workload without faults, and fails unless that changes some state.
    async fn check_workload_writes(&self) -> Result<(), UpgradeFailureKind> {
        let before = self.compare().await?;
        self.take_under_load(Step::Work).await?;
        if self.compare().await? == before {
            return Err(UpgradeFailureKind::NoWrites);
        }
        Ok(())
    }

    async fn take_and_compare(&self, step: Step) -> Result<(), UpgradeFailureKind> {
        if let Step::BeginResize { .. } = step {
            // The next step follows at once, so that it meets the slots while they move.
            return self.take(step).await;
        }
        self.take_under_load(step).await?;
        self.compare().await?;
        Ok(())
    }

    /// Takes `step` while the workload runs, and lets the workload continue for some turns afterwards.
    async fn take_under_load(&self, step: Step) -> Result<(), UpgradeFailureKind> {
        let is_over = Cell::new(false);
        let stepping = async {
            let outcome = self.take_and_wait_for_turns(step).await;
            is_over.set(true);
            outcome
        };
        let (outcome, (), ()) =
            futures::join!(stepping, self.work_until(&is_over), self.work_until(&is_over));
        outcome
    }

    async fn take_and_wait_for_turns(&self, step: Step) -> Result<(), UpgradeFailureKind> {
        self.take(step).await?;
        let first_turn = self.finished_turns.get();
        // Each turn has its own time limit.
        for turn in first_turn..first_turn.saturating_add(self.options.turns_per_step) {
            self.nodes.retry(async || self.check_turn_finished(turn)).await?;
        }
        Ok(())
    }

    fn check_turn_finished(&self, turn: u64) -> Result<(), String> {
        if self.finished_turns.get() <= turn {
            return Err("no node runs the workload".to_owned());
        }
        Ok(())
    }

    /// Runs one turn of the workload after another, each on a random node.
    async fn work_until(&self, is_over: &Cell<bool>) {
        while !is_over.get() {
            let id = 1 + random_below(&self.chance, self.nodes.count());
            let turn = WorkloadTurn {
                number: self.started_turns.replace(self.started_turns.get() + 1),
                random: random_below(&self.chance, u64::MAX),
                app_version: self.app_version.get(),
            };
            if self.nodes.release_of(id).work(id, turn).await.is_ok() {
                self.finished_turns.set(self.finished_turns.get() + 1);
            }
            sleep(self.chance.micros(1, TURN_PAUSE_MAX_US)).await;
        }
    }

    /// Afterwards all nodes are running and connected again.
    async fn take(&self, step: Step) -> Result<(), UpgradeFailureKind> {
        match step {
            Step::Work => Ok(()),
            Step::Install { node, release, handover } => self.install(node, release, handover).await,
            Step::Restart { node, handover } => self.install(node, Release::Latest, handover).await,
            Step::Raise => self.raise().await,
            Step::Crash { node } => self.crash(node).await,
            Step::Partition { node } => self.partition(node).await,
            Step::BeginResize { groups } => self.begin_resize(groups).await,
            Step::FinishResize { groups } => self.finish_resize(groups).await,
        }
    }

    async fn install(&self, id: u64, release: Release, handover: Handover) -> Result<(), UpgradeFailureKind> {
        if handover == Handover::Snapshot {
            self.nodes.retry(async || self.nodes.ask(id, probes::take_snapshots).await).await?;
        }
        self.nodes.shutdown(id).await?;
        self.nodes.install(id, release);
        self.nodes.start(id).await
    }

    async fn raise(&self) -> Result<(), UpgradeFailureKind> {
        let version =
            self.nodes.retry(async || self.nodes.ask(CONTACT, probes::raise_app_version).await).await?;
        self.app_version.set(version);
        Ok(())
    }

    async fn crash(&self, id: u64) -> Result<(), UpgradeFailureKind> {
        // Let some writes begin, so that the node has unsynced data to lose.
        self.nodes.wait(self.chance.micros(1, TURN_PAUSE_MAX_US)).await?;
        self.nodes.cut_power(id)?;
        self.nodes.wait(self.chance.micros(1, OUTAGE_MAX_US)).await?;
        self.nodes.start(id).await
    }

    async fn partition(&self, id: u64) -> Result<(), UpgradeFailureKind> {
        self.nodes.isolate(id);
        let outcome = self.nodes.wait(self.chance.micros(1, OUTAGE_MAX_US)).await;
        self.nodes.world().lines().heal();
        outcome
    }

    async fn begin_resize(&self, groups: u16) -> Result<(), UpgradeFailureKind> {
        self.nodes.retry(async || self.request_resize(ResizeRequest::To(groups)).await).await?;
        Ok(())
    }

    async fn finish_resize(&self, groups: u16) -> Result<(), UpgradeFailureKind> {
        let ended = self.nodes.retry(async || self.ended_resize().await).await?;
        // An automatic split may have added groups since, so only an obstacle shows that the resize was abandoned.
        match ended.obstacle {
            Some(reason) if ended.groups != groups => Err(UpgradeFailureKind::Stuck { reason }),
            _ => Ok(()),
        }
    }

    /// The outcome of the last resize, or why it has not ended.
    async fn ended_resize(&self) -> Result<Resize, String> {
        let progress = self.request_resize(ResizeRequest::Status).await?;
        if progress.goal.is_some() || progress.moving.is_some() {
            return Err(progress.obstacle.unwrap_or_else(|| "slots are still moving".to_owned()));
        }
        Ok(progress)
    }

    async fn request_resize(&self, request: ResizeRequest) -> Result<Resize, String> {
        let answer = self.nodes.ask(CONTACT, |node| probes::request_resize(node, request)).await;
        answer.map_err(|reason| format!("{reason}. To test without resizes, call `without_resizes`"))
    }

    /// Compares all replicas of every group, and returns a hash of each group.
    async fn compare(&self) -> Result<BTreeMap<GroupKey, u64>, UpgradeFailureKind> {
        let mut comparison = Comparison::default();
        // The inner error ends the retries.
        self.nodes.retry(async || self.compare_once(&mut comparison).await).await?
    }

    /// One round of `comparison`. The outer error says why another round is needed.
    async fn compare_once(
        &self,
        comparison: &mut Comparison,
    ) -> Result<Result<BTreeMap<GroupKey, u64>, UpgradeFailureKind>, String> {
        let mut reports = Vec::new();
        for id in self.nodes.ids() {
            reports.extend(self.nodes.ask(id, probes::report_replicas).await?);
        }
        match comparison.add_round(&reports) {
            Ok(progress) => progress.into_result().map(Ok),
            Err(failure) => Ok(Err(failure)),
        }
    }
}
