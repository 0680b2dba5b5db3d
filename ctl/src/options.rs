//! The commands' options. The doc comment on each options type is the help text of its command.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use openraft_node::ClusterId;

use crate::access::ClientAccess;
use crate::address::{parse_address, parse_endpoint_or_https, parse_node_address};
use crate::client::Client;
use crate::exit::Failure;
use crate::output::OutputOptions;
use crate::program::{Program, Restored, advice};

/// How a client reaches the cluster.
#[derive(Args, Clone, Debug)]
pub struct ClusterOptions {
    /// Comma-separated node addresses, as HOST:PORT or as http:// or https:// URLs. One running node is
    /// enough.
    #[arg(
        short,
        long,
        value_delimiter = ',',
        value_parser = parse_endpoint_or_https
    )]
    pub endpoints: Vec<String>,
    /// Timeout for the command, including retries, in milliseconds.
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(1..))]
    pub timeout_ms: u64,
    /// Certificate and token.
    #[command(flatten)]
    pub access: ClientAccess,
}

impl ClusterOptions {
    /// Creates a client for these endpoints.
    ///
    /// # Errors
    /// Fails if the TLS or token files cannot be used, or if an endpoint requires TLS and there are none.
    pub fn client(&self) -> Result<Client, Failure> {
        advice::note_connection(self);
        Ok(Client::new(self.access.addresses(&self.endpoints)?, self.timeout())
            .with_access(self.access.open()?))
    }

    /// The timeout of one request, including its retries.
    pub fn timeout(&self) -> Duration {
        Duration::from_millis(self.timeout_ms)
    }
}

/// Make the nodes take a snapshot now.
///
/// Every node in --endpoints takes one, and may then purge old log entries.
#[derive(Args, Debug)]
pub struct SnapshotOptions {
    #[command(flatten)]
    pub(crate) cluster: ClusterOptions,
    #[command(flatten)]
    pub(crate) output: OutputOptions,
}

/// Transfer leadership to another node.
///
/// You can then stop the previous leader without interrupting the service.
#[derive(Args, Debug)]
pub struct TransferOptions {
    #[command(flatten)]
    pub(crate) cluster: ClusterOptions,
    #[command(flatten)]
    pub(crate) output: OutputOptions,
    /// The id of the new leader. Defaults to the node with the most up-to-date log.
    #[arg(long, value_name = "ID")]
    pub(crate) to: Option<u64>,
}

/// Finish an upgrade by enabling the new release's features.
///
/// Until you run this, any node can roll back to the earlier release. Afterwards none can, and the cluster
/// refuses nodes that run the earlier release. All members must be running and reachable.
#[derive(Args, Debug)]
pub struct RaiseOptions {
    #[command(flatten)]
    pub(crate) cluster: ClusterOptions,
    #[command(flatten)]
    pub(crate) output: OutputOptions,
    /// The new cluster version. Defaults to the newest one that all members support.
    #[arg(long, value_name = "VERSION")]
    pub(crate) to: Option<u16>,
}

/// Prepare a stopped node's directory for an earlier release.
///
/// Use this to roll back an upgrade before the cluster version is raised. It converts the directory for
/// release 0.1.0 or 0.2.0, whichever the cluster version allows. No data is lost. See docs/upgrading.md for
/// the steps.
#[derive(Args, Debug)]
pub struct GoBackOptions {
    /// The node's data directory.
    #[arg(value_name = "DIR")]
    pub(crate) dir: PathBuf,
}

/// Recover a cluster that has permanently lost its quorum.
///
/// Reads the directories of stopped nodes in full, without changing them. Shows what each holds of each
/// group, what is corrupt, and which one to use. With --new-cluster, that directory's node becomes the only
/// member of a new cluster. This also recovers a single-node cluster with a corrupt log. See docs/recovery.md
/// for the steps.
#[derive(Args, Debug)]
pub struct RecoverOptions {
    #[command(flatten)]
    pub(crate) output: OutputOptions,
    /// The data directories of the surviving nodes.
    #[arg(required = true, value_name = "DIR")]
    pub(crate) dirs: Vec<PathBuf>,
    /// Create a new cluster from the directory. Refuses if another member is still reachable.
    #[arg(long)]
    pub(crate) new_cluster: bool,
    /// With --new-cluster: the node's new address. Defaults to its current address.
    #[arg(long, value_name = "HOST:PORT", value_parser = parse_address, requires = "new_cluster")]
    pub(crate) address: Option<String>,
    /// With --new-cluster: repair corrupt entries and snapshots from this other surviving directory, which is
    /// not modified.
    #[arg(long, value_name = "DIR", requires = "new_cluster")]
    pub(crate) fill_from: Vec<PathBuf>,
    /// Whether the application keeps its snapshots outside the store, so that missing snapshots do not count
    /// as corruption. By default, --new-cluster assumes this for a single directory without any snapshot.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub(crate) own_snapshots: Option<bool>,
    /// Says how to start the node.
    #[arg(skip)]
    pub(crate) start: Option<fn(&Restored) -> String>,
}

impl RecoverOptions {
    /// Adds `program`'s instructions for starting the node.
    pub(crate) fn for_program(self, program: &Program) -> Self {
        Self { start: Some(program.start), ..self }
    }
}

/// List all groups with their leader, members, size and load.
#[derive(Args, Debug)]
pub struct GroupsOptions {
    #[command(flatten)]
    pub(crate) cluster: ClusterOptions,
    #[command(flatten)]
    pub(crate) output: OutputOptions,
}

/// Check the directories of stopped nodes for corruption.
///
/// Verifies the checksum of every entry and snapshot, and exits with 1 if anything is corrupt.
///
/// Changes nothing, and works on a read-only disk.
#[derive(Args, Debug)]
pub struct DoctorOptions {
    #[command(flatten)]
    pub(crate) output: OutputOptions,
    /// The data directories of stopped nodes.
    #[arg(required = true, value_name = "DIR")]
    pub(crate) dirs: Vec<PathBuf>,
}

/// Show each node's role, log and what it is waiting for.
#[derive(Args, Debug)]
pub struct StatusOptions {
    /// Refresh the output every second, until Ctrl-C.
    #[arg(long, conflicts_with = "json")]
    pub(crate) watch: bool,
    #[command(flatten)]
    pub(crate) cluster: ClusterOptions,
    #[command(flatten)]
    pub(crate) output: OutputOptions,
}

/// Check that every endpoint can serve, or exit with 1.
///
/// Use this in scripts that wait for a cluster, and in container health checks. A container should check only
/// its own node: --endpoints 127.0.0.1:PORT. If a failed check restarts the container, use --live, because
/// restarting does not help a node that is waiting for others.
///
/// Also fails if the endpoints belong to different clusters, and warns about groups without a leader.
#[derive(Args, Debug)]
pub struct HealthOptions {
    #[command(flatten)]
    pub(crate) cluster: ClusterOptions,
    #[command(flatten)]
    pub(crate) output: OutputOptions,
    /// Check only that the process responds, not that it can serve requests.
    #[arg(long)]
    pub(crate) live: bool,
}

/// Back up the whole state to one file.
///
/// `restore` creates a new cluster from the file. It contains every write acknowledged before the backup
/// started, as an application snapshot that other programs cannot read. It is checksummed, readable only by
/// its owner, and replaces an existing file only once it is complete.
///
/// Every group is included, each saved at a different moment. The backup fails if one is missing, unless
/// you name it with --leave-out.
#[derive(Args, Debug)]
pub struct BackupOptions {
    #[command(flatten)]
    pub(crate) cluster: ClusterOptions,
    #[command(flatten)]
    pub(crate) output: OutputOptions,
    /// Use the node's current state, which may be out of date. By default, the node first catches up with the
    /// leader.
    #[arg(long)]
    pub(crate) stale: bool,
    /// Take a partial backup without this group, for example because it has stopped. May be repeated, or be a
    /// list such as 3,7.
    #[arg(long, value_name = "GROUP", value_delimiter = ',')]
    pub(crate) leave_out: Vec<u64>,
    /// The file to write, or - for standard output.
    pub(crate) file: PathBuf,
}

/// Verify a backup, or create a new cluster from it.
///
/// No running cluster is needed. The new node starts alone with the whole state, and the other nodes then
/// join it, so restore on one machine only. The new and old clusters refuse to talk to each other. To replace
/// the old cluster, stop all its nodes first.
#[derive(Args, Debug)]
#[command(group(clap::ArgGroup::new("node").multiple(true).requires_all(["data", "id", "address"])))]
pub struct RestoreOptions {
    #[command(flatten)]
    pub(crate) output: OutputOptions,
    /// The file written by `backup`.
    pub(crate) file: PathBuf,
    /// The new node's data directory. It must be empty or not exist yet.
    #[arg(long, group = "node")]
    pub(crate) data: Option<PathBuf>,
    /// The id of the new node.
    #[arg(long, group = "node", value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) id: Option<u64>,
    /// The address at which other nodes and clients reach the new node.
    #[arg(long, group = "node", value_name = "HOST:PORT", value_parser = parse_address)]
    pub(crate) address: Option<String>,
    /// The name of the new cluster. Defaults to the old cluster's name.
    #[arg(long, requires = "node")]
    pub(crate) name: Option<String>,
    /// Also replace a cluster that the backup does not know about, such as an earlier restore of the same
    /// file. `status --json` shows its id. May be repeated.
    #[arg(long, requires = "node", value_name = "CLUSTER_ID", value_parser = parse_cluster_id)]
    pub(crate) replaces: Vec<ClusterId>,
    /// Restore a partial backup, which was taken with --leave-out. The new cluster lacks the data of those groups.
    #[arg(long, requires = "node")]
    pub(crate) accept_missing_groups: bool,
}

fn parse_cluster_id(text: &str) -> Result<ClusterId, &'static str> {
    let id = u128::from_str_radix(text, 16).ok().map(ClusterId);
    id.filter(|id| id.to_string().eq_ignore_ascii_case(text))
        .ok_or("expected the 32 hexadecimal digits that `status --json` shows as cluster_id")
}

impl RestoreOptions {
    /// The file to restore.
    pub fn file(&self) -> &std::path::Path {
        &self.file
    }

    /// The directory of the new node. Without one, the file is only checked.
    pub fn data(&self) -> Option<&std::path::Path> {
        self.data.as_deref()
    }

    /// The restore that the flags describe. `None` if the file is only checked.
    pub fn restore(&self) -> Option<openraft_node::Restore> {
        let mut restore = openraft_node::Restore::new(self.data.as_ref()?, self.id?, self.address.as_ref()?);
        if let Some(name) = &self.name {
            restore = restore.name(name);
        }
        if self.accept_missing_groups {
            restore = restore.accept_missing_groups();
        }
        Some(restore.replacing(&self.replaces))
    }
}

/// The commands of `member`.
#[derive(Debug, Subcommand)]
pub enum MemberCommand {
    /// List the members, as seen by the leader.
    List {
        /// The nodes to ask.
        #[command(flatten)]
        cluster: ClusterOptions,
        /// How the result is printed.
        #[command(flatten)]
        output: OutputOptions,
    },
    /// Add back a running node that was removed from this cluster, or update a member's address.
    Add {
        /// The nodes to ask.
        #[command(flatten)]
        cluster: ClusterOptions,
        /// How the result is printed.
        #[command(flatten)]
        output: OutputOptions,
        /// The node's address.
        #[arg(value_parser = parse_node_address)]
        address: String,
        /// Keep the node as a learner until `member promote`. By default, it becomes a voter once it has
        /// caught up.
        #[arg(long)]
        learner: bool,
    },
    /// Remove a voter or learner. A leader transfers its leadership first.
    ///
    /// Refuses if a group in which the node votes would be left without a reachable majority.
    Remove {
        /// The nodes to ask.
        #[command(flatten)]
        cluster: ClusterOptions,
        /// How the result is printed.
        #[command(flatten)]
        output: OutputOptions,
        /// The node's id.
        id: u64,
        /// Whether to proceed even if voters are unreachable.
        #[command(flatten)]
        force: ForceOption,
    },
    /// Promote a learner that has caught up to voter.
    Promote {
        /// The nodes to ask.
        #[command(flatten)]
        cluster: ClusterOptions,
        /// How the result is printed.
        #[command(flatten)]
        output: OutputOptions,
        /// The node's id.
        id: u64,
        /// Whether to proceed even if voters are unreachable.
        #[command(flatten)]
        force: ForceOption,
    },
}

/// Whether a change proceeds even if voters are unreachable.
#[derive(Args, Clone, Copy, Debug)]
pub struct ForceOption {
    /// Make the change even if too few voters are reachable. The cluster then accepts no writes until enough
    /// of them are back.
    #[arg(long)]
    pub(crate) force: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_id_is_taken_only_whole() {
        let mut state = 1_u128;
        for shift in 0..128 {
            state = state.wrapping_mul(0x2360_ed05_1fc6_5da4_4385_df64_9fcc_f645).wrapping_add(1);
            let (id, text) = (ClusterId(state >> shift), ClusterId(state >> shift).to_string());
            assert_eq!([parse_cluster_id(&text), parse_cluster_id(&text.to_uppercase())], [Ok(id); 2]);
            for wrong in [text[..shift % 32].to_owned(), format!("0{text}"), format!("+{}", &text[1..])] {
                assert!(parse_cluster_id(&wrong).is_err(), "{wrong}");
            }
        }
    }
}
