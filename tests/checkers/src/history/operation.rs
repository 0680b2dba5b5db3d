//! One operation of a client, and how histories are written as lines of JSON.

use std::fmt;
use std::io::{self, BufRead, Write};

use serde::{Deserialize, Serialize};

/// One operation of a client on one key. All times are nanoseconds on the clock of the process that wrote the
/// history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operation {
    /// The client.
    pub client: u64,
    /// The kind of operation.
    pub op: Op,
    /// The key. Operations on different keys are independent.
    pub key: String,
    /// The value that a put or a cas stores. All values of a history are different.
    #[serde(default)]
    pub value: Option<String>,
    /// The value that a cas expects. `None`: the key is absent.
    #[serde(default)]
    pub expect: Option<String>,
    /// When the operation began.
    pub call_ns: u64,
    /// When the answer arrived. `None`: there was no answer.
    #[serde(default)]
    pub return_ns: Option<u64>,
    /// The outcome.
    pub outcome: Outcome,
    /// The value that a get returned. `None` with [`Outcome::Ok`]: the key is absent. For a cas that has
    /// failed because of its condition: the value that it found, if the store returned it.
    #[serde(default)]
    pub read: Option<String>,
}

/// The kind of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Op {
    /// Stores a value.
    Put,
    /// Returns the value.
    Get,
    /// Stores a value if the key has the expected one.
    Cas,
    /// Removes the value.
    Delete,
}

/// The outcome of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Outcome {
    /// It took effect once, between call and return.
    Ok,
    /// It never takes effect.
    Fail,
    /// It may take effect once at any time after the call, or never.
    Unknown,
}

/// A line that is not part of a history.
#[derive(Debug)]
pub struct ReadError {
    /// The number of the line, from 1.
    pub line: usize,
    /// What is wrong with it.
    pub what: String,
}

impl fmt::Display for ReadError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {}: {}", self.line, self.what)
    }
}

impl std::error::Error for ReadError {}

/// Reads a history: one JSON object in each line. Empty lines are ignored.
///
/// # Errors
/// The first line that cannot be read, is not an operation, or contradicts itself.
pub fn read_lines(from: impl BufRead) -> Result<Vec<Operation>, ReadError> {
    let mut operations = Vec::new();
    for (index, text) in from.lines().enumerate() {
        let wrong = |what: String| ReadError { line: index + 1, what };
        let text = text.map_err(|error| wrong(error.to_string()))?;
        if text.trim().is_empty() {
            continue;
        }
        let operation: Operation = serde_json::from_str(&text).map_err(|error| wrong(error.to_string()))?;
        operation.contradiction().map_or(Ok(()), |what| Err(wrong(what.to_owned())))?;
        operations.push(operation);
    }
    Ok(operations)
}

/// Writes a history, so that [`read_lines`] can read it.
///
/// # Errors
/// If `to` cannot be written.
pub fn write_lines<'a>(
    mut to: impl Write,
    operations: impl IntoIterator<Item = &'a Operation>,
) -> io::Result<()> {
    for operation in operations {
        serde_json::to_writer(&mut to, operation)?;
        to.write_all(b"\n")?;
    }
    Ok(())
}

impl Operation {
    /// What is contradictory in the operation.
    fn contradiction(&self) -> Option<&'static str> {
        if self.return_ns.is_some_and(|returned| returned < self.call_ns) {
            return Some("it returned before it was called");
        }
        if self.outcome == Outcome::Ok && self.return_ns.is_none() {
            return Some("it is ok, but no answer came");
        }
        let stores = matches!(self.op, Op::Put | Op::Cas);
        (stores && self.value.is_none()).then_some("it stores something, but it is not said what")
    }
}

/// For people: `put "c3-17"`, `get -> absent`, `cas "a" to "b": failed, found "c"`.
impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = |value: &Option<String>| match value {
            Some(value) => format!("{value:?}"),
            None => "absent".to_owned(),
        };
        match self.op {
            Op::Put => write!(f, "put {}", name(&self.value))?,
            Op::Get => f.write_str("get")?,
            Op::Cas => write!(f, "cas {} to {}", name(&self.expect), name(&self.value))?,
            Op::Delete => f.write_str("delete")?,
        }
        match (self.outcome, self.op, &self.read) {
            (Outcome::Ok, Op::Get, read) => write!(f, " -> {}", name(read)),
            (Outcome::Ok, ..) => Ok(()),
            (Outcome::Fail, Op::Cas, Some(found)) => write!(f, ": failed, found {found:?}"),
            (Outcome::Fail, ..) => f.write_str(": failed"),
            (Outcome::Unknown, ..) => f.write_str(": outcome unknown"),
        }
    }
}
