//! `raftctl`: the admin commands for any cluster whose nodes run `openraft-node`.

use std::process::ExitCode;

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use clap_complete::Shell;
use openraft_ctl::exit::Failure;
use openraft_ctl::output::say;
use openraft_ctl::{Commands, Diagnostics, Environment, Program, with_ids};

const RAFTCTL: Program = Program {
    name: "raftctl",
    endpoints: None,
    environment: Environment {
        endpoints: "RAFTCTL_ENDPOINTS",
        tls_cert: "RAFTCTL_TLS_CERT",
        tls_key: "RAFTCTL_TLS_KEY",
        tls_ca: "RAFTCTL_TLS_CA",
        token_file: "RAFTCTL_TOKEN_FILE",
    },
    start: |node| {
        format!(
            "Start your application as node {} on this directory, at {}.\n\
             Use `existing()` or --existing, so that it refuses an empty directory.\n\
             Then have the other nodes join that address, each on a new directory.\n",
            node.id, node.address
        )
    },
};

/// Administer any cluster built with openraft-node.
#[derive(Debug, Parser)]
#[command(
    name = "raftctl",
    version,
    max_term_width = 80,
    after_help = "Specify the nodes with --endpoints or RAFTCTL_ENDPOINTS.\n\
                  A member can be identified by its id, its name or its hexadecimal id.\n\
                  Exit codes: 0 success; 1 failure; 2 usage error; 3 outcome unknown (the change may or may \
                  not have taken effect).\n\
                  Logs go to standard error; RUST_LOG sets their level (default warn)."
)]
struct Cli {
    #[command(subcommand)]
    command: RaftctlCommand,
}

#[derive(Debug, Subcommand)]
enum RaftctlCommand {
    #[command(flatten)]
    Operator(Commands),
    #[command(flatten)]
    Diagnostics(Diagnostics),
    /// Print a shell completion script.
    ///
    /// For bash: raftctl completions bash > ~/.local/share/bash-completion/completions/raftctl
    Completions {
        /// The shell to generate it for.
        shell: Shell,
    },
}

#[tokio::main]
async fn main() -> ExitCode {
    openraft_logs::start_blocking("warn");
    let command = RAFTCTL.prepare(Cli::command());
    let matches = match with_ids(&command, std::env::args_os().collect()).await {
        Ok(arguments) => command.get_matches_from(arguments),
        Err(failure) => return failure.end(RAFTCTL.name),
    };
    let cli = Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    let result = match cli.command {
        RaftctlCommand::Operator(command) => command.run(&RAFTCTL).await,
        RaftctlCommand::Diagnostics(command) => command.run().await,
        RaftctlCommand::Completions { shell } => completions(shell),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => failure.end(RAFTCTL.name),
    }
}

fn completions(shell: Shell) -> Result<(), Failure> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut RAFTCTL.prepare(Cli::command()), RAFTCTL.name, &mut script);
    say(script)
}
