//! The command line.

use std::path::PathBuf;

use clap::{Args, Parser, Subcommand, ValueEnum};

use openraft_ctl::address::parse_address;
use openraft_ctl::input::InputLimit;
use openraft_ctl::options::ClusterOptions;
use openraft_ctl::serve::{AccessOptions, ClusterList, LimitOptions, RecordOptions, parse_mebibytes};

use crate::bench::BenchOptions;
use crate::exit::Failure;
use crate::output::OutputOptions;
use crate::wire::Consistency;

/// The default name of a cluster.
pub(crate) const DEFAULT_NAME: &str = "raft-kv";

/// A replicated key-value server over HTTP, its client and its demo.
#[derive(Debug, Parser)]
#[command(
    name = "raft-kv",
    version,
    max_term_width = 80,
    after_help = "Exit codes: 0 success; 1 failure, or the key has no value; 2 usage error; 3 outcome \
                  unknown (the write may or may not have taken effect); 4 version mismatch (nothing was \
                  changed).\n\
                  Logs go to standard error; RUST_LOG sets their level (default info).\n\n\
                  To get started, run `raft-kv demo`. For details, run `raft-kv COMMAND --help`."
)]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// The interface for clients other than this program.
const HTTP_HELP: &str = "\
HTTP API, served on the --listen address. Any node accepts any request.
  PUT, GET, DELETE /v1/kv/KEY   One key. GET takes ?consistency=linearizable
                                (default), lease, follower or stale. PUT and
                                DELETE take ?if_version=VERSION (0: no value).
                                Many clients rewrite paths that contain `..`:
                                write %2E%2E, and use curl --path-as-is.
  GET /v1/keys?prefix=PREFIX    Keys in pages; &values=true, &max_bytes=NUMBER,
                                &consistency as above. If the response has
                                next_after, pass it as &after for the next page.
  GET /v1/export                All keys and values, in the import format.
  GET /v1/status                The node's status.
  GET /                         In a browser: a page that shows the cluster.
  GET /healthz, /readyz         Liveness and readiness probes: 200 if OK.
  POST /v1/snapshot, /v1/transfer-leader, /v1/raise-version
Errors are JSON, with a code, a message and the leader's address if known.";

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run a local three-node cluster and show it until Ctrl-C.
    ///
    /// The data is kept, so you can run it again on the same directory.
    Demo(DemoOptions),
    /// Run one node.
    ///
    /// To bootstrap a cluster, start every node with the same --cluster and an empty directory. The cluster
    /// forms once all of them are running. To add a node later, start it on an empty directory with --join
    /// and a member's address instead of --cluster. It catches up and becomes a voter. To restart a node, use
    /// the same command again.
    ///
    /// Without --tls-cert and --token-file, anyone who can reach the node can read and change all data,
    /// change the membership, and act as a node. With --token-file alone, anyone who can observe the network
    /// can read the token. Use --tls-cert unless you trust everyone on the network.
    ///
    /// The node shuts down gracefully on Ctrl-C, on SIGTERM, or when its terminal closes. Under nohup, it
    /// keeps running when the terminal closes.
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
    /// Prints one key per line, in byte order. Tab, newline, carriage return and backslash are written as \t,
    /// \n, \r and \\. The list may or may not show keys that are written or deleted while it is read.
    List(ListOptions),
    /// Remove a key.
    Delete(DeleteOptions),
    /// Set a key if it has the given version (compare and set).
    ///
    /// A key's version is the log index of its last write; `get --with-version` shows it. If the version
    /// differs, nothing is changed and the exit code is 4. An attempt that gets no response is retried. If
    /// the key has changed by then, whether by the first attempt or by another write, the outcome is unknown
    /// and the exit code is 3.
    Cas(CasOptions),
    /// Write many keys from a file or standard input.
    ///
    /// If a key appears more than once, its last value wins. A write that gets no response is retried until
    /// it is acknowledged, because writing the same value twice is harmless.
    ///
    /// The file may be UTF-8, or UTF-16 with a byte-order mark. Blank lines are skipped, and spaces in values
    /// are preserved. If any line is invalid, nothing is written.
    Import(ImportOptions),
    /// Print one node's keys and values in the import format.
    ///
    /// For JSON, use `list --values --json`.
    Export(ExportOptions),
    #[command(flatten)]
    Operator(openraft_ctl::Commands),
    #[command(flatten)]
    Diagnostics(openraft_ctl::Diagnostics),
    /// Put load on the cluster and measure it.
    ///
    /// Each client has one operation in flight. Prints the throughput, and the latency of answered
    /// operations. An operation counts as an error if it certainly had no effect, and as unknown if it may
    /// have had one. Neither kind is retried.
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
    /// The read consistency.
    #[arg(long, value_enum, default_value_t)]
    pub(crate) consistency: Consistency,
    /// Print the version of the key and a tab before the value.
    #[arg(long)]
    pub(crate) with_version: bool,
    /// Do not print a newline after the value.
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
    /// The read consistency.
    #[arg(long, value_enum, default_value_t)]
    pub(crate) consistency: Consistency,
    /// Also print each value, after its key and a tab, in the format that `import` reads.
    #[arg(long)]
    pub(crate) values: bool,
    /// List only the keys that sort after this one.
    #[arg(long, value_name = "KEY")]
    pub(crate) after: Option<String>,
    /// List only the keys with this prefix. By default, all keys are listed.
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

/// The input format of an import.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum InputFormat {
    /// One key per line: `key<TAB>value`, or `key value`; \\, \t, \n, \r and \xHH are escapes.
    Lines,
    /// {"key": "city", "value": "Oslo"} is one pair, {"city": "Oslo", "zip": "0150"} are two; one object per
    /// line, or a list of objects.
    Json,
    /// Columns named `key` and `value` in a header, or two columns without a header; separated by commas,
    /// semicolons or tabs.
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
    /// The input format. Detected automatically by default.
    #[arg(long, value_enum)]
    pub(crate) format: Option<InputFormat>,
    /// The maximum number of concurrent writes.
    #[arg(long, default_value_t = 64, value_parser = clap::builder::RangedU64ValueParser::<usize>::new().range(1..=4096))]
    pub(crate) in_flight: usize,
    #[command(flatten)]
    pub(crate) limit: InputLimit,
    /// The file to read; `-` is standard input. It is read completely before the first write.
    #[arg(default_value = "-")]
    pub(crate) file: PathBuf,
}

#[derive(Args, Debug)]
pub(crate) struct ExportOptions {
    #[command(flatten)]
    pub(crate) cluster: ClusterOptions,
    /// Use the node's current state, which may be out of date. By default, the node first catches up with the
    /// leader.
    #[arg(long)]
    pub(crate) stale: bool,
    /// Write to this file instead of standard output.
    #[arg(short, long)]
    pub(crate) output: Option<PathBuf>,
}

#[derive(Args, Clone, Debug)]
#[command(group(clap::ArgGroup::new("arrival").required(true).args(["cluster", "join"])))]
pub(crate) struct ServeOptions {
    /// This node's id. With --cluster, it must be in that list. With --join, no member may already use it.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) id: u64,
    /// The node's data directory. It is created if it does not exist.
    #[arg(long)]
    pub(crate) data: PathBuf,
    /// The address to listen on, for peers and clients.
    #[arg(long, value_parser = parse_address)]
    pub(crate) listen: String,
    /// The cluster's initial nodes, as ID=HOST:PORT,... Give every node the same list.
    #[arg(long)]
    pub(crate) cluster: Option<ClusterList>,
    /// Join an existing cluster through these nodes, as HOST:PORT,... One running node is enough.
    #[arg(long, value_delimiter = ',', value_parser = parse_address)]
    pub(crate) join: Vec<String>,
    /// With --join: the address at which other nodes reach this one. Defaults to --listen.
    #[arg(long, value_parser = parse_address, requires = "join")]
    pub(crate) advertise: Option<String>,
    /// With --join: stay a learner, which has the data but no vote, until `member promote`.
    #[arg(long, requires = "join")]
    pub(crate) learner: bool,
    /// Refuse to start unless --data already belongs to a cluster. This prevents a node that is alone in
    /// --cluster from bootstrapping a second cluster if its volume is not mounted.
    #[arg(long)]
    pub(crate) existing: bool,
    /// The cluster's name. Nodes that use a different name are refused.
    #[arg(long, default_value = DEFAULT_NAME)]
    pub(crate) name: String,
    #[command(flatten)]
    pub(crate) access: AccessOptions,
    #[command(flatten)]
    pub(crate) limits: LimitOptions,
    #[command(flatten)]
    pub(crate) records: RecordOptions,
    /// How often the leader sends heartbeats, in milliseconds.
    #[arg(long, default_value_t = 100)]
    pub(crate) heartbeat_ms: u64,
    /// The minimum election timeout, in milliseconds. A follower that gets no heartbeat within its timeout
    /// becomes a candidate. Each timeout is chosen at random between the minimum and the maximum.
    #[arg(long, default_value_t = 500)]
    pub(crate) election_min_ms: u64,
    /// The maximum election timeout, in milliseconds.
    #[arg(long, default_value_t = 1000)]
    pub(crate) election_max_ms: u64,
    /// This node's election priority, from 0 to 3. When the leader is lost, the nodes with the highest
    /// priority become candidates first.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(0..=3))]
    pub(crate) election_priority: u8,
    /// Serve ?consistency=lease reads without contacting the other nodes. Use this only if you trust all
    /// clocks: after a machine is suspended or a virtual machine is migrated, reads may return stale values.
    #[arg(long)]
    pub(crate) lease_reads: bool,
    /// The memory budget for log entries, in MiB. Writes are refused when it is used up.
    #[arg(long, default_value_t = 64, value_parser = memory_from::<8>)]
    pub(crate) memory_budget_mb: u64,
    /// The size of sled's cache, in MiB.
    #[arg(long, default_value_t = 64, value_parser = memory_from::<1>)]
    pub(crate) cache_mb: u64,
    /// Take a snapshot after this many entries. 0 turns this off.
    #[arg(long, default_value_t = 50_000)]
    pub(crate) snapshot_every: u64,
    /// How many entries covered by a snapshot to keep in the log for lagging followers.
    #[arg(long, default_value_t = 5_000)]
    pub(crate) snapshot_keep: u64,
    /// The maximum size of the entries kept by --snapshot-keep, in MiB.
    #[arg(long, default_value_t = 16, value_parser = parse_mebibytes)]
    pub(crate) snapshot_keep_mb: u64,
    /// Take a snapshot after this many MiB of entries. 0 turns this off.
    #[arg(long, default_value_t = 64, value_parser = parse_mebibytes)]
    pub(crate) snapshot_every_mb: u64,
    /// Take a snapshot this many seconds after the first entry that the previous snapshot does not cover. 0
    /// turns this off.
    #[arg(long, default_value_t = 0)]
    pub(crate) snapshot_interval_s: u64,
    /// The rate limit for sending snapshots to other nodes, in MiB per second. 0 means no limit.
    #[arg(long, default_value_t = 100, value_parser = parse_mebibytes)]
    pub(crate) snapshot_send_mb: u64,
    /// How many more MiB of log to retain for a follower that is further behind. If that is not enough, the
    /// follower gets a snapshot.
    #[arg(long, default_value_t = 64, value_parser = parse_mebibytes)]
    pub(crate) purge_pin_mb: u64,
    /// Stop retaining log entries for a follower that has been unreachable for this many seconds.
    #[arg(long, default_value_t = 600)]
    pub(crate) purge_pin_absence_s: u64,
    /// How long a request may wait for a leader and for its commit, in milliseconds.
    #[arg(long, default_value_t = 5_000, value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) write_timeout_ms: u64,
    /// The maximum number of open client and peer connections. The default depends on the open file limit.
    #[arg(long, value_parser = clap::builder::RangedU64ValueParser::<usize>::new().range(16..=1_000_000))]
    pub(crate) max_connections: Option<usize>,
    /// Stop when standard input closes. The demo uses this so that its nodes never outlive it.
    #[arg(long, hide = true)]
    pub(crate) stop_with_stdin: bool,
}

impl ServeOptions {
    /// Where peers and clients reach this node.
    pub(crate) fn address(&self) -> &str {
        let listed = self.cluster.as_ref().and_then(|cluster| cluster.address(self.id));
        listed.or(self.advertise.as_deref()).unwrap_or(&self.listen)
    }

    /// Checks that the options are compatible, which clap cannot do.
    pub(crate) fn validate(&self) -> Result<(), Failure> {
        match &self.cluster {
            Some(cluster) if cluster.address(self.id).is_none() => {
                return Err(Failure::Usage(format!(
                    "--id {} is not in --cluster {cluster}; add this node and its address to the list, or \
                     use an id from the list",
                    self.id
                )));
            }
            None if is_wildcard(self.address()) => {
                return Err(Failure::Usage(format!(
                    "other nodes cannot connect to {}; pass --advertise HOST:PORT with the address at which \
                     they can reach this node",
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

/// Parses an amount of memory, in MiB.
fn memory_from<const MIN_MIB: u64>(text: &str) -> Result<u64, String> {
    const MAX_MIB: u64 = 65_536;
    let mebibytes = parse_mebibytes(text).map_err(|error| error.to_string())?;
    if !(MIN_MIB..=MAX_MIB).contains(&mebibytes) {
        return Err(format!("use a size from {MIN_MIB} to {MAX_MIB} MiB"));
    }
    Ok(mebibytes)
}

/// Whether the address can be listened on, but not connected to.
fn is_wildcard(address: &str) -> bool {
    address.starts_with("0.0.0.0:") || address.starts_with("[::]:")
}

#[derive(Args, Debug)]
pub(crate) struct DemoOptions {
    /// The directory for the data and logs of the three nodes.
    #[arg(long, default_value = "raft-kv-demo")]
    pub(crate) dir: PathBuf,
    /// The first node's port; the others use the following ports. Defaults to the port that this directory
    /// used before, or 7101.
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
    fn an_option_in_mib_also_takes_a_size() {
        assert_eq!(memory_from::<8>("2GiB"), Ok(2_048));
        assert_eq!(memory_from::<8>("8"), Ok(8));
        for text in ["7", "65GiB", "1GB"] {
            assert!(memory_from::<8>(text).is_err(), "{text}");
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
