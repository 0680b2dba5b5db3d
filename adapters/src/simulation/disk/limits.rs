//! `Limits`: the size of a disk, and how many of its files may be open.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use rustix::io::Errno;

use super::names::{Names, Node};
use crate::simulation::program::Program;

/// The free space of a disk without a capacity.
const DEFAULT_FREE_BYTES: u64 = 1 << 40;

#[derive(Default)]
pub(super) struct Limits {
    pub(super) capacity: Option<u64>,
    pub(super) descriptors: Option<usize>,
    /// By the number of the open file.
    pub(super) open: BTreeMap<u64, (Node, Program)>,
}

impl Limits {
    /// The threads of a killed program may not have dropped its files yet.
    fn open_nodes(&self) -> impl Iterator<Item = &Node> {
        self.open.values().filter(|(_, program)| !program.has_ended()).map(|(node, _)| node)
    }

    /// The caller must not have locked any file's content.
    pub(super) fn free_bytes(&self, names: &Names) -> u64 {
        let Some(capacity) = self.capacity else { return DEFAULT_FREE_BYTES };
        let mut files = names.reachable_files();
        files.extend(self.open_nodes().flat_map(|node| &node.file));
        files.sort_unstable_by_key(|file| Arc::as_ptr(file));
        files.dedup_by_key(|file| Arc::as_ptr(file));
        capacity.saturating_sub(files.iter().map(|file| file.lock().allocated_bytes()).sum())
    }

    pub(super) fn check_descriptors(&self) -> io::Result<()> {
        let are_used_up = self.descriptors.is_some_and(|limit| self.open_nodes().count() >= limit);
        if are_used_up { Err(Errno::MFILE.into()) } else { Ok(()) }
    }
}
