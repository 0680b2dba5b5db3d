//! Streams one node's state to a file or standard output, for `backup` and an application's own exports.

mod replacement;

use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use http::{Method, Response, StatusCode};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use openraft_node::HumanTime;
use tokio::io::{AsyncWrite, AsyncWriteExt};

use self::replacement::Replacement;
use crate::client::Client;
use crate::endpoints::query_statuses;
use crate::exit::Failure;
use crate::http::{Call, Http};
use crate::options::ClusterOptions;
use crate::output::{say, stored_lines};
use crate::progress::Progress;
use crate::wire::{self, ErrorBody};

/// Verifies a file that was just written, and returns what it contains.
type FileCheck<T> = fn(PathBuf) -> BoxFuture<'static, Result<T, Failure>>;

/// Checks an endpoint that has started to respond. If this fails, the next endpoint is tried.
type EndpointCheck = for<'a> fn(&'a Client, &'a str) -> BoxFuture<'a, Result<(), String>>;

/// Sends `call` to each endpoint in turn, and copies the first successful response to the file `output`,
/// which only its owner can read. Without `output`, or with `-`, it writes to standard output. If the
/// transfer breaks, this fails: another node cannot resume it, because its state may be at a different log
/// index.
pub async fn download(cluster: &ClusterOptions, call: &Call, output: Option<&Path>) -> Result<(), Failure> {
    download_checked(
        &cluster.client()?,
        cluster.timeout(),
        call,
        output,
        |_, _| Box::pin(async { Ok(()) }),
        |_| Box::pin(async { Ok(()) }),
    )
    .await
    .map(drop)
}

/// Like [`download`], but the new file only replaces an existing one if it passes `check`. Returns the result
/// of `check`, or `None` if the output is not a regular file and so cannot be read back.
pub(crate) async fn download_checked<T>(
    client: &Client,
    timeout: Duration,
    call: &Call,
    output: Option<&Path>,
    check_endpoint: EndpointCheck,
    check: FileCheck<T>,
) -> Result<Option<T>, Failure> {
    let output = output.filter(|file| file.as_os_str() != "-");

    // A progress line would get mixed into the data if both went to the same terminal.
    let goes_to_terminal = output.is_none() && std::io::stdout().is_terminal();
    let progress = Progress::begin_if(!goes_to_terminal, "downloading the state from a node");
    let mut reasons = Vec::new();
    for endpoint in silent_ones_last(client).await {
        match open(client.http(), endpoint, call, timeout).await {
            Ok(response) if response.status().is_success() => {
                if let Err(reason) = check_endpoint(client, endpoint).await {
                    reasons.push(reason);
                    continue;
                }
                let body = response.into_body();
                return match output {
                    Some(file) => write_file(body, timeout, file, progress, check).await,
                    None if goes_to_terminal => show_lines(body, timeout).await.map(|()| None),
                    None => copy(body, timeout, &mut tokio::io::stdout(), &progress).await.map(|()| None),
                };
            }
            Ok(response) => {
                let status = response.status();
                let body = response.into_body().collect().await.map(|b| b.to_bytes()).unwrap_or_default();
                let reason = format!("{endpoint}: {}", ErrorBody::message_of(status, &body));
                if status == StatusCode::UNPROCESSABLE_ENTITY {
                    // Do not try another node: it might accept only because it does not know the reason
                    // for the refusal.
                    return Err(Failure::error(reason));
                }
                reasons.push(reason);
            }
            Err(reason) => reasons.push(reason),
        }
    }
    Err(Failure::error(format!("cannot download the state from any endpoint: {}", reasons.join("; "))))
}

/// Returns the endpoints in order, but with unresponsive ones last, because a hung node would use up the
/// timeout.
async fn silent_ones_last(client: &Client) -> Vec<&String> {
    let mut endpoints: Vec<_> = client.endpoints().iter().collect();
    if endpoints.len() > 1 {
        let found = query_statuses(client).await;
        endpoints.sort_by_key(|endpoint| {
            !found.iter().any(|(responder, status)| responder == *endpoint && status.is_ok())
        });
    }
    endpoints
}

/// Waits for the response headers for as long as the node answers liveness probes, because a large snapshot
/// takes a long time to build.
async fn open(
    http: &Http,
    endpoint: &str,
    call: &Call,
    timeout: Duration,
) -> Result<Response<Incoming>, String> {
    let liveness_probe = Call::new(Method::GET, wire::HEALTH_PATH);
    http.look_up(endpoint, timeout).await;
    let response = http.open(endpoint, call);
    tokio::pin!(response);
    loop {
        match tokio::time::timeout(timeout, &mut response).await {
            Ok(answer) => return answer.map_err(|error| error.to_string()),
            Err(_) if http.call(endpoint, &liveness_probe, timeout).await.is_ok() => {}
            Err(_) => return Err(format!("{endpoint} gave no answer within {}", HumanTime(timeout))),
        }
    }
}

/// Writes `file` atomically: its old content stays until the new content is complete, is durable, and has
/// passed `check`.
async fn write_file<T>(
    body: Incoming,
    timeout: Duration,
    file: &Path,
    progress: Progress,
    check: FileCheck<T>,
) -> Result<Option<T>, Failure> {
    let failed = |e: io::Error| Failure::error(format!("cannot write {}: {e}", file.display()));
    // Replace a symbolic link's target, not the link itself.
    let file = &tokio::fs::canonicalize(file).await.unwrap_or_else(|_| file.to_owned());
    if tokio::fs::metadata(file).await.is_ok_and(|found| !found.is_file()) {
        // A pipe or a device holds nothing that could be lost, and cannot be replaced.
        let mut out = tokio::fs::File::options().write(true).open(file).await.map_err(failed)?;
        return copy(body, timeout, &mut out, &progress).await.map(|()| None);
    }
    let replacement = Replacement::begin(file).map_err(failed)?;
    copy(body, timeout, &mut replacement.output().map_err(failed)?, &progress).await?;
    drop(progress);
    let checked = check(replacement.path().to_owned()).await?;
    replacement.finish().map_err(failed)?;
    Ok(Some(checked))
}

fn incomplete(reason: String) -> Failure {
    Failure::error(format!(
        "the download is incomplete because the node stopped sending: {reason}; rerun the command"
    ))
}

/// Copies the whole body. Fails if the node sends nothing for `timeout`.
async fn copy(
    mut body: Incoming,
    timeout: Duration,
    out: &mut (impl AsyncWrite + Unpin),
    progress: &Progress,
) -> Result<(), Failure> {
    let failed = |e: io::Error| Failure::error(format!("cannot write the output: {e}"));
    while let Some(chunk) = next_chunk(&mut body, timeout).await? {
        out.write_all(&chunk).await.map_err(failed)?;
        progress.add(chunk.len());
    }
    out.flush().await.map_err(failed)
}

/// Prints the body on a terminal. It is escaped in whole lines, because a chunk may end within a character.
async fn show_lines(mut body: Incoming, timeout: Duration) -> Result<(), Failure> {
    let mut pending = Vec::new();
    while let Some(chunk) = next_chunk(&mut body, timeout).await? {
        pending.extend_from_slice(&chunk);
        if let Some(last_newline) = pending.iter().rposition(|byte| *byte == b'\n') {
            say(stored_lines(pending.drain(..=last_newline).collect()))?;
        }
    }
    say(stored_lines(pending))
}

/// Returns `None` at the end of the body. Fails if the node sends nothing for `timeout`.
async fn next_chunk(body: &mut Incoming, timeout: Duration) -> Result<Option<Bytes>, Failure> {
    loop {
        let frame = match tokio::time::timeout(timeout, body.frame()).await {
            Ok(Some(frame)) => frame.map_err(|e| incomplete(e.to_string()))?,
            Ok(None) => return Ok(None),
            Err(_) => return Err(incomplete(format!("no data received for {}", HumanTime(timeout)))),
        };
        if let Ok(chunk) = frame.into_data() {
            return Ok(Some(chunk));
        }
    }
}
