//! Sets of nodes or groups: whether they are a quorum, and how a message names them.

use std::collections::BTreeSet;

/// How many nodes or groups a message lists by number.
const MAX_NAMED: usize = 20;

/// Whether a majority of each set `votes`.
pub(crate) fn is_quorum(voter_sets: &[BTreeSet<u64>], votes: impl Fn(u64) -> bool) -> bool {
    voter_sets.iter().all(|voters| voters.iter().filter(|id| votes(**id)).count() > voters.len() / 2)
}

/// Returns "group 7", "groups 7, 8", and so on. A long list is truncated.
pub(crate) fn named(what: &str, numbers: &BTreeSet<u64>) -> String {
    let first: Vec<String> = numbers.iter().take(MAX_NAMED).map(u64::to_string).collect();
    match numbers.len() {
        1 => format!("{what} {}", first[0]),
        ..=MAX_NAMED => format!("{what}s {}", first.join(", ")),
        all => format!("{what}s {} and {} more", first.join(", "), all - MAX_NAMED),
    }
}

/// Returns "7,8,9", as a query string or an option takes it.
pub(crate) fn comma_separated<'a>(numbers: impl IntoIterator<Item = &'a u64>) -> String {
    let numbers: Vec<String> = numbers.into_iter().map(u64::to_string).collect();
    numbers.join(",")
}
