//! Returns unused space to the file system (compaction) by copying the rows into a new file, which then
//! replaces the old one.
//!
//! The copy proceeds through the tables in slices, between flushes. Each flush is applied to both files. So
//! the new file matches the old one up to the copy's position, and has no stale rows beyond it.

use std::sync::Arc;

use crate::error::{Error, ErrorKind};
use crate::file::{Base, Database, NewFile};
use crate::layer::Layer;
use crate::span::{self, Direction, End, Span};
use crate::table::OwnedName;

/// A rewrite in progress. Dropping it removes the new file.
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
    if has_space(bytes) {
        return Ok(());
    }
    let message = format!(
        "not enough disk space to copy the tables: the copy needs another {} MiB",
        bytes.div_ceil(1 << 20)
    );
    Err(Error::new(ErrorKind::NoRoom, message))
}

impl Rewrite {
    pub(crate) fn begin(base: &Base, has_space: HasSpace<'_>) -> Result<Self, Error> {
        check_space(has_space, base.sizes.in_use)?;
        Ok(Self { file: base.database().begin_successor()?, progress: Progress::Beginning })
    }

    /// Copies about `slice_bytes`. `base` must include `flushed`, and no other flush that the new file lacks.
    pub(crate) fn step(
        mut self,
        base: &Base,
        flushed: Option<&Layer>,
        slice_bytes: u64,
        has_space: HasSpace<'_>,
    ) -> Result<Self, Error> {
        check_space(has_space, slice_bytes.min(base.sizes.in_use))?;
        self.progress = self.file.database().commit(base.hash, |tables| {
            if let Some(layer) = flushed {
                tables.apply(layer)?;
            }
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
            // One flipped bit, which no checksum covers, would select the previous commit. So that commit
            // must contain all rows too.
            self.file.database().commit(base.hash, |_| Ok(()))?;
        }
        Ok(self)
    }

    pub(crate) fn is_complete(&self) -> bool {
        matches!(self.progress, Progress::Complete)
    }

    /// After an error, either file may be the installed one, so the store must fail.
    pub(crate) fn finish(self) -> Result<Arc<Database>, Error> {
        self.file.install()
    }
}
