//! Counts which of the library's fallback paths the seeds take. A path is identified by the event that it logs, and
//! `fallbacks.txt` says in which modes it must be reached.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;
use tracing::field::Field;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};

/// A row of the table.
#[derive(Debug)]
struct Fallback {
    module: &'static str,
    words: &'static str,
    modes: Vec<&'static str>,
    count: u64,
}

impl Fallback {
    fn parse(line: &'static str) -> Self {
        let [module, words, modes] = line.split('|').map(str::trim).collect::<Vec<_>>()[..] else {
            panic!("a row of fallbacks.txt needs three columns: {line}");
        };
        let modes = if modes.starts_with("no:") { Vec::new() } else { modes.split(' ').collect() };
        let is_mode =
            |mode| ["memory", "on-disk", "plan", "tables", "tables+plan", "moves", "scarce"].contains(mode);
        assert!(modes.iter().all(is_mode), "a row of fallbacks.txt needs modes or a reason: {line}");
        Self { module, words, modes, count: 0 }
    }
}

#[derive(Debug)]
struct Counts {
    listed: Vec<Fallback>,
    /// One message for each warning or error that the table lacks, by its place in the source.
    unlisted: BTreeMap<&'static str, String>,
}

/// How often each fallback path was taken, in all runs of this process.
#[derive(Clone, Debug)]
pub struct Fallbacks(Arc<Mutex<Counts>>);

impl Fallbacks {
    /// Starts counting.
    ///
    /// # Panics
    /// If the process logs already.
    pub fn record() -> Self {
        let rows =
            include_str!("fallbacks.txt").lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
        let counts = Counts { listed: rows.map(Fallback::parse).collect(), unlisted: BTreeMap::new() };
        let fallbacks = Self(Arc::new(Mutex::new(counts)));
        let subscriber = tracing_subscriber::registry().with(fallbacks.clone()).with(LevelFilter::INFO);
        tracing::subscriber::set_global_default(subscriber).expect("the process does not log yet");
        fallbacks
    }

    /// The paths that `mode` requires and that no run has taken.
    pub fn lacking(&self, mode: &str) -> Vec<String> {
        let counts = self.0.lock();
        let lacking = counts.listed.iter().filter(|path| path.count == 0 && path.modes.contains(&mode));
        lacking.map(|path| format!("the fallback {:?} in {}", path.words, path.module)).collect()
    }
}

impl<S: Subscriber> Layer<S> for Fallbacks {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let (metadata, mut message) = (event.metadata(), String::new());
        let Some(module) = metadata.module_path().and_then(|path| path.strip_prefix("openraft_")) else {
            return;
        };
        event.record(&mut |field: &Field, value: &dyn fmt::Debug| {
            if field.name() == "message" {
                message = format!("{value:?}");
            }
        });
        let Counts { listed, unlisted } = &mut *self.0.lock();
        let matching = listed.iter_mut().filter(|path| path.module == module && message.contains(path.words));
        match matching.max_by_key(|path| path.words.len()) {
            Some(path) => path.count += 1,
            None if *metadata.level() <= Level::WARN => _ = unlisted.insert(metadata.name(), message),
            None => {}
        }
    }
}

/// One line for each path that was taken.
impl fmt::Display for Fallbacks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Counts { listed, unlisted } = &*self.0.lock();
        for Fallback { module, words, count, .. } in listed.iter().filter(|path| path.count > 0) {
            writeln!(f, "fallback {module} | {words} | {count}")?;
        }
        unlisted
            .iter()
            .try_for_each(|(place, message)| writeln!(f, "not in fallbacks.txt: {place}: {message}"))
    }
}
