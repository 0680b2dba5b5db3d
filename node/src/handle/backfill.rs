//! The leader job that writes the steps of one backfill.

use std::mem::discriminant;
use std::time::Duration;

use openraft_client::{ReadError, SlotSet, WriteError};
use openraft_engine::Backoff;
use openraft_tables::{AnyBackfill, BackfillStep, PlannedStep, Survey, View};

use super::leader::Leader;
use crate::state::disk::rehash::has_default_format;
use crate::tables::{Store, TableApp};

/// After a step, the job pauses for as long as that took, which leaves at least half of the group's time to clients.
const MIN_STEP_PAUSE: Duration = Duration::from_millis(10);
const MAX_STEP_PAUSE: Duration = Duration::from_secs(5);
/// How often a busy group is checked for a new version or new slots.
const IDLE_PAUSE: Duration = Duration::from_millis(500);
/// Keeps steps without effect from filling the log.
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));

#[derive(Debug, thiserror::Error)]
enum Stall {
    #[error("its progress cannot be read: {0}")]
    Unreadable(#[from] ReadError),
    #[error("its step has failed: {0}")]
    Failed(#[from] WriteError),
    #[error("`TableApp::snapshot` has a custom format, which would lose the backfill's progress")]
    CustomFormat,
    #[error("`apply` does not pass steps to its `run`")]
    Ignored,
}

enum Round {
    Stepped,
    /// There is nothing to do until another entry is applied.
    Idle,
}

struct Job<A: TableApp> {
    leader: Leader<Store<A>>,
    backfill: AnyBackfill,
    command: fn(BackfillStep) -> A::Command,
    /// The group's slots that are known to be finished. Once that is all of them, the job reads nothing more.
    finished: SlotSet,
}

/// See [`NodeBuilder::backfill`](crate::NodeBuilder::backfill). An idle job sends no messages, so its group can quiesce.
pub(crate) async fn run<A: TableApp>(
    leader: Leader<Store<A>>,
    backfill: AnyBackfill,
    command: fn(BackfillStep) -> A::Command,
) {
    let env = leader.env.clone();
    let mut job = Job { leader, backfill, command, finished: SlotSet::default() };
    let mut backoff = RETRY_BACKOFF;
    let mut logged_stall = None;
    loop {
        let applied = job.leader.state.gauges().applied().unwrap_or(0);
        let started = env.now();
        let round = job.advance().await;
        if round.is_ok() {
            backoff.reset();
            logged_stall = None;
        }
        match round {
            Ok(Round::Stepped) => {
                env.sleep(env.now().since(started).clamp(MIN_STEP_PAUSE, MAX_STEP_PAUSE)).await;
            }
            Ok(Round::Idle) => {
                env.sleep(IDLE_PAUSE).await;
                job.leader.applied_beyond(applied).await;
            }
            Err(reason) => {
                env.sleep(backoff.next_pause()).await;
                // If the term had ended, this job would have been dropped by now.
                if logged_stall != Some(discriminant(&reason)) {
                    logged_stall = Some(discriminant(&reason));
                    let group = job.leader.group();
                    tracing::warn!(group, backfill = backfill.name(), %reason, "a backfill has stalled");
                }
            }
        }
    }
}

impl<A: TableApp> Job<A> {
    /// Writes a step if one is needed, and checks that it had an effect.
    async fn advance(&mut self) -> Result<Round, Stall> {
        if self.leader.effective_app_version() < self.backfill.since() {
            return Ok(Round::Idle);
        }
        let Some(planned) = self.plan().await? else { return Ok(Round::Idle) };
        let is_default = |tables: &View| Ok(has_default_format(tables, A::snapshot));
        if !self.leader.reader().read_with(is_default).await? {
            return Err(Stall::CustomFormat);
        }
        let command = (self.command)(planned.step.clone());
        self.leader.write_like_a_client(command).await?;
        match self.plan().await? {
            Some(next) if next == planned => return Err(Stall::Ignored),
            Some(_) => {}
            None => {
                let group = self.leader.group();
                tracing::info!(
                    group,
                    backfill = self.backfill.name(),
                    "a backfill is finished in this group"
                );
            }
        }
        Ok(Round::Stepped)
    }

    /// Updates the finished slots, and returns the next step.
    async fn plan(&mut self) -> Result<Option<PlannedStep>, ReadError> {
        let backfill = self.backfill;
        // Every group has its own plain tables, even if it owns no slots. Without keys, it may have rows in any slot.
        let owned =
            if backfill.is_slotted() && A::keys().is_some() { self.leader.slots() } else { SlotSet::all() };
        self.finished = &self.finished & &owned;
        let left = &owned - &self.finished;
        if left.is_empty() {
            return Ok(None);
        }
        let Survey { finished, next } =
            self.leader.reader().read_with(move |tables: &View| Ok(backfill.survey(tables, &left)?)).await?;
        self.finished = &self.finished | &finished;
        Ok(next)
    }
}
