//! Input for commands that read all of it before they start. `text` handles the encodings that files are
//! commonly saved in, and `records` parses CSV.

mod line_error;
pub mod records;
pub mod text;

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use clap::Args;

pub use self::line_error::LineError;
use crate::exit::Failure;
use crate::serve::parse_mebibytes;

/// The limit for an input that is read into memory as a whole.
#[derive(Args, Clone, Copy, Debug)]
pub struct InputLimit {
    /// The maximum input size, in MiB. The whole input is held in memory, several times over.
    #[arg(long, value_name = "MIB", default_value_t = 1024, value_parser = parse_mebibytes)]
    max_input_mb: u64,
}

impl InputLimit {
    /// Reads `file`, or standard input if that is `-`.
    ///
    /// # Errors
    /// Fails if the input cannot be read or is too large. An oversized regular file is refused without
    /// reading it.
    pub fn read(self, file: &Path) -> Result<Vec<u8>, Failure> {
        let (name, read) = if file.as_os_str() == "-" {
            ("standard input".to_owned(), self.read_within_limit(io::stdin(), 0))
        } else {
            let read =
                File::open(file).and_then(|open| self.read_within_limit(&open, open.metadata()?.len()));
            (file.display().to_string(), read)
        };
        read.map_err(|error| Failure::error(format!("cannot read {name}: {error}")))?.ok_or_else(|| {
            let limit = self.max_input_mb;
            Failure::error(format!(
                "{name} is larger than the limit of {limit} MiB: split it, or raise --max-input-mb"
            ))
        })
    }

    /// Reads `input`, which is known to have at least `known_bytes`. Returns `None` if it is too large.
    fn read_within_limit(self, input: impl Read, known_bytes: u64) -> io::Result<Option<Vec<u8>>> {
        let limit = self.max_input_mb.saturating_mul(1 << 20);
        if known_bytes > limit {
            return Ok(None);
        }
        let mut bytes = Vec::new();
        let length = input.take(limit.saturating_add(1)).read_to_end(&mut bytes)? as u64;
        Ok((length <= limit).then_some(bytes))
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
        assert_eq!(limit.read_within_limit(io::repeat(0), 0).unwrap(), None);
    }
}
