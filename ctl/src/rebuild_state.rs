//! `rebuild-state`: replaces one node's state of a group with a copy from another member.

use clap::Args;
use http::Method;

use crate::client::{Answered, CallError, Repeat};
use crate::endpoints::endpoint_of_node;
use crate::exit::Failure;
use crate::http::Call;
use crate::options::ClusterOptions;
use crate::output::OutputOptions;
use crate::verdict::{Verdict, judge};
use crate::wire::GROUPS_PATH;

/// Replace one node's state of a group with a compact copy.
///
/// Use this when `status` says that a file has unused space, but the disk is too full to rewrite it. The node deletes the file,
/// and keeps its vote and its log. It refuses unless a quorum formed by the other voters has up-to-date states.
#[derive(Args, Debug)]
pub(crate) struct RebuildStateOptions {
    #[command(flatten)]
    cluster: ClusterOptions,
    #[command(flatten)]
    output: OutputOptions,
    /// The group number. It is 0 if the service has only one group.
    group: u64,
    /// The id of the node that has the file.
    #[arg(long, value_name = "ID", value_parser = clap::value_parser!(u64).range(1..))]
    node: u64,
}

pub(crate) async fn rebuild_state(options: RebuildStateOptions) -> Result<(), Failure> {
    let RebuildStateOptions { cluster, output, group, node } = options;
    let client = cluster.client()?;
    let endpoint = endpoint_of_node(&client, node).await?;
    let call = Call::new(Method::POST, format!("{GROUPS_PATH}/{group}/rebuild-state"));
    let answer = match judge(client.ask(&endpoint, &call).await, Repeat::OnlyIfNotDone, None) {
        Verdict::Done(answer) => answer,
        Verdict::Stop(CallError::OutcomeUnknown { reason }) | Verdict::Next { reason, maybe_done: true } => {
            return Err(Failure::OutcomeUnknown(format!(
                "outcome unknown: {reason}. Run `raftctl status` to see whether the node is fetching the state"
            )));
        }
        Verdict::Stop(error) => return Err(error.of_an_earlier_release("rebuild a state")),
        Verdict::Later { reason } | Verdict::Ask { reason, .. } | Verdict::Next { reason, .. } => {
            return Err(Failure::error(reason));
        }
    };
    let answer: serde_json::Value =
        Answered { answer, attempts: 1, waited: false }.json("the state was dropped")?;
    let text = format!("ok, node {node} has dropped its state of group {group}, and is fetching a copy\n");
    output.show(&answer, text)
}
