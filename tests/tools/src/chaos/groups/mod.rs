//! What differs in a run with groups. Its nodes are processes of the example `graph`, whose partitions are
//! groups, and a key is a vertex with one property.
//!
//! `graph` has no command for load. So this program runs itself in the network of the clients, with a
//! [`Task`]: [`client`] carries it out.

pub mod client;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::process::Command;

pub use self::client::Task;
use super::cluster::Cluster;
use super::fault::Kind;
use super::net::Place;
use super::shell;
use crate::history::Operation;

/// On how many nodes each group is.
pub const REPLICAS: u64 = 3;

/// The groups of a cluster, and the programs for them.
#[derive(Clone, Debug)]
pub struct Groups {
    /// The groups and their keys.
    pub keys: Keys,
    /// The program `raftctl`, for the administrator.
    pub raftctl: PathBuf,
    /// The program `chaos`, for the clients.
    pub chaos: PathBuf,
}

/// The keys of a run. They are dealt out to the groups in turn.
#[derive(Clone, Copy, Debug, clap::Args)]
pub struct Keys {
    /// How many groups there are, besides the group 0.
    #[arg(long)]
    pub groups: u64,
    /// How many keys there are in all; at least one for each group.
    #[arg(long = "keys")]
    pub count: u64,
}

impl Keys {
    /// `count` keys in so many `groups`, or more, so that each group has one.
    pub fn new(groups: u64, count: u64) -> Self {
        Self { groups, count: count.max(groups) }
    }

    /// The names, each with its group. A name begins with that, as in `g3-k10-5`; its end makes `graph` choose
    /// this partition.
    fn names(self) -> Vec<(u64, String)> {
        let name = |index: u64| {
            let group = index % self.groups + 1;
            let mut names = (0u64..).map(|attempt| format!("g{group}-k{index}-{attempt}"));
            (group, names.find(|name| self.partition_of(name) == group).expect("the names never end"))
        };
        (0..self.count).map(name).collect()
    }

    /// The partition that `graph` chooses, by FNV-1a. If the two differed, the final reads would find nothing.
    fn partition_of(self, vertex: &str) -> u64 {
        let step = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(1_099_511_628_211);
        vertex.as_bytes().iter().fold(14_695_981_039_346_656_037, step) % self.groups + 1
    }

    pub(super) fn arguments(self) -> [String; 2] {
        [format!("--groups={}", self.groups), format!("--keys={}", self.count)]
    }
}

/// The group that the name of a key begins with.
pub(super) fn group_of(key: &str) -> Option<u64> {
    key.strip_prefix('g')?.split_once('-')?.0.parse().ok()
}

/// Why faults of this kind are not made with groups, if they are not.
pub(super) fn why_left_out(kind: Kind) -> Option<&'static str> {
    (kind == Kind::DamageAll).then_some("it may destroy the last copy of something in a group of three")
}

impl Groups {
    /// The options of `graph serve`.
    pub(super) fn node_options(&self) -> Vec<String> {
        // Each group has only a part of the writes, and must still take snapshots within seconds.
        let snapshots = ["--snapshot-every=40", "--snapshot-keep=10"].map(str::to_owned);
        let size = [format!("--partitions={}", self.keys.groups), format!("--replicas={REPLICAS}")];
        [size, snapshots].concat()
    }

    /// A command that carries out the [`Task`] with this name, in the network of the clients.
    pub(super) fn task(&self, cluster: &Cluster, name: &str) -> Command {
        let mut command = cluster.network().command(Place::Clients, &self.chaos.to_string_lossy());
        command.arg(name);
        command
    }

    /// Checks that node `id` has all groups that are planned for it, and serves them.
    pub(super) fn check_node(&self, cluster: &Cluster, id: u64) -> Result<(), String> {
        let arguments = [id.to_string(), cluster.network().address(id)];
        shell::output(self.task(cluster, "check").args(arguments)).map(drop)
    }

    /// Fails unless the groups are planned on the present members.
    pub(super) fn rebalance(&self, cluster: &Cluster) -> Result<(), String> {
        let members = cluster.members();
        let member = members.first().ok_or("there is no member")?;
        let mut command = self.task(cluster, "rebalance");
        command.arg(cluster.network().address(*member)).args(members.iter().map(u64::to_string));
        shell::output(&mut command).map(drop)
    }

    /// A line for each key of the groups that node `id` has: the key, and its value after a tab if it has one.
    pub(super) fn export(&self, cluster: &Cluster, id: u64) -> Result<String, String> {
        let mut command = self.task(cluster, "export");
        shell::output(command.args(self.keys.arguments()).arg(cluster.network().address(id)))
    }

    /// Describes the groups that `finals` has not read on as many nodes as they must be on.
    pub(super) fn missing_replicas(&self, finals: &[Operation]) -> Vec<String> {
        let mut readers: BTreeMap<Option<u64>, BTreeSet<u64>> = BTreeMap::new();
        for read in finals {
            readers.entry(group_of(&read.key)).or_default().insert(read.client);
        }
        let missing = |group| {
            let found = readers.get(&Some(group)).map_or(0, BTreeSet::len) as u64;
            (found != REPLICAS).then(|| format!("group {group} was read on {found} nodes, not on {REPLICAS}"))
        };
        (1..=self.keys.groups).filter_map(missing).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{Op, Outcome};

    #[test]
    fn partitions_are_those_that_the_test_of_the_example_pins() {
        let keys = Keys { groups: 10_007, count: 0 };
        assert_eq!(["", "a", "foobar"].map(|vertex| keys.partition_of(vertex)), [7204, 5420, 2898]);
    }

    #[test]
    fn every_group_has_its_share_of_the_keys_and_their_names_say_so() {
        for groups in [1, 7, 8, 64] {
            let keys = Keys { groups, count: 3 * groups };
            let names = keys.names();
            assert!(names.iter().all(|(group, name)| keys.partition_of(name) == *group), "{names:?}");
            for group in 1..=groups {
                assert_eq!(names.iter().filter(|(_, name)| group_of(name) == Some(group)).count(), 3);
            }
        }
    }

    #[test]
    fn a_group_that_was_not_read_on_three_nodes_is_told() {
        let keys = Keys { groups: 3, count: 3 };
        let groups = Groups { keys, raftctl: PathBuf::new(), chaos: PathBuf::new() };
        let read = |(key, client): (&str, u64)| Operation {
            client,
            op: Op::Get,
            key: key.to_owned(),
            value: None,
            expect: None,
            call_ns: 1,
            return_ns: Some(2),
            outcome: Outcome::Ok,
            read: None,
        };
        let finals = [("g1-a", 1), ("g1-a", 2), ("g1-a", 4), ("g2-a", 1), ("g2-b", 1), ("g2-a", 2)].map(read);
        assert_eq!(
            groups.missing_replicas(&finals),
            ["group 2 was read on 2 nodes, not on 3", "group 3 was read on 0 nodes, not on 3"]
        );
    }
}
