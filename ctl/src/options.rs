//! The options of the commands. The comment on each type of options is the help of its command.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use openraft_node::ClusterId;

use crate::access::ClientAccess;
use crate::address::{parse_address, parse_endpoint_or_https, parse_node_address};
use crate::client::Client;
use crate::exit::Failure;
use crate::output::OutputOptions;
use crate::{Program, Restored};

/// How a client reaches the cluster.
#[derive(Args, Clone, Debug)]
pub struct ClusterOptions {
    /// Addresses of nodes, HOST:PORT or a URL with http:// or https://, separated by commas. One that runs is
    /// enough.
    #[arg(
        short,
        long,
        value_delimiter = ',',
        value_parser = parse_endpoint_or_https
    )]
    pub endpoints: Vec<String>,
    /// How long the command may take, in milliseconds, with all its attempts.
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(1..))]
    pub timeout_ms: u64,
    /// Certificate and token.
    #[command(flatten)]
    pub access: ClientAccess,
}

impl ClusterOptions {
    /// A client of these endpoints.
    ///
    /// # Errors
    /// If the files for TLS or the token cannot be used, or an endpoint asks for TLS and there are none.
    pub fn client(&self) -> Result<Client, Failure> {
        Ok(Client::new(self.access.addresses(&self.endpoints)?, self.timeout())
            .with_access(self.access.open()?))
    }

    /// The time for one request.
    pub fn timeout(&self) -> Duration {
        Duration::from_millis(self.timeout_ms)
    }
}

/// Make the nodes take a snapshot now.
///
/// Every node in --endpoints takes one, and may then remove old entries of its log.
#[derive(Args, Debug)]
pub struct SnapshotOptions {
    #[command(flatten)]
    pub(crate) cluster: ClusterOptions,
    #[command(flatten)]
    pub(crate) output: OutputOptions,
}

/// Let another node lead.
///
/// Then the node that leads now can be stopped, and the service continues.
#[derive(Args, Debug)]
pub struct TransferOptions {
    #[command(flatten)]
    pub(crate) cluster: ClusterOptions,
    #[command(flatten)]
    pub(crate) output: OutputOptions,
    /// The id of the next leader. By default, the node that has most of the log.
    #[arg(long)]
    pub(crate) to: Option<u64>,
}

/// End an upgrade: use the features of the new release.
///
/// Before this, every node can go back to the earlier release. Afterwards none can, and the cluster
/// refuses nodes of the earlier release. All members must run and answer.
#[derive(Args, Debug)]
pub struct RaiseOptions {
    #[command(flatten)]
    pub(crate) cluster: ClusterOptions,
    #[command(flatten)]
    pub(crate) output: OutputOptions,
    /// The new version of the cluster. By default, the newest one that all members know.
    #[arg(long, value_name = "VERSION")]
    pub(crate) to: Option<u16>,
}

/// Prepare a stopped node's directory for an earlier release.
///
/// Use this to undo an upgrade whose version was not raised yet. The directory is then ready for the
/// release that the version of its cluster allows, 0.1.0 or 0.2.0. Nothing is lost. docs/upgrading.md
/// explains the steps.
#[derive(Args, Debug)]
pub struct GoBackOptions {
    /// The directory of the node.
    #[arg(value_name = "DIR")]
    pub(crate) dir: PathBuf,
}

/// Save the data when most nodes are permanently lost.
///
/// Reads everything in the directories of stopped nodes. Shows what each holds of each group, what is
/// damaged, and which one to take. Changes no byte. With --new-cluster, the node of that directory
/// becomes the only member of a new cluster. This is also the way out for a cluster of one node whose log
/// is damaged. docs/recovery.md explains each step.
#[derive(Args, Debug)]
pub struct RecoverOptions {
    #[command(flatten)]
    pub(crate) output: OutputOptions,
    /// The directories of the nodes that are not lost.
    #[arg(required = true, value_name = "DIR")]
    pub(crate) dirs: Vec<PathBuf>,
    /// Make a new cluster from the directory. This is refused while another member answers.
    #[arg(long)]
    pub(crate) new_cluster: bool,
    /// With --new-cluster: the new address of the node. By default, it keeps its address.
    #[arg(long, value_name = "HOST:PORT", value_parser = parse_address, requires = "new_cluster")]
    pub(crate) address: Option<String>,
    /// With --new-cluster: another directory that is left, from which damaged entries and snapshots are
    /// taken. It is only read.
    #[arg(long, value_name = "DIR", requires = "new_cluster")]
    pub(crate) fill_from: Vec<PathBuf>,
    /// Whether the program keeps its snapshots outside the store, so that it is no damage if there are none.
    /// By default, --new-cluster assumes this of a single directory without any snapshot.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub(crate) own_snapshots: Option<bool>,
    /// Says how to start the node.
    #[arg(skip)]
    pub(crate) start: Option<fn(&Restored) -> String>,
}

impl RecoverOptions {
    /// The same, for this `program`.
    pub(crate) fn of(self, program: &Program) -> Self {
        Self { start: Some(program.start), ..self }
    }
}

/// Show all groups, with leader, members, size and load.
#[derive(Args, Debug)]
pub struct GroupsOptions {
    #[command(flatten)]
    pub(crate) cluster: ClusterOptions,
    #[command(flatten)]
    pub(crate) output: OutputOptions,
}

/// Look for damage in the directories of stopped nodes.
///
/// Reads everything, and compares every entry and every snapshot with its checksum. If something is
/// damaged, the exit code is 1.
///
/// Changes no byte, and works on a read-only disk.
#[derive(Args, Debug)]
pub struct DoctorOptions {
    #[command(flatten)]
    pub(crate) output: OutputOptions,
    /// The directories of stopped nodes.
    #[arg(required = true, value_name = "DIR")]
    pub(crate) dirs: Vec<PathBuf>,
}

/// Show each node: its role, its log, and what it waits for.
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

/// Check that every endpoint can serve; if not, exit with 1.
///
/// For scripts that wait for a cluster, and for health checks of containers. In a container, check only
/// its own node: --endpoints 127.0.0.1:PORT. If a failed check restarts the container, use --live,
/// because a restart does not help a node that waits for others.
///
/// It also fails if the endpoints belong to different clusters. It warns of groups without a leader.
#[derive(Args, Debug)]
pub struct HealthOptions {
    #[command(flatten)]
    pub(crate) cluster: ClusterOptions,
    #[command(flatten)]
    pub(crate) output: OutputOptions,
    /// Only check that the process answers, not that it can serve requests.
    #[arg(long)]
    pub(crate) live: bool,
}

/// Write the whole state into one file.
///
/// `restore` makes a new cluster from the file. It contains every write that was acknowledged before the
/// backup began. It has a checksum, and replaces an earlier file only when it is complete. Its content is
/// a snapshot of the application, which other programs cannot read.
///
/// It has all groups, each from a moment of its own, and fails if one is missing. Only its owner can read the file.
#[derive(Args, Debug)]
pub struct BackupOptions {
    #[command(flatten)]
    pub(crate) cluster: ClusterOptions,
    #[command(flatten)]
    pub(crate) output: OutputOptions,
    /// Use the node's present state, which may be old. By default, the node first catches up with the leader.
    #[arg(long)]
    pub(crate) stale: bool,
    /// The file to write, or - for standard output.
    pub(crate) file: PathBuf,
}

/// Check a backup, or make a new cluster from it.
///
/// This needs no running cluster. The new node starts alone with the whole state, and other nodes can
/// join it. So restore on one machine only. The new cluster and the old one refuse each other. To replace
/// the old cluster, stop all its nodes first.
#[derive(Args, Debug)]
#[command(group(clap::ArgGroup::new("node").multiple(true).requires_all(["data", "id", "address"])))]
pub struct RestoreOptions {
    #[command(flatten)]
    pub(crate) output: OutputOptions,
    /// The file that `backup` wrote.
    pub(crate) file: PathBuf,
    /// The directory of the new node. It must be empty, or not exist yet.
    #[arg(long, group = "node")]
    pub(crate) data: Option<PathBuf>,
    /// The id of the new node.
    #[arg(long, group = "node", value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) id: Option<u64>,
    /// The address at which other nodes and clients reach the new node.
    #[arg(long, group = "node", value_name = "HOST:PORT", value_parser = parse_address)]
    pub(crate) address: Option<String>,
    /// The name of the new cluster. By default, the name of the old one.
    #[arg(long, requires = "node")]
    pub(crate) name: Option<String>,
    /// Also replace this cluster, which the file does not know: for example an earlier restore of the same file.
    /// `status --json` shows its id. May be repeated.
    #[arg(long, requires = "node", value_name = "CLUSTER_ID", value_parser = parse_cluster_id)]
    pub(crate) replaces: Vec<ClusterId>,
}

fn parse_cluster_id(text: &str) -> Result<ClusterId, &'static str> {
    let id = u128::from_str_radix(text, 16).ok().map(ClusterId);
    id.filter(|id| id.to_string().eq_ignore_ascii_case(text))
        .ok_or("give the 32 hexadecimal digits that `status --json` shows as cluster_id")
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
}

/// The commands of `member`.
#[derive(Debug, Subcommand)]
pub enum MemberCommand {
    /// Show the members as the leader sees them.
    List {
        /// The nodes to ask.
        #[command(flatten)]
        cluster: ClusterOptions,
        /// How the result is printed.
        #[command(flatten)]
        output: OutputOptions,
    },
    /// Add a running node of this cluster that was removed, or tell the others a member's new address.
    Add {
        /// The nodes to ask.
        #[command(flatten)]
        cluster: ClusterOptions,
        /// How the result is printed.
        #[command(flatten)]
        output: OutputOptions,
        /// The address of the node.
        #[arg(value_parser = parse_node_address)]
        address: String,
        /// Keep the node a learner until `member promote`. By default, it becomes a voter when it has caught
        /// up.
        #[arg(long)]
        learner: bool,
    },
    /// Remove a voter or a learner. A leader first hands over its leadership.
    ///
    /// This is refused if a group in which the node votes would be left without a majority of voters that
    /// answer.
    Remove {
        /// The nodes to ask.
        #[command(flatten)]
        cluster: ClusterOptions,
        /// How the result is printed.
        #[command(flatten)]
        output: OutputOptions,
        /// The id of the node.
        id: u64,
        /// Whether it begins although voters do not answer.
        #[command(flatten)]
        force: ForceOption,
    },
    /// Make a learner a voter, if it has caught up.
    Promote {
        /// The nodes to ask.
        #[command(flatten)]
        cluster: ClusterOptions,
        /// How the result is printed.
        #[command(flatten)]
        output: OutputOptions,
        /// The id of the node.
        id: u64,
        /// Whether it begins although voters do not answer.
        #[command(flatten)]
        force: ForceOption,
    },
}

/// Whether a change begins although voters do not answer.
#[derive(Args, Clone, Copy, Debug)]
pub struct ForceOption {
    /// Make the change even if too few voters answer. The cluster then accepts no writes until enough of them
    /// run again.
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
