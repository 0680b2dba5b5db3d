//! `report`: gathers the details for a bug report. It only requests what a monitor may see, so the report
//! contains no application data or secrets.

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
const ROUTES: [&str; 9] =
    ["status", "cluster", "cluster/groups", ACTIVITY, "groups", "plan", "resources", "history", "metrics"];
/// This is the only route that shows an operator more than a monitor, unless it is told not to.
const ACTIVITY: &str = "cluster/activity";

/// Print details for a bug report, without data or secrets.
///
/// Prints one JSON document with each endpoint's status, view of the other nodes, groups, plan, resources,
/// last ten minutes of history, metrics, and recent requests without their keys and callers. This includes the
/// nodes' names and addresses, and anything that the application adds to the status. Attach the nodes' logs separately.
#[derive(Args, Debug)]
pub(crate) struct ReportOptions {
    #[command(flatten)]
    cluster: ClusterOptions,
    /// Also list the names and sizes of the files in this data directory. Its node may be running.
    #[arg(long, value_name = "DIR")]
    data: Vec<PathBuf>,
}

/// Anything that cannot be fetched is recorded in the report, and does not fail the command.
pub(crate) async fn report(program: &str, options: ReportOptions) -> Result<(), Failure> {
    let client = options.cluster.client()?;
    let nodes = join_all(client.endpoints().iter().map(|endpoint| of_node(&client, endpoint))).await;
    let system = rustix::system::uname();
    let mut files = Map::new();
    for dir in &options.data {
        list(dir, &mut files);
    }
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
    let asked = ROUTES.map(async |route| (route.to_owned(), fetch(client, endpoint, route).await));
    join_all(asked).await.into_iter().collect()
}

async fn fetch(client: &Client, endpoint: &str, route: &str) -> Value {
    // Warn only about the first route, so that there is at most one warning per endpoint.
    let warns = route == ROUTES[0];
    let query = if route == ACTIVITY { "?keys=false" } else { "" };
    match client.ask(endpoint, &Call::new(Method::GET, format!("/node/v1/{route}{query}"))).await {
        Ok(answer) if warns && !answer.status.is_success() => {
            let reason = ErrorBody::message_of(answer.status, &answer.body);
            eprintln!("warning: {endpoint}: {reason}");
            json!({ "error": reason })
        }
        // Metrics are plain text. They become a list of lines, without the comments.
        Ok(answer) => serde_json::from_slice(&answer.body).unwrap_or_else(|_| {
            String::from_utf8_lossy(&answer.body).lines().filter(|line| !line.starts_with('#')).collect()
        }),
        Err(error) => {
            if warns {
                eprintln!("warning: {error}");
            }
            json!({ "error": error.to_string() })
        }
    }
}

/// Records the size of every file below `dir`, without following symbolic links.
fn list(dir: &Path, files: &mut Map<String, Value>) {
    let entries = match std::fs::read_dir(dir).and_then(Iterator::collect::<Result<Vec<_>, _>>) {
        Ok(entries) => entries,
        Err(error) => {
            files.insert(dir.display().to_string(), error.to_string().into());
            return;
        }
    };
    for entry in entries {
        match entry.metadata() {
            Ok(metadata) if metadata.is_dir() => list(&entry.path(), files),
            metadata => {
                let bytes = metadata.ok().map(|metadata| metadata.len());
                files.insert(entry.path().display().to_string(), bytes.into());
            }
        }
    }
}
