//! The command line.

use std::path::PathBuf;

use clap::{Args, Parser, Subcommand, ValueEnum};

use openraft_ctl::address::parse_address;
use openraft_ctl::input::InputLimit;
use openraft_ctl::options::ClusterOptions;
use openraft_ctl::serve::{AccessOptions, ClusterList};

use crate::bench::BenchOptions;
use crate::exit::Failure;
use crate::output::OutputOptions;
use crate::wire::Consistency;

/// The name of a cluster that is given none.
pub(crate) const DEFAULT_NAME: &str = "raft-kv";

/// A replicated key-value server over HTTP, its client and its demo.
#[derive(Debug, Parser)]
#[command(
    name = "raft-kv",
    version,
    max_term_width = 80,
    after_help = "Exit codes: 0 done; 1 failed, or the key has no value; 2 wrong usage; 3 outcome unknown: the write \
                  may or may not have happened; 4 the key has another version, nothing was changed.\n\
                  Logs go to standard error; RUST_LOG sets their level (default info).\n\n\
                  To begin: `raft-kv demo`. To learn more: `raft-kv COMMAND --help`."
)]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// The interface for clients other than this program.
const HTTP_HELP: &str = "\
HTTP interface, at the address to listen on. Any node takes any request.
  PUT, GET, DELETE /v1/kv/KEY   One key. To GET, ?consistency=linearizable (the
                                default), lease, follower or stale. To PUT and
                                DELETE, ?if_version=VERSION, 0 for no value.
                                Many clients change a path that has .. in it:
                                write %2E%2E, and curl --path-as-is.
  GET /v1/keys?prefix=PREFIX    Keys in pages; &values=true, &max_bytes=NUMBER,
                                &consistency as above. If the answer has
                                next_after, &after=THAT gives the next page.
  GET /v1/export                All keys and values, as import reads them.
  GET /v1/status                What the node says of itself.
  GET /                         In a browser: a page that shows the cluster.
  GET /healthz, /readyz         200 if the process runs; if the node can serve.
  POST /v1/snapshot, /v1/transfer-leader, /v1/raise-version
Errors are JSON: code, message and, where it is known, the leader's address.";

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run three nodes on this machine and show them until Ctrl-C.
    ///
    /// If you run it again with the same directory, the data is still there.
    Demo(DemoOptions),
    /// Run one node.
    ///
    /// To form a cluster, start every node with the same --cluster and an empty directory. The cluster forms
    /// when all nodes in --cluster run. To add a node later, start it with an empty directory and with --join
    /// and the address of a member, without --cluster. It gets the data and becomes a voter. To restart a
    /// node, use the same command again.
    ///
    /// Without --tls-cert and --token-file, everybody who reaches the node can read and change all data and
    /// the members, and take part as a node. With --token-file alone, whoever can read the network can read
    /// the token. So use --tls-cert, unless you trust everybody in the network.
    ///
    /// Ctrl-C, SIGTERM and the end of its terminal stop the node in order. With nohup, it runs on when the
    /// terminal ends.
    #[command(
        override_usage = "raft-kv serve [OPTIONS] --id <ID> --data <DATA> --listen <LISTEN>\n                     \
                                <--cluster <CLUSTER>|--join <JOIN>>",
        after_long_help = HTTP_HELP
    )]
    Serve(Box<ServeOptions>),
    /// Set a key.
    Put(PutOptions),
    /// Print the value of a key.
    Get(GetOptions),
    /// List the keys that begin with PREFIX, or all keys.
    ///
    /// One key on each line, sorted by bytes. Tab, newline, carriage return and backslash are written as \t,
    /// \n, \r and \\. The list may or may not show keys that are written or deleted while it is read.
    List(ListOptions),
    /// Remove a key.
    Delete(DeleteOptions),
    /// Set a key if it has this version (compare and set).
    ///
    /// The version of a key is the log index of its last write. `get --with-version` shows it. If the key has
    /// another version, nothing is changed and the exit code is 4. If an attempt gets no answer, the command
    /// tries again. If the key has changed then, by the first attempt or by another write, the outcome is
    /// unknown and the exit code is 3.
    Cas(CasOptions),
    /// Write many keys from a file or standard input.
    ///
    /// Every key is written with its last value in the input. A write without an answer is sent again until
    /// it is acknowledged, because the same value may be written twice.
    ///
    /// The file may be in UTF-8, or in UTF-16 with a byte-order mark. Blank lines are skipped. Values keep
    /// their spaces. If a line is not understood, nothing is written.
    Import(ImportOptions),
    /// Print all keys and values of one node, as import reads them.
    ///
    /// For JSON, use `list --values --json`.
    Export(ExportOptions),
    #[command(flatten)]
    Operator(openraft_ctl::Commands),
    /// Put load on the cluster and measure it.
    ///
    /// Each client has one operation under way. Prints the operations per second and how long the answered
    /// ones took. An operation is an error if it certainly had no effect, and unknown if it may have had one.
    /// Neither is sent again.
    Bench(BenchOptions),
}

#[derive(Args, Debug)]
pub(crate) struct PutOptions {
    #[command(flatten)]
    pub(crate) cluster: ClusterOptions,
    #[command(flatten)]
    pub(crate) output: OutputOptions,
    /// The key: at most 1024 bytes of UTF-8.
    pub(crate) key: String,
    /// The value: at most 1048576 bytes; `-` reads it from standard input.
    #[arg(allow_negative_numbers = true)]
    pub(crate) value: String,
}

#[derive(Args, Debug)]
pub(crate) struct CasOptions {
    #[command(flatten)]
    pub(crate) cluster: ClusterOptions,
    #[command(flatten)]
    pub(crate) output: OutputOptions,
    /// The key: at most 1024 bytes of UTF-8.
    pub(crate) key: String,
    /// The version that the key must have. 0 means that the key must not exist.
    pub(crate) version: u64,
    /// The value: at most 1048576 bytes; `-` reads it from standard input.
    #[arg(allow_negative_numbers = true)]
    pub(crate) value: String,
}

#[derive(Args, Debug)]
pub(crate) struct GetOptions {
    #[command(flatten)]
    pub(crate) cluster: ClusterOptions,
    #[command(flatten)]
    pub(crate) output: OutputOptions,
    /// How fresh the value must be.
    #[arg(long, value_enum, default_value_t)]
    pub(crate) consistency: Consistency,
    /// Print the version of the key and a tab before the value.
    #[arg(long)]
    pub(crate) with_version: bool,
    /// Print no newline after the value.
    #[arg(short, long)]
    pub(crate) no_newline: bool,
    /// The key.
    pub(crate) key: String,
}

#[derive(Args, Debug)]
pub(crate) struct ListOptions {
    #[command(flatten)]
    pub(crate) cluster: ClusterOptions,
    #[command(flatten)]
    pub(crate) output: OutputOptions,
    /// How fresh the keys must be.
    #[arg(long, value_enum, default_value_t)]
    pub(crate) consistency: Consistency,
    /// Print the values too: a key, a tab and its value, as `import` reads them.
    #[arg(long)]
    pub(crate) values: bool,
    /// List only the keys that sort after this one.
    #[arg(long, value_name = "KEY")]
    pub(crate) after: Option<String>,
    /// The beginning of the keys to list. By default, all keys are listed.
    #[arg(default_value = "", hide_default_value = true)]
    pub(crate) prefix: String,
}

#[derive(Args, Debug)]
pub(crate) struct DeleteOptions {
    #[command(flatten)]
    pub(crate) cluster: ClusterOptions,
    #[command(flatten)]
    pub(crate) output: OutputOptions,
    /// Remove the key only if it has this version. If not, nothing is changed and the exit code is 4.
    #[arg(long, value_name = "VERSION")]
    pub(crate) if_version: Option<u64>,
    /// The key.
    pub(crate) key: String,
}

/// How the input of an import is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum InputFormat {
    /// A line for each key: `key<TAB>value`, or `key value`; \\, \t, \n, \r and \xHH are escapes.
    Lines,
    /// {"key": "city", "value": "Oslo"} is one pair, {"city": "Oslo", "zip": "0150"} are two; one object a
    /// line, or a list of objects.
    Json,
    /// Columns named `key` and `value` by a first line, or two columns without names; also with semicolons or
    /// tabs.
    Csv,
    /// Stanzas with Package and Version, as `apt-cache dumpavail` prints them.
    Dpkg,
}

#[derive(Args, Debug)]
pub(crate) struct ImportOptions {
    #[command(flatten)]
    pub(crate) cluster: ClusterOptions,
    #[command(flatten)]
    pub(crate) output: OutputOptions,
    /// The format of the input. By default, it is recognised.
    #[arg(long, value_enum)]
    pub(crate) format: Option<InputFormat>,
    /// How many writes are under way at the same time.
    #[arg(long, default_value_t = 64, value_parser = clap::builder::RangedU64ValueParser::<usize>::new().range(1..=4096))]
    pub(crate) in_flight: usize,
    #[command(flatten)]
    pub(crate) limit: InputLimit,
    /// The file to read; `-` is standard input. It is read to its end before the first write.
    #[arg(default_value = "-")]
    pub(crate) file: PathBuf,
}

#[derive(Args, Debug)]
pub(crate) struct ExportOptions {
    #[command(flatten)]
    pub(crate) cluster: ClusterOptions,
    /// Use the node's present state, which may be old. By default, the node first catches up with the leader.
    #[arg(long)]
    pub(crate) stale: bool,
    /// Write to this file instead of standard output.
    #[arg(short, long)]
    pub(crate) output: Option<PathBuf>,
}

#[derive(Args, Clone, Debug)]
#[command(group(clap::ArgGroup::new("arrival").required(true).args(["cluster", "join"])))]
pub(crate) struct ServeOptions {
    /// The id of this node. With --cluster, it must be in that list. With --join, no member may have it.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) id: u64,
    /// The directory for all data of the node. It is created if it does not exist.
    #[arg(long)]
    pub(crate) data: PathBuf,
    /// The address to listen on, for peers and clients.
    #[arg(long, value_parser = parse_address)]
    pub(crate) listen: String,
    /// All nodes that form the cluster, as ID=HOST:PORT,... Give every node the same list.
    #[arg(long)]
    pub(crate) cluster: Option<ClusterList>,
    /// Join the cluster of these nodes, HOST:PORT,... One that runs is enough.
    #[arg(long, value_delimiter = ',', value_parser = parse_address)]
    pub(crate) join: Vec<String>,
    /// With --join: the address at which the others reach this node. By default, that of --listen.
    #[arg(long, value_parser = parse_address, requires = "join")]
    pub(crate) advertise: Option<String>,
    /// With --join: stay a learner, which has the data but no vote, until `member promote`.
    #[arg(long, requires = "join")]
    pub(crate) learner: bool,
    /// Do not start unless --data belongs to a cluster already. With it, a node that is alone in --cluster
    /// forms no second cluster if its volume is not mounted.
    #[arg(long)]
    pub(crate) existing: bool,
    /// The name of the cluster. Nodes of a cluster with another name are refused.
    #[arg(long, default_value = DEFAULT_NAME)]
    pub(crate) name: String,
    #[command(flatten)]
    pub(crate) access: AccessOptions,
    /// How often the leader sends heartbeats, in milliseconds.
    #[arg(long, default_value_t = 100)]
    pub(crate) heartbeat_ms: u64,
    /// The shortest election timeout, in milliseconds. Without a heartbeat for this time, a follower becomes
    /// a candidate. Each time, the timeout is drawn at random.
    #[arg(long, default_value_t = 500)]
    pub(crate) election_min_ms: u64,
    /// The longest election timeout, in milliseconds.
    #[arg(long, default_value_t = 1000)]
    pub(crate) election_max_ms: u64,
    /// The priority of this node in elections, from 0 to 3. When the leader is lost, the nodes with the
    /// highest priority become candidates first.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(0..=3))]
    pub(crate) election_priority: u8,
    /// Answer reads with ?consistency=lease without asking the other nodes. Use this only if you trust all
    /// clocks: after a machine was suspended, or a virtual machine was moved, it may return old values.
    #[arg(long)]
    pub(crate) lease_reads: bool,
    /// How much memory entries of the log may take, in MiB. If they need more, writes are refused.
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u64).range(8..=65_536))]
    pub(crate) memory_budget_mb: u64,
    /// How much memory the cache of sled may take, in MiB.
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u64).range(1..=65_536))]
    pub(crate) cache_mb: u64,
    /// Take a snapshot after this many entries. 0 turns this off.
    #[arg(long, default_value_t = 50_000)]
    pub(crate) snapshot_every: u64,
    /// How many entries before a snapshot stay in the log for followers that are behind.
    #[arg(long, default_value_t = 5_000)]
    pub(crate) snapshot_keep: u64,
    /// The most MiB of such entries that stay in the log.
    #[arg(long, default_value_t = 16)]
    pub(crate) snapshot_keep_mb: u64,
    /// Take a snapshot after this many MiB of entries. 0 turns this off.
    #[arg(long, default_value_t = 64)]
    pub(crate) snapshot_every_mb: u64,
    /// Take a snapshot this many seconds after the first entry that the last one does not have. 0 turns this
    /// off.
    #[arg(long, default_value_t = 0)]
    pub(crate) snapshot_interval_s: u64,
    /// How many MiB of snapshots the node sends to other nodes in a second. 0 means no limit.
    #[arg(long, default_value_t = 100)]
    pub(crate) snapshot_send_mb: u64,
    /// How many more MiB of the log may stay for a follower that is further behind. If this is not enough,
    /// the follower gets a snapshot.
    #[arg(long, default_value_t = 64)]
    pub(crate) purge_pin_mb: u64,
    /// The log keeps nothing for a follower that was away for more than this many seconds.
    #[arg(long, default_value_t = 600)]
    pub(crate) purge_pin_absence_s: u64,
    /// How long a request may wait for a leader and for its commit, in milliseconds.
    #[arg(long, default_value_t = 5_000, value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) write_timeout_ms: u64,
    /// How many connections of clients and peers may be open at the same time. By default, this depends on
    /// the limit of open files.
    #[arg(long, value_parser = clap::builder::RangedU64ValueParser::<usize>::new().range(16..=1_000_000))]
    pub(crate) max_connections: Option<usize>,
    /// Stop when standard input ends: how the demo stops its nodes, and why none outlives it.
    #[arg(long, hide = true)]
    pub(crate) stop_with_stdin: bool,
}

impl ServeOptions {
    /// Where peers and clients reach this node.
    pub(crate) fn address(&self) -> &str {
        let listed = self.cluster.as_ref().and_then(|cluster| cluster.address(self.id));
        listed.or(self.advertise.as_deref()).unwrap_or(&self.listen)
    }

    /// What clap cannot check: that options fit one another.
    pub(crate) fn validate(&self) -> Result<(), Failure> {
        match &self.cluster {
            Some(cluster) if cluster.address(self.id).is_none() => {
                return Err(Failure::Usage(format!(
                    "--id {} is not in --cluster {cluster}; list this node with its address there, or give an id from \
                     the list",
                    self.id
                )));
            }
            None if is_wildcard(self.address()) => {
                return Err(Failure::Usage(format!(
                    "nobody can reach this node at {}; give --advertise HOST:PORT, the address at which the others reach it",
                    self.address()
                )));
            }
            _ => {}
        }
        if self.name.trim().is_empty() {
            return Err(Failure::Usage("--name is empty; give the cluster a name".to_owned()));
        }
        Ok(())
    }
}

/// Whether it is an address to listen on and none to connect to.
fn is_wildcard(address: &str) -> bool {
    address.starts_with("0.0.0.0:") || address.starts_with("[::]:")
}

#[derive(Args, Debug)]
pub(crate) struct DemoOptions {
    /// The directory for the data and logs of the three nodes.
    #[arg(long, default_value = "raft-kv-demo")]
    pub(crate) dir: PathBuf,
    /// The port of the first node; the others use the next ones. By default, 7101, or the port that this
    /// directory had before.
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=65_533))]
    pub(crate) base_port: Option<u16>,
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn the_command_line_is_well_formed() {
        Cli::command().debug_assert();
    }

    #[test]
    fn all_help_fits_a_terminal_of_80_columns() {
        fn check(command: &mut clap::Command) {
            for help in [command.render_help(), command.render_long_help()] {
                for line in help.to_string().lines() {
                    assert!(line.chars().count() <= 80, "{}: {line}", command.get_name());
                }
            }
            command.get_subcommands_mut().for_each(check);
        }
        let mut command = Cli::command();
        command.build();
        check(&mut command);
    }

    #[test]
    fn every_command_has_one_line_in_the_overview() {
        let mut command = Cli::command();
        let overview = command.render_long_help().to_string();
        for command in command.get_subcommands() {
            let about = command.get_about().unwrap().to_string();
            assert!(overview.contains(&format!(" {about}\n")), "{}: {about}", command.get_name());
        }
    }

    #[test]
    fn a_negative_number_is_a_value_and_other_options_stay_options() {
        let value = |arguments: &[&str]| match Cli::try_parse_from([&["raft-kv"], arguments].concat()) {
            Ok(Cli { command: Command::Put(PutOptions { value, .. }) }) => Some(value),
            Ok(Cli { command: Command::Cas(CasOptions { value, .. }) }) => Some(value),
            _ => None,
        };
        for number in ["-5", "-1.5", "-2e9"] {
            assert_eq!(value(&["put", "k", number]).as_deref(), Some(number));
            assert_eq!(value(&["cas", "k", "7", number]).as_deref(), Some(number));
        }
        assert_eq!(value(&["put", "k", "--timeout-ms", "5", "v"]).as_deref(), Some("v"));
        assert_eq!(value(&["put", "k", "-x"]), None);
    }
}
