//! `Progress`: says on a terminal what a command does, when that takes long.

use std::fmt;
use std::io::{IsTerminal, Write};
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// Goes to the beginning of the line of a terminal, and clears it.
pub const AGAIN: &str = "\r\x1b[K";
/// A longer line would begin a second one on a narrow terminal, which could not be cleared.
const WIDTH: usize = 79;
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

/// While this exists, the terminal has a line that says what the command does and for how long. Nothing is
/// written to a pipe or a file.
pub struct Progress(Arc<Mutex<ProgressState>>);

// The lock does not say so itself. Every change is one assignment, so a panic leaves the state valid.
impl UnwindSafe for Progress {}
impl RefUnwindSafe for Progress {}

struct ProgressState {
    doing: String,
    bytes: u64,
    begun: Instant,
    shown: bool,
    ended: bool,
}

impl Progress {
    /// Shows the line from the next second on, if standard error is a terminal.
    #[must_use]
    pub fn begin(doing: impl fmt::Display) -> Self {
        Self::begin_if(true, doing)
    }

    /// The same, but nothing is shown unless `visible`.
    #[must_use]
    pub fn begin_if(visible: bool, doing: impl fmt::Display) -> Self {
        let doing = doing.to_string();
        let state = ProgressState { doing, bytes: 0, begun: Instant::now(), shown: false, ended: false };
        let progress = Self(Arc::new(Mutex::new(state)));
        if visible && std::io::stderr().is_terminal() {
            tokio::spawn(show(progress.0.clone()));
        }
        progress
    }

    /// So many more bytes are done.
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
        eprint!("{AGAIN}{}", line(&state.doing, state.begun.elapsed(), state.bytes));
        let _ = std::io::stderr().flush(); // Progress that cannot be shown is no reason to stop.
    }
}

fn line(doing: &str, time: Duration, bytes: u64) -> String {
    let done = if bytes == 0 { String::new() } else { format!(", {} MiB", bytes >> 20) };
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
        assert_eq!(line("reading data-1", time, 0), "12 s: reading data-1");
        assert_eq!(line("copying", time, 5 << 20), "12 s, 5 MiB: copying");
        let long = line(&"ä".repeat(200), time, 0);
        assert_eq!((long.chars().count(), long.chars().last()), (WIDTH, Some('…')));
    }
}
