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
use super::database::{Database, View};
use super::error::StateError;
use super::records::Record;
use crate::base::any_types::AnyTypes;

const PACKED: &str = "packed-files";

type Open<'a> = &'a dyn Fn(&Opening) -> Result<Box<dyn Database>, StateError>;

/// The paths below a directory, with the content of those that are files. A directory comes before what is in it.
pub(crate) type Files = Vec<(PathBuf, Option<Bytes>)>;

struct Mirrored {
    database: Box<dyn Database>,
    real: TempDir,
    simulated: PathBuf,
}

pub(crate) fn open(opening: &Opening, open: Open<'_>) -> Result<Box<dyn Database>, StateError> {
    let real = tempfile::tempdir()?;
    match fs::read(&opening.directory.join(PACKED)) {
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        packed => {
            let packed = packed.map_err(StateError::damaged)?;
            let sealed = packed
                .split_last_chunk()
                .filter(|(files, stated)| crc32fast::hash(files).to_le_bytes() == **stated);
            let (files, _) =
                sealed.ok_or_else(|| StateError::damaged("its files do not match their checksum"))?;
            unpack(&codec::decode_value(files).map_err(StateError::damaged)?, real.path())?;
        }
    }
    let database = open(&Opening { directory: real.path().to_owned(), ..opening.clone() })?;
    Ok(Box::new(Mirrored { database, real, simulated: opening.directory.clone() }))
}

/// Reads a directory of the real file system.
pub(crate) fn pack(dir: &Path) -> io::Result<Files> {
    let (mut files, mut unread) = (Files::new(), vec![PathBuf::new()]);
    while let Some(below) = unread.pop() {
        let names = std::fs::read_dir(dir.join(&below))?.map(|entry| Ok(below.join(entry?.file_name())));
        let mut paths = names.collect::<io::Result<Vec<_>>>()?;
        paths.sort();
        for path in paths {
            if dir.join(&path).is_dir() {
                unread.push(path.clone());
                files.push((path, None));
            } else {
                let content = std::fs::read(dir.join(&path))?;
                files.push((path, Some(content.into())));
            }
        }
    }
    Ok(files)
}

pub(crate) fn unpack(files: &Files, dir: &Path) -> io::Result<()> {
    files.iter().try_for_each(|(path, content)| match content {
        Some(content) => std::fs::write(dir.join(path), content),
        None => std::fs::create_dir(dir.join(path)),
    })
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
        let mut packed = codec::encode_value(&pack(self.real.path())?);
        packed.extend(crc32fast::hash(&packed).to_le_bytes());
        let new = self.simulated.join(PACKED).with_extension("new");
        let mut file = File::create(&new)?;
        file.write_all(&packed)?;
        file.sync_all()?;
        fs::rename(&new, &self.simulated.join(PACKED))?;
        Ok(fs::sync_dir(&self.simulated)?)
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

    fn view(&self) -> Result<Box<dyn View + '_>, StateError> {
        self.database.view()
    }
}
