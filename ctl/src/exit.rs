//! Ends the program with one of five exit codes. A failure is printed as one line on standard error, unless
//! it is only a broken pipe on standard output.

use std::fmt;
use std::io::{self, IsTerminal};
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, UNIX_EPOCH};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use signal_hook::consts::SIGINT;

use crate::output::printable_lines;
use crate::program::advice::complete_commands;
use crate::spoken;

static LOGS_ARE_JSON: AtomicBool = AtomicBool::new(false);

/// Makes [`Failure::end`] print its reason as a JSON log line.
pub(crate) fn report_failures_as_json() {
    LOGS_ARE_JSON.store(true, Ordering::Relaxed);
}

/// Why a command has failed.
#[derive(Debug, PartialEq, Eq)]
pub enum Failure {
    /// The command failed, or what it looked for does not exist: exit code 1.
    Error(String),
    /// The command line is invalid: exit code 2, as in clap.
    Usage(String),
    /// The outcome of a write is unknown: exit code 3.
    OutcomeUnknown(String),
    /// A condition was not met, and nothing was changed: exit code 4.
    Refused(String),
    /// The user pressed Ctrl-C: the process is terminated by that signal.
    Interrupted(String),
}

impl Failure {
    /// A plain error.
    pub fn error(message: impl Into<String>) -> Self {
        Self::Error(message.into())
    }

    /// Prints the reason after the name of the `program`, and returns the exit code. With
    /// [`--log-format json`](crate::serve::Service), the reason is formatted like the other log lines.
    pub fn end(&self, program: &str) -> ExitCode {
        if !self.is_broken_stdout_pipe() {
            let text = if LOGS_ARE_JSON.load(Ordering::Relaxed) {
                self.log_line(program, UNIX_EPOCH.elapsed().unwrap_or_default())
            } else {
                self.text(program, io::stderr().is_terminal())
            };
            openraft_logs::write_last_words(&text);
        }
        if matches!(self, Self::Interrupted(_)) {
            // A shell only aborts a script if the command was terminated by the signal. If raising it fails,
            // the exit code carries the same information.
            let _ = signal_hook::low_level::emulate_default_handler(SIGINT);
        }
        ExitCode::from(match self {
            Self::Error(_) => 1,
            Self::Usage(_) => 2,
            Self::OutcomeUnknown(_) => 3,
            Self::Refused(_) => 4,
            Self::Interrupted(_) => 128 + SIGINT as u8,
        })
    }

    /// Formats the reason as one line, which is wrapped between words on a terminal.
    fn text(&self, program: &str, on_terminal: bool) -> String {
        let line = printable_lines(&complete_commands(&format!("{program}: {self}\n")));
        if on_terminal { spoken::wrapped(&line) } else { line }
    }

    /// Formats the reason as a JSON log line. This bypasses the logger, whose filter could hide it. `now` is
    /// the time since the Unix epoch.
    fn log_line(&self, program: &str, now: Duration) -> String {
        let timestamp = spoken::utc(now.as_secs()).replace('Z', &format!(".{:06}Z", now.subsec_micros()));
        let line = serde_json::json!({ "timestamp": timestamp, "level": "ERROR", "target": program, "message": self.to_string() });
        format!("{line}\n")
    }

    /// Whether the only failure is that the reader of standard output, such as `head`, has exited.
    ///
    /// `Failure` is a released type that carries only text. So this recognizes the system's message for
    /// `EPIPE`, and confirms it by polling the pipe.
    fn is_broken_stdout_pipe(&self) -> bool {
        let Self::Error(message) = self else { return false };
        let stdout = io::stdout();
        let mut polled = [PollFd::new(&stdout, PollFlags::OUT)];
        message.ends_with(&io::Error::from(Errno::PIPE).to_string())
            && poll(&mut polled, Some(&Timespec::default())).is_ok()
            && polled[0].revents().contains(PollFlags::ERR)
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Error(message)
            | Self::Usage(message)
            | Self::OutcomeUnknown(message)
            | Self::Refused(message)
            | Self::Interrupted(message) => f.write_str(message),
        }
    }
}

impl std::error::Error for Failure {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_sentence_is_one_line_for_scripts_and_fits_a_terminal() {
        let failure = Failure::error("word ".repeat(40).trim_end());
        assert_eq!(failure.text("shop", false).lines().count(), 1);
        let text = failure.text("shop", true);
        assert!(text.lines().all(|line| line.ends_with("word") && line.len() <= spoken::COLUMNS), "{text}");
    }

    #[test]
    fn a_reason_of_several_lines_is_one_line_of_a_log_in_json() {
        let line = Failure::error("one\ntwo").log_line("shop", Duration::from_millis(1_002));
        let read: serde_json::Value = serde_json::from_str(&line).unwrap();
        assert_eq!(line.lines().count(), 1);
        assert_eq!([&read["timestamp"], &read["message"]], ["1970-01-01T00:00:01.002000Z", "one\ntwo"]);
    }
}
