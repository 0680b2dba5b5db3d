//! `bench`: puts closed-loop load on a cluster, measures it, and optionally records a history for a checker.
//!
//! # Layout
//!
//! - `options`, `mix`: the settings of a run.
//! - `worker`: one client, and what all of them share.
//! - `outcome`: what an answer means; `history`: every operation as a line; `stats`: counts and times.
//! - `progress`: the line on the terminal.
//!
//! All clients are tasks on one thread. They often share the machine with the servers, and moving tasks
//! between threads would cost more than the operations themselves.

mod history;
mod mix;
mod options;
mod outcome;
mod progress;
mod stats;
mod worker;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::task::JoinSet;

use crate::client::Client;
use crate::exit::Failure;
use crate::wire::Consistency;
use openraft_ctl::access::Access;
use openraft_ctl::serve::Stop;
use openraft_ctl::serve::make_room_for_connections;
use openraft_ctl::status::node_status;

use history::{Clock, History};
use mix::Op;
pub(crate) use options::BenchOptions;
use stats::Stats;
use worker::{Keys, Load};

/// The minimum timeout for the connectivity check before the run, even if operations have a shorter one.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs the load and prints the results.
pub(crate) async fn bench(options: BenchOptions) -> Result<(), Failure> {
    options.validate()?;
    let connection_limit = make_room_for_connections();
    if options.clients > connection_limit {
        return Err(Failure::Usage(format!(
            "--clients {}: each client needs a connection, but this process can open only {connection_limit}; raise the \
             open file limit (ulimit -n), or use fewer clients",
            options.clients
        )));
    }
    let history = options.history.as_deref().map(History::create).transpose()?;
    let mut stop = Stop::listen()?;
    let client = options.cluster.client()?;
    let access = options.cluster.access.open()?;
    let startup_timeout = options.cluster.timeout().max(STARTUP_TIMEOUT);
    check_reachable(&Client::new(client.endpoints().to_vec(), startup_timeout).with_access(access.clone()))
        .await?;
    let since_1970 = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let seed = options.seed.unwrap_or(since_1970.subsec_nanos().into());
    let prefix = match history {
        // Use new keys, because a checker assumes that keys have no value at first.
        Some(_) => format!("bench-{:x}-{:x}-", since_1970.as_micros(), std::process::id()),
        None => "bench-".to_owned(),
    };
    let started = Instant::now();
    let end = started + Duration::from_secs(options.seconds);
    let load = Arc::new(Load {
        readers: readers(&options, client.endpoints(), &access),
        client,
        consistency: options.consistency,
        mix: options.mix,
        keys: Keys::new(prefix, options.keys, options.mix.percent(Op::Cas) > 0),
        value_size: options.value_size,
        pause: Duration::from_millis(options.rest_ms),
        end,
        stopping: AtomicBool::new(false),
        clock: Clock::start(),
        stats: Mutex::new(Stats::new(started, end)),
        history,
    });
    run(&load, options.clients, options.seconds, seed, &mut stop).await?;
    let report = load.stats().report(&options, seed, Instant::now());
    options.output.show(&report, report.lines())?;
    if report.is_empty() { Err(Failure::error("no operation was answered")) } else { Ok(()) }
}

/// Starts the clients and waits for all of them.
async fn run(
    load: &Arc<Load>,
    clients: usize,
    seconds: u64,
    seed: u64,
    stop: &mut Stop,
) -> Result<(), Failure> {
    let mut workers = JoinSet::new();
    for id in 0..clients {
        workers.spawn(worker::work(load.clone(), id, seed));
    }
    let all_ended = async {
        while let Some(ended) = workers.join_next().await {
            ended.map_err(|e| Failure::error(format!("a benchmark client ended early: {e}")))?;
        }
        Ok(())
    };
    let progress = progress::show(load, seconds);
    let mut all_ended = std::pin::pin!(all_ended);
    let mut progress = std::pin::pin!(progress);
    let result = loop {
        tokio::select! {
            biased;
            result = &mut all_ended => break result,
            // Operations under way may finish, so that their outcome is known.
            () = stop.wanted() => load.stopping.store(true, Ordering::Relaxed),
            () = &mut progress => {}
        }
    };
    progress::clear();
    if let Some(history) = &load.history {
        history.flush();
        history.check()?;
    }
    result
}

/// One client for each endpoint, for reads that any node serves. If a history is recorded, reads by lease use
/// these clients too. Otherwise nobody would read from a deposed leader, and a wrong lease would go
/// unnoticed.
fn readers(options: &BenchOptions, endpoints: &[String], access: &Access) -> Vec<Client> {
    let at_the_leader = match options.consistency {
        Consistency::Linearizable => true,
        Consistency::Lease => options.history.is_none(),
        Consistency::Follower | Consistency::Stale => false,
    };
    if at_the_leader {
        return Vec::new();
    }
    let mut readers = Vec::new();
    for first in 0..endpoints.len() {
        let rotated = [&endpoints[first..], &endpoints[..first]].concat();
        readers.push(Client::new(rotated, options.cluster.timeout()).with_access(access.clone()));
    }
    readers
}

/// Fails before the run begins if no endpoint answers.
async fn check_reachable(client: &Client) -> Result<(), Failure> {
    let mut answers: FuturesUnordered<_> =
        client.endpoints().iter().map(|endpoint| node_status(client, endpoint)).collect();
    let mut reasons = Vec::new();
    while let Some((_, answer)) = answers.next().await {
        match answer {
            Ok(_) => return Ok(()),
            Err(reason) => reasons.push(reason),
        }
    }
    Err(Failure::error(format!(
        "no endpoint responded ({}); are the nodes running, and is --endpoints correct?",
        reasons.join("; ")
    )))
}
