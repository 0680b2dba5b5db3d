//! Which differences between two lists break a program.

use std::collections::BTreeSet;

use crate::list::{CLOSED, NEEDS};

/// Says for each break what it is. A line may be added, but not removed. For what a closed item needs, it is the other way round.
pub fn breaks(promised: &BTreeSet<String>, today: &BTreeSet<String>) -> Vec<String> {
    let lost = promised.difference(today).filter(|line| need(line).is_none()).map(|line| {
        match line.strip_prefix(CLOSED) {
            Some(path) => format!("no longer closed, so programs cannot write or match all of it: {path}"),
            None => format!("removed or changed: {line}"),
        }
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
