//! Ends the program with one of five exit codes. After a failure, it prints one line on standard error,
//! unless only the reader of its output has ended.

use std::fmt;
use std::io::{self, IsTerminal, Write};
use std::process::ExitCode;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use signal_hook::consts::SIGINT;

use crate::spoken;

/// Why a command has failed.
#[derive(Debug, PartialEq, Eq)]
pub enum Failure {
    /// It failed, or there is no such thing: exit code 1.
    Error(String),
    /// The command line is wrong: exit code 2, as clap has it.
    Usage(String),
    /// The outcome of a write is unknown: exit code 3.
    OutcomeUnknown(String),
    /// A condition was not met, and nothing was changed: exit code 4.
    Refused(String),
    /// Somebody pressed Ctrl-C: the process ends with this signal.
    Interrupted(String),
}

impl Failure {
    /// A plain error.
    pub fn error(message: impl Into<String>) -> Self {
        Self::Error(message.into())
    }

    /// Prints the reason, and returns the exit code. `program` is the name of the program.
    pub fn end(&self, program: &str) -> ExitCode {
        if !self.is_unread_output() {
            // The terminal may be gone.
            let _ = io::stderr().write_all(self.text(program, io::stderr().is_terminal()).as_bytes());
        }
        if matches!(self, Self::Interrupted(_)) {
            // A shell that runs a script stops it only if the command was ended by the signal. If that fails,
            // the exit code says the same.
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

    /// The reason in one line. On a terminal it is broken between words.
    fn text(&self, program: &str, on_terminal: bool) -> String {
        let line = format!("{program}: {self}\n");
        if on_terminal { spoken::wrapped(&line) } else { line }
    }

    /// Whether the only failure is that the reader of standard output has ended, for example `head`.
    fn is_unread_output(&self) -> bool {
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
}
