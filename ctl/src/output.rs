//! Prints results as text, or as JSON with `--json`. Errors are sentences on standard error in both cases.

use std::io::Write;

use clap::Args;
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

/// Writes `text` to standard output. This fails if that is a pipe whose reader has exited.
pub fn say(text: impl AsRef<[u8]>) -> Result<(), Failure> {
    let mut out = std::io::stdout().lock();
    out.write_all(text.as_ref())
        .and_then(|()| out.flush())
        .map_err(|e| Failure::error(format!("cannot write to standard output: {e}")))
}
