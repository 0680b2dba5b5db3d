//! `groups`: the groups of all nodes, each on one line.

use std::collections::BTreeMap;

use futures::future::join_all;
use http::Method;
use openraft_node::GroupInfo;
use serde::Serialize;

use crate::client::Client;
use crate::exit::Failure;
use crate::http::Call;
use crate::options::GroupsOptions;
use crate::output::say;
use crate::wire::{ErrorBody, GROUPS_PATH};

/// What the nodes say of a group, together.
#[derive(Debug, Default, PartialEq, Eq, Serialize)]
struct Group {
    group: u64,
    leader: Option<u64>,
    voters: Vec<u64>,
    learners: Vec<u64>,
    /// What is wrong, by the nodes that say so.
    notes: Vec<String>,
}

/// Asks every endpoint for its groups.
///
/// # Errors
/// If an endpoint does not answer. The groups of the others are shown anyway.
pub async fn groups(options: GroupsOptions) -> Result<(), Failure> {
    let client = options.cluster.client()?;
    let asked = client.endpoints().iter().map(|endpoint| groups_of(&client, endpoint));
    let (mut found, mut silent) = (Vec::new(), Vec::new());
    for (endpoint, answer) in client.endpoints().iter().zip(join_all(asked).await) {
        match answer {
            Ok(groups) => found.extend(groups.into_iter().map(|group| (endpoint.as_str(), group))),
            Err(reason) => silent.push(reason),
        }
    }
    let mut said = Vec::new();
    if !options.output.json {
        said.extend(line("group", "leader", "voters", "learners").into_bytes());
    }
    for group in merged(found) {
        let text = describe(&group);
        said.extend(options.output.form(&group, text)?);
    }
    say(said)?;
    if silent.is_empty() { Ok(()) } else { Err(Failure::error(silent.join("; "))) }
}

pub(crate) async fn groups_of(client: &Client, endpoint: &str) -> Result<Vec<GroupInfo>, String> {
    let answer = client.ask(endpoint, &Call::new(Method::GET, GROUPS_PATH)).await;
    let answer = answer.map_err(|error| error.to_string())?;
    if !answer.status.is_success() {
        return Err(format!("{endpoint}: {}", ErrorBody::message_of(answer.status, &answer.body)));
    }
    serde_json::from_slice(&answer.body)
        .map_err(|error| format!("the answer of {endpoint} is not understood: {error}"))
}

/// One value for each group. Its leader and members are taken from the node with the highest term.
fn merged(found: Vec<(&str, GroupInfo)>) -> Vec<Group> {
    let mut groups: BTreeMap<u64, (u64, Group)> = BTreeMap::new();
    for (endpoint, info) in found {
        let (term, group) = groups.entry(info.group).or_default();
        group.group = info.group;
        if info.leader.is_some() && (group.leader.is_none() || info.term >= *term) {
            (*term, group.leader) = (info.term, info.leader);
            (group.voters, group.learners) = (info.voters, info.learners);
        }
        if !info.waiting_for.is_empty() {
            group.notes.push(format!("{endpoint} is {}: {}", info.role, info.waiting_for));
        } else if info.role == "destroyed" {
            group.notes.push(format!("{endpoint} knows that it was destroyed"));
        }
    }
    groups.into_values().map(|(_, group)| group).collect()
}

fn line(group: &str, leader: &str, voters: &str, learners: &str) -> String {
    format!("{group:<8}  {leader:<6}  {voters:<20}  {learners}").trim_end().to_owned() + "\n"
}

fn describe(group: &Group) -> String {
    let list = |ids: &[u64]| match ids {
        [] => "-".to_owned(),
        ids => ids.iter().map(u64::to_string).collect::<Vec<_>>().join(","),
    };
    let leader = group.leader.map_or("none".to_owned(), |leader| leader.to_string());
    let first = line(&group.group.to_string(), &leader, &list(&group.voters), &list(&group.learners));
    group.notes.iter().fold(first, |text, note| format!("{text}  {note}\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_node_with_the_latest_term_says_who_leads_a_group_and_all_may_add_notes() {
        let info = |term, leader, voters: &[u64]| GroupInfo {
            group: 7,
            role: "follower".to_owned(),
            term,
            leader,
            voters: voters.to_vec(),
            ..GroupInfo::default()
        };
        let joining = GroupInfo {
            group: 7,
            role: "joining".to_owned(),
            waiting_for: "for the leader".to_owned(),
            ..GroupInfo::default()
        };
        let found = vec![
            ("a:1", info(3, Some(1), &[1])),
            ("b:1", info(4, Some(2), &[1, 2])),
            ("c:1", info(9, None, &[1, 2, 3])),
            ("d:1", joining),
        ];
        let groups = merged(found);
        let text: String = groups.iter().map(describe).collect();
        assert_eq!(text, "7         2       1,2                   -\n  d:1 is joining: for the leader\n");
    }
}
