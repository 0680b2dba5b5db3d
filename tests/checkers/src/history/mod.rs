//! Checks whether histories of operations on a key-value store are linearizable.
//!
//! A history has the call, the return and the outcome of each operation. It is linearizable if each operation
//! can take effect at one instant between its call and its return, so that a single register would have
//! returned the same. Each key is a register of its own. An operation of unknown outcome may take effect at
//! any time after its call, or never. An operation that has failed never takes effect. But if a cas has
//! failed because of its condition and returned the value that it found, the key had this value at some
//! instant.
//!
//! - [`operation`]: one operation, and histories as lines of JSON.
//! - `register`: the operations on one key, and what follows from which operation saw which value.
//! - `search`: looks for an order of the operations.
//! - `shrink`: finds a small part of a history that has no order. [`violation`] shows it.
//!
//! `check-history FILE…` checks files.

pub mod operation;
mod register;
mod search;
mod shrink;
pub mod violation;

use std::collections::BTreeMap;
use std::fmt;

pub use self::operation::{Op, Operation, Outcome, ReadError, read_lines, write_lines};
use self::register::{Register, Start};
use self::search::{Verdict, search_how_far};
pub use self::violation::Violation;

/// The result for a history without a violation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// The number of operations.
    pub operations: usize,
    /// How many of them took effect.
    pub ok: usize,
    /// How many certainly never take effect.
    pub failed: usize,
    /// How many may have taken effect or not.
    pub unknown: usize,
    /// The number of keys.
    pub keys: usize,
    /// The keys for which the search was given up. This happens only because of deletes: without them, a
    /// search is short.
    pub undecided: Vec<String>,
}

impl Summary {
    /// Whether the history is linearizable for certain: the search was given up for no key.
    pub fn is_decided(&self) -> bool {
        self.undecided.is_empty()
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { operations, ok, failed, unknown, keys, undecided } = self;
        let verdict = if self.is_decided() { "linearizable" } else { "undecided" };
        write!(f, "operations={operations} ok={ok} failed={failed} unknown={unknown} keys={keys} ")?;
        write!(f, "undecided={} verdict={verdict}", undecided.len())
    }
}

/// A search is given up after it has tried this many operations, and this many more for each operation on the
/// key. For ordinary histories, the number of tries for each operation is about the number of clients.
const EFFORT: u64 = 50_000_000;
const EFFORT_PER_OPERATION: u64 = 500;

/// Checks a history. The operations may be in any order.
///
/// The search may have been given up for some keys. If that matters, check [`Summary::is_decided`].
///
/// # Errors
/// If the operations on a key have no order. The error has a small part of them that has none.
pub fn check(operations: &[Operation]) -> Result<Summary, Violation> {
    let count = |outcome| operations.iter().filter(|operation| operation.outcome == outcome).count();
    let mut keys: BTreeMap<&str, Vec<&Operation>> = BTreeMap::new();
    for operation in operations {
        keys.entry(&operation.key).or_default().push(operation);
    }
    let mut summary = Summary {
        operations: operations.len(),
        ok: count(Outcome::Ok),
        failed: count(Outcome::Fail),
        unknown: count(Outcome::Unknown),
        keys: keys.len(),
        undecided: Vec::new(),
    };
    for (key, operations) in keys {
        let effort = EFFORT + EFFORT_PER_OPERATION * operations.len() as u64;
        let (verdict, at) = search_how_far(&Register::new(&operations, Start::Absent), effort);
        if verdict == Verdict::Possible {
            continue;
        }
        match Violation::find(key, &operations, at, verdict) {
            Some(violation) => return Err(violation),
            None => summary.undecided.push(key.to_owned()),
        }
    }
    Ok(summary)
}
