//! Builds a backup from rows that the application writes.

use std::io::{self, BufWriter};
use std::path::{Path, PathBuf};

use openraft_adapters::system::fs::{self, File, Open};
use openraft_tables::{Pool, Store, Writer};

use super::TableApp;
use crate::offline::backup::Backup;
use crate::state::disk::error::StateError;

const CACHE_BYTES: usize = 32 << 20;

impl Backup {
    /// Writes a backup `file` of the application `A`, whose state is whatever `fill` writes into empty
    /// tables. [Restore](Self::restore) it to start a cluster named `cluster` with data from another system.
    /// This call blocks.
    ///
    /// The data need not fit in memory, and `fill` can read its own writes. It is fastest if it writes each
    /// table in key order. The tables are built in the directory `FILE.importing`, so the disk needs space
    /// for the data twice.
    ///
    /// ```no_run
    /// # use openraft_node::tables::{TableApp, TypedTable};
    /// # use openraft_node::{Backup, StateError};
    /// # fn import<Kv: TableApp>(rows: Vec<(String, u64)>) -> Result<(), StateError> {
    /// const DATA: TypedTable<String, u64> = TypedTable::new("data");
    ///
    /// Backup::import::<Kv>("kv.backup", "openraft", |tables| {
    ///     Ok(rows.iter().try_for_each(|(key, value)| DATA.put(tables, key, value))?)
    /// })
    /// # }
    /// ```
    ///
    /// # Errors
    /// Fails if `file` exists, if `fill` or the disk fails, or if `A` has [keys](crate::Protocol::keys),
    /// whose rows belong in planned groups. No file is left behind.
    pub fn import<A: TableApp>(
        file: impl AsRef<Path>,
        cluster: &str,
        fill: impl FnOnce(&mut Writer) -> Result<(), StateError>,
    ) -> Result<(), StateError> {
        let file = file.as_ref();
        if A::keys().is_some() {
            return Err(StateError::new(
                "an import fills only group 0, but this application has keys: start its cluster, and write the data with a client",
            ));
        }
        let scratch = Scratch::beside(file)?;
        let tables = Store::open(&scratch.0, &Pool::default(), CACHE_BYTES)?;
        tables.load(fill)?;
        let unfinished = scratch.0.join("backup");
        let mut out = BufWriter::new(File::private(&unfinished, Open::New)?);
        Self::write_state(&mut out, cluster, 0, |state| A::snapshot(&tables.view(), state))?;
        out.into_inner().map_err(io::IntoInnerError::into_error)?.sync_all()?;
        check_is_new(file)?;
        fs::rename(&unfinished, file)?;
        Ok(fs::sync_dir(file.parent().filter(|dir| *dir != "").unwrap_or(Path::new(".")))?)
    }
}

fn check_is_new(file: &Path) -> Result<(), StateError> {
    match fs::own_entry(file) {
        Ok(_) => Err(StateError::new(format!(
            "{} already exists: choose another name for the backup",
            file.display()
        ))),
        Err(_) => Ok(()),
    }
}

/// A temporary directory, which is removed on drop.
struct Scratch(PathBuf);

impl Scratch {
    fn beside(file: &Path) -> Result<Self, StateError> {
        check_is_new(file)?;
        let dir = file.with_added_extension("importing");
        fs::create_dir(&dir, 0o700).map_err(|error| {
            let advice = match error.kind() {
                io::ErrorKind::AlreadyExists => ". Unless another import is running, delete it",
                _ => "",
            };
            StateError::new(format!("cannot create {}: {error}{advice}", dir.display()))
        })?;
        Ok(Self(dir))
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        // If this fails, the next import of the same file reports the leftover directory.
        drop(fs::remove_dir_all(&self.0));
    }
}
