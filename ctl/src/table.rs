//! The table of nodes that `status` and `demo` show.

use std::collections::BTreeMap;
use std::fmt::Write as _;

pub use crate::endpoints::Found;
use crate::names::{self, names_in, names_of, statuses};
use crate::no_status::NoStatus;
use crate::spoken::COLUMNS;
use openraft_node::NodeStatus;
use openraft_node::api::{APP_VERSION, KNOWN_APP_VERSION, REQUIRES_TOKEN};

/// The order must stay the same, because scripts select columns by their number.
const HEADINGS: [&str; 10] =
    ["id", "pid", "role", "term", "leader", "log", "commit", "applied", "snapshot", "address"];
/// The number of columns, including the two that are added if members have names.
const ALL: usize = HEADINGS.len() + 2;

/// Formats nodes in batches. The first batch determines the column widths.
#[derive(Default)]
pub struct Table {
    widths: Option<[usize; ALL]>,
    /// The nodes that have responded so far. They supply the id and name of a node that does not respond.
    answered: Vec<NodeStatus>,
}

impl Table {
    /// Returns one line for each node, followed by what the nodes are waiting for and why any of them has no
    /// status.
    pub fn lines(&mut self, nodes: &[Found]) -> String {
        self.answered.extend(statuses(nodes).cloned());
        let names = names_in(&self.answered);
        let mut rows = Vec::new();
        if self.widths.is_none() {
            rows.push(joined(HEADINGS.map(str::to_owned), names::headings(&names)));
        }
        rows.extend(nodes.iter().map(|node| joined(row(node), names::cells(&names, self.id_of(node)))));
        let widths = *self.widths.get_or_insert_with(|| widths_of(&rows));
        let gaps = widths.iter().filter(|width| **width > 0).count() - 1;
        let gap = if widths.iter().sum::<usize>() + 2 * gaps <= COLUMNS { "  " } else { " " };
        rows.iter().map(|row| aligned(row, &widths, gap)).collect::<String>()
            + &names.annotate(&details(nodes))
    }

    fn id_of(&self, (endpoint, status): &Found) -> Option<u64> {
        let mut members = self.answered.iter().flat_map(|status| &status.members);
        match status {
            Ok(status) => Some(status.id),
            Err(_) => members.find(|member| member.address == *endpoint).map(|member| member.id),
        }
    }
}

/// The cells of `first`, and then those of `last`.
pub(crate) fn joined<const N: usize, const ALL: usize>(
    first: [String; N],
    last: [String; 2],
) -> [String; ALL] {
    const { assert!(N + 2 == ALL) };
    let mut cells = first.into_iter().chain(last);
    std::array::from_fn(|_| cells.next().unwrap_or_default())
}

/// The width of the widest cell in each column.
pub(crate) fn widths_of<const N: usize>(rows: &[[String; N]]) -> [usize; N] {
    std::array::from_fn(|column| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0))
}

/// One line of a table, with `gap` between its columns.
pub(crate) fn aligned<const N: usize>(row: &[String; N], widths: &[usize; N], gap: &str) -> String {
    let cells: Vec<String> = row.iter().zip(widths).map(|(cell, width)| format!("{cell:<width$}")).collect();
    format!("{}\n", cells.join(gap).trim_end())
}

/// Formats a number, or a dash if there is none.
pub(crate) fn number_cell(number: Option<u64>) -> String {
    number.map_or("-".to_owned(), |number| number.to_string())
}

fn row((endpoint, status): &Found) -> [String; HEADINGS.len()] {
    match status {
        Ok(status) => [
            status.id.to_string(),
            status.pid.to_string(),
            status.role.clone(),
            status.term.to_string(),
            number_cell(status.leader),
            number_cell(status.last_log_index),
            number_cell(status.committed_index),
            number_cell(status.applied_index),
            number_cell(status.snapshot_index),
            status.address.clone(),
        ],
        Err(reason) => HEADINGS.map(|heading| match heading {
            "role" => NoStatus::from_reason(reason).role().to_owned(),
            "address" => endpoint.clone(),
            _ => "-".to_owned(),
        }),
    }
}

/// Says that node `id` is waiting. Most reasons complete "is waiting", but some are sentences of their own.
pub(crate) fn describe_wait(id: u64, reason: &str) -> String {
    if ["for ", "to ", "briefly "].iter().any(|word| reason.starts_with(word)) {
        format!("node {id} is waiting {reason}")
    } else {
        format!("node {id} is waiting: {reason}")
    }
}

/// Sentences about a node that do not fit into the table.
fn details(nodes: &[Found]) -> String {
    let mut out = String::new();
    for (_, status) in nodes {
        match status {
            Ok(status) => {
                for sentence in &status.waiting_for {
                    let _ = writeln!(out, "{}", describe_wait(status.id, sentence));
                }
            }
            Err(reason) => {
                let _ = writeln!(out, "{reason}");
            }
        }
    }
    out
}

/// Says which release each node runs.
pub fn releases(nodes: &[Found]) -> String {
    let mut releases: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for status in statuses(nodes) {
        releases.entry(&status.version).or_default().push(status.id.to_string());
    }
    let mut text = String::new();
    for (release, ids) in releases {
        text += &match &ids[..] {
            [ids @ .., last] if !ids.is_empty() => {
                format!("nodes {} and {last} run release {release}\n", ids.join(", "))
            }
            ids => format!("node {} runs release {release}\n", ids.concat()),
        };
    }
    names_of(nodes).annotate(&text)
}

/// Says what the cluster version is, and whether `program` can raise it. This uses the leader's report or,
/// without a leader, that of any node that knows the version.
pub fn version(program: &str, nodes: &[Found]) -> String {
    let Some((status, version)) = statuses(nodes)
        .filter_map(|status| Some((status, status.cluster_version?)))
        .max_by_key(|(status, version)| (status.leader == Some(status.id), status.term, *version))
    else {
        return String::new();
    };
    let known = status
        .members
        .iter()
        .map(|member| if member.id == status.id { status.known_version } else { member.known_version });
    // A member that has not responded has `None`, which sorts below every version.
    let common = known.min().flatten().filter(|common| *common > version);
    let raise = common.map_or_else(String::new, |common| {
        format!("; all nodes support version {common}: run `{program} raise-version` to finish the upgrade")
    });
    let requires_token = status.details.contains_key(REQUIRES_TOKEN);
    let token = if requires_token { "the nodes require the token from each other\n" } else { "" };
    format!("the cluster version is {version}{raise}\n{}{token}", app_version(program, nodes))
}

/// Says what the application version is, if the application declares one, and whether `program` can raise it.
fn app_version(program: &str, nodes: &[Found]) -> String {
    let field = |status: &NodeStatus, name: &str| status.details.get(name)?.as_u64();
    let Some(version) = statuses(nodes).filter_map(|status| field(status, APP_VERSION)).max() else {
        return String::new();
    };
    let newest = statuses(nodes).filter_map(|status| field(status, KNOWN_APP_VERSION)).max();
    match newest {
        Some(newest) if newest > version => format!(
            "the application version is {version}; once all nodes support version {newest}, run \
             `{program} raise-version --app`\n"
        ),
        _ => format!("the application version is {version}\n"),
    }
}

#[cfg(test)]
mod tests {
    use openraft_node::MemberStatus;

    use super::*;

    #[test]
    fn an_upgrade_can_be_ended_once_all_members_have_shown_a_newer_version() {
        let member = |id, known_version| MemberStatus { id, known_version, ..Default::default() };
        let leader = |members| {
            let status = NodeStatus {
                id: 1,
                leader: Some(1),
                cluster_version: Some(4),
                known_version: Some(6),
                members,
                ..Default::default()
            };
            version("shop", &[("a:1".into(), Ok(status)), ("b:2".into(), Err("connection refused".into()))])
        };
        let all = leader(vec![member(1, None), member(2, Some(5))]);
        assert!(all.starts_with("the cluster version is 4; all nodes support version 5"), "{all}");
        for known in [None, Some(4)] {
            assert_eq!(leader(vec![member(1, None), member(2, known)]), "the cluster version is 4\n");
        }
        assert_eq!(
            version("shop", &[("a:1".into(), Ok(NodeStatus::default()))]),
            "",
            "a node of release 0.1.0 says nothing"
        );
    }

    #[test]
    fn the_application_version_is_shown_with_the_command_that_raises_it() {
        let node = |versions: Option<(u16, u16)>| {
            let mut status = NodeStatus::default();
            if let Some((version, known)) = versions {
                status.details.insert(APP_VERSION.to_owned(), version.into());
                status.details.insert(KNOWN_APP_VERSION.to_owned(), known.into());
            }
            ("a:1".into(), Ok(status))
        };
        assert_eq!(app_version("shop", &[node(None)]), "");
        assert_eq!(
            app_version("shop", &[node(None), node(Some((0, 2)))]),
            "the application version is 0; once all nodes support version 2, run `shop raise-version --app`\n"
        );
        let raised = [node(Some((0, 2))), node(Some((2, 2)))];
        assert_eq!(app_version("shop", &raised), "the application version is 2\n");
    }

    #[test]
    fn three_nodes_with_ten_million_entries_fit_a_terminal_of_80_columns() {
        let index = Some(9_999_999);
        let status = NodeStatus {
            id: 3,
            pid: 4_194_304,
            role: "follower".into(),
            term: 99,
            leader: Some(1),
            last_log_index: index,
            committed_index: index,
            applied_index: index,
            snapshot_index: index,
            address: "127.0.0.1:7103".into(),
            ..NodeStatus::default()
        };
        let text = Table::default().lines(&[("a:1".into(), Ok(status))]);
        assert!(text.lines().all(|line| line.len() <= COLUMNS), "{text}");
    }

    #[test]
    fn columns_line_up_and_a_node_that_is_down_says_why_below() {
        let status = NodeStatus {
            id: 1,
            pid: 4242,
            role: "leader".into(),
            term: 3,
            leader: Some(1),
            last_log_index: Some(12),
            snapshot_index: Some(7),
            address: "a:1".into(),
            waiting_for: vec!["node 2 does not answer".into()],
            ..NodeStatus::default()
        };
        let nodes = [("a:1".into(), Ok(status)), ("b:2".into(), Err("b:2 cannot be reached".into()))];
        let text = Table::default().lines(&nodes);
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(lines[0], "id  pid   role    term  leader  log  commit  applied  snapshot  address");
        assert_eq!(lines[1], "1   4242  leader  3     1       12   -       -        7         a:1");
        assert_eq!(lines[2], "-   -     down    -     -       -    -       -        -         b:2");
        assert_eq!(lines[3..], ["node 1 is waiting: node 2 does not answer", "b:2 cannot be reached"]);

        let mut table = Table::default();
        let later: Vec<String> = nodes.chunks(1).map(|node| table.lines(node)).collect();
        assert_eq!(later[0].lines().next(), Some(lines[0]));
        assert_eq!(later[1].lines().next(), Some(lines[2]), "under the same headings");
    }

    #[test]
    fn names_and_hexadecimal_ids_come_last_also_for_a_node_that_is_down() {
        let mut first = names::tests::node(1, 1, &[(1, "one"), (26, "other")]);
        first.1.as_mut().unwrap().waiting_for.push("for node 26".into());
        let down = |endpoint: &str| [(endpoint.to_owned(), Err("no answer".to_owned()))];
        let mut table = Table::default();
        let text = table.lines(&[first]) + &table.lines(&down("a:26")) + &table.lines(&down("b:1"));
        let lines: Vec<String> =
            text.lines().map(|line| Vec::from_iter(line.split_whitespace()).join(" ")).collect();
        for (line, end) in
            [(0, " address name hex"), (1, " a:1 one 1"), (3, " a:26 other 1a"), (5, " b:1 - -")]
        {
            assert!(lines[line].ends_with(end), "{text}");
        }
        assert_eq!(lines[2], "node 1 (one) is waiting for node 26 (other)");
    }

    #[test]
    fn nodes_of_one_release_are_named_together() {
        let node = |id, version: &str| {
            let status = NodeStatus { id, version: version.into(), ..NodeStatus::default() };
            (format!("a:{id}"), Ok(status))
        };
        let text = releases(&[node(1, "0.2.0"), node(2, "0.1.0"), node(3, "0.2.0"), node(4, "0.2.0")]);
        assert_eq!(text, "node 2 runs release 0.1.0\nnodes 1, 3 and 4 run release 0.2.0\n");
    }
}
