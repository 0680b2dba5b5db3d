//! The input of a command that reads all of it before it begins. `text` reads the encodings in which people save
//! files, and `records` the fields of CSV.

pub mod records;
pub mod text;

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use clap::Args;

use crate::exit::Failure;

/// What is wrong with a line of the input.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {reason}")]
#[non_exhaustive]
pub struct LineError {
    /// Counted from 1.
    pub line: usize,
    /// What is wrong, and what to do.
    pub reason: String,
}

impl LineError {
    /// The error in this line.
    pub fn new(line: usize, reason: impl Into<String>) -> Self {
        Self { line, reason: reason.into() }
    }
}

/// The limit for an input that is read into memory as a whole.
#[derive(Args, Clone, Copy, Debug)]
pub struct InputLimit {
    /// The maximum input size, in MiB. The whole input is held in memory, several times over.
    #[arg(long, value_name = "MIB", default_value_t = 1024)]
    max_input_mb: u64,
}

impl InputLimit {
    /// Reads `file`, or standard input if that is `-`.
    ///
    /// # Errors
    /// If it cannot be read, or is too large. A regular file is then refused before any of it is read.
    pub fn read(self, file: &Path) -> Result<Vec<u8>, Failure> {
        let (name, read) = match file.as_os_str() == "-" {
            true => ("standard input".to_owned(), self.within(io::stdin(), 0)),
            false => {
                let read = File::open(file).and_then(|open| self.within(&open, open.metadata()?.len()));
                (file.display().to_string(), read)
            }
        };
        read.map_err(|error| Failure::error(format!("cannot read {name}: {error}")))?.ok_or_else(|| {
            let limit = self.max_input_mb;
            Failure::error(format!(
                "{name} is larger than the limit of {limit} MiB: split it, or raise --max-input-mb"
            ))
        })
    }

    /// `None` if `input`, which has at least `known_bytes`, is too large.
    fn within(self, input: impl Read, known_bytes: u64) -> io::Result<Option<Vec<u8>>> {
        let (limit, mut bytes) = (self.max_input_mb.saturating_mul(1 << 20), Vec::new());
        let fits = known_bytes <= limit
            && input.take(limit.saturating_add(1)).read_to_end(&mut bytes)? as u64 <= limit;
        Ok(fits.then_some(bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_input_is_read_up_to_the_limit_and_a_larger_one_is_refused() {
        let (limit, file) = (InputLimit { max_input_mb: 1 }, tempfile::NamedTempFile::new().unwrap());
        file.as_file().set_len(1 << 20).unwrap();
        assert_eq!(limit.read(file.path()).unwrap().len(), 1 << 20);
        file.as_file().set_len((1 << 20) + 1).unwrap();
        let error = limit.read(file.path()).unwrap_err().to_string();
        assert!(error.contains("larger than the limit of 1 MiB"), "{error}");
        assert_eq!(limit.within(io::repeat(0), 0).unwrap(), None);
    }
}
