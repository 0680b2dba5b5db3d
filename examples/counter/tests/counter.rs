//! The counter runs as its README says, and is as short as it says.
#![allow(clippy::disallowed_methods)]
// Real processes keep real time.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Command, Stdio};

use openraft_test_support::http::request;
use openraft_test_support::process::Process;
use openraft_test_support::wait::eventually;

const PROGRAM: &str = env!("CARGO_BIN_EXE_counter");
const SOURCE: &str = include_str!("../src/main.rs");

fn counter(temp: &Path) -> Command {
    let mut command = Command::new(PROGRAM);
    command.env("TMPDIR", temp).stdin(Stdio::null());
    command
}

#[test]
fn the_author_writes_at_most_forty_lines() {
    let own = SOURCE.lines().map(str::trim);
    let own = own.filter(|line| !line.is_empty() && !line.starts_with("//") && !line.starts_with("use "));
    assert!(own.count() <= 40);
}

#[test]
fn the_readme_shows_this_very_code() {
    let readme = include_str!("../../../README.md");
    let code = &SOURCE[SOURCE.find("use ").expect("it uses something")..];
    assert!(readme.contains(code), "README.md and examples/counter/src/main.rs differ");
}

/// The ports are the same in both ways of running it, so this is one test.
#[test]
fn the_sum_survives_restarts_in_one_process_and_a_killed_leader_in_three() {
    let temp = tempfile::tempdir().unwrap();
    for round in 0..2 {
        let output = counter(temp.path()).output().unwrap();
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        assert!(output.status.success(), "{text}{}", String::from_utf8_lossy(&output.stderr));
        for node in 1..=3 {
            let sum = 3 * round + node;
            assert!(text.contains(&format!("node {node} adds 1: {sum}\n")), "{text}");
            assert!(text.contains(&format!("node {node} reads: {sum}\n")), "{text}");
        }
    }
    let mut cluster = Cluster::start(temp.path(), 6);
    (1..=3).for_each(|id| cluster.add(id));

    let leader = eventually("a leader", || (1..=3).find(|id| is_leader(*id)));
    cluster.nodes.remove(&leader); // Dropping a process sends SIGKILL.
    let survivor = leader % 3 + 1;
    cluster.check(survivor);
    cluster.add(survivor);
    cluster.start_node(leader);
    (1..=3).for_each(|id| cluster.check(id));
}

fn is_leader(id: usize) -> bool {
    let status = request(&format!("127.0.0.1:790{id}"), "GET", "/node/v1/status", b"");
    status.is_ok_and(|status| status.json()["role"] == "leader")
}

/// One process for each node. Every write adds a bit of its own, so the sum shows which writes took effect.
struct Cluster<'a> {
    temp: &'a Path,
    nodes: BTreeMap<usize, Process>,
    /// The sum of the acknowledged writes.
    acknowledged: u64,
    /// The bits of the writes with an unknown outcome, which may take effect at any time.
    unknown: u64,
}

impl<'a> Cluster<'a> {
    fn start(temp: &'a Path, sum: u64) -> Self {
        let mut cluster = Self { temp, nodes: BTreeMap::new(), acknowledged: sum, unknown: 0 };
        (1..=3).for_each(|id| cluster.start_node(id));
        cluster
    }

    fn start_node(&mut self, id: usize) {
        let mut command = counter(self.temp);
        command.args(["--node", &id.to_string()]).stdin(Stdio::piped()).stdout(Stdio::piped());
        self.nodes.insert(id, Process::spawn(&mut command).unwrap());
    }

    /// Writes through node `id` until a write is acknowledged.
    fn add(&mut self, id: usize) {
        eventually("an acknowledged write", || {
            let bit = ((self.acknowledged | self.unknown) + 1).next_power_of_two();
            self.try_add(id, bit)
        });
    }

    /// Reads the sum through node `id`, by adding zero.
    fn check(&mut self, id: usize) {
        eventually("the sum", || self.try_add(id, 0));
    }

    /// Checks the sum that the node prints. The program exits if a write fails, and is then restarted.
    fn try_add(&mut self, id: usize, amount: u64) -> Option<()> {
        let (node, mut line) = (self.nodes.get_mut(&id).unwrap(), String::new());
        if writeln!(node.stdin.as_mut().unwrap(), "{amount}").is_ok() {
            BufReader::new(node.stdout.as_mut().unwrap()).read_line(&mut line).unwrap();
        }
        if line.is_empty() {
            self.unknown |= amount;
            self.nodes.remove(&id);
            self.start_node(id);
            return None;
        }
        self.acknowledged += amount;
        let sum: u64 = line.strip_prefix("the sum is ").expect(&line).trim_end().parse().unwrap();
        assert_eq!(sum & !self.unknown, self.acknowledged, "node {id} printed {sum}");
        Some(())
    }
}
