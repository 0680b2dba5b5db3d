//! Decides what follows each round of an early copy: another round, a pause, or the freeze. It has no I/O and no clock.
//!
//! A round sends the *changes* that clients have made since the previous one, and then the next *rows* of a scan over the
//! slots. Requests wait while the slots are frozen, so the freeze must leave very little to copy.
//!
//! - The freeze is only proposed after a round that left nothing behind and had few changes, and never during a backup.
//! - Each [`Setback`] slows the writers of the slots further, and they speed up again while the copy has an easy time. Rounds
//!   that could not have led to a freeze anyway are not setbacks.
//! - If even the slowest pace does not help, the copy is eventually abandoned.

use std::time::Duration;

use super::copier::{Contents, Sent, page_bytes};
use super::hold::HoldState;
use super::throttle::Throttle;
use crate::plan::local::settings::GroupPlan;

/// A copy is abandoned once its setbacks add up to this many points.
const SETBACK_POINTS_MAX: u32 = 300;
/// The bounds of the factor by which one setback lengthens the time between two writes.
const SLOWDOWN_MIN: u32 = 2;
const SLOWDOWN_MAX: u32 = 16;
/// A copy's credit is at most this many times the size of a move.
const CREDIT_FACTOR: u64 = 64;

/// The facts about a round that the target has applied.
#[derive(Clone, Copy, Debug)]
pub(super) struct Round {
    requested: Contents,
    change_bytes: u64,
    row_bytes: u64,
    remaining: Remaining,
}

/// What the target still lacked after a round, compared with the source when the round was read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Remaining {
    /// The scan has not reached its end.
    Rows,
    /// The scan is finished, but the journal has more changes.
    Changes,
    Nothing,
}

/// How much clients write to the slots, judging by one round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum WriteLoad {
    /// The changes of two such rounds would fit into a freeze.
    Light,
    /// Too much for a freeze, but there is no sign that the copy is falling behind.
    Heavy,
    /// Too much for a freeze, and at least as much as the round has copied of the rows.
    Outrunning,
}

impl Round {
    pub(super) fn new(requested: Contents, sent: &Sent) -> Self {
        let remaining = if sent.is_complete {
            Remaining::Nothing
        } else if sent.position.rows.is_some() {
            Remaining::Rows
        } else {
            Remaining::Changes
        };
        Self { requested, change_bytes: sent.change_bytes, row_bytes: sent.row_bytes, remaining }
    }

    fn write_load(&self, max_frozen_bytes: u64) -> WriteLoad {
        // If the rate limit has held the rows back, comparing the changes with them says nothing about the clients.
        let were_rows_held_back =
            self.requested == Contents::ChangesOnly && self.remaining == Remaining::Rows;
        if self.change_bytes <= max_frozen_bytes / 2 {
            WriteLoad::Light
        } else if self.change_bytes < self.row_bytes || were_rows_held_back {
            WriteLoad::Heavy
        } else {
            WriteLoad::Outrunning
        }
    }
}

/// What prevents a freeze, apart from the progress of the copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FreezeGate {
    Open,
    /// No move may begin during a backup.
    HeldByBackup,
    /// The last check found too few voters in the target. That may have changed since.
    LackedVoters,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NextStep {
    /// Start the next round immediately.
    Continue,
    /// The same, after counting a [`Setback::Outrun`].
    CountSetback,
    /// Only rows are waiting, and the rate limit holds them back.
    AwaitRateLimit,
    /// There is next to nothing to send. Pause briefly.
    Idle,
    /// Check the target's voters again, although the round was too large for a freeze. Changes pile up during the pause
    /// after a failed check, so a small round might never come. If the check passes, the round counts like any other.
    RecheckVoters { is_setback: bool },
    /// The copy has caught up. If the last checks pass, record the move, whose first step is the freeze.
    Freeze,
}

pub(super) fn next_step(round: &Round, gate: FreezeGate, max_frozen_bytes: u64) -> NextStep {
    let is_complete = round.remaining == Remaining::Nothing;
    let load = round.write_load(max_frozen_bytes);
    match load {
        WriteLoad::Light if is_complete && gate != FreezeGate::HeldByBackup => NextStep::Freeze,
        WriteLoad::Light if round.row_bytes > 0 => NextStep::Continue,
        WriteLoad::Light if round.remaining == Remaining::Rows => NextStep::AwaitRateLimit,
        WriteLoad::Light => NextStep::Idle,
        WriteLoad::Heavy | WriteLoad::Outrunning if is_complete && gate == FreezeGate::LackedVoters => {
            NextStep::RecheckVoters { is_setback: load == WriteLoad::Outrunning }
        }
        WriteLoad::Outrunning if gate == FreezeGate::Open => NextStep::CountSetback,
        WriteLoad::Heavy | WriteLoad::Outrunning => NextStep::Continue,
    }
}

/// A sign that clients write faster than the copy can follow.
#[derive(Clone, Copy, Debug)]
pub(super) enum Setback {
    /// A round had too many changes for a freeze, and no fewer changes than rows.
    Outrun,
    /// The checks passed, but the source did not freeze, usually because too much was written meanwhile.
    FailedFreeze,
    /// The journal is gone, usually because it overflowed, so the copy starts again.
    JournalLost,
}

impl Setback {
    fn points(self) -> u32 {
        match self {
            Self::Outrun => 1,
            Self::FailedFreeze => 20,
            Self::JournalLost => 100,
        }
    }
}

/// What the driver remembers between the rounds of one early copy. It is not stored, so a new leader starts from zero.
#[derive(Default)]
pub(super) struct CatchUp {
    setback_points: u32,
    throttle: Throttle,
    /// Whether the writers have been slowed since the last round.
    has_just_slowed: bool,
    /// By what factor clients should have written less during the last round.
    excess_factor: u32,
    /// The bytes of changes that were left in the journal after the last round.
    backlog_bytes: u64,
    /// How many bytes of rows are exempt from the rate limit, because as many bytes of changes were sent. Rows that clients
    /// add ahead of the scan are sent twice, so without this the scan might never reach its end.
    credit_bytes: u64,
    /// Whether the last check of the target's voters failed.
    pub(super) lacked_voters: bool,
}

impl CatchUp {
    /// Slows the writers. A setback counts towards giving up if they cannot be slowed further, or if it has cost all progress.
    pub(super) fn count(&mut self, setback: Setback) {
        if self.is_at_slowest_pace() || matches!(setback, Setback::JournalLost) {
            self.setback_points += setback.points();
        }
        self.has_just_slowed = !self.is_at_slowest_pace();
        let factor = match setback {
            Setback::Outrun => self.excess_factor.clamp(SLOWDOWN_MIN, SLOWDOWN_MAX),
            Setback::FailedFreeze => SLOWDOWN_MIN,
            Setback::JournalLost => SLOWDOWN_MAX,
        };
        self.throttle.slow_down(factor);
    }

    /// Lets the writers speed up after rounds in which that could not have delayed the freeze. `round` has taken `duration`.
    pub(super) fn ease_pace(
        &mut self,
        round: &Round,
        duration: Duration,
        gate: FreezeGate,
        max_frozen_bytes: u64,
    ) {
        // Twice the changes would still be fewer than the rows.
        let is_well_ahead = 2 * round.change_bytes < round.row_bytes;
        let is_light = round.write_load(max_frozen_bytes) == WriteLoad::Light;
        let has_rows_left = round.remaining == Remaining::Rows;
        let can_ease =
            if gate == FreezeGate::Open { has_rows_left && (is_well_ahead || is_light) } else { is_light };
        if !is_light {
            self.throttle.record_busy_round(duration);
        }
        if can_ease {
            self.throttle.record_easy_round(duration);
        } else {
            self.throttle.record_hard_round();
        }
    }

    /// Records what `round` has left in the journal. Returns whether the round says nothing against the current pace: its
    /// changes were written before that was set, or an earlier backlog is shrinking quickly.
    pub(super) fn record_backlog(
        &mut self,
        round: &Round,
        backlog_bytes: u64,
        max_frozen_bytes: u64,
    ) -> bool {
        let written_bytes = (round.change_bytes + backlog_bytes).saturating_sub(self.backlog_bytes);
        let tolerable_bytes = round.row_bytes.max(max_frozen_bytes / 2).max(1);
        // Aim at half of what is tolerable, so that the backlog shrinks.
        self.excess_factor = u32::try_from(2 * written_bytes / tolerable_bytes).unwrap_or(u32::MAX);

        let drained_bytes = self.backlog_bytes.saturating_sub(backlog_bytes);
        self.backlog_bytes = backlog_bytes;
        let predates_pace = std::mem::take(&mut self.has_just_slowed);
        predates_pace || 4 * drained_bytes > round.change_bytes
    }

    pub(super) fn record_pause(&mut self, duration: Duration) {
        self.throttle.record_pause(duration);
    }

    pub(super) fn write_interval(&self) -> Duration {
        self.throttle.interval()
    }

    pub(super) fn is_at_slowest_pace(&self) -> bool {
        self.throttle.is_at_slowest_pace()
    }

    pub(super) fn should_give_up(&self) -> bool {
        self.setback_points >= SETBACK_POINTS_MAX
    }

    pub(super) fn freeze_gate(&self, hold: HoldState) -> FreezeGate {
        if hold == HoldState::Held {
            FreezeGate::HeldByBackup
        } else if self.lacked_voters {
            FreezeGate::LackedVoters
        } else {
            FreezeGate::Open
        }
    }

    /// Whether the credit pays for all rows of a round, which may then ignore the rate limit.
    pub(super) fn has_credit_for_a_page(&self, settings: &GroupPlan) -> bool {
        self.credit_bytes >= page_bytes(settings)
    }

    /// Earns credit for the changes of `round`, and spends it on its rows. Returns how many bytes of rows it has paid for.
    pub(super) fn spend_credit(&mut self, round: &Round, settings: &GroupPlan) -> u64 {
        let max_credit = settings.move_bytes.saturating_mul(CREDIT_FACTOR);
        let credit = (self.credit_bytes + round.change_bytes).min(max_credit);
        let spent = credit.min(round.row_bytes);
        self.credit_bytes = credit - spent;
        spent
    }
}

#[cfg(test)]
mod tests {
    use super::Contents::{ChangesAndRows, ChangesOnly};
    use super::FreezeGate::{HeldByBackup, LackedVoters, Open};
    use super::NextStep::{AwaitRateLimit, Continue, CountSetback, Freeze, Idle, RecheckVoters};
    use super::Remaining::{Changes, Nothing, Rows};
    use super::*;

    /// Up to 50 bytes of changes are a light load.
    const FROZEN_BYTES: u64 = 100;

    /// A round in the last phase of a copy.
    const CHANGES: Round =
        Round { requested: ChangesAndRows, change_bytes: 400, row_bytes: 0, remaining: Changes };

    /// The requested contents, the bytes of changes, the bytes of rows, what remains, the gate, and the expected step.
    type Case = (Contents, u64, u64, Remaining, FreezeGate, NextStep);

    fn check(table: &[Case]) {
        for &(requested, change_bytes, row_bytes, remaining, gate, expected) in table {
            let round = Round { requested, change_bytes, row_bytes, remaining };
            assert_eq!(next_step(&round, gate, FROZEN_BYTES), expected, "{round:?}, {gate:?}");
        }
    }

    #[test]
    fn the_source_freezes_only_after_a_small_complete_round_outside_a_backup() {
        check(&[
            (ChangesAndRows, 0, 0, Nothing, Open, Freeze),
            (ChangesAndRows, 50, 900, Nothing, Open, Freeze),
            (ChangesOnly, 50, 0, Nothing, Open, Freeze),
            (ChangesAndRows, 50, 0, Nothing, LackedVoters, Freeze),
            (ChangesAndRows, 51, 900, Nothing, Open, Continue),
            (ChangesAndRows, 0, 900, Rows, Open, Continue),
            (ChangesAndRows, 0, 900, Changes, Open, Continue),
            (ChangesAndRows, 0, 900, Nothing, HeldByBackup, Continue),
        ]);
    }

    #[test]
    fn a_copy_pauses_only_after_a_round_with_no_rows_and_few_changes() {
        check(&[
            (ChangesOnly, 50, 0, Rows, Open, AwaitRateLimit),
            (ChangesOnly, 0, 0, Rows, HeldByBackup, AwaitRateLimit),
            (ChangesOnly, 51, 0, Rows, Open, Continue),
            (ChangesAndRows, 50, 0, Changes, Open, Idle),
            (ChangesAndRows, 50, 0, Nothing, HeldByBackup, Idle),
            (ChangesAndRows, 51, 0, Nothing, HeldByBackup, Continue),
        ]);
    }

    #[test]
    fn a_round_is_a_setback_only_if_the_clients_are_what_prevents_the_freeze() {
        check(&[
            (ChangesAndRows, 51, 0, Nothing, Open, CountSetback),
            (ChangesAndRows, 900, 900, Rows, Open, CountSetback),
            (ChangesAndRows, 899, 900, Rows, Open, Continue),
            (ChangesOnly, 900, 0, Changes, Open, CountSetback),
            (ChangesOnly, 900, 0, Rows, Open, Continue),
            (ChangesAndRows, 900, 0, Changes, HeldByBackup, Continue),
            (ChangesAndRows, 900, 0, Changes, LackedVoters, Continue),
        ]);
    }

    #[test]
    fn missing_voters_are_checked_again_after_any_complete_round() {
        check(&[
            (ChangesAndRows, 900, 0, Nothing, LackedVoters, RecheckVoters { is_setback: true }),
            (ChangesOnly, 900, 0, Nothing, LackedVoters, RecheckVoters { is_setback: true }),
            (ChangesAndRows, 51, 900, Nothing, LackedVoters, RecheckVoters { is_setback: false }),
            (ChangesAndRows, 51, 900, Rows, LackedVoters, Continue),
        ]);
    }

    #[test]
    fn a_backup_closes_the_gate_whatever_the_voters() {
        let table = [
            (HoldState::Absent, false, Open),
            (HoldState::Expired, false, Open),
            (HoldState::Absent, true, LackedVoters),
            (HoldState::Held, false, HeldByBackup),
            (HoldState::Held, true, HeldByBackup),
        ];
        for (hold, lacked_voters, expected) in table {
            let catch_up = CatchUp { lacked_voters, ..CatchUp::default() };
            assert_eq!(catch_up.freeze_gate(hold), expected, "{hold:?}, {lacked_voters}");
        }
    }

    #[test]
    fn setbacks_slow_the_writers_before_they_count_towards_giving_up() {
        let mut catch_up = CatchUp::default();
        for expected_ms in [1, 2, 4, 8, 16, 32, 64, 128, 256, 512, 1_024, 2_048, 4_000] {
            catch_up.count(Setback::Outrun);
            assert_eq!((catch_up.write_interval().as_millis(), catch_up.setback_points), (expected_ms, 0));
        }
        catch_up.count(Setback::Outrun);
        assert_eq!((catch_up.write_interval(), catch_up.setback_points), (Duration::from_secs(4), 1));
    }

    #[test]
    fn a_setback_slows_the_writers_by_as_much_as_they_have_written_too_much() {
        // The bytes of changes, of rows and of the new backlog, and the interval after two setbacks.
        let table = [(51, 0, 0, 2), (200, 0, 0, 8), (100, 0, 100, 8), (9_000, 0, 0, 16), (900, 600, 0, 3)];
        for (change_bytes, row_bytes, backlog_bytes, expected_ms) in table {
            let round = Round { change_bytes, row_bytes, ..CHANGES };
            let mut catch_up = CatchUp::default();
            catch_up.record_backlog(&round, backlog_bytes, FROZEN_BYTES);
            catch_up.count(Setback::Outrun);
            catch_up.count(Setback::Outrun);
            assert_eq!(catch_up.write_interval().as_millis(), expected_ms, "{round:?}, {backlog_bytes}");
        }
    }

    #[test]
    fn a_backlog_is_draining_if_more_than_a_quarter_of_a_round_goes_towards_it() {
        let mut catch_up = CatchUp::default();
        for (backlog_bytes, is_draining) in
            [(900, false), (1_000, false), (900, false), (799, true), (0, true), (0, false)]
        {
            assert_eq!(
                catch_up.record_backlog(&CHANGES, backlog_bytes, FROZEN_BYTES),
                is_draining,
                "{backlog_bytes} bytes"
            );
        }
    }

    #[test]
    fn a_new_pace_is_not_judged_by_the_changes_that_were_written_before_it() {
        let mut catch_up = CatchUp::default();
        catch_up.count(Setback::Outrun);
        assert!(catch_up.record_backlog(&CHANGES, 1_000, FROZEN_BYTES));
        assert!(!catch_up.record_backlog(&CHANGES, 2_000, FROZEN_BYTES));
    }

    #[test]
    fn the_writers_speed_up_unless_the_freeze_is_near() {
        let table = [
            (ChangesAndRows, 400, 900, Rows, Open, true),
            (ChangesAndRows, 500, 900, Rows, Open, false),
            (ChangesOnly, 50, 0, Rows, Open, true),
            (ChangesOnly, 51, 0, Rows, Open, false),
            (ChangesAndRows, 50, 900, Nothing, Open, false),
            (ChangesAndRows, 50, 0, Changes, Open, false),
            (ChangesAndRows, 50, 0, Nothing, HeldByBackup, true),
            (ChangesAndRows, 51, 0, Nothing, HeldByBackup, false),
        ];
        for (requested, change_bytes, row_bytes, remaining, gate, is_eased) in table {
            let round = Round { requested, change_bytes, row_bytes, remaining };
            let mut catch_up = CatchUp::default();
            catch_up.count(Setback::Outrun);
            catch_up.ease_pace(&round, Duration::from_millis(10), gate, FROZEN_BYTES);
            assert_eq!(catch_up.write_interval().is_zero(), is_eased, "{round:?}, {gate:?}");
        }
    }

    #[test]
    fn at_the_slowest_pace_worse_setbacks_end_a_copy_sooner() {
        for (setback, limit) in
            [(Setback::Outrun, 300), (Setback::FailedFreeze, 15), (Setback::JournalLost, 3)]
        {
            let mut catch_up = CatchUp::default();
            while !catch_up.is_at_slowest_pace() {
                catch_up.count(Setback::Outrun);
            }
            for count in 1..=limit {
                catch_up.count(setback);
                assert_eq!(catch_up.should_give_up(), count == limit, "{count} times {setback:?}");
            }
        }
    }

    #[test]
    fn each_byte_of_changes_exempts_one_byte_of_rows_from_the_rate_limit() {
        // A page has 1,000 bytes, and the credit is limited to 128,000.
        let settings = GroupPlan::deferred().move_at_once(2_000);
        let mut catch_up = CatchUp::default();
        let rounds = [
            (0, 500, 0, false),
            (300, 500, 300, false),
            (1_500, 500, 500, true),
            (0, 1, 1, false),
            (500_000, 200_000, 128_000, false),
        ];
        for (change_bytes, row_bytes, exempt_bytes, has_page) in rounds {
            let round = Round { requested: ChangesAndRows, change_bytes, row_bytes, remaining: Rows };
            assert_eq!(catch_up.spend_credit(&round, &settings), exempt_bytes, "{round:?}");
            assert_eq!(catch_up.has_credit_for_a_page(&settings), has_page, "{round:?}");
        }
    }
}
