//! Logging for the programs in this workspace. Logs go to standard error, filtered by `RUST_LOG`, and are
//! coloured on a terminal unless `NO_COLOR` is set. Control characters in messages and fields are escaped.
//!
//! Logging does not block. A thread writes the lines, and up to 1 MiB of them wait if the reader stalls. Further lines are
//! dropped, errors last, and a warning gives their number once the reader is back. Audit records have another 4 MiB, and
//! their own count.
//!
//! `RUST_LOG` accepts levels and targets, such as `warn,openraft_core=debug`, but not spans or fields. Those
//! need the `env-filter` feature of `tracing-subscriber`, whose regular expressions would make a first build
//! a tenth longer.

mod escape;
mod names;
mod output;
mod queue;

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::io::{self, IsTerminal};
use std::sync::{PoisonError, RwLock};

use tracing::Level;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{Registry, reload};

use self::escape::PrintableFields;
pub use self::escape::printable;
pub use self::names::Names;
use self::output::{AUDIT_TARGET, Output};
pub use self::output::{dropped_lines, flush, write_last_words};

const VARIABLE: &str = "RUST_LOG";

static NAMES: RwLock<Names> = RwLock::new(Names::NONE);

/// Makes text logs show these member names after their ids, as in `node 7 (infra2)`. This replaces any
/// earlier names. JSON logs are not affected.
pub fn set_names(names: BTreeMap<u64, String>) {
    *NAMES.write().unwrap_or_else(PoisonError::into_inner) = Names::new(names);
}

fn with_names(event: &[u8]) -> Vec<u8> {
    let names = NAMES.read().unwrap_or_else(PoisonError::into_inner);
    if names.is_empty() {
        return event.to_vec();
    }
    names.annotate(&String::from_utf8_lossy(event)).into_bytes()
}

/// Starts logging to standard error, with the filter in `RUST_LOG`. If that is unset or invalid, the filter
/// is `otherwise`.
///
/// Call this on the main thread, so that the last lines are [flushed](flush) when the process ends.
///
/// # Panics
/// Panics if logging has already been started, or if `otherwise` is invalid.
pub fn start(otherwise: &str) {
    start_as(Format::Text, otherwise);
}

/// Like [`start`], but logging waits for the reader and never drops a line. This suits tools, but not servers.
///
/// # Panics
/// Like [`start`].
pub fn start_blocking(otherwise: &str) {
    subscribe(Format::Text, otherwise);
}

/// The format of log lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Format {
    /// For people.
    Text,
    /// An object with `timestamp`, `level`, `target`, `message` and the event's other fields.
    Json,
}

/// A handle that changes the log filter at run time.
#[derive(Clone, Debug)]
pub struct Levels {
    filter: reload::Handle<Targets, Registry>,
    at_start: Targets,
}

impl Levels {
    /// Sets the filter to `words`, in the syntax of `RUST_LOG`. `None` restores the initial filter.
    ///
    /// # Errors
    /// Fails if the filter is invalid, and leaves the current one in place.
    pub fn set(&self, words: Option<&str>) -> Result<(), String> {
        let chosen = words.map_or_else(|| Ok(self.at_start.clone()), strict_targets)?;
        self.filter.reload(chosen).map_err(|error| error.to_string())
    }
}

/// Like [`start`], in this `format`.
///
/// # Panics
/// Like [`start`].
pub fn start_as(format: Format, otherwise: &str) -> Levels {
    let levels = subscribe(format, otherwise);
    output::start_writer();
    levels
}

fn subscribe(format: Format, otherwise: &str) -> Levels {
    let at_start = initial_targets(otherwise);
    let colourless = declines_colours(std::env::var_os("NO_COLOR").as_deref());
    let (chosen, filter) = reload::Layer::new(at_start.clone());
    let subscriber = tracing_subscriber::registry().with(chosen);
    let lines = tracing_subscriber::fmt::layer().with_writer(Output(format));
    match format {
        Format::Text => {
            let lines = lines.with_ansi(io::stderr().is_terminal() && !colourless);
            subscriber.with(lines.fmt_fields(PrintableFields)).init();
        }
        Format::Json => subscriber.with(lines.json().flatten_event(true).with_span_list(false)).init(),
    }
    Levels { filter, at_start }
}

/// The filter in `RUST_LOG`, or `default` if that is unset or invalid.
fn initial_targets(default: &str) -> Targets {
    if let Some(filter) = std::env::var_os(VARIABLE) {
        match targets(&filter.to_string_lossy()) {
            Ok(targets) => return targets,
            Err(wrong) => {
                eprintln!("ignoring {VARIABLE}: {wrong}; a valid example is info,openraft_core=debug")
            }
        }
    }
    targets(default).expect("a program's own levels are understood")
}

/// Validates a filter for [`Levels::set`].
///
/// # Errors
/// Returns a message that says what is wrong with it.
pub fn check(words: &str) -> Result<(), String> {
    strict_targets(words).map(drop)
}

fn is_level(word: &str) -> bool {
    !word.trim().is_empty() && word.trim().parse::<LevelFilter>().is_ok()
}

/// Like [`targets`], but a bare word must be a level. `RUST_LOG` treats any other word as a target, so a
/// misspelled level turns all logging off.
fn strict_targets(words: &str) -> Result<Targets, String> {
    match words.split(',').find(|word| !word.contains('=') && !is_level(word)) {
        Some(word) => Err(format!(
            "{word:?} is not a log level; use a filter such as debug or info,openraft_core=debug"
        )),
        None => targets(words),
    }
}

/// Whether `NO_COLOR` turns colours off. According to no-color.org, any non-empty value does.
fn declines_colours(no_color: Option<&OsStr>) -> bool {
    no_color.is_some_and(|value| !value.is_empty())
}

/// Parses a comma-separated list of levels and targets.
fn targets(words: &str) -> Result<Targets, String> {
    // The parser would treat `[span]` as part of a target's name, which would silently match nothing.
    if words.contains('[') {
        return Err(format!(
            "{words:?} filters on a span or field, but only levels and targets are supported"
        ));
    }
    let words: Vec<&str> = words.split(',').map(str::trim).filter(|word| !word.is_empty()).collect();
    let words = words.join(",");
    words.parse().map(keeping_audit_log).map_err(|error| format!("{words:?}: {error}"))
}

/// Whoever lowers the level to `warn` does not mean to end the audit log. That takes a filter that names it, or the level `off`.
fn keeping_audit_log(filter: Targets) -> Targets {
    let is_named = filter.iter().any(|(target, _)| target == AUDIT_TARGET);
    let logs_by_default = filter.default_level().is_some_and(|level| level != LevelFilter::OFF);
    if logs_by_default && !is_named && !filter.would_enable(AUDIT_TARGET, &Level::INFO) {
        return filter.with_target(AUDIT_TARGET, Level::INFO);
    }
    filter
}

#[cfg(test)]
mod tests {
    use tracing_subscriber::filter::LevelFilter;

    use super::{declines_colours, set_names, targets, with_names};

    #[test]
    fn the_log_shows_the_names_that_were_set_last() {
        let mut log = Vec::new();
        for names in [vec![], vec![(1, "a".to_owned())], vec![(2, "b".to_owned())]] {
            set_names(names.into_iter().collect());
            log.extend(with_names(b"id=1 leader=2;"));
        }
        assert_eq!(log, b"id=1 leader=2;id=1 (a) leader=2;id=1 leader=2 (b);");
    }

    #[test]
    fn the_audit_log_stays_on_unless_a_filter_names_it_or_logs_nothing_by_default() {
        for (words, is_on) in [
            ("error", true),
            ("info,openraft_node=warn", true),
            ("info,openraft_node::audit=off", false),
            ("off", false),
            ("openraft_core=debug", false),
        ] {
            let filter = targets(words).unwrap();
            assert_eq!(filter.would_enable(super::AUDIT_TARGET, &tracing::Level::INFO), is_on, "{words}");
        }
    }

    #[test]
    fn any_value_of_no_color_but_the_empty_one_declines_colours() {
        for (value, declined) in [(None, false), (Some(""), false), (Some("1"), true), (Some("0"), true)] {
            assert_eq!(declines_colours(value.map(AsRef::as_ref)), declined, "{value:?}");
        }
    }

    #[test]
    fn levels_and_targets_are_understood_as_they_are_commonly_written() {
        let level = |words: &str, target: &str| {
            let targets = targets(words).unwrap();
            let levels = [LevelFilter::TRACE, LevelFilter::DEBUG, LevelFilter::INFO, LevelFilter::WARN];
            let mut enabled = levels.into_iter().filter_map(|level| level.into_level());
            enabled.find(|level| targets.would_enable(target, level)).map(|level| level.to_string())
        };
        assert_eq!(level("info", "raft_kv").unwrap(), "INFO");
        assert_eq!(level("WARN, openraft_core=debug,", "openraft_core::core").unwrap(), "DEBUG");
        assert_eq!(level("WARN, openraft_core=debug,", "raft_kv").unwrap(), "WARN");
        assert_eq!(level("openraft_core", "openraft_core").unwrap(), "TRACE");
        assert_eq!(level("openraft_core", "raft_kv"), None);
        for nothing in ["off", "error", ""] {
            assert_eq!(level(nothing, "raft_kv"), None, "{nothing:?}");
        }
    }

    #[test]
    fn what_is_not_understood_is_told() {
        assert!(targets("openraft_core=loud").unwrap_err().starts_with("\"openraft_core=loud\": "));
        assert!(targets("[write{id=3}]=debug").unwrap_err().contains("only levels and targets"));
        assert!(
            super::check("verbose").unwrap_err().contains("is not a log level")
                && super::check("warn,a=debug").is_ok()
        );
    }
}
