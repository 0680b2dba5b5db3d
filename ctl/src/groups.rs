//! `groups`: the groups of all nodes, each on one line.

use std::collections::BTreeMap;

use futures::future::join_all;
use http::Method;
use openraft_node::api::AT_OTHER_ADDRESS;
use openraft_node::{GroupInfo, MemberStatus, NodeStatus};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use crate::client::Client;
use crate::exit::Failure;
use crate::http::Call;
use crate::names::{names_of, statuses};
use crate::options::GroupsOptions;
use crate::output::say;
use crate::status::{ANSWER_WITHIN, answering, node_status};
use crate::wire::{ErrorBody, GROUPS_PATH, MAP_PATH};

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

/// What one node has gathered from all members. It has neither learners nor notes.
#[derive(Deserialize)]
struct ClusterMap {
    places: Vec<Place>,
    silent: Vec<u64>,
}

#[derive(Deserialize)]
struct Place {
    group: u64,
    leader: Option<u64>,
    voters: Vec<u64>,
}

/// What is known of the members that are no endpoints.
#[derive(Default)]
struct Others {
    /// Their replicas, each with the address of its node.
    replicas: Vec<(String, GroupInfo)>,
    places: Vec<Place>,
    warnings: Vec<String>,
}

/// Asks every endpoint for its groups, and the other members too. It warns of members that do not answer.
///
/// # Errors
/// If an endpoint does not answer. The groups of the others are shown anyway.
pub async fn groups(options: GroupsOptions) -> Result<(), Failure> {
    let client = options.cluster.client()?;
    let asked = client.endpoints().iter().map(|endpoint| groups_of(&client, endpoint));
    let (answers, others) = tokio::join!(join_all(asked), ask_others(&client));
    let (mut found, mut silent) = (Vec::new(), Vec::new());
    for (endpoint, answer) in client.endpoints().iter().zip(answers) {
        match answer {
            Ok(groups) => found.extend(groups.into_iter().map(|group| (endpoint.as_str(), group))),
            Err(reason) => silent.push(reason),
        }
    }
    found.extend(others.replicas.iter().map(|(address, group)| (address.as_str(), group.clone())));
    let mut said = Vec::new();
    if !options.output.json {
        said.extend(line("group", "leader", "voters", "learners").into_bytes());
    }
    for group in merged(found, others.places) {
        let text = describe(&group);
        said.extend(options.output.form(&group, text)?);
    }
    say(said)?;
    others.warnings.iter().for_each(|warning| eprintln!("warning: {warning}"));
    if silent.is_empty() { Ok(()) } else { Err(Failure::error(silent.join("; "))) }
}

/// Only a member itself tells of its learners and failed replicas. But its address may be out of the operator's reach, so an
/// endpoint is asked for its map too.
async fn ask_others(client: &Client) -> Others {
    let found = answering(client).await;
    let answered = found.iter().filter_map(|(endpoint, status)| Some((endpoint, status.as_ref().ok()?)));
    let best = answered
        .filter(|(_, status)| status.members.iter().any(|member| member.id == status.id))
        .max_by_key(|(_, status)| (status.term, status.applied_index));
    let Some((endpoint, status)) = best else { return Others::default() };
    let is_endpoint = |member: &MemberStatus| {
        client.endpoints().contains(&member.address) || statuses(&found).any(|status| status.id == member.id)
    };
    let members: Vec<_> = status.members.iter().filter(|member| !is_endpoint(member)).collect();
    let asked = members.iter().map(|member| timeout(ANSWER_WITHIN, groups_of_member(client, member, status)));
    let (answers, map) = tokio::join!(join_all(asked), map_of(client, endpoint));
    let (mut others, names) = (Others::default(), names_of(&found));
    for (MemberStatus { id, address, .. }, answer) in members.into_iter().zip(answers) {
        let problem = match answer {
            Ok(Some(groups)) => {
                others.replicas.extend(groups.into_iter().map(|group| (address.clone(), group)));
                continue;
            }
            _ if map.as_ref().is_some_and(|map| !map.silent.contains(id)) => {
                "answers only the other members; learners and failed replicas may be missing. Add it to --endpoints"
            }
            _ => "does not answer; groups that only it has may be missing",
        };
        others.warnings.push(names.annotate(&format!("node {id} {problem}")));
    }
    Others { places: map.map(|map| map.places).unwrap_or_default(), ..others }
}

/// `None` unless this very member answers. `named_by` is the status of the endpoint that has named it.
async fn groups_of_member(
    client: &Client,
    member: &MemberStatus,
    named_by: &NodeStatus,
) -> Option<Vec<GroupInfo>> {
    // A client of a node's further address is not sent to the addresses of the peers.
    if named_by.details.contains_key(AT_OTHER_ADDRESS) {
        return None;
    }
    let ((_, status), groups) =
        tokio::join!(node_status(client, &member.address), groups_of(client, &member.address));
    status
        .ok()
        .filter(|status| status.id == member.id && status.cluster_id == named_by.cluster_id)
        .and(groups.ok())
}

/// `None` before release 0.3.0, too.
async fn map_of(client: &Client, endpoint: &str) -> Option<ClusterMap> {
    let answer = client.ask(endpoint, &Call::new(Method::GET, MAP_PATH)).await.ok()?;
    serde_json::from_slice(&answer.body).ok()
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

/// One value for each group. Its leader and members are taken from the node with the highest term, or
/// from `places` if no node names a leader.
fn merged(found: Vec<(&str, GroupInfo)>, places: Vec<Place>) -> Vec<Group> {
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
    for place in places {
        let (_, group) = groups.entry(place.group).or_default();
        if group.leader.is_none() {
            (group.group, group.leader, group.voters) = (place.group, place.leader, place.voters);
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
        let groups = merged(found, Vec::new());
        let text: String = groups.iter().map(describe).collect();
        assert_eq!(text, "7         2       1,2                   -\n  d:1 is joining: for the leader\n");
    }

    #[test]
    fn the_map_adds_only_what_no_replica_has_told() {
        let own = GroupInfo { group: 1, leader: Some(1), voters: vec![1], ..GroupInfo::default() };
        let places = [1, 2].map(|group| Place { group, leader: Some(3), voters: vec![3] });
        let groups = merged(vec![("a:1", own)], places.into());
        let shown: Vec<_> =
            groups.into_iter().map(|group| (group.group, group.leader, group.voters)).collect();
        assert_eq!(shown, [(1, Some(1), vec![1]), (2, Some(3), vec![3])]);
    }
}
