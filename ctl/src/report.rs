//! `report`: gathers what a bug report needs. It asks only for what a monitor may see, so it has no data and no secret.

use std::path::{Path, PathBuf};

use clap::Args;
use futures::future::join_all;
use http::Method;
use serde_json::{Map, Value, json};

use crate::client::Client;
use crate::exit::Failure;
use crate::http::Call;
use crate::options::ClusterOptions;
use crate::output::{pretty, say};
use crate::spoken::utc;
use crate::wire::ErrorBody;

/// The routes that each endpoint is asked for.
const ROUTES: [&str; 8] =
    ["status", "cluster", "cluster/groups", "groups", "plan", "resources", "history", "metrics"];

/// Print details for a bug report, without data or secrets.
///
/// Prints one JSON document with each endpoint's status, view of the other nodes, groups, plan, resources,
/// last ten minutes of history, and metrics. This includes the nodes' names and addresses, and anything that
/// the application adds to the status. Attach the nodes' logs separately.
#[derive(Args, Debug)]
pub(crate) struct ReportOptions {
    #[command(flatten)]
    cluster: ClusterOptions,
    /// Also list the names and sizes of the files in this data directory. Its node may be running.
    #[arg(long, value_name = "DIR")]
    data: Vec<PathBuf>,
}

/// What cannot be had is a part of the report, and no failure.
pub(crate) async fn report(program: &str, options: ReportOptions) -> Result<(), Failure> {
    let client = options.cluster.client()?;
    let nodes = join_all(client.endpoints().iter().map(|endpoint| of_node(&client, endpoint))).await;
    let (system, mut files) = (rustix::system::uname(), Map::new());
    options.data.iter().for_each(|dir| list(dir, &mut files));
    let system =
        [system.sysname(), system.release(), system.machine()].map(|word| word.to_string_lossy()).join(" ");
    say(pretty(&json!({
        "time": utc(std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs()),
        "program": program,
        "release": env!("CARGO_PKG_VERSION"),
        "system": system,
        "nodes": Map::from_iter(client.endpoints().iter().cloned().zip(nodes)),
        "files": files,
    }))?)
}

async fn of_node(client: &Client, endpoint: &str) -> Value {
    let asked = ROUTES.map(async |route| {
        let found = match client.ask(endpoint, &Call::new(Method::GET, format!("/node/v1/{route}"))).await {
            Ok(answer) if route == ROUTES[0] && !answer.status.is_success() => {
                let reason = ErrorBody::message_of(answer.status, &answer.body);
                eprintln!("warning: {endpoint}: {reason}");
                json!({ "error": reason })
            }
            Ok(answer) => serde_json::from_slice(&answer.body).unwrap_or_else(|_| {
                String::from_utf8_lossy(&answer.body).lines().filter(|line| !line.starts_with('#')).collect()
            }),
            Err(error) => {
                if route == ROUTES[0] {
                    eprintln!("warning: {error}");
                }
                json!({ "error": error.to_string() })
            }
        };
        (route.to_owned(), found)
    });
    join_all(asked).await.into_iter().collect()
}

/// Follows no link below `dir`.
fn list(dir: &Path, files: &mut Map<String, Value>) {
    let entries = std::fs::read_dir(dir).and_then(Iterator::collect::<Result<Vec<_>, _>>);
    let entries = entries.map_err(|error| files.insert(dir.display().to_string(), error.to_string().into()));
    for entry in entries.unwrap_or_default() {
        match entry.metadata() {
            Ok(found) if found.is_dir() => list(&entry.path(), files),
            found => drop(
                files.insert(entry.path().display().to_string(), found.map(|found| found.len()).ok().into()),
            ),
        }
    }
}
