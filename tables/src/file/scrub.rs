//! Walks through the pages of the last commit, and verifies each against its parent. No commit may run meanwhile.

use std::ops::ControlFlow::{self, Break, Continue};

use super::Database;
use super::device::Source;
use super::format::{Link, Node, root_of};
use super::pages::Pages;
use crate::error::Error;

/// How far a pass has come: the name of a table in the file, and the key up to which that is verified. Commits move the
/// pages between two slices, but not the keys.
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

    /// Visits all rows of a tree. `visit` returns `None` for one that it cannot read.
    pub(super) fn rows(&self, link: Link, visit: Visit<'_>) -> Result<(), Error> {
        let malformed = || self.pages.mismatch(link.at);
        self.with_node(link, |node| match node.is_leaf() {
            true => (0..node.count)
                .try_for_each(|index| visit(node.key(index)?, node.value(index)?))
                .ok_or_else(malformed),
            false => {
                node.links().ok_or_else(malformed)?.into_iter().try_for_each(|child| self.rows(child, visit))
            }
        })
    }

    /// The names and roots of the tables of a catalogue that have rows, in the order of the names.
    pub(super) fn tables(&self, catalogue: Option<Link>) -> Result<Vec<(Vec<u8>, Link)>, Error> {
        let mut tables = Vec::new();
        if let Some(link) = catalogue {
            self.rows(link, &mut |name, row| {
                root_of(row).map(|root| tables.extend(root.map(|root| (name.to_vec(), root))))
            })?;
        }
        Ok(tables)
    }

    /// Verifies the pages that have keys after `verified`. When it has read `bytes_left` bytes, it breaks off with the key up to
    /// which it has come.
    fn verify_after(
        &self,
        link: Link,
        verified: Option<&[u8]>,
        bytes_left: &mut u64,
    ) -> Result<ControlFlow<Vec<u8>>, Error> {
        let malformed = || self.pages.mismatch(link.at);
        *bytes_left = bytes_left.saturating_sub(link.bytes);
        self.with_node(link, |node| {
            for (index, child) in node.links().ok_or_else(malformed)?.into_iter().enumerate() {
                let bound =
                    (index < node.count).then(|| node.key(index).ok_or_else(malformed)).transpose()?;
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
    /// Verifies about `bytes` more, from the device. Clients keep their cached pages. Returns whether the pass is complete.
    pub(crate) fn scrub(&self, progress: &mut Scrub, bytes: u64) -> Result<bool, Error> {
        let source = self.pages.device.bypass_cache(progress.0.is_none());
        self.verify_slice(source, progress, bytes)
    }

    /// Like [`scrub`](Self::scrub), for a caller that waits for the whole pass. It empties the file's cache and reads
    /// through it, because direct reads have no readahead.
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
        let (walk, header) = (Walk { pages: &self.pages, source }, self.pages.header()?);
        if progress.is_none() {
            self.pages.verify_header(&walk.source)?;
            for (_, root) in walk.tables(header.system)? {
                walk.rows(root, &mut |_, _| Some(()))?;
            }
        }
        let (first, mut verified) = progress.take().unwrap_or_default();
        for (name, root) in walk.tables(header.data)?.into_iter().filter(|(name, _)| *name >= first) {
            let verified = verified.take().filter(|_| name == first);
            if let Break(key) = walk.verify_after(root, verified.as_deref(), &mut bytes)? {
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
