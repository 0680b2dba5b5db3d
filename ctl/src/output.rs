//! Prints results as text, or as JSON with `--json`. Errors are sentences on standard error in both cases.

use std::io::{IsTerminal, Write};

use clap::Args;
use openraft_logs::printable;
use serde::Serialize;

use crate::exit::Failure;

/// How a command prints its result.
#[derive(Args, Clone, Copy, Debug)]
pub struct OutputOptions {
    /// Print the result as JSON, one object per line.
    #[arg(long)]
    pub json: bool,
}

impl OutputOptions {
    /// Prints `result` as JSON with `--json`, and otherwise `text`, which says the same in words.
    pub fn show(self, result: &impl Serialize, text: impl Into<Vec<u8>>) -> Result<(), Failure> {
        say(self.form(result, text)?)
    }

    /// Returns what [`show`](Self::show) would print.
    pub fn form(self, result: &impl Serialize, text: impl Into<Vec<u8>>) -> Result<Vec<u8>, Failure> {
        if !self.json {
            return Ok(text.into());
        }
        let mut line = serde_json::to_vec(result).map_err(|e| Failure::error(e.to_string()))?;
        line.push(b'\n');
        Ok(line)
    }
}

/// JSON with one field on each line.
pub fn pretty(result: &impl Serialize) -> Result<String, Failure> {
    let text = serde_json::to_string_pretty(result).map_err(|e| Failure::error(e.to_string()))?;
    Ok(text + "\n")
}

/// Prepares a stored key, name or other field of a listing for standard output.
///
/// On a terminal, control characters are escaped, so that a client cannot steer it or forge a row. A program that reads
/// the output gets the text unchanged.
pub fn stored_field(text: &str) -> String {
    if std::io::stdout().is_terminal() { printable(text) } else { text.to_owned() }
}

/// Like [`stored_field`], for a value that is shown on its own, or for finished lines. Newlines and tabs are kept.
pub fn stored_lines(bytes: Vec<u8>) -> Vec<u8> {
    if std::io::stdout().is_terminal() {
        printable_lines(&String::from_utf8_lossy(&bytes)).into_bytes()
    } else {
        bytes
    }
}

/// Escapes all control characters except newlines and tabs.
pub(crate) fn printable_lines(text: &str) -> String {
    const LAYOUT: [char; 2] = ['\n', '\t'];
    let mut shown = String::new();
    for piece in text.split_inclusive(LAYOUT) {
        let content = piece.trim_end_matches(LAYOUT);
        shown += &printable(content);
        shown += &piece[content.len()..];
    }
    shown
}

/// Writes `text` to standard output. This fails if that is a pipe whose reader has exited.
pub fn say(text: impl AsRef<[u8]>) -> Result<(), Failure> {
    let mut out = std::io::stdout().lock();
    out.write_all(text.as_ref())
        .and_then(|()| out.flush())
        .map_err(|e| Failure::error(format!("cannot write to standard output: {e}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_keep_their_layout_and_lose_all_other_control_characters() {
        assert_eq!(printable_lines("ä\t\x1b[2J\r\n\n\u{9b}"), "ä\t\\u{1b}[2J\\r\n\n\\u{9b}");
    }
}
