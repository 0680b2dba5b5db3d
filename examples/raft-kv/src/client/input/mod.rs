//! Parses the input of `import` into keys and values.
//!
//! # Layout
//!
//! - `recognise`: detects the format if --format is not given.
//! - `json`, `csv`, `dpkg`: one format each. `client::lines` has the format that `export` writes.

mod csv;
mod dpkg;
mod json;
mod recognise;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use bytes::Bytes;
pub(crate) use openraft_ctl::input::LineError;
use openraft_ctl::input::text;

use crate::cli::InputFormat;
use crate::limits::{self, LimitError};

use super::lines;

/// The pairs of an input. A key that occurs several times has its last value.
pub(crate) type Pairs = BTreeMap<String, Bytes>;

/// A parsed input.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Input {
    pub(crate) pairs: Pairs,
    /// Warnings about lines that may not have been read as the user meant them.
    pub(crate) warnings: Vec<String>,
}

impl From<Pairs> for Input {
    fn from(pairs: Pairs) -> Self {
        Self { pairs, warnings: Vec::new() }
    }
}

/// Reads the whole input. Detects the format if `format` is `None`.
pub(crate) fn read(input: Vec<u8>, format: Option<InputFormat>) -> Result<Input, LineError> {
    let text = text::decode(input)?;
    format.map_or_else(|| recognise::parse(&text), |format| parse_as(format, &text))
}

fn parse_as(format: InputFormat, text: &[u8]) -> Result<Input, LineError> {
    match format {
        InputFormat::Lines => lines::parse(text).map(Input::from),
        InputFormat::Json => json::parse(text),
        InputFormat::Csv => csv::parse(text),
        InputFormat::Dpkg => dpkg::parse(text).map(Input::from),
    }
}

/// Adds a pair, if it is within the limits of the server.
pub(super) fn insert(pairs: &mut Pairs, key: String, value: Bytes) -> Result<(), String> {
    limits::check_key(&key).map_err(|error| match error {
        LimitError::EmptyKey => "the key is empty".to_owned(),
        error => error.to_string(),
    })?;
    limits::check_value(value.len() as u64).map_err(|error| error.to_string())?;
    pairs.insert(key, value);
    Ok(())
}
