//! `discard`: drops one node's replica of a group.

use clap::Args;
use http::Method;
use serde::{Deserialize, Serialize};

use crate::client::{Answered, CallError, Repeat};
use crate::endpoints::endpoint_of_node;
use crate::exit::Failure;
use crate::http::Call;
use crate::options::ClusterOptions;
use crate::output::OutputOptions;
use crate::verdict::{Verdict, judge};
use crate::wire::GROUPS_PATH;

/// Drop one node's replica of a group.
///
/// Use this for a replica that has failed or cannot leave its group. It works whatever state the replica is
/// in, and needs no leader. The data is moved to a subdirectory of the node's data directory.
///
/// The group loses a voter, as if that node had lost its disk. First run `groups` to check that the other
/// voters are a majority.
#[derive(Args, Debug)]
pub(crate) struct DiscardOptions {
    #[command(flatten)]
    cluster: ClusterOptions,
    #[command(flatten)]
    output: OutputOptions,
    /// The group number.
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    group: u64,
    /// The id of the node that holds the replica.
    #[arg(long, value_name = "ID", value_parser = clap::value_parser!(u64).range(1..))]
    node: u64,
    /// Drop the replica even if some of its data is unreadable. The unreadable part is not kept.
    #[arg(long)]
    force: bool,
}

#[derive(Serialize, Deserialize)]
struct Discarded {
    kept_in: String,
}

pub(crate) async fn discard(options: DiscardOptions) -> Result<(), Failure> {
    let DiscardOptions { cluster, output, group, node, force } = options;
    let client = cluster.client()?;
    let endpoint = endpoint_of_node(&client, node).await?;
    // Never retry: the node may have rejoined the group by the time a second request arrives.
    let call = Call::new(Method::POST, format!("{GROUPS_PATH}/{group}/discard?force={force}"));
    let answer = match judge(client.ask(&endpoint, &call).await, Repeat::OnlyIfNotDone, None) {
        Verdict::Done(answer) => answer,
        Verdict::Stop(CallError::OutcomeUnknown { reason }) | Verdict::Next { reason, maybe_done: true } => {
            return Err(Failure::OutcomeUnknown(format!(
                "outcome unknown: {reason}; the node may still be copying the data. Run `raftctl groups` to see \
                 whether it still has the replica"
            )));
        }
        Verdict::Stop(error) => return Err(error.of_an_earlier_release("discard a replica")),
        Verdict::Later { reason } | Verdict::Ask { reason, .. } | Verdict::Next { reason, .. } => {
            return Err(Failure::error(reason));
        }
    };
    let answer: Discarded =
        Answered { answer, attempts: 1, waited: false }.json("the replica was dropped")?;
    let text = format!(
        "ok, node {node} dropped its replica of group {group}. The data was moved to\n{}\n",
        answer.kept_in
    );
    output.show(&answer, text)
}
