//! `Service`: the command line of a program that runs a node, completed from its environment and its file of settings.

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

use super::Stop;
use super::settings_file::{self, Settings};
use crate::output::say;

const SERVE: &str = "serve";
const CONFIG: &str = "config";
const LOG_LEVEL: &str = "log-level";
const LOG_FORMAT: &str = "log-format";
const COMPLETIONS: &str = "completions";
const RELOAD_INTERVAL: Duration = Duration::from_secs(5);

/// The command line of a program that runs a node.
///
/// The node's options are those of the subcommand `serve`, or the program's own if it has no such subcommand. They gain
/// `--config`, `--log-level` and `--log-format`. Each option may also be a variable, or a line in the file that `--config`
/// names: with the prefix `SHOP_`, `--token-file` is `SHOP_TOKEN_FILE`, and `token-file = "…"` in the file. A flag comes before a
/// variable, and that before the file. A name that is not known is an error, because it may be a misspelled guard.
///
/// A program with subcommands also gains `completions`.
#[derive(Debug)]
pub struct Service {
    matches: ArgMatches,
    file: Option<Arc<ConfigFile>>,
    prefers_json: bool,
}

/// The file of settings, while the node runs.
#[derive(Debug)]
struct ConfigFile {
    path: PathBuf,
    /// Whether neither a flag nor a variable sets the level.
    sets_level: bool,
    /// The settings that it may have.
    names: Vec<String>,
    at_start: Settings,
    /// What it had when it was last read.
    last: Mutex<Result<Settings, String>>,
    levels: OnceLock<Levels>,
}

impl Service {
    /// Parses `arguments`, with the variables that begin with `prefix`. Like clap, it ends the process after help or an error,
    /// and also after completions.
    pub fn parse(command: Command, prefix: &str, arguments: impl IntoIterator<Item: Into<OsString>>) -> Self {
        let mut command = with_additions(command, prefix);
        let variables =
            std::env::vars_os().filter_map(|(name, value)| Some((name.into_string().ok()?, value)));
        let arguments = arguments.into_iter().map(Into::into).collect();
        let service =
            Self::try_parse(&command, prefix, arguments, variables).unwrap_or_else(|error| error.exit());
        if let Some((COMPLETIONS, matches)) = service.matches.subcommand() {
            let (name, mut script) = (command.get_name().to_owned(), Vec::new());
            clap_complete::generate(
                *matches.get_one::<Shell>("shell").expect("it is required"),
                &mut command,
                name,
                &mut script,
            );
            std::process::exit(i32::from(say(script).is_err()));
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
        // What is required may be in the file.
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
        let has_additions = !added.is_empty();
        let (flags, positionals): (Vec<_>, Vec<_>) = added.into_iter().partition(|(is_flag, _)| *is_flag);
        let at = 1 + node.and_then(|_| arguments.iter().position(|argument| argument == SERVE)).unwrap_or(0);
        arguments.splice(at..at, flags.into_iter().map(|(_, word)| word));
        arguments.extend(positionals.into_iter().map(|(_, word)| word));
        let matches = command.clone().try_get_matches_from(arguments).map_err(|mut error| {
            let sources = file
                .iter()
                .map(|file| file.path.display().to_string())
                .chain([format!("the variables {prefix}…")]);
            let tip = format!("options also come from {}", sources.collect::<Vec<_>>().join(" and "));
            if has_additions {
                error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
            }
            error
        })?;
        Ok(Self { matches, file: file.map(Arc::new), prefers_json: false })
    }

    /// All that was parsed.
    pub fn matches(&self) -> &ArgMatches {
        &self.matches
    }

    /// The program's own type for its command line.
    pub fn options<T: FromArgMatches>(&self) -> T {
        T::from_arg_matches(&self.matches).unwrap_or_else(|error| error.exit())
    }

    /// Starts logging at `--log-level`, or else as `RUST_LOG` says, or else as `otherwise`. From now on, the level follows
    /// the file of settings.
    ///
    /// # Panics
    /// If the process logs already, or `otherwise` is not understood.
    pub fn start_logs(&self, otherwise: &str) {
        let levels = openraft_logs::start_as(self.log_format(), otherwise);
        // A program with a flag of this name may have further words for levels. It has put their meaning into `otherwise`.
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

    /// Logs in JSON unless `--log-format` says otherwise. This is for a program that has another source of settings. Call it before
    /// [`start_logs`](Self::start_logs).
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

    /// If there is a file of settings, SIGHUP reads it again at once. Call this after
    /// [`NodeAccess::reload_on_hangup`](super::NodeAccess::reload_on_hangup).
    pub fn reload_on_hangup(&self, stop: &mut Stop) {
        if let Some(file) = self.file.clone() {
            stop.also_reload_on_hangup(move || file.reload());
        }
    }
}

/// An empty value of such an option must not count as none: a template that lacks it would open the node to everybody.
fn is_guard(name: &str) -> bool {
    name == CONFIG || name.starts_with("tls-") || name.starts_with("token")
}

impl ConfigFile {
    fn read(&self) -> Result<Settings, String> {
        let (settings, path) = (settings_file::read(&self.path)?, self.path.display());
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
        match self.levels.get().filter(|_| self.sets_level).map(|levels| levels.set(level.as_deref())) {
            Some(Ok(())) => tracing::info!(log_level = level, "reloaded the config file"),
            Some(Err(reason)) => tracing::warn!(reason, "keeping the current log level"),
            None => {}
        }
    }
}

/// Changes the command that runs the node.
fn change_node_command(command: Command, change: impl Fn(Command) -> Command) -> Command {
    match command.find_subcommand(SERVE) {
        // `mut_subcommand` would move it to the end of the help.
        Some(_) => command
            .mut_subcommands(|command| if command.get_name() == SERVE { change(command) } else { command }),
        None => change(command),
    }
}

fn with_additions(command: Command, prefix: &str) -> Command {
    let command = change_node_command(command, |node| {
        let about_file = format!(
            "Also read options from this TOML file, with lines such as id = 1. Options can be set in \
             environment variables too, such as {prefix}LOG_LEVEL. Flags override variables, which override \
             the file"
        );
        let about_level = "The log filter, such as debug or info,openraft_core=debug. Changes in the config \
                           file apply without a restart";
        let level = |words: &str| openraft_logs::check(words).map(|()| words.to_owned());
        let additions = [
            Arg::new(CONFIG)
                .long(CONFIG)
                .value_name("FILE")
                .value_parser(value_parser!(PathBuf))
                .help(about_file),
            Arg::new(LOG_LEVEL).long(LOG_LEVEL).value_name("LEVELS").value_parser(level).help(about_level),
            Arg::new(LOG_FORMAT)
                .long(LOG_FORMAT)
                .value_name("FORMAT")
                .value_parser([PossibleValue::new("text").alias("console"), "json".into()])
                .help("The log format"),
        ];
        // The program may have flags of these names already.
        let is_new = |added: &Arg| node.get_arguments().all(|own| own.get_long() != added.get_long());
        let additions: Vec<_> = additions.into_iter().filter(is_new).collect();
        node.args(additions)
    });
    if !command.has_subcommands() {
        return command;
    }
    let shell = Arg::new("shell")
        .required(true)
        .value_parser(value_parser!(Shell))
        .help("The shell to generate it for");
    command.subcommand(Command::new(COMPLETIONS).about("Print a shell completion script").arg(shell))
}

/// Words for the command line, each with whether it is a flag.
type Words = Vec<(bool, OsString)>;

/// What the variables and the file add to the options that are `given` to `node`.
fn additions(
    node: &Command,
    given: &ArgMatches,
    prefix: &str,
    variables: impl Iterator<Item = (String, OsString)>,
) -> Result<(Words, Option<ConfigFile>), String> {
    let name_of = |option: &Arg| {
        option.get_long().map_or_else(|| option.get_id().as_str().replace('_', "-"), str::to_owned)
    };
    let is_known = |name: &str| node.get_arguments().any(|option| name_of(option) == name);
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
        } else if !is_known(&name) {
            return Err(format!("the variable {variable} matches no option: there is no --{name}"));
        }
        settings.insert(
            name,
            vec![value.into_string().map_err(|_| format!("the variable {variable} is not valid UTF-8"))?],
        );
    }
    let is_given = |id: &str| given.value_source(id) == Some(ValueSource::CommandLine);
    let sets_level = !is_given(LOG_LEVEL) && !settings.contains_key(LOG_LEVEL);
    let mut file = None;
    if let Some(path) =
        given.get_one::<PathBuf>(CONFIG).cloned().or_else(|| Some(settings.get(CONFIG)?[0].clone().into()))
    {
        let names = node.get_arguments().map(name_of).filter(|name| name != CONFIG).collect();
        let mut read = ConfigFile {
            path,
            names,
            sets_level,
            at_start: Settings::new(),
            last: Mutex::new(Ok(Settings::new())),
            levels: OnceLock::new(),
        };
        read.at_start = read.read()?;
        *read.last.get_mut() = Ok(read.at_start.clone());
        settings = read.at_start.clone().into_iter().chain(settings).collect();
        file = Some(read);
    }
    let mut words = Words::new();
    for option in node.get_arguments().filter(|option| !is_given(option.get_id().as_str())) {
        let name = name_of(option);
        let Some(values) = settings.get(&name).filter(|values| !values.is_empty()) else { continue };
        match (option.get_action(), &*values.join(",")) {
            (_, value) if option.is_positional() => words.push((false, value.into())),
            (ArgAction::SetTrue, "true" | "1") => words.push((true, format!("--{name}").into())),
            (ArgAction::SetTrue, "false" | "0") => {}
            (ArgAction::SetTrue, value) => {
                return Err(format!("{name} must be true or false, not {value:?}"));
            }
            (ArgAction::Append, _) => {
                words.extend(values.iter().map(|value| (true, format!("--{name}={value}").into())))
            }
            (_, value) => words.push((true, format!("--{name}={value}").into())),
        }
    }
    Ok((words, file))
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
