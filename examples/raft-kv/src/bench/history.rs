//! The history of a run, for a linearizability checker: one JSON object per line and operation.
//!
//! Every value is unique: `c3-17` is the seventeenth of client 3. Dots pad it to the wanted length. The
//! history leaves out the dots only if all of them are there, so that a truncated or corrupt value is
//! noticed.

use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use parking_lot::Mutex;
use serde::Serialize;

use crate::exit::Failure;

use super::mix::Op;
use super::outcome::Outcome;

/// Long enough for the name of every value that one run can write.
pub(super) const MIN_VALUE_BYTES: usize = 24;

const PADDING: u8 = b'.';

/// The bytes that are stored for the value `name`. A name longer than `size` is truncated, which never
/// happens with at least [`MIN_VALUE_BYTES`].
pub(super) fn value_bytes(name: &str, size: usize) -> Bytes {
    let mut value = Vec::with_capacity(size.max(name.len()));
    value.extend_from_slice(name.as_bytes());
    value.resize(size, PADDING);
    value.into()
}

/// The name of a value that was read, or the whole value if [`value_bytes`] did not produce it.
pub(super) fn value_name(value: &[u8], size: usize) -> String {
    let end = value.iter().position(|byte| *byte == PADDING).unwrap_or(value.len());
    let whole = value.len() == size && value[end..].iter().all(|byte| *byte == PADDING);
    String::from_utf8_lossy(if whole { &value[..end] } else { value }).into_owned()
}

/// A monotonic clock in nanoseconds since 1970. It reads the system time once, so that its times can be
/// compared with other records of the same machine.
pub(super) struct Clock {
    started: Instant,
    started_ns: u64,
}

impl Clock {
    pub(super) fn start() -> Self {
        let since_1970 = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Self { started: Instant::now(), started_ns: nanos(since_1970) }
    }

    pub(super) fn now_ns(&self) -> u64 {
        self.started_ns + nanos(self.started.elapsed())
    }
}

/// A `u64` holds centuries of nanoseconds.
fn nanos(duration: std::time::Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

/// What is known of an operation before it ends.
#[derive(Clone, Debug)]
pub(super) struct Invocation {
    pub(super) client: usize,
    pub(super) op: Op,
    pub(super) key: String,
    /// The value that a write stores.
    pub(super) value: Option<String>,
    /// What a cas expects to find; `None` is no value.
    pub(super) expect: Option<String>,
    pub(super) call_ns: u64,
}

/// One line.
#[derive(Serialize)]
struct Line<'a> {
    client: usize,
    op: &'a str,
    key: &'a str,
    value: Option<&'a str>,
    expect: Option<&'a str>,
    call_ns: u64,
    return_ns: Option<u64>,
    outcome: &'a str,
    read: Option<&'a str>,
}

/// A history that is being written.
pub(super) struct History {
    path: PathBuf,
    file: Mutex<Result<BufWriter<File>, io::Error>>,
}

impl History {
    pub(super) fn create(path: &Path) -> Result<Self, Failure> {
        let file = File::create(path).map_err(|e| Self::failure(path, &e))?;
        let file = Mutex::new(Ok(BufWriter::with_capacity(1 << 20, file)));
        Ok(Self { path: path.to_owned(), file })
    }

    /// Records an operation that ended at `return_ns`. `read` is what a get returned, or what a cas found
    /// instead of the expected value, if that is known.
    pub(super) fn add(&self, invocation: &Invocation, outcome: &Outcome, return_ns: u64, read: Option<&str>) {
        let (name, answered) = match outcome {
            Outcome::Written { .. } | Outcome::Found { .. } | Outcome::Absent => ("ok", true),
            Outcome::OtherVersion { .. } | Outcome::Failed { .. } => ("fail", true),
            Outcome::Unknown { .. } => ("unknown", false),
        };
        let line = Line {
            client: invocation.client,
            op: invocation.op.name(),
            key: &invocation.key,
            value: invocation.value.as_deref(),
            expect: invocation.expect.as_deref(),
            call_ns: invocation.call_ns,
            return_ns: answered.then_some(return_ns),
            outcome: name,
            read,
        };
        self.with(|file| {
            serde_json::to_writer(&mut *file, &line).map_err(io::Error::from)?;
            file.write_all(b"\n")
        });
    }

    /// Flushes the buffered lines to the file.
    pub(super) fn flush(&self) {
        self.with(BufWriter::flush);
    }

    /// Fails if any operation could not be recorded. A checker would misjudge a history with gaps.
    pub(super) fn check(&self) -> Result<(), Failure> {
        let file = self.file.lock();
        file.as_ref().map(|_| ()).map_err(|error| Self::failure(&self.path, error))
    }

    fn with(&self, write: impl FnOnce(&mut BufWriter<File>) -> io::Result<()>) {
        let mut file = self.file.lock();
        if let Ok(open) = &mut *file
            && let Err(error) = write(open)
        {
            *file = Err(error);
        }
    }

    fn failure(path: &Path, error: &io::Error) -> Failure {
        Failure::error(format!("the history file {} cannot be written: {error}", path.display()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_has_its_name_and_its_length_and_gives_the_name_back() {
        for (name, size) in [("c3-17", 24), ("c65535-99999999999999999", 24), ("c1-1", 256)] {
            let value = value_bytes(name, size);
            assert_eq!((value.len(), value_name(&value, size).as_str()), (size, name));
        }
        assert_eq!(&value_bytes("c3-17", 3)[..], b"c3-");
    }

    #[test]
    fn a_value_that_is_cut_or_damaged_is_told_from_a_whole_one() {
        let value = value_bytes("c3-17", 24);
        assert_ne!(value_name(&value[..23], 24), "c3-17");
        let mut damaged = value.to_vec();
        damaged[20] = b'x';
        assert_ne!(value_name(&damaged, 24), "c3-17");
    }

    #[test]
    fn every_operation_is_a_line_in_the_form_that_checkers_read() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("history");
        let history = History::create(&path).unwrap();
        let invocation = |op, value: Option<&str>, expect: Option<&str>| Invocation {
            client: 3,
            op,
            key: "k".to_owned(),
            value: value.map(str::to_owned),
            expect: expect.map(str::to_owned),
            call_ns: 5,
        };
        history.add(
            &invocation(Op::Put, Some("c3-1"), None),
            &Outcome::Written { version: Some(9) },
            7,
            None,
        );
        let unknown = Outcome::Unknown { reason: "r".to_owned() };
        history.add(&invocation(Op::Delete, None, None), &unknown, 8, None);
        let other = Outcome::OtherVersion { current: Some(9) };
        history.add(&invocation(Op::Cas, Some("c3-2"), Some("c1-1")), &other, 9, Some("c3-1"));
        history.add(&invocation(Op::Get, None, None), &Outcome::Absent, 10, None);
        history.flush();
        history.check().unwrap();
        let text = std::fs::read_to_string(&path).unwrap();
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(
            lines,
            [
                r#"{"client":3,"op":"put","key":"k","value":"c3-1","expect":null,"call_ns":5,"return_ns":7,"outcome":"ok","read":null}"#,
                r#"{"client":3,"op":"delete","key":"k","value":null,"expect":null,"call_ns":5,"return_ns":null,"outcome":"unknown","read":null}"#,
                r#"{"client":3,"op":"cas","key":"k","value":"c3-2","expect":"c1-1","call_ns":5,"return_ns":9,"outcome":"fail","read":"c3-1"}"#,
                r#"{"client":3,"op":"get","key":"k","value":null,"expect":null,"call_ns":5,"return_ns":10,"outcome":"ok","read":null}"#,
            ]
        );
    }

    #[test]
    fn a_history_that_could_not_be_written_whole_is_said_to_be_so() {
        let history = History::create(Path::new("/dev/full")).unwrap();
        history.flush();
        history.check().unwrap();
        let invocation =
            Invocation { client: 0, op: Op::Get, key: "k".to_owned(), value: None, expect: None, call_ns: 0 };
        history.add(&invocation, &Outcome::Absent, 1, None);
        history.flush();
        let Err(Failure::Error(message)) = history.check() else { panic!("it was written") };
        assert!(message.contains("/dev/full cannot be written"), "{message}");
    }
}
