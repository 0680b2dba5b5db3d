//! Formats the result of `usage`: a tree of prefixes for each table, then the groups, then what is missing.

use std::cmp::Reverse;

use openraft_client::shared::usage::{Amount, GroupUsage, TableTally, UsageQuery};
use openraft_logs::{Names, printable};

use super::Usage;
use crate::grid::{Grid, listed_nodes, percent, size};
use crate::spoken::{comma_separated, wrapped};

/// How many groups that could not be read are named.
const MAX_GROUPS_NAMED: usize = 50;

pub(super) fn describe(usage: &Usage, query: &UsageQuery, names: &Names, limit: usize) -> String {
    let notes = wrapped(&names.annotate(&notes(usage, query)));
    let mut sections = vec![tables(usage, query, limit), groups(&usage.groups, limit), notes];
    sections.retain(|section| !section.is_empty());
    sections.join("\n")
}

fn tables(usage: &Usage, query: &UsageQuery, limit: usize) -> String {
    let mut tables: Vec<_> = usage.tally.tables.iter().collect();
    if tables.is_empty() {
        return String::new();
    }
    tables.sort_by_key(|(_, table)| Reverse(table.total.bytes));
    let mut total = Amount::default();
    for (_, table) in &tables {
        total.add(table.total);
    }

    let mut grid = Grid::new(&["size", "share", "rows", "table and prefix"]);
    for (name, table) in tables {
        grid.add(amount_row(table.total, total, printable(name)));
        for prefix in largest_prefixes(table, query, limit) {
            let indent = "  ".repeat(query.prefixes_of(prefix).len());
            grid.add(amount_row(table.prefixes[prefix], total, indent + &printable(prefix)));
        }
        if table.prefixes.len() > limit {
            let more = "  (raise the limit for smaller prefixes)".to_owned();
            grid.add(vec![String::new(), String::new(), String::new(), more]);
        }
    }
    grid.add(amount_row(total, total, "total, for one replica of each group".to_owned()));
    grid.lines()
}

fn amount_row(amount: Amount, total: Amount, name: String) -> Vec<String> {
    let share = amount.bytes as f64 / total.bytes.max(1) as f64;
    vec![size(amount.bytes), percent(share), amount.rows.to_string(), name]
}

/// The `limit` largest prefixes. Each is followed by those below it, and the larger of two siblings comes first.
fn largest_prefixes<'a>(table: &'a TableTally, query: &UsageQuery, limit: usize) -> Vec<&'a str> {
    let mut prefixes: Vec<&str> = table.prefixes.keys().map(String::as_str).collect();
    prefixes.sort_by_key(|prefix| Reverse(table.prefixes[*prefix].bytes));
    prefixes.truncate(limit);
    prefixes.sort_by_cached_key(|prefix| place_in_tree(table, query, prefix));
    prefixes
}

/// The size and the text of each level of `prefix`.
fn place_in_tree<'a>(
    table: &TableTally,
    query: &UsageQuery,
    prefix: &'a str,
) -> Vec<(Reverse<u64>, &'a str)> {
    let mut place = Vec::new();
    for level in query.prefixes_of(prefix) {
        let bytes = table.prefixes.get(level).map_or(0, |amount| amount.bytes);
        place.push((Reverse(bytes), level));
    }
    place
}

fn groups(groups: &[GroupUsage], limit: usize) -> String {
    let mut read: Vec<_> = groups.iter().filter(|group| group.error.is_none()).collect();
    // If an application lists its rows but reports no size, this table would add nothing.
    if read.iter().all(|group| group.has_breakdown && group.bytes.is_none()) {
        return String::new();
    }
    read.sort_by_key(|group| Reverse(group.bytes));
    let title = if read.len() > limit {
        format!("largest {limit} of {} groups", read.len())
    } else {
        "group".to_owned()
    };
    let mut grid = Grid::new(&["reported size", "on disk", &title]);
    for group in read.iter().take(limit) {
        let bytes = group.bytes.map_or("unknown".to_owned(), size);
        grid.add(vec![bytes, group.disk_bytes.map_or("-".to_owned(), size), group.group.to_string()]);
    }
    grid.lines()
}

fn notes(usage: &Usage, query: &UsageQuery) -> String {
    let mut text = breakdown_note(usage, query).to_owned();
    if usage.groups.iter().any(|group| group.has_breakdown && group.bytes.is_some()) {
        text += "A group's reported size is its own estimate, as used for balancing. It can differ from the sum of its rows.\n";
    }
    if usage.tally.tables.values().any(|table| table.is_approximate) {
        text += "There were too many prefixes to track, so their figures may be too low. Those of the tables are exact. \
                 To track fewer, choose a prefix or a lower depth.\n";
    }
    let unread: Vec<u64> =
        usage.groups.iter().filter(|group| group.error.is_some()).map(|group| group.group).collect();
    if !unread.is_empty() {
        let named = comma_separated(&unread[..unread.len().min(MAX_GROUPS_NAMED)]).replace(',', ", ");
        let more = if unread.len() > MAX_GROUPS_NAMED { " and more" } else { "" };
        text += &format!("Groups that could not be read: {named}{more}. --json has the reason for each.\n");
    }
    if !usage.silent_nodes.is_empty() {
        let silent = listed_nodes(&Vec::from_iter(usage.silent_nodes.iter().copied()));
        text += &format!("No answer from {silent}. A group that no other member knows is missing here.\n");
    }
    text
}

/// Says why there are no prefixes, if there are none.
fn breakdown_note(usage: &Usage, query: &UsageQuery) -> &'static str {
    let tables = &usage.tally.tables;
    let mut read_groups = usage.groups.iter().filter(|group| group.error.is_none());
    if read_groups.any(|group| !group.has_breakdown) {
        "There is no breakdown by table and prefix for a state in memory or in the application's own database, unless \
         the application implements `scan_usage`.\n"
    } else if usage.tally.read.rows == 0 {
        "No rows were found.\n"
    } else if tables.is_empty() {
        "No rows match. Run this without a table and a prefix to see which exist.\n"
    } else if query.depth > 0 && !query.lists_keys && tables.values().all(|table| table.prefixes.is_empty()) {
        "No key has a further level. See --help for how to list single keys, or to split them at other separators.\n"
    } else {
        ""
    }
}

#[cfg(test)]
mod tests {
    use openraft_client::UsageScan;

    use super::*;

    #[test]
    fn each_prefix_is_followed_by_those_below_it_largest_first() {
        let query = UsageQuery::default();
        let mut scan = UsageScan::new(query.clone(), Vec::new());
        for (key, bytes) in [("a/x/1", 30), ("b/x/1", 20), ("b/y/1", 25), ("c/x/1", 5), ("flat", 20)] {
            scan.count("rows", key.as_bytes(), bytes);
        }
        let usage = Usage { tally: scan.into_tally(), ..Usage::default() };
        let expected = [
            " size  share  rows  table and prefix",
            "100 B   100%     5  rows",
            " 45 B    45%     2    b/",
            " 25 B    25%     1      b/y/",
            " 20 B    20%     1      b/x/",
            " 30 B    30%     1    a/",
            " 30 B    30%     1      a/x/",
            "                      (raise the limit for smaller prefixes)",
            "100 B   100%     5  total, for one replica of each group",
        ];
        assert_eq!(Vec::from_iter(describe(&usage, &query, &Names::default(), 5).lines()), expected);
    }
}
