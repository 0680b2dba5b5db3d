//! `allow-deletions`: lets deletions through on full disks.

use clap::Args;
use http::Method;
use openraft_node::api::ALLOW_DELETIONS_PATH;
use openraft_node::status::DeletionsAnswer;

use crate::exit::Failure;
use crate::http::Call;
use crate::options::ClusterOptions;
use crate::output::OutputOptions;

/// Let deletions through while the disks are full.
///
/// This is only for an application that has not said which of its commands add data. Full disks refuse all its commands.
/// For a while, this lets those of up to 16 KiB use the space that is reserved for deletions. They may also be small writes,
/// so stop the clients that add data first. A node that restarts forgets this.
#[derive(Args, Debug)]
pub(crate) struct AllowDeletionsOptions {
    #[command(flatten)]
    cluster: ClusterOptions,
    #[command(flatten)]
    output: OutputOptions,
    /// For how long, up to a day. 0 ends it now.
    #[arg(long, default_value_t = 600, value_parser = clap::value_parser!(u64).range(..=86_400))]
    seconds: u64,
}

pub(crate) async fn allow_deletions(options: AllowDeletionsOptions) -> Result<(), Failure> {
    let call = Call::new(Method::POST, format!("{ALLOW_DELETIONS_PATH}?seconds={}", options.seconds));
    let answered = options.cluster.client()?.call_anyone(&call).await;
    let answered = answered.map_err(|error| error.of_an_earlier_release("allow deletions"))?;
    let answer: DeletionsAnswer = answered.json("deletions were allowed")?;
    for id in &answer.unreached {
        eprintln!("warning: node {id} did not respond, so nothing has changed in the groups that it leads");
    }
    let text = match answer.seconds {
        0 => "ok, the permit for deletions has ended\n".to_owned(),
        seconds => format!("ok, deletions are allowed for {seconds} seconds\n"),
    };
    options.output.show(&answer, text)
}
