//! Walks through the pages of the last commit, and verifies each against its parent. No commit may run meanwhile.

use std::num::NonZeroU64;
use std::ops::ControlFlow::{self, Break, Continue};

use super::Database;
use super::format::{HEADER_BYTES, Link, Node, root_of};
use super::pages::Pages;
use crate::error::Error;

/// How far a pass has come: the name of a table in the file, and the key up to which that is verified. Commits move the
/// pages between two slices, but not the keys.
#[derive(Default)]
pub(crate) struct Scrub(Option<(Vec<u8>, Option<Vec<u8>>)>);

/// Reads trees without redb and its cache.
pub(super) struct Walk<'a> {
    pub(super) pages: &'a Pages,
    /// Whether it goes past the system's cache too.
    pub(super) asks_device: bool,
}

type Visit<'v> = &'v mut dyn FnMut(&[u8], &[u8]) -> Option<()>;

impl Walk<'_> {
    fn with_node<T>(&self, link: Link, work: impl FnOnce(&Node<'_>) -> Result<T, Error>) -> Result<T, Error> {
        if self.asks_device {
            self.pages.device.drop_cached(link.at, NonZeroU64::new(link.bytes));
        }
        let mut page = vec![0; link.bytes as usize];
        self.pages.load(&mut page, link.at)?;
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

    /// Verifies the pages that have keys after `done`. When it has read `left` bytes, it breaks off with the key up to
    /// which it has come.
    fn verify_after(
        &self,
        link: Link,
        done: Option<&[u8]>,
        left: &mut u64,
    ) -> Result<ControlFlow<Vec<u8>>, Error> {
        let malformed = || self.pages.mismatch(link.at);
        *left = left.saturating_sub(link.bytes);
        self.with_node(link, |node| {
            for (index, child) in node.links().ok_or_else(malformed)?.into_iter().enumerate() {
                let bound =
                    (index < node.count).then(|| node.key(index).ok_or_else(malformed)).transpose()?;
                if bound.is_some() && bound <= done {
                    continue;
                }
                match (self.verify_after(child, done, left)?, bound) {
                    (Continue(()), Some(bound)) if *left == 0 => return Ok(Break(bound.to_vec())),
                    (Continue(()), _) => {}
                    (stopped, _) => return Ok(stopped),
                }
            }
            Ok(Continue(()))
        })
    }
}

impl Database {
    /// Verifies about `bytes` more, from the device. Returns whether the pass is complete.
    pub(crate) fn scrub(&self, Scrub(place): &mut Scrub, mut bytes: u64) -> Result<bool, Error> {
        let (walk, header) = (Walk { pages: &self.pages, asks_device: true }, self.pages.header()?);
        if place.is_none() {
            self.pages.device.drop_cached(0, NonZeroU64::new(HEADER_BYTES.next_multiple_of(4096) as u64));
            self.pages.verify_header()?;
            for (_, root) in walk.tables(header.system)? {
                walk.rows(root, &mut |_, _| Some(()))?;
            }
        }
        let (first, mut done) = place.take().unwrap_or_default();
        for (name, root) in walk.tables(header.data)?.into_iter().filter(|(name, _)| *name >= first) {
            let done = done.take().filter(|_| name == first);
            if let Break(key) = walk.verify_after(root, done.as_deref(), &mut bytes)? {
                *place = Some((name, Some(key)));
                return Ok(false);
            }
        }
        Ok(true)
    }
}
