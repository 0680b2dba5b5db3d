//! `CreationWindow`: how many replicas of new groups this node creates at a time.
//!
//! A new group is awake until all its replicas vote. With too many of them, a node that is starved of processor time answers
//! so late that none ever gets there. So the window starts small, grows while the node keeps up, and shrinks while it does not.

const SIZE_MIN: usize = 2;
const SIZE_INITIAL: usize = 16;
const SIZE_MAX: usize = 512;

/// Whether this node gets the processor time that it needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Processor {
    Sufficient,
    Starved,
}

pub(super) struct CreationWindow {
    size: usize,
    /// Whether the window has limited the last round.
    pub(super) was_filled: bool,
}

impl Default for CreationWindow {
    fn default() -> Self {
        Self { size: SIZE_INITIAL, was_filled: false }
    }
}

impl CreationWindow {
    pub(super) fn size(&self) -> usize {
        self.size
    }

    /// Adapts the size before a round.
    pub(super) fn adapt(&mut self, processor: Processor) {
        self.size = match processor {
            Processor::Starved => (self.size / 2).max(SIZE_MIN),
            Processor::Sufficient if self.was_filled => (self.size * 2).min(SIZE_MAX),
            Processor::Sufficient => SIZE_INITIAL,
        };
    }
}

#[cfg(test)]
mod tests {
    use super::Processor::{Starved, Sufficient};
    use super::*;

    #[test]
    fn the_window_doubles_while_it_is_the_limit_and_halves_while_the_node_is_starved() {
        let mut window = CreationWindow::default();
        let mut sizes = |processor, was_filled, rounds| {
            let mut sizes = Vec::new();
            window.was_filled = was_filled;
            for _ in 0..rounds {
                window.adapt(processor);
                sizes.push(window.size());
            }
            sizes
        };
        assert_eq!(sizes(Sufficient, true, 6), [32, 64, 128, 256, 512, 512]);
        assert_eq!(sizes(Starved, true, 9), [256, 128, 64, 32, 16, 8, 4, 2, 2]);
        assert_eq!(sizes(Sufficient, true, 2), [4, 8]);
        assert_eq!(sizes(Sufficient, false, 2), [16, 16]);
    }
}
