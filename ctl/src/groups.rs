//! `groups`: lists the groups on all nodes, one per line.

use std::collections::BTreeMap;

use futures::future::join_all;
use http::Method;
use openraft_client::api::PLAN_PATH;
use openraft_node::api::AT_OTHER_ADDRESS;
use openraft_node::{GroupInfo, MemberStatus, NodeStatus, PlanStatus};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use crate::client::Client;
use crate::endpoints::{Found, RESPONSE_TIMEOUT, node_status, query_statuses, responses};
use crate::exit::Failure;
use crate::http::Call;
use crate::names::{names_of, statuses};
use crate::options::GroupsOptions;
use crate::output::say;
use crate::spoken::comma_separated;
use crate::table::number_cell;
use crate::wire::{ErrorBody, GROUPS_PATH, MAP_PATH};

/// Scripts select columns by position, so add new ones at the end, and keep spaces out of the cells.
const HEADINGS: [&str; 8] = ["group", "leader", "voters", "learners", "size", "writes/s", "reads/s", "slots"];

/// The merged reports of all nodes about one group.
#[derive(Debug, Default, PartialEq, Eq, Serialize)]
struct Group {
    group: u64,
    leader: Option<u64>,
    voters: Vec<u64>,
    learners: Vec<u64>,
    /// The problems that individual nodes report.
    notes: Vec<String>,
    #[serde(flatten)]
    load: Load,
    /// How many slots it has. `None` outside a plan.
    slots: Option<u16>,
}

/// A group's size and load. Release 0.3.0 reports neither, and an application need not report its size.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Load {
    bytes: Option<u64>,
    writes_per_s: Option<u64>,
    reads_per_s: Option<u64>,
}

/// The placement of all groups, which one node has gathered from all members. It omits learners and problems.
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
    #[serde(flatten)]
    load: Load,
}

/// What is known about the members that are not among the endpoints.
#[derive(Default)]
struct Others {
    /// Their replicas, each with the address of its node.
    replicas: Vec<(String, GroupInfo)>,
    places: Vec<Place>,
    plan: Option<PlanStatus>,
    warnings: Vec<String>,
}

/// Asks every endpoint, and every other member, for its groups. Warns about members that do not respond.
///
/// # Errors
/// Fails if an endpoint does not respond, after showing the groups of the others.
pub async fn groups(options: GroupsOptions) -> Result<(), Failure> {
    let client = options.cluster.client()?;
    let asked = client.endpoints().iter().map(|endpoint| groups_of(&client, endpoint));
    let (answers, others) = tokio::join!(join_all(asked), ask_others(&client));
    let mut found = Vec::new();
    let mut silent = Vec::new();
    for (endpoint, answer) in client.endpoints().iter().zip(answers) {
        match answer {
            Ok(groups) => found.extend(groups.into_iter().map(|group| (endpoint.as_str(), group))),
            Err(reason) => silent.push(reason),
        }
    }
    found.extend(others.replicas.iter().map(|(address, group)| (address.as_str(), group.clone())));
    let mut out = Vec::new();
    if !options.output.json {
        out.extend(line(HEADINGS.map(str::to_owned)).into_bytes());
    }
    let owners = others.plan.map(|plan| plan.slots.owners()).unwrap_or_default();
    for mut group in merged(found, others.places) {
        group.slots = owners.get(&group.group).map(|slots| slots.len());
        let text = describe(&group);
        out.extend(options.output.form(&group, text)?);
    }
    say(out)?;
    for warning in &others.warnings {
        eprintln!("warning: {warning}");
    }
    if silent.is_empty() { Ok(()) } else { Err(Failure::error(silent.join("; "))) }
}

/// Asks the members that are not endpoints, because only a member itself reports its learners and failed
/// replicas. The operator may be unable to reach their addresses, so this also gets an endpoint's cluster
/// map.
async fn ask_others(client: &Client) -> Others {
    let found = query_statuses(client).await;
    let best = responses(&found)
        .filter(|(_, status)| status.members.iter().any(|member| member.id == status.id))
        .max_by_key(|(_, status)| (status.term, status.applied_index));
    let Some((endpoint, status)) = best else { return Others::default() };
    let members: Vec<_> =
        status.members.iter().filter(|member| !is_endpoint(client, &found, member)).collect();
    let asked =
        members.iter().map(|member| timeout(RESPONSE_TIMEOUT, groups_of_member(client, member, status)));
    let (answers, map, plan) = tokio::join!(
        join_all(asked),
        get::<ClusterMap>(client, endpoint, MAP_PATH),
        get::<PlanStatus>(client, endpoint, PLAN_PATH)
    );
    let mut others = Others::default();
    let names = names_of(&found);
    for (MemberStatus { id, address, .. }, answer) in members.into_iter().zip(answers) {
        let problem = match answer {
            Ok(Some(groups)) => {
                others.replicas.extend(groups.into_iter().map(|group| (address.clone(), group)));
                continue;
            }
            _ if map.as_ref().is_some_and(|map| !map.silent.contains(id)) => {
                "is reachable only from other members, so learners and failed replicas may not be listed. \
                 Add it to --endpoints"
            }
            _ => "is unreachable, so groups that only it holds may not be listed",
        };
        others.warnings.push(names.annotate(&format!("node {id} {problem}")));
    }
    Others { places: map.map(|map| map.places).unwrap_or_default(), plan, ..others }
}

fn is_endpoint(client: &Client, found: &[Found], member: &MemberStatus) -> bool {
    client.endpoints().contains(&member.address) || statuses(found).any(|status| status.id == member.id)
}

/// Returns `None` unless the node at the member's address responds, and really is that member. `named_by` is
/// the status of the endpoint that listed it.
async fn groups_of_member(
    client: &Client,
    member: &MemberStatus,
    named_by: &NodeStatus,
) -> Option<Vec<GroupInfo>> {
    // A client that came through a node's client or metrics address must not be sent to the peer addresses.
    if named_by.details.contains_key(AT_OTHER_ADDRESS) {
        return None;
    }
    let ((_, status), groups) =
        tokio::join!(node_status(client, &member.address), groups_of(client, &member.address));
    let status = status.ok()?;
    if status.id == member.id && status.cluster_id == named_by.cluster_id { groups.ok() } else { None }
}

/// Returns `None` on any failure, including a route that the endpoint lacks, as before release 0.3.0.
async fn get<T: DeserializeOwned>(client: &Client, endpoint: &str, path: &'static str) -> Option<T> {
    let answer = client.ask(endpoint, &Call::new(Method::GET, path)).await.ok()?;
    serde_json::from_slice(&answer.body).ok()
}

pub(crate) async fn groups_of(client: &Client, endpoint: &str) -> Result<Vec<GroupInfo>, String> {
    let answer = client.ask(endpoint, &Call::new(Method::GET, GROUPS_PATH)).await;
    let answer = answer.map_err(|error| error.to_string())?;
    if !answer.status.is_success() {
        return Err(format!("{endpoint}: {}", ErrorBody::message_of(answer.status, &answer.body)));
    }
    serde_json::from_slice(&answer.body)
        .map_err(|error| format!("cannot parse the response from {endpoint}: {error}"))
}

/// Merges the reports into one row per group. The leader and members come from the node with the highest
/// term, or from `places` if no node reports a leader.
fn merged(found: Vec<(&str, GroupInfo)>, places: Vec<Place>) -> Vec<Group> {
    let mut groups: BTreeMap<u64, (u64, Group)> = BTreeMap::new();
    for (endpoint, info) in found {
        let (term, group) = groups.entry(info.group).or_default();
        group.group = info.group;
        if info.leader.is_some() && (group.leader.is_none() || info.term >= *term) {
            *term = info.term;
            group.leader = info.leader;
            group.voters = info.voters;
            group.learners = info.learners;
        }
        if !info.waiting_for.is_empty() {
            group.notes.push(format!("{endpoint} is {}: {}", info.role, info.waiting_for));
        } else if info.role == "destroyed" {
            group.notes.push(format!("{endpoint} reports that the group was destroyed"));
        }
    }
    for place in places {
        let (_, group) = groups.entry(place.group).or_default();
        group.load = place.load;
        if group.leader.is_none() {
            group.group = place.group;
            group.leader = place.leader;
            group.voters = place.voters;
        }
    }
    groups.into_values().map(|(_, group)| group).collect()
}

fn line([group, leader, voters, learners, size, writes, reads, slots]: [String; 8]) -> String {
    format!(
        "{group:<8}  {leader:<6}  {voters:<20}  {learners:<8} {size:>7} {writes:>8} {reads:>7} {slots:>5}\n"
    )
}

/// Formats a size in the smallest unit that needs at most four digits.
fn size(bytes: u64) -> String {
    let units = [(0, "B"), (10, "KiB"), (20, "MiB"), (30, "GiB")];
    let (shift, unit) =
        units.into_iter().find(|&(shift, _)| (bytes >> shift) < 10_000).unwrap_or((40, "TiB"));
    format!("{}{unit}", bytes >> shift)
}

fn id_list(ids: &[u64]) -> String {
    match ids {
        [] => "-".to_owned(),
        ids => comma_separated(ids),
    }
}

fn describe(group: &Group) -> String {
    let mut text = line([
        group.group.to_string(),
        group.leader.map_or("none".to_owned(), |leader| leader.to_string()),
        id_list(&group.voters),
        id_list(&group.learners),
        group.load.bytes.map_or("-".to_owned(), size),
        number_cell(group.load.writes_per_s),
        number_cell(group.load.reads_per_s),
        number_cell(group.slots.map(u64::from)),
    ]);
    for note in &group.notes {
        text += &format!("  {note}\n");
    }
    text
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
        let first = "7         2       1,2                   -              -        -       -     -";
        assert_eq!(text, format!("{first}\n  d:1 is joining: for the leader\n"));
    }

    #[test]
    fn size_and_load_follow_the_members_and_each_is_one_word() {
        let place =
            r#"{"group":7,"leader":1,"voters":[1],"bytes":52428800,"writes_per_s":30,"reads_per_s":0}"#;
        let text = describe(&merged(Vec::new(), vec![serde_json::from_str(place).unwrap()])[0]);
        assert!(text.split_whitespace().eq(["7", "1", "1", "-", "50MiB", "30", "0", "-"]), "{text}");
        assert_eq!([9_999, 10_000, 1 << 50].map(size), ["9999B", "9KiB", "1024TiB"]);
    }

    #[test]
    fn the_map_adds_only_what_no_replica_has_told() {
        let own = GroupInfo { group: 1, leader: Some(1), voters: vec![1], ..GroupInfo::default() };
        let places =
            [1, 2].map(|group| Place { group, leader: Some(3), voters: vec![3], load: Load::default() });
        let groups = merged(vec![("a:1", own)], places.into());
        let shown: Vec<_> =
            groups.into_iter().map(|group| (group.group, group.leader, group.voters)).collect();
        assert_eq!(shown, [(1, Some(1), vec![1]), (2, Some(3), vec![3])]);
    }
}
