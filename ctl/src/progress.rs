//! [`Progress`] shows on a terminal what a slow command is doing.

use std::fmt;
use std::io::{IsTerminal, Write};
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// The escape sequence that moves to the start of the terminal's line, and clears it.
pub const AGAIN: &str = "\r\x1b[K";
/// A longer line would wrap on a narrow terminal, and could then not be cleared.
const WIDTH: usize = 79;
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

/// While this exists, a line on the terminal shows what the command is doing, for how long, and how fast.
/// Nothing is written to a pipe or a file.
pub struct Progress(Arc<Mutex<ProgressState>>);

// The mutex does not implement these. Every change is a single assignment, so a panic leaves the state valid.
impl UnwindSafe for Progress {}
impl RefUnwindSafe for Progress {}

struct ProgressState {
    doing: String,
    bytes: u64,
    total_bytes: Option<u64>,
    begun: Instant,
    shown: bool,
    ended: bool,
}

impl Progress {
    /// Starts showing the line after one second, if standard error is a terminal.
    #[must_use]
    pub fn begin(doing: impl fmt::Display) -> Self {
        Self::begin_if(true, doing)
    }

    /// Like [`begin`](Self::begin), but shows nothing unless `visible` is set.
    #[must_use]
    pub fn begin_if(visible: bool, doing: impl fmt::Display) -> Self {
        let doing = doing.to_string();
        let state = ProgressState {
            doing,
            bytes: 0,
            total_bytes: None,
            begun: Instant::now(),
            shown: false,
            ended: false,
        };
        let progress = Self(Arc::new(Mutex::new(state)));
        if visible && std::io::stderr().is_terminal() {
            tokio::spawn(show(progress.0.clone()));
        }
        progress
    }

    /// Sets the total number of bytes, if it is known, so that the line can estimate the time left.
    #[must_use]
    pub fn of_total(self, bytes: Option<u64>) -> Self {
        self.0.lock().total_bytes = bytes;
        self
    }

    /// Records that this many more bytes have been processed.
    pub fn add(&self, bytes: usize) {
        self.0.lock().bytes += bytes as u64;
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        let mut state = self.0.lock();
        state.ended = true;
        if state.shown {
            eprint!("{AGAIN}");
        }
    }
}

async fn show(state: Arc<Mutex<ProgressState>>) {
    loop {
        tokio::time::sleep(REFRESH_INTERVAL).await;
        let mut state = state.lock();
        if state.ended {
            return;
        }
        state.shown = true;
        eprint!("{AGAIN}{}", line(&state.doing, state.begun.elapsed(), state.bytes, state.total_bytes));
        let _ = std::io::stderr().flush(); // Failing to show progress must not stop the command.
    }
}

/// Says how many `bytes` were done in this `time`, at what rate, and how long the rest will take.
pub(crate) fn pace(time: Duration, bytes: u64, total_bytes: Option<u64>) -> String {
    pace_at(if time.is_zero() { 0.0 } else { bytes as f64 / time.as_secs_f64() }, bytes, total_bytes)
}

/// Like [`pace`], for a known `rate` in bytes per second.
pub(crate) fn pace_at(rate: f64, bytes: u64, total_bytes: Option<u64>) -> String {
    let total_bytes = total_bytes.filter(|total| *total > bytes);
    let of_total = total_bytes.map(|total| format!(" of {}", total.div_ceil(1 << 20))).unwrap_or_default();
    let mut text = format!("{}{of_total} MiB", bytes >> 20);
    if rate > 0.0 {
        text += &format!(", {}", describe_rate(rate));
        if let Some(total) = total_bytes {
            text += &format!(", {:.0} s left", ((total - bytes) as f64 / rate).ceil());
        }
    }
    text
}

fn describe_rate(bytes_per_s: f64) -> String {
    let mib_per_s = bytes_per_s / f64::from(1 << 20);
    if mib_per_s < 0.1 {
        format!("{:.0} KiB/s", (bytes_per_s / 1024.0).ceil())
    } else {
        format!("{mib_per_s:.1} MiB/s")
    }
}

fn line(doing: &str, time: Duration, bytes: u64, total_bytes: Option<u64>) -> String {
    let done = if bytes == 0 { String::new() } else { format!(", {}", pace(time, bytes, total_bytes)) };
    let line = format!("{} s{done}: {doing}", time.as_secs());
    match line.char_indices().nth(WIDTH) {
        Some(_) => line.chars().take(WIDTH - 1).chain(['…']).collect(),
        None => line,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_says_how_long_it_takes_and_never_needs_a_second_one() {
        let time = Duration::from_millis(12_900);
        assert_eq!(line("reading data-1", time, 0, None), "12 s: reading data-1");
        assert_eq!(line("copying", time, 5 << 20, None), "12 s, 5 MiB, 0.4 MiB/s: copying");
        let long = line(&"ä".repeat(200), time, 0, None);
        assert_eq!((long.chars().count(), long.chars().last()), (WIDTH, Some('…')));
    }

    #[test]
    fn the_time_left_is_estimated_only_from_a_rate_and_a_total() {
        let table = [
            (4, 100, Some(300), "100 of 300 MiB, 25.0 MiB/s, 8 s left"),
            (4, 100, None, "100 MiB, 25.0 MiB/s"),
            (4, 100, Some(0), "100 MiB, 25.0 MiB/s"),
            (64, 1, None, "1 MiB, 16 KiB/s"),
            (0, 100, Some(300), "100 of 300 MiB"),
            (4, 0, Some(300), "0 of 300 MiB"),
        ];
        for (seconds, mib, total_mib, expected) in table {
            assert_eq!(
                pace(Duration::from_secs(seconds), mib << 20, total_mib.map(|mib| mib << 20)),
                expected
            );
        }
    }
}
