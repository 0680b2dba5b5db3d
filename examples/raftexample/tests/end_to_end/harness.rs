//! Real processes in a temporary directory, each with a port for peers and one for clients, and requests as
//! curl makes them.

use std::net::{Ipv4Addr, SocketAddr};
use std::process::{Command, ExitStatus};

use openraft_test_support::http::{Response, request};
use openraft_test_support::nodes::NodeProcesses;
use openraft_test_support::ports::{free_addresses, free_low_ports};
use openraft_test_support::wait::eventually;

const NODES: usize = 4;

/// Nodes from 1 to 4, of which the first ones form the cluster and the others may join.
pub(crate) struct Cluster {
    nodes: NodeProcesses,
    founders: usize,
    peer_addresses: Vec<SocketAddr>,
    /// Nodes listen for clients on all addresses, where an outgoing connection of any program could take a
    /// port. So these are low.
    client_ports: Vec<u16>,
    options: Vec<String>,
}

impl Cluster {
    /// None of the nodes runs yet.
    pub(crate) fn prepare(founders: usize, options: &[&str]) -> Self {
        Self {
            nodes: NodeProcesses::default(),
            founders,
            peer_addresses: free_addresses(NODES).unwrap(),
            client_ports: (0..NODES).map(|_| free_low_ports(Ipv4Addr::UNSPECIFIED, 1)).collect(),
            options: options.iter().map(|option| (*option).to_owned()).collect(),
        }
    }

    /// The founders run, and a write is committed.
    pub(crate) fn start(founders: usize, options: &[&str]) -> Self {
        let mut cluster = Self::prepare(founders, options);
        (1..=founders).for_each(|id| cluster.start_node(id));
        cluster.put_until_done(1, "/started", "yes");
        cluster
    }

    pub(crate) fn start_node(&mut self, id: usize) {
        let listed = self.founders.max(id);
        let urls: Vec<String> = (1..=listed).map(|id| self.url(id)).collect();
        let mut command = Command::new(env!("CARGO_BIN_EXE_raftexample"));
        command
            .args(["--id", &id.to_string(), "--cluster", &urls.join(",")])
            .args(["--port", &self.client_ports[id - 1].to_string()])
            .args((id > self.founders).then_some("--join"))
            .args(&self.options)
            .current_dir(self.nodes.dir());
        self.nodes.start(id, &mut command);
    }

    /// The peer URL of a node.
    pub(crate) fn url(&self, id: usize) -> String {
        format!("http://{}", self.peer_addresses[id - 1])
    }

    /// The node's output so far, including that from before restarts.
    pub(crate) fn log(&self, id: usize) -> String {
        self.nodes.log(id)
    }

    /// Waits until one of the founders reports that it is the leader, and returns its id.
    pub(crate) fn leader(&self) -> usize {
        let is_leader = |id: &usize| {
            let status = request(&self.peer_addresses[id - 1].to_string(), "GET", "/node/v1/status", b"");
            status.is_ok_and(|status| status.json()["role"] == "leader")
        };
        eventually("a leader", || (1..=self.founders).find(is_leader))
    }

    /// SIGKILL, and waits until the process is gone.
    pub(crate) fn kill(&mut self, id: usize) {
        self.nodes.kill(&[id]);
    }

    /// SIGTERM; the node must end in order.
    pub(crate) fn stop(&mut self, id: usize) {
        self.nodes.stop(id, "TERM");
    }

    /// Waits until the node has ended.
    pub(crate) fn wait_for_end(&mut self, id: usize) -> ExitStatus {
        self.nodes.wait_for_end(id)
    }

    /// Where clients ask node `id`.
    pub(crate) fn client_address(&self, id: usize) -> String {
        SocketAddr::new(self.peer_addresses[id - 1].ip(), self.client_ports[id - 1]).to_string()
    }

    /// A request to the client port of node `id`. `None` if no complete answer came.
    pub(crate) fn request(&self, id: usize, method: &str, path: &str, body: &str) -> Option<Response> {
        request(&self.client_address(id), method, path, body.as_bytes()).ok()
    }

    /// The status of the answer to a request.
    #[track_caller]
    pub(crate) fn status(&self, id: usize, method: &str, path: &str, body: &str) -> u16 {
        self.request(id, method, path, body).expect("an answer").status
    }

    /// Puts until it is acknowledged: a node may be starting, or without a leader for a moment.
    #[track_caller]
    pub(crate) fn put_until_done(&self, id: usize, path: &str, value: &str) {
        self.until_done(id, "PUT", path, value);
    }

    /// The same for any request that may be repeated.
    #[track_caller]
    pub(crate) fn until_done(&self, id: usize, method: &str, path: &str, body: &str) {
        eventually(&format!("node {id} to acknowledge {method} {path}"), || {
            self.request(id, method, path, body).filter(|answer| answer.status == 204)
        });
    }

    /// Waits until the node answers a read of `path`, with whatever the cluster holds.
    #[track_caller]
    pub(crate) fn get(&self, id: usize, path: &str) -> Option<String> {
        let answer = eventually(&format!("node {id} to answer GET {path}"), || {
            self.request(id, "GET", path, "").filter(|answer| matches!(answer.status, 200 | 404))
        });
        (answer.status == 200).then(|| answer.text())
    }
}
