//! Verifies each page of the last commit against the checksum in its parent. No commit may run concurrently.

use std::ops::ControlFlow::{self, Break, Continue};

use super::Database;
use super::device::Source;
use super::format::{Link, Node, root_of};
use super::pages::Pages;
use crate::error::Error;

/// The progress of a pass: the stored name of a table, and the key up to which it has been verified. This is a
/// key because commits between two slices move pages.
#[derive(Default)]
pub(crate) struct Scrub(Option<(Vec<u8>, Option<Vec<u8>>)>);

/// Reads trees without redb and its cache.
pub(super) struct Walk<'a> {
    pub(super) pages: &'a Pages,
    pub(super) source: Source,
}

type Visit<'v> = &'v mut dyn FnMut(&[u8], &[u8]) -> Option<()>;

impl Walk<'_> {
    fn with_node<T>(&self, link: Link, work: impl FnOnce(&Node<'_>) -> Result<T, Error>) -> Result<T, Error> {
        let mut page = vec![0; link.bytes as usize];
        self.pages.load(&self.source, &mut page, link.at)?;
        work(&Node::verified(&page, link.shape, link.sum).ok_or_else(|| self.pages.mismatch(link.at))?)
    }

    /// Visits all rows of a tree. `visit` returns `None` if a row is malformed.
    pub(super) fn rows(&self, link: Link, visit: Visit<'_>) -> Result<(), Error> {
        self.with_node(link, |node| {
            if node.is_leaf() {
                return (0..node.count)
                    .try_for_each(|index| visit(node.key(index)?, node.value(index)?))
                    .ok_or_else(|| self.pages.mismatch(link.at));
            }
            for child in node.links().ok_or_else(|| self.pages.mismatch(link.at))? {
                self.rows(child, visit)?;
            }
            Ok(())
        })
    }

    /// The names and roots of a catalogue's non-empty tables, sorted by name.
    pub(super) fn tables(&self, catalogue: Option<Link>) -> Result<Vec<(Vec<u8>, Link)>, Error> {
        let mut tables = Vec::new();
        if let Some(link) = catalogue {
            self.rows(link, &mut |name, row| {
                if let Some(root) = root_of(row)? {
                    tables.push((name.to_vec(), root));
                }
                Some(())
            })?;
        }
        Ok(tables)
    }

    /// Verifies the pages with keys after `verified`. Once `bytes_left` is used up, it breaks with the key
    /// that it has reached.
    fn verify_after(
        &self,
        link: Link,
        verified: Option<&[u8]>,
        bytes_left: &mut u64,
    ) -> Result<ControlFlow<Vec<u8>>, Error> {
        *bytes_left = bytes_left.saturating_sub(link.bytes);
        self.with_node(link, |node| {
            let children = node.links().ok_or_else(|| self.pages.mismatch(link.at))?;
            for (index, child) in children.into_iter().enumerate() {
                // The last child has no upper bound.
                let bound = if index < node.count {
                    Some(node.key(index).ok_or_else(|| self.pages.mismatch(link.at))?)
                } else {
                    None
                };
                if bound.is_some() && bound <= verified {
                    continue;
                }
                match (self.verify_after(child, verified, bytes_left)?, bound) {
                    (Continue(()), Some(bound)) if *bytes_left == 0 => return Ok(Break(bound.to_vec())),
                    (Continue(()), _) => {}
                    (stopped, _) => return Ok(stopped),
                }
            }
            Ok(Continue(()))
        })
    }
}

impl Database {
    /// Verifies about `bytes` more, reading from the device without evicting the pages that clients use.
    /// Returns whether the pass is complete.
    pub(crate) fn scrub(&self, progress: &mut Scrub, bytes: u64) -> Result<bool, Error> {
        let source = self.pages.device.bypass_cache(progress.0.is_none());
        self.verify_slice(source, progress, bytes)
    }

    /// Like [`scrub`](Self::scrub), for a caller that waits for the whole pass. It empties the file's cache
    /// and reads through it, because direct reads have no readahead.
    pub(crate) fn verify(&self, progress: &mut Scrub, bytes: u64) -> Result<bool, Error> {
        self.pages.device.drop_cached();
        self.verify_slice(Source::Cache, progress, bytes)
    }

    fn verify_slice(
        &self,
        source: Source,
        Scrub(progress): &mut Scrub,
        mut bytes: u64,
    ) -> Result<bool, Error> {
        let walk = Walk { pages: &self.pages, source };
        let header = self.pages.header()?;
        if progress.is_none() {
            self.pages.verify_header(&walk.source)?;
            for (_, root) in walk.tables(header.system)? {
                walk.rows(root, &mut |_, _| Some(()))?;
            }
        }
        let (first_table, last_key) = progress.take().unwrap_or_default();
        for (name, root) in walk.tables(header.data)?.into_iter().filter(|(name, _)| *name >= first_table) {
            let verified = if name == first_table { last_key.as_deref() } else { None };
            if let Break(key) = walk.verify_after(root, verified, &mut bytes)? {
                *progress = Some((name, Some(key)));
                return Ok(false);
            }
        }
        Ok(true)
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::super::{NAME, Tables};
    use super::*;
    use crate::table::Table;

    /// How many bytes this thread reads from a device during `work`. Zero if the kernel does not count them.
    fn read_from_device(work: impl FnOnce()) -> u64 {
        let total = || {
            let counters = std::fs::read_to_string("/proc/thread-self/io").unwrap_or_default();
            counters.lines().find_map(|line| line.strip_prefix("read_bytes: ")?.parse().ok()).unwrap_or(0_u64)
        };
        let before = total();
        work();
        total() - before
    }

    #[test]
    fn every_page_is_read_from_the_device_although_the_file_is_cached() {
        const VALUE_BYTES: u64 = 4_000_000;
        let dir = tempfile::tempdir().unwrap();
        let database = Database::open_or_create(dir.path(), 1 << 20).unwrap();
        let fill = |tables: &mut Tables<'_>| {
            let mut table = tables.open(Table::new("data").name)?;
            (0..VALUE_BYTES / 1_000).try_for_each(|key| table.set(&key.to_be_bytes(), Some(&[1; 1_000])))
        };
        database.commit(None, fill).unwrap();
        for verify_slice in [Database::scrub, Database::verify] {
            // A sequential read makes Linux cache the file in large folios.
            database.pages.device.drop_cached();
            if read_from_device(|| drop(std::fs::read(dir.path().join(NAME)).unwrap())) < VALUE_BYTES {
                return eprintln!("skipped: the temporary directory is not on a device");
            }
            let mut progress = Scrub::default();
            let read =
                read_from_device(|| while !verify_slice(&database, &mut progress, 1 << 20).unwrap() {});
            assert!(read >= VALUE_BYTES, "only {read} bytes came from the device");
        }
    }
}
