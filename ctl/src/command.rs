//! `Command`: the commands of release 0.2.0. Programs match on it and build its variants, so it gains neither variants nor
//! fields. It is carried out as a part of [`Commands`].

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
    /// Carries it out.
    ///
    /// # Errors
    /// Why it was not done, or not with certainty.
    pub async fn run(self, program: &Program) -> Result<(), Failure> {
        Commands::from(self).run(program).await
    }

    /// Whether it says everything on standard output, so that the library's log needs to show only warnings.
    pub fn is_quiet(&self) -> bool {
        matches!(self, Self::Recover(_) | Self::Restore(_) | Self::Doctor(_))
    }
}
