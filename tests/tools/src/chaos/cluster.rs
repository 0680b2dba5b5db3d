//! The nodes: processes of `raft-kv serve` or `graph serve`, and the administrator's commands to them.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::OpenOptions;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use openraft_test_support::process::Process;
use openraft_test_support::wait::poll_within;
use parking_lot::{Mutex, MutexGuard};
use serde_json::Value;

use super::disk::{DataFiles, Disk};
use super::groups::Groups;
use super::net::{Network, Place};
use super::{shell, verdict};

/// How long one command of the administrator may try.
const COMMAND_TIMEOUT_MS: u64 = 8_000;

/// How long a node may take to shut down. If it takes longer, that is a defect.
const STOP_PATIENCE: Duration = Duration::from_secs(120);

/// How often the export of a node is tried.
const EXPORT_ATTEMPTS: u32 = 5;

/// What a node logs when it meets a full disk.
pub(super) const NO_SPACE: &str = "No space left on device";

/// The error of a replica with a damaged snapshot, if no member sends one at the first attempt.
pub(super) const WAITS_FOR_SNAPSHOT: &str =
    "it is waiting for a snapshot from another member, because it cannot restore its own";

/// A cluster of processes. All of them end when it is dropped.
pub struct Cluster {
    /// The program of clients and administrator.
    program: PathBuf,
    groups: Option<Groups>,
    network: Network,
    dir: PathBuf,
    founders: u64,
    options: Vec<String>,
    /// Variables that clients and administrator get besides those of this process.
    client_env: BTreeMap<&'static str, PathBuf>,
    nodes: Vec<Mutex<Node>>,
    members: Mutex<BTreeSet<u64>>,
    defects: Mutex<Vec<String>>,
    remarks: Mutex<Vec<String>>,
}

/// One node: its disk, and its process while it runs.
struct Node {
    id: u64,
    /// The program for its next start.
    program: PathBuf,
    /// What only this node is given, besides the options of all.
    options: Vec<String>,
    disk: Disk,
    child: Option<Process>,
    /// Whether it joins the cluster that the founders formed.
    joins: bool,
    /// Whether its process may end by itself, as on a full disk.
    may_end: bool,
    /// Whether it is joining and has not served yet. Then it may exit, because a member with an outdated
    /// membership may refuse it.
    joining: bool,
    /// Parts of error messages that its log may contain, because of the faults that it has had.
    expected_words: Vec<&'static str>,
    /// Errors in its log that were expected at their time. Each line has its time, so none comes again.
    excused_lines: BTreeSet<String>,
}

impl Cluster {
    /// A cluster that `founders` nodes are to form; nothing runs yet. There is a disk for every node that may
    /// take part. `options` are given to every node besides its own.
    pub fn new(
        program: PathBuf,
        network: Network,
        dir: PathBuf,
        disks: Vec<Disk>,
        founders: u64,
        options: Vec<String>,
    ) -> Self {
        let node = |(id, disk)| Node {
            id,
            program: program.clone(),
            options: Vec::new(),
            disk,
            child: None,
            joins: id > founders,
            joining: false,
            may_end: false,
            expected_words: Vec::new(),
            excused_lines: BTreeSet::new(),
        };
        let nodes = (1..).zip(disks).map(node).map(Mutex::new).collect();
        Self {
            program,
            groups: None,
            network,
            dir,
            founders,
            options,
            client_env: BTreeMap::new(),
            nodes,
            members: Mutex::new((1..=founders).collect()),
            defects: Mutex::default(),
            remarks: Mutex::default(),
        }
    }

    /// Says that the nodes are those of `graph`, with these groups.
    pub(super) fn set_groups(&mut self, groups: Groups) {
        self.program = groups.raftctl.clone();
        self.groups = Some(groups);
    }

    /// The groups besides the group 0, if there are any.
    pub(super) fn groups(&self) -> Option<&Groups> {
        self.groups.as_ref()
    }

    /// The links between nodes and clients.
    pub fn network(&self) -> &Network {
        &self.network
    }

    /// All nodes that may take part.
    pub fn ids(&self) -> Vec<u64> {
        (1..=self.nodes.len() as u64).collect()
    }

    /// The nodes that are members, as far as the administrator has had it confirmed.
    pub fn members(&self) -> BTreeSet<u64> {
        self.members.lock().clone()
    }

    /// Notes that a node is a member from now on.
    pub(super) fn note_added(&self, id: u64) {
        self.members.lock().insert(id);
    }

    /// Notes that a node is no longer a member.
    pub(super) fn note_removed(&self, id: u64) {
        self.members.lock().remove(&id);
    }

    /// Whether the node's disk can be filled.
    pub fn can_fill(&self, id: u64) -> bool {
        self.node(id).disk.is_limited()
    }

    /// The addresses of all nodes, as `--endpoints` takes them.
    pub fn endpoints(&self) -> String {
        self.ids().into_iter().map(|id| self.network.address(id)).collect::<Vec<_>>().join(",")
    }

    /// Where a node keeps its data.
    pub fn data(&self, id: u64) -> PathBuf {
        self.node(id).disk.data()
    }

    /// Where the log of a node is written.
    pub fn log_path(&self, id: u64) -> PathBuf {
        self.dir.join(format!("node-{id}.log"))
    }

    /// Removes and returns the descriptions of the defects seen so far.
    pub fn take_defects(&self) -> Vec<String> {
        std::mem::take(&mut self.defects.lock())
    }

    /// Removes and returns the remarks for the report.
    pub(super) fn take_remarks(&self) -> Vec<String> {
        std::mem::take(&mut self.remarks.lock())
    }

    /// Records something for the report that is no defect of the run.
    pub(super) fn remark(&self, what: String) {
        self.remarks.lock().push(what);
    }

    /// Records a defect.
    pub(crate) fn defect(&self, what: String) {
        eprintln!("chaos: DEFECT: {what}");
        self.defects.lock().push(what);
    }

    /// From its next start on, node `id` runs `program` with `options`, besides those of all nodes. Clients
    /// and administrator keep theirs.
    pub(crate) fn set_program(&self, id: u64, program: &Path, options: Vec<String>) {
        let mut node = self.node(id);
        (node.program, node.options) = (program.to_owned(), options);
    }

    /// From now on, clients and administrator run `program`, with these variables in their environment.
    pub(crate) fn set_client(&mut self, program: &Path, env: BTreeMap<&'static str, PathBuf>) {
        self.program = program.to_owned();
        self.client_env = env;
    }

    /// The variables that clients and administrator get besides those of this process.
    pub(crate) fn client_env(&self) -> &BTreeMap<&'static str, PathBuf> {
        &self.client_env
    }

    /// Starts a node that does not run.
    ///
    /// # Errors
    /// If its process cannot be started.
    pub fn start(&self, id: u64) -> Result<(), String> {
        let mut node = self.node(id);
        if node.child.is_some() {
            return Ok(());
        }
        let failed = |e: std::io::Error| format!("node {id} cannot be started: {e}");
        let log = OpenOptions::new().create(true).append(true).open(self.log_path(id)).map_err(failed)?;
        let arrival = if node.joins {
            let members = self.members().into_iter().filter(|member| *member != id);
            let addresses: Vec<String> = members.map(|member| self.network.address(member)).collect();
            ["--join".to_owned(), addresses.join(",")]
        } else {
            let list = (1..=self.founders).map(|id| format!("{id}={}", self.network.address(id)));
            ["--cluster".to_owned(), list.collect::<Vec<_>>().join(",")]
        };
        let mut command = self.network.command(Place::Node(id), &node.program.to_string_lossy());
        command
            .args(["serve", "--id", &id.to_string(), "--listen", &self.network.address(id), "--data"])
            .arg(node.disk.data())
            .args(arrival)
            .args(&self.options)
            .args(&node.options)
            // The node stops when this process ends, even if this one is killed.
            .arg("--stop-with-stdin")
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(log)
            // Ctrl-C must not reach the nodes: this process stops them.
            .process_group(0);
        node.child = Some(Process::spawn(&mut command).map_err(failed)?);
        node.may_end = node.joining;
        Ok(())
    }

    /// Sends SIGKILL, and waits until the process is gone.
    pub(super) fn kill(&self, id: u64) {
        self.node(id).child = None;
    }

    /// Sends SIGTERM, and waits until the node has shut down cleanly.
    ///
    /// # Errors
    /// If it cannot be told to stop.
    pub(crate) fn stop(&self, id: u64) -> Result<(), String> {
        self.signal(id, "TERM")?;
        let Some(mut child) = self.node(id).child.take() else { return Ok(()) };
        match child.wait_within(STOP_PATIENCE).ok().flatten() {
            Some(status) if status.success() => {}
            Some(status) => self.defect(format!("node {id} ended with {status} when it was told to stop")),
            None => {
                self.defect(format!(
                    "node {id} did not end within {STOP_PATIENCE:?} when it was told to stop"
                ));
            }
        }
        Ok(())
    }

    /// SIGSTOP.
    pub(super) fn pause(&self, id: u64) -> Result<(), String> {
        self.signal(id, "STOP")
    }

    /// SIGCONT.
    pub(super) fn resume(&self, id: u64) -> Result<(), String> {
        self.signal(id, "CONT")
    }

    /// Sends a signal, named as for `kill`. This also succeeds for a process that has exited and was not
    /// waited for yet.
    fn signal(&self, id: u64, name: &str) -> Result<(), String> {
        let node = self.node(id);
        let child = node.child.as_ref().ok_or_else(|| format!("node {id} does not run"))?;
        shell::run(&format!("kill -{name} {}", child.id())).map(drop)
    }

    /// Fills the node's disk. From now on its process may end by itself.
    pub(super) fn fill_disk(&self, id: u64) {
        let mut node = self.node(id);
        node.may_end = true;
        node.expected_words.push(NO_SPACE);
        // A replica that comes or goes is written to sled, which has words of its own for a full disk.
        node.expected_words.extend(self.groups().map(|_| "the disk is full"));
        if let Err(error) = node.disk.fill() {
            drop(node);
            self.defect(format!("the disk of node {id} cannot be filled: {error}"));
        }
    }

    /// Changes a byte in the snapshots of a node that does not run, or in its log.
    ///
    /// # Errors
    /// If the files cannot be read and written.
    pub(super) fn damage_disk(&self, id: u64, files: DataFiles, place: usize) -> Result<(), String> {
        let mut node = self.node(id);
        node.expected_words.extend(["corrupt", WAITS_FOR_SNAPSHOT]);
        let changed = node.disk.damage(files, place);
        let changed = changed.map_err(|e| format!("the files of node {id} cannot be damaged: {e}"))?;
        eprintln!("chaos: node {id} is damaged in {changed}");
        Ok(())
    }

    /// Frees the node's disk. Its process may still exit because of the full disk, until it has served again.
    pub(super) fn free_disk(&self, id: u64) {
        if let Err(error) = self.node(id).disk.free() {
            self.defect(format!("the disk of node {id} cannot be freed: {error}"));
        }
    }

    /// Deletes the data of a stopped node that is no member. At its next start, it joins.
    pub(super) fn wipe(&self, id: u64) {
        let mut node = self.node(id);
        (node.joins, node.joining) = (true, true);
        if let Err(error) = node.disk.wipe() {
            drop(node);
            self.defect(format!("the disk of node {id} cannot be wiped: {error}"));
        }
    }

    /// Moves the data of a stopped node aside. At its next start, it joins.
    pub(super) fn move_aside(&self, id: u64) -> Result<(), String> {
        let mut node = self.node(id);
        (node.joins, node.joining) = (true, true);
        node.disk.move_aside().map_err(|e| format!("the directory of node {id} cannot be moved: {e}"))
    }

    /// Deletes the files that were moved aside when the node was replaced, so that its disk does not fill up.
    pub(super) fn delete_old_files(&self, id: u64) -> Result<(), String> {
        let deleted = self.node(id).disk.delete_old_files();
        deleted.map_err(|e| format!("the old files of node {id} cannot be deleted: {e}"))
    }

    /// The node's present process may end by itself, until it has served.
    pub(super) fn allow_end(&self, id: u64) {
        self.node(id).may_end = true;
    }

    /// Whether the node's process runs. One that ended by itself without a reason is a defect.
    pub fn runs(&self, id: u64) -> bool {
        let mut node = self.node(id);
        let Some(child) = &mut node.child else { return false };
        match child.try_wait() {
            Ok(None) => true,
            Ok(Some(status)) => {
                node.child = None;
                let (may_end, joining) = (node.may_end, node.joining);
                drop(node);
                let what = format!("node {id} ended by itself with {status}: {}", self.last_log_line(id));
                match (may_end, joining) {
                    (false, _) => self.defect(what),
                    (true, true) => self.remark(format!("while it joined, {what}")),
                    (true, false) => {}
                }
                false
            }
            Err(error) => {
                drop(node);
                self.defect(format!("it is not known whether node {id} runs: {error}"));
                false
            }
        }
    }

    /// Waits for the exit of a node that must refuse to start. Returns the last line of its log.
    ///
    /// # Errors
    /// If it keeps running.
    pub(crate) fn refused(&self, id: u64, patience: Duration) -> Result<String, String> {
        self.allow_end(id);
        let ended = poll_within(patience, || (!self.runs(id)).then(|| self.last_log_line(id)));
        ended.ok_or_else(|| format!("node {id} runs, though it must not"))
    }

    /// The node was seen to serve: from now on its process may not end by itself.
    fn serves(&self, id: u64) {
        let mut node = self.node(id);
        (node.joining, node.may_end) = (false, false);
    }

    /// Notes every member that ended by itself without a reason.
    pub(super) fn check_running(&self) {
        for id in self.members() {
            self.runs(id);
        }
    }

    /// The node's log may have errors with one of these `words`, at any time.
    pub(super) fn expect_errors(&self, id: u64, words: &[&'static str]) {
        self.node(id).expected_words.extend(words);
    }

    /// Excuses the errors with one of these `words` that the node has logged so far, from the byte `from` on.
    pub(super) fn excuse_errors(&self, id: u64, from: usize, words: &[&str]) {
        let lines = verdict::errors_with(self.log(id).get(from..).unwrap_or_default(), words);
        self.node(id).excused_lines.extend(lines);
    }

    /// The panics in the node's log, and the errors that none of its faults explains.
    pub(super) fn unexpected_errors(&self, id: u64) -> Vec<String> {
        let (log, node) = (self.log(id), self.node(id));
        let mut lines = verdict::log_defects(&log, &node.expected_words);
        // No fault that a node survives with its files explains this.
        lines.extend(verdict::errors_with(&log, &["a log for the group but no record of the group"]));
        lines.retain(|line| !node.excused_lines.contains(line));
        lines
    }

    /// All that the node has logged.
    pub(super) fn log(&self, id: u64) -> String {
        String::from_utf8_lossy(&std::fs::read(self.log_path(id)).unwrap_or_default()).into_owned()
    }

    pub(super) fn last_log_line(&self, id: u64) -> String {
        self.log(id).lines().last().unwrap_or("its log is empty").to_owned()
    }

    /// Runs `raft-kv` or `raftctl` with `arguments`, as the administrator.
    pub(super) fn admin(&self, arguments: &[&str]) -> Result<String, String> {
        shell::output(self.client_command().args(arguments))
    }

    /// A command that runs that program in the clients' network.
    pub(super) fn client_command(&self) -> Command {
        let mut command = self.network.command(Place::Clients, &self.program.to_string_lossy());
        command.envs(&self.client_env);
        command
    }

    /// That program with `command`, the endpoints and `arguments`.
    pub(super) fn order(&self, command: &[&str], arguments: &[&str]) -> Result<String, String> {
        let (endpoints, timeout) = (self.endpoints(), COMMAND_TIMEOUT_MS.to_string());
        let common = ["--endpoints", &endpoints, "--timeout-ms", &timeout];
        self.admin(&[command, &common, arguments].concat())
    }

    /// The status of a node, if it answers.
    pub(super) fn status(&self, id: u64) -> Option<Value> {
        let address = self.network.address(id);
        let text = self.admin(&["status", "--json", "--endpoints", &address, "--timeout-ms", "2000"]).ok()?;
        let all: Value = serde_json::from_str(&text).ok()?;
        all.get(0)?.get("status").cloned()
    }

    /// The status of each node that answers.
    pub(super) fn statuses(&self) -> Vec<Value> {
        let endpoints = self.endpoints();
        let text = self.admin(&["status", "--json", "--endpoints", &endpoints, "--timeout-ms", "1000"]);
        let all = text.ok().and_then(|text| serde_json::from_str::<Vec<Value>>(&text).ok());
        all.unwrap_or_default().iter().filter_map(|one| one.get("status").cloned()).collect()
    }

    /// The member that leads, the one of the highest term where several say so.
    pub(crate) fn leader(&self) -> Option<u64> {
        let statuses = self.statuses();
        let leaders = statuses.iter().filter(|status| status["role"] == "leader");
        leaders.max_by_key(|status| status["term"].as_u64())?["id"].as_u64()
    }

    /// Why node `id` is not a member that serves, with all its groups and its vote, if it is not.
    pub(super) fn why_not_ready(&self, id: u64) -> Option<String> {
        /// With a plan, further members stay learners.
        const VOTERS_OF_A_PLAN: usize = 5;
        let Some(status) = self.status(id) else { return Some("it does not answer".to_owned()) };
        let waiting = status["waiting_for"].as_array().cloned().unwrap_or_default();
        let members = status["members"].as_array().cloned().unwrap_or_default();
        let voters = members.iter().filter(|member| member["voter"] == true).count();
        let may_learn = self.groups().is_some() && voters >= VOTERS_OF_A_PLAN;
        let has_its_place =
            members.iter().any(|member| member["id"] == id && (member["voter"] == true || may_learn));
        match (waiting.is_empty(), has_its_place) {
            (true, true) => self.groups()?.check_node(self, id).err(),
            (true, false) => Some(format!("it is no voter, but {}", status["role"])),
            _ => Some(format!("it waits {}", Value::Array(waiting))),
        }
    }

    /// Checks that node `id` is a voter that serves, and has applied all that is committed. Until then it may
    /// have damage that it has not found yet.
    pub(super) fn check_sound(&self, id: u64) -> Result<(), String> {
        if let Some(reason) = self.why_not_ready(id) {
            return Err(format!("node {id} is not ready: {reason}"));
        }
        match self.groups() {
            // The check of its groups has read in each of them.
            Some(_) => Ok(()),
            None => self.admin(&["health", "--endpoints", &self.network.address(id)]).map(drop),
        }
    }

    /// The same for all members.
    pub(super) fn check_all_sound(&self) -> Result<(), String> {
        self.members().into_iter().try_for_each(|id| self.check_sound(id))
    }

    /// Waits until node `id` is a voter that serves. Starts it again if it has exited for an expected reason.
    ///
    /// # Errors
    /// Why it is not such a voter, once `within` has passed or `given_up` returns `true`.
    pub(crate) fn wait_ready(
        &self,
        id: u64,
        within: Duration,
        given_up: &dyn Fn() -> bool,
    ) -> Result<(), String> {
        let end = Instant::now() + within;
        loop {
            let reason = match self.runs(id) {
                false => {
                    self.start(id)?;
                    "it has ended".to_owned()
                }
                true => match self.why_not_ready(id) {
                    None => {
                        self.serves(id);
                        return Ok(());
                    }
                    Some(reason) => reason,
                },
            };
            if Instant::now() >= end || given_up() {
                return Err(format!("node {id} is not ready after {within:?}: {reason}"));
            }
            std::thread::sleep(Duration::from_millis(100));
        }
    }

    /// Everything that node `id` holds once it has caught up with what was acknowledged, as lines of key and
    /// value. With groups, a key of its groups that has no value is a line too.
    pub(super) fn export(&self, id: u64, to: &Path) -> Result<String, String> {
        let (address, to) = (self.network.address(id), to.to_string_lossy());
        let arguments = ["export", "--endpoints", &address, "--timeout-ms", "60000", "-o", &to];
        let export = || match self.groups() {
            Some(groups) => std::fs::write(to.as_ref(), groups.export(self, id)?)
                .map_err(|e| format!("{to} cannot be written: {e}")),
            None => self.admin(&arguments).map(drop),
        };
        // Try again, because a timeout on a busy machine must not prevent the verdict.
        let mut result = export();
        for _ in 1..EXPORT_ATTEMPTS {
            if result.is_ok() {
                break;
            }
            result = export();
        }
        result?;
        std::fs::read_to_string(to.as_ref()).map_err(|e| format!("{to} cannot be read: {e}"))
    }

    fn node(&self, id: u64) -> MutexGuard<'_, Node> {
        let node = self.nodes[(id - 1) as usize].lock();
        debug_assert_eq!(node.id, id, "nodes are numbered from 1");
        node
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for id in self.ids() {
            self.kill(id);
        }
    }
}
