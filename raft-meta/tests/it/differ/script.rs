//! Steps, and their files. A file has a line for each step, and below it an indented one with the answer.
//!
//! A step is a call's path in the gateway, and its request in plain JSON. `watch` adds a watcher, which must name an id that no
//! other has. `events` ends all watchers, and its answer is what they have got. `close` is `events` after the client has closed
//! its half of the stream. After `login`, the steps have that user's token, until `logout`.
//!
//! So that steps can be left out, a revision may be `"@present-2"`, `"@compacted+0"` or `"@between+1"`. `"@bytes+9"` is a
//! value of nine bytes, and a list with `"@times+9"` at its start has its next item nine times.

use std::fmt;
use std::path::Path;

use serde_json::Value;

#[derive(Clone, Debug)]
pub(crate) struct Step {
    pub(crate) path: String,
    pub(crate) request: Value,
}

impl Step {
    pub(crate) fn new(path: &str, request: Value) -> Self {
        Self { path: path.to_owned(), request }
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.path, self.request)
    }
}

/// The steps, and their answers.
pub(crate) fn read(path: &Path) -> (Vec<Step>, Vec<Value>) {
    let text = std::fs::read_to_string(path).unwrap();
    let (answers, steps): (Vec<_>, Vec<_>) = text.lines().partition(|line| line.starts_with(' '));
    let parse = |json: &str| serde_json::from_str(json).unwrap_or_else(|error| panic!("{json}: {error}"));
    let steps = steps.into_iter().map(|line| line.split_once(' ').unwrap());
    (
        steps.map(|(path, request)| Step::new(path, parse(request))).collect(),
        answers.into_iter().map(parse).collect(),
    )
}

pub(crate) fn write(path: &Path, steps: &[Step], answers: &[Value]) {
    let lines = steps.iter().zip(answers).map(|(step, answer)| format!("{step}\n  {answer}\n"));
    std::fs::write(path, lines.collect::<String>()).unwrap();
}
