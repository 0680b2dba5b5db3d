//! Watches whether real processes grow. Five nodes of `graph-partitions`, with sixteen groups, are idle for a
//! while. Then they get requests that change their data but do not add to it.
//!
//! - `usage`: what a process holds, and what counts as growth.

// Real processes need the real clock.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

mod usage;

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use crate::chaos::net::Network;
use crate::may_leave_out;
use openraft_test_support::http;
use openraft_test_support::process::Process;
use usage::{Trend, Usage};

/// The number of nodes. It exceeds the replicas of a partition, so that the members of a group differ from
/// those of the cluster.
const NODES: u64 = 5;

/// How many vertices there are: some in every partition.
const VERTICES: u64 = 200;

/// How long the cluster may take to serve, and a node to answer.
const PATIENCE: Duration = Duration::from_secs(180);

/// The pause between two writes of a busy phase.
const PAUSE: Duration = Duration::from_millis(10);

/// The gauge for the tasks of a node's runtime.
const TASKS: &str = "raft_runtime_tasks ";

/// A process of `graph serve`. It ends when this is dropped.
struct Node {
    id: u64,
    address: String,
    data: PathBuf,
    child: Process,
}

/// Runs the program `graph` in `dir`, idle for the first half of `duration` and busy for the second. Prints
/// what each node holds, and returns whether none has grown.
///
/// # Errors
/// If a node cannot be started or watched, or a request fails.
pub fn run(graph: &Path, dir: &Path, duration: Duration) -> Result<bool, String> {
    let network = Network::loopback(NODES)?;
    let nodes: Vec<Node> =
        (1..=NODES).map(|id| Node::start(graph, dir, &network, id)).collect::<Result<_, _>>()?;
    let end = Instant::now() + PATIENCE;
    for vertex in 0..VERTICES {
        while let Err(error) = exercise(&nodes, vertex) {
            if Instant::now() >= end {
                return Err(format!("the cluster does not serve after {PATIENCE:?}: {error}"));
            }
            std::thread::sleep(Duration::from_millis(200));
        }
    }
    if nodes[0].usage()?.tasks.is_none() {
        may_leave_out("the tasks, which this program does not show")?;
        println!("left out: the tasks, which this program does not show");
    }
    let idle = watch(&nodes, Phase::Idle, duration / 2)?;
    Ok(watch(&nodes, Phase::Busy, duration / 2)? && idle)
}

/// Whether the nodes get requests while they are watched.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Idle,
    Busy,
}

/// Looks at every node once a second. Returns whether none has grown.
fn watch(nodes: &[Node], phase: Phase, duration: Duration) -> Result<bool, String> {
    let name = if phase == Phase::Busy { "busy" } else { "idle" };
    let mut trends: Vec<Trend> = nodes.iter().map(|_| Trend::default()).collect();
    let (end, mut writes) = (Instant::now() + duration, 0);
    while Instant::now() < end {
        let next = Instant::now() + Duration::from_secs(1);
        while Instant::now() < next {
            if phase == Phase::Busy {
                exercise(nodes, writes)?;
                writes += 1;
            }
            std::thread::sleep(PAUSE);
        }
        for (node, trend) in nodes.iter().zip(&mut trends) {
            trend.add(node.usage()?, writes);
        }
    }
    let mut good = true;
    for (node, trend) in nodes.iter().zip(trends) {
        for change in trend.changes()? {
            println!("{name}, node {}: {change}", node.id);
            good &= !change.is_growth();
        }
    }
    println!("{name}: {writes} writes and as many reads");
    Ok(good)
}

/// Replaces a property of a vertex at one node, and reads it at the next.
fn exercise(nodes: &[Node], number: u64) -> Result<(), String> {
    let node = |offset| &nodes[((number + offset) % NODES) as usize];
    let path = format!("/graph/v1/properties?vertex=v{}", number % VERTICES);
    node(0).request("PUT", &path, &format!(r#"{{"number":"{number:012}"}}"#))?;
    node(1).request("GET", &path, "").map(drop)
}

impl Node {
    fn start(graph: &Path, dir: &Path, network: &Network, id: u64) -> Result<Self, String> {
        let failed = |error| format!("{} cannot be started as node {id}: {error}", graph.display());
        let cluster: Vec<String> = (1..=NODES).map(|id| format!("{id}={}", network.address(id))).collect();
        let data = dir.join(format!("node-{id}"));
        let mut command = Command::new(graph);
        command
            .args(["serve", "--id", &id.to_string(), "--cluster", &cluster.join(","), "--data"])
            .arg(&data)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(File::create(data.with_extension("log")).map_err(failed)?);
        let child = Process::spawn(&mut command).map_err(failed)?;
        Ok(Self { id, address: network.address(id), data, child })
    }

    fn usage(&self) -> Result<Usage, String> {
        let usage = Usage::of(self.child.id(), &self.data);
        let usage = usage.map_err(|error| format!("node {} cannot be watched: {error}", self.id))?;
        let metrics = self.request("GET", "/node/v1/metrics", "")?;
        Ok(Usage { tasks: metrics.lines().find_map(|line| line.strip_prefix(TASKS)?.parse().ok()), ..usage })
    }

    /// Sends a request and returns the answer. Each uses a new connection, so that leaks per connection show
    /// too.
    fn request(&self, method: &str, path: &str, body: &str) -> Result<String, String> {
        let request =
            http::encode(&self.address, method, path, &["content-type: application/json"], body.as_bytes());
        match http::exchange(&self.address, &request, PATIENCE) {
            Ok(answer) if answer.status == 200 => Ok(answer.text()),
            Ok(answer) => Err(format!(
                "node {} answers {method} {path} with {}: {}",
                self.id,
                answer.status,
                answer.text()
            )),
            Err(error) => Err(format!("node {} does not answer {method} {path}: {error}", self.id)),
        }
    }
}
