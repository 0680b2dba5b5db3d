//! `member add`, `remove`, `promote` and `list`.

use http::Method;
use openraft_node::api::{AT_OTHER_ADDRESS, CLUSTER_PATH};
use openraft_node::{FoundNode, MemberStatus, MembersAnswer, NodeStatus};
use serde::Serialize;

use crate::client::{Answered, CallError, Client, Repeat};
use crate::commands::MemberTree;
use crate::endpoints::{answering, is_of_an_earlier_release, node_status};
use crate::exit::Failure;
use crate::http::Call;
use crate::names::{self, names_in};
use crate::options::{ForceOption, MemberCommand};
use crate::output::{OutputOptions, say};
use crate::replace::replace;
use crate::table::{aligned, describe_wait, joined, widths_of};
use crate::wire::{ErrorBody, ErrorCode, MEMBERS_PATH, STATUS_PATH};

/// Between the columns of the list. A role may have single spaces in it.
const COLUMN_GAP: &str = "  ";
/// How much of a store id the list shows, as logs do. JSON has all of it.
const STORE_DIGITS: usize = 8;

/// Carries out one of the commands.
pub async fn member(command: MemberCommand) -> Result<(), Failure> {
    run(command.into()).await
}

/// What a removal does about groups that need the node.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Groups {
    Protect,
    Ignore,
}

pub(crate) async fn run(command: MemberTree) -> Result<(), Failure> {
    match command {
        MemberTree::Replace(options) => replace(options).await,
        MemberTree::List { cluster, output } => list(&cluster.client()?, output).await,
        MemberTree::Add { cluster, output, address, learner } => {
            let (id, answer) = add(&cluster.client()?, &address, learner).await?;
            let what = if learner { "as a learner" } else { "and will become a voter once it has caught up" };
            output.show(&answer, format!("ok, node {id} is a member {what}\n"))
        }
        MemberTree::Remove { cluster, output, id, force, despite_groups } => {
            let groups = if despite_groups { Groups::Ignore } else { Groups::Protect };
            let answer = remove(&cluster.client()?, id, force, groups).await?;
            let text = match answer.log_index {
                Some(index) => format!("ok, node {id} was removed, log index {index}\n"),
                None => format!("ok, node {id} is not a member\n"),
            };
            output.show(&answer, text)
        }
        MemberTree::Promote { cluster, output, id, force } => {
            let path = format!("{MEMBERS_PATH}{id}/promote{}", query(force));
            let answer = change(&cluster.client()?, Method::POST, path).await?;
            output.show(&answer, format!("ok, node {id} is a voter\n"))
        }
    }
}

/// The query string of a removal or a promotion.
fn query(ForceOption { force }: ForceOption) -> &'static str {
    if force { "?force=true" } else { "" }
}

async fn remove(
    client: &Client,
    id: u64,
    force: ForceOption,
    groups: Groups,
) -> Result<MembersAnswer, Failure> {
    if groups == Groups::Ignore {
        let path = format!("{MEMBERS_PATH}{id}?despite_groups=true&force={}", force.force);
        match client.call(&Call::new(Method::DELETE, path), Repeat::Freely).await {
            // A leader of an earlier release does not know the parameter, and does not look at groups.
            Err(CallError::Refused(ErrorBody { code: ErrorCode::BadQuery, .. })) => {}
            result => return changed(result),
        }
    }
    let call = Call::new(Method::DELETE, format!("{MEMBERS_PATH}{id}{}", query(force)));
    // Only a node of this release looks at the groups, and the leader may be of an earlier one.
    let checking = match groups {
        Groups::Protect => client_of_newer_nodes(client).await,
        Groups::Ignore => None,
    };
    changed(match checking {
        Some(checking) => checking.call_anyone(&call).await,
        None => client.call(&call, Repeat::Freely).await,
    })
}

/// Unless the leader is seen to run this release: a client of the endpoints that do, if there are any.
async fn client_of_newer_nodes(client: &Client) -> Option<Client> {
    let found = answering(client).await;
    let statuses = || found.iter().filter_map(|(_, status)| status.as_ref().ok());
    if statuses().any(|status| status.leader == Some(status.id) && !is_of_an_earlier_release(status)) {
        return None;
    }
    let newer = found
        .into_iter()
        .filter(|(_, status)| status.as_ref().is_ok_and(|status| !is_of_an_earlier_release(status)));
    client.of(newer.map(|(endpoint, _)| endpoint).collect())
}

async fn change(client: &Client, method: Method, path: String) -> Result<MembersAnswer, Failure> {
    changed(client.call(&Call::new(method, path), Repeat::Freely).await)
}

fn changed(result: Result<Answered, CallError>) -> Result<MembersAnswer, Failure> {
    let answered = result.map_err(|error| match error {
        CallError::OutcomeUnknown { reason } => Failure::OutcomeUnknown(format!(
            "outcome unknown: {reason}; `member list` shows the current members"
        )),
        error => error.into(),
    })?;
    answered.json("the change was applied")
}

/// The status of the node that leads.
async fn leader_status(client: &Client) -> Result<NodeStatus, Failure> {
    let answered = client.call(&Call::new(Method::GET, STATUS_PATH), Repeat::Freely).await?;
    let status: NodeStatus = answered.json("a node responded")?;
    if status.leader == Some(status.id) {
        return Ok(status);
    }
    if let Some(leader) = leader_status_via_follower(client, &status).await {
        return Ok(leader);
    }
    let reason = format!("no leader is known; {}", describe_wait(status.id, &status.waiting_for.join("; ")));
    Err(Failure::error(names_in([&status]).annotate(&reason)))
}

/// Gets the leader's status through another node, if `status` names a leader without its address. Nodes do
/// that at their address for clients.
pub(crate) async fn leader_status_via_follower(client: &Client, status: &NodeStatus) -> Option<NodeStatus> {
    let leader = status.leader.filter(|leader| *leader != status.id && status.leader_address.is_none())?;
    let answered = client.call(&Call::new(Method::GET, CLUSTER_PATH), Repeat::Freely).await.ok()?;
    let found: Vec<FoundNode> = serde_json::from_slice(&answered.answer.body).ok()?;
    found.into_iter().find(|node| node.id == leader)?.status.filter(|status| status.leader == Some(leader))
}

/// Asks the node for its identity, and asks the cluster to admit it.
async fn add(client: &Client, address: &str, learner: bool) -> Result<(u64, MembersAnswer), Failure> {
    let ours = leader_status(client).await?;
    let (_, found) = node_status(client, address).await;
    let new = found.map_err(Failure::Error)?;
    if new.cluster_id.is_none() {
        return Err(Failure::error(format!(
            "node {} at {address} is not in a cluster yet: have it join {}, which adds it automatically",
            new.id, ours.address
        )));
    }
    if new.cluster_id != ours.cluster_id {
        return Err(Failure::error(format!(
            "node {} at {address} belongs to another cluster, {:?}: start it on a new directory and have it \
             join {}",
            new.id, new.cluster, ours.address
        )));
    }
    let (id, store_id) = (new.id, &new.store_id);
    // Other nodes are not served at its address for clients.
    let address = if new.details.contains_key(AT_OTHER_ADDRESS) { new.address.as_str() } else { address };
    let path = format!("{MEMBERS_PATH}{id}?address={address}&store_id={store_id}&learner={learner}");
    Ok((id, change(client, Method::PUT, path).await?))
}

/// A member, and what it is.
#[derive(Serialize)]
struct MemberRow<'a> {
    role: &'static str,
    #[serde(flatten)]
    member: &'a MemberStatus,
}

/// Who is in the cluster, as the leader sees it.
async fn list(client: &Client, output: OutputOptions) -> Result<(), Failure> {
    let mut status = leader_status(client).await?;
    if let Some(leader) = status.members.iter_mut().find(|member| member.id == status.id) {
        // A leader's status has these values only for the other members.
        (leader.matched_index, leader.reachable) = (status.flushed_index, Some(true));
    }
    let role = |member: &MemberStatus| match (member.id == status.id, member.voter, member.promote) {
        (true, ..) => "leader",
        (_, true, _) => "voter",
        (_, _, true) => "learner, to be a voter",
        _ => "learner",
    };
    let (names, headings) = (names_in([&status]), ["id", "role", "address", "matched", "reachable", "store"]);
    let mut rows: Vec<[String; 8]> = vec![joined(headings.map(str::to_owned), names::headings(&names))];
    rows.extend(status.members.iter().map(|member| {
        let cells = [
            member.id.to_string(),
            role(member).to_owned(),
            member.address.clone(),
            member.matched_index.map_or("-".to_owned(), |index| index.to_string()),
            if member.reachable.unwrap_or(true) { "yes" } else { "no" }.to_owned(),
            member.store_id.as_deref().unwrap_or("-").chars().take(STORE_DIGITS).collect(),
        ];
        joined(cells, names::cells(&names, Some(member.id)))
    }));
    let (widths, mut out) = (widths_of(&rows), Vec::new());
    if !output.json {
        out.extend(aligned(&rows[0], &widths, COLUMN_GAP).into_bytes());
    }
    for (member, row) in status.members.iter().zip(&rows[1..]) {
        out.extend(
            output.form(&MemberRow { role: role(member), member }, aligned(row, &widths, COLUMN_GAP))?,
        );
    }
    say(out)
}
