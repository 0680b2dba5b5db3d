//! `Commands`: all commands of this release.
//!
//! Programs match on [`Command`] and build its variants, so it gains neither variants nor fields. What came
//! later is added to its command line here.

use std::time::Duration;

use clap::{Arg, ArgAction, ArgMatches, Args, FromArgMatches, Subcommand};
use openraft_node::StateOpener;

use crate::discard::{self, DiscardOptions};
use crate::doctor::entries;
use crate::drain::{self, DrainOptions};
use crate::exit::Failure;
use crate::health::{self, Scope};
use crate::options::{DoctorOptions, HealthOptions, MemberCommand, RaiseOptions, RecoverOptions};
use crate::recover_groups::{self, RecoverGroupsOptions};
use crate::replace::{self, ReplaceOptions};
use crate::report::{self, ReportOptions};
use crate::require_token::{self, RequireTokenOptions};
use crate::resume::{self, ResumeOptions};
use crate::{Command, Program, doctor, members, orders, recover};

const WHOLE_CLUSTER: &str = "whole_cluster";
const STRICT: &str = "strict";
const WAIT: &str = "wait";
const COMBINE: &str = "combine";
const OF_APP: &str = "of_app";
const DESPITE_GROUPS: &str = "despite_groups";

/// An operator's commands: those of [`Command`], and `discard`, `drain`, `recover-groups`, `report`, `require-token`,
/// `resume-cluster`, `member replace`, `recover --combine`, `member remove --despite-groups`, `raise-version --app`, `doctor --entries`,
/// `health --cluster` and `health --wait`.
#[derive(Debug)]
pub struct Commands(ParsedCommand);

#[derive(Debug)]
enum ParsedCommand {
    Health(HealthOptions, Scope, Duration),
    Entries(DoctorOptions, entries::Wanted),
    Report(ReportOptions),
    RemoveDespiteGroups(MemberCommand),
    RaiseAppVersion(RaiseOptions),
    Replace(ReplaceOptions),
    Discard(DiscardOptions),
    Drain(DrainOptions),
    RecoverGroups(RecoverGroupsOptions),
    Combine(RecoverOptions),
    RequireToken(RequireTokenOptions),
    Resume(ResumeOptions),
    Other(Command),
}

impl Commands {
    /// Carries it out.
    ///
    /// # Errors
    /// Why it was not done, or not with certainty.
    pub async fn run(self, program: &Program) -> Result<(), Failure> {
        match self.0 {
            ParsedCommand::Health(options, scope, wait) => health::check_within(options, scope, wait).await,
            ParsedCommand::Entries(options, wanted) => entries::list(options, wanted).await,
            ParsedCommand::Report(options) => report::report(program.name, options).await,
            ParsedCommand::RemoveDespiteGroups(command) => {
                members::run(command, members::Groups::Ignore).await
            }
            ParsedCommand::RaiseAppVersion(options) => orders::raise_app_version(options).await,
            ParsedCommand::Replace(options) => replace::replace(options).await,
            ParsedCommand::Discard(options) => discard::discard(options).await,
            ParsedCommand::Drain(options) => drain::drain(options).await,
            ParsedCommand::RecoverGroups(options) => recover_groups::recover_groups(options).await,
            ParsedCommand::Combine(options) => {
                recover::new_cluster(program, options, true, None, &|_| Ok(())).await
            }
            ParsedCommand::RequireToken(options) => require_token::require_token(options).await,
            ParsedCommand::Resume(options) => resume::resume(options),
            ParsedCommand::Other(command) => command.run(program).await,
        }
    }

    /// Like [`run`](Self::run), for a program that keeps its state on disk. With `opener`, `doctor` and `recover`
    /// read that state too.
    ///
    /// # Errors
    /// Like [`run`](Self::run).
    pub async fn run_with(self, program: &Program, opener: &StateOpener) -> Result<(), Failure> {
        match self.0 {
            ParsedCommand::Other(Command::Doctor(options)) => doctor::examine(options, Some(opener)).await,
            ParsedCommand::Other(Command::Recover(options)) => {
                recover::run(program.name, options.of(program), Some(opener)).await
            }
            ParsedCommand::Combine(options) => {
                recover::new_cluster(program, options, true, Some(opener), &|_| Ok(())).await
            }
            other => Self(other).run(program).await,
        }
    }

    /// See [`Command::is_quiet`].
    pub fn is_quiet(&self) -> bool {
        matches!(&self.0, ParsedCommand::Other(command) if command.is_quiet())
    }
}

fn flag(id: &'static str, long: &'static str, help: &'static str) -> Arg {
    Arg::new(id).long(long).help(help).action(ArgAction::SetTrue)
}

/// Changes the subcommand `name`, which keeps its place in the help.
fn change(parent: clap::Command, name: &str, change: fn(clap::Command) -> clap::Command) -> clap::Command {
    parent.mut_subcommands(|command| if command.get_name() == name { change(command) } else { command })
}

fn with_additions(program: clap::Command) -> clap::Command {
    let program = program.subcommand(require_token::command()).subcommand(drain::command());
    let program = program.subcommand(resume::command());
    let program =
        change(program.subcommand(report::command()), "doctor", |doctor| doctor.args(entries::arguments()));
    let program = change(program.subcommand(recover_groups::command()), "recover", |recover| {
        let help = "With --new-cluster: take each group from the directory that has most of it. Only one directory is changed";
        recover.arg(flag(COMBINE, "combine", help).requires("new_cluster").conflicts_with("fill_from"))
    });
    let program = change(program, "health", |health| {
        let help = "Give a verdict on the whole cluster. Also fail if a group has had no leader for ten seconds, or a node takes no part in one of its groups";
        let strict = "With --cluster: also fail while a member is silent, a group has too few replicas, or replicas move";
        let wait = Arg::new(WAIT).long(WAIT).value_name("SECONDS").value_parser(clap::value_parser!(u32));
        health
            .arg(
                wait.help(
                    "Wait until all is healthy, for so many seconds at most. Then check as without this",
                ),
            )
            .arg(flag(WHOLE_CLUSTER, "cluster", help).conflicts_with("live"))
            .arg(flag(STRICT, "strict", strict).requires(WHOLE_CLUSTER))
    });
    let program = change(program, "raise-version", |raise| {
        raise.arg(flag(
            OF_APP,
            "app",
            "Raise the version of the application instead, so that its new commands are accepted",
        ))
    });
    let discard = DiscardOptions::augment_args(clap::Command::new("discard")).about(discard::ABOUT);
    let program =
        program.subcommand(discard.long_about(format!("{}.\n\n{}", discard::ABOUT, discard::DETAILS)));
    change(program, "member", |member| {
        let member = change(member, "remove", |remove| {
            let help = "Remove the node even if a group then has no majority of voters that answer. Its data may be lost";
            remove.arg(flag(DESPITE_GROUPS, "despite-groups", help))
        });
        let replace = ReplaceOptions::augment_args(clap::Command::new("replace"));
        member.subcommand(replace.about(replace::ABOUT).long_about(format!(
            "{}.\n\n{}",
            replace::ABOUT,
            replace::details()
        )))
    })
}

impl Subcommand for Commands {
    fn augment_subcommands(program: clap::Command) -> clap::Command {
        with_additions(Command::augment_subcommands(program))
    }

    fn augment_subcommands_for_update(program: clap::Command) -> clap::Command {
        with_additions(Command::augment_subcommands_for_update(program))
    }

    fn has_subcommand(name: &str) -> bool {
        ["discard", drain::NAME, recover_groups::NAME, report::NAME, require_token::NAME, resume::NAME]
            .contains(&name)
            || Command::has_subcommand(name)
    }
}

impl FromArgMatches for Commands {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        if let Some(replace) = matches_of(matches, &["member", "replace"]) {
            return ReplaceOptions::from_arg_matches(replace)
                .map(|options| Self(ParsedCommand::Replace(options)));
        }
        if let Some(discard) = matches_of(matches, &["discard"]) {
            return DiscardOptions::from_arg_matches(discard)
                .map(|options| Self(ParsedCommand::Discard(options)));
        }
        if let Some(drain) = matches_of(matches, &[drain::NAME]) {
            return DrainOptions::from_arg_matches(drain).map(|options| Self(ParsedCommand::Drain(options)));
        }
        if let Some(recover) = matches_of(matches, &[recover_groups::NAME]) {
            return RecoverGroupsOptions::from_arg_matches(recover)
                .map(|it| Self(ParsedCommand::RecoverGroups(it)));
        }
        if let Some(require) = matches_of(matches, &[require_token::NAME]) {
            return RequireTokenOptions::from_arg_matches(require)
                .map(|options| Self(ParsedCommand::RequireToken(options)));
        }
        if let Some(resume) = matches_of(matches, &[resume::NAME]) {
            return ResumeOptions::from_arg_matches(resume).map(|it| Self(ParsedCommand::Resume(it)));
        }
        if let Some(report) = matches_of(matches, &[report::NAME]) {
            return ReportOptions::from_arg_matches(report)
                .map(|options| Self(ParsedCommand::Report(options)));
        }
        let wait = matches_of(matches, &["health"]).and_then(|health| health.get_one::<u32>(WAIT));
        let is_set =
            |path: &[&str], id| matches_of(matches, path).is_some_and(|matches| matches.get_flag(id));
        Ok(Self(match Command::from_arg_matches(matches)? {
            Command::Health(options) if is_set(&["health"], WHOLE_CLUSTER) || wait.is_some() => {
                let scope = match (is_set(&["health"], WHOLE_CLUSTER), is_set(&["health"], STRICT)) {
                    (false, _) => Scope::Endpoints,
                    (true, false) => Scope::Cluster,
                    (true, true) => Scope::WholeCluster,
                };
                ParsedCommand::Health(
                    options,
                    scope,
                    Duration::from_secs(wait.map_or(0, |seconds| (*seconds).into())),
                )
            }
            Command::Doctor(options)
                if let Some(wanted) = matches_of(matches, &["doctor"]).and_then(entries::Wanted::of) =>
            {
                ParsedCommand::Entries(options, wanted)
            }
            Command::Member(command) if is_set(&["member", "remove"], DESPITE_GROUPS) => {
                ParsedCommand::RemoveDespiteGroups(command)
            }
            Command::RaiseVersion(options) if is_set(&["raise-version"], OF_APP) => {
                ParsedCommand::RaiseAppVersion(options)
            }
            Command::Recover(options) if is_set(&["recover"], COMBINE) => ParsedCommand::Combine(options),
            command => ParsedCommand::Other(command),
        }))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        Self::from_arg_matches(matches).map(|chosen| *self = chosen)
    }
}

/// The arguments of the subcommand at `path`, if that one was chosen.
pub(crate) fn matches_of<'a>(matches: &'a ArgMatches, path: &[&str]) -> Option<&'a ArgMatches> {
    path.iter().try_fold(matches, |matches, name| {
        matches.subcommand().filter(|(chosen, _)| chosen == name).map(|(_, matches)| matches)
    })
}
