//! The command line.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::OnceLock;
use std::time::Duration;

use clap::builder::NonEmptyStringValueParser;
use clap::{CommandFactory, Parser, Subcommand};
use openraft_ctl::access::ClientAccess;
use openraft_ctl::exit::Failure;
use openraft_ctl::input::InputLimit;
use openraft_ctl::output::stored_field;
use openraft_ctl::serve::{
    self, AccessOptions, LimitOptions, RecordOptions, Running, Service, Stop, listed_node, start_failure,
};
use openraft_node::axum::http::Method;
use openraft_node::{Config, GroupPlan};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::api::{DEFAULT_NAME, Loaded, PartitionInfo, builder, serve_guarded};
use crate::edges::{EdgeList, Form};
use crate::graph::{Direction, Graph};
use crate::{Client, Degrees, Neighbour, Reached, edges};

/// About how many bytes of an edge list are sent in one request.
const LOAD_BYTES: usize = 1 << 20;

/// A small graph database. Its vertices are split into partitions, each of which is a Raft group.
#[derive(Parser)]
#[command(name = "graph", version)]
struct Arguments {
    #[command(subcommand)]
    command: Task,
}

#[derive(Subcommand)]
enum Task {
    /// Run a node
    Serve {
        /// This node's id
        #[arg(long)]
        id: u64,
        /// The node's data directory
        #[arg(long)]
        data: PathBuf,
        /// The initial nodes of a new database, as comma-separated ID=HOST:PORT
        #[arg(long, value_delimiter = ',', value_parser = listed_node, required_unless_present = "join")]
        cluster: Vec<(u64, String)>,
        /// Join an existing database through the node at this address
        #[arg(long, conflicts_with = "cluster", requires = "listen", value_delimiter = ',')]
        join: Vec<String>,
        /// Refuse to start unless the directory already belongs to a database
        #[arg(long)]
        existing: bool,
        /// The cluster's name. Nodes that use a different name are refused
        #[arg(long, default_value = DEFAULT_NAME, value_parser = NonEmptyStringValueParser::new())]
        name: String,
        /// The address to listen on when joining
        #[arg(long)]
        listen: Option<String>,
        /// The number of partitions in a new database
        #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u64).range(1..=10_000))]
        partitions: u64,
        /// The number of replicas of each partition
        #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=9))]
        replicas: u64,
        /// This node's failure domain, such as its rack. Each partition's replicas are spread across zones
        #[arg(long)]
        zone: Option<String>,
        /// Rebuild a node's replicas on other nodes once it has been unreachable for this many seconds
        #[arg(long, value_name = "SECONDS", default_value_t = 600)]
        repair_after: u64,
        #[command(flatten)]
        snapshots: SnapshotOptions,
        /// Stop when standard input closes, so that the node does not outlive its parent process
        #[arg(long)]
        stop_with_stdin: bool,
        #[command(flatten)]
        access: Box<AccessOptions>,
        #[command(flatten)]
        limits: LimitOptions,
        #[command(flatten)]
        records: Box<RecordOptions>,
    },
    /// Load edges from a file with one edge per line: two vertices and an optional label
    Load {
        #[command(flatten)]
        file: EdgeFile,
        #[command(flatten)]
        nodes: ClientOptions,
    },
    /// Print the edges of a vertex
    Neighbours {
        /// The vertex
        vertex: String,
        #[command(flatten)]
        query_options: QueryOptions,
    },
    /// Print the vertices reachable from a vertex, with their distance in hops
    Reach {
        /// The vertex
        vertex: String,
        /// The maximum number of hops
        hops: u32,
        #[command(flatten)]
        query_options: QueryOptions,
    },
    /// Print the degree distribution, and the vertices with the most edges
    Degrees {
        /// How many of the top vertices to print
        #[arg(long, default_value_t = 10)]
        top: usize,
        #[command(flatten)]
        query_options: QueryOptions,
    },
    /// Print where the partitions are placed
    Partitions {
        #[command(flatten)]
        nodes: ClientOptions,
    },
    /// Spread the leaders now, and print the planned nodes of each partition. Replicas move there
    /// automatically
    Rebalance {
        #[command(flatten)]
        nodes: ClientOptions,
    },
    /// Check the database's answers against an in-memory graph built from an edge file
    Compare {
        #[command(flatten)]
        file: EdgeFile,
        /// How many vertices to check, each for its edges in both directions and what it reaches in two hops
        #[arg(long, default_value_t = 1_000)]
        vertices: usize,
        #[command(flatten)]
        nodes: ClientOptions,
    },
    /// Convert the output of `apt-cache dumpavail` on standard input to an edge list on standard output
    Packages {
        #[command(flatten)]
        limit: InputLimit,
    },
}

#[derive(clap::Args)]
struct EdgeFile {
    /// The edge list, or - for standard input
    file: PathBuf,
    #[command(flatten)]
    form: Form,
    #[command(flatten)]
    limit: InputLimit,
}

impl EdgeFile {
    /// Reads and validates the whole file, and prints the warnings.
    fn read(&self) -> Result<EdgeList, String> {
        let input = self.limit.read(&self.file).map_err(|failure| failure.to_string())?;
        let list = edges::read(input, self.form).map_err(|error| format!("{error}. Nothing was done"))?;
        for warning in &list.warnings {
            eprintln!("warning: {warning}");
        }
        Ok(list)
    }
}

#[derive(clap::Args)]
struct SnapshotOptions {
    /// Snapshot a partition after this many entries, instead of the library's default
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    snapshot_every: Option<u64>,
    /// How many entries covered by a snapshot to keep in the log
    #[arg(long, default_value_t = Config::default().snapshot_keep_entries)]
    snapshot_keep: u64,
}

impl SnapshotOptions {
    fn apply(&self, config: &mut Config) {
        config.snapshot_every_entries = self.snapshot_every.or(config.snapshot_every_entries);
        config.snapshot_keep_entries = self.snapshot_keep;
    }
}

#[derive(clap::Args)]
struct ClientOptions {
    /// Node addresses, as `HOST:PORT` or `https://HOST:PORT`. The first one that responds is used
    #[arg(long, value_delimiter = ',', default_value = "127.0.0.1:7501,127.0.0.1:7502,127.0.0.1:7503")]
    nodes: Vec<String>,
    #[command(flatten)]
    access: ClientAccess,
    /// All requests of a command share it.
    #[arg(skip)]
    client: OnceLock<Client>,
}

#[derive(clap::Args)]
struct QueryOptions {
    #[command(flatten)]
    nodes: ClientOptions,
    /// Follow edges from target to source
    #[arg(long)]
    backwards: bool,
    /// Read from any replica, which may be out of date
    #[arg(long)]
    stale: bool,
}

impl QueryOptions {
    fn query(&self) -> String {
        format!("direction={}&stale={}", if self.backwards { "in" } else { "out" }, self.stale)
    }
}

impl ClientOptions {
    fn client(&self) -> Result<&Client, String> {
        if let Some(client) = self.client.get() {
            return Ok(client);
        }
        let access = self.access.open().map_err(|failure| failure.to_string())?;
        Ok(self.client.get_or_init(|| Client::new(access)))
    }

    async fn call<T: DeserializeOwned>(&self, method: Method, path: &str, body: String) -> Result<T, String> {
        self.call_at(method, &format!("/graph/v1/{path}"), body).await
    }

    /// Tries the nodes in turn until one answers.
    async fn call_at<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: String,
    ) -> Result<T, String> {
        let client = self.client()?;
        let mut reasons = Vec::new();
        for node in self.access.addresses(&self.nodes).map_err(|failure| failure.to_string())? {
            let node = node.trim_end_matches('/');
            client.look_up(node).await;
            match client.attempt(node, method.clone(), path, body.clone().into()).await {
                Ok(answer) => return Ok(answer),
                Err(failed) if failed.is_final => return Err(failed.reason),
                Err(failed) => reasons.push(failed.reason),
            }
        }
        Err(if reasons.is_empty() {
            "specify at least one node with --nodes".to_owned()
        } else {
            reasons.join("; ")
        })
    }

    async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, String> {
        self.call(Method::GET, path, String::new()).await
    }
}

fn percent_encoded(vertex: &str) -> String {
    utf8_percent_encode(vertex, NON_ALPHANUMERIC).to_string()
}

/// Runs the program.
pub fn main() -> ExitCode {
    let service = Service::parse(Arguments::command(), "GRAPH_SERVE_", std::env::args_os());
    let Arguments { command } = service.options();
    service.start_logs("warn,graph_partitions=info,openraft_ctl=info,openraft_node=info");
    let runtime = tokio::runtime::Runtime::new().expect("the system must allow threads");
    match runtime.block_on(run(command, &service)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => Failure::Error(error).end("graph"),
    }
}

async fn run(task: Task, service: &Service) -> Result<(), String> {
    match task {
        Task::Serve {
            id,
            data,
            cluster,
            join,
            listen,
            partitions,
            replicas,
            zone,
            repair_after,
            snapshots,
            existing,
            name,
            stop_with_stdin,
            access,
            limits,
            records,
        } => {
            let stop = Stop::listen().map_err(|failure| failure.to_string())?;
            let mut stop = if stop_with_stdin { stop.with_stdin() } else { stop };
            let access = access.open().map_err(|failure| failure.to_string())?;
            access.reload_on_hangup(&mut stop);
            service.reload_on_hangup(&mut stop);
            let size = (partitions, usize::try_from(replicas).unwrap_or(usize::MAX));
            let start = async || {
                let node = builder(id, &data, cluster.clone(), join.clone(), listen.clone());
                let node = records.apply(node.name(&name));
                let node = limits.apply(node).config(|config| snapshots.apply(config));
                let node = node.plan(GroupPlan::deferred().repair_after(Duration::from_secs(repair_after)));
                let mut node = if existing { node.existing() } else { node };
                if let Some(zone) = &zone {
                    node = node.zone(zone);
                }
                let node = serve_guarded(node, size, &access).await.map_err(start_failure)?;
                Ok(Running::new(node.0.clone()).until(async move {
                    node.ready().await.map_err(Failure::Error)?;
                    println!("node {id} is serving at {}", node.address());
                    Err(Failure::Error(node.stopped().await))
                }))
            };
            serve::run(stop, start).await.map_err(|failure| failure.to_string())
        }
        Task::Load { file, nodes } => load(&file.read()?, &nodes).await,
        Task::Neighbours { vertex, query_options } => {
            let path = format!("neighbours?vertex={}&{}", percent_encoded(&vertex), query_options.query());
            let found: BTreeSet<Neighbour> = query_options.nodes.get(&path).await?;
            for link in &found {
                println!("{}\t{}", stored_field(&link.vertex), stored_field(&link.label));
            }
            Ok(())
        }
        Task::Reach { vertex, hops, query_options } => {
            let path =
                format!("reach?vertex={}&hops={hops}&{}", percent_encoded(&vertex), query_options.query());
            let reached: Reached = query_options.nodes.get(&path).await?;
            for (vertex, hops) in &reached {
                println!("{hops}\t{}", stored_field(vertex));
            }
            Ok(())
        }
        Task::Degrees { top, query_options } => {
            let found: Degrees =
                query_options.nodes.get(&format!("degrees?top={top}&{}", query_options.query())).await?;
            println!("edges\tvertices");
            for (degree, count) in &found.counts {
                println!("{degree}\t{count}");
            }
            for (degree, vertex) in &found.top {
                println!("{} has {degree}", stored_field(vertex));
            }
            Ok(())
        }
        Task::Partitions { nodes } => partitions(&nodes).await,
        Task::Rebalance { nodes } => {
            let placed: BTreeMap<u64, Vec<u64>> =
                nodes.call(Method::POST, "rebalance", String::new()).await?;
            for (partition, nodes) in &placed {
                println!("{partition}\t{}", ids(nodes));
            }
            Ok(())
        }
        Task::Compare { file, vertices, nodes } => compare(&file.read()?, vertices, &nodes).await,
        Task::Packages { limit } => {
            let control = limit.read(Path::new("-")).map_err(|failure| failure.to_string())?;
            print!("{}", edges::of_packages(&String::from_utf8_lossy(&control)));
            Ok(())
        }
    }
}

/// The response to `GET /node/v1/cluster/map`, which a node collects from all members.
#[derive(Deserialize)]
struct ClusterMap {
    places: Vec<Place>,
    silent: Vec<u64>,
}

#[derive(Deserialize)]
struct Place {
    group: u64,
    leader: Option<u64>,
    voters: Vec<u64>,
}

async fn partitions(nodes: &ClientOptions) -> Result<(), String> {
    let found: Vec<PartitionInfo> = nodes.get("partitions").await?;
    let mut places = BTreeMap::new();
    // A node only knows about its own replicas. Asking all members is slower, so only do it if needed.
    if found.iter().any(|info| info.voters.is_empty()) {
        match nodes.call_at::<ClusterMap>(Method::GET, "/node/v1/cluster/map", String::new()).await {
            Ok(map) => {
                for id in &map.silent {
                    eprintln!("warning: node {id} is unreachable");
                }
                for place in map.places {
                    places.insert(place.group, (place.leader, place.voters));
                }
            }
            Err(reason) => {
                eprintln!("warning: showing only what one node knows about the partitions: {reason}")
            }
        }
    }
    println!("partition\tplanned\tleader\tvoters");
    for PartitionInfo { partition, planned, leader, voters } in found {
        let (leader, voters) = places.remove(&partition).unwrap_or((leader, voters));
        let leader = leader.map_or("-".to_owned(), |id| id.to_string());
        println!("{partition}\t{}\t{leader}\t{}", ids(&planned), ids(&voters));
    }
    Ok(())
}

async fn load(list: &EdgeList, nodes: &ClientOptions) -> Result<(), String> {
    let mut lines = list.edges.iter().map(edges::plain).peekable();
    let mut loaded = 0;
    while lines.peek().is_some() {
        let mut batch = String::new();
        while batch.len() < LOAD_BYTES
            && let Some(line) = lines.next()
        {
            batch += &line;
        }
        let answer: Loaded = nodes.call(Method::POST, "load?plain=true", batch).await.map_err(|error| {
            format!("{error}. At least {loaded} edges were loaded: it is safe to load the file again")
        })?;
        loaded += answer.edges;
    }
    println!("{loaded} edges");
    Ok(())
}

/// Compares the database with a local graph: all degrees, and for evenly spaced vertices, their edges and
/// what they reach.
async fn compare(list: &EdgeList, vertices: usize, nodes: &ClientOptions) -> Result<(), String> {
    let mut expected = Graph::default();
    let mut names = BTreeSet::new();
    for change in list.changes() {
        expected.apply(&change);
        names.insert(change.vertex().to_owned());
    }
    let step = (names.len() / vertices.max(1)).max(1);
    let chosen: Vec<&String> = names.iter().step_by(step).collect();
    for (direction, name) in [(Direction::Out, "out"), (Direction::In, "in")] {
        let found: Degrees = nodes.get(&format!("degrees?top=10&direction={name}")).await?;
        if found != expected.degrees(direction, 10) {
            return Err(mismatch(&format!("the degrees, {name}")));
        }
        for vertex in &chosen {
            let query = format!("vertex={}&direction={name}", percent_encoded(vertex));
            let found: BTreeSet<Neighbour> = nodes.get(&format!("neighbours?{query}")).await?;
            if Some(&found) != expected.links(vertex, direction) {
                return Err(mismatch(&format!("the edges of {vertex}, {name}")));
            }
            let reached: Reached = nodes.get(&format!("reach?hops=2&{query}")).await?;
            if reached != expected.reach(vertex, 2, direction) {
                return Err(mismatch(&format!("the vertices reachable from {vertex}, {name}")));
            }
        }
    }
    println!("{} of {} vertices and all degrees match the file", chosen.len(), names.len());
    Ok(())
}

fn mismatch(what: &str) -> String {
    format!("the database does not match the file: {what}")
}

fn ids(nodes: &[u64]) -> String {
    nodes.iter().map(u64::to_string).collect::<Vec<_>>().join(",")
}
