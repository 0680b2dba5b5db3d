//! Reads a small file, such as a key or a token, entirely into memory.

use std::fs::File;
use std::io::Read;
use std::path::Path;

/// Reads `file`, which may also be a pipe. It stops after `max_bytes`, so a wrong path to a disk image or a
/// device fails quickly.
///
/// # Errors
/// A message that names the file, if it cannot be read or is too large.
pub fn read_small_file(file: &Path, max_bytes: u64) -> Result<Vec<u8>, String> {
    let name = file.display();
    let mut bytes = Vec::new();
    match File::open(file).and_then(|open| open.take(max_bytes + 1).read_to_end(&mut bytes)) {
        Ok(read) if read as u64 <= max_bytes => Ok(bytes),
        Ok(_) => {
            Err(format!("{name} is larger than the limit of {} KiB: is it the right file?", max_bytes >> 10))
        }
        Err(error) => Err(format!("{name} cannot be read: {error}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_read_up_to_the_limit_and_one_without_an_end_is_refused() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, [7; 1024]).unwrap();
        assert_eq!(read_small_file(file.path(), 1024), Ok(vec![7; 1024]));
        assert!(read_small_file(file.path(), 1023).is_err());
        let error = read_small_file(Path::new("/dev/zero"), 4096).unwrap_err();
        assert!(error.starts_with("/dev/zero is larger than the limit of 4 KiB"), "{error}");
    }
}
