//! The `import` command, which writes many keys concurrently.
//!
//! Every key is written once, with its last value in the input, so a write can safely be repeated. Unlike the
//! other commands, this one therefore retries a write whose outcome is unknown.
//!
//! `client::input` reads the file, `progress` reports how far the import is, and `pace` decides how many writes
//! are in flight. This file sends them.

mod pace;
mod progress;

use std::collections::btree_map;
use std::sync::Arc;
use std::time::Duration;

use axum::http::Method;
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::task::JoinSet;

use crate::cli::ImportOptions;
use crate::exit::Failure;
use crate::http::Call;
use crate::wire;

use super::input::{self, Input, Pairs};
use super::{CallError, Client, Repeat};
use pace::Pace;
use progress::ImportCounters;

/// How long writes that are under way may take to finish after Ctrl-C. A healthy cluster needs much less.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// Reads the input and writes all of it.
pub(crate) async fn import(options: ImportOptions) -> Result<(), Failure> {
    let input = options.limit.read(&options.file)?;
    // The JSON parser notices truncated input itself.
    let looks_complete = input.last().is_none_or(|last| b"\n\r\0}]".contains(last));
    let Input { pairs, mut warnings } = input::read(input, options.format)
        .map_err(|e| Failure::error(format!("invalid input, so nothing was written: {e}")))?;
    if !looks_complete {
        warnings.push("the last line has no newline: check that the file was not truncated".to_owned());
    }
    for warning in warnings {
        eprintln!("raft-kv: note: {warning}");
    }
    if pairs.is_empty() {
        return Err(Failure::error("the input contains no keys; is --format correct?"));
    }
    let counters = Arc::new(ImportCounters::new(pairs.len() as u64));
    let result = write_all(options.cluster.client()?, pairs, options.in_flight, &counters).await;
    let shown = progress::show_end(&counters, options.output);
    result.and(shown)
}

async fn write_all(
    client: Client,
    pairs: Pairs,
    in_flight: usize,
    counters: &Arc<ImportCounters>,
) -> Result<(), Failure> {
    let client = Arc::new(client.patient());
    let pace = Arc::new(Pace::new(in_flight));
    let queue = Arc::new(Mutex::new(PendingPairs { pairs: pairs.into_iter(), stopped: false }));
    let mut writers = JoinSet::new();
    for _ in 0..in_flight {
        writers.spawn(writer(client.clone(), queue.clone(), pace.clone(), counters.clone()));
    }
    let progress = tokio::spawn(progress::show(counters.clone()));
    let result = tokio::select! {
        result = all_written(&mut writers, &queue) => result,
        Ok(()) = tokio::signal::ctrl_c() => Err(interrupted(writers, &queue, counters).await),
    };
    progress.abort();
    result
}

/// Waits for the writers, and stops them at the first failure.
async fn all_written(writers: &mut Writers, queue: &Queue) -> Result<(), Failure> {
    let mut failure = None;
    while let Some(ended) = writers.join_next().await {
        let result = ended.unwrap_or_else(|e| Err(Failure::error(format!("a writer ended early: {e}"))));
        if let Err(error) = result
            && failure.is_none()
        {
            // The other writers take no more keys, but finish their writes, so that the final count is exact.
            queue.lock().stopped = true;
            failure = Some(error);
        }
    }
    failure.map_or(Ok(()), Err)
}

/// Stops the writers, and reports which keys are written. Keys are written in order, so one key marks the
/// boundary.
async fn interrupted(mut writers: Writers, queue: &Queue, counters: &ImportCounters) -> Failure {
    let (left, next) = {
        let mut queue = queue.lock();
        queue.stopped = true;
        (queue.pairs.len() as u64, queue.pairs.next())
    };
    // Writes that do not finish in time are counted below.
    let _ = tokio::time::timeout(DRAIN_TIMEOUT, async { while writers.join_next().await.is_some() {} }).await;
    let written = counters.acknowledged();
    let mut message = format!("interrupted: {written} of {} keys were written", counters.total);
    let unknown = counters.total - left - written;
    if unknown != 0 {
        message += &format!(", {unknown} may have been written");
    }
    if let Some((key, _)) = next {
        message += &format!(", {left} were not: {key:?} and all that sort after it");
    }
    Failure::Interrupted(message + "; you can safely rerun the import with the same input")
}

type Writers = JoinSet<Result<(), Failure>>;
type Queue = Arc<Mutex<PendingPairs>>;

/// The pairs that no writer has taken yet.
struct PendingPairs {
    pairs: btree_map::IntoIter<String, Bytes>,
    /// Whether writers must stop taking pairs.
    stopped: bool,
}

/// Writes keys one at a time until there are none.
async fn writer(
    client: Arc<Client>,
    queue: Queue,
    pace: Arc<Pace>,
    counters: Arc<ImportCounters>,
) -> Result<(), Failure> {
    loop {
        let permit = pace.acquire().await;
        let next = {
            let mut queue = queue.lock();
            if queue.stopped { None } else { queue.pairs.next() }
        };
        let Some((key, value)) = next else { return Ok(()) };
        let call = Call::new(Method::PUT, wire::key_path(&key)).body(value);
        match client.call(&call, Repeat::Freely).await {
            Ok(answered) => {
                counters.acknowledge(answered.attempts);
                pace.release(permit, answered.waited);
            }
            Err(CallError::OutcomeUnknown { reason }) => {
                return Err(Failure::OutcomeUnknown(format!(
                    "the import stopped at key {key:?}, outcome unknown: {reason}; you can safely rerun it \
                     with the same input"
                )));
            }
            Err(error) => {
                return Err(Failure::error(format!(
                    "the import stopped at key {key:?}: {error}; you can safely rerun it with the same input"
                )));
            }
        }
    }
}
