//! `openraft-bench`: measures clusters of this library in memory.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Parser, Subcommand};
use openraft_bench::cell::{Cell, Flavour, Measured, Operation, apart};
use openraft_bench::cluster;
use openraft_bench::groups::{Cost, Groups};
use openraft_bench::line::Line;
use openraft_bench::net::{self, Lane, Load, neighbours};
use openraft_bench::tunings::Tunings;

#[derive(Parser)]
#[command(
    name = "openraft-bench",
    about = "Measures clusters of this library in memory, and its network, in ratios to be compared within one run"
)]
struct Arguments {
    #[command(subcommand)]
    command: Action,
}

#[derive(Subcommand)]
enum Action {
    /// Puts a closed loop of clients on clusters in one process, cell by cell.
    Cluster(Table),
    /// Measures what idle groups cost, and writes to one group and to all.
    Groups(GroupsTable),
    /// Measures one line of `groups`, given as JSON, in this process.
    #[command(hide = true)]
    GroupsCell {
        /// What to measure.
        groups: String,
    },
    /// Measures what each tuning gains, for `benches/tunings.sh`.
    #[command(hide = true)]
    Tunings(Tunings),
    /// Sends messages to two neighbours over loopback, in groups and with TLS, beside bare HTTP/2 and TCP.
    Net(Net),
    /// Answers the messages of `net`.
    #[command(hide = true)]
    Neighbours {
        #[arg(long)]
        groups: u64,
        #[arg(long)]
        payload: usize,
        #[arg(long)]
        certificates: PathBuf,
    },
    /// Carries the connections to a node, with a limited rate and with breaks, until it is stopped.
    Line(Line),
    /// Measures one cell, given as JSON, in this process.
    #[command(hide = true)]
    Cell {
        /// The cell.
        cell: String,
    },
}

#[derive(clap::Args)]
struct Table {
    /// How many nodes a cluster has.
    #[arg(long, value_delimiter = ',', default_value = "3")]
    nodes: Vec<u64>,
    /// How many clients there are, each with one operation under way.
    #[arg(long, value_delimiter = ',', default_value = "1,16,64,256,1024,4096")]
    clients: Vec<usize>,
    /// How many bytes a write has.
    #[arg(long, value_delimiter = ',', default_value = "0")]
    payload: Vec<usize>,
    /// How many writes a call has.
    #[arg(long, value_delimiter = ',', default_value = "1")]
    batch: Vec<usize>,
    /// One multi-thread runtime with two workers, or one current-thread runtime; everything runs on it.
    #[arg(long, value_delimiter = ',', default_value = "multi")]
    flavour: Vec<Flavour>,
    /// What a client does.
    #[arg(long, value_delimiter = ',', default_value = "write")]
    operation: Vec<Operation>,
    /// Build no snapshots and keep the whole log.
    #[arg(long)]
    keep_log: bool,
    /// For how many seconds each cell is measured.
    #[arg(long, default_value_t = 2.0)]
    seconds: f64,
    /// One JSON object for each cell instead of a table.
    #[arg(long)]
    json: bool,
}

#[derive(clap::Args)]
struct GroupsTable {
    /// How many groups there are.
    #[arg(long, value_delimiter = ',', default_value = "1,10,100,1000")]
    groups: Vec<u64>,
    /// How many nodes there are, each with a replica of every group.
    #[arg(long, default_value_t = 3)]
    nodes: u64,
    /// How many clients there are, each with one write under way.
    #[arg(long, default_value_t = 64)]
    clients: usize,
    /// For how many seconds each thing is measured.
    #[arg(long, default_value_t = 5.0)]
    seconds: f64,
    /// For how many seconds idle groups are measured. They send a heartbeat every 120 seconds.
    #[arg(long, default_value_t = 120.0)]
    idle_seconds: f64,
    /// Keep the logs on disk in this directory, until the measurement is over. Without it, they are in
    /// memory.
    #[arg(long)]
    disk: Option<PathBuf>,
    /// One JSON object for each number of groups instead of a table.
    #[arg(long)]
    json: bool,
}

impl GroupsTable {
    fn run(&self) -> Result<(), String> {
        if !self.json {
            Cost::print_heading();
        }
        for &groups in &self.groups {
            let dir = self.disk.as_deref().map(scratch_in).transpose()?;
            let cost: Cost = apart(
                "groups-cell",
                &Groups {
                    groups: groups.max(1),
                    nodes: self.nodes.max(1),
                    clients: self.clients.max(1),
                    measured_ms: (self.seconds * 1000.0) as u64,
                    idle_ms: (self.idle_seconds * 1000.0) as u64,
                    disk: dir.as_ref().map(|dir| dir.path().to_owned()),
                },
            )?;
            if self.json {
                println!("{}", serde_json::to_string(&cost).map_err(|e| e.to_string())?);
                continue;
            }
            cost.print();
        }
        Ok(())
    }
}

/// An empty directory in `parent`, which is removed when it is dropped.
fn scratch_in(parent: &std::path::Path) -> Result<tempfile::TempDir, String> {
    let created = std::fs::create_dir_all(parent).and_then(|()| tempfile::tempdir_in(parent));
    created.map_err(|error| format!("{}: {error}", parent.display()))
}

#[derive(clap::Args)]
struct Net {
    /// How many groups share the connections to a neighbour.
    #[arg(long, value_delimiter = ',', default_value = "1,1000")]
    groups: Vec<u64>,
    /// How many bytes a message carries.
    #[arg(long, default_value_t = 256)]
    payload: usize,
    /// How many messages to each neighbour wait for their answer, in all groups together.
    #[arg(long, default_value_t = 1000)]
    under_way: usize,
    /// For how many seconds a lane is measured each time.
    #[arg(long, default_value_t = 2.0)]
    seconds: f64,
    /// How often each lane has its turn; the medians are printed.
    #[arg(long, default_value_t = 5)]
    rounds: usize,
}

impl Net {
    async fn run(&self) -> Result<(), String> {
        let groups = |tls| self.groups.iter().map(move |&groups| Lane::Raft { groups, tls });
        let lanes: Vec<Lane> =
            [Lane::Tcp, Lane::Http2].into_iter().chain(groups(false)).chain(groups(true)).collect();
        let load = Load {
            payload: self.payload,
            under_way: self.under_way.max(1),
            measured: Duration::from_secs_f64(self.seconds),
            rounds: self.rounds.max(1),
        };
        let carried = net::measure(&lanes, load).await?;
        println!(
            "{:<24} {:>12} {:>9} {:>8} {:>12} {:>10}",
            "lane", "messages/s", "of HTTP/2", "cpu us", "connections", "in a write"
        );
        for (lane, it) in lanes.iter().zip(&carried) {
            let name = match lane {
                Lane::Tcp => "TCP".to_owned(),
                Lane::Http2 => "HTTP/2".to_owned(),
                Lane::Raft { groups, tls } => format!("groups: {groups}{}", if *tls { ", TLS" } else { "" }),
            };
            let ratio = it.messages_per_s / carried[1].messages_per_s;
            let batch = it.batch.map_or("-".to_owned(), |batch| format!("{batch:.1}"));
            println!(
                "{name:<24} {:>12.0} {ratio:>9.2} {:>8.2} {:>12} {batch:>10}",
                it.messages_per_s, it.cpu_us, it.connections
            );
        }
        Ok(())
    }
}

impl Table {
    fn cells(&self) -> Vec<Cell> {
        let mut cells = Vec::new();
        for &operation in &self.operation {
            for &flavour in &self.flavour {
                for &nodes in &self.nodes {
                    for &payload in &self.payload {
                        for &batch in &self.batch {
                            cells.extend(self.clients.iter().map(|&clients| Cell {
                                nodes,
                                clients,
                                payload,
                                batch,
                                flavour,
                                operation,
                                snapshots: !self.keep_log,
                                warm_up_ms: 300,
                                measured_ms: (self.seconds * 1_000.0) as u64,
                                disk: None,
                            }));
                        }
                    }
                }
            }
        }
        cells
    }
}

fn print(measured: &Measured, json: bool) {
    if json {
        println!("{}", serde_json::to_string(measured).expect("it is plain data"));
        return;
    }
    let Measured { cell, writes_per_s, p50_us, p99_us, cpu_s_per_m, rss_mb } = measured;
    println!(
        "{:>10} {:>8} {:>5} {:>7} {:>7} {:>5} {writes_per_s:>12.0} {p50_us:>9.1} {p99_us:>9.1} {cpu_s_per_m:>8.2} {rss_mb:>6}",
        format!("{:?}", cell.operation).to_lowercase(),
        format!("{:?}", cell.flavour).to_lowercase(),
        cell.nodes,
        cell.clients,
        cell.payload,
        cell.batch,
    );
}

fn run(table: &Table) -> Result<(), String> {
    if !table.json {
        println!(
            "{:>10} {:>8} {:>5} {:>7} {:>7} {:>5} {:>12} {:>9} {:>9} {:>8} {:>6}",
            "operation",
            "flavour",
            "nodes",
            "clients",
            "payload",
            "batch",
            "per s",
            "p50 us",
            "p99 us",
            "cpu s/M",
            "MB"
        );
    }
    for cell in table.cells() {
        print(&cell.measure_apart("cell")?, table.json);
    }
    Ok(())
}

fn in_runtime(work: impl Future<Output = Result<(), String>>) -> Result<(), String> {
    tokio::runtime::Runtime::new().map_err(|e| format!("no runtime: {e}"))?.block_on(work)
}

fn main() -> ExitCode {
    let done = match Arguments::parse().command {
        Action::Cluster(table) => run(&table),
        Action::Groups(table) => table.run(),
        Action::GroupsCell { groups } => in_runtime(async {
            let groups: Groups = serde_json::from_str(&groups).map_err(|e| format!("no groups: {e}"))?;
            println!("{}", serde_json::to_string(&groups.measure().await?).map_err(|e| e.to_string())?);
            // What is still under way ends with the process.
            std::process::exit(0)
        }),
        Action::Tunings(tunings) => in_runtime(async {
            tunings.run().await?;
            // What is still under way ends with the process.
            std::process::exit(0)
        }),
        Action::Net(net) => in_runtime(net.run()),
        Action::Neighbours { groups, payload, certificates } => {
            in_runtime(neighbours::run(groups, payload, &certificates))
        }
        Action::Line(line) => {
            in_runtime(async { line.run().await.map_err(|error| format!("no line: {error}")) })
        }
        Action::Cell { cell } => serde_json::from_str(&cell)
            .map(|cell| print(&cluster::measure(&cell), true))
            .map_err(|error| format!("no cell: {error}")),
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}
