//! How often the driver and the reconciler check the plan, and how the reconciler backs off when it retries a step.

use std::collections::BTreeMap;
use std::mem::{Discriminant, discriminant};
use std::time::Duration;

use openraft_engine::Timestamp;

use super::recovery::steps::RecoveryStep;
use super::steps::Step;

const PAUSE_MIN: Duration = Duration::from_millis(200);
const BACKOFF_MAX: Duration = Duration::from_secs(30);
/// A round reads the rows of all groups. Pausing this long per group limits that to a few percent of a core.
const PAUSE_PER_GROUP: Duration = Duration::from_micros(50);

/// The pause between two rounds, in a plan with this many `groups`.
pub(crate) fn round_interval(groups: u16) -> Duration {
    PAUSE_MIN.max(PAUSE_PER_GROUP * groups.into())
}

/// Exponential backoff for each group. It applies while the group repeats the same kind of step, and never delays another kind.
#[derive(Default)]
pub(crate) struct Pace {
    last_attempts: BTreeMap<u64, Attempt>,
}

struct Attempt {
    kind: StepKind,
    retry_at: Timestamp,
    backoff: Duration,
}

/// A step without its arguments. Each step of a recovery is a kind of its own.
#[derive(Clone, Copy, PartialEq, Eq)]
enum StepKind {
    Regular(Discriminant<Step>),
    Recovery(Discriminant<RecoveryStep>),
}

impl StepKind {
    fn of(step: &Step) -> Self {
        match step {
            Step::Recover(recovery_step) => Self::Recovery(discriminant(recovery_step)),
            _ => Self::Regular(discriminant(step)),
        }
    }
}

impl Pace {
    /// Whether `group` may attempt `step` now.
    pub(crate) fn allows(&self, group: u64, step: &Step, now: Timestamp) -> bool {
        self.previous_attempt(group, step).is_none_or(|attempt| now >= attempt.retry_at)
    }

    /// Records that `group` attempts `step` now.
    pub(crate) fn record_attempt(&mut self, group: u64, step: &Step, now: Timestamp) {
        // A promotion is refused until the learner has caught up, and should succeed soon after that.
        let backs_off = !matches!(step, Step::Promote(_));
        let backoff = match self.previous_attempt(group, step) {
            Some(previous) if backs_off => BACKOFF_MAX.min(2 * previous.backoff),
            _ => PAUSE_MIN,
        };
        self.last_attempts
            .insert(group, Attempt { kind: StepKind::of(step), retry_at: now + backoff, backoff });
    }

    /// Resets the backoff of the groups that have not retried for a while.
    pub(crate) fn forget_old(&mut self, now: Timestamp) {
        self.last_attempts.retain(|_, attempt| now < attempt.retry_at + BACKOFF_MAX);
    }

    /// The group's last attempt, if that was at the same kind of step.
    fn previous_attempt(&self, group: u64, step: &Step) -> Option<&Attempt> {
        self.last_attempts.get(&group).filter(|attempt| attempt.kind == StepKind::of(step))
    }
}

#[cfg(test)]
mod tests {
    use openraft_engine::ClusterId;

    use super::*;

    #[test]
    fn only_a_retry_of_the_same_kind_of_step_backs_off() {
        let halt = Step::Recover(RecoveryStep::Halt(ClusterId(1)));
        let set_aside = Step::Recover(RecoveryStep::SetAside);
        let promote = Step::Promote([4].into());
        let table = [
            (vec![Step::Open], 200),
            (vec![Step::Open; 3], 800),
            (vec![Step::Open; 20], 30_000),
            (vec![Step::Join(vec![1]), Step::Join(vec![2])], 400),
            (vec![Step::Open, Step::Open, Step::DropEmpty], 200),
            (vec![halt.clone(), halt.clone()], 400),
            (vec![halt, set_aside], 200),
            (vec![promote; 3], 200),
        ];
        for (steps, backoff_ms) in table {
            let mut pace = Pace::default();
            for step in &steps {
                pace.record_attempt(1, step, Timestamp::ZERO);
            }
            let last = steps.last().unwrap();
            let too_early = Timestamp::ZERO + Duration::from_millis(backoff_ms - 1);
            assert!(!pace.allows(1, last, too_early), "{steps:?}");
            assert!(pace.allows(1, last, too_early + Duration::from_millis(1)), "{steps:?}");
            assert!(pace.allows(1, &Step::Found, too_early), "another kind of step after {steps:?}");
            assert!(pace.allows(2, last, too_early), "another group after {steps:?}");
        }
    }
}
