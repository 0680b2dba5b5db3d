//! `Waste`: decides when a store reclaims the unused space in its file.

use crate::view::Sizes;

/// After a rewrite, the next one waits for this many flushes and ticks, or until many rows are gone.
const STEPS_BETWEEN_REWRITES: u32 = 256;
/// The wait after a rewrite that ran out of space. It is shorter, because other stores may have needed that
/// space only temporarily, for their own rewrites.
const STEPS_AFTER_SHORTAGE: u32 = 16;
/// The pages that a flush has replaced are free after this many more commits.
const COMMITS_TO_FREE_PAGES: u32 = 2;

#[derive(Clone, Copy)]
pub(crate) enum Space {
    Plenty,
    Short,
}

pub(crate) struct Waste {
    flush_bytes: u64,
    /// The bytes in use when the last rewrite began.
    rewritten_bytes: u64,
    /// The flushes and ticks until the next rewrite is allowed.
    steps_left: u32,
    /// The number of empty commits since the last flush.
    empty_commits: u32,
}

impl Waste {
    pub(crate) fn new(flush_bytes: u64) -> Self {
        Self { flush_bytes, rewritten_bytes: 0, steps_left: 0, empty_commits: 0 }
    }

    pub(crate) fn record_tick(&mut self) {
        self.steps_left = self.steps_left.saturating_sub(1);
    }

    pub(crate) fn record_flush(&mut self) {
        self.record_tick();
        self.empty_commits = 0;
    }

    pub(crate) fn record_empty_commit(&mut self) {
        self.empty_commits += 1;
    }

    pub(crate) fn record_rewrite(&mut self, sizes: Sizes) {
        self.rewritten_bytes = sizes.in_use;
        self.steps_left = STEPS_BETWEEN_REWRITES;
    }

    pub(crate) fn record_shortage(&mut self) {
        self.steps_left = STEPS_AFTER_SHORTAGE;
    }

    /// Steady writes need up to three versions of each page, so a file normally keeps them. When space is
    /// short, the log and the other stores need it more.
    pub(crate) fn calls_for_rewrite(&self, Sizes { allocated, in_use, .. }: Sizes, space: Space) -> bool {
        let (tolerated, much_smaller) = match space {
            Space::Plenty => (4 * (self.flush_bytes + in_use), self.rewritten_bytes / 2),
            Space::Short => (self.flush_bytes / 8 + in_use + in_use / 2, self.rewritten_bytes / 4 * 3),
        };
        allocated > tolerated && (self.steps_left == 0 || in_use < much_smaller)
    }

    /// Whether an empty commit may free many pages. A node that refuses writes for lack of them makes no
    /// other commit.
    pub(crate) fn calls_for_empty_commit(&self, sizes: Sizes) -> bool {
        let held = sizes.allocated - sizes.in_use - sizes.free;
        held > self.flush_bytes / 4 && self.empty_commits < COMMITS_TO_FREE_PAGES
    }
}

#[cfg(test)]
mod tests {
    use super::Space::*;
    use super::*;

    fn is_due(waste: &Waste, allocated: u64, in_use: u64, space: Space) -> bool {
        waste.calls_for_rewrite(Sizes { allocated, in_use, ..Sizes::default() }, space)
    }

    #[test]
    fn a_file_that_grows_again_at_once_is_not_rewritten_again_at_once() {
        let mut waste = Waste::new(25);
        assert!(!is_due(&waste, 500, 100, Plenty) && is_due(&waste, 501, 100, Plenty));
        assert!(!is_due(&waste, 153, 100, Short) && is_due(&waste, 154, 100, Short));
        waste.record_rewrite(Sizes { in_use: 100, ..Sizes::default() });
        assert!(!is_due(&waste, 900, 50, Plenty) && is_due(&waste, 900, 49, Plenty));
        assert!(!is_due(&waste, 900, 75, Short) && is_due(&waste, 900, 74, Short));
        (0..STEPS_BETWEEN_REWRITES).for_each(|_| waste.record_flush());
        assert!(is_due(&waste, 900, 100, Plenty));
    }
}
