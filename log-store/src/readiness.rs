//! What the writer needs before a round: free space, an up-to-date high-water mark, and a segment. If it is out
//! of disk space or file descriptors, it waits.
//!
//! Waiting is safe as long as no sync has failed: nothing is lost, and nothing is acknowledged meanwhile.

use std::io;

use openraft_adapters::RaftTypeConfig;

use crate::error::Halt;
use crate::system::SHORTAGE_PAUSE;
use crate::writer::Writer;

/// The free space that a copy-on-write file system needs in addition to the round, for the high-water mark and
/// for its own metadata.
const HEADROOM_BYTES: u64 = 1 << 20;

impl<C: RaftTypeConfig> Writer<C> {
    /// Prepares a round with records of `len` bytes.
    pub(crate) fn make_ready(&mut self, len: usize) -> Result<(), Halt> {
        self.retry_on_shortage(|writer| writer.check_free_space(len))?;
        self.retry_on_shortage(Self::catch_up)?;
        if !self.journal.active.as_ref().is_some_and(|active| active.has_space_for(len)) {
            self.next_segment(len, None)?;
            // A new file may have used up the free space.
            self.retry_on_shortage(|writer| writer.check_free_space(len))?;
        }
        Ok(())
    }

    /// Whether [`make_ready`](Self::make_ready) has nothing to do.
    pub(crate) fn is_ready(&self, len: usize) -> bool {
        self.journal.active.as_ref().is_some_and(|active| active.has_space_for(len))
            && self.journal.high_water_mark.is_at(self.journal.last_round)
            && self.check_free_space(len).is_ok()
    }

    /// The last step of opening the store. Persists any mark that recovery has set, or else brings the high-water
    /// mark up to the end of the log. On a shortage this is left to the first round, so that the store can open
    /// on a full disk. After this call, the writer waits out shortages.
    pub(crate) fn finish_recovery(&mut self) -> Result<(), Halt> {
        self.journal.release();
        let stored = if self.journal.has_new_mark { self.begin_segment() } else { self.catch_up() };
        self.waits_on_shortage = true;
        match stored {
            Err(halt) if halt.is_shortage => {
                tracing::warn!(cause = %halt, "the log is open but not writable yet");
                if self.journal.has_new_mark {
                    // Its first round may be half written.
                    self.journal.active = None;
                }
                Ok(())
            }
            stored => stored,
        }
    }

    /// Begins a segment, and makes it durable.
    pub(crate) fn begin_segment(&mut self) -> Result<(), Halt> {
        self.make_ready(0)?;
        if let Some(active) = &mut self.journal.active {
            active.begin_round();
        }
        self.write()?;
        self.sync(true)
    }

    /// Advances the high-water mark to the last round, which recovery may have found unrecorded. Other nodes are
    /// about to rely on that round.
    fn catch_up(&mut self) -> Result<(), Halt> {
        // Until a new mark is durable, only the old high-water mark can reveal the loss after another restart.
        if self.journal.has_new_mark || self.journal.high_water_mark.is_at(self.journal.last_round) {
            return Ok(());
        }
        self.check_free_space(0)?;
        self.journal.high_water_mark.settle(self.journal.last_round)
    }

    /// Fails if the disk is too full for `len` bytes. A copy-on-write file system may not notice that until the
    /// sync, and a failed sync stops the store for good.
    pub(crate) fn check_free_space(&self, len: usize) -> Result<(), Halt> {
        let needed = len as u64 + HEADROOM_BYTES;
        match self.journal.disk.free_space_for_overwrites() {
            Some(free_space) if free_space < needed => {
                let reason =
                    format!("the disk has {free_space} bytes free, but the next write needs {needed}");
                Err(Halt::of("writing to the log", io::Error::new(io::ErrorKind::StorageFull, reason)))
            }
            _ => Ok(()),
        }
    }

    /// Waits before the next attempt, and returns whether the store is still open. The high-water mark cannot
    /// wait that long, so it is synced first, unless that sync might run out of space too.
    fn pause(&mut self) -> Result<bool, Halt> {
        if self.check_free_space(0).is_ok() {
            self.journal.high_water_mark.sync()?;
        }
        Ok(self.shared.queue.pause(SHORTAGE_PAUSE))
    }

    /// Retries `attempt` for as long as it fails because of a shortage, or until the store is closed.
    pub(crate) fn retry_on_shortage<T>(
        &mut self,
        mut attempt: impl FnMut(&mut Self) -> Result<T, Halt>,
    ) -> Result<T, Halt> {
        let mut has_waited = false;
        loop {
            match attempt(self) {
                Err(halt) if halt.is_shortage && self.waits_on_shortage && self.pause()? => {
                    if !has_waited {
                        has_waited = true;
                        log_shortage(&halt);
                    }
                }
                result => {
                    if has_waited && result.is_ok() {
                        tracing::info!(
                            "disk space or a file descriptor is available again: log writes have resumed"
                        );
                    }
                    return result;
                }
            }
        }
    }
}

fn log_shortage(halt: &Halt) {
    if halt.is_full() {
        tracing::error!(cause = %halt, "the disk is full: log writes are paused until you free some space");
    } else {
        tracing::error!(
            cause = %halt,
            "too many open files: log writes are paused until a file descriptor is available"
        );
    }
}
