//! `transfer-leader`, `raise-version` and `snapshot`.

use std::fmt::Display;

use http::Method;
use openraft_node::{SnapshotAnswer, TransferAnswer, VersionAnswer};

use crate::client::{Client, Repeat};
use crate::exit::Failure;
use crate::http::Call;
use crate::options::{RaiseOptions, SnapshotOptions, TransferOptions};
use crate::output::say;
use crate::wire::{self, ErrorBody};

/// Transfers leadership to another node.
pub async fn transfer_leader(options: TransferOptions) -> Result<(), Failure> {
    let path = path_to(wire::TRANSFER_PATH, options.to);
    let call = Call::new(Method::POST, path);
    let answered = options.cluster.client()?.call(&call, Repeat::Freely).await?;
    let answer: TransferAnswer = answered.json("leadership was transferred")?;
    let what =
        if options.to == Some(answer.from) { "is already the leader" } else { "is no longer the leader" };
    options.output.show(&answer, format!("ok, node {} {what}\n", answer.from))
}

/// Appends the query parameter `to`, if there is one.
fn path_to(path: &str, to: Option<impl Display>) -> String {
    to.map_or_else(|| path.to_owned(), |to| format!("{path}?to={to}"))
}

/// Raises the version of the cluster.
pub async fn raise_version(options: RaiseOptions) -> Result<(), Failure> {
    let call = Call::new(Method::POST, path_to(wire::RAISE_VERSION_PATH, options.to));
    let answered = options.cluster.client()?.call(&call, Repeat::Freely).await;
    let answered = answered.map_err(|error| error.of_an_earlier_release("raise the version"))?;
    let answer: VersionAnswer = answered.json("the version was raised")?;
    options.output.show(&answer, format!("ok, the cluster version is {}\n", answer.cluster_version))
}

/// Raises the version of the application.
pub(crate) async fn raise_app_version(options: RaiseOptions) -> Result<(), Failure> {
    let call = Call::new(Method::POST, path_to(openraft_node::api::RAISE_APP_VERSION_PATH, options.to));
    let answered = options.cluster.client()?.call(&call, Repeat::Freely).await;
    let answered = answered.map_err(|error| error.of_an_earlier_release("raise the application version"))?;
    let answer: serde_json::Value = answered.json("the version was raised")?;
    let version = &answer["app_version"];
    let note = if *version == 0 { ": no member that responds supports a higher one" } else { "" };
    options.output.show(&answer, format!("ok, the application version is {version}{note}\n"))
}

/// Asks every endpoint to take a snapshot.
pub async fn snapshot(options: SnapshotOptions) -> Result<(), Failure> {
    let client = options.cluster.client()?;
    let call = Call::new(Method::POST, wire::SNAPSHOT_PATH);
    let calls = client.endpoints().iter().map(|endpoint| request_snapshot(&client, endpoint, &call));
    let mut out = Vec::new();
    let mut failed = Vec::new();
    for answer in futures::future::join_all(calls).await {
        match answer {
            Ok(answer) => {
                let text = format!("node {}: {}\n", answer.node, answer.message);
                out.extend(options.output.form(&answer, text)?);
            }
            Err(reason) => failed.push(reason),
        }
    }
    say(out)?;
    if failed.is_empty() { Ok(()) } else { Err(Failure::error(failed.join("; "))) }
}

/// Returns the node's response, or the reason why the request failed.
async fn request_snapshot(client: &Client, endpoint: &str, call: &Call) -> Result<SnapshotAnswer, String> {
    let answer = client.ask(endpoint, call).await.map_err(|error| error.to_string())?;
    if !answer.status.is_success() {
        return Err(format!("{endpoint}: {}", ErrorBody::message_of(answer.status, &answer.body)));
    }
    serde_json::from_slice(&answer.body)
        .map_err(|e| format!("{endpoint} received the request, but its response cannot be parsed: {e}"))
}
