//! Counts which of the library's fallback paths the seeds take. A path is identified by the event that it logs, and
//! `fallbacks.txt` says in which modes it must be reached.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, LazyLock};

use parking_lot::Mutex;
use tracing::field::Field;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};

use crate::mode::Mode;

/// The threads of a program that was killed or lost power run to their end, and every call of theirs fails with one of these
/// errors. No real node takes a path in that way.
const ERRORS_AFTER_DEATH: [&str; 2] = ["the program has ended", "the power is off"];

static TABLE: LazyLock<Vec<Fallback>> = LazyLock::new(|| {
    let rows =
        include_str!("fallbacks.txt").lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    rows.map(Fallback::parse).collect()
});

/// A row of the table.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Fallback {
    line: &'static str,
    pub(crate) module: &'static str,
    pub(crate) words: &'static str,
    modes: Vec<Mode>,
}

impl Fallback {
    fn parse(line: &'static str) -> Self {
        let [module, words, names] = line.split('|').map(str::trim).collect::<Vec<_>>()[..] else {
            panic!("a row of fallbacks.txt needs three columns: {line}");
        };
        let mut modes = Vec::new();
        if !names.starts_with("no:") {
            for name in names.split(' ') {
                let mode = Mode::ALL.into_iter().find(|mode| mode.name() == name);
                modes.push(
                    mode.unwrap_or_else(|| panic!("a row of fallbacks.txt needs modes or a reason: {line}")),
                );
            }
        }
        Self { line, module, words, modes }
    }

    /// The row that contains `text`.
    ///
    /// # Panics
    /// Unless there is exactly one.
    pub(crate) fn containing(text: &str) -> &'static Self {
        let rows: Vec<_> = TABLE.iter().filter(|path| path.line.contains(text)).collect();
        assert_eq!(rows.len(), 1, "{text:?} must be in exactly one row of fallbacks.txt");
        rows[0]
    }
}

pub(crate) fn required(mode: Mode) -> impl Iterator<Item = &'static Fallback> {
    TABLE.iter().filter(move |path| path.modes.contains(&mode))
}

#[derive(Debug, Default)]
struct Counts {
    /// By module and words.
    listed: BTreeMap<(&'static str, &'static str), u64>,
    /// One message for each warning or error that the table lacks, by its place in the source.
    unlisted: BTreeMap<&'static str, String>,
}

/// How often each fallback path was taken, in all runs of this process.
#[derive(Clone, Debug)]
pub struct Fallbacks(Arc<Mutex<Counts>>);

impl Fallbacks {
    /// Starts counting. The events that `RUST_LOG` selects also go to standard error.
    ///
    /// # Panics
    /// If the process logs already, or `RUST_LOG` is not valid.
    pub fn record() -> Self {
        let fallbacks = Self(Arc::default());
        let shown: Targets = match std::env::var("RUST_LOG") {
            Ok(filter) => filter.parse().expect("RUST_LOG has levels and targets"),
            Err(_) => Targets::new(),
        };
        let lines = tracing_subscriber::fmt::layer().with_ansi(false).with_writer(std::io::stderr);
        let subscriber = tracing_subscriber::registry()
            .with(fallbacks.clone().with_filter(LevelFilter::INFO))
            .with(lines.with_filter(shown));
        tracing::subscriber::set_global_default(subscriber).expect("the process does not log yet");
        fallbacks
    }

    pub(crate) fn has(&self, path: &Fallback) -> bool {
        self.0.lock().listed.contains_key(&(path.module, path.words))
    }

    /// Forgets the earlier runs.
    pub(crate) fn reset(&self) {
        *self.0.lock() = Counts::default();
    }
}

impl<S: Subscriber> Layer<S> for Fallbacks {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let metadata = event.metadata();
        let Some(module) = metadata.module_path().and_then(|path| path.strip_prefix("openraft_")) else {
            return;
        };
        let mut message = String::new();
        let mut is_from_dead_program = false;
        event.record(&mut |field: &Field, value: &dyn fmt::Debug| {
            let text = format!("{value:?}");
            is_from_dead_program |= ERRORS_AFTER_DEATH.iter().any(|error| text.contains(error));
            if field.name() == "message" {
                message = text;
            }
        });
        if is_from_dead_program {
            return;
        }
        let mut counts = self.0.lock();
        let matching = TABLE.iter().filter(|path| path.module == module && message.contains(path.words));
        match matching.max_by_key(|path| path.words.len()) {
            Some(path) => *counts.listed.entry((path.module, path.words)).or_default() += 1,
            None if *metadata.level() <= Level::WARN => _ = counts.unlisted.insert(metadata.name(), message),
            None => {}
        }
    }
}

/// One line for each path that was taken.
impl fmt::Display for Fallbacks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counts = self.0.lock();
        for ((module, words), count) in &counts.listed {
            writeln!(f, "fallback {module} | {words} | {count}")?;
        }
        for (place, message) in &counts.unlisted {
            writeln!(f, "not in fallbacks.txt: {place}: {message}")?;
        }
        Ok(())
    }
}
