//! [`Command`] has the commands of release 0.2.0. Applications match on it and construct its variants, so it
//! cannot gain variants or fields. It runs by converting into [`Commands`].

use clap::Subcommand;

use crate::exit::Failure;
use crate::options::{
    BackupOptions, DoctorOptions, GoBackOptions, GroupsOptions, HealthOptions, MemberCommand, RaiseOptions,
    RecoverOptions, RestoreOptions, SnapshotOptions, StatusOptions, TransferOptions,
};
use crate::{Commands, Program};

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
    Snapshot(SnapshotOptions),
    Backup(BackupOptions),
    Restore(RestoreOptions),
    GoBack(GoBackOptions),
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
