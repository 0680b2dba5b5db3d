//! Runs a demo's nodes as child processes of the current program, each with its own log file.
//!
//! A node stops when its standard input is closed, and the demo holds the other end of that pipe. So no node
//! outlives the demo, even if the demo is killed. Each node has its own process group, so that Ctrl-C reaches
//! only the demo, which then shuts the nodes down gracefully.

use std::fmt::Write as _;
use std::fs::{File, OpenOptions};
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use tokio::process::{Child, Command};

use crate::exit::Failure;
use crate::shell::for_a_shell;

/// How long a node may take to stop before it is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(15);

/// Nodes that run as child processes of this program, and exit with it.
#[derive(Debug)]
pub struct DemoNodes {
    nodes: Vec<DemoNode>,
}

#[derive(Debug)]
struct DemoNode {
    id: u64,
    child: Child,
    log: PathBuf,
    /// How to start it by hand.
    command_line: String,
    ended: Option<ExitStatus>,
}

impl DemoNodes {
    /// Returns the path of the running executable.
    ///
    /// # Errors
    /// Fails if the operating system cannot report it.
    pub fn program() -> Result<PathBuf, Failure> {
        std::env::current_exe()
            .map_err(|e| Failure::error(format!("cannot find this program's executable: {e}")))
    }

    /// Starts nodes 1, 2 and so on, each with its arguments and its log file. They also get
    /// `--stop-with-stdin`, for [`Stop::with_stdin`](super::Stop::with_stdin).
    ///
    /// # Errors
    /// Fails if a log file cannot be opened, or a process cannot be started.
    pub fn start(nodes: impl IntoIterator<Item = (Vec<String>, PathBuf)>) -> Result<Self, Failure> {
        let nodes = (1..).zip(nodes).map(|(id, (arguments, log))| DemoNode::start(id, &arguments, log));
        Ok(Self { nodes: nodes.collect::<Result<_, _>>()? })
    }

    /// If a node has exited since the last check, returns a failure that quotes the last line of its log.
    /// Call this while waiting for the first leader.
    pub fn start_failure(&mut self) -> Option<Failure> {
        let node = self.nodes.iter_mut().find_map(|node| node.newly_ended().then_some(node))?;
        let log = std::fs::read_to_string(&node.log).unwrap_or_default();
        let last = log.lines().rev().find(|line| !line.trim().is_empty()).unwrap_or("no output");
        let name =
            Self::program().ok().and_then(|program| Some(format!("{}: ", program.file_name()?.display())));
        let last = last.strip_prefix(&name.unwrap_or_default()).unwrap_or(last);
        Some(Failure::error(format!("node {} exited: {last} (see its log, {})", node.id, node.log.display())))
    }

    /// Returns a notice for each node that has exited since the last call.
    pub fn report_ended(&mut self) -> String {
        let mut text = String::new();
        for node in &mut self.nodes {
            if node.newly_ended() {
                let _ = write!(text, "{}", node.exit_notice());
            }
        }
        text
    }

    /// For each node that is down, how to start it by hand.
    pub fn how_to_restart(&self) -> String {
        self.nodes.iter().filter(|node| node.ended.is_some()).map(DemoNode::exit_notice).collect()
    }

    /// Tells all nodes to stop, waits, and kills any that are still running.
    pub async fn stop(&mut self) {
        for node in &mut self.nodes {
            drop(node.child.stdin.take());
        }
        for node in &mut self.nodes {
            if tokio::time::timeout(STOP_TIMEOUT, node.child.wait()).await.is_err() {
                tracing::warn!(id = node.id, "the node did not stop in time; killing it");
                let _ = node.child.kill().await; // It may have stopped just now.
            }
        }
    }
}

fn command_line(program: &Path, arguments: &[String]) -> String {
    let mut words = vec![for_a_shell(&program.display().to_string())];
    for argument in arguments {
        // A list such as `1=host:1,2=host:2` needs no quotes.
        let is_plain = argument.split('=').all(|part| for_a_shell(part) == part);
        words.push(if is_plain { argument.clone() } else { for_a_shell(argument) });
    }
    words.join(" ")
}

impl DemoNode {
    fn start(id: u64, arguments: &[String], log: PathBuf) -> Result<Self, Failure> {
        let failed = |e| Failure::error(format!("cannot start node {id}: {e}"));
        let program = DemoNodes::program()?;
        let file: File = OpenOptions::new().create(true).append(true).open(&log).map_err(failed)?;
        let child = Command::new(&program)
            .args(arguments)
            .arg("--stop-with-stdin")
            // For systemd, the service is the demo itself, which does not stop when one of its nodes does.
            .env_remove(super::supervisor::VARIABLE)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(file)
            .process_group(0)
            .kill_on_drop(true)
            .spawn()
            .map_err(failed)?;
        let command_line = command_line(&program, arguments);
        Ok(Self { id, child, log, command_line, ended: None })
    }

    fn newly_ended(&mut self) -> bool {
        if self.ended.is_some() {
            return false;
        }
        // After an error, assume that the process still runs.
        self.ended = self.child.try_wait().ok().flatten();
        self.ended.is_some()
    }

    fn exit_notice(&self) -> String {
        let how = self.ended.map_or("status unknown".to_owned(), |status| status.to_string());
        format!("node {} has exited ({how}); to start it again:\n  {}\n", self.id, self.command_line)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shell_reads_the_printed_command_as_the_same_words() {
        let arguments =
            ["--data", "my data/1", "--cluster", "1=a:1,2=b:2", "--data-dir=a;b"].map(String::from);
        assert_eq!(
            command_line(Path::new("/my tools/kv"), &arguments),
            "'/my tools/kv' --data 'my data/1' --cluster 1=a:1,2=b:2 '--data-dir=a;b'"
        );
    }
}
