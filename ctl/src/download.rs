//! What `export` and `backup` share: the state of one node, copied as it comes.

use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};
use std::time::Duration;

use http::{Method, Response};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use openraft_node::HumanTime;
use tokio::io::{AsyncWrite, AsyncWriteExt};

use crate::exit::Failure;
use crate::http::{Call, Http};
use crate::options::ClusterOptions;
use crate::progress::Progress;
use crate::wire::{self, ErrorBody};

/// Copies what the first endpoint answers to `call` that gives it, to `output` or else to standard output. Once it has begun, a
/// break is an error: another node's view may be of another moment.
pub async fn download(cluster: &ClusterOptions, call: &Call, output: Option<&Path>) -> Result<(), Failure> {
    let client = cluster.client()?;
    let patience = cluster.timeout();
    // A line in between would spoil what is printed to the same terminal.
    let visible = output.is_some() || !std::io::stdout().is_terminal();
    let progress = Progress::begin_if(visible, "copying the state of a node");
    let mut reasons = Vec::new();
    for endpoint in client.endpoints() {
        match open(client.http(), endpoint, call, patience).await {
            Ok(response) if response.status().is_success() => {
                let body = response.into_body();
                return match output {
                    Some(file) => write_file(body, patience, file, &progress).await,
                    None => copy(body, patience, &mut tokio::io::stdout(), &progress).await,
                };
            }
            Ok(response) => {
                let status = response.status();
                let body = response.into_body().collect().await.map(|b| b.to_bytes()).unwrap_or_default();
                reasons.push(format!("{endpoint}: {}", ErrorBody::message_of(status, &body)));
            }
            Err(reason) => reasons.push(reason),
        }
    }
    Err(Failure::error(format!("no endpoint gives its state: {}", reasons.join("; "))))
}

/// The head of the answer. A node with much state takes its time for a snapshot: it is waited for as long as it says that it runs.
async fn open(
    http: &Http,
    endpoint: &str,
    call: &Call,
    patience: Duration,
) -> Result<Response<Incoming>, String> {
    let runs = Call::new(Method::GET, wire::HEALTH_PATH);
    let asked = http.open(endpoint, call);
    tokio::pin!(asked);
    loop {
        match tokio::time::timeout(patience, &mut asked).await {
            Ok(answer) => return answer.map_err(|error| error.to_string()),
            Err(_) if http.call(endpoint, &runs, patience).await.is_ok() => {}
            Err(_) => return Err(format!("{endpoint} gave no answer within {}", HumanTime(patience))),
        }
    }
}

/// Writes `file` as a whole: what was there before stays until the new content is complete and durable.
async fn write_file(
    body: Incoming,
    patience: Duration,
    file: &Path,
    progress: &Progress,
) -> Result<(), Failure> {
    let failed = |e: io::Error| Failure::error(format!("{} cannot be written: {e}", file.display()));
    // Where a link leads is replaced, not the link.
    let file = &tokio::fs::canonicalize(file).await.unwrap_or_else(|_| file.to_owned());
    if tokio::fs::metadata(file).await.is_ok_and(|found| !found.is_file()) {
        // A pipe or a device holds nothing that could be lost, and cannot be replaced.
        let mut out = tokio::fs::File::options().write(true).open(file).await.map_err(failed)?;
        return copy(body, patience, &mut out, progress).await;
    }
    let mut name = file.clone().into_os_string();
    name.push(".partial");
    let partial = PathBuf::from(name);
    let write = async {
        let mut out = tokio::fs::File::create(&partial).await.map_err(failed)?;
        copy(body, patience, &mut out, progress).await?;
        out.sync_all().await.map_err(failed)?;
        tokio::fs::rename(&partial, file).await.map_err(failed)
    };
    let result = write.await;
    if result.is_err() {
        // It may not be there.
        let _ = tokio::fs::remove_file(&partial).await;
    }
    result
}

/// Copies all that comes. A node from which nothing comes for `patience` counts as gone.
async fn copy(
    mut body: Incoming,
    patience: Duration,
    out: &mut (impl AsyncWrite + Unpin),
    progress: &Progress,
) -> Result<(), Failure> {
    let incomplete = |why: String| {
        Failure::error(format!("it is incomplete, the node stopped sending: {why}; run it again"))
    };
    loop {
        let frame = match tokio::time::timeout(patience, body.frame()).await {
            Ok(Some(frame)) => frame.map_err(|e| incomplete(e.to_string()))?,
            Ok(None) => break,
            Err(_) => return Err(incomplete(format!("nothing came for {}", HumanTime(patience)))),
        };
        if let Ok(chunk) = frame.into_data() {
            out.write_all(&chunk).await.map_err(|e| Failure::error(format!("the output broke off: {e}")))?;
            progress.add(chunk.len());
        }
    }
    out.flush().await.map_err(|e| Failure::error(format!("the output broke off: {e}")))
}
