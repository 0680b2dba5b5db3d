//! `Program`: whose commands they are.

use std::path::PathBuf;
use std::sync::OnceLock;

/// It is no field of [`Program`], because programs write that as a literal.
static JOIN_ADVICE: OnceLock<&str> = OnceLock::new();

/// What the program [advises](Program::advise_to_join), if its nodes have no `--join`.
pub(crate) fn join_advice() -> Option<&'static str> {
    JOIN_ADVICE.get().copied()
}

/// Adds the final newline to `text`, unless it has one or is empty.
pub(crate) fn with_final_newline(text: String) -> String {
    if text.is_empty() || text.ends_with('\n') { text } else { text + "\n" }
}

/// The program whose commands these are: what differs between `raftctl` and others.
#[derive(Clone, Copy, Debug)]
pub struct Program {
    /// What it is called.
    pub name: &'static str,
    /// The nodes that are asked if none are given, with commas between them. If there are none, the option is
    /// required.
    pub endpoints: Option<&'static str>,
    /// The variables from which it takes options that are not given.
    pub environment: Environment,
    /// Returns the text that tells operators how to start a restored or recovered node. A missing final
    /// newline is added.
    pub start: fn(&Restored) -> String,
}

/// The only node of a new cluster, which was restored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Restored {
    /// The id of the node.
    pub id: u64,
    /// Its directory.
    pub data: PathBuf,
    /// Where others find it.
    pub address: String,
    /// The name of its cluster.
    pub cluster: String,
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
    /// For a program whose nodes have no `--join`: where messages and help advise starting a node on a new directory with that
    /// flag, they give this `advice` instead, such as "start it on an empty directory with --member-of".
    ///
    /// The first call counts, for the whole process. Make it before the command line is built.
    pub fn advise_to_join(&self, advice: &'static str) {
        JOIN_ADVICE.get_or_init(|| advice);
    }

    /// Gives every command that asks nodes the default endpoints and the environment variables of this
    /// program.
    #[must_use]
    pub fn prepare(&self, command: clap::Command) -> clap::Command {
        let asks_nodes = command.get_arguments().any(|argument| argument.get_id() == "endpoints");
        let command = command.mut_subcommands(|command| self.prepare(command));
        if asks_nodes { command.mut_args(|argument| self.prepare_argument(argument)) } else { command }
    }

    fn prepare_argument(&self, argument: clap::Arg) -> clap::Arg {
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
