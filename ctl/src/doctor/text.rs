//! The lines in which `doctor` and `recover` show what a directory holds.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use openraft_node::{Examination, LogId};

/// How many groups are named in one line, and how many lines a list has. JSON has all.
const MAX_GROUPS_NAMED: usize = 12;
const MAX_LINES_LISTED: usize = 20;

pub(crate) fn entry(id: Option<LogId<u64>>) -> String {
    id.map_or("none".to_owned(), |id| format!("{} (term {})", id.index, id.leader_id.term))
}

/// Names the groups with these numbers, of which there is at least one.
pub(crate) fn groups(numbers: &[u64]) -> String {
    let named: Vec<_> = numbers.iter().take(MAX_GROUPS_NAMED).map(u64::to_string).collect();
    match numbers.len() {
        1 => format!("group {}", named[0]),
        ..=MAX_GROUPS_NAMED => format!("groups {}", named.join(", ")),
        all => format!("groups {} and {} more", named.join(", "), all - MAX_GROUPS_NAMED),
    }
}

/// A line for each sentence, after `lead`.
pub(crate) fn list(lead: &str, sentences: &[String]) -> String {
    let mut text: String =
        sentences.iter().take(MAX_LINES_LISTED).map(|sentence| format!("  {lead}{sentence}\n")).collect();
    if sentences.len() > MAX_LINES_LISTED {
        let _ = writeln!(text, "  {lead}and {} more; --json shows all", sentences.len() - MAX_LINES_LISTED);
    }
    text
}

/// One line for each group besides the group 0.
pub(crate) fn other_groups(found: &Examination) -> String {
    let mut text = String::new();
    for group in found.groups.iter().filter(|group| group.group != 0) {
        let voters = group.members.iter().filter(|member| member.voter).map(|member| member.id.to_string());
        let members = match voters.collect::<Vec<_>>() {
            _ if group.has_ended => "left or destroyed".to_owned(),
            voters if voters.is_empty() => "no members known".to_owned(),
            voters => format!("voters {}", voters.join(",")),
        };
        let last = entry(group.last_log_id.max(group.snapshot));
        let _ = writeln!(text, "  group {:<9} up to {last}, {members}", group.group);
    }
    text
}

/// Names the states on disk that were not read. Empty if there are none.
pub(crate) fn unexamined(found: &Examination) -> String {
    let unread =
        found.groups.iter().filter(|group| group.state.as_ref().is_some_and(|state| !state.examined));
    let numbers: Vec<_> = unread.map(|group| group.group).collect();
    if numbers.is_empty() {
        return String::new();
    }
    format!(
        "  Not examined: the on-disk state of {}.\n  Only the application's own binary can read it.\n",
        groups(&numbers)
    )
}

/// Lists the damage. A finding that applies to several groups is listed once.
pub(crate) fn corruption(found: &Examination) -> String {
    let mut places = BTreeMap::<&str, Vec<u64>>::new();
    for group in &found.groups {
        group.damage.iter().for_each(|what| places.entry(what).or_default().push(group.group));
    }
    let mut places: Vec<_> =
        places.into_iter().filter(|(what, _)| !found.damage.iter().any(|said| said == what)).collect();
    places.sort_by_key(|(_, numbers)| numbers[0]);
    let of_groups = places.into_iter().map(|(what, numbers)| match found.groups.len() {
        1 => what.to_owned(),
        _ => format!("{}: {what}", groups(&numbers)),
    });
    list("Corrupt: ", &found.damage.iter().cloned().chain(of_groups).collect::<Vec<_>>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hundreds_of_groups_take_a_line_and_hundreds_of_sentences_a_screen() {
        assert_eq!((groups(&[7]), groups(&[7, 8])), ("group 7".to_owned(), "groups 7, 8".to_owned()));
        assert!(groups(&Vec::from_iter(1..=300)).ends_with("11, 12 and 288 more"));
        let text = list("", &vec!["damage".to_owned(); 300]);
        assert!(text.lines().count() == MAX_LINES_LISTED + 1 && text.contains("280 more"), "{text}");
    }
}
