//! Makes the commands in a message runnable as they are printed.
//!
//! A node does not know which program an operator uses, or how it connects. So its messages advise `raftctl COMMAND`,
//! in backticks, and this module fills in the rest before they are shown. JSON output and logs keep the node's words.

use std::ffi::OsStr;

use parking_lot::Mutex;

use super::{Program, Restored, with_final_newline};
use crate::options::ClusterOptions;
use crate::shell::for_a_shell;

/// The program that the library's messages name.
const RAFTCTL: &str = "raftctl";
/// Added to a start command if the node needs a token. The client's own token file may have the wrong role for a node.
const TOKEN_OPTION: &str = "--token-file TOKEN_FILE";

/// `None` unless this process offers the admin commands. It is global, because released functions that print have no
/// parameter for it.
static INVOCATION: Mutex<Option<Invocation>> = Mutex::new(None);

/// How the operator runs admin commands.
struct Invocation {
    program: Program,
    /// The commands that contact nodes.
    online_commands: Vec<String>,
    /// The options that those commands need to reach the same cluster as this one, each after a space.
    endpoints: String,
    credentials: String,
    /// Whether the program's `serve` command has `--token-file`.
    serves_with_token_file: bool,
}

impl Invocation {
    /// Returns `None` if the command line lacks some of the admin commands, so that operators need `raftctl`.
    fn of(program: Program, command_line: &clap::Command) -> Option<Self> {
        // `Commands` has this one, and the older `Command` does not.
        command_line.find_subcommand("recover-groups")?;
        let online_commands = command_line.get_subcommands().filter(|command| contacts_nodes(command));
        let serve = command_line.find_subcommand("serve");
        Some(Self {
            program,
            online_commands: online_commands.map(|command| command.get_name().to_owned()).collect(),
            endpoints: String::new(),
            credentials: String::new(),
            serves_with_token_file: serve.is_some_and(|serve| has_option(serve, "token-file")),
        })
    }

    fn complete_commands(&self, text: &str) -> String {
        let mut completed = String::new();
        let mut rest = text;
        while let Some((before, after)) = rest.split_once('`')
            && let Some((quoted, after)) = after.split_once('`')
        {
            completed.extend([before, "`", &self.complete(quoted), "`"]);
            rest = after;
        }
        completed + rest
    }

    /// Returns `quoted` unchanged unless it is an admin command.
    fn complete(&self, quoted: &str) -> String {
        let name = self.program.name;
        let arguments = match quoted.split_once(' ') {
            Some((program, arguments)) if program == RAFTCTL || program == name => arguments,
            _ => return quoted.to_owned(),
        };
        let words: Vec<&str> = arguments.split(' ').collect();
        let is_online =
            self.online_commands.iter().any(|command| command == words[0]) && !words.contains(&"--dir");
        if !is_online {
            return format!("{name} {arguments}");
        }
        // A node that is outside its cluster advises commands for other endpoints than its own.
        let endpoints = if words.contains(&"--endpoints") { "" } else { self.endpoints.as_str() };
        format!("{name} {arguments}{endpoints}{}", self.credentials)
    }
}

fn has_option(command: &clap::Command, long: &str) -> bool {
    command.get_arguments().any(|argument| argument.get_long() == Some(long))
}

fn contacts_nodes(command: &clap::Command) -> bool {
    has_option(command, "endpoints") || command.get_subcommands().any(contacts_nodes)
}

/// Notes that this process is `program`, with this command line.
pub(super) fn note_program(program: Program, command_line: &clap::Command) {
    *INVOCATION.lock() = Invocation::of(program, command_line);
}

/// Notes how the running command reaches its cluster.
pub(crate) fn note_connection(cluster: &ClusterOptions) {
    if let Some(invocation) = INVOCATION.lock().as_mut() {
        invocation.endpoints = endpoints_option(&invocation.program, cluster);
        invocation.credentials = credential_options(&invocation.program, cluster);
    }
}

/// Returns nothing if the next command would get the same endpoints from a default or from the environment.
fn endpoints_option(program: &Program, cluster: &ClusterOptions) -> String {
    let endpoints = cluster.endpoints.join(",");
    let from_environment = std::env::var(program.environment.endpoints).ok();
    if from_environment.as_deref().or(program.endpoints) == Some(endpoints.as_str()) {
        return String::new();
    }
    format!(" --endpoints {}", for_a_shell(&endpoints))
}

/// Leaves out those that the next command would get from the environment.
fn credential_options(program: &Program, cluster: &ClusterOptions) -> String {
    let mut options = String::new();
    for given in cluster.access.files(&program.environment) {
        if std::env::var_os(given.variable).as_deref() != Some(OsStr::new(given.path)) {
            options += &format!(" {} {}", given.option, for_a_shell(&given.path.display().to_string()));
        }
    }
    if cluster.access.trusts_anyone() {
        options += " --tls-trust-anyone";
    }
    options
}

/// The name of the program that runs admin commands.
pub(crate) fn admin_program() -> &'static str {
    INVOCATION.lock().as_ref().map_or(RAFTCTL, |invocation| invocation.program.name)
}

/// Gives each admin command that `text` has in backticks this program's name, and the options that reach the cluster.
pub(crate) fn complete_commands(text: &str) -> String {
    INVOCATION
        .lock()
        .as_ref()
        .map_or_else(|| text.to_owned(), |invocation| invocation.complete_commands(text))
}

/// Returns the instructions that `start` gives for `node`, with the token if its cluster requires one.
pub(crate) fn how_to_start(
    node: &Restored,
    requires_token: bool,
    start: impl Fn(&Restored) -> String,
) -> String {
    let instructions = with_final_newline(start(node));
    if !requires_token {
        return instructions;
    }
    let has_option = INVOCATION.lock().as_ref().is_some_and(|invocation| invocation.serves_with_token_file);
    let with_option = with_token_option(&instructions);
    if has_option && with_option != instructions {
        with_option + "The cluster requires a token: replace TOKEN_FILE with the nodes' token file.\n"
    } else {
        instructions + "The cluster requires a token, so a node does not start without one.\n"
    }
}

/// Adds the option to each indented line that starts a node.
fn with_token_option(instructions: &str) -> String {
    let mut text = String::new();
    for line in instructions.lines() {
        let starts_node = line.split(' ').any(|word| word == "serve" || word == "--join");
        let is_whole_command = line.starts_with("  ") && !line.ends_with('\\');
        text += line;
        if starts_node && is_whole_command && !line.contains("--token-file") {
            text.extend([" ", TOKEN_OPTION]);
        }
        text.push('\n');
    }
    text
}

#[cfg(test)]
mod tests {
    use clap::Subcommand;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;
    use crate::{Command, Commands, Environment};

    const SHOP: Program = Program {
        name: "shop",
        endpoints: None,
        environment: Environment {
            endpoints: "E",
            tls_cert: "C",
            tls_key: "K",
            tls_ca: "A",
            token_file: "T",
        },
        start: |_| String::new(),
    };

    fn invocation() -> Invocation {
        let command_line = Commands::augment_subcommands(clap::Command::new("shop"));
        Invocation { endpoints: " -e a:1".to_owned(), ..Invocation::of(SHOP, &command_line).unwrap() }
    }

    #[test]
    fn only_a_command_that_contacts_nodes_gets_the_connection() {
        for (text, completed) in [
            ("run `raftctl member replace 3`.", "run `shop member replace 3 -e a:1`."),
            (
                "`shop raise-version` or `raftctl drain 2`",
                "`shop raise-version -e a:1` or `shop drain 2 -e a:1`",
            ),
            ("`raftctl drain 2 --endpoints OTHER`", "`shop drain 2 --endpoints OTHER`"),
            ("`raftctl recover DIR`", "`shop recover DIR`"),
            ("`raftctl skip-command --dir DIR`", "`shop skip-command --dir DIR`"),
            (
                "`etcdctl member add`, `status`, `raftctl drain",
                "`etcdctl member add`, `status`, `raftctl drain",
            ),
        ] {
            assert_eq!(invocation().complete_commands(text), completed);
        }
    }

    #[test]
    fn a_program_without_all_commands_leaves_the_advice_to_raftctl() {
        assert!(Invocation::of(SHOP, &Command::augment_subcommands(clap::Command::new("shop"))).is_none());
    }

    #[test]
    fn the_token_goes_into_commands_and_not_into_prose() {
        let instructions = "To serve it, run\n  shop serve 1\nand\n  --join a:1\n  shop serve \\\n";
        assert_eq!(
            with_token_option(instructions),
            format!(
                "To serve it, run\n  shop serve 1 {TOKEN_OPTION}\nand\n  --join a:1 {TOKEN_OPTION}\n  shop serve \\\n"
            )
        );
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Default::default() })]

        #[test]
        fn nothing_changes_but_the_name_and_the_connection(text in "(`|raftctl |drain|recover| |ä|\n){0,12}") {
            let completed = invocation().complete_commands(&text);
            prop_assert_eq!(completed.replace("shop", RAFTCTL).replace(" -e a:1", ""), text);
        }
    }
}
