//! [`Commands`] has all commands of this release, and dispatches them.
//!
//! It wraps a private enum, which can therefore gain variants and flags.

use std::ops::Range;
use std::time::Duration;

use clap::{ArgMatches, FromArgMatches, Subcommand};
use openraft_node::StateOpener;

use crate::allow_deletions::{AllowDeletionsOptions, allow_deletions};
use crate::diagnostics::StatusView;
use crate::discard::{self, DiscardOptions};
use crate::doctor::entries;
use crate::drain::{self, DrainOptions};
use crate::exit::Failure;
use crate::health::{self, Scope};
use crate::members::{self, MemberTree};
use crate::move_group::{self, MoveOptions};
use crate::options::{
    BackupOptions, DoctorOptions, GoBackOptions, GroupsOptions, HealthOptions, RaiseOptions, RecoverOptions,
    RestoreOptions, SnapshotOptions, StatusOptions, TransferOptions,
};
use crate::program::Program;
use crate::rebuild_state::{RebuildStateOptions, rebuild_state};
use crate::recover_groups::{self, RecoverGroupsOptions};
use crate::report::{self, ReportOptions};
use crate::require_token::{self, RequireTokenOptions};
use crate::resize::{self, ResizeOptions};
use crate::resume::{self, ResumeOptions};
use crate::skip::{self, SkipOptions};
use crate::{backup, can_stop, doctor, go_back, groups, orders, recover};

/// The admin commands. Besides those of [`Command`](crate::Command), it has `allow-deletions`, `discard`, `drain`,
/// `rebuild-state`, `recover-groups`, `report`, `require-token`, `resume-cluster`, `skip-command`, `groups resize`, `groups move`,
/// `member replace`, `status --resources`, `status --top`, `status --usage`, `recover --combine`, `member remove --despite-groups`,
/// `raise-version --app`, `doctor --entries`, `health --cluster`, `health --can-stop` and `health --wait`.
#[derive(Debug)]
pub struct Commands(pub(crate) Tree);

// A variant without a doc comment takes its help from its options type. The help lists the variants in this
// order, so keep those for recovery together, from `Backup` to `ResumeCluster`.
/// Cluster administration commands.
#[derive(Debug, Subcommand)]
pub(crate) enum Tree {
    Status {
        #[command(flatten)]
        options: StatusOptions,
        #[command(flatten)]
        view: Box<StatusView>,
    },
    Health {
        #[command(flatten)]
        options: HealthOptions,
        /// Wait up to this many seconds for the check to pass, then report the result.
        #[arg(long, value_name = "SECONDS")]
        wait: Option<u32>,
        /// Report the health status of the whole cluster. Also fail if a group has had no leader for ten
        /// seconds, or a replica is quarantined.
        #[arg(long = "cluster", conflicts_with = "live")]
        whole_cluster: bool,
        /// With --cluster: also fail if a member is unreachable or catching up, a group has too few replicas,
        /// or replicas are moving.
        #[arg(long, requires = "whole_cluster")]
        strict: bool,
        /// Check only whether it is safe to stop this node now: each of its groups must keep a majority of
        /// voters that are running and up to date.
        #[arg(long, value_name = "ID", conflicts_with_all = ["live", "whole_cluster"])]
        can_stop: Option<u64>,
    },
    #[command(args_conflicts_with_subcommands = true)]
    Groups {
        #[command(flatten)]
        options: GroupsOptions,
        #[command(subcommand)]
        change: Option<Box<GroupsTree>>,
    },
    /// List and change the cluster's members.
    ///
    /// New nodes need no command: they are added when they join.
    #[command(subcommand)]
    Member(MemberTree),
    TransferLeader(TransferOptions),
    RaiseVersion {
        #[command(flatten)]
        options: RaiseOptions,
        /// Raise the application version instead, which enables the application's new commands.
        #[arg(long = "app")]
        of_app: bool,
    },
    GoBack(GoBackOptions),
    Snapshot(SnapshotOptions),
    Backup(BackupOptions),
    Restore(RestoreOptions),
    Doctor {
        #[command(flatten)]
        options: DoctorOptions,
        /// List log entries instead, without their data. Lists all of them, unless you pass
        /// --entries=FIRST..LAST
        #[arg(long, value_name = "FIRST..LAST", value_parser = entries::indexes)]
        #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "..")]
        entries: Option<Range<u64>>,
        /// With --entries: list this group's log instead of group 0's.
        #[arg(long, value_name = "NUMBER", requires = "entries")]
        group: Option<u64>,
    },
    Recover {
        #[command(flatten)]
        options: RecoverOptions,
        /// With --new-cluster: take each group from its most advanced directory. Only one directory is
        /// modified.
        #[arg(long, requires = "new_cluster", conflicts_with = "fill_from")]
        combine: bool,
    },
    RecoverGroups(RecoverGroupsOptions),
    Discard(DiscardOptions),
    RebuildState(RebuildStateOptions),
    SkipCommand(Box<SkipOptions>),
    ResumeCluster(ResumeOptions),
    Drain(DrainOptions),
    AllowDeletions(AllowDeletionsOptions),
    RequireToken(RequireTokenOptions),
    Report(ReportOptions),
}

// The subcommands of `groups`. At the top level, such common words would clash with an application's own.
#[derive(Debug, Subcommand)]
pub(crate) enum GroupsTree {
    Resize(ResizeOptions),
    Move(MoveOptions),
}

impl Commands {
    /// Runs the command.
    ///
    /// # Errors
    /// Fails if the command did not succeed, or if its outcome is unknown.
    pub async fn run(self, program: &Program) -> Result<(), Failure> {
        self.0.run(program, None).await
    }

    /// Like [`run`](Self::run), for a program that keeps its state on disk. With `opener`, `doctor` and
    /// `recover` read that state too, and `restore` [loads the backup into
    /// it](openraft_node::Restore::into_states).
    ///
    /// # Errors
    /// Like [`run`](Self::run).
    pub async fn run_with(self, program: &Program, opener: &StateOpener) -> Result<(), Failure> {
        self.0.run(program, Some(opener)).await
    }

    /// See [`Command::is_quiet`](crate::Command::is_quiet).
    pub fn is_quiet(&self) -> bool {
        matches!(
            self.0,
            Tree::Recover { combine: false, .. } | Tree::Restore(_) | Tree::Doctor { entries: None, .. }
        )
    }
}

impl Tree {
    async fn run(self, program: &Program, opener: Option<&StateOpener>) -> Result<(), Failure> {
        match self {
            Self::Status { options, view } => view.show(program.name, options).await,
            Self::Health { options, wait, whole_cluster, strict, can_stop } => {
                let wait = Duration::from_secs(wait.unwrap_or(0).into());
                if let Some(id) = can_stop {
                    return can_stop::check(options, id, wait).await;
                }
                let scope = match (whole_cluster, strict) {
                    (false, _) => Scope::Endpoints,
                    (true, false) => Scope::Cluster,
                    (true, true) => Scope::StrictCluster,
                };
                health::check_within(options, scope, wait).await
            }
            Self::Groups { options, change } => match change.map(|change| *change) {
                None => groups::groups(options).await,
                Some(GroupsTree::Resize(options)) => resize::resize(options).await,
                Some(GroupsTree::Move(options)) => move_group::move_group(options).await,
            },
            Self::Member(command) => members::run(command).await,
            Self::TransferLeader(options) => orders::transfer_leader(options).await,
            Self::RaiseVersion { options, of_app: false } => orders::raise_version(options).await,
            Self::RaiseVersion { options, of_app: true } => orders::raise_app_version(options).await,
            Self::Snapshot(options) => orders::snapshot(options).await,
            Self::Backup(options) => backup::backup(options).await,
            Self::Restore(options) => backup::restore_with(options, opener, program.start).await,
            Self::GoBack(options) => go_back::go_back(options).await,
            Self::Doctor { options, entries: None, .. } => doctor::examine(options, opener).await,
            Self::Doctor { options, entries: Some(indexes), group } => {
                entries::list(options, group.unwrap_or(0), indexes).await
            }
            Self::Recover { options, combine: false } => {
                recover::run(program.name, options.for_program(program), opener).await
            }
            Self::Recover { options, combine: true } => {
                recover::new_cluster(program, options, true, opener, &|_| Ok(())).await
            }
            Self::RequireToken(options) => require_token::require_token(options).await,
            Self::Drain(options) => drain::drain(options).await,
            Self::ResumeCluster(options) => resume::resume(options),
            Self::Report(options) => report::report(program.name, options).await,
            Self::RecoverGroups(options) => recover_groups::recover_groups(options).await,
            Self::Discard(options) => discard::discard(options).await,
            Self::RebuildState(options) => rebuild_state(options).await,
            Self::AllowDeletions(options) => allow_deletions(options).await,
            Self::SkipCommand(options) => skip::skip(*options).await,
        }
    }
}

impl Subcommand for Commands {
    fn augment_subcommands(program: clap::Command) -> clap::Command {
        Tree::augment_subcommands(program)
    }

    fn augment_subcommands_for_update(program: clap::Command) -> clap::Command {
        Tree::augment_subcommands_for_update(program)
    }

    fn has_subcommand(name: &str) -> bool {
        Tree::has_subcommand(name)
    }
}

impl FromArgMatches for Commands {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        Tree::from_arg_matches(matches).map(Self)
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        Self::from_arg_matches(matches).map(|chosen| *self = chosen)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Command;

    fn parser<T: Subcommand>() -> clap::Command {
        T::augment_subcommands(clap::Command::new("shop"))
    }

    fn parse<T: Subcommand>(line: &str) -> T {
        let words = ["shop"].into_iter().chain(line.split(' '));
        T::from_arg_matches(&parser::<T>().try_get_matches_from(words).unwrap()).unwrap()
    }

    #[test]
    fn a_released_command_converts_into_what_its_line_means_today() {
        for line in [
            "status --watch",
            "health --live",
            "groups --json",
            "member list",
            "member add a:1 --learner",
            "member remove 2 --force",
            "member promote 2",
            "transfer-leader --to 2",
            "raise-version --to 3",
            "snapshot",
            "backup file --stale",
            "restore file",
            "go-back dir",
            "doctor dir",
            "recover dir --new-cluster",
        ] {
            let converted = Commands::from(parse::<Command>(line));
            assert_eq!(format!("{converted:?}"), format!("{:?}", parse::<Commands>(line)));
        }
    }

    #[test]
    fn a_move_and_a_resize_take_one_order_at_a_time() {
        for line in [
            "move 1",
            "move 1 --from 2",
            "move 1 --to 2",
            "move 1 --leader 2 --to 3",
            "move 1 --leader 2 --release",
            "resize 0",
            "resize 16385",
            "resize 2 --stop",
            "--json resize 2",
        ] {
            let words = ["shop", "groups"].into_iter().chain(line.split(' '));
            assert!(parser::<Commands>().try_get_matches_from(words).is_err(), "{line}");
        }
    }

    #[test]
    fn a_program_keeps_its_own_commands_with_common_names() {
        #[derive(Debug, Subcommand)]
        enum Shop {
            #[command(flatten)]
            Operate(Box<Commands>),
            Move,
            Resize,
            Top,
            Usage,
        }
        assert!(matches!(parse("top"), Shop::Top));
        assert!(matches!(parse("usage"), Shop::Usage));
        assert!(matches!(parse("move"), Shop::Move));
        assert!(matches!(parse("resize"), Shop::Resize));
        let Shop::Operate(command) = parse("groups resize 2") else { panic!("not an operator's command") };
        assert!(matches!(command.0, Tree::Groups { change: Some(_), .. }));
    }

    #[test]
    fn both_parsers_give_the_same_help_for_what_both_have() {
        fn compare(old: &clap::Command, new: &clap::Command) {
            assert_eq!((old.get_about(), old.get_long_about()), (new.get_about(), new.get_long_about()));
            for (old, new) in old.get_arguments().zip(new.get_arguments()) {
                assert_eq!((old.get_id(), old.get_help()), (new.get_id(), new.get_help()));
            }
            old.get_subcommands().zip(new.get_subcommands()).for_each(|(old, new)| compare(old, new));
        }
        compare(&parser::<Command>(), &parser::<Commands>());
        let doctor = parser::<Commands>().find_subcommand("doctor").unwrap().get_about().unwrap().to_string();
        assert!(doctor.starts_with("Check the directories"), "{doctor}");
        parser::<Commands>().debug_assert();
    }
}
