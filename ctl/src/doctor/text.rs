//! Formats a directory's contents for `doctor` and `recover`.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use openraft_node::{Examination, LogId};

/// How many groups one line names. The JSON output has all of them.
const MAX_GROUPS_NAMED: usize = 12;
/// How many lines a list shows. The JSON output has all of them.
const MAX_LINES_LISTED: usize = 20;

pub(crate) fn entry(id: Option<LogId<u64>>) -> String {
    id.map_or("none".to_owned(), |id| format!("{} (term {})", id.index, id.leader_id.term))
}

/// Names the groups with these `numbers`, which must not be empty.
pub(crate) fn groups(numbers: &[u64]) -> String {
    let named: Vec<_> = numbers.iter().take(MAX_GROUPS_NAMED).map(u64::to_string).collect();
    match numbers.len() {
        1 => format!("group {}", named[0]),
        ..=MAX_GROUPS_NAMED => format!("groups {}", named.join(", ")),
        all => format!("groups {} and {} more", named.join(", "), all - MAX_GROUPS_NAMED),
    }
}

/// Formats one line for each sentence, prefixed with `lead`.
pub(crate) fn list(lead: &str, sentences: &[String]) -> String {
    let mut text: String =
        sentences.iter().take(MAX_LINES_LISTED).map(|sentence| format!("  {lead}{sentence}\n")).collect();
    if sentences.len() > MAX_LINES_LISTED {
        let _ = writeln!(text, "  {lead}and {} more; --json shows all", sentences.len() - MAX_LINES_LISTED);
    }
    text
}

/// Formats one line for each group other than group 0.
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

/// Names the on-disk states that were not read. Returns an empty string if there are none.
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

/// Lists the corruption. A finding that applies to several groups is listed once.
pub(crate) fn corruption(found: &Examination) -> String {
    let mut groups_by_finding = BTreeMap::<&String, Vec<u64>>::new();
    for group in &found.groups {
        for finding in &group.damage {
            if !found.damage.contains(finding) {
                groups_by_finding.entry(finding).or_default().push(group.group);
            }
        }
    }
    let mut group_findings: Vec<_> = groups_by_finding.into_iter().collect();
    group_findings.sort_by_key(|(_, numbers)| numbers[0]);
    let mut lines = found.damage.clone();
    for (finding, numbers) in group_findings {
        if found.groups.len() == 1 {
            lines.push(finding.clone());
        } else {
            lines.push(format!("{}: {finding}", groups(&numbers)));
        }
    }
    list("Corrupt: ", &lines)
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
