//! Small files in a node's directory, in JSON, which the store leaves alone. All calls block.

use std::io::{self, ErrorKind, Write};
use std::path::Path;

use openraft_adapters::system::fs::{self, File};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Puts `note` durably in the place of the file `name` in `dir`. After a crash, the file is the old or the new one.
pub(crate) fn write_note(dir: &Path, name: &str, note: &impl Serialize) -> io::Result<()> {
    let unfinished = dir.join(format!("{name}.new"));
    let mut file = File::create(&unfinished)?;
    file.write_all(&serde_json::to_vec(note)?)?;
    file.sync_all()?;
    fs::rename(&unfinished, &dir.join(name))?;
    fs::sync_dir(dir)
}

/// The note `name` in `dir`, or `None` if there is no such file.
pub(crate) fn read_note<T: DeserializeOwned>(dir: &Path, name: &str) -> io::Result<Option<T>> {
    let path = dir.join(name);
    match fs::read(&path) {
        Err(_) if !fs::exists(&path) => Ok(None),
        bytes => Ok(Some(serde_json::from_slice(&bytes?)?)),
    }
}

/// Removes the note `name` in `dir` durably, if it is there.
pub(crate) fn remove_note(dir: &Path, name: &str) -> io::Result<()> {
    match fs::remove_file(&dir.join(name)) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed.and_then(|()| fs::sync_dir(dir)),
    }
}
