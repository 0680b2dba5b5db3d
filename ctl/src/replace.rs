//! `member replace`: finds a member that can perform the replacement, and waits until the node has rejoined.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::Args;
use futures::future::join_all;
use http::Method;
use openraft_node::{GroupInfo, NodeStatus, ReplacedNode, Replacement};
use serde::Serialize;
use tokio::time::{sleep, timeout};

use crate::client::{CallError, Client};
use crate::endpoints::{
    Found, first_error, is_member, leader_status_via_follower, node_status, predates_release_0_3,
    query_statuses, responses,
};
use crate::exit::Failure;
use crate::http::Call;
use crate::names::statuses;
use crate::one_cluster::check_one_cluster;
use crate::options::ClusterOptions;
use crate::output::OutputOptions;
use crate::program::join_advice;
use crate::shell::for_a_shell;
use crate::spoken::fit_to_terminal;
use crate::wire::{GROUPS_PATH, MEMBERS_PATH};

const ABOUT: &str = "Let a node rejoin with a new store";

/// This help is not a doc comment, because it includes the program's own advice.
fn long_about() -> String {
    let start =
        join_advice().unwrap_or("start it afterwards on a new directory, with --join and a member's address");
    format!(
        "{ABOUT}.\n\n\
         Use this for a node whose directory is lost, corrupt, or was rolled back to an older copy. The \
         cluster and all groups remove the old store, and the node moves its old files into a subdirectory \
         and rejoins. If the node is not running, {start}.\n\n\
         A healthy member is left unchanged, so you can safely rerun the command, even after an \
         interruption. When you do, include the node in the endpoints, because the cluster forgets its \
         address. The command fails if no member or group knows the id.\n\n\
         It refuses if the cluster or a group has no majority without the node, or if the node may hold the \
         only correct copy. It cannot see groups that only an unreachable node holds, so keep that node's \
         old directory."
    )
}

/// The pause between two checks of whether the node has rejoined.
const PAUSE: Duration = Duration::from_millis(100);

#[derive(Args, Debug)]
#[command(about = ABOUT, long_about = long_about())]
pub(crate) struct ReplaceOptions {
    #[command(flatten)]
    cluster: ClusterOptions,
    #[command(flatten)]
    output: OutputOptions,
    /// The node's id.
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    id: u64,
}

#[derive(Serialize)]
struct ReplacementReport {
    #[serde(flatten)]
    replacement: Replacement,
    /// Whether the node is a member now.
    member: bool,
}

pub(crate) async fn replace(ReplaceOptions { cluster, output, id }: ReplaceOptions) -> Result<(), Failure> {
    let client = cluster.client()?;
    let found = query_statuses(&client).await;
    check_one_cluster(&found)?;
    let node = statuses(&found).find(|status| status.id == id);
    let was_listed = statuses(&found).any(|status| status.members.iter().any(|member| member.id == id));
    let mut others = other_nodes(id, &found);
    if others.is_empty()
        && let Some(members) = node.and_then(|node| {
            client.with_endpoints(node.members.iter().map(|member| member.address.clone()).collect())
        })
    {
        others = other_nodes(id, &query_statuses(&members).await);
    }
    let others = client.with_endpoints(others).ok_or_else(|| {
        Failure::error(format!(
            "no member other than node {id} is reachable{}: add one to the endpoints. If there is no other member, \
             keep its directory and see `recover`",
            first_error(&found)
        ))
    })?;

    let query = node.map(|node| format!("?address={}", node.address)).unwrap_or_default();
    let call = Call::new(Method::POST, format!("{MEMBERS_PATH}{id}/replace{query}"));
    let answered = others.call_anyone(&call).await.map_err(|error| match error {
        CallError::OutcomeUnknown { reason } => {
            Failure::OutcomeUnknown(format!("outcome unknown: {reason}; rerun the command"))
        }
        error => error.of_an_earlier_release("replace a node"),
    })?;
    let replacement: Replacement = answered.json("the node was replaced")?;
    let is_known = node.is_some() || was_listed || !replacement.groups.is_empty();
    if replacement.node == ReplacedNode::Removed && !is_known && !is_in_a_group(&client, &found, id).await {
        return Err(Failure::error(format!(
            "node {id} is not a member of the cluster or of any group, so nothing was changed: check the id \
             with `raftctl member list`. If an earlier run already removed the node, {}, or rerun this command with \
             the node among the endpoints",
            join_advice().unwrap_or("start it on a new directory with --join")
        )));
    }
    let member = match replacement.node {
        ReplacedNode::TakesPart => true,
        ReplacedNode::Removed => false,
        _ => timeout(cluster.timeout(), until_member(&others, id)).await.is_ok(),
    };
    let shown = ReplacementReport { replacement, member };
    let running_member = statuses(&found).find(|status| status.id != id && is_member(status));
    let contact = running_member.map_or("ADDRESS", |status| status.address.as_str());
    output.show(&shown, fit_to_terminal(describe(id, &shown, contact)))
}

/// Whether any group has node `id` as a member. The response to a replacement omits planned groups.
async fn is_in_a_group(client: &Client, found: &[Found], id: u64) -> bool {
    let members = statuses(found).flat_map(|status| &status.members);
    let addresses: BTreeSet<&String> =
        members.map(|member| &member.address).chain(client.endpoints()).collect();
    let call = Call::new(Method::GET, GROUPS_PATH);
    let answers = join_all(addresses.into_iter().map(|address| client.ask(address, &call))).await;
    let lists = answers
        .into_iter()
        .flatten()
        .filter_map(|answer| serde_json::from_slice::<Vec<GroupInfo>>(&answer.body).ok());
    lists.flatten().any(|group| group.voters.contains(&id) || group.learners.contains(&id))
}

/// Returns the endpoints at which a node other than `id` responded. Nodes older than release 0.3.0 come last.
fn other_nodes(id: u64, found: &[Found]) -> Vec<String> {
    let mut others: Vec<_> = responses(found).filter(|(_, status)| status.id != id).collect();
    others.sort_by_key(|(_, status)| predates_release_0_3(status));
    others.into_iter().map(|(endpoint, _)| endpoint.clone()).collect()
}

/// Waits until a leader has node `id` as a responsive member, and has committed its admission.
async fn until_member(client: &Client, id: u64) {
    let watchers = client.endpoints().iter().map(|endpoint| Box::pin(until_member_via(client, endpoint, id)));
    futures::future::select_all(watchers).await;
}

/// Like [`until_member`], but finds the leader through one `endpoint`.
async fn until_member_via(client: &Client, endpoint: &str, id: u64) {
    // The leader's term and last log index when it first listed the node. The admission is at or before that
    // index.
    let mut first_listed = None;
    loop {
        if let Some(status) = best_status(client, endpoint).await
            && status.members.iter().any(|member| member.id == id && member.matched_index.is_some())
        {
            first_listed.take_if(|(term, _)| *term != status.term);
            let (_, last_index) = *first_listed.get_or_insert((status.term, status.last_log_index));
            if status.committed_index >= last_index {
                return;
            }
        }
        sleep(PAUSE).await;
    }
}

/// Returns the status of the leader that `endpoint` knows, and otherwise the endpoint's own.
async fn best_status(client: &Client, endpoint: &str) -> Option<NodeStatus> {
    let status = node_status(client, endpoint).await.1.ok()?;
    match &status.leader_address {
        Some(leader) => node_status(client, leader).await.1.ok(),
        None => leader_status_via_follower(client, &status).await.or(Some(status)),
    }
}

/// `contact` is the address of another member.
fn describe(id: u64, ReplacementReport { replacement, member }: &ReplacementReport, contact: &str) -> String {
    let node = match (replacement.node, member) {
        (ReplacedNode::TakesPart, _) => "is an active member of its cluster, and was left unchanged",
        (_, true) => "has rejoined with a new store, and is catching up",
        (ReplacedNode::Restarts, _) => {
            "was removed and has stopped. Start it again: it will move its old files aside and rejoin with a \
             new store"
        }
        (ReplacedNode::Joins, _) => {
            "was removed, and is trying to rejoin with a new store; `raftctl status` shows what it is waiting for"
        }
        _ => {
            let usual = format!(
                "start it on a new directory with `--join {}`. Without that option, it could bootstrap a second \
                 cluster",
                for_a_shell(contact)
            );
            let start = join_advice().unwrap_or(&usual);
            &format!(
                "was removed from the cluster. To finish the replacement, {start}.\n\
                 Keep its old directory, which may hold the only copy of a group; if it does, start the node on \
                 that directory and run `raftctl member add ADDRESS`"
            )
        }
    };
    let groups = match replacement.groups.len() {
        0 => String::new(),
        count => format!(
            "groups that removed its old replica: {count}; the application must make the node rejoin them\n"
        ),
    };
    format!("ok, node {id} {node}\n{groups}")
}
