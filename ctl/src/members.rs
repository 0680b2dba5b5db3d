//! `member add`, `remove`, `promote` and `list`.

use http::Method;
use openraft_node::{MemberStatus, MembersAnswer, NodeStatus};
use serde::Serialize;

use crate::client::{CallError, Client, Repeat};
use crate::exit::Failure;
use crate::http::Call;
use crate::options::{ForceOption, MemberCommand};
use crate::output::{OutputOptions, say};
use crate::status::node_status;
use crate::wire::{MEMBERS_PATH, STATUS_PATH};

/// Carries out one of the commands.
pub async fn member(command: MemberCommand) -> Result<(), Failure> {
    match command {
        MemberCommand::List { cluster, output } => list(&cluster.client()?, output).await,
        MemberCommand::Add { cluster, output, address, learner } => {
            let (id, answer) = add(&cluster.client()?, &address, learner).await?;
            let what = if learner { "as a learner" } else { "and becomes a voter when it has caught up" };
            output.show(&answer, format!("ok, node {id} is a member {what}\n"))
        }
        MemberCommand::Remove { cluster, output, id, force } => {
            let path = format!("{MEMBERS_PATH}{id}{}", query(force));
            let answer = change(&cluster.client()?, Method::DELETE, path).await?;
            let text = match answer.log_index {
                Some(index) => format!("ok, node {id} is removed, log index {index}\n"),
                None => format!("ok, node {id} is no member\n"),
            };
            output.show(&answer, text)
        }
        MemberCommand::Promote { cluster, output, id, force } => {
            let path = format!("{MEMBERS_PATH}{id}/promote{}", query(force));
            let answer = change(&cluster.client()?, Method::POST, path).await?;
            output.show(&answer, format!("ok, node {id} votes\n"))
        }
    }
}

/// The query string of a removal or a promotion.
fn query(ForceOption { force }: ForceOption) -> &'static str {
    if force { "?force=true" } else { "" }
}

async fn change(client: &Client, method: Method, path: String) -> Result<MembersAnswer, Failure> {
    let result = client.call(&Call::new(method, path), Repeat::Freely).await;
    let answered = result.map_err(|error| match error {
        CallError::OutcomeUnknown { reason } => Failure::OutcomeUnknown(format!(
            "outcome unknown: {reason}; `member list` shows the current members"
        )),
        error => error.into(),
    })?;
    answered.json("the change is done")
}

/// The status of the node that leads.
async fn leader_status(client: &Client) -> Result<NodeStatus, Failure> {
    let answered = client.call(&Call::new(Method::GET, STATUS_PATH), Repeat::Freely).await?;
    let status: NodeStatus = answered.json("a node answers")?;
    if status.leader == Some(status.id) {
        return Ok(status);
    }
    Err(Failure::error(format!(
        "no leader is known; node {} waits {}",
        status.id,
        status.waiting_for.join("; ")
    )))
}

/// Asks the node for its identity, and asks the cluster to admit it.
async fn add(client: &Client, address: &str, learner: bool) -> Result<(u64, MembersAnswer), Failure> {
    let ours = leader_status(client).await?;
    let (_, found) = node_status(client, address).await;
    let new = found.map_err(Failure::Error)?;
    if new.cluster_id.is_none() {
        return Err(Failure::error(format!(
            "node {} at {address} is not in a cluster yet: let it join the one of {}, and it is added by itself",
            new.id, ours.address
        )));
    }
    if new.cluster_id != ours.cluster_id {
        return Err(Failure::error(format!(
            "node {} at {address} belongs to another cluster, {:?}: give it an empty directory, and let it join {}",
            new.id, new.cluster, ours.address
        )));
    }
    let (id, store_id) = (new.id, &new.store_id);
    let path = format!("{MEMBERS_PATH}{id}?address={address}&store_id={store_id}&learner={learner}");
    Ok((id, change(client, Method::PUT, path).await?))
}

/// A member, and what it is.
#[derive(Serialize)]
struct Shown<'a> {
    role: &'static str,
    #[serde(flatten)]
    member: &'a MemberStatus,
}

/// Who is in the cluster, as the leader sees it.
async fn list(client: &Client, output: OutputOptions) -> Result<(), Failure> {
    let mut status = leader_status(client).await?;
    if let Some(leader) = status.members.iter_mut().find(|member| member.id == status.id) {
        // It says this of the others only.
        (leader.matched_index, leader.reachable) = (status.flushed_index, Some(true));
    }
    let line = |id: &str, role: &str, address: &str, matched: &str, reachable: &str, store: &str| {
        format!("{id:<4}  {role:<22}  {address:<20}  {matched:<8}  {reachable:<9}  {store}\n")
    };
    let mut out = Vec::new();
    if !output.json {
        out.extend(line("id", "role", "address", "matched", "reachable", "store").into_bytes());
    }
    for member in &status.members {
        let role = match (member.id == status.id, member.voter, member.promote) {
            (true, ..) => "leader",
            (_, true, _) => "voter",
            (_, _, true) => "learner, to be a voter",
            _ => "learner",
        };
        let matched = member.matched_index.map_or("-".to_owned(), |index| index.to_string());
        let reachable = if member.reachable.unwrap_or(true) { "yes" } else { "no" };
        let store = member.store_id.as_deref().unwrap_or("-");
        let text = line(&member.id.to_string(), role, &member.address, &matched, reachable, store);
        out.extend(output.form(&Shown { role, member }, text)?);
    }
    say(out)
}
