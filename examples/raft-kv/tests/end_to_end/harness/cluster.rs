//! Three `serve` processes in a temporary directory, and two that may join them.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use openraft_test_support::http::{Response, request};
use openraft_test_support::nodes::NodeProcesses;
use openraft_test_support::ports::free_addresses;
use openraft_test_support::process::Process;
use openraft_test_support::wait::eventually;

use super::{PROGRAM, run, run_with};

/// A cluster. Dropping it ends its processes and removes its directory.
pub(crate) struct Cluster {
    addresses: Vec<String>,
    nodes: NodeProcesses,
    options: Vec<String>,
    /// What the nodes that join are given instead of the list.
    joins: BTreeMap<usize, Vec<String>>,
}

/// How a cluster is found after a start.
pub(crate) struct Started {
    /// The number of the leader, from 1.
    pub(crate) leader: usize,
}

/// How many nodes form the cluster; the others may join it.
const FOUNDERS: usize = 3;
const NODES: usize = 5;

impl Cluster {
    /// Three nodes that do not run yet, each to be started with `options` besides its own.
    pub(crate) fn prepare(options: &[&str]) -> Self {
        Self {
            addresses: free_addresses(NODES).unwrap().iter().map(ToString::to_string).collect(),
            nodes: NodeProcesses::default(),
            joins: BTreeMap::new(),
            options: options.iter().map(|option| (*option).to_owned()).collect(),
        }
    }

    /// Every node that is started from now on is given these too.
    pub(crate) fn add_options(&mut self, options: Vec<String>) {
        self.options.extend(options);
    }

    /// Three running nodes with a leader that all of them know.
    pub(crate) fn start(options: &[&str]) -> (Self, Started) {
        let mut cluster = Self::prepare(options);
        cluster.start_all();
        let started = cluster.wait_for_leader();
        (cluster, started)
    }

    /// The same for a test that counts on its leader: a busy machine pauses no node for as long as these
    /// election timeouts.
    pub(crate) fn start_steady(options: &[&str]) -> (Self, Started) {
        let timeouts = ["--election-min-ms", "3000", "--election-max-ms", "4000"];
        Self::start(&[options, &timeouts[..]].concat())
    }

    pub(crate) fn start_all(&mut self) {
        (1..=3).for_each(|id| self.start_node(id));
    }

    /// Starts node `id`, now and later, with `--join` and the address of `member`.
    pub(crate) fn start_joiner(&mut self, id: usize, member: usize, options: &[&str]) {
        self.join_by(id, member, options);
        self.start_node(id);
    }

    /// From now on node `id` is started with `--join` and the address of `member`.
    pub(crate) fn join_by(&mut self, id: usize, member: usize, options: &[&str]) {
        let arguments = [&["--join", self.address(member)], options].concat();
        self.joins.insert(id, arguments.into_iter().map(str::to_owned).collect());
    }

    /// Starts node `id`, from 1; it must not run.
    pub(crate) fn start_node(&mut self, id: usize) {
        self.start_node_with(id, &[]);
    }

    /// The same, with further options for this start.
    pub(crate) fn start_node_with(&mut self, id: usize, options: &[&str]) {
        let mut command = self.command(id);
        self.nodes.start(id, command.args(options));
    }

    /// Starts node `id` and waits until it answers, whether it leads or waits for others.
    pub(crate) fn start_alone(&mut self, id: usize) {
        self.start_node(id);
        eventually("the node to answer", || self.status(id));
    }

    /// Starts node `id` by a program that sets how signals are taken, and then becomes the node.
    pub(crate) fn start_node_by(&mut self, id: usize, program: &[&str]) {
        let node = self.command(id);
        let mut command = Command::new(program[0]);
        self.nodes.start(id, command.args(&program[1..]).arg(node.get_program()).args(node.get_args()));
    }

    /// Starts node `id` once more, on another directory and at another address, until the returned process is
    /// dropped; its log goes to the returned file.
    pub(crate) fn start_copy(
        &self,
        id: usize,
        member: usize,
        data: &Path,
        address: &str,
    ) -> (Process, PathBuf) {
        let path = self.nodes.dir().join(format!("copy-{id}.log"));
        let mut command = Command::new(PROGRAM);
        command
            .args(["serve", "--id", &id.to_string(), "--listen", address, "--join", self.address(member)])
            .arg("--data")
            .arg(data)
            .args(&self.options)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(File::create(&path).unwrap());
        (Process::spawn(&mut command).unwrap(), path)
    }

    /// From its next start on, node `id` is at `address`, and every node's list says so.
    pub(crate) fn set_address(&mut self, id: usize, address: String) {
        self.addresses[id - 1] = address;
    }

    /// The same for all nodes that formed the cluster: each gets the address of the one before it.
    pub(crate) fn rotate_addresses(&mut self) {
        self.addresses[..FOUNDERS].rotate_right(1);
    }

    /// Runs `serve` for node `id`, which must end by itself.
    pub(crate) fn serve_to_its_end(&self, id: usize) -> Output {
        self.command(id).output().unwrap()
    }

    fn command(&self, id: usize) -> Command {
        let mut command = Command::new(PROGRAM);
        command
            .args(["serve", "--id", &id.to_string(), "--listen", self.address(id)])
            .args(self.joins.get(&id).cloned().unwrap_or_else(|| vec!["--cluster".to_owned(), self.list()]))
            .arg("--data")
            .arg(self.data(id))
            .args(&self.options)
            .stdin(Stdio::null())
            .stdout(Stdio::null());
        command
    }

    /// SIGKILL, and waits until the process is gone.
    pub(crate) fn kill(&mut self, id: usize) {
        self.kill_at_once(&[id]);
    }

    /// SIGKILL to several before waiting for any.
    pub(crate) fn kill_at_once(&mut self, ids: &[usize]) {
        self.nodes.kill(ids);
    }

    /// Takes note that node `id`, which was sent SIGKILL, is gone.
    pub(crate) fn reap(&mut self, id: usize) {
        assert!(!self.nodes.wait_for_end(id).success());
    }

    /// Sends SIGTERM, and checks that the node shuts down cleanly.
    pub(crate) fn stop(&mut self, id: usize) {
        self.stop_by(id, "TERM");
    }

    /// The same by another signal.
    pub(crate) fn stop_by(&mut self, id: usize, name: &str) {
        self.nodes.stop(id, name);
    }

    /// The process of node `id`.
    pub(crate) fn pid(&self, id: usize) -> u32 {
        self.nodes.pid(id)
    }

    pub(crate) fn address(&self, id: usize) -> &str {
        &self.addresses[id - 1]
    }

    /// The addresses of the nodes that formed the cluster, as `--endpoints` takes them.
    pub(crate) fn endpoints(&self) -> String {
        self.addresses[..FOUNDERS].join(",")
    }

    fn list(&self) -> String {
        let list: Vec<String> =
            (1..).zip(&self.addresses[..FOUNDERS]).map(|(id, a): (u32, _)| format!("{id}={a}")).collect();
        list.join(",")
    }

    pub(crate) fn data(&self, id: usize) -> PathBuf {
        self.nodes.dir().join(format!("node-{id}"))
    }

    pub(crate) fn log(&self, id: usize) -> PathBuf {
        self.nodes.log_file(id)
    }

    /// One HTTP request to node `id`.
    pub(crate) fn http(&self, id: usize, method: &str, path: &str, body: &[u8]) -> Response {
        request(self.address(id), method, path, body).unwrap()
    }

    /// Puts through node `id` until it is acknowledged: an election or a short time limit may fail an attempt.
    #[track_caller]
    pub(crate) fn put_until_done(&self, id: usize, path: &str, value: &[u8]) {
        eventually("a put to be acknowledged", || {
            (self.http(id, "PUT", path, value).status == 200).then_some(())
        });
    }

    /// The status of node `id`, if it answers.
    pub(crate) fn status(&self, id: usize) -> Option<serde_json::Value> {
        request(self.address(id), "GET", "/v1/status", b"").ok().map(|response| response.json())
    }

    /// Waits until every running node knows the same leader, and that one leads.
    pub(crate) fn wait_for_leader(&self) -> Started {
        let running: Vec<usize> = (1..=FOUNDERS).filter(|id| self.nodes.is_started(*id)).collect();
        eventually("a leader that all running nodes know", || {
            let statuses: Vec<_> = running.iter().filter_map(|id| self.status(*id)).collect();
            let leader = statuses.iter().find(|status| status["role"] == "leader")?;
            let agreed =
                statuses.iter().filter(|s| s["leader"] == leader["id"] && s["term"] == leader["term"]);
            (agreed.count() == running.len())
                .then(|| Started { leader: leader["id"].as_u64().unwrap() as usize })
        })
    }

    /// The client, `command` first, with the endpoints of this cluster.
    pub(crate) fn client(&self, command: &str, arguments: &[&str]) -> Output {
        self.client_of(&self.endpoints(), command, arguments)
    }

    /// The client with these endpoints.
    pub(crate) fn client_of(&self, endpoints: &str, command: &str, arguments: &[&str]) -> Output {
        let command: Vec<&str> = command.split(' ').collect();
        run(&[&command[..], &["--endpoints", endpoints], arguments].concat())
    }

    /// The client with something on standard input.
    pub(crate) fn client_with(&self, command: &str, arguments: &[&str], input: &[u8]) -> Output {
        run_with(&[&[command, "--endpoints", &self.endpoints()], arguments].concat(), input)
    }

    /// Everything that node `id` holds once it has caught up.
    pub(crate) fn export(&self, id: usize) -> String {
        let file = self.nodes.dir().join(format!("export-{id}"));
        let output = self.client_of(self.address(id), "export", &["-o", file.to_str().unwrap()]);
        assert!(output.status.success(), "{output:?}");
        std::fs::read_to_string(file).unwrap()
    }

    /// A file in the cluster's directory.
    pub(crate) fn file(&self, name: &str, content: &[u8]) -> PathBuf {
        let path = self.nodes.dir().join(name);
        std::fs::write(&path, content).unwrap();
        path
    }

    /// Where a process that the test starts may write.
    pub(crate) fn output_file(&self, name: &str) -> File {
        File::create(self.nodes.dir().join(name)).unwrap()
    }
}
