//! `groups move`: moves a planned group's replica or leadership to a node that the operator chooses.

use std::time::Duration;

use clap::{ArgGroup, Args};
use http::Method;
use openraft_client::api::PLAN_PATH;
use openraft_node::{PlanStatus, PlannedGroup};
use tokio::time::{Instant, sleep};

use crate::client::Client;
use crate::exit::Failure;
use crate::http::Call;
use crate::options::ClusterOptions;
use crate::output::OutputOptions;
use crate::program::advice::complete_commands;
use crate::wire::GROUPS_PATH;

/// The pause between two polls.
const PAUSE: Duration = Duration::from_millis(500);
/// If the plan does not show the move, assume for this long that it came from a lagging node.
const MAX_PLAN_LAG: Duration = Duration::from_secs(5);
/// How often the command reports that it is still waiting.
const REPORT_INTERVAL: Duration = Duration::from_secs(30);

/// Move one group's replica or leadership to another node.
///
/// Requires a cluster with a group plan. The group is then pinned: only repairs and drains move it, until you
/// run this with --release. If you interrupt the command, the move continues; rerun it to wait for
/// completion.
#[derive(Args, Debug)]
#[command(group(ArgGroup::new("order").required(true).args(["from", "leader", "release"])))]
pub(crate) struct MoveOptions {
    #[command(flatten)]
    cluster: ClusterOptions,
    #[command(flatten)]
    output: OutputOptions,
    /// The group number.
    #[arg(value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    group: u64,
    /// The node to move the replica from.
    #[arg(long, value_name = "ID", requires = "to")]
    from: Option<u64>,
    /// The node to move the replica to.
    #[arg(long, value_name = "ID", requires = "from", conflicts_with_all = ["leader", "release"])]
    to: Option<u64>,
    /// Make this voter the group's preferred leader.
    #[arg(long, value_name = "ID")]
    leader: Option<u64>,
    /// Unpin the group, so that the plan places its replicas and leader again.
    #[arg(long)]
    release: bool,
}

pub(crate) async fn move_group(options: MoveOptions) -> Result<(), Failure> {
    let MoveOptions { cluster, output, group, from, to, leader, release } = options;
    let client = cluster.client()?;
    let replica = from.zip(to);
    let (query, done) = match (replica, leader) {
        (Some((from, to)), _) => (
            format!("from={from}&to={to}"),
            format!("the replica of group {group} moved from node {from} to node {to}"),
        ),
        (None, Some(leader)) => (
            format!("leader={leader}"),
            format!("node {leader} is now the preferred leader of group {group}"),
        ),
        (None, None) => (format!("release={release}"), format!("the plan places group {group} again")),
    };
    let call = Call::new(Method::POST, format!("{GROUPS_PATH}/{group}/move?{query}"));
    let answered =
        client.call_anyone(&call).await.map_err(|error| error.of_an_earlier_release("move a group"))?;
    let planned: Option<PlannedGroup> = match replica {
        Some((from, to)) => Some(follow(&client, group, from, to).await?),
        None => answered.json("the plan was updated")?,
    };
    output.show(&planned, format!("ok, {done}\n"))
}

/// Waits until the group is settled on its new nodes.
async fn follow(client: &Client, group: u64, from: u64, to: u64) -> Result<PlannedGroup, Failure> {
    let get_plan = Call::new(Method::GET, PLAN_PATH);
    let mut wanted_at = Instant::now();
    let mut reported_at = Instant::now();
    loop {
        let answered = client.call_anyone(&get_plan).await.map_err(|error| {
            Failure::OutcomeUnknown(format!(
                "the move has started, but its progress is unknown: {error}; rerun the command"
            ))
        })?;
        let plan: Option<PlanStatus> = answered.json("the move has started")?;
        let planned = plan.and_then(|plan| plan.groups.into_iter().find(|planned| planned.group == group));
        match planned.filter(|planned| planned.wanted.contains(&to) && !planned.wanted.contains(&from)) {
            Some(planned) if planned.is_settled => return Ok(planned),
            Some(_) => wanted_at = Instant::now(),
            None if wanted_at.elapsed() >= MAX_PLAN_LAG => {
                return Err(Failure::error(format!(
                    "the plan is no longer moving group {group} from node {from} to node {to}: run \
                     `raftctl groups` to see where it is"
                )));
            }
            None => {}
        }
        if reported_at.elapsed() >= REPORT_INTERVAL {
            let advice = complete_commands("run `raftctl groups` to see what its replicas are waiting for");
            eprintln!("group {group} is still moving: {advice}");
            reported_at = Instant::now();
        }
        sleep(PAUSE).await;
    }
}
