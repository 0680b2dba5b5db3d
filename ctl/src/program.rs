//! [`Program`] describes the program that offers the commands.

pub(crate) mod advice;

use std::path::PathBuf;
use std::sync::OnceLock;

use crate::serve::DEFAULT_NAME;
use crate::shell::for_a_shell;

/// The id of an argument that names a directory to work on, instead of endpoints.
pub(crate) const STOPPED_NODE: &str = "stopped_node";

/// This is not a field of [`Program`], because applications construct that with a struct literal.
static JOIN_ADVICE: OnceLock<&str> = OnceLock::new();

/// What the program [advises](Program::advise_to_join), if its nodes have no `--join`.
pub(crate) fn join_advice() -> Option<&'static str> {
    JOIN_ADVICE.get().copied()
}

/// Adds the final newline to `text`, unless it has one or is empty.
fn with_final_newline(text: String) -> String {
    if text.is_empty() || text.ends_with('\n') { text } else { text + "\n" }
}

/// Describes the program that offers the commands: everything that differs between `raftctl` and others.
#[derive(Clone, Copy, Debug)]
pub struct Program {
    /// The program's name.
    pub name: &'static str,
    /// The default endpoints, separated by commas. Without them, `--endpoints` is required.
    pub endpoints: Option<&'static str>,
    /// The environment variables that supply options missing from the command line.
    pub environment: Environment,
    /// Returns the text that tells operators how to start a restored or recovered node. A missing final
    /// newline is added.
    ///
    /// Put each command on a line of its own, indented by two spaces. If the cluster requires a token and the
    /// program's `serve` command has `--token-file`, that option is added to the lines with `serve` or `--join`.
    pub start: fn(&Restored) -> String,
}

/// The only node of a cluster that was just restored or recovered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Restored {
    /// The id of the node.
    pub id: u64,
    /// Its directory.
    pub data: PathBuf,
    /// The address at which other nodes and clients reach it.
    pub address: String,
    /// The name of its cluster.
    pub cluster: String,
}

impl Restored {
    /// Returns the [instructions](Program::start) for a program whose nodes run as
    /// `PROGRAM serve ID DATA ID=HOST:PORT`, with the options `--existing`, `--join` and `--name`.
    pub fn how_to_serve(&self, program: &str) -> String {
        let id = self.id;
        let data = for_a_shell(&self.data.display().to_string());
        let address = for_a_shell(&self.address);
        let name = if self.cluster == DEFAULT_NAME {
            String::new()
        } else {
            format!(" --name {}", for_a_shell(&self.cluster))
        };
        format!(
            "Start it with\n  \
             {program} serve {id} {data} {id}={address} --existing{name}\n\
             and each of the other nodes on a new directory, with\n  \
             --join {address}{name}\n"
        )
    }
}

/// The names of environment variables.
#[derive(Clone, Copy, Debug)]
pub struct Environment {
    /// For `--endpoints`.
    pub endpoints: &'static str,
    /// For `--tls-cert`.
    pub tls_cert: &'static str,
    /// For `--tls-key`.
    pub tls_key: &'static str,
    /// For `--tls-ca`.
    pub tls_ca: &'static str,
    /// For `--token-file`.
    pub token_file: &'static str,
}

impl Program {
    /// Sets the advice for a program whose nodes have no `--join` flag. Wherever messages and help would
    /// suggest starting a node on a new directory with that flag, they give this `advice` instead, such as
    /// "start it on an empty directory with --member-of".
    ///
    /// Only the first call in a process has an effect. Make it before building the command line.
    pub fn advise_to_join(&self, advice: &'static str) {
        JOIN_ADVICE.get_or_init(|| advice);
    }

    /// Adds this program's default endpoints and environment variables to every command that contacts nodes.
    ///
    /// If `command` has all the admin [`Commands`](crate::Commands), messages from then on advise this program
    /// instead of `raftctl`.
    #[must_use]
    pub fn prepare(&self, command: clap::Command) -> clap::Command {
        advice::note_program(*self, &command);
        self.prepare_command(command)
    }

    fn prepare_command(&self, command: clap::Command) -> clap::Command {
        let has_argument = |id| command.get_arguments().any(|argument| argument.get_id() == id);
        let asks_nodes = has_argument("endpoints");
        let may_work_offline = has_argument(STOPPED_NODE);
        let command = command.mut_subcommands(|command| self.prepare_command(command));
        if asks_nodes {
            command.mut_args(|argument| self.prepare_argument(argument, may_work_offline))
        } else {
            command
        }
    }

    fn prepare_argument(&self, argument: clap::Arg, may_work_offline: bool) -> clap::Arg {
        let Environment { endpoints, tls_cert, tls_key, tls_ca, token_file } = self.environment;
        let variable = match argument.get_id().as_str() {
            "endpoints" => endpoints,
            "tls_cert" => tls_cert,
            "tls_key" => tls_key,
            "tls_ca" => tls_ca,
            "token_file" => token_file,
            _ => return argument,
        };
        let argument = argument.env(variable).hide_env_values(true);
        match (variable == endpoints, self.endpoints) {
            (true, Some(default)) => argument.default_value(default),
            (true, None) if may_work_offline => argument.required_unless_present(STOPPED_NODE),
            (true, None) => argument.required(true),
            _ => argument,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_missing_final_newline_is_added() {
        for (text, printed) in [("a\nb", "a\nb\n"), ("a\n", "a\n"), ("", "")] {
            assert_eq!(with_final_newline(text.to_owned()), printed);
        }
    }
}
