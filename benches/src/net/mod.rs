//! Messages from one node to two neighbours over loopback, beside what HTTP/2 and TCP carry by themselves.
//!
//! The neighbours are in a process of their own, `openraft-bench neighbours`. Each lane keeps the same number
//! of messages under way and is measured for the same time. The lanes take turns, so that a temporary
//! slowdown of the machine affects them all.

pub mod bare;
pub mod neighbours;

use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use openraft_adapters::{AppendEntriesRequest, Entry, EntryPayload, EntryRange, RaftNetworkFactory};
use openraft_engine::{AppendHeader, BasicNode, LogId, Vote};
use openraft_network_http::{Distribution, HttpNetwork, HttpOptions, Tls, TlsFiles};
use openraft_test_support::certificates::Ca;
use openraft_test_support::process::Process;
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;

use crate::usage;
use neighbours::T;

/// How many neighbours there are.
pub const NEIGHBOURS: u64 = 2;

/// What is measured.
#[derive(Clone, Copy, Debug)]
pub struct Load {
    /// How many bytes a message carries.
    pub payload: usize,
    /// How many messages to each neighbour wait for their answer.
    pub under_way: usize,
    /// For how long a lane is measured each time.
    pub measured: Duration,
    /// How often each lane has its turn.
    pub rounds: usize,
}

/// What carries the messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lane {
    /// TCP, and nothing else.
    Tcp,
    /// One HTTP/2 request whose body is the messages, and whose answer has a small one for each.
    Http2,
    /// The network of this library, for so many groups.
    Raft {
        /// The number of groups.
        groups: u64,
        /// Whether it is encrypted.
        tls: bool,
    },
}

/// Where the process of the neighbours listens.
#[derive(Debug, Serialize, Deserialize)]
pub struct Addresses {
    /// Answers over TCP.
    pub tcp: SocketAddr,
    /// Answers over HTTP/2.
    pub http2: SocketAddr,
    /// The two nodes, in plain text.
    pub plain: Vec<SocketAddr>,
    /// The two nodes, with TLS.
    pub tls: Vec<SocketAddr>,
}

/// The result of a lane: the median of its turns.
#[derive(Clone, Copy, Debug, Default)]
pub struct Carried {
    /// Answered messages in a second, to both neighbours together.
    pub messages_per_s: f64,
    /// Processor time of both processes for a message, in microseconds.
    pub cpu_us: f64,
    /// Connections to one neighbour while this was measured, the greater number of both.
    pub connections: usize,
    /// How many messages the network of this library sent together, on average.
    pub batch: Option<f64>,
}

/// Starts the process of the neighbours.
fn start_neighbours(
    groups: u64,
    payload: usize,
    certificates: &Path,
) -> Result<(Process, Addresses), String> {
    let program = std::env::current_exe().map_err(|e| format!("this program has no path: {e}"))?;
    let mut command = Command::new(program);
    command
        .args(["neighbours", "--groups", &groups.to_string(), "--payload", &payload.to_string()])
        .arg("--certificates")
        .arg(certificates)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped());
    let mut process =
        Process::spawn(&mut command).map_err(|e| format!("the neighbours did not start: {e}"))?;
    let mut line = String::new();
    let said = BufReader::new(process.stdout.take().expect("it is piped")).read_line(&mut line);
    said.map_err(|e| format!("the neighbours said nothing: {e}"))?;
    let addresses = serde_json::from_str(&line).map_err(|e| format!("the neighbours ended early: {e}"))?;
    Ok((process, addresses))
}

/// Opens the certificate in `dir`, which both processes use.
fn open_certificate(dir: &Path) -> Result<Tls, String> {
    let files = TlsFiles { cert: dir.join("node.pem"), key: dir.join("node.key"), ca: dir.join("ca.pem") };
    Tls::open(files).map_err(|e| e.to_string())
}

/// Measures each lane. Every round gives each lane one turn.
///
/// # Errors
/// If a process or a connection fails; the text says why.
pub async fn measure(lanes: &[Lane], load: Load) -> Result<Vec<Carried>, String> {
    let groups =
        lanes.iter().map(|lane| if let Lane::Raft { groups, .. } = lane { *groups } else { 0 }).max();
    let ca = Ca::new();
    ca.sign("node", &["127.0.0.1"]);
    let (process, addresses) = start_neighbours(groups.unwrap_or(0), load.payload, ca.dir.path())?;
    let mut turns = vec![Vec::new(); lanes.len()];
    for _ in 0..load.rounds {
        for (lane, turns) in lanes.iter().zip(&mut turns) {
            turns.push(turn(*lane, load, &addresses, process.id(), ca.dir.path()).await?);
        }
    }
    Ok(turns.iter().map(|turns| median(turns)).collect())
}

fn median(turns: &[Carried]) -> Carried {
    let middle = |of: fn(&Carried) -> f64| {
        let mut values: Vec<f64> = turns.iter().map(of).collect();
        values.sort_by(f64::total_cmp);
        values[values.len() / 2]
    };
    Carried {
        messages_per_s: middle(|turn| turn.messages_per_s),
        cpu_us: middle(|turn| turn.cpu_us),
        connections: turns.iter().map(|turn| turn.connections).max().unwrap_or_default(),
        batch: turns[0].batch.map(|_| middle(|turn| turn.batch.unwrap_or_default())),
    }
}

async fn turn(
    lane: Lane,
    load: Load,
    addresses: &Addresses,
    other: u32,
    certificates: &Path,
) -> Result<Carried, String> {
    let answered = Arc::new(AtomicU64::new(0));
    let mut senders = JoinSet::new();
    let mut traffic = None;
    let to: Vec<SocketAddr> = match lane {
        Lane::Tcp => vec![addresses.tcp; NEIGHBOURS as usize],
        Lane::Http2 => vec![addresses.http2; NEIGHBOURS as usize],
        Lane::Raft { tls: false, .. } => addresses.plain.clone(),
        Lane::Raft { tls: true, .. } => addresses.tls.clone(),
    };
    match lane {
        Lane::Tcp => {
            for to in &to {
                senders.spawn(bare::over_tcp(*to, load, answered.clone()));
            }
        }
        Lane::Http2 => {
            for to in &to {
                senders.spawn(bare::over_http2(*to, load, answered.clone()));
            }
        }
        Lane::Raft { groups, tls } => {
            let mut network = HttpNetwork::<T>::new(neighbours::identity(1), HttpOptions::default());
            if tls {
                network = network.with_tls(open_certificate(certificates)?);
            }
            traffic = Some(network.traffic());
            for group in 1..=groups {
                let network = network.for_group(group).expect("it carries several groups");
                // The two neighbours get the same entries, as followers do.
                let entries = entries(load.payload);
                let under_way = (load.under_way / groups as usize).max(1);
                for (id, to) in (2..).zip(&to) {
                    let network = network.network(id, &BasicNode::new(to.to_string()));
                    senders.spawn(appends(network, entries.clone(), under_way, answered.clone()));
                }
            }
        }
    }
    let used = || usage::cpu_time() + usage::cpu_time_of(other);
    let measured = async {
        tokio::time::sleep(load.measured / 5).await;
        let (begun, count, cpu) = (Instant::now(), answered.load(Ordering::Relaxed), used());
        tokio::time::sleep(load.measured).await;
        let count = (answered.load(Ordering::Relaxed) - count) as f64;
        Carried {
            messages_per_s: count / begun.elapsed().as_secs_f64(),
            cpu_us: (used() - cpu).as_secs_f64() * 1e6 / count,
            connections: to.iter().map(|to| usage::connections_to(*to)).max().unwrap_or_default(),
            batch: traffic.map(|traffic| {
                let peers = traffic.list();
                let batches = || peers.values().map(|peer| &peer.append.batches);
                batches().map(Distribution::sum).sum::<u64>() as f64
                    / batches().map(Distribution::count).sum::<u64>() as f64
            }),
        }
    };
    tokio::select! {
        carried = measured => Ok(carried),
        Some(ended) = senders.join_next() => Err(match ended {
            Ok(Err(error)) => format!("{lane:?}: {error}"),
            other => format!("{lane:?}: a sender ended: {other:?}"),
        }),
    }
}

fn entries(payload: usize) -> EntryRange<T> {
    EntryRange::from_entries(vec![Entry::new(LogId::new(1, 1, 1), EntryPayload::Normal("x".repeat(payload)))])
}

/// Sends appends, as the replication of one group does, until the stream breaks.
async fn appends(
    network: Arc<dyn openraft_adapters::RaftNetwork<T>>,
    entries: EntryRange<T>,
    under_way: usize,
    answered: Arc<AtomicU64>,
) -> Result<(), String> {
    let mut stream = network.append_stream(Duration::from_secs(10));
    let mut position = 0;
    let mut append = || {
        position += 1;
        let header = AppendHeader {
            from: neighbours::replica(1),
            vote: Vote::new_committed(1, 1),
            position,
            ..Default::default()
        };
        AppendEntriesRequest { header, entries: entries.clone() }
    };
    for _ in 0..under_way {
        stream.send(append()).map_err(|e| e.to_string())?;
    }
    loop {
        stream.recv().await.map_err(|e| e.to_string())?;
        answered.fetch_add(1, Ordering::Relaxed);
        stream.send(append()).map_err(|e| e.to_string())?;
    }
}
