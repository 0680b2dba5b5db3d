//! Gives room back to the file system (compaction): copies the rows into a new file, which then takes the name
//! of the old one.
//!
//! The copy goes through the tables in slices, between the folds (flushes). Each fold goes into both files. So
//! the new file has the same rows up to the place of the copy, and no other rows behind it.

use std::sync::Arc;

use crate::error::{Error, ErrorKind};
use crate::file::{Base, Database, NewFile};
use crate::layer::Layer;
use crate::span::{self, Direction, End, Span};
use crate::table::OwnedName;

/// If it is dropped, the new file is removed.
pub(crate) struct Rewrite {
    file: NewFile,
    progress: Progress,
}

enum Progress {
    Beginning,
    /// The table and the key with which the next slice begins.
    At(OwnedName, Vec<u8>),
    Complete,
}

type HasSpace<'a> = &'a dyn Fn(u64) -> bool;

fn check_space(has_space: HasSpace<'_>, bytes: u64) -> Result<(), Error> {
    let lacking = || {
        format!(
            "not enough disk space to copy the tables: the copy needs another {} MiB",
            bytes.div_ceil(1 << 20)
        )
    };
    if has_space(bytes) { Ok(()) } else { Err(Error::new(ErrorKind::NoRoom, lacking())) }
}

impl Rewrite {
    pub(crate) fn begin(base: &Base, has_space: HasSpace<'_>) -> Result<Self, Error> {
        check_space(has_space, base.sizes.in_use)?;
        Ok(Self { file: base.database().begin_successor()?, progress: Progress::Beginning })
    }

    /// Copies about `slice_bytes`. `base` must have `flushed`, and no other fold that the new file lacks.
    pub(crate) fn step(
        mut self,
        base: &Base,
        flushed: Option<&Layer>,
        slice_bytes: u64,
        has_space: HasSpace<'_>,
    ) -> Result<Self, Error> {
        check_space(has_space, slice_bytes.min(base.sizes.in_use))?;
        self.progress = self.file.database().commit(base.hash, |tables| {
            flushed.map_or(Ok(()), |layer| tables.apply(layer))?;
            let mut copied = 0;
            for name in base.names() {
                let from = match &self.progress {
                    Progress::At(table, _) if name < table.get() => continue,
                    Progress::At(table, key) if name == table.get() => key.clone(),
                    _ => Vec::new(),
                };
                let mut table = tables.open(name)?;
                for row in base.scan(name, &Span { from, end: End::Never }, Direction::Up) {
                    let row = row?;
                    table.set(row.key(), Some(row.value()))?;
                    // An empty row takes time too.
                    copied += (16 + row.key().len() + row.value().len()) as u64;
                    if copied >= slice_bytes {
                        return Ok(Progress::At(name.owned(), span::after(row.key())));
                    }
                }
            }
            Ok(Progress::Complete)
        })?;
        if self.is_complete() {
            // One bit without a checksum selects the commit before the last. So that one must have all rows too.
            self.file.database().commit(base.hash, |_| Ok(()))?;
        }
        Ok(self)
    }

    pub(crate) fn is_complete(&self) -> bool {
        matches!(self.progress, Progress::Complete)
    }

    /// After an error, either file may have the name, and the store must end.
    pub(crate) fn finish(self) -> Result<Arc<Database>, Error> {
        self.file.install()
    }
}
