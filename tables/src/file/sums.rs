//! `Sums`: the checksum that each page must have.
//!
//! redb stores the checksums of the roots in its header, and those of a page's children in that page. It
//! always reads a parent before its children, so each checksum is known in time. A page written since the file
//! was opened is compared with what was written. Any other page is rejected. This also detects writes that the
//! disk has lost, without storing anything extra.

use parking_lot::Mutex;

use super::format::{Header, Link, Node, PAGE_BYTES, Shape};

/// 8 bytes for each page of the file.
#[derive(Default)]
pub(super) struct Sums(Mutex<Vec<Expected>>);

#[derive(Clone, Copy)]
enum Expected {
    Nothing,
    /// The CRC-32 of all its bytes.
    Written(u32),
    Stated(u32, Shape),
}

const _: () = assert!(size_of::<Expected>() == 8);

fn page_index(offset: u64) -> usize {
    (offset / PAGE_BYTES) as usize
}

fn grow_to(pages: &mut Vec<Expected>, count: usize) {
    if pages.len() < count {
        pages.resize(count, Expected::Nothing);
    }
}

impl Sums {
    pub(super) fn learn_header(&self, header: &Header, file_bytes: u64) {
        grow_to(&mut self.0.lock(), page_index(file_bytes));
        self.learn(header.data.into_iter().chain(header.system));
    }

    /// Links beyond the end of the file are ignored, so reading such a page fails.
    fn learn(&self, links: impl IntoIterator<Item = Link>) {
        let mut pages = self.0.lock();
        for link in links {
            match pages.get_mut(page_index(link.at)) {
                None | Some(Expected::Written(_)) => {}
                Some(expected) => *expected = Expected::Stated(link.sum, link.shape),
            }
        }
    }

    pub(super) fn record_write(&self, offset: u64, page: &[u8]) {
        let sum = crc32fast::hash(page);
        let mut pages = self.0.lock();
        grow_to(&mut pages, page_index(offset) + 1);
        pages[page_index(offset)] = Expected::Written(sum);
    }

    /// Returns `None` if `page` is not what the file should contain at `offset`.
    pub(super) fn verify(&self, offset: u64, page: &[u8]) -> Option<()> {
        let expected = *self.0.lock().get(page_index(offset))?;
        match expected {
            Expected::Nothing => None,
            // Its children were either written too, or linked from the page that it replaces.
            Expected::Written(sum) => (crc32fast::hash(page) == sum).then_some(()),
            Expected::Stated(sum, shape) => {
                let links = Node::verified(page, shape, sum)?.links()?;
                if !links.is_empty() {
                    self.learn(links);
                }
                Some(())
            }
        }
    }
}
