//! Lets a database that uses the real file system run on a simulated machine.
//!
//! The database is opened in a temporary directory. After each sync, all its files are packed into one file of the
//! simulated disk, from which the next opening unpacks them. So a crash loses everything after the last sync.

use std::any::Any;
use std::io::{self, ErrorKind, Read, Write};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use futures::future::BoxFuture;
use openraft_adapters::codec;
use openraft_adapters::system::fs::{self, File};
use tempfile::TempDir;

use super::app::Opening;
use super::database::{Database, DatabaseView};
use super::error::StateError;
use super::records::Record;
use crate::base::any_types::AnyTypes;

const PACKED: &str = "packed-files";

type Open<'a> = &'a dyn Fn(&Opening) -> Result<Box<dyn Database>, StateError>;

/// The relative paths below a directory, with the content of those that are files. A directory precedes its entries.
pub(crate) type Files = Vec<(PathBuf, Option<Bytes>)>;

struct Mirrored {
    database: Box<dyn Database>,
    real_dir: TempDir,
    simulated_dir: PathBuf,
}

pub(crate) fn open(opening: &Opening, open_database: Open<'_>) -> Result<Box<dyn Database>, StateError> {
    let real_dir = tempfile::tempdir()?;
    // This `fs` is the simulated disk, whereas `std::fs` is the real one.
    match fs::read(&opening.directory.join(PACKED)) {
        Ok(packed) => unpack(&decode(&packed)?, real_dir.path())?,
        // The database has never been synced.
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        Err(error) => return Err(StateError::damaged(error)),
    }
    let database = open_database(&Opening { directory: real_dir.path().to_owned(), ..opening.clone() })?;
    Ok(Box::new(Mirrored { database, real_dir, simulated_dir: opening.directory.clone() }))
}

/// The content of the file on the simulated disk: the encoded files, followed by their checksum.
fn encode(files: &Files) -> Vec<u8> {
    let mut packed = codec::encode_value(files);
    packed.extend(crc32fast::hash(&packed).to_le_bytes());
    packed
}

fn decode(packed: &[u8]) -> Result<Files, StateError> {
    match packed.split_last_chunk() {
        Some((encoded, checksum)) if crc32fast::hash(encoded).to_le_bytes() == *checksum => {
            codec::decode_value(encoded).map_err(StateError::damaged)
        }
        _ => Err(StateError::damaged("its files do not match their checksum")),
    }
}

/// Reads a directory of the real file system, in a deterministic order.
pub(crate) fn pack(dir: &Path) -> io::Result<Files> {
    let mut files = Files::new();
    let mut unread_dirs = vec![PathBuf::new()];
    while let Some(subdir) = unread_dirs.pop() {
        let mut paths = Vec::new();
        for entry in std::fs::read_dir(dir.join(&subdir))? {
            paths.push(subdir.join(entry?.file_name()));
        }
        paths.sort();
        for path in paths {
            if dir.join(&path).is_dir() {
                unread_dirs.push(path.clone());
                files.push((path, None));
            } else {
                let content = std::fs::read(dir.join(&path))?;
                files.push((path, Some(content.into())));
            }
        }
    }
    Ok(files)
}

/// Recreates `files` in an existing directory of the real file system.
pub(crate) fn unpack(files: &Files, dir: &Path) -> io::Result<()> {
    for (path, content) in files {
        match content {
            Some(content) => std::fs::write(dir.join(path), content)?,
            None => std::fs::create_dir(dir.join(path))?,
        }
    }
    Ok(())
}

impl Database for Mirrored {
    fn app(&self) -> &dyn Any {
        self.database.app()
    }

    fn store(&self, records: Vec<Record>) -> Result<(), StateError> {
        self.database.store(records)
    }

    fn replay(&self, entries: &openraft_adapters::EntryRange<AnyTypes>) -> Result<(), StateError> {
        self.database.replay(entries)
    }

    fn sync(&self) -> Result<(), StateError> {
        self.database.sync()?;
        let packed = encode(&pack(self.real_dir.path())?);
        let path = self.simulated_dir.join(PACKED);
        let new_path = path.with_extension("new");
        let mut file = File::create(&new_path)?;
        file.write_all(&packed)?;
        file.sync_all()?;
        fs::rename(&new_path, &path)?;
        Ok(fs::sync_dir(&self.simulated_dir)?)
    }

    /// Only [`sync`](Self::sync) reaches the simulated disk.
    fn begin_sync(&self) -> Option<BoxFuture<'static, Result<(), StateError>>> {
        None
    }

    /// The database's own threads are not simulated.
    fn ready(&self) -> Option<BoxFuture<'static, ()>> {
        None
    }

    fn verify(&self) -> Result<(), StateError> {
        self.database.verify()
    }

    fn restore(&self, input: &mut dyn Read) -> Result<(), StateError> {
        self.database.restore(input)
    }

    fn view(&self) -> Result<Box<dyn DatabaseView + '_>, StateError> {
        self.database.view()
    }
}
