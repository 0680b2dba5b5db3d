//! Finds the times without an acknowledged write, and the faults that were active then. Reads do not count,
//! because a lease or a follower may answer them while nothing can be written.

use super::inflict::Inflicted;
use crate::history::{Op, Operation, Outcome};

/// Windows shorter than this are not listed.
pub const LISTED_NS: u64 = 1_000_000_000;

/// How long a fault may have effects after its nodes serve again. Clients must reconnect and find the leader.
const AFTERMATH_NS: u64 = 2_000_000_000;

/// The longest part of a window that may pass without an active fault. An election takes a second or two, and
/// a restart of all nodes on a busy machine has taken ten.
pub const TOLERATED_NS: u64 = 30_000_000_000;

/// A time without an acknowledged write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Window {
    /// When the last write before it was acknowledged.
    pub begin_ns: u64,
    /// When the first one after it was.
    pub end_ns: u64,
}

impl Window {
    /// How long it was, in milliseconds.
    pub fn ms(&self) -> u64 {
        (self.end_ns - self.begin_ns) / 1_000_000
    }

    /// How much of it passed without an active fault. `faults` must be sorted by their beginning.
    pub fn unexplained_ns(&self, faults: &[Inflicted]) -> u64 {
        let (mut unexplained, mut at) = (0, self.begin_ns);
        for fault in faults {
            unexplained += fault.begin_ns.min(self.end_ns).saturating_sub(at);
            at = at.max(fault.healed_ns);
        }
        unexplained + self.end_ns.saturating_sub(at)
    }
}

/// When writes were acknowledged.
pub fn written<'a>(operations: impl IntoIterator<Item = &'a Operation>) -> Vec<u64> {
    let is_written = |operation: &&Operation| operation.op != Op::Get && operation.outcome == Outcome::Ok;
    operations.into_iter().filter(is_written).filter_map(|operation| operation.return_ns).collect()
}

/// The times between acknowledgements, in order. `times` need not be in order; `until` is when the run was
/// over.
pub fn windows(mut times: Vec<u64>, begin: u64, until: u64) -> Vec<Window> {
    times.retain(|time| (begin..=until).contains(time));
    times.extend([begin, until]);
    times.sort_unstable();
    times.windows(2).map(|pair| Window { begin_ns: pair[0], end_ns: pair[1] }).collect()
}

/// The faults that were active in the window, or shortly before it.
pub fn causes<'a>(window: &Window, faults: &'a [Inflicted]) -> Vec<&'a Inflicted> {
    let meets = |fault: &&Inflicted| {
        fault.begin_ns <= window.end_ns && fault.end_ns.saturating_add(AFTERMATH_NS) >= window.begin_ns
    };
    faults.iter().filter(meets).collect()
}

#[cfg(test)]
mod tests {
    use super::super::fault::Kind;
    use super::*;

    #[test]
    fn a_window_lies_between_two_acknowledgements_and_at_both_ends() {
        let found = windows(vec![30, 10, 12, 99], 5, 50);
        let found: Vec<(u64, u64)> = found.iter().map(|window| (window.begin_ns, window.end_ns)).collect();
        assert_eq!(found, [(5, 10), (10, 12), (12, 30), (30, 50)]);
        assert_eq!(windows(Vec::new(), 5, 50).len(), 1);
    }

    const SECOND: u64 = 1_000_000_000;

    /// A fault that was undone at the second `healed`, and whose nodes served again at the second `end`.
    fn fault(begin: u64, healed: u64, end: u64) -> Inflicted {
        let [begin_ns, healed_ns, end_ns] = [begin, healed, end].map(|second| second * SECOND);
        Inflicted { kind: Kind::Kill, what: String::new(), begin_ns, healed_ns, end_ns }
    }

    #[test]
    fn a_window_belongs_to_what_went_on_in_it_or_just_before() {
        let faults = [fault(1, 1, 2), fault(5, 6, 9), fault(14, 15, 16), fault(30, 30, 31)];
        let window = Window { begin_ns: 10 * SECOND, end_ns: 15 * SECOND };
        let found: Vec<u64> = causes(&window, &faults).iter().map(|fault| fault.begin_ns / SECOND).collect();
        assert_eq!(found, [5, 14]);
    }

    #[test]
    fn a_fault_explains_a_window_only_until_it_is_healed() {
        let window = Window { begin_ns: 10 * SECOND, end_ns: 50 * SECOND };
        let unexplained = |faults: &[Inflicted]| window.unexplained_ns(faults) / SECOND;
        assert_eq!(unexplained(&[]), 40);
        assert_eq!(unexplained(&[fault(1, 2, 60), fault(55, 56, 57)]), 40);
        assert_eq!(unexplained(&[fault(5, 60, 60)]), 0);
        // Faults are active from 12 to 20 and from 30 to 35. The overlap counts once.
        assert_eq!(unexplained(&[fault(12, 20, 50), fault(13, 15, 15), fault(30, 35, 50)]), 27);
    }
}
