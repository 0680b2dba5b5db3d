//! `Gathered`: pages that redb has written and the file does not have yet.
//!
//! redb writes a commit's pages in scattered order. Gathering them lets neighbours go to the disk in one request.

use std::collections::BTreeMap;

#[derive(Default)]
pub(super) struct Gathered {
    /// By position. No two overlap.
    pages: BTreeMap<u64, Vec<u8>>,
    bytes: u64,
}

impl Gathered {
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn insert(&mut self, at: u64, page: Vec<u8>) {
        self.discard(at, page.len());
        self.bytes += page.len() as u64;
        self.pages.insert(at, page);
    }

    /// Drops the pages that overlap a range. Either they were written, or redb has freed them and reuses their space.
    pub(super) fn discard(&mut self, at: u64, len: usize) {
        while let Some((&start, page)) = self.pages.range(..at + len as u64).next_back()
            && start + page.len() as u64 > at
        {
            self.bytes -= page.len() as u64;
            self.pages.remove(&start);
        }
    }

    /// Fills `bytes` if the page at `at` is here.
    pub(super) fn read(&self, at: u64, bytes: &mut [u8]) -> bool {
        let page = self.pages.get(&at).and_then(|page| page.get(..bytes.len()));
        page.map(|page| bytes.copy_from_slice(page)).is_some()
    }

    /// Copies the first pages into `joined`, while they adjoin and have at most `most_bytes`. Returns their position.
    /// They stay readable until they are discarded.
    pub(super) fn join_first(&self, most_bytes: u64, joined: &mut Vec<u8>) -> Option<u64> {
        let first = *self.pages.first_key_value()?.0;
        joined.clear();
        for (at, page) in &self.pages {
            let fits = joined.is_empty() || (joined.len() + page.len()) as u64 <= most_bytes;
            if *at != first + joined.len() as u64 || !fits {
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
        for (at, page) in [(9, "z"), (4, "cd"), (2, "XY"), (6, "ef"), (0, "W"), (1, "a"), (2, "b"), (3, "B")]
        {
            gathered.insert(at, page.into());
        }
        let (mut joined, mut writes) = (Vec::new(), Vec::new());
        while let Some(at) = gathered.join_first(6, &mut joined) {
            assert!(gathered.read(at, &mut [0]));
            gathered.discard(at, joined.len());
            writes.push((at, String::from_utf8(joined.clone()).unwrap()));
        }
        assert_eq!(writes, [(0, "WabBcd".into()), (6, "ef".into()), (9, "z".into())]);
        assert_eq!((gathered.bytes(), gathered.read(0, &mut [0])), (0, false));
    }
}
