//! Counts and displays the progress of an import.

use std::fmt;
use std::io::{IsTerminal, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde::Serialize;

use crate::exit::Failure;
use crate::output::OutputOptions;
use crate::progress::AGAIN;
use crate::spoken;

/// The counters of a running import.
pub(super) struct ImportCounters {
    pub(super) total: u64,
    started: Instant,
    acknowledged: AtomicU64,
    /// Attempts beyond the first of each write.
    repeated: AtomicU64,
    pauses: Mutex<Pauses>,
}

struct Pauses {
    last_acknowledged: Instant,
    longest: Duration,
}

impl ImportCounters {
    pub(super) fn new(total: u64) -> Self {
        let now = Instant::now();
        Self {
            total,
            started: now,
            acknowledged: AtomicU64::new(0),
            repeated: AtomicU64::new(0),
            pauses: Mutex::new(Pauses { last_acknowledged: now, longest: Duration::ZERO }),
        }
    }

    pub(super) fn acknowledge(&self, attempts: u32) {
        self.acknowledged.fetch_add(1, Ordering::Relaxed);
        self.repeated.fetch_add(u64::from(attempts - 1), Ordering::Relaxed);
        let now = Instant::now();
        let mut pauses = self.pauses.lock();
        pauses.longest = pauses.longest.max(now.saturating_duration_since(pauses.last_acknowledged));
        pauses.last_acknowledged = now;
    }

    /// How many keys are written for certain.
    pub(super) fn acknowledged(&self) -> u64 {
        self.acknowledged.load(Ordering::Relaxed)
    }

    fn summary(&self) -> Summary {
        Summary {
            keys: self.total,
            acknowledged: self.acknowledged(),
            seconds: self.started.elapsed().as_secs_f64(),
            longest_pause_s: self.pauses.lock().longest.as_secs_f64(),
            repeated: self.repeated.load(Ordering::Relaxed),
        }
    }
}

/// A snapshot of the counters.
#[derive(Serialize)]
struct Summary {
    keys: u64,
    acknowledged: u64,
    seconds: f64,
    longest_pause_s: f64,
    repeated: u64,
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { keys, acknowledged, seconds, longest_pause_s, repeated } = self;
        let rate = *acknowledged as f64 / seconds.max(0.001);
        write!(
            f,
            "{acknowledged} of {keys} keys acknowledged in {seconds:.1} s, {rate:.0} keys/s; longest pause \
             {longest_pause_s:.2} s, {repeated} retries"
        )
    }
}

/// Shows the progress. On a terminal it updates one line; otherwise it prints a line now and then.
pub(super) async fn show(counters: Arc<ImportCounters>) {
    let terminal = std::io::stderr().is_terminal();
    let mut interval =
        tokio::time::interval(if terminal { Duration::from_millis(200) } else { Duration::from_secs(2) });
    interval.tick().await;
    loop {
        interval.tick().await;
        if terminal {
            let seconds = counters.started.elapsed().as_secs_f64();
            eprint!(
                "{AGAIN}{} of {} keys acknowledged in {seconds:.1} s",
                counters.acknowledged(),
                counters.total
            );
            let _ = std::io::stderr().flush(); // Progress that cannot be shown is no reason to stop.
        } else {
            eprintln!("{}", counters.summary());
        }
    }
}

/// Prints the result: as text on standard error, or as JSON on standard output.
pub(super) fn show_end(counters: &ImportCounters, output: OutputOptions) -> Result<(), Failure> {
    let summary = counters.summary();
    if std::io::stderr().is_terminal() {
        eprint!("{AGAIN}{}", spoken::wrapped(&summary.to_string()));
    } else {
        eprintln!("{summary}");
    }
    output.show(&summary, "")
}
