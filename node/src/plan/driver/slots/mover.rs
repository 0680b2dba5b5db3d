//! Moves one range of slots from its source group to its target group.
//!
//! 1. [`Mover::begin`] records the move in the plan. For a large range it records an early copy instead.
//! 2. [`Mover::copy_early`] runs one round of that copy while the source still serves, and records the move once the target
//!    has caught up.
//! 3. [`Mover::advance`] takes one step of the recorded move: freeze, copy, change the owner, delete, finish.
//!
//! Each call reads the groups again, and a `Mover` remembers only pacing and recent checks. So any later leader of group 0
//! can continue the move.
//!
//! - A freeze is never undone. If the checks fail before it, the source declines the move instead.
//! - The target starts serving only with a last chunk that was read from a frozen source, or if the source has already
//!   deleted the rows and a recovery has lost them in the target.
//! - The source deletes its rows only after the plan names the target, and enough of the target's voters have them.
//!   The move ends only after the last slice of that deletion.

use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use openraft_adapters::PlanEdit;
use openraft_engine::Timestamp;

use super::catch_up::{self, CatchUp, NextStep, Round, Setback};
use super::copier::{Contents, Copier, Sent, chunk_bytes, max_frozen_bytes, may_copy_early};
use super::deletion::Progress;
use super::error::{GiveUp, Retry, StepError, Wait};
use super::hold::HoldState;
use super::measuring::measure;
use super::meter::Meter;
use super::pacer::Pacer;
use super::preflight::{Preflight, SpaceCheck};
use super::redundancy::{self, Before};
use super::sides::{Side, Sides};
use super::{app_versions, disposal, group_id, requests};
use crate::host::replica::Replica;
use crate::plan::decide::move_steps::{self, Shipment, Step};
use crate::plan::local::settings::GroupPlan;
use crate::plan::stored::copying::{COPY, CopyStep, EarlyCopy};
use crate::plan::stored::moves::SlotMove;
use crate::plan::stored::owned_slots::{Content, RowChange, Transit, may_be_the_only_copy};
use crate::plan::stored::rows::{self, GROUP, HOLD, LAYOUT, SETTLING};
use crate::plan::stored::view::PlanView;

/// How long a passed check remains valid: those before a move for its freeze, and that of the disks during an early copy.
const CHECK_VALID_FOR: Duration = Duration::from_secs(2);
/// How long the measured size of a large slot is reused.
const MEASUREMENT_VALID_FOR: Duration = Duration::from_secs(60);
/// The longest pause between two rounds of an early copy.
const IDLE_PAUSE: Duration = Duration::from_millis(100);

pub(super) struct Mover<'a> {
    node: &'a Replica,
    settings: GroupPlan,
    last_check: Option<PassedCheck>,
    last_measurement: Option<Measurement>,
    catch_up: CatchUp,
    pacer: Pacer,
    last_space_check: Option<SpaceCheck>,
    /// Until then, the rate limit allows no rows to be read, unless they are frozen.
    throttled_until: Timestamp,
    pub(super) meter: Meter,
}

/// The last move that this node has tried to record, which it does right after the checks have passed.
#[derive(Clone, Copy)]
struct PassedCheck {
    epoch: u64,
    passed_at: Timestamp,
}

/// The size of a large slot.
#[derive(Clone, Copy)]
struct Measurement {
    moving: SlotMove,
    measured_at: Timestamp,
    bytes: u64,
}

/// A round of an early copy that the target has applied.
struct SentRound {
    round: Round,
    /// See [`CatchUp::record_backlog`].
    is_excused: bool,
}

/// How the rows of the active move reach the target.
#[derive(Clone, Copy, PartialEq, Eq)]
enum CopyMode {
    /// All of them are copied after the freeze.
    Frozen,
    /// Most of them were copied before it.
    Early,
}

impl CopyMode {
    fn of(view: &PlanView, moving: SlotMove) -> Self {
        if view.early_copy().is_some_and(|copy| copy.moving == moving) { Self::Early } else { Self::Frozen }
    }
}

/// The part of the active move that has failed.
pub(super) enum Stalled {
    /// The deletion in the source. The target already serves the slots, so no client is waiting.
    Deletion(StepError),
    /// Any other step, or reading the groups. Clients may be waiting for frozen slots.
    Transfer(StepError),
}

impl<'a> Mover<'a> {
    pub(super) fn new(node: &'a Replica, settings: GroupPlan) -> Self {
        let now = node.host.env.now();
        Self {
            node,
            settings,
            last_check: None,
            last_measurement: None,
            catch_up: CatchUp::default(),
            pacer: Pacer::default(),
            last_space_check: None,
            throttled_until: now,
            meter: Meter::new(now),
        }
    }

    pub(super) fn copier<'c>(&'c self, view: &'c PlanView, moving: SlotMove) -> Copier<'c> {
        Copier { node: self.node, view, moving, settings: &self.settings }
    }

    fn preflight<'c>(&'c self, view: &'c PlanView, moving: SlotMove) -> Preflight<'c> {
        Preflight { node: self.node, view, moving, settings: &self.settings }
    }

    fn now(&self) -> Timestamp {
        self.node.host.env.now()
    }

    /// Whether the rate limit allows no more rows to be read yet.
    pub(super) fn is_throttled(&self, now: Timestamp) -> bool {
        now < self.throttled_until
    }

    /// Charges `bytes` of rows, which were read at `read_at`, to the rate limit and the progress meter.
    fn charge_rows(&mut self, read_at: Timestamp, bytes: u64) {
        self.meter.add(bytes);
        let delay = Duration::from_secs_f64(bytes as f64 / self.settings.move_rate as f64);
        self.throttled_until = self.throttled_until.max(read_at) + delay;
    }
}

// Beginning a move.
impl Mover<'_> {
    /// Records a move of the first slots of `wanted`, or their early copy if they are too large to freeze.
    pub(super) async fn begin(&mut self, view: &PlanView, wanted: SlotMove) -> Result<(), StepError> {
        let node = self.node;
        let target = Side::read(node, view, wanted.to).await?;
        self.preflight(view, wanted).check_source_tables().await?;
        // The target may still be deleting an earlier copy of these slots.
        if target.resume_deletion(node, view).await? == Progress::Worked {
            return Ok(());
        }

        let prefix =
            requests::weigh(node, view, wanted.from, wanted.range(), self.settings.move_bytes).await?;
        // A slot that exceeds the size of a move goes alone, and its size is not known yet.
        let moving = SlotMove { last: wanted.first + prefix.slot_count.saturating_sub(1), ..wanted };
        let known_bytes = if prefix.slot_count > 0 { Some(prefix.bytes) } else { None };

        let is_large = known_bytes.is_none_or(|bytes| bytes > max_frozen_bytes(&self.settings));
        if is_large && may_copy_early(node, view, wanted.from).await? {
            return self.begin_early_copy(view, moving, &target, known_bytes).await;
        }
        self.preflight(view, moving).check_frozen_copy(&target).await?;
        self.record_move(view, moving).await
    }

    /// Makes `moving` the active move under a new epoch, unless a backup has begun or the early copy has changed since `view`.
    async fn record_move(&mut self, view: &PlanView, moving: SlotMove) -> Result<(), StepError> {
        debug_assert!(
            view.layout.moving_slots().is_empty(),
            "{moving:?} overlaps a move: {:?}",
            view.layout.moves
        );
        debug_assert!(
            view.early_copy().is_none_or(|copy| copy.moving == moving && !copy.is_cancelled),
            "{moving:?} overlaps {:?}",
            view.early_copy()
        );
        // Doing this before the freeze keeps clients from waiting for a target that cannot be raised yet.
        app_versions::raise_target(self.node, view, moving, view.members.membership.version()).await?;
        let layout = view.layout.with_moves(|moves| {
            moves.epoch += 1;
            moves.current = Some(moving);
            moves.obstacle = None;
        });
        self.last_check = Some(PassedCheck { epoch: layout.epoch(), passed_at: self.now() });
        let edit = unless_recovered_or_settling(view, &moving, view.set_layout(&layout))
            .relying_on(&view.table, HOLD)
            .relying_on(&view.table, COPY);
        requests::edit_plan(self.node, vec![edit]).await
    }

    async fn begin_early_copy(
        &mut self,
        view: &PlanView,
        moving: SlotMove,
        target: &Side,
        known_bytes: Option<u64>,
    ) -> Result<(), StepError> {
        debug_assert_eq!(view.early_copy(), None, "the plan has one early copy at a time");
        if view.layout.epoch() == 0 {
            // At epoch 0, a recovery does not look for partial copies. Raise it first, and begin the copy in the next call.
            let layout = view.layout.with_moves(|moves| moves.epoch = 1);
            let edit = view.set_layout(&layout).relying_on(&view.table, HOLD);
            return requests::edit_plan(self.node, vec![edit]).await;
        }
        self.copier(view, moving).check_versions().await?;
        let cached_bytes = self.recent_measurement(moving);
        let bytes = match known_bytes.or(cached_bytes) {
            Some(bytes) => bytes,
            None => self.measure_slots(view, moving).await?,
        };
        self.preflight(view, moving).check_early_copy(target, bytes).await?;

        self.meter.expect(bytes);
        self.catch_up = CatchUp::default();
        self.last_space_check = None;
        let edit = rows::write(&view.table, COPY, &EarlyCopy { moving, is_cancelled: false });
        let edit = unless_recovered_or_settling(view, &moving, edit).relying_on(&view.table, LAYOUT);
        requests::edit_plan(self.node, vec![edit]).await
    }

    fn recent_measurement(&self, moving: SlotMove) -> Option<u64> {
        let now = self.now();
        let last = self.last_measurement?;
        if last.moving == moving && now < last.measured_at + MEASUREMENT_VALID_FOR {
            Some(last.bytes)
        } else {
            None
        }
    }

    /// Reads all rows of the slots. The result is kept, so that retrying a failed check does not read them again.
    async fn measure_slots(&mut self, view: &PlanView, moving: SlotMove) -> Result<u64, StepError> {
        let bytes = measure(self.node, view, moving.from, &moving.slots()).await?.values().sum();
        self.last_measurement = Some(Measurement { moving, measured_at: self.now(), bytes });
        Ok(bytes)
    }
}

// The early copy.
impl Mover<'_> {
    /// Runs one round of the early copy of `moving`. If the target has caught up, this records the move.
    pub(super) async fn copy_early(
        &mut self,
        view: &PlanView,
        moving: SlotMove,
        hold: HoldState,
    ) -> Result<(), StepError> {
        let started_at = self.now();
        if self.catch_up.should_give_up() {
            return Err(GiveUp::WritesOutrunCopy { slots: moving.slots() }.into());
        }
        self.check_space_for_next_part(view, moving).await?;
        let Some(sent) = self.send_round(view, moving, started_at).await? else {
            self.pace_writers(view, moving).await;
            return Ok(());
        };
        let SentRound { round, is_excused } = sent;

        tracing::debug!(?round, is_excused, pace = ?self.catch_up.write_interval(), "a round of an early copy");

        let gate = self.catch_up.freeze_gate(hold);
        let duration = self.now().since(started_at);
        self.catch_up.ease_pace(&round, duration, gate, max_frozen_bytes(&self.settings));
        match catch_up::next_step(&round, gate, max_frozen_bytes(&self.settings)) {
            NextStep::Continue => {}
            NextStep::CountSetback if is_excused => {}
            NextStep::CountSetback => self.catch_up.count(Setback::Outrun),
            NextStep::AwaitRateLimit => {
                // Changes are exempt from the limit, so come back for them even if it lasts longer.
                let pause = self.throttled_until.since(self.now()).min(IDLE_PAUSE);
                self.pause_copy(pause).await;
            }
            NextStep::Idle => self.pause_copy(IDLE_PAUSE).await,
            NextStep::RecheckVoters { is_setback } => {
                self.check_voters_of_copy(view, moving).await?;
                if is_setback {
                    self.catch_up.count(Setback::Outrun);
                }
            }
            NextStep::Freeze => {
                self.check_voters_of_copy(view, moving).await?;
                self.preflight(view, moving).check_source_tables().await?;
                tracing::info!(slots = %moving.slots(), from = moving.from, to = moving.to, "the copy of slots has caught up");
                return self.record_move(view, moving).await;
            }
        }
        self.pace_writers(view, moving).await;
        Ok(())
    }

    async fn check_space_for_next_part(
        &mut self,
        view: &PlanView,
        moving: SlotMove,
    ) -> Result<(), StepError> {
        let now = self.now();
        if self.last_space_check.is_some_and(|check| check.covers_next_part(now, &self.settings)) {
            return Ok(());
        }
        let spare_bytes = self.preflight(view, moving).check_space(self.settings.move_bytes).await?;
        self.last_space_check =
            Some(SpaceCheck { expires_at: now + CHECK_VALID_FOR, spare_bytes, sent_bytes: 0 });
        Ok(())
    }

    async fn pause_copy(&mut self, duration: Duration) {
        self.node.host.env.sleep(duration).await;
        self.catch_up.record_pause(duration);
    }

    /// Only a round that has succeeded renews the pace, so an outage of the target does not keep slowing the source.
    async fn pace_writers(&mut self, view: &PlanView, moving: SlotMove) {
        self.pacer.set(self.node, view, moving, self.catch_up.write_interval()).await;
    }

    /// Whether the writers of the slots that are being copied cannot be slowed any further.
    pub(super) fn is_at_slowest_pace(&self) -> bool {
        self.catch_up.is_at_slowest_pace()
    }

    /// Stops slowing the writers of `moving`.
    pub(super) async fn release_writers(&mut self, view: &PlanView, moving: SlotMove) {
        self.pacer.set(self.node, view, moving, Duration::ZERO).await;
    }

    /// Sends the next part to the target. Returns `None` if there was no copy to continue, so that it has started one instead.
    async fn send_round(
        &mut self,
        view: &PlanView,
        moving: SlotMove,
        started_at: Timestamp,
    ) -> Result<Option<SentRound>, StepError> {
        let sides = Sides::read(self.node, view, &moving).await;
        let source = sides.source?;
        let target = sides.target?;
        let copier = self.copier(view, moving);
        copier.check_plan_unchanged().await?;

        let contents =
            if self.is_throttled(started_at) && !self.catch_up.has_credit_for_a_page(&self.settings) {
                Contents::ChangesOnly
            } else {
                Contents::ChangesAndRows
            };
        let Some(sent) = self.send_paced_part(copier, &source, &target, contents).await? else {
            copier.start(&source, &target).await?;
            let is_restart = target.owned_slots.staged().is_some();
            if is_restart {
                tracing::warn!(slots = %moving.slots(), "restarting the copy of slots, because its journal is gone");
                self.catch_up.count(Setback::JournalLost);
            }
            return Ok(None);
        };
        if sent.trimmable_bytes >= self.settings.move_bytes {
            copier.trim_journal(&source, &sent).await?;
        }

        if let Some(check) = &mut self.last_space_check {
            check.sent_bytes += sent.row_bytes + sent.change_bytes;
        }
        let round = Round::new(contents, &sent);
        let exempt_bytes = self.catch_up.spend_credit(&round, &self.settings);
        self.meter.add(exempt_bytes);
        self.charge_rows(started_at, sent.row_bytes - exempt_bytes);
        let is_excused =
            self.catch_up.record_backlog(&round, sent.backlog_bytes, max_frozen_bytes(&self.settings));
        Ok(Some(SentRound { round, is_excused }))
    }

    /// Sends the next part, while the source still serves the slots.
    async fn send_paced_part(
        &self,
        copier: Copier<'_>,
        source: &Side,
        target: &Side,
        contents: Contents,
    ) -> Result<Option<Sent>, StepError> {
        let sending = copier.send_part(source, target, contents).boxed();
        self.pacer.renew_during(self.node, copier.view, copier.moving, sending).await
    }

    /// Checks the target's voters, and remembers the outcome for the next rounds.
    async fn check_voters_of_copy(&mut self, view: &PlanView, moving: SlotMove) -> Result<(), StepError> {
        let outcome = self.preflight(view, moving).check_voters().await;
        self.catch_up.lacked_voters = outcome.is_err();
        outcome
    }
}

// The steps of a recorded move.
impl Mover<'_> {
    /// Takes the next step of `moving`, which is the active move in `view`.
    pub(super) async fn advance(&mut self, view: &PlanView, moving: SlotMove) -> Result<(), Stalled> {
        debug_assert_eq!(view.layout.move_of(moving.from), Some(moving), "only the active move advances");
        let sides = Sides::read(self.node, view, &moving).await;
        let source_slots = sides.source.as_ref().ok().map(|source| &source.owned_slots);
        let target_slots = sides.target.as_ref().ok().map(|target| &target.owned_slots);
        let Some(step) = move_steps::next(&view.layout, &moving, source_slots, target_slots) else {
            // Either a group that the next step needs could not be read, or `view` is outdated, which is not an error.
            sides.source.map_err(Stalled::Transfer)?;
            sides.target.map_err(Stalled::Transfer)?;
            return Ok(());
        };
        tracing::debug!(slots = %moving.slots(), from = moving.from, to = moving.to, ?step, "slots move");
        let has_new_owner = view.layout.slots.group_of(moving.first) == moving.to;
        let is_deleting = step == Step::Drop || (step == Step::Finish && has_new_owner);
        match self.take_step(view, moving, step, sides).await {
            Ok(()) => Ok(()),
            Err(error) if is_deleting => Err(Stalled::Deletion(error)),
            Err(error) => Err(Stalled::Transfer(error)),
        }
    }

    async fn take_step(
        &mut self,
        view: &PlanView,
        moving: SlotMove,
        step: Step,
        sides: Sides,
    ) -> Result<(), StepError> {
        let Sides { source, target } = sides;
        match step {
            Step::Freeze => self.freeze_or_decline(view, moving, &source?, target.as_ref().ok()).await,
            Step::Copy => {
                self.prepare_target(view, moving).await?;
                match CopyMode::of(view, moving) {
                    CopyMode::Early => self.finish_early_copy(view, moving, &source?, &target?).await,
                    CopyMode::Frozen => self.copy_frozen_rows(view, moving, &source?, target?).await,
                }
            }
            Step::BeginEmpty => {
                self.prepare_target(view, moving).await?;
                tracing::warn!(group = moving.to, slots = %moving.slots(), "a recovery lost all rows of these slots");
                self.serve_without_rows(view, moving, &source?, &target?).await
            }
            Step::Record => {
                self.record_new_owner(view, moving).await?;
                // The writes that still wait at the source are then redirected.
                self.release_writers(view, moving).await;
                Ok(())
            }
            Step::Drop => self.delete_source_rows(view, moving, &source?, &target?).await,
            Step::Finish => match self.complete_deletion(view, &source?).await? {
                Progress::Worked => Ok(()),
                Progress::NothingToDo => self.finish(view, moving).await,
            },
        }
    }

    /// Freezes the slots in the source if the move can still succeed, and declines it otherwise.
    async fn freeze_or_decline(
        &mut self,
        view: &PlanView,
        moving: SlotMove,
        source: &Side,
        target: Option<&Side>,
    ) -> Result<(), StepError> {
        let epoch = view.layout.epoch();
        debug_assert!(
            source.owned_slots.epoch < epoch,
            "the source has already frozen or declined {moving:?} in epoch {epoch}: {:?}",
            source.owned_slots
        );
        let was_checked_recently = self
            .last_check
            .is_some_and(|check| check.epoch == epoch && self.now() < check.passed_at + CHECK_VALID_FOR);
        let Some(target) = target else {
            return self.decline(view, source).await;
        };
        if !was_checked_recently && self.repeat_checks(view, moving, target).await.is_err() {
            return self.decline(view, source).await;
        }
        match CopyMode::of(view, moving) {
            CopyMode::Frozen => self.freeze(view, moving, source, None).await,
            CopyMode::Early => {
                if let Some(journal_check) = self.send_last_changes(view, moving, source, target).await
                    && self.freeze(view, moving, source, Some(journal_check)).await.is_ok()
                {
                    return Ok(());
                }
                self.decline(view, source).await?;
                self.catch_up.count(Setback::FailedFreeze);
                Ok(())
            }
        }
    }

    /// Checks a move again that another leader has recorded, or that was recorded a while ago.
    async fn repeat_checks(&self, view: &PlanView, moving: SlotMove, target: &Side) -> Result<(), StepError> {
        let preflight = self.preflight(view, moving);
        preflight.check_source_tables().await?;
        match CopyMode::of(view, moving) {
            // The target already has the rows, so their size no longer matters.
            CopyMode::Early => preflight.check_voters().await,
            CopyMode::Frozen => preflight.check_frozen_copy(target).await,
        }
    }

    /// Brings the target of an early copy up to date, right before the freeze. If that succeeds, it returns the condition
    /// for the freeze: clients must have written only a little since.
    async fn send_last_changes(
        &self,
        view: &PlanView,
        moving: SlotMove,
        source: &Side,
        target: &Side,
    ) -> Option<CopyStep> {
        match self.send_paced_part(self.copier(view, moving), source, target, Contents::ChangesOnly).await {
            Ok(Some(sent)) if sent.is_complete => {
                let position = sent.position.changes + max_frozen_bytes(&self.settings);
                Some(CopyStep::CheckJournal { id: sent.journal_id, position })
            }
            _ => None,
        }
    }

    /// Stops the source from serving the slots. It has no effect if `journal_check` fails, or if a table that is not slotted
    /// has rows, because those would stay behind.
    async fn freeze(
        &self,
        view: &PlanView,
        moving: SlotMove,
        source: &Side,
        journal_check: Option<CopyStep>,
    ) -> Result<(), StepError> {
        let frozen = source.owned_slots.frozen(view.layout.epoch(), &moving);
        let conditions =
            RowChange { needs_all_slotted: true, copy_step: journal_check, ..RowChange::default() };
        source.write(self.node, view, frozen, conditions).await?;
        Ok(())
    }

    /// Aborts the move: the source keeps its slots. This is safe after a freeze with an unknown outcome. Both edits are
    /// compare-and-sets against the same snapshot, so at most one of them takes effect.
    async fn decline(&self, view: &PlanView, source: &Side) -> Result<(), StepError> {
        let declined = source.owned_slots.declining(view.layout.epoch());
        source.write(self.node, view, declined, RowChange::default()).await?;
        Ok(())
    }

    /// Checks that the move was not cancelled, and raises the target's application version. Call this between reading both
    /// groups and sending rows.
    ///
    /// `cancelling` rewrites the target, which fails every edit that is based on an earlier read. This check covers the later
    /// reads: by then, the recovery has given the source a new id in the plan.
    async fn prepare_target(&self, view: &PlanView, moving: SlotMove) -> Result<(), StepError> {
        let latest = requests::confirmed_plan(self.node).await?;
        if latest.layout.epoch() != view.layout.epoch()
            || group_id(&latest, moving.from) != group_id(view, moving.from)
        {
            return Err(Retry::PlanChanged.into());
        }
        app_versions::raise_target(self.node, view, moving, latest.members.membership.version()).await
    }

    /// Sends the next part of an early copy whose source is frozen. After a recovery, the copy may have to start again.
    async fn finish_early_copy(
        &mut self,
        view: &PlanView,
        moving: SlotMove,
        source: &Side,
        target: &Side,
    ) -> Result<(), StepError> {
        let started_at = self.now();
        let copier = self.copier(view, moving);
        let Some(sent) = copier.send_part(source, target, Contents::ChangesAndRows).await? else {
            return copier.start(source, target).await;
        };
        self.charge_rows(started_at, sent.row_bytes);
        Ok(())
    }

    /// Sends the next part of the frozen rows, which is usually all of them. The target starts serving with the last chunk.
    async fn copy_frozen_rows(
        &mut self,
        view: &PlanView,
        moving: SlotMove,
        source: &Side,
        mut target: Side,
    ) -> Result<(), StepError> {
        debug_assert!(
            matches!(source.owned_slots.transit, Transit::Leaving(_)),
            "the source of {moving:?} is not frozen: {:?}",
            source.owned_slots
        );
        let node = self.node;
        let started_at = self.now();
        let (received_content, mut offset) = target.owned_slots.received().unwrap_or_default();
        let mut part = requests::export(node, view, moving.from, offset).await?;
        if offset > 0 && part.content != received_content {
            // A recovery of the source has lost writes, so the target has the beginning of a different stream. Start over.
            offset = 0;
            part = requests::export(node, view, moving.from, offset).await?;
        }
        if offset == 0 && self.clear_target(view, moving, &target).await? == Progress::Worked {
            return Ok(());
        }
        self.charge_rows(started_at, part.bytes.len() as u64);

        let shipment = Shipment::of(view.layout.epoch(), &moving, &source.survey, part.content);
        let max_chunk_bytes = chunk_bytes(&self.settings, node.host.config.max_proposal_bytes);
        // Even slots without rows need one chunk, which makes the target serve them.
        loop {
            let chunk = part.bytes.split_to(max_chunk_bytes.min(part.bytes.len()));
            let chunk_length = chunk.len() as u64;
            let (owned_slots, change) = shipment.piece(&target.survey, &target.owned_slots, offset, chunk);
            target = target.write(node, view, owned_slots, change).await?;
            offset += chunk_length;
            if part.bytes.is_empty() {
                return Ok(());
            }
        }
    }

    /// Makes the target serve the slots empty: the source has deleted the rows, and a recovery of the target has lost them.
    async fn serve_without_rows(
        &self,
        view: &PlanView,
        moving: SlotMove,
        source: &Side,
        target: &Side,
    ) -> Result<(), StepError> {
        debug_assert!(
            !source.owned_slots.whole().contains(moving.first),
            "the source of {moving:?} still has the rows: {:?}",
            source.owned_slots
        );
        if self.clear_target(view, moving, target).await? == Progress::Worked {
            return Ok(());
        }
        let shipment = Shipment::of(view.layout.epoch(), &moving, &source.survey, Content::default());
        let (owned_slots, change) = shipment.piece(&target.survey, &target.owned_slots, 0, Bytes::new());
        target.write(self.node, view, owned_slots, change).await?;
        Ok(())
    }

    /// Call this before sending the first chunk, which deletes whatever the target still has in the slots. After a recovery,
    /// the source may no longer have those rows, so they are saved.
    async fn clear_target(
        &self,
        view: &PlanView,
        moving: SlotMove,
        target: &Side,
    ) -> Result<Progress, StepError> {
        let node = self.node;
        if target.resume_deletion(node, view).await? == Progress::Worked {
            return Ok(Progress::Worked);
        }
        let may_have_rows = !target.owned_slots.arriving().is_empty() || view.settling(moving.to).is_some();
        if !may_have_rows || !requests::has_rows(node, view, moving.to, moving.range()).await? {
            return Ok(Progress::NothingToDo);
        }
        disposal::set_aside(node, view, moving.to, &moving.slots()).await?;
        target.begin_deletion(node, view, &moving.slots()).await
    }

    /// Names the target in the plan, once it serves the slots.
    async fn record_new_owner(&self, view: &PlanView, moving: SlotMove) -> Result<(), StepError> {
        let edit = view.set_layout(&view.layout.with_owner(&moving));
        requests::edit_plan(self.node, vec![unless_recovered(view, &moving, edit)]).await
    }

    /// Begins to delete the source's rows, once they are equally safe in the target.
    async fn delete_source_rows(
        &self,
        view: &PlanView,
        moving: SlotMove,
        source: &Side,
        target: &Side,
    ) -> Result<(), StepError> {
        let SlotMove { from, to, first, .. } = moving;
        debug_assert_eq!(
            view.layout.slots.group_of(first),
            to,
            "the plan does not name the target of {moving:?}"
        );
        debug_assert!(
            target.owned_slots.served.contains(first) && !source.owned_slots.served.contains(first),
            "only the target of {moving:?} may serve: source {:?}, target {:?}",
            source.owned_slots,
            target.owned_slots
        );
        let slots = moving.slots();
        if let Err(shortage) = redundancy::check(self.node, view, from, to, Before::Deletion).await {
            return Err(Wait::VotersBeforeDeletion { group: from, slots, shortage }.into());
        }
        if may_be_the_only_copy(&slots, &source.owned_slots, &target.owned_slots) {
            disposal::set_aside(self.node, view, from, &slots).await?;
        }
        if source.begin_deletion(self.node, view, &slots).await? == Progress::NothingToDo {
            let (owned_slots, deletion) = source.owned_slots.dropped(&moving);
            source.write(self.node, view, owned_slots, deletion).await?;
        }
        Ok(())
    }

    /// Deletes the remaining slices in the source, and then its record of losses in the slots that have left.
    async fn complete_deletion(&self, view: &PlanView, source: &Side) -> Result<Progress, StepError> {
        if source.resume_deletion(self.node, view).await? == Progress::Worked {
            return Ok(Progress::Worked);
        }
        // A recovered group may need those records for slots that it has yet to take back.
        let is_at_rest = source.owned_slots.transit == Transit::None && view.settling(source.group).is_none();
        let trimmed = source.owned_slots.with_losses_of_served_slots();
        if !is_at_rest || trimmed == source.owned_slots {
            return Ok(Progress::NothingToDo);
        }
        source.write(self.node, view, trimmed, RowChange::default()).await?;
        Ok(Progress::Worked)
    }

    /// Ends the move in the plan, whether it was completed or declined.
    async fn finish(&self, view: &PlanView, moving: SlotMove) -> Result<(), StepError> {
        let mut edits = Vec::new();
        // If the source has declined, the early copy stays in the plan, and its rounds continue.
        let have_slots_moved = view.layout.slots.group_of(moving.first) == moving.to;
        if have_slots_moved && CopyMode::of(view, moving) == CopyMode::Early {
            let end_copy = view.table.edit(COPY, None).relying_on(&view.table, LAYOUT);
            edits.push(unless_recovered(view, &moving, end_copy));
        }
        let layout = view.layout.with_moves(|moves| {
            moves.current = None;
            moves.obstacle = None;
        });
        edits.push(unless_recovered(view, &moving, view.set_layout(&layout)));
        requests::edit_plan(self.node, edits).await
    }
}

/// Makes `edit` fail if a recovery has given either group a new id, because the group may have lost what it reported.
fn unless_recovered(view: &PlanView, moving: &SlotMove, edit: PlanEdit) -> PlanEdit {
    edit.relying_on(&view.table, (GROUP, moving.from)).relying_on(&view.table, (GROUP, moving.to))
}

/// Like [`unless_recovered`], and `edit` also fails if either group has begun to settle its slots.
fn unless_recovered_or_settling(view: &PlanView, moving: &SlotMove, edit: PlanEdit) -> PlanEdit {
    unless_recovered(view, moving, edit)
        .relying_on(&view.table, (SETTLING, moving.from))
        .relying_on(&view.table, (SETTLING, moving.to))
}
