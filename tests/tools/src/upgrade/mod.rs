//! Tests an upgrade and the way back. Under load, real nodes are replaced one by one by those of another
//! release, on the same directories. The cluster also changes from plain text to TLS and back. The processes
//! and the checks are those of [`chaos`](crate::chaos). `access` has the stories of clusters with a token or
//! with TLS, and `on_disk` that of a state on disk.

// Real processes need the real clock.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use openraft_test_support::certificates::{Ca, Files};
use serde_json::Value;

use crate::chaos::cluster::Cluster;
use crate::chaos::disk::Disk;
use crate::chaos::load::{Amount, Load};
use crate::chaos::net::Network;
use crate::chaos::run::judge;
use crate::chaos::{shell, verdict};
use crate::history::{Op, Operation, Outcome};

mod access;
mod on_disk;

const NODES: u64 = 3;

/// Which of the loads of chaos runs at each step: writes and reads at the leader, and reads on any node.
const LOADS: [usize; 2] = [0, 2];

/// How long a node may take to serve. If it takes longer, that is a defect.
const PATIENCE: Duration = Duration::from_secs(180);

/// What a run does.
#[derive(Clone, Copy, Debug, Default, clap::ValueEnum)]
pub enum Story {
    /// An open cluster is upgraded, goes back, and is upgraded again. On the way it changes to TLS, and back.
    #[default]
    ThereAndBack,
    /// A cluster with a token is upgraded, and then requires the token.
    WithToken,
    /// A cluster that requires TLS is upgraded.
    WithTls,
    /// An open cluster of the later release gets a token, and requires it.
    FirstToken,
    /// A cluster of the later release changes its token.
    TokenChange,
    /// Nodes of `lock-service` are upgraded, go back, and are upgraded again after a kill. On the way, a node of
    /// each release fetches its state from the other.
    OnDisk,
}

impl Story {
    /// The program that the nodes run.
    pub fn program(self) -> &'static str {
        if matches!(self, Self::OnDisk) { "lock-service" } else { "raft-kv" }
    }
}

/// The settings of a run.
#[derive(Clone, Debug)]
pub struct Settings {
    /// What it does.
    pub story: Story,
    /// The program with which the cluster begins, and to which it returns.
    pub from: PathBuf,
    /// The program of the other release.
    pub to: PathBuf,
    /// Where data, logs and histories go.
    pub dir: PathBuf,
    /// How long there is load in each phase, at least, in seconds.
    pub seconds: u64,
    /// How many clients there are, at least two.
    pub clients: u64,
}

/// A run under way.
struct Upgrade<'a> {
    settings: &'a Settings,
    cluster: Cluster,
    /// The addresses of the nodes, in the order of their ids.
    addresses: Vec<String>,
    /// The certificate of all nodes and clients.
    certificate: Files,
    histories: Vec<PathBuf>,
    /// The format of the directories with which the cluster has begun.
    first_format: String,
    /// Whether the later program knows a version of the cluster that the earlier one does not.
    has_new_version: bool,
    /// How many writes had an unknown outcome so far.
    unknown: u64,
}

/// Carries out a run, prints a line for each step and the verdict, and returns whether all checks passed.
///
/// # Errors
/// If it cannot be run to its end.
pub fn run(settings: &Settings) -> Result<bool, String> {
    let story: fn(&mut Upgrade<'_>) -> Result<(), String> = match settings.story {
        Story::ThereAndBack => |run| run.there_and_back(),
        Story::WithToken => |run| run.with_token(),
        Story::WithTls => |run| run.with_tls(),
        Story::FirstToken => |run| run.first_token(),
        Story::TokenChange => |run| run.token_change(),
        Story::OnDisk => return on_disk::run(settings),
    };
    let disks: Result<Vec<Disk>, String> =
        (1..=NODES).map(|id| Disk::plain(&settings.dir.join(format!("disk-{id}")))).collect();
    // Snapshots are taken and sent in each phase.
    let options = ["--snapshot-every", "500", "--snapshot-keep", "50", "--cache-mb", "16"].map(str::to_owned);
    let (program, dir) = (settings.from.clone(), settings.dir.clone());
    let network = Network::loopback(NODES)?;
    let ca = Ca::new();
    let addresses: Vec<String> = (1..=NODES).map(|id| network.address(id)).collect();
    let hosts: Vec<String> = addresses.iter().map(|address| host(address)).collect();
    let certificate = ca.sign("all", &hosts.iter().map(String::as_str).collect::<Vec<_>>());
    let cluster = Cluster::new(program, network, dir, disks?, NODES, options.to_vec());
    let mut upgrade = Upgrade {
        settings,
        cluster,
        addresses,
        certificate,
        histories: Vec::new(),
        first_format: String::new(),
        has_new_version: false,
        unknown: 0,
    };
    story(&mut upgrade)?;
    upgrade.verdict()
}

impl Upgrade<'_> {
    fn there_and_back(&mut self) -> Result<(), String> {
        let (from, to) = (&self.settings.from, &self.settings.to);
        let (accept, prefer) = (self.tls("accept"), self.tls("prefer"));
        self.begin(from, &[])?;
        self.step("upgrade", 1, to, &accept)?;
        self.raising_is_refused()?;
        (2..=NODES).try_for_each(|id| self.step("upgrade", id, to, &accept))?;
        self.phase("way back", from, &[])?;
        // Nodes that prefer TLS reach those that do not speak it.
        self.phase("upgrade again", to, &prefer)?;
        self.clients_use_tls(to);
        self.end_the_upgrade()?;
        // The way back from TLS, in the same modes.
        self.phase("TLS preferred", to, &prefer)?;
        self.cluster.set_client(to, BTreeMap::new());
        self.phase("plain again", to, &[])
    }

    /// Forms the cluster.
    fn begin(&mut self, program: &Path, options: &[String]) -> Result<(), String> {
        for id in 1..=NODES {
            self.cluster.set_program(id, program, options.to_vec());
            self.cluster.start(id)?;
        }
        (1..=NODES).try_for_each(|id| self.cluster.wait_ready(id, PATIENCE, &|| false))?;
        self.first_format = format_of(&self.cluster.data(1))?;
        println!(
            "{:<13} {:>4} {:>10} {:>10} {:>6} {:>7}",
            "phase", "node", "took ms", "operations", "failed", "unknown"
        );
        Ok(())
    }

    /// Starts a node that does not run, and waits until it serves.
    fn start(&self, id: u64, program: &Path, options: &[String]) -> Result<(), String> {
        self.cluster.set_program(id, program, options.to_vec());
        self.cluster.start(id)?;
        self.cluster.wait_ready(id, PATIENCE, &|| false)
    }

    /// Replaces the program of every node, one after the other.
    fn phase(&mut self, name: &str, program: &Path, options: &[String]) -> Result<(), String> {
        (1..=NODES).try_for_each(|id| self.step(name, id, program, options))
    }

    /// The options of a node in this mode. Release 0.1.0 knows none.
    fn tls(&self, mode: &str) -> Vec<String> {
        let Files { cert, key, ca } = &self.certificate;
        let files = [("--tls-cert", cert), ("--tls-key", key), ("--tls-ca", ca)];
        let files = files.into_iter().flat_map(|(name, file)| [name.to_owned(), file.display().to_string()]);
        files.chain(["--tls-mode".to_owned(), mode.to_owned()]).collect()
    }

    /// From now on, clients and administrator run `program`, and connect by TLS.
    fn clients_use_tls(&mut self, program: &Path) {
        let Files { cert, key, ca } = self.certificate.clone();
        let env = [("RAFT_KV_TLS_CERT", cert), ("RAFT_KV_TLS_KEY", key), ("RAFT_KV_TLS_CA", ca)];
        self.cluster.set_client(program, env.into());
    }

    /// How long there is load in each step, at least.
    fn step_seconds(&self) -> u64 {
        self.settings.seconds.div_ceil(NODES)
    }

    /// Replaces the program of one node while there is load.
    fn step(&mut self, phase: &str, id: u64, program: &Path, options: &[String]) -> Result<(), String> {
        self.under_load(phase, id, self.step_seconds(), |run| {
            run.cluster.stop(id)?;
            if *program == run.settings.from {
                way_back(&run.settings.to, &run.cluster.data(id), &run.first_format)?;
            }
            run.start(id, program, options)
        })
    }

    /// Does something to node `id`, or with 0 to the cluster, while there is load for `seconds`.
    fn under_load(
        &mut self,
        phase: &str,
        id: u64,
        seconds: u64,
        action: impl FnOnce(&Self) -> Result<(), String>,
    ) -> Result<(), String> {
        let dir = self.settings.dir.join(format!("{}-{id}", phase.replace(' ', "-")));
        std::fs::create_dir_all(&dir).map_err(|e| format!("{} cannot be made: {e}", dir.display()))?;
        let clients = self.settings.clients.div_ceil(LOADS.len() as u64);
        let amount = Amount { clients, keys: 50, rest_ms: 10, timeout_ms: 60_000 };
        let start = |index| Load::start(&self.cluster, &dir, index, amount, seconds, id);
        let loads: Result<Vec<Load>, String> = LOADS.into_iter().map(start).collect();
        let loads = loads?;
        // Wait, so that requests are under way when the action begins.
        std::thread::sleep(Duration::from_millis(300));
        let begun = Instant::now();
        action(self)?;
        let took_ms = begun.elapsed().as_millis();

        let end = Instant::now() + PATIENCE;
        let histories: Result<Vec<PathBuf>, String> =
            loads.into_iter().map(|load| load.finish(&self.cluster, end)).collect();
        let histories = histories?;
        let operations = verdict::read_histories(&histories)?;
        let (failed, unknown) = (failed(&operations), count(&operations, Outcome::Unknown));
        println!("{phase:<13} {id:>4} {took_ms:>10} {:>10} {failed:>6} {unknown:>7}", operations.len());
        if failed > 0 {
            self.cluster
                .defect(format!("{phase}, node {id}: {failed} operations failed until their deadline"));
        }
        self.unknown += unknown as u64;
        self.histories.extend(histories);
        Ok(())
    }

    /// What a command of the later program prints.
    fn command(&self, arguments: &[&str]) -> Result<String, String> {
        self.command_at(&self.cluster.endpoints(), arguments)
    }

    fn command_at(&self, endpoints: &str, arguments: &[&str]) -> Result<String, String> {
        let mut command = Command::new(&self.settings.to);
        shell::output(
            command.envs(self.cluster.client_env()).args(arguments).args(["--endpoints", endpoints]),
        )
    }

    /// Runs a command that must succeed, and prints what it says.
    fn run_and_print(&self, arguments: &[&str]) -> Result<(), String> {
        self.command(arguments).map(|said| println!("{}", said.trim()))
    }

    /// Checks that `answer` is a refusal with these `words`.
    fn expect_refusal(&self, answer: Result<String, String>, words: &str) {
        match answer {
            Err(said) if said.contains(words) => println!("refused: {}", said.trim()),
            answer => self.cluster.defect(format!("no refusal with {words:?} came, but {answer:?}")),
        }
    }

    /// Checks that the version is not raised while only node 1 runs the later program, if that program knows
    /// a newer version.
    fn raising_is_refused(&mut self) -> Result<(), String> {
        let status: Value = serde_json::from_str(&self.command(&["status", "--json"])?)
            .map_err(|error| format!("the status is no JSON: {error}"))?;
        let nodes = || status.as_array().into_iter().flatten();
        let known = || nodes().map(|node| node["status"]["known_version"].as_u64());
        let newest = known().flatten().max().ok_or("no node says which version it knows")?;
        // Release 0.1.0 does not report which version it knows.
        self.has_new_version = known().any(|version| version != Some(newest));
        if !self.has_new_version {
            println!("nothing to raise: both programs know version {newest}");
            return Ok(());
        }
        match self.command(&["raise-version", "--to", &newest.to_string()]) {
            Ok(said) => self.cluster.defect(format!("the version was raised beside earlier nodes: {said}")),
            Err(refused) => println!("not raised yet: {}", refused.trim()),
        }
        Ok(())
    }

    /// Raises the version as far as it goes. Then the earlier program must refuse the directory and say why,
    /// unless it knows both the version and the format. In that case it must serve.
    fn end_the_upgrade(&mut self) -> Result<(), String> {
        let (to, require) = (&self.settings.to, self.tls("require"));
        self.run_and_print(&["raise-version"])?;
        // The next leader uses the additions of the new version.
        self.phase("after the end", to, &require)?;
        self.plain_text_is_refused();
        if !self.has_new_version && format_of(&self.cluster.data(1))? == self.first_format {
            return self.step("earlier again", 1, &self.settings.from, &require);
        }
        self.cluster.stop(1)?;
        self.cluster.set_program(1, &self.settings.from, Vec::new());
        self.cluster.start(1)?;
        // The format of the directory refuses it, or else the version in the log.
        let has_new_format = format_of(&self.cluster.data(1))? != self.first_format;
        let advice = if has_new_format { "run the newer version" } else { "run the newer release" };
        self.expect_refusal(Err(self.cluster.refused(1, PATIENCE)?), advice);
        self.start(1, to, &require)
    }

    /// Checks that every node refuses a client without TLS, and says why.
    fn plain_text_is_refused(&self) {
        let mut command = Command::new(&self.settings.to);
        command.args(["get", "key", "--timeout-ms", "2000", "--endpoints", &self.cluster.endpoints()]);
        self.expect_refusal(shell::output(&mut command), "it accepts only TLS connections");
    }

    /// Checks the histories, and the present data of every node.
    fn verdict(self) -> Result<bool, String> {
        // A node that shuts down cleanly answers what it has accepted. But a client cannot know the outcome
        // of a write that it sent just when the node closed the connection. That is rare, so a whole run is
        // allowed one unknown outcome for each client.
        let (unknown, allowed) = (self.unknown, self.settings.clients);
        if unknown > allowed {
            self.cluster
                .defect(format!("{unknown} writes had an unknown outcome, and at most {allowed} may"));
        }
        let mut operations = verdict::read_histories(&self.histories)?;
        let members = self.cluster.members();
        let judged = judge(&self.cluster, &members, &mut operations, &self.settings.dir);
        judged.defects.iter().for_each(|defect| println!("DEFECT: {defect}"));
        println!("history: {}", judged.history);
        println!("operations={} verdict={}", operations.len(), judged.verdict);
        Ok(judged.verdict == "linearizable")
    }
}

/// The format that a node's directory states.
fn format_of(data: &Path) -> Result<String, String> {
    let marker = data.join("openraft-store");
    let text = std::fs::read_to_string(&marker).map_err(|error| format!("{}: {error}", marker.display()))?;
    let format = text.lines().find_map(|line| line.strip_prefix("format: "));
    format.map(str::to_owned).ok_or_else(|| format!("{} states no format", marker.display()))
}

/// Prepares a directory for the earlier release, if the `later` program has changed its format.
fn way_back(later: &Path, data: &Path, first_format: &str) -> Result<(), String> {
    if format_of(data)? != first_format {
        shell::output(Command::new(later).arg("go-back").arg(data))?;
    }
    Ok(())
}

fn host(address: &str) -> String {
    address.rsplit_once(':').map_or(address, |(host, _)| host).to_owned()
}

fn count(operations: &[Operation], outcome: Outcome) -> usize {
    operations.iter().filter(|operation| operation.outcome == outcome).count()
}

/// How many operations had no success by their deadline. A cas that found another value does not count.
fn failed(operations: &[Operation]) -> usize {
    let failed = |operation: &&Operation| operation.op != Op::Cas && operation.outcome == Outcome::Fail;
    operations.iter().filter(failed).count()
}
