//! [`Command`] has the commands of release 0.2.0. Applications match on it and construct its variants, so it
//! cannot gain variants or fields. It runs by converting into [`Commands`].

use clap::Subcommand;

use crate::commands::{Commands, Tree};
use crate::exit::Failure;
use crate::options::{
    BackupOptions, DoctorOptions, GoBackOptions, GroupsOptions, HealthOptions, MemberCommand, RaiseOptions,
    RecoverOptions, RestoreOptions, SnapshotOptions, StatusOptions, TransferOptions,
};
use crate::program::Program;

/// Cluster administration commands.
#[derive(Debug, Subcommand)]
#[allow(missing_docs, reason = "a comment would replace the help, which each type of options has")]
pub enum Command {
    Status(StatusOptions),
    Health(HealthOptions),
    Groups(GroupsOptions),
    /// List and change the cluster's members.
    ///
    /// New nodes need no command: they are added when they join.
    #[command(subcommand)]
    Member(MemberCommand),
    TransferLeader(TransferOptions),
    RaiseVersion(RaiseOptions),
    GoBack(GoBackOptions),
    Snapshot(SnapshotOptions),
    Backup(BackupOptions),
    Restore(RestoreOptions),
    Doctor(DoctorOptions),
    Recover(RecoverOptions),
}

impl Command {
    /// Runs the command.
    ///
    /// # Errors
    /// Fails if the command did not succeed, or if its outcome is unknown.
    pub async fn run(self, program: &Program) -> Result<(), Failure> {
        Commands::from(self).run(program).await
    }

    /// Whether the command reports everything on standard output, so that the log only needs to show
    /// warnings.
    pub fn is_quiet(&self) -> bool {
        matches!(self, Self::Recover(_) | Self::Restore(_) | Self::Doctor(_))
    }
}

impl From<Command> for Commands {
    fn from(command: Command) -> Self {
        Self(match command {
            Command::Status(options) => Tree::Status { options, view: Box::default() },
            Command::Health(options) => {
                Tree::Health { options, wait: None, whole_cluster: false, strict: false, can_stop: None }
            }
            Command::Groups(options) => Tree::Groups { options, change: None },
            Command::Member(command) => Tree::Member(command.into()),
            Command::TransferLeader(options) => Tree::TransferLeader(options),
            Command::RaiseVersion(options) => Tree::RaiseVersion { options, of_app: false },
            Command::Snapshot(options) => Tree::Snapshot(options),
            Command::Backup(options) => Tree::Backup(options),
            Command::Restore(options) => Tree::Restore(options),
            Command::GoBack(options) => Tree::GoBack(options),
            Command::Doctor(options) => Tree::Doctor { options, entries: None, group: None },
            Command::Recover(options) => Tree::Recover { options, combine: false },
        })
    }
}
