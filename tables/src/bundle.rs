//! Commands that bundle several independent writes, so that an operator can skip one write and keep the others.

use std::collections::BTreeSet;

use crate::writer::Writer;

/// The progress of the running command through its writes, which are numbered from 0.
#[derive(Default)]
pub(crate) struct Bundle {
    skipped: BTreeSet<u32>,
    next: u32,
    running: Option<u32>,
}

impl Writer {
    /// Call this before each write of a command that bundles the writes of several clients. If it returns `false`, an
    /// operator has skipped that write: leave it out, and report it as failed in your reply.
    ///
    /// If such a command fails, the failure is blamed on the write that began last. `raftctl skip-command` then skips only
    /// the failing writes. Without these calls, it skips the whole command.
    #[must_use = "a skipped write must be left out"]
    pub fn begin_bundled_write(&mut self) -> bool {
        let number = self.bundle.next;
        self.bundle.next += 1;
        let is_skipped = self.bundle.skipped.contains(&number);
        self.bundle.running = if is_skipped { None } else { Some(number) };
        !is_skipped
    }

    /// Call this before every command. `skipped` are the writes that it must leave out.
    #[doc(hidden)]
    pub fn begin_bundle(&mut self, skipped: BTreeSet<u32>) {
        self.bundle = Bundle { skipped, next: 0, running: None };
    }

    /// The write of the last command that began last. `None` if that one was skipped, or if the command is not a bundle.
    #[doc(hidden)]
    pub fn last_bundled_write(&self) -> Option<u32> {
        self.bundle.running
    }
}
