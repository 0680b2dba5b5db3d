//! `Gathered`: pages that redb has written, but that have not reached the file yet.
//!
//! redb writes a commit's pages in scattered order. Gathering them lets neighbours go to the disk in one
//! request.

use std::collections::BTreeMap;

#[derive(Default)]
pub(super) struct Gathered {
    /// Keyed by file offset. Pages never overlap.
    pages: BTreeMap<u64, Vec<u8>>,
    bytes: u64,
}

impl Gathered {
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn insert(&mut self, offset: u64, page: Vec<u8>) {
        self.discard(offset, page.len());
        self.bytes += page.len() as u64;
        self.pages.insert(offset, page);
    }

    /// Drops the pages that overlap a range. Either they were written, or redb has freed them and reuses
    /// their space.
    pub(super) fn discard(&mut self, offset: u64, len: usize) {
        while let Some((&start, page)) = self.pages.range(..offset + len as u64).next_back()
            && start + page.len() as u64 > offset
        {
            self.bytes -= page.len() as u64;
            self.pages.remove(&start);
        }
    }

    /// Fills `bytes` and returns `true` if the page at `offset` is buffered here.
    pub(super) fn read(&self, offset: u64, bytes: &mut [u8]) -> bool {
        let Some(page) = self.pages.get(&offset).and_then(|page| page.get(..bytes.len())) else {
            return false;
        };
        bytes.copy_from_slice(page);
        true
    }

    /// Copies the first run of adjacent pages into `joined`, up to `max_bytes` but at least one page, and
    /// returns its file offset. The pages stay readable until they are discarded.
    pub(super) fn join_first(&self, max_bytes: u64, joined: &mut Vec<u8>) -> Option<u64> {
        let first = *self.pages.first_key_value()?.0;
        joined.clear();
        for (offset, page) in &self.pages {
            let fits = joined.is_empty() || (joined.len() + page.len()) as u64 <= max_bytes;
            if *offset != first + joined.len() as u64 || !fits {
                break;
            }
            joined.extend_from_slice(page);
        }
        Some(first)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neighbours_are_joined_in_file_order_and_a_page_replaces_those_it_overlaps() {
        let mut gathered = Gathered::default();
        for (offset, page) in
            [(9, "z"), (4, "cd"), (2, "XY"), (6, "ef"), (0, "W"), (1, "a"), (2, "b"), (3, "B")]
        {
            gathered.insert(offset, page.into());
        }
        let (mut joined, mut writes) = (Vec::new(), Vec::new());
        while let Some(offset) = gathered.join_first(6, &mut joined) {
            assert!(gathered.read(offset, &mut [0]));
            gathered.discard(offset, joined.len());
            writes.push((offset, String::from_utf8(joined.clone()).unwrap()));
        }
        assert_eq!(writes, [(0, "WabBcd".into()), (6, "ef".into()), (9, "z".into())]);
        assert_eq!((gathered.bytes(), gathered.read(0, &mut [0])), (0, false));
    }
}
