//! Markers: small JSON files in a node's directory, which the store ignores. All calls block.

use std::io::{self, ErrorKind, Write};
use std::path::Path;

use openraft_adapters::system::fs::{self, File};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Durably replaces the file `name` in `dir` with `marker`. After a crash, the file is either the old or the new one.
pub(crate) fn write_marker(dir: &Path, name: &str, marker: &impl Serialize) -> io::Result<()> {
    let unfinished = dir.join(format!("{name}.new"));
    let mut file = File::create(&unfinished)?;
    // An operator may run a tool as root.
    #[cfg(feature = "sled")]
    super::files::give_to_owner(&unfinished);
    file.write_all(&serde_json::to_vec(marker)?)?;
    file.sync_all()?;
    fs::rename(&unfinished, &dir.join(name))?;
    fs::sync_dir(dir)
}

/// Reads the marker `name` in `dir`. Returns `None` if there is no such file.
pub(crate) fn read_marker<T: DeserializeOwned>(dir: &Path, name: &str) -> io::Result<Option<T>> {
    let path = dir.join(name);
    match fs::read_uncached(&path) {
        Err(_) if !fs::exists(&path) => Ok(None),
        bytes => Ok(Some(serde_json::from_slice(&bytes?)?)),
    }
}

/// Durably removes the marker `name` in `dir`, if it exists.
pub(crate) fn remove_marker(dir: &Path, name: &str) -> io::Result<()> {
    match fs::remove_file(&dir.join(name)) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed.and_then(|()| fs::sync_dir(dir)),
    }
}

#[cfg(all(test, feature = "sled"))]
mod tests {
    use std::os::unix::fs::{MetadataExt, chown};

    use super::*;
    use crate::directory::files::MARKER;

    #[test]
    #[ignore = "needs root"]
    fn a_note_that_root_writes_belongs_to_the_owner_of_the_store_or_of_its_directory() {
        for owned in [MARKER, "."] {
            let dir = tempfile::tempdir().unwrap();
            std::fs::write(dir.path().join(MARKER), "").unwrap();
            chown(dir.path().join(owned), Some(4711), Some(4712)).unwrap();
            write_marker(dir.path(), "note", &7).unwrap();
            let written = dir.path().join("note").metadata().unwrap();
            assert_eq!((written.uid(), written.gid()), (4711, 4712), "{owned}");
            assert_eq!(read_marker(dir.path(), "note").unwrap(), Some(7));
        }
    }
}
