//! `member add`, `remove`, `promote` and `list`.

use clap::Subcommand;
use http::Method;
use openraft_node::api::AT_OTHER_ADDRESS;
use openraft_node::{MemberStatus, MembersAnswer, NodeStatus};
use serde::Serialize;

use crate::address::parse_node_address;
use crate::client::{Answered, CallError, Client, Repeat};
use crate::endpoints::{leader_status_via_follower, node_status, predates_release_0_3, query_statuses};
use crate::exit::Failure;
use crate::http::Call;
use crate::names::{self, names_in, statuses};
use crate::options::{ClusterOptions, ForceOption, MemberCommand};
use crate::output::{OutputOptions, say};
use crate::replace::{ReplaceOptions, replace};
use crate::table::{aligned, describe_wait, joined, number_cell, widths_of};
use crate::wire::{ErrorBody, ErrorCode, MEMBERS_PATH, STATUS_PATH};

/// Between the columns of the list. A role may have single spaces in it.
const COLUMN_GAP: &str = "  ";
/// How much of a store id the list shows, as logs do. JSON has all of it.
const STORE_DIGITS: usize = 8;

/// The commands of `member`.
#[derive(Debug, Subcommand)]
pub(crate) enum MemberTree {
    /// List the members, as seen by the leader.
    List {
        #[command(flatten)]
        cluster: ClusterOptions,
        #[command(flatten)]
        output: OutputOptions,
    },
    /// Add back a running node that was removed from this cluster, or update a member's address.
    Add {
        #[command(flatten)]
        cluster: ClusterOptions,
        #[command(flatten)]
        output: OutputOptions,
        /// The node's address.
        #[arg(value_parser = parse_node_address)]
        address: String,
        /// Keep the node as a learner until `member promote`. By default, it becomes a voter once it has
        /// caught up.
        #[arg(long)]
        learner: bool,
    },
    /// Remove a voter or learner. A leader transfers its leadership first.
    ///
    /// Refuses if a group in which the node votes would be left without a reachable majority.
    Remove {
        #[command(flatten)]
        cluster: ClusterOptions,
        #[command(flatten)]
        output: OutputOptions,
        /// The node's id.
        id: u64,
        #[command(flatten)]
        force: ForceOption,
        /// Remove the node even if that leaves a group without a reachable majority. The group's data may be
        /// lost. A running node that has a planned group's only replica is still refused.
        #[arg(long)]
        despite_groups: bool,
    },
    /// Promote a learner that has caught up to voter.
    Promote {
        #[command(flatten)]
        cluster: ClusterOptions,
        #[command(flatten)]
        output: OutputOptions,
        /// The node's id.
        id: u64,
        #[command(flatten)]
        force: ForceOption,
    },
    Replace(ReplaceOptions),
}

impl From<MemberCommand> for MemberTree {
    fn from(command: MemberCommand) -> Self {
        match command {
            MemberCommand::List { cluster, output } => Self::List { cluster, output },
            MemberCommand::Add { cluster, output, address, learner } => {
                Self::Add { cluster, output, address, learner }
            }
            MemberCommand::Remove { cluster, output, id, force } => {
                Self::Remove { cluster, output, id, force, despite_groups: false }
            }
            MemberCommand::Promote { cluster, output, id, force } => {
                Self::Promote { cluster, output, id, force }
            }
        }
    }
}

/// Runs a `member` subcommand.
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
            // A leader on an earlier release does not know the parameter, but does not check the groups
            // either.
            Err(CallError::Refused(ErrorBody { code: ErrorCode::BadQuery, .. })) => {}
            result => return parse_change(result),
        }
    }
    let call = Call::new(Method::DELETE, format!("{MEMBERS_PATH}{id}{}", query(force)));
    // Nodes before release 0.3.0 do not check the groups, and the leader may be one of them.
    let checking = match groups {
        Groups::Protect => client_of_newer_nodes(client).await,
        Groups::Ignore => None,
    };
    parse_change(match checking {
        Some(checking) => checking.call_anyone(&call).await,
        None => client.call(&call, Repeat::Freely).await,
    })
}

/// Returns a client for the endpoints that run release 0.3.0 or later. Returns `None` if there are none, or
/// if the leader is one of them.
async fn client_of_newer_nodes(client: &Client) -> Option<Client> {
    let found = query_statuses(client).await;
    if statuses(&found).any(|status| status.leader == Some(status.id) && !predates_release_0_3(status)) {
        return None;
    }
    let newer = found
        .into_iter()
        .filter(|(_, status)| status.as_ref().is_ok_and(|status| !predates_release_0_3(status)));
    client.with_endpoints(newer.map(|(endpoint, _)| endpoint).collect())
}

async fn change(client: &Client, method: Method, path: String) -> Result<MembersAnswer, Failure> {
    parse_change(client.call(&Call::new(method, path), Repeat::Freely).await)
}

fn parse_change(result: Result<Answered, CallError>) -> Result<MembersAnswer, Failure> {
    let answered = result.map_err(|error| match error {
        CallError::OutcomeUnknown { reason } => Failure::OutcomeUnknown(format!(
            "outcome unknown: {reason}; `raftctl member list` shows the current members"
        )),
        error => error.into(),
    })?;
    answered.json("the change was applied")
}

/// Returns the leader's status.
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

/// Asks the node for its identity, and asks the cluster to admit it.
async fn add(client: &Client, address: &str, learner: bool) -> Result<(u64, MembersAnswer), Failure> {
    let leader = leader_status(client).await?;
    let (_, found) = node_status(client, address).await;
    let new = found.map_err(Failure::Error)?;
    if new.cluster_id.is_none() {
        return Err(Failure::error(format!(
            "node {} at {address} is not in a cluster yet: have it join {}, which adds it automatically",
            new.id, leader.address
        )));
    }
    if new.cluster_id != leader.cluster_id {
        return Err(Failure::error(format!(
            "node {} at {address} belongs to another cluster, {:?}: start it on a new directory and have it \
             join {}",
            new.id, new.cluster, leader.address
        )));
    }
    let id = new.id;
    let store_id = &new.store_id;
    // A node does not serve its peers at its client address, so use the address that it reports.
    let address = if new.details.contains_key(AT_OTHER_ADDRESS) { new.address.as_str() } else { address };
    let path = format!("{MEMBERS_PATH}{id}?address={address}&store_id={store_id}&learner={learner}");
    Ok((id, change(client, Method::PUT, path).await?))
}

/// A member and its role, for the JSON output.
#[derive(Serialize)]
struct MemberRow<'a> {
    role: &'static str,
    #[serde(flatten)]
    member: &'a MemberStatus,
}

fn role_of(member: &MemberStatus, leader_id: u64) -> &'static str {
    if member.id == leader_id {
        "leader"
    } else if member.voter {
        "voter"
    } else if member.promote {
        "learner, to be a voter"
    } else {
        "learner"
    }
}

/// Lists the members, as seen by the leader.
async fn list(client: &Client, output: OutputOptions) -> Result<(), Failure> {
    let mut status = leader_status(client).await?;
    if let Some(leader) = status.members.iter_mut().find(|member| member.id == status.id) {
        // A leader's status has these values only for the other members.
        leader.matched_index = status.flushed_index;
        leader.reachable = Some(true);
    }
    let names = names_in([&status]);
    let headings = ["id", "role", "address", "matched", "reachable", "store"];
    let mut rows: Vec<[String; 8]> = vec![joined(headings.map(str::to_owned), names::headings(&names))];
    rows.extend(status.members.iter().map(|member| {
        let cells = [
            member.id.to_string(),
            role_of(member, status.id).to_owned(),
            member.address.clone(),
            number_cell(member.matched_index),
            if member.reachable.unwrap_or(true) { "yes" } else { "no" }.to_owned(),
            member.store_id.as_deref().unwrap_or("-").chars().take(STORE_DIGITS).collect(),
        ];
        joined(cells, names::cells(&names, Some(member.id)))
    }));
    let widths = widths_of(&rows);
    let mut out = Vec::new();
    if !output.json {
        out.extend(aligned(&rows[0], &widths, COLUMN_GAP).into_bytes());
    }
    for (member, row) in status.members.iter().zip(&rows[1..]) {
        let json = MemberRow { role: role_of(member, status.id), member };
        out.extend(output.form(&json, aligned(row, &widths, COLUMN_GAP))?);
    }
    say(out)
}
