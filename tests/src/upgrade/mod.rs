//! Tests an upgrade and the way back. Under load, real nodes are replaced one by one by those of another release, on
//! the same directories. The cluster also changes from plain text to TLS and back. The processes and the checks are
//! those of [`chaos`](crate::chaos).

// Real processes need the real clock.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::chaos::cluster::Cluster;
use crate::chaos::disk::Disk;
use crate::chaos::load::{Amount, Load};
use crate::chaos::net::Network;
use crate::chaos::run::judge;
use crate::chaos::{shell, verdict};
use crate::history::{Op, Operation, Outcome};

#[path = "../../../network-http/tests/network/certificates.rs"]
mod certificates;

use certificates::{Ca, Files};

const NODES: u64 = 3;

/// Which of the loads of chaos runs at each step: writes and reads at the leader, and reads on any node.
const LOADS: [usize; 2] = [0, 2];

/// How long a node may take to serve. If it takes longer, that is a defect.
const PATIENCE: Duration = Duration::from_secs(180);

/// The settings of a run.
#[derive(Clone, Debug)]
pub struct Settings {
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
    /// The certificate of all nodes and clients.
    certificate: Files,
    histories: Vec<PathBuf>,
    /// Whether the two programs are of different releases. Then a directory needs `go-back` before the earlier one opens it. The
    /// made-up release writes nothing new before the version is raised.
    needs_go_back: bool,
    /// How many writes had an unknown outcome so far.
    unknown: u64,
}

/// Runs it, prints a line for each step and the verdict, and returns whether all is as it must be.
///
/// # Errors
/// If it cannot be run to its end.
pub fn run(settings: &Settings) -> Result<bool, String> {
    let disks: Result<Vec<Disk>, String> =
        (1..=NODES).map(|id| Disk::plain(&settings.dir.join(format!("disk-{id}")))).collect();
    // Snapshots are taken and sent in each phase.
    let options = ["--snapshot-every", "500", "--snapshot-keep", "50", "--cache-mb", "16"].map(str::to_owned);
    let (program, dir) = (settings.from.clone(), settings.dir.clone());
    let network = Network::loopback(NODES)?;
    let ca = Ca::new();
    let hosts: Vec<String> = (1..=NODES).map(|id| host(&network.address(id))).collect();
    let certificate = ca.sign("all", &hosts.iter().map(String::as_str).collect::<Vec<_>>());
    let cluster = Cluster::new(program, network, dir, disks?, NODES, options.to_vec());
    (1..=NODES).try_for_each(|id| cluster.start(id))?;
    (1..=NODES).try_for_each(|id| cluster.wait_ready(id, PATIENCE, &|| false))?;

    println!(
        "{:<13} {:>4} {:>10} {:>10} {:>6} {:>7}",
        "phase", "node", "back in ms", "operations", "failed", "unknown"
    );
    let needs_go_back = release(&settings.from)? != release(&settings.to)?;
    let mut upgrade =
        Upgrade { settings, cluster, certificate, histories: Vec::new(), needs_go_back, unknown: 0 };
    upgrade.step("upgrade", 1, &settings.to, Some("accept"))?;
    upgrade.raising_is_refused()?;
    (2..=NODES).try_for_each(|id| upgrade.step("upgrade", id, &settings.to, Some("accept")))?;
    upgrade.phase("way back", &settings.from, None)?;
    // Nodes that prefer TLS reach those that do not speak it.
    upgrade.phase("upgrade again", &settings.to, Some("prefer"))?;
    upgrade.clients_use_tls(true);
    upgrade.end_the_upgrade()?;
    // The way back from TLS, in the same modes.
    upgrade.phase("TLS preferred", &settings.to, Some("prefer"))?;
    upgrade.clients_use_tls(false);
    upgrade.phase("plain again", &settings.to, None)?;
    upgrade.verdict()
}

impl Upgrade<'_> {
    /// Replaces the program of every node, one after the other.
    fn phase(&mut self, name: &str, program: &Path, tls_mode: Option<&str>) -> Result<(), String> {
        (1..=NODES).try_for_each(|id| self.step(name, id, program, tls_mode))
    }

    /// The options of a node in this mode. Programs of earlier releases know none.
    fn tls(&self, mode: Option<&str>) -> Vec<String> {
        let Some(mode) = mode else { return Vec::new() };
        let Files { cert, key, ca } = &self.certificate;
        let files = [("--tls-cert", cert), ("--tls-key", key), ("--tls-ca", ca)];
        let files = files.into_iter().flat_map(|(name, file)| [name.to_owned(), file.display().to_string()]);
        files.chain(["--tls-mode".to_owned(), mode.to_owned()]).collect()
    }

    /// From now on, clients and administrator are those of the later program, and connect by TLS or in plain text.
    fn clients_use_tls(&mut self, tls: bool) {
        let Files { cert, key, ca } = self.certificate.clone();
        let env = [("RAFT_KV_TLS_CERT", cert), ("RAFT_KV_TLS_KEY", key), ("RAFT_KV_TLS_CA", ca)];
        self.cluster.set_client(&self.settings.to, env.into_iter().filter(|_| tls).collect());
    }

    /// Replaces the program of one node while there is load.
    fn step(&mut self, phase: &str, id: u64, program: &Path, tls_mode: Option<&str>) -> Result<(), String> {
        let dir = self.settings.dir.join(format!("{}-{id}", phase.replace(' ', "-")));
        std::fs::create_dir_all(&dir).map_err(|e| format!("{} cannot be made: {e}", dir.display()))?;
        let clients = self.settings.clients.div_ceil(LOADS.len() as u64);
        let amount = Amount { clients, keys: 50, rest_ms: 10, timeout_ms: 60_000 };
        let seconds = self.settings.seconds.div_ceil(NODES);
        let start = |index| Load::start(&self.cluster, &dir, index, amount, seconds, id);
        let loads: Result<Vec<Load>, String> = LOADS.into_iter().map(start).collect();
        let loads = loads?;
        // Wait, so that requests are under way when the node is stopped.
        std::thread::sleep(Duration::from_millis(300));
        let stopped = Instant::now();
        self.cluster.stop(id)?;
        if *program == self.settings.from && self.needs_go_back {
            let dir = self.cluster.data(id);
            shell::output(Command::new(&self.settings.to).arg("go-back").arg(dir))?;
        }
        self.cluster.set_program(id, program, self.tls(tls_mode));
        self.cluster.start(id)?;
        self.cluster.wait_ready(id, PATIENCE, &|| false)?;
        let away_ms = stopped.elapsed().as_millis();

        let end = Instant::now() + PATIENCE;
        let histories: Result<Vec<PathBuf>, String> =
            loads.into_iter().map(|load| load.finish(&self.cluster, end)).collect();
        let histories = histories?;
        let operations = verdict::read_histories(&histories)?;
        let (failed, unknown) = (failed(&operations), count(&operations, Outcome::Unknown));
        println!("{phase:<13} {id:>4} {away_ms:>10} {:>10} {failed:>6} {unknown:>7}", operations.len());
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
        let endpoints = self.cluster.endpoints();
        let mut command = Command::new(&self.settings.to);
        shell::output(
            command.envs(self.cluster.client_env()).args(arguments).args(["--endpoints", &endpoints]),
        )
    }

    /// Checks that the version is not raised while only node 1 runs the later program, if that program knows a newer version.
    fn raising_is_refused(&self) -> Result<(), String> {
        let status: Value = serde_json::from_str(&self.command(&["status", "--json"])?)
            .map_err(|error| format!("the status is no JSON: {error}"))?;
        let nodes = || status.as_array().into_iter().flatten();
        let known = || nodes().map(|node| node["status"]["known_version"].as_u64());
        let newest = known().flatten().max().ok_or("no node says which version it knows")?;
        // Release 0.1.0 does not say it.
        if known().all(|version| version == Some(newest)) {
            println!("nothing to raise: both programs know version {newest}");
            return Ok(());
        }
        match self.command(&["raise-version", "--to", &newest.to_string()]) {
            Ok(said) => self.cluster.defect(format!("the version was raised beside earlier nodes: {said}")),
            Err(refused) => println!("not raised yet: {}", refused.trim()),
        }
        Ok(())
    }

    /// Raises the version as far as it goes, and checks that the earlier program refuses a directory that has not gone back, and
    /// says why.
    fn end_the_upgrade(&mut self) -> Result<(), String> {
        println!("{}", self.command(&["raise-version"])?.trim());
        // The next leader uses the additions of the new version.
        self.phase("after the end", &self.settings.to.clone(), Some("require"))?;
        self.plain_text_is_refused()?;
        self.cluster.stop(1)?;
        self.cluster.set_program(1, &self.settings.from, Vec::new());
        self.cluster.start(1)?;
        let words = self.cluster.refused(1, PATIENCE)?;
        println!("no way back: {words}");
        if !words.contains("run the newer version") {
            self.cluster
                .defect(format!("an earlier program does not say why it refuses the directory: {words}"));
        }
        self.cluster.set_program(1, &self.settings.to, self.tls(Some("require")));
        self.cluster.start(1)?;
        self.cluster.wait_ready(1, PATIENCE, &|| false)
    }

    /// Checks that every node refuses a client without TLS, and says why.
    fn plain_text_is_refused(&self) -> Result<(), String> {
        let mut command = Command::new(&self.settings.to);
        let endpoints = self.cluster.endpoints();
        match shell::output(command.args(["get", "key", "--timeout-ms", "2000", "--endpoints", &endpoints])) {
            Err(words) if words.contains("it accepts only TLS connections") => {
                println!("no plain text: {}", words.trim());
            }
            answer => self.cluster.defect(format!("a client in plain text was not turned away: {answer:?}")),
        }
        Ok(())
    }

    /// Checks the histories, and the present data of every node.
    fn verdict(self) -> Result<bool, String> {
        // A node that stops in order answers what it has accepted. But a client cannot know what became of a write that it sent
        // just when the node closed the connection. That is rare: all stops of a run together may cost one for each client.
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

/// The release of a program, in its own words.
fn release(program: &Path) -> Result<String, String> {
    shell::output(Command::new(program).arg("--version"))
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
