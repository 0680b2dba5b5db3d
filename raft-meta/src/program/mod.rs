//! The `raft-meta` binary. With etcd-style flags it runs a member, and with a subcommand it is an admin tool.
//!
//! # Layout
//!
//! - `flags`: etcd's flags and variables, and which of them are used, ignored or refused.
//!   `config_file`: the same settings in a file, which `yaml` parses.
//! - `options`: interprets the flags. `certificates`: the TLS flags. `listen`: binds the addresses.
//! - `member`: the process of a member. `directory`: the files beside its store. `place`: the id under which it
//!   joins. `origin`: how its cluster began. `split_brain`: when it must not serve. `demo`: three local members.
//!   `takeover`: starts on a directory that `etcdutl` restored. `token_uses`: saves when tokens were last used.
//!   `clocks`: warns if they differ. `etcd_files`: what etcd has in the directory. `etcd_guard`: keeps etcd out of it.
//! - `restore`: creates a cluster from a backup, or from an etcd snapshot, which `database_file` reads.
//!   `recover`: creates one from the remains of the old cluster.
#![allow(clippy::disallowed_methods)] // Processes keep real time.

mod certificates;
mod clocks;
mod config_file;
mod database_file;
mod demo;
mod directory;
mod etcd_files;
mod etcd_guard;
mod flags;
mod listen;
mod member;
mod options;
mod origin;
mod place;
mod recover;
mod restore;
mod split_brain;
mod takeover;
mod token_uses;
mod yaml;

use std::ffi::OsString;
use std::process::ExitCode;

use clap::Subcommand;
use openraft_ctl::exit::Failure;
use openraft_ctl::serve::{Service, with_two_dashes};
use openraft_ctl::{Commands, Diagnostics, Environment, Program};
use openraft_node::{Opening, StateOpener};

pub(crate) use self::flags::Flags;
pub(crate) use self::options::Options;
pub use self::options::member_id;
use crate::api::ETCD_VERSION;
use crate::server::Settings;
use crate::store::Store;

const PROGRAM: Program = Program {
    name: "raft-meta",
    endpoints: Some("127.0.0.1:2380"),
    environment: Environment {
        endpoints: "RAFT_META_ENDPOINTS",
        tls_cert: "RAFT_META_TLS_CERT",
        tls_key: "RAFT_META_TLS_KEY",
        tls_ca: "RAFT_META_TLS_CA",
        token_file: "RAFT_META_TOKEN_FILE",
    },
    start: restore::how_to_start,
};

#[derive(Subcommand)]
enum Tool {
    /// Run three members on this machine, until Ctrl-C.
    Demo(demo::DemoOptions),
    #[command(flatten)]
    Operator(Commands),
    #[command(flatten)]
    Diagnostics(Diagnostics),
}

fn command_line() -> clap::Command {
    PROGRAM.advise_to_join(
        "add the member with `etcdctl member add`, and start it on an empty directory with --initial-cluster-state existing",
    );
    let command = Tool::augment_subcommands(flags::declare(clap::Command::new(PROGRAM.name)))
        .about("A metadata server that implements etcd's v3 API. Without a command, it runs a member.")
        .after_help(
            "Each flag can also be set by an environment variable, such as ETCD_DATA_DIR for --data-dir. \
             etcd's tuning flags are ignored with a warning, and its other flags are refused. Commands \
             connect to the members' peer addresses. Wherever they take a member id, they also accept a name \
             or etcdctl's hexadecimal id.",
        )
        .version(env!("CARGO_PKG_VERSION"))
        .long_version(Box::leak(
            format!("{}\netcd Version: {ETCD_VERSION}", env!("CARGO_PKG_VERSION")).into_boxed_str(),
        ) as &str)
        .mut_subcommand("require-token", |command| command.hide(true))
        .args_conflicts_with_subcommands(true);
    PROGRAM.prepare(restore::declare(command))
}

/// Runs the program with the arguments and the environment of this process.
#[tokio::main]
pub async fn main() -> ExitCode {
    crate::server::install_cryptography();
    run(std::env::args_os()).await.map_or_else(|failure| failure.end(PROGRAM.name), |()| ExitCode::SUCCESS)
}

async fn run(arguments: impl Iterator<Item = OsString>) -> Result<(), Failure> {
    let command = command_line();
    let arguments = openraft_ctl::with_ids(&command, with_two_dashes(arguments, flags::long_name)).await?;
    let mut service = Service::parse(command, "RAFT_META_SERVE_", arguments);
    let matches = service.matches();
    if matches.subcommand().is_none() {
        let variables = std::env::vars_os()
            .map(|(name, value)| (name.to_string_lossy().into_owned(), value.to_string_lossy().into_owned()));
        let flags = Flags::read(matches, variables, config_file::read).map_err(Failure::Usage)?;
        let options = Options::of(&flags, listen::is_same_place).map_err(Failure::Usage)?;
        if flags.logs_json {
            service.prefer_json_logs();
        }
        service.start_logs(options.log_level);
        for warning in &flags.warnings {
            tracing::warn!("{warning}");
        }
        return member::run(options, &service).await;
    }
    service.start_logs("warn");
    if matches.subcommand_matches("require-token").is_some_and(|matches| !matches.get_flag("off")) {
        return Err(Failure::error(
            "raft-meta members do not use a token. To restrict access, use peer TLS: --peer-cert-file, \
             --peer-key-file and --peer-trusted-ca-file",
        ));
    }
    if let Some((name @ ("restore" | "import"), matches)) = matches.subcommand() {
        return restore::run(name == "import", matches).await;
    }
    let opener =
        StateOpener::new(|opening: &Opening| Store::open(opening, Settings::default().cache_bytes, None));
    if let Some(("recover", matches)) = matches.subcommand()
        && matches.get_flag("new_cluster")
    {
        return recover::run(matches, &opener).await;
    }
    match service.options() {
        Tool::Demo(options) => demo::run(options).await,
        Tool::Operator(command) => command.run_with(&PROGRAM, &opener).await,
        Tool::Diagnostics(command) => command.run().await,
    }
}

/// Runs a member with these flags as a program of a simulation, until it fails.
#[cfg(feature = "fuzzing")]
pub(crate) async fn run_simulated(line: &str) -> Result<(), String> {
    let (options, _warnings) = understand(line, &[])?;
    let running =
        async { member::Process::open(options).await?.run(openraft_ctl::serve::Stop::never()).await };
    running.await.map_err(|failure| failure.to_string())
}

/// Parses a command line and an environment as a member would. The value of `--config-file` is taken as the
/// file's content.
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) fn understand(line: &str, variables: &[(&str, &str)]) -> Result<(Options, Vec<String>), String> {
    let arguments =
        with_two_dashes([PROGRAM.name].into_iter().chain(line.split_whitespace()), flags::long_name);
    let matches = flags::declare(clap::Command::new(PROGRAM.name))
        .try_get_matches_from(arguments)
        .map_err(|error| error.to_string())?;
    let flags = Flags::read(
        &matches,
        variables.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())),
        |text| config_file::parse(text, "the file"),
    )?;
    if let Some(refusal) = &flags.force_refusal {
        return Err(refusal.clone());
    }
    Ok((Options::of(&flags, |_, _| false)?, flags.warnings))
}
