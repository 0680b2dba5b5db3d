//! `Processes`: real members, or a real etcd. Both take the same flags.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use openraft_test_support::files::unpack_into;
use openraft_test_support::http::request;
use openraft_test_support::nodes::NodeProcesses;
use openraft_test_support::ports::{addresses, free_low_ports};
use openraft_test_support::wait::eventually;

use crate::client::Client;
use crate::plain::Form;

pub(crate) const RAFT_META: &str = env!("CARGO_BIN_EXE_raft-meta");

pub(crate) struct Processes {
    /// What the next start or command runs.
    pub(crate) program: PathBuf,
    pub(crate) nodes: NodeProcesses,
    /// For clients and for peers, of each member from 0 on.
    pub(crate) addresses: Vec<[String; 2]>,
    /// Of all URLs.
    pub(crate) scheme: &'static str,
}

/// Runs `story` on the real clock.
pub(crate) fn in_real_time<T>(story: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(story)
}

impl Processes {
    /// Nothing runs yet.
    pub(crate) fn new(program: impl AsRef<Path>, count: u64) -> Self {
        let addresses =
            addresses(2 * count).chunks(2).map(|two| [two[0].1.clone(), two[1].1.clone()]).collect();
        Self {
            program: program.as_ref().to_owned(),
            nodes: NodeProcesses::default(),
            addresses,
            scheme: "http",
        }
    }

    /// For members that listen on 0.0.0.0. The usual ports are free only on this cluster's own loopback address.
    pub(crate) fn use_ports_that_are_free_everywhere(&mut self) {
        for address in self.addresses.iter_mut().flatten() {
            let (host, _) = address.rsplit_once(':').unwrap();
            *address = format!("{host}:{}", free_low_ports(Ipv4Addr::UNSPECIFIED, 1));
        }
    }

    /// Starts all members, and waits until they are healthy.
    pub(crate) fn start(program: impl AsRef<Path>, count: u64, flags: &[&str]) -> Self {
        let mut processes = Self::new(program, count);
        (0..count as usize).for_each(|member| processes.launch(member, flags));
        (0..count as usize).for_each(|member| processes.wait_for(member));
        processes
    }

    /// Unpacks an archive of `tests/golden` into the members' directory.
    pub(crate) fn unpack(&self, archive: &str) {
        unpack_into(self.nodes.dir(), env!("CARGO_MANIFEST_DIR"), archive);
    }

    pub(crate) fn command(&self) -> Command {
        let mut command = Command::new(&self.program);
        let planted = std::env::vars_os().filter(|(name, _)| name == "OPENRAFT_PLANTED_DEFECT");
        command.env_clear().envs(planted).current_dir(self.nodes.dir());
        command
    }

    /// A later flag comes before an earlier one.
    pub(crate) fn launch(&mut self, member: usize, flags: &[&str]) {
        let scheme = self.scheme;
        let all = self
            .addresses
            .iter()
            .enumerate()
            .map(|(member, [_, peer])| format!("m{member}={scheme}://{peer}"));
        let ([client, peer], mut command) = (&self.addresses[member], self.command());
        command.args([
            format!("--name=m{member}"),
            format!("--listen-client-urls={scheme}://{client}"),
            format!("--advertise-client-urls={scheme}://{client}"),
            format!("--listen-peer-urls={scheme}://{peer}"),
            format!("--initial-advertise-peer-urls={scheme}://{peer}"),
            format!("--initial-cluster={}", all.collect::<Vec<_>>().join(",")),
        ]);
        self.nodes.start(member, command.args(flags));
    }

    pub(crate) fn wait_for(&self, member: usize) {
        let health = || request(&self.addresses[member][0], "GET", "/health", b"").ok();
        eventually("health", || health().filter(|answer| answer.status == 200));
    }

    pub(crate) fn client(&self, member: usize, form: Form) -> Client {
        Client::at(&self.addresses[member][0], form)
    }

    /// Runs one of the program's commands.
    pub(crate) fn run(&self, line: &str) -> Output {
        let peers: Vec<_> = self.addresses.iter().map(|[_, peer]| peer.as_str()).collect();
        self.command().env("RAFT_META_ENDPOINTS", peers.join(",")).args(line.split(' ')).output().unwrap()
    }

    #[track_caller]
    pub(crate) fn ok(&self, line: &str) -> String {
        let output = self.run(line);
        assert!(output.status.success(), "{line}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }
}
