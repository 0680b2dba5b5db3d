//! `Command`: the commands, and what carries them out.

use clap::Subcommand;

use crate::exit::Failure;
use crate::options::{
    BackupOptions, DoctorOptions, GoBackOptions, GroupsOptions, HealthOptions, MemberCommand, RaiseOptions,
    RecoverOptions, RestoreOptions, SnapshotOptions, StatusOptions, TransferOptions,
};
use crate::{Program, backup, doctor, go_back, groups, members, orders, recover, status};

/// An operator's commands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Show each node: its role, its log, and what it waits for.
    Status(StatusOptions),
    /// Check that every endpoint can serve; if not, exit with 1.
    ///
    /// For scripts that wait for a cluster, and for health checks of containers. In a container, check only
    /// its own node: --endpoints 127.0.0.1:PORT. If a failed check restarts the container, use --live,
    /// because a restart does not help a node that waits for others.
    ///
    /// It also fails if the endpoints belong to different clusters. It warns of groups without a leader.
    Health(HealthOptions),
    /// Show the groups of all nodes: who leads each, and its members.
    Groups(GroupsOptions),
    /// Show and change who is in the cluster.
    ///
    /// A new node needs no command: it is added when it joins.
    #[command(subcommand)]
    Member(MemberCommand),
    /// Let another node lead.
    ///
    /// Then the node that leads now can be stopped, and the service continues.
    TransferLeader(TransferOptions),
    /// End an upgrade: use the features of the new release.
    ///
    /// Before this, every node can go back to the earlier release. Afterwards none can, and the cluster
    /// refuses nodes of the earlier release. All members must run and answer.
    RaiseVersion(RaiseOptions),
    /// Make the nodes take a snapshot now.
    ///
    /// Every node in --endpoints takes one, and may then remove old entries of its log.
    Snapshot(SnapshotOptions),
    /// Write the whole state into one file.
    ///
    /// `restore` makes a new cluster from the file. It contains every write that was acknowledged before the
    /// backup began. It has a checksum, and replaces an earlier file only when it is complete. Its content is
    /// a snapshot of the application, which other programs cannot read.
    ///
    /// It has all groups, each from a moment of its own, and fails if one is missing. Only its owner can read the file.
    Backup(BackupOptions),
    /// Check a backup, or make a new cluster from it.
    ///
    /// This needs no running cluster. The new node starts alone with the whole state, and other nodes can
    /// join it. So restore on one machine only. The new cluster and the old one refuse each other. To replace
    /// the old cluster, stop all its nodes first.
    Restore(RestoreOptions),
    /// Prepare a stopped node's directory for an earlier release.
    ///
    /// Use this to undo an upgrade whose version was not raised yet. The directory is then ready for the
    /// release that the version of its cluster allows, 0.1.0 or 0.2.0. Nothing is lost. docs/upgrading.md
    /// explains the steps.
    GoBack(GoBackOptions),
    /// Look for damage in the directories of stopped nodes.
    ///
    /// Reads everything, and compares every entry and every snapshot with its checksum. If something is
    /// damaged, the exit code is 1.
    ///
    /// Changes no byte, and works on a read-only disk.
    Doctor(DoctorOptions),
    /// Save the data when most nodes are permanently lost.
    ///
    /// Reads everything in the directories of stopped nodes. Shows what each holds of each group, what is
    /// damaged, and which one to take. Changes no byte. With --new-cluster, the node of that directory
    /// becomes the only member of a new cluster. This is also the way out for a cluster of one node whose log
    /// is damaged. docs/recovery.md explains each step.
    Recover(RecoverOptions),
}

impl Command {
    /// Carries it out.
    ///
    /// # Errors
    /// Why it was not done, or not with certainty.
    pub async fn run(self, program: &Program) -> Result<(), Failure> {
        match self {
            Self::Status(options) => status::status(program.name, options).await,
            Self::Health(options) => status::health(options).await,
            Self::Groups(options) => groups::groups(options).await,
            Self::Doctor(options) => doctor::doctor(options).await,
            Self::Member(command) => members::member(command).await,
            Self::TransferLeader(options) => orders::transfer_leader(options).await,
            Self::RaiseVersion(options) => orders::raise_version(options).await,
            Self::Snapshot(options) => orders::snapshot(options).await,
            Self::Backup(options) => backup::backup(options).await,
            Self::Restore(options) => backup::restore(options, program.start).await,
            Self::GoBack(options) => go_back::go_back(options).await,
            Self::Recover(options) => recover::recover(program.name, options.of(program)).await,
        }
    }

    /// Whether it says everything on standard output, so that the library's log needs to show only warnings.
    pub fn is_quiet(&self) -> bool {
        matches!(self, Self::Recover(_) | Self::Restore(_) | Self::Doctor(_))
    }
}
