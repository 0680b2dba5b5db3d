//! `Hold`: keeps time from passing after a restore, import or recovery, until the clients are back.
//!
//! Such a cluster has a leader long before its clients can reach it, and every deadline that they would renew could run out
//! meanwhile. So ticks report no time until a client's command arrives, but at most for [`HOLD_MAX`] in each term.
//!
//! A later leader must know that the hold is over, or each failover of an idle group would begin a new one. So the marks of the
//! ticks that follow the hold carry a *tag* of the history cut.

use std::time::Duration;

use super::deadlines::Clock;

const HOLD_MAX: Duration = Duration::from_mins(5);
/// The bits of a mark that are random. The others are the tag.
const RANDOM_BITS: u32 = 40;
const RANDOM_MASK: u64 = (1 << RANDOM_BITS) - 1;

#[derive(Debug)]
pub(super) struct Hold {
    /// The index at which the group's history resumed after its last cut.
    resumed_at: u64,
    is_over: bool,
}

impl Hold {
    pub(super) fn after_cut(resumed_at: u64) -> Self {
        Self { resumed_at, is_over: false }
    }

    pub(super) fn is_over(&self) -> bool {
        self.is_over
    }

    pub(super) fn end(&mut self) {
        self.is_over = true;
    }

    /// Whether the hold should end, if the leader reads these `clocks` at the time `now` of its term.
    pub(super) fn is_due_to_end(&self, clocks: &[Clock], now: Duration) -> bool {
        now >= HOLD_MAX || clocks.iter().any(|clock| self.has_resumed(clock))
    }

    /// Whether a command has set one of its deadlines since the cut, or a tick has advanced it.
    fn has_resumed(&self, clock: &Clock) -> bool {
        clock.reading.waiting >= Some(self.resumed_at) || self.has_tag(clock)
    }

    fn has_tag(&self, clock: &Clock) -> bool {
        clock.reading.mark & !RANDOM_MASK == self.tag()
    }

    /// Whether the hold is over, but the next leader could not tell from these `clocks`.
    pub(super) fn has_unrecorded_end(&self, clocks: &[Clock]) -> bool {
        self.is_over && !clocks.iter().any(|clock| self.has_tag(clock))
    }

    /// The mark for the next tick.
    pub(super) fn mark(&self, random: u64) -> u64 {
        let tag = if self.is_over { self.tag() } else { !self.tag() & !RANDOM_MASK };
        tag | random & RANDOM_MASK
    }

    /// Never 0, which is the mark of a clock that has had no tick.
    fn tag(&self) -> u64 {
        (self.resumed_at << 1 | 1) << RANDOM_BITS
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::typed::deadlines::Reading;

    const RESUMED_AT: u64 = 1_800_000_000_000_000;

    fn clock(mark: u64, waiting: Option<u64>) -> [Clock; 1] {
        let reading = Reading { mark, waiting, ..Reading::default() };
        [Clock { table: "leases".to_owned(), slot: None, reading }]
    }

    #[test]
    fn a_hold_ends_with_a_new_deadline_or_its_time_limit() {
        let hold = Hold::after_cut(RESUMED_AT);
        assert!(!hold.is_due_to_end(&clock(0, Some(RESUMED_AT - 1)), HOLD_MAX / 2));
        assert!(hold.is_due_to_end(&clock(0, Some(RESUMED_AT)), Duration::ZERO));
        assert!(hold.is_due_to_end(&clock(7, None), HOLD_MAX));
    }

    #[test]
    fn the_next_leader_continues_a_hold_but_does_not_repeat_one_that_has_ended() {
        let mut hold = Hold::after_cut(RESUMED_AT);
        let during = clock(hold.mark(u64::MAX), None);
        hold.end();
        let afterwards = clock(hold.mark(u64::MAX), None);
        assert!(hold.has_unrecorded_end(&during) && !hold.has_unrecorded_end(&afterwards));

        let of_next_leader = Hold::after_cut(RESUMED_AT);
        assert!(!of_next_leader.is_due_to_end(&during, Duration::ZERO));
        assert!(of_next_leader.is_due_to_end(&afterwards, Duration::ZERO));
        let after_another_cut = Hold::after_cut(RESUMED_AT + 1_000_000);
        assert!(!after_another_cut.is_due_to_end(&afterwards, Duration::ZERO));
    }
}
