//! Which differences between two lists break a program.

use std::collections::BTreeSet;

use crate::list::{CLOSED, NEEDS};

/// A trait of a release, and a later one that all its implementors have, with the same associated types. An
/// item may ask for the second instead of the first. `node/tests/node/handles.rs` compiles a program that
/// relies on this.
const LOOSENED: (&str, &str) = ("openraft_client::App", "openraft_client::Protocol");

/// Says for each break what it is. A line may be added, but not removed. For what a closed item needs, it is
/// the other way round.
pub fn breaks(promised: &BTreeSet<String>, today: &BTreeSet<String>) -> Vec<String> {
    let is_lost = |line: &&String| need(line).is_none() && !today.contains(&loosened(line));
    let lost = promised.difference(today).filter(is_lost).map(|line| match line.strip_prefix(CLOSED) {
        Some(path) => format!("no longer closed, so programs cannot write or match all of it: {path}"),
        None => format!("removed or changed: {line}"),
    });
    let needs = today.difference(promised).filter_map(|line| need(line));
    let added =
        needs.filter(|(path, _)| promised.contains(&format!("{CLOSED}{path}"))).map(|(path, name)| {
            format!("new in a closed item, and programs would have to name it: {path}::{name}")
        });
    lost.chain(added).collect()
}

/// The closed item and the name that it needs, if the line is of that kind.
fn need(line: &str) -> Option<(&str, &str)> {
    line.strip_prefix(CLOSED)?.split_once(NEEDS)
}

/// The line as it would be if its parameter `A` had the looser bound.
fn loosened(line: &str) -> String {
    let (strict, loose) = LOOSENED;
    line.replace(&format!("<A: {strict}>"), &format!("<A: {loose}>"))
        .replace(&format!("<A as {strict}>"), &format!("<A as {loose}>"))
}
