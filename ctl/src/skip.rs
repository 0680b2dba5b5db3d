//! `skip-command`: shows a command on which the application fails, and skips it.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use http::Method;
use openraft_logs::printable;
use openraft_node::LogId;
use openraft_node::recovery::{FailedCommand, SkipRequest, SkipState, failed_command_in, skip_command_in};
use tokio::time::{Instant, sleep};

use crate::client::Client;
use crate::exit::Failure;
use crate::http::Call;
use crate::options::ClusterOptions;
use crate::output::OutputOptions;
use crate::program::STOPPED_NODE;
use crate::spoken::fit_to_terminal;
use crate::wire::GROUPS_PATH;

/// The pause between two polls.
const PAUSE: Duration = Duration::from_millis(500);

/// Show a command on which the application fails, and skip it.
///
/// Use this if a group has stopped because `apply` failed or panicked, and you cannot wait for a build that handles the
/// command. Without --entry, this only shows the command.
///
/// Every voter tries the command once more. It is skipped only if it fails on all of them, and each saves it to a file
/// first. All other writes are kept.
#[derive(Args, Debug)]
pub(crate) struct SkipOptions {
    #[command(flatten)]
    cluster: ClusterOptions,
    #[command(flatten)]
    output: OutputOptions,
    /// The group that has stopped.
    #[arg(default_value_t = 0, conflicts_with = STOPPED_NODE)]
    group: u64,
    /// Skip the command in this entry, such as T2-N1-57.
    #[arg(long, value_name = "LOG_ID")]
    entry: Option<LogId<u64>>,
    /// Skip it even if another build may have applied and acknowledged it.
    #[arg(long, requires = "entry")]
    accept_loss: bool,
    /// Work on the directory of a node that has stopped at a command of group 0. Start the node afterwards.
    #[arg(id = STOPPED_NODE, long = "dir", value_name = "DIR")]
    dir: Option<PathBuf>,
    /// How long to wait for the skip. It continues in the background afterwards.
    #[arg(long, value_name = "SECONDS", default_value_t = 60, requires = "entry", conflicts_with = STOPPED_NODE)]
    wait: u32,
}

pub(crate) async fn skip(options: SkipOptions) -> Result<(), Failure> {
    let SkipOptions { cluster, output, group, entry, accept_loss, dir, wait } = options;
    if let Some(dir) = dir {
        return in_directory(&dir, entry, accept_loss, output);
    }
    let client = cluster.client()?;
    let Some(log_id) = entry else {
        let Some(found) = ask(&client, Method::GET, group, "").await? else {
            let stopped_nodes = if group == 0 {
                ". Name another group, as `raftctl health --cluster` shows it, or pass --dir for a node that has stopped"
            } else {
                ""
            };
            return Err(Failure::error(format!(
                "no replica of group {group} that responds has stopped at a command{stopped_nodes}"
            )));
        };
        return output.show(&found, preview(&found));
    };

    let query = format!("?entry={log_id}&accept_loss={accept_loss}");
    let deadline = Instant::now() + Duration::from_secs(wait.into());
    let mut method = Method::POST;
    loop {
        let found = ask(&client, method, group, &query).await?;
        let found = found.ok_or_else(|| Failure::error("the node has not described the entry"))?;
        match found.state {
            SkipState::Skipped => return report_success(&client, &found, output).await,
            _ if Instant::now() >= deadline => {
                let message = format!("the skip continues in the background: {}", found.detail);
                return Err(Failure::OutcomeUnknown(message));
            }
            SkipState::UnderWay if !found.may_be_acknowledged => method = Method::GET,
            // A replica lacks the request, or the group has refused it. Retrying the request settles which.
            _ => method = Method::POST,
        }
        sleep(PAUSE).await;
    }
}

/// A client that has retried outside a session may have left the same command in the log again.
async fn report_success(
    client: &Client,
    found: &FailedCommand,
    output: OutputOptions,
) -> Result<(), Failure> {
    let FailedCommand { group, log_id, detail, .. } = found;
    let mut text = format!("ok, group {group} has skipped entry {log_id}; {detail}\n");
    sleep(PAUSE).await;
    if let Ok(Some(next)) = ask(client, Method::GET, *group, "").await {
        text += &format!(
            "The group has now stopped at entry {}. Rerun this command without --entry.\n",
            next.log_id
        );
    }
    output.show(found, fit_to_terminal(text))
}

async fn ask(
    client: &Client,
    method: Method,
    group: u64,
    query: &str,
) -> Result<Option<FailedCommand>, Failure> {
    let answered = client.call_anyone(&Call::new(method, format!("{GROUPS_PATH}/{group}/skip{query}"))).await;
    answered.map_err(|error| error.of_an_earlier_release("skip a command"))?.json("the node responded")
}

fn in_directory(
    dir: &Path,
    entry: Option<LogId<u64>>,
    accept_loss: bool,
    output: OutputOptions,
) -> Result<(), Failure> {
    let failed = |error: &dyn Error| Failure::error(format!("{}: {error}", dir.display()));
    if let Some(log_id) = entry {
        let request = if accept_loss { SkipRequest::accepting_loss(log_id) } else { log_id.into() };
        let found = skip_command_in(dir, request).map_err(|error| failed(&error))?;
        return output
            .show(&found, fit_to_terminal(format!("ok, the skip is requested: {}\n", found.detail)));
    }
    match failed_command_in(dir).map_err(|error| failed(&error))? {
        Some(found) => output.show(&found, preview(&found)),
        None => Err(Failure::error(format!(
            "{} has no record of a command that failed in group 0",
            dir.display()
        ))),
    }
}

fn preview(found: &FailedCommand) -> String {
    let FailedCommand { group, log_id, command, cause, state, detail, .. } = found;
    let (label, next) = match state {
        SkipState::Skippable => {
            ("can be skipped", format!("Nothing was changed. To skip the command, add --entry {log_id}\n"))
        }
        SkipState::UnderWay => ("is being skipped", String::new()),
        SkipState::Skipped => ("was skipped", String::new()),
        _ => ("cannot be skipped", String::new()),
    };
    let outlook = fit_to_terminal(format!("It {label}: {detail}.\n{next}"));
    // A command and its error may contain a client's text, which must not steer the operator's terminal.
    format!(
        "group    {group}\nentry    {log_id}\ncommand  {}\nerror    {}\n\n{outlook}",
        printable(command),
        printable(cause)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_preview_shows_control_characters_as_escapes_and_names_the_flag() {
        let found = serde_json::json!({
            "group": 2, "log_id": LogId::new(3, 1, 57_u64), "command": "Put(\u{1b}[2J)", "cause": "two\nlines",
            "state": "skippable", "may_be_acknowledged": false, "detail": "the application has failed on voter 1",
        });
        let text = preview(&serde_json::from_value(found).unwrap());
        assert!(text.contains("command  Put(\\u{1b}[2J)\nerror    two\\nlines\n"), "{text}");
        assert!(text.contains("--entry T3-N1-57"), "{text}");
    }
}
