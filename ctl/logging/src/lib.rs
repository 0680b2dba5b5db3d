//! Logging for the programs of this workspace. It goes to standard error, at the levels that `RUST_LOG` sets,
//! with colours on a terminal unless `NO_COLOR` is set.
//!
//! `RUST_LOG` takes levels and targets, such as `warn,openraft_core=debug`, but no spans or fields. These
//! need the `env-filter` of `tracing-subscriber`, whose regular expressions would make a first build a tenth
//! longer.

mod names;

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::io::{self, IsTerminal, Write};
use std::sync::{PoisonError, RwLock};

use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{Registry, reload};

pub use self::names::Names;

const VARIABLE: &str = "RUST_LOG";

static NAMES: RwLock<Names> = RwLock::new(Names::NONE);

/// From now on, logs in text show these names of members after their ids, as in `node 7 (infra2)`. They replace the earlier
/// names. Logs in JSON stay as they are.
pub fn set_names(names: BTreeMap<u64, String>) {
    *NAMES.write().unwrap_or_else(PoisonError::into_inner) = Names::new(names);
}

/// Adds the names to what is written. The formatter writes each event in one piece.
struct WithNames<W>(W);

impl<W: Write> Write for WithNames<W> {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        let names = NAMES.read().unwrap_or_else(PoisonError::into_inner);
        let named = (!names.is_empty()).then(|| names.annotate(&String::from_utf8_lossy(event)));
        // The reader of the log may be slow, and must not hold up `set_names`.
        drop(names);
        self.0.write_all(named.as_ref().map_or(event, String::as_bytes)).map(|()| event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// Starts logging to standard error, with the filter in `RUST_LOG`. If that is not set or not valid, with
/// `otherwise`.
///
/// # Panics
/// If the process logs already, or `otherwise` is not understood.
pub fn start(otherwise: &str) {
    start_as(Format::Text, otherwise);
}

/// How a line of the log looks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Format {
    /// For people.
    Text,
    /// An object with `timestamp`, `level`, `target`, `message` and the event's other fields.
    Json,
}

/// Changes the levels of a process that logs.
#[derive(Clone, Debug)]
pub struct Levels {
    filter: reload::Handle<Targets, Registry>,
    at_start: Targets,
}

impl Levels {
    /// From now on, logs what `words` say, in the form of `RUST_LOG`. With `None`, what it logged at the start.
    ///
    /// # Errors
    /// If they are not understood. Then nothing changes.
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
    let usual = || targets(otherwise).expect("a program's own levels are understood");
    let at_start = match std::env::var_os(VARIABLE) {
        None => usual(),
        Some(words) => targets(&words.to_string_lossy()).unwrap_or_else(|wrong| {
            eprintln!("ignoring {VARIABLE}: {wrong}; a valid example is info,openraft_core=debug");
            usual()
        }),
    };
    let colourless = declines_colours(std::env::var_os("NO_COLOR").as_deref());
    let (chosen, filter) = reload::Layer::new(at_start.clone());
    let (subscriber, lines) = (
        tracing_subscriber::registry().with(chosen),
        tracing_subscriber::fmt::layer().with_writer(std::io::stderr),
    );
    match format {
        Format::Text => {
            let lines = lines.with_writer(|| WithNames(io::stderr()));
            subscriber.with(lines.with_ansi(std::io::stderr().is_terminal() && !colourless)).init()
        }
        Format::Json => subscriber.with(lines.json().flatten_event(true).with_span_list(false)).init(),
    }
    Levels { filter, at_start }
}

/// Checks words for [`Levels::set`].
///
/// # Errors
/// What is wrong with them.
pub fn check(words: &str) -> Result<(), String> {
    strict_targets(words).map(drop)
}

/// In `RUST_LOG`, a word that is no level is a target. So a misspelled level turns all logging off there.
fn strict_targets(words: &str) -> Result<Targets, String> {
    let is_level = |word: &str| !word.trim().is_empty() && word.trim().parse::<LevelFilter>().is_ok();
    match words.split(',').find(|word| !word.contains('=') && !is_level(word)) {
        Some(word) => Err(format!(
            "{word:?} is not a log level; use a filter such as debug or info,openraft_core=debug"
        )),
        None => targets(words),
    }
}

/// Whether `NO_COLOR` turns colours off. According to no-color.org, any value does that is not empty.
fn declines_colours(no_color: Option<&OsStr>) -> bool {
    no_color.is_some_and(|value| !value.is_empty())
}

/// Levels and targets, divided by commas.
fn targets(words: &str) -> Result<Targets, String> {
    // The parser takes `[span]` for a part of a target's name, which would silently match nothing.
    if words.contains('[') {
        return Err(format!(
            "{words:?} filters on a span or field, but only levels and targets are supported"
        ));
    }
    let words: Vec<&str> = words.split(',').map(str::trim).filter(|word| !word.is_empty()).collect();
    let words = words.join(",");
    words.parse().map_err(|error| format!("{words:?}: {error}"))
}

#[cfg(test)]
mod tests {
    use tracing_subscriber::filter::LevelFilter;

    use super::{WithNames, Write, declines_colours, set_names, targets};

    #[test]
    fn the_log_shows_the_names_that_were_set_last() {
        let mut log = WithNames(Vec::new());
        for names in [vec![], vec![(1, "a".to_owned())], vec![(2, "b".to_owned())]] {
            set_names(names.into_iter().collect());
            log.write_all(b"id=1 leader=2;").unwrap();
        }
        assert_eq!(log.0, b"id=1 leader=2;id=1 (a) leader=2;id=1 leader=2 (b);");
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
