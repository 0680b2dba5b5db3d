//! Measures the service with a large state and many groups, in real processes on this machine. `docs/performance.md`
//! has the results. `large [MIB]` runs everything, and `large speed` only the comparison with a state in memory.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]
// Real processes keep real time.

use std::collections::{BTreeMap, VecDeque};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use futures::future::join_all;
use lock_service::{Answer, Command, Event, Locks, Query, Reply, end_expired_locks};
use openraft_node::{
    App, Client, Consistency, Examination, LogId, Node, Opening, Restore, StateError, StateOpener, Survivor,
};
use openraft_test_support::http::request;
use openraft_test_support::nodes::NodeProcesses;
use openraft_test_support::ports::addresses;
use serde::{Deserialize, Serialize};

const GROUPS: u64 = 100;
const CLIENTS: u64 = 64;
const VALUE_BYTES: usize = 3_000;

fn open(opening: &Opening) -> Result<Locks, StateError> {
    Locks::open(opening, if opening.group == 0 { 32 << 20 } else { 256 << 10 })
}

/// An in-memory version of the service that supports only `Set`, for comparison.
#[derive(Clone, Default, Serialize, Deserialize)]
struct InMemory {
    values: BTreeMap<String, Option<String>>,
    events: VecDeque<Event>,
}

impl App for InMemory {
    type Command = Command;
    type Reply = Reply;
    type Query = Query;
    type Answer = Answer;

    fn apply(&mut self, _: LogId<u64>, command: &Command) -> Reply {
        let Command::Set { name, value, .. } = command else { return Reply::Refused { lock: None } };
        self.values.insert(name.clone(), value.clone());
        self.events.push_back(Event::Set(name.clone()));
        self.events.drain(..self.events.len().saturating_sub(10_000));
        Reply::Done
    }

    fn query(&self, query: Query) -> Answer {
        Answer::Value(if let Query::Get { name } = query {
            self.values.get(&name).cloned().flatten()
        } else {
            None
        })
    }
}

/// Runs a node, given `KIND ID DIRECTORY ADDRESS…`. Node 4 joins the others, and node 1 creates the groups.
async fn serve(arguments: &[String]) {
    let [kind, id, dir, all @ ..] = arguments else { panic!("{arguments:?}") };
    let id: u64 = id.parse().unwrap();
    let initial_nodes = (1..=3).zip(all);
    if kind == "memory" {
        let node =
            Node::<InMemory>::builder(id, dir).serve_clients().cluster(initial_nodes).start().await.unwrap();
        panic!("{}", node.stopped().await);
    }
    let builder = Node::builder_on_disk(id, dir, open).serve_clients().while_leader(end_expired_locks);
    let builder =
        if id == 4 { builder.listen(&all[3]).join(&all[..3]) } else { builder.cluster(initial_nodes) };
    let node = builder.start().await.unwrap();
    if kind == "groups" {
        for group in 1..=GROUPS {
            node.ready().await.unwrap();
            let groups = node.groups();
            let opened = if id == 1 { groups.lead(group).await } else { groups.join(group, &all[..1]).await };
            opened.unwrap();
        }
    }
    panic!("{}", node.stopped().await);
}

struct Cluster {
    nodes: NodeProcesses,
    addresses: Vec<String>,
}

impl Cluster {
    fn start(kind: &str) -> Self {
        let mut cluster = Self {
            nodes: NodeProcesses::default(),
            addresses: addresses(4).into_iter().map(|(_, address)| address).collect(),
        };
        (1..=3).for_each(|id| cluster.launch(kind, id, &id.to_string()));
        cluster
    }

    fn launch(&mut self, kind: &str, id: usize, dir: &str) {
        let mut command = std::process::Command::new(std::env::current_exe().unwrap());
        command.args(["node", kind, &id.to_string()]).arg(self.nodes.dir().join(dir)).args(&self.addresses);
        self.nodes.start(id, &mut command);
    }

    fn client(&self) -> Client<Locks> {
        Client::connect(&self.addresses[..3]).within(Duration::from_secs(120))
    }

    /// Waits until node `id` can serve the first value of `group`.
    async fn reads(&self, id: usize, group: u64) {
        let client =
            Client::<Locks>::connect([&self.addresses[id - 1]]).group(group).within(Duration::from_secs(600));
        let answer = client.read(Query::Get { name: name(0) }, Consistency::Linearizable).await.unwrap();
        assert!(matches!(answer, Answer::Value(Some(_))), "node {id}, group {group}: {answer:?}");
    }

    /// Waits until the new node `id` has received and installed a snapshot.
    async fn has_snapshot(&self, id: usize) {
        loop {
            let address = self.addresses[id - 1].clone();
            let asked = tokio::task::spawn_blocking(move || request(&address, "GET", "/node/v1/status", b""));
            if asked.await.unwrap().is_ok_and(|answer| answer.json()["applied_index"].as_u64() > Some(0)) {
                return;
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }

    fn anonymous_mib(&self, id: usize) -> u64 {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.nodes.pid(id))).unwrap();
        let kib = status
            .lines()
            .find_map(|line| line.strip_prefix("RssAnon:")?.split_whitespace().next()?.parse::<u64>().ok());
        kib.unwrap() >> 10
    }

    /// Runs `work`, and prints how long it took and the peak memory of any of the nodes `1..=nodes`.
    async fn step<T>(&self, what: &str, nodes: usize, work: impl Future<Output = T>) -> T {
        let started = Instant::now();
        let mut peak_mib = 0;
        let sampling = async {
            loop {
                peak_mib = (1..=nodes).map(|id| self.anonymous_mib(id)).fold(peak_mib, u64::max);
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        };
        let done = tokio::select! { biased; never = sampling => never, done = work => done };
        println!("{what}: {:.2} s, at most {peak_mib} MiB", started.elapsed().as_secs_f64());
        done
    }
}

fn name(number: u64) -> String {
    format!("{:016x}", number.wrapping_mul(0x9e37_79b9_7f4a_7c15))
}

/// Performs `count` writes, cycling through `names` different names.
async fn write(client: &Client<Locks>, count: u64, names: u64, bytes: usize) {
    let next = AtomicU64::new(0);
    join_all((0..CLIENTS).map(|_| async {
        loop {
            let number = next.fetch_add(1, Ordering::Relaxed);
            if number >= count {
                break;
            }
            client
                .write(Command::Set {
                    name: name(number % names),
                    value: Some("x".repeat(bytes)),
                    token: None,
                })
                .await
                .unwrap();
        }
    }))
    .await;
}

fn bytes_in(dir: &Path) -> u64 {
    let mut bytes = 0;
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        bytes += if path.is_dir() { bytes_in(&path) } else { path.metadata().map_or(0, |file| file.len()) };
    }
    bytes
}

async fn speed() {
    for _ in 0..3 {
        let mut rates = Vec::new();
        for kind in ["memory", "disk"] {
            let cluster = Cluster::start(kind);
            let count = 60_000;
            let client = cluster.client();
            write(&client, 1_000, 10_000, 100).await;
            let started = Instant::now();
            write(&client, count, 10_000, 100).await;
            rates.push(count as f64 / started.elapsed().as_secs_f64());
        }
        println!(
            "writes a second: {:.0} in memory, {:.0} on disk: {:.2}",
            rates[0],
            rates[1],
            rates[1] / rates[0]
        );
    }
}

async fn large(mib: u64) {
    let mut cluster = Cluster::start("disk");
    let names = (mib << 20) / VALUE_BYTES as u64;
    let client = cluster.client();
    let dir = cluster.nodes.dir().to_owned();
    cluster.step(&format!("{mib} MiB written"), 3, write(&client, names, names, VALUE_BYTES)).await;
    let mut curl = tokio::process::Command::new("curl");
    // The node may still be applying.
    curl.args(["--retry", "10", "-sSfo"])
        .arg(dir.join("backup"))
        .arg(format!("http://{}/node/v1/backup", cluster.addresses[0]));
    assert!(cluster.step("backup", 3, curl.status()).await.unwrap().success());

    cluster.nodes.kill(&[1, 2, 3]);
    (1..=3).for_each(|id| cluster.launch("groups", id, &id.to_string()));
    let in_groups = async {
        for group in 1..=GROUPS {
            client
                .group(group)
                .write(Command::Set { name: name(0), value: Some("x".into()), token: None })
                .await
                .unwrap();
            join_all((1..=3).map(|id| cluster.reads(id, group))).await;
        }
    };
    cluster.step("100 groups made", 3, in_groups).await;

    write(&client, 5_000, names, VALUE_BYTES).await;
    let status = request(&cluster.addresses[2], "GET", "/node/v1/status", b"").unwrap().json();
    let follower = if status["role"] == "leader" { 2 } else { 3 };
    cluster.nodes.kill(&[follower]);
    cluster.launch("groups", follower, &follower.to_string());
    cluster.step("a killed follower reads again", 3, cluster.reads(follower, 0)).await;

    cluster.launch("disk", 4, "4");
    let joining = async {
        cluster.step("a fourth node gets its snapshot under writes", 4, cluster.has_snapshot(4)).await;
        cluster.step("it catches up", 4, cluster.reads(4, 0)).await;
    };
    tokio::select! { () = joining => {}, () = write(&client, u64::MAX, 10_000, VALUE_BYTES) => {} }
    cluster.step("100,000 further writes", 4, write(&client, 100_000, 10_000, VALUE_BYTES)).await;
    println!(
        "node 1 has {} MiB of states, and {} KiB of snapshots",
        bytes_in(&dir.join("1/app-states")) >> 20,
        bytes_in(&dir.join("1/snapshots")) >> 10
    );

    cluster.nodes.kill(&[1, 2, 3, 4]);
    let opener = StateOpener::new(open);
    let first = dir.join("1");
    assert!(
        !cluster.step("doctor", 0, Examination::read_with(&first, Some(&opener))).await.unwrap().is_damaged()
    );
    let recover = async { Survivor::open(&first).await?.found_new_cluster(None).await };
    cluster.step("recover, without the application", 0, recover).await.unwrap();
    cluster.launch("disk", 1, "1");
    cluster
        .step("the recovered node reads", 1, join_all([0, GROUPS].map(|group| cluster.reads(1, group))))
        .await;
    cluster.nodes.kill(&[1]);
    let restore = Restore::new(dir.join("restored"), 1, &cluster.addresses[0]).into_states(&opener);
    cluster.step("restore", 0, restore.read_backup(dir.join("backup"))).await.unwrap();
    cluster.launch("disk", 1, "restored");
    cluster.step("the restored node reads", 1, cluster.reads(1, 0)).await;
}

#[tokio::main]
async fn main() {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match arguments.first().map(String::as_str) {
        Some("node") => {
            openraft_logs::start("info");
            serve(&arguments[1..]).await;
        }
        Some("speed") => speed().await,
        mib => {
            large(mib.map_or(1_024, |mib| mib.parse().expect("a number of MiB, or `speed`"))).await;
            speed().await;
        }
    }
}
