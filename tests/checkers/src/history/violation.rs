//! A part of a history that has no order, and how it is shown.

use std::fmt;

use super::operation::Operation;
use super::search::Verdict;
use super::shrink::{Part, shrink};

/// Operations on one key that have no order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The key.
    pub key: String,
    /// The operations, in the order of their calls. They are few, and mostly each of them is needed.
    pub operations: Vec<Operation>,
    /// Whether they have no order whatever value the key had before them. Otherwise they have none because
    /// the key was absent.
    pub anything_before: bool,
    /// The number of all operations on the key.
    pub of: usize,
}

impl Violation {
    /// Finds a violation near the instant `at` among the operations on `key`. `verdict` is that of the search
    /// over all of them. Returns `None` if that search was given up and no violation is found either.
    pub(super) fn find(key: &str, operations: &[&Operation], at: u64, verdict: Verdict) -> Option<Self> {
        let Part { operations: few, anything_before } = shrink(operations, at, verdict)?;
        let few = few.into_iter().cloned().collect();
        Some(Self { key: key.to_owned(), operations: few, anything_before, of: operations.len() })
    }
}

impl std::error::Error for Violation {}

/// The largest width of the picture that shows when the operations ran, in characters.
const WIDTH_MAX: usize = 60;

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { key, operations, anything_before, of } = self;
        writeln!(
            f,
            "not linearizable: key {key:?}. No order of these {} of its {of} operations",
            operations.len()
        )?;
        writeln!(
            f,
            "explains what they returned, {}.",
            match anything_before {
                true => "whatever the register held before them",
                false => "the key being absent at first",
            }
        )?;
        let picture = Timeline::new(operations);
        for operation in operations {
            let (call, until) = (picture.since(operation.call_ns), operation.return_ns);
            let until = until.map_or("never".to_owned(), |until| picture.since(until));
            let client = operation.client;
            writeln!(
                f,
                "  {}  {call:>13} {until:>13}  client {client:<4} {operation}",
                picture.bar(operation)
            )?;
        }
        write!(
            f,
            "  (call and return in microseconds after the first call; the picture keeps order, not distance)"
        )
    }
}

/// The calls and returns, in their order.
struct Timeline {
    instants: Vec<u64>,
}

impl Timeline {
    fn new(operations: &[Operation]) -> Self {
        let both = |operation: &Operation| [Some(operation.call_ns), operation.return_ns];
        let mut instants: Vec<u64> = operations.iter().flat_map(both).flatten().collect();
        instants.sort_unstable();
        instants.dedup();
        Self { instants }
    }

    /// Formats the microseconds since the first call.
    fn since(&self, instant: u64) -> String {
        let nanoseconds = instant - self.instants[0];
        format!("{}.{:03}", nanoseconds / 1_000, nanoseconds % 1_000)
    }

    fn width(&self) -> usize {
        (3 * self.instants.len()).min(WIDTH_MAX)
    }

    fn column(&self, instant: u64) -> usize {
        let place = self.instants.partition_point(|other| *other < instant);
        place * self.width() / self.instants.len()
    }

    fn bar(&self, operation: &Operation) -> String {
        let from = self.column(operation.call_ns);
        let (until, end) = match operation.return_ns {
            Some(returned) => (self.column(returned).max(from + 1), ']'),
            None => (self.width(), '>'),
        };
        let line = format!("{}[{}{end}", " ".repeat(from), "=".repeat(until - from - 1));
        format!("{line:<width$}", width = self.width() + 1)
    }
}
