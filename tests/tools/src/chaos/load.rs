//! The load: processes of `raft-kv bench` that record what they see. With groups, `chaos bench` takes its place.

use std::fs::File;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Instant;

use openraft_test_support::process::Process;

use super::cluster::Cluster;
use super::groups::Keys;

/// The length of the values. What is stored is the name of the value, filled up with dots.
pub const VALUE_BYTES: usize = 128;

/// The options of one load process, besides the endpoints and the duration.
#[derive(Clone, Copy, Debug)]
pub struct Kind {
    /// How its results are named.
    pub name: &'static str,
    /// The share of each kind of operation, in percent.
    pub mix: &'static str,
    /// The consistency option of its reads. All those used here are linearizable.
    pub consistency: &'static str,
}

/// The load processes of a run. They do not delete, because a read that finds no value does not show which
/// write it has seen.
pub const KINDS: [Kind; 3] = [
    Kind { name: "at the leader", mix: "put=40,get=40,cas=20", consistency: "linearizable" },
    Kind { name: "reads by lease", mix: "put=40,get=50,cas=10", consistency: "lease" },
    Kind { name: "reads on any node", mix: "put=30,get=60,cas=10", consistency: "follower" },
];

/// How many load processes a run has. One is enough for groups, because `graph` has one kind of reads.
pub(super) fn processes(cluster: &Cluster) -> usize {
    if cluster.groups().is_some() { 1 } else { KINDS.len() }
}

/// A process that puts load on the cluster. It ends when this is dropped, if not before.
pub struct Load {
    name: &'static str,
    child: Process,
    history: PathBuf,
    result: PathBuf,
    log: PathBuf,
}

/// The amount of load.
#[derive(Clone, Copy, Debug)]
pub struct Amount {
    /// How many clients each process has.
    pub clients: u64,
    /// How many keys they share.
    pub keys: u64,
    /// How long each client rests between two operations, in milliseconds.
    pub rest_ms: u64,
    /// How long an operation may take, in milliseconds.
    pub timeout_ms: u64,
}

impl Load {
    /// Starts the process number `index` for `seconds`, which writes into `dir`.
    ///
    /// # Errors
    /// If the process cannot be started.
    pub fn start(
        cluster: &Cluster,
        dir: &std::path::Path,
        index: usize,
        amount: Amount,
        seconds: u64,
        seed: u64,
    ) -> Result<Self, String> {
        let kind = KINDS[index];
        let history = dir.join(format!("history-{index}.jsonl"));
        let (result, log) = (dir.join(format!("bench-{index}.json")), dir.join(format!("bench-{index}.log")));
        let failed = |e: std::io::Error| format!("the load cannot be started: {e}");
        let mut command =
            bench(cluster, amount.keys, &["--json", "--mix", kind.mix, "--consistency", kind.consistency]);
        // Fewer processes have as many clients in all.
        let clients = amount.clients * (KINDS.len() / processes(cluster)) as u64;
        command
            .args(["--clients", &clients.to_string()])
            .args(["--rest-ms", &amount.rest_ms.to_string(), "--timeout-ms", &amount.timeout_ms.to_string()])
            .args(["--seconds", &seconds.to_string(), "--seed", &seed.to_string()])
            .args(["--value-size", &VALUE_BYTES.to_string()])
            .arg("--history")
            .arg(&history)
            .stdin(Stdio::null())
            .stdout(File::create(&result).map_err(failed)?)
            .stderr(File::create(&log).map_err(failed)?)
            .process_group(0);
        let child = Process::spawn(&mut command).map_err(failed)?;
        let name = if cluster.groups().is_some() { "on all groups" } else { kind.name };
        Ok(Self { name, child, history, result, log })
    }

    /// Waits for the process to end, and returns the path of its history. If no operation was answered,
    /// records a defect of `cluster`.
    ///
    /// # Errors
    /// If there is no whole history, or it does not end before `end`.
    pub fn finish(mut self, cluster: &Cluster, end: Instant) -> Result<PathBuf, String> {
        let name = self.name;
        let ended = self.child.wait_within(end.saturating_duration_since(Instant::now()));
        let status = ended.map_err(|error| format!("the load ({name}) is lost: {error}"))?;
        let status = status.ok_or_else(|| format!("the load ({name}) does not end"))?;
        if !status.success() {
            let said = std::fs::read_to_string(&self.log).unwrap_or_default();
            let what = format!("the load ({name}) ended with {status}: {}", said.trim());
            // It prints its result once every operation is in the history, and fails then if none was
            // answered.
            if !std::fs::metadata(&self.result).is_ok_and(|result| result.len() > 0) {
                return Err(what);
            }
            cluster.defect(what);
        }
        Ok(self.history)
    }
}

/// The command of a load process on `keys` keys. Only `raft-kv` takes `options`.
fn bench(cluster: &Cluster, keys: u64, options: &[&str]) -> Command {
    let mut command;
    if let Some(groups) = cluster.groups() {
        command = groups.task(cluster, "bench");
        command.args(Keys::new(groups.keys.groups, keys).arguments());
    } else {
        command = cluster.client_command();
        command.args(["bench", "--keys", &keys.to_string()]).args(options);
    }
    command.args(["--endpoints", &cluster.endpoints()]);
    command
}

/// Writes large values for some seconds, without recording a history. This adds about 20 MB to every log, so
/// that every store needs more space than it had.
///
/// # Errors
/// If the process could not be run. Unanswered writes are no error.
pub(super) fn burst(cluster: &Cluster) -> Result<(), String> {
    let status = bench(cluster, 20, &["--mix", "put=100"])
        .args(["--clients", "4", "--rest-ms", "20", "--seconds", "3"])
        .args(["--value-size", "32768", "--timeout-ms", "2000"])
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .process_group(0)
        .status();
    status.map(drop).map_err(|e| format!("the load cannot be started: {e}"))
}
