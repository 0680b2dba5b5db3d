//! `drain`: has the plan move all replicas off a node, and shows the progress until it finishes.

use std::time::Duration;

use clap::Args;
use http::Method;
use openraft_node::{Drain, NodeState};
use tokio::time::{Instant, sleep};

use crate::client::{CallError, Client};
use crate::exit::Failure;
use crate::http::Call;
use crate::options::ClusterOptions;
use crate::output::OutputOptions;
use crate::program::advice::complete_commands;
use crate::wire::MEMBERS_PATH;

/// The pause between two polls.
const PAUSE: Duration = Duration::from_millis(500);
/// After this time without progress, the command says which groups are left.
const STALLED_AFTER: Duration = Duration::from_secs(30);
/// How many of them it names.
const MAX_GROUPS_NAMED: usize = 20;

/// Move all replicas off a node before removing it.
///
/// Requires a cluster with a group plan. Waits until the node can be switched off. If you interrupt the
/// command, the replicas keep moving; rerun it to see the progress.
///
/// Refuses if too few other nodes are reachable, or if the node belongs to groups outside the plan.
#[derive(Args, Debug)]
pub(crate) struct DrainOptions {
    #[command(flatten)]
    cluster: ClusterOptions,
    #[command(flatten)]
    output: OutputOptions,
    /// The node's id.
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    id: u64,
    /// Cancel the drain, so that the node gets its share of replicas again.
    #[arg(long)]
    cancel: bool,
}

pub(crate) async fn drain(DrainOptions { cluster, output, id, cancel }: DrainOptions) -> Result<(), Failure> {
    let client = cluster.client()?;
    let call =
        Call::new(if cancel { Method::DELETE } else { Method::POST }, format!("{MEMBERS_PATH}{id}/drain"));
    let answered =
        client.call_anyone(&call).await.map_err(|error| error.of_an_earlier_release("drain a node"))?;
    let progress: Drain = answered.json("the plan was updated")?;
    if cancel {
        return output.show(&progress, format!("ok, node {id} will get its share of the replicas again\n"));
    }
    let (progress, end) = follow(&client, progress).await?;
    output.show(&progress, format!("ok, node {id} {end}\n"))
}

/// Shows the progress on standard error until the drain ends. Returns the final state and its description.
async fn follow(client: &Client, mut progress: Drain) -> Result<(Drain, &'static str), Failure> {
    // Poll with GET. Repeating the POST would restart a drain that another operator has cancelled.
    let call = Call::new(Method::GET, format!("{MEMBERS_PATH}{}/drain", progress.node));
    let mut last_message = String::new();
    let mut reported_at = Instant::now();
    loop {
        match progress {
            Drain { state: NodeState::Drained, .. } => {
                return Ok((progress, "is drained: you can remove it and switch it off"));
            }
            Drain { state: NodeState::Up, node, .. } => {
                return Err(Failure::error(format!("the drain of node {node} was cancelled")));
            }
            Drain { answers: false, votes: false, ref groups, .. } if groups.is_empty() => {
                return Ok((progress, "is unreachable, and no planned group needs it: you can remove it"));
            }
            _ => {}
        }
        let message = describe(&progress);
        if message != last_message {
            eprintln!("{message}");
            last_message = message;
            reported_at = Instant::now();
        } else if reported_at.elapsed() >= STALLED_AFTER {
            let groups = &progress.groups[..progress.groups.len().min(MAX_GROUPS_NAMED)];
            let which = if groups.is_empty() { String::new() } else { format!(" in groups {groups:?}") };
            let advice = complete_commands("run `raftctl health --cluster` to see why");
            eprintln!("{message}; no progress{which}: {advice}");
            reported_at = Instant::now();
        }
        sleep(PAUSE).await;
        progress = match client.call_anyone(&call).await {
            Ok(answered) => answered.json("the drain is still running")?,
            Err(CallError::Refused(refusal)) => return Err(Failure::error(refusal.message)),
            Err(error) => return Err(progress_unknown(error)),
        };
    }
}

fn progress_unknown(error: CallError) -> Failure {
    Failure::OutcomeUnknown(format!(
        "the drain has started, but its progress is unknown: {error}; rerun the command"
    ))
}

pub(crate) fn describe(Drain { node, groups, votes, .. }: &Drain) -> String {
    match (groups.len(), votes) {
        (0, true) => format!("node {node} is still a voter in group 0"),
        (0, false) => format!("node {node} is deleting its replicas"),
        (left, _) => format!("replicas left on node {node}: {left}"),
    }
}
