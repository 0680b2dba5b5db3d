//! [`Service`] parses the command line of a program that runs a node, and fills in options from the
//! environment and a config file.

use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use clap::builder::PossibleValue;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Command, FromArgMatches, value_parser};
use clap_complete::Shell;
use openraft_logs::{Format, Levels};
use parking_lot::Mutex;

use super::settings_file::{self, Settings};
use super::signals::Stop;
use crate::output::say;

const SERVE: &str = "serve";
const CONFIG: &str = "config";
const LOG_LEVEL: &str = "log-level";
const LOG_FORMAT: &str = "log-format";
const COMPLETIONS: &str = "completions";
const RELOAD_INTERVAL: Duration = Duration::from_secs(5);

/// The command line of a program that runs a node.
///
/// The node's options are those of the `serve` subcommand, or the program's own if it has no such subcommand.
/// They gain `--config`, `--log-level` and `--log-format`. Each option can also be set in an environment
/// variable, or in the file that `--config` names: with the prefix `SHOP_`, `--token-file` is
/// `SHOP_TOKEN_FILE`, and `token-file = "…"` in the file. Flags override variables, which override the file.
/// An unknown name is an error, because it may be a misspelled security option.
///
/// A program with subcommands also gains `completions`.
#[derive(Debug)]
pub struct Service {
    matches: ArgMatches,
    file: Option<Arc<ConfigFile>>,
    prefers_json: bool,
}

/// The config file, which is reloaded while the node runs.
#[derive(Debug)]
struct ConfigFile {
    path: PathBuf,
    /// Whether the file controls the log level, because neither a flag nor a variable sets it.
    sets_level: bool,
    /// The names of the settings that the file may contain.
    names: Vec<String>,
    at_start: Settings,
    /// The result of the last read.
    last: Mutex<Result<Settings, String>>,
    levels: OnceLock<Levels>,
}

impl Service {
    /// Parses `arguments`, and the environment variables that begin with `prefix`. Like clap, this exits the
    /// process after printing help or an error. It also exits after printing completions.
    pub fn parse(command: Command, prefix: &str, arguments: impl IntoIterator<Item: Into<OsString>>) -> Self {
        let mut command = with_additions(command, prefix);
        let variables =
            std::env::vars_os().filter_map(|(name, value)| Some((name.into_string().ok()?, value)));
        let arguments = arguments.into_iter().map(Into::into).collect();
        let service =
            Self::try_parse(&command, prefix, arguments, variables).unwrap_or_else(|error| error.exit());
        if let Some((COMPLETIONS, matches)) = service.matches.subcommand() {
            let name = command.get_name().to_owned();
            let mut script = Vec::new();
            clap_complete::generate(
                *matches.get_one::<Shell>("shell").expect("it is required"),
                &mut command,
                name,
                &mut script,
            );
            std::process::exit(if say(script).is_ok() { 0 } else { 1 });
        }
        if service.log_format() == Format::Json {
            crate::exit::report_failures_as_json();
        }
        service
    }

    fn try_parse(
        command: &Command,
        prefix: &str,
        mut arguments: Vec<OsString>,
        variables: impl Iterator<Item = (String, OsString)>,
    ) -> Result<Self, clap::Error> {
        // Ignore errors in this first pass, because required options may come from the file.
        let given = command.clone().ignore_errors(true).try_get_matches_from(&arguments)?;
        let node = command.find_subcommand(SERVE);
        let given = match (node, given.subcommand()) {
            (Some(_), Some((SERVE, given))) => given,
            (None, None) => &given,
            _ => {
                return Ok(Self {
                    matches: command.clone().try_get_matches_from(arguments)?,
                    file: None,
                    prefers_json: false,
                });
            }
        };
        let (added, file) = additions(node.unwrap_or(command), given, prefix, variables)
            .map_err(|reason| clap::Error::raw(ErrorKind::InvalidValue, reason + "\n"))?;
        let has_additions = !added.flags.is_empty() || !added.positionals.is_empty();
        // Flags go right after `serve`, or after the program's name if there is no such subcommand.
        let position =
            1 + node.and_then(|_| arguments.iter().position(|argument| argument == SERVE)).unwrap_or(0);
        arguments.splice(position..position, added.flags);
        arguments.extend(added.positionals);
        let matches = command.clone().try_get_matches_from(arguments).map_err(|mut error| {
            if has_additions {
                let tip = other_sources_tip(file.as_ref(), prefix);
                error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
            }
            error
        })?;
        Ok(Self { matches, file: file.map(Arc::new), prefers_json: false })
    }

    /// Returns everything that was parsed.
    pub fn matches(&self) -> &ArgMatches {
        &self.matches
    }

    /// Converts the parsed command line into the program's own type.
    pub fn options<T: FromArgMatches>(&self) -> T {
        T::from_arg_matches(&self.matches).unwrap_or_else(|error| error.exit())
    }

    /// Starts logging with the filter from `--log-level`, `RUST_LOG` or `otherwise`, in that order of
    /// precedence. Later changes to the level in the config file take effect automatically.
    ///
    /// # Panics
    /// Panics if logging has already been started, or if `otherwise` is invalid.
    pub fn start_logs(&self, otherwise: &str) {
        let levels = openraft_logs::start_as(self.log_format(), otherwise);
        // Ignore an invalid filter. A program that defines this flag itself may accept other level names, and
        // has already translated them into `otherwise`.
        let _ = levels.set(self.text(LOG_LEVEL));
        if let Some(file) = self.file.clone() {
            file.levels.get_or_init(|| levels);
            std::thread::spawn(move || {
                loop {
                    std::thread::sleep(RELOAD_INTERVAL);
                    file.reload();
                }
            });
        }
    }

    /// Makes JSON the default for `--log-format`, for a program that has another source of settings. Call
    /// this before [`start_logs`](Self::start_logs).
    pub fn prefer_json_logs(&mut self) {
        self.prefers_json = true;
        if self.log_format() == Format::Json {
            crate::exit::report_failures_as_json();
        }
    }

    fn log_format(&self) -> Format {
        if self.text(LOG_FORMAT).map_or(self.prefers_json, |format| format == "json") {
            Format::Json
        } else {
            Format::Text
        }
    }

    /// The value of an option, if the chosen command has it.
    fn text(&self, id: &str) -> Option<&str> {
        let matches = self.matches.subcommand().map_or(&self.matches, |(_, matches)| matches);
        matches.try_get_one::<String>(id).ok().flatten().map(String::as_str)
    }

    /// Makes SIGHUP reload the config file immediately, if there is one. Call this after
    /// [`NodeAccess::reload_on_hangup`](super::NodeAccess::reload_on_hangup).
    pub fn reload_on_hangup(&self, stop: &mut Stop) {
        if let Some(file) = self.file.clone() {
            stop.also_reload_on_hangup(move || file.reload());
        }
    }
}

/// Whether an option protects the node. An empty value for one is an error rather than "unset", because a
/// template that fails to fill it in would otherwise open the node to everyone.
fn is_guard(name: &str) -> bool {
    name == CONFIG || name.starts_with("tls-") || name.starts_with("token")
}

impl ConfigFile {
    fn open(path: PathBuf, names: Vec<String>, sets_level: bool) -> Result<Self, String> {
        let mut file = Self {
            path,
            names,
            sets_level,
            at_start: Settings::new(),
            last: Mutex::new(Ok(Settings::new())),
            levels: OnceLock::new(),
        };
        file.at_start = file.read()?;
        *file.last.get_mut() = Ok(file.at_start.clone());
        Ok(file)
    }

    fn read(&self) -> Result<Settings, String> {
        let settings = settings_file::read(&self.path)?;
        let path = self.path.display();
        for (name, values) in &settings {
            if !self.names.contains(name) {
                return Err(format!(
                    "{path}: unknown setting {name}. Settings are named after the options in --help"
                ));
            } else if values.is_empty() && is_guard(name) {
                return Err(format!("{path}: {name} is empty: give it a value, or remove it"));
            }
        }
        Ok(settings)
    }

    fn reload(&self) {
        let mut last = self.last.lock();
        // A pipe can be read only once.
        if std::fs::metadata(&self.path).is_ok_and(|found| !found.is_file()) {
            return;
        }
        let before = std::mem::replace(&mut *last, self.read());
        let now = match &*last {
            same if *same == before => return,
            Ok(now) => now,
            Err(reason) => {
                return tracing::warn!(
                    reason,
                    "keeping the current settings; the next start will fail unless the config file is fixed"
                );
            }
        };
        for name in
            self.names.iter().filter(|name| *name != LOG_LEVEL && self.at_start.get(*name) != now.get(*name))
        {
            tracing::warn!(
                setting = name,
                "a setting changed in the config file; it takes effect at the next start"
            );
        }
        let level = now.get(LOG_LEVEL).map(|words| words.join(","));
        if self.sets_level
            && let Some(levels) = self.levels.get()
        {
            match levels.set(level.as_deref()) {
                Ok(()) => tracing::info!(log_level = level, "reloaded the config file"),
                Err(reason) => tracing::warn!(reason, "keeping the current log level"),
            }
        }
    }
}

/// Applies `change` to the command that runs the node.
fn change_node_command(command: Command, change: impl Fn(Command) -> Command) -> Command {
    match command.find_subcommand(SERVE) {
        // `mut_subcommand` would move it to the end of the help.
        Some(_) => command
            .mut_subcommands(|command| if command.get_name() == SERVE { change(command) } else { command }),
        None => change(command),
    }
}

/// Adds `--config`, `--log-level` and `--log-format` to the command that runs the node.
fn with_service_options(node: Command, prefix: &str) -> Command {
    let about_file = format!(
        "Also read options from this TOML file, with lines such as id = 1. Options can be set in \
         environment variables too, such as {prefix}LOG_LEVEL. Flags override variables, which override \
         the file"
    );
    let about_level = "The log filter, such as debug or info,openraft_core=debug. Changes in the config \
                       file apply without a restart";
    let additions = [
        Arg::new(CONFIG)
            .long(CONFIG)
            .value_name("FILE")
            .value_parser(value_parser!(PathBuf))
            .help(about_file),
        Arg::new(LOG_LEVEL)
            .long(LOG_LEVEL)
            .value_name("LEVELS")
            .value_parser(parse_log_filter)
            .help(about_level),
        Arg::new(LOG_FORMAT)
            .long(LOG_FORMAT)
            .value_name("FORMAT")
            .value_parser([PossibleValue::new("text").alias("console"), "json".into()])
            .help("The log format"),
    ];
    // The program may already have flags with these names.
    let additions: Vec<_> = additions
        .into_iter()
        .filter(|added| node.get_arguments().all(|existing| existing.get_long() != added.get_long()))
        .collect();
    node.args(additions)
}

fn parse_log_filter(filter: &str) -> Result<String, String> {
    openraft_logs::check(filter)?;
    Ok(filter.to_owned())
}

/// Adds the options and the subcommand that every service has.
fn with_additions(command: Command, prefix: &str) -> Command {
    let command = change_node_command(command, |node| with_service_options(node, prefix));
    if !command.has_subcommands() {
        return command;
    }
    let shell = Arg::new("shell")
        .required(true)
        .value_parser(value_parser!(Shell))
        .help("The shell to generate it for");
    command.subcommand(Command::new(COMPLETIONS).about("Print a shell completion script").arg(shell))
}

/// Reminds the user that an invalid option need not come from the command line.
fn other_sources_tip(file: Option<&ConfigFile>, prefix: &str) -> String {
    let mut sources = Vec::new();
    if let Some(file) = file {
        sources.push(file.path.display().to_string());
    }
    sources.push(format!("the variables {prefix}…"));
    format!("options also come from {}", sources.join(" and "))
}

/// The arguments that the environment and the config file add to the command line.
#[derive(Default)]
struct AddedArguments {
    flags: Vec<OsString>,
    positionals: Vec<OsString>,
}

/// Returns what the environment and the config file add to the options `given` to `node`, and that file.
fn additions(
    node: &Command,
    given: &ArgMatches,
    prefix: &str,
    variables: impl Iterator<Item = (String, OsString)>,
) -> Result<(AddedArguments, Option<ConfigFile>), String> {
    let mut settings = settings_from_environment(node, prefix, variables)?;
    let sets_level = !is_on_command_line(given, LOG_LEVEL) && !settings.contains_key(LOG_LEVEL);
    let path =
        given.get_one::<PathBuf>(CONFIG).cloned().or_else(|| Some(settings.get(CONFIG)?[0].clone().into()));
    let mut file = None;
    if let Some(path) = path {
        let names = node.get_arguments().map(setting_name).filter(|name| name != CONFIG).collect();
        let opened = ConfigFile::open(path, names, sets_level)?;
        // The variables come last, so they override the file.
        settings = opened.at_start.clone().into_iter().chain(settings).collect();
        file = Some(opened);
    }
    Ok((to_arguments(node, given, &settings)?, file))
}

fn setting_name(option: &Arg) -> String {
    option.get_long().map_or_else(|| option.get_id().as_str().replace('_', "-"), str::to_owned)
}

fn is_on_command_line(given: &ArgMatches, id: &str) -> bool {
    given.value_source(id) == Some(ValueSource::CommandLine)
}

/// Collects the settings in the `variables` that begin with `prefix`.
fn settings_from_environment(
    node: &Command,
    prefix: &str,
    variables: impl Iterator<Item = (String, OsString)>,
) -> Result<Settings, String> {
    let mut settings = Settings::new();
    for (variable, value) in variables {
        let Some(name) = variable.strip_prefix(prefix).map(|name| name.to_lowercase().replace('_', "-"))
        else {
            continue;
        };
        if value.is_empty() && is_guard(&name) {
            return Err(format!("the variable {variable} is empty: give it a value, or unset it"));
        } else if value.is_empty() {
            continue;
        } else if !node.get_arguments().any(|option| setting_name(option) == name) {
            return Err(format!("the variable {variable} matches no option: there is no --{name}"));
        }
        settings.insert(
            name,
            vec![value.into_string().map_err(|_| format!("the variable {variable} is not valid UTF-8"))?],
        );
    }
    Ok(settings)
}

/// Converts `settings` into arguments, except for the options that the command line already has.
fn to_arguments(node: &Command, given: &ArgMatches, settings: &Settings) -> Result<AddedArguments, String> {
    let mut added = AddedArguments::default();
    for option in node.get_arguments().filter(|option| !is_on_command_line(given, option.get_id().as_str())) {
        let name = setting_name(option);
        let Some(values) = settings.get(&name).filter(|values| !values.is_empty()) else { continue };
        match (option.get_action(), &*values.join(",")) {
            (_, value) if option.is_positional() => added.positionals.push(value.into()),
            (ArgAction::SetTrue, "true" | "1") => added.flags.push(format!("--{name}").into()),
            (ArgAction::SetTrue, "false" | "0") => {}
            (ArgAction::SetTrue, value) => {
                return Err(format!("{name} must be true or false, not {value:?}"));
            }
            (ArgAction::Append, _) => {
                added.flags.extend(values.iter().map(|value| format!("--{name}={value}").into()))
            }
            (_, value) => added.flags.push(format!("--{name}={value}").into()),
        }
    }
    Ok(added)
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory, Parser};

    use super::*;

    #[derive(Debug, Parser, PartialEq)]
    enum Shop {
        Serve {
            id: u64,
            #[arg(long)]
            data: String,
            #[arg(long, default_value_t = 7)]
            cache_mb: u64,
            #[arg(long, value_delimiter = ',')]
            join: Vec<String>,
            #[arg(long, requires = "join")]
            learner: bool,
        },
        Status,
    }

    fn parse(line: &str, variables: &[(&str, &str)], file: &str) -> Result<Shop, String> {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("shop.toml").display().to_string();
        std::fs::write(&path, file).unwrap();
        let arguments = line.split(' ').map(|word| word.replace("FILE", &path).into()).collect();
        let variables =
            variables.iter().map(|(name, value)| ((*name).to_owned(), value.replace("FILE", &path).into()));
        let parsed =
            Service::try_parse(&with_additions(Shop::command(), "SHOP_"), "SHOP_", arguments, variables);
        parsed.map(|service| service.options()).map_err(|error| error.to_string())
    }

    #[test]
    fn a_flag_comes_before_a_variable_and_that_before_the_file() {
        let file = "id = 1\ndata = 'file'\ncache_mb = 1\njoin = ['a:1', 'b:2']\nlearner = true";
        let serve = |id, data: &str, cache_mb, learner| {
            Ok(Shop::Serve {
                id,
                data: data.to_owned(),
                cache_mb,
                join: vec!["a:1".to_owned(), "b:2".to_owned()],
                learner,
            })
        };
        assert_eq!(parse("shop serve --config FILE", &[], file), serve(1, "file", 1, true));
        let variables = [
            ("SHOP_CONFIG", "FILE"),
            ("SHOP_DATA", "variable"),
            ("SHOP_CACHE_MB", "2"),
            ("SHOP_LEARNER", "false"),
        ];
        assert_eq!(parse("shop serve", &variables, file), serve(1, "variable", 2, false));
        assert_eq!(
            parse("shop serve --learner 3 --cache-mb 3", &variables, file),
            serve(3, "variable", 3, true)
        );
    }

    #[test]
    fn what_is_not_known_or_missing_is_refused_but_only_for_the_node() {
        for (line, variable, file, words) in [
            ("shop serve --config FILE", "", "tokenfile = 't'", "unknown setting tokenfile"),
            ("shop serve 1 --data d", "SHOP_TOKENFILE", "", "SHOP_TOKENFILE matches no option"),
            ("shop serve --config FILE", "", "id = 1", "--data"),
            ("shop serve 1 --data d --config FILE", "", "learner = 'yes'", "true or false"),
            ("shop serve 1 --data d --config FILE", "", "log-level = 'loud'", "is not a log level"),
            ("shop serve 1 --data d --config FILE.no", "", "", "No such file"),
            ("shop serve --config FILE", "", "id = 1\ndata = 'd'\nlearner = true", "also come from"),
            ("shop serve 1 --dta d", "", "", "--dta"),
            ("shop serve --help", "", "", "--log-format"),
        ] {
            let refusal = parse(line, &[(variable, "1")], file).unwrap_err();
            assert!(refusal.contains(words), "{line}: {refusal}");
        }
        assert!(
            parse("shop serve 1 --data d", &[("SHOP_TOKEN_FILE", "")], "").unwrap_err().contains("is empty")
        );
        assert!(parse("shop serve 1 --data d", &[("SHOP_JOIN", "")], "").is_ok());
        assert_eq!(parse("shop status", &[("SHOP_TOKENFILE", "1")], ""), Ok(Shop::Status));
    }
}
