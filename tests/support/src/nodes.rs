//! The processes of a cluster's nodes, with their logs in a temporary directory.

use std::collections::BTreeMap;
use std::fs::{self, OpenOptions};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};

use tempfile::TempDir;

use crate::process::{Process, signal};
use crate::wait::PATIENCE;

/// How many lines of each log a failed test prints.
const SHOWN_LINES: usize = 40;

/// Node processes by their ids. Dropping this ends them and removes the directory. If the test has failed, it
/// first prints the end of each log.
#[derive(Debug)]
pub struct NodeProcesses {
    dir: TempDir,
    /// Every node that was started, with its process while it runs.
    nodes: BTreeMap<usize, Option<Process>>,
}

impl Default for NodeProcesses {
    fn default() -> Self {
        Self { dir: tempfile::tempdir().unwrap(), nodes: BTreeMap::new() }
    }
}

impl NodeProcesses {
    /// The directory, which also has room for the nodes' data and the test's files.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// The file with the standard error of node `id`, of all its starts.
    pub fn log_file(&self, id: usize) -> PathBuf {
        self.dir().join(format!("node-{id}.log"))
    }

    /// What that file holds now.
    pub fn log(&self, id: usize) -> String {
        String::from_utf8_lossy(&fs::read(self.log_file(id)).unwrap_or_default()).into_owned()
    }

    /// Starts `command` as node `id`, which must not run.
    pub fn start(&mut self, id: usize, command: &mut Command) {
        assert!(!self.is_started(id), "node {id} runs already");
        let log = OpenOptions::new().create(true).append(true).open(self.log_file(id)).unwrap();
        let process = Process::spawn(command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log));
        self.nodes.insert(id, Some(process.unwrap()));
    }

    /// Whether node `id` was started, and nobody has waited for its end since.
    pub fn is_started(&self, id: usize) -> bool {
        matches!(self.nodes.get(&id), Some(Some(_)))
    }

    /// The process id of node `id`.
    pub fn pid(&self, id: usize) -> u32 {
        self.nodes[&id].as_ref().expect("it runs").id()
    }

    /// Sends SIGKILL to all of `ids`, and then waits until they are gone.
    #[track_caller]
    pub fn kill(&mut self, ids: &[usize]) {
        for id in ids {
            self.slot(*id).as_mut().expect("it runs").kill().unwrap();
        }
        for id in ids {
            assert!(!self.wait_for_end(*id).success(), "node {id} had ended by itself");
        }
    }

    /// Sends the signal with this name, and checks that the node shuts down cleanly.
    #[track_caller]
    pub fn stop(&mut self, id: usize, signal_name: &str) {
        signal(self.pid(id), signal_name);
        let status = self.wait_for_end(id);
        assert!(status.success(), "node {id} ended with {status}");
    }

    /// Waits until node `id` has ended.
    #[track_caller]
    pub fn wait_for_end(&mut self, id: usize) -> ExitStatus {
        let mut process = self.slot(id).take().expect("it runs");
        let Some(status) = process.wait_within(PATIENCE).unwrap() else { panic!("node {id} does not end") };
        status
    }

    fn slot(&mut self, id: usize) -> &mut Option<Process> {
        self.nodes.get_mut(&id).expect("it was started")
    }
}

impl Drop for NodeProcesses {
    fn drop(&mut self) {
        // The processes end before their logs are read and their directory is removed.
        let ids: Vec<usize> = std::mem::take(&mut self.nodes).into_keys().collect();
        if std::thread::panicking() {
            for id in ids {
                let log = self.log(id);
                let lines: Vec<&str> = log.lines().collect();
                let end = lines[lines.len().saturating_sub(SHOWN_LINES)..].join("\n");
                eprintln!("--- the end of the log of node {id}\n{end}");
            }
        }
    }
}
