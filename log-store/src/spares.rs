//! Preallocated files that are ready to become segments. A background thread fills new ones with zeros, so that
//! the writer rarely has to wait for that.

use std::io;
use std::sync::Arc;

use openraft_adapters::system::thread::{Condvar, Thread};
use parking_lot::{Mutex, MutexGuard};

use crate::disk::{Disk, SegmentFile};
use crate::system::is_full;

/// This many files are always kept for later. Further ones must fit into the [limit](Spares::limit_to).
const SPARES_MIN: usize = 2;

struct SparesState {
    files: Vec<Arc<dyn SegmentFile>>,
    limit_bytes: u64,
    next_id: u64,
    /// The length of the file that the thread should make next.
    wanted: Option<u64>,
    /// Files that the thread should remove.
    unwanted: Vec<u64>,
    /// The length of the file that the thread is making.
    making: Option<u64>,
    /// The writer waits for the file that is being made.
    is_awaited: bool,
    closed: bool,
}

impl SparesState {
    /// Keeps a file for later, and has the thread remove one if there are too many.
    fn keep(&mut self, file: Arc<dyn SegmentFile>) {
        self.files.push(file);
        self.trim();
    }

    fn bytes(&self) -> u64 {
        self.files.iter().map(|file| file.len()).sum()
    }

    fn trim(&mut self) {
        while self.files.len() > SPARES_MIN && self.bytes() > self.limit_bytes {
            // Keep the larger ones, because they last longer.
            let smallest = (0..self.files.len()).min_by_key(|at| self.files[*at].len()).unwrap_or(0);
            self.unwanted.push(self.files.swap_remove(smallest).id());
        }
    }
}

pub(crate) struct Spares {
    disk: Arc<dyn Disk>,
    state: Arc<(Mutex<SparesState>, Condvar)>,
    thread: Option<Thread>,
}

impl Spares {
    /// `next_id` must be greater than the number of every existing file.
    pub(crate) fn new(disk: Arc<dyn Disk>, next_id: u64) -> Self {
        let state = SparesState {
            files: Vec::new(),
            limit_bytes: 0,
            next_id,
            wanted: None,
            unwanted: Vec::new(),
            making: None,
            is_awaited: false,
            closed: false,
        };
        Self { disk, state: Arc::new((Mutex::new(state), Condvar::default())), thread: None }
    }

    /// Starts the background thread. Without it, files are created on demand.
    pub(crate) fn start(&mut self) -> io::Result<()> {
        let disk = self.disk.clone();
        let state = self.state.clone();
        self.thread = Some(Thread::start("log-spares", Box::new(move || make_files(&*disk, &state)))?);
        Ok(())
    }

    /// Asks the thread for a file of `bytes`, unless the spare files already add up to that much.
    pub(crate) fn prepare(&self, bytes: u64) {
        let (state, changed) = &*self.state;
        let mut state = state.lock();
        if self.thread.is_some() && state.bytes() < bytes {
            state.wanted = Some(bytes);
            changed.notify_all();
        }
    }

    /// A file of at least `bytes`, with any content. It has about `usual` bytes if there is a choice.
    pub(crate) fn take(&self, bytes: u64, usual: u64) -> io::Result<Arc<dyn SegmentFile>> {
        let (shared, changed) = &*self.state;
        let mut state = shared.lock();
        loop {
            let fitting = state.files.iter().enumerate().filter(|(_, file)| file.len() >= bytes);
            if let Some((at, _)) = fitting.min_by_key(|(_, file)| file.len().abs_diff(usual)) {
                return Ok(state.files.swap_remove(at));
            }
            if state.making.is_none() {
                break;
            }
            state.is_awaited = true;
            changed.wait(&mut state);
        }
        state.wanted = None;
        let id = state.next_id;
        state.next_id += 1;
        // These files have become too small. Removing them also frees disk space for the new one.
        let small = std::mem::take(&mut state.files);
        drop(state);
        small.iter().for_each(|file| self.remove(file.id()));
        match self.disk.create(id, bytes.max(usual)) {
            Err(error) if usual > bytes && is_full(&error) => self.disk.create(id, bytes),
            created => created,
        }
    }

    /// Takes back a file that is not needed any more.
    pub(crate) fn give(&self, file: Arc<dyn SegmentFile>) {
        let mut state = self.state.0.lock();
        state.keep(file);
        self.remove_unwanted(state);
    }

    /// Limits the total size of the spare files to `bytes`.
    pub(crate) fn limit_to(&self, bytes: u64) {
        let mut state = self.state.0.lock();
        state.limit_bytes = bytes;
        state.trim();
        if !state.unwanted.is_empty() {
            self.remove_unwanted(state);
        }
    }

    /// Removes the files that are longer than `bytes`.
    pub(crate) fn remove_above(&self, bytes: u64) {
        let mut state = self.state.0.lock();
        let large: Vec<_> =
            state.files.extract_if(.., |file| file.len() > bytes).map(|file| file.id()).collect();
        if !large.is_empty() {
            state.unwanted.extend(large);
            self.remove_unwanted(state);
        }
    }

    /// The total size of the spare files, including any that are requested or being created.
    pub(crate) fn bytes(&self) -> u64 {
        let state = self.state.0.lock();
        state.bytes() + state.wanted.unwrap_or(0) + state.making.unwrap_or(0)
    }

    /// Removes a file. If this fails, the next start finds the file and uses it again.
    pub(crate) fn remove(&self, id: u64) {
        let mut state = self.state.0.lock();
        state.unwanted.push(id);
        self.remove_unwanted(state);
    }

    fn remove_unwanted(&self, mut state: MutexGuard<'_, SparesState>) {
        if self.thread.is_some() {
            self.state.1.notify_all();
        } else {
            let unwanted = std::mem::take(&mut state.unwanted);
            drop(state);
            unwanted.into_iter().for_each(|id| remove(&*self.disk, id));
        }
    }
}

fn remove(disk: &dyn Disk, id: u64) {
    if let Err(error) = disk.remove(id) {
        tracing::warn!(file = %disk.name(id), %error, "cannot remove an unused log file");
    }
}

fn make_files(disk: &dyn Disk, (shared, changed): &(Mutex<SparesState>, Condvar)) {
    let mut state = shared.lock();
    loop {
        if let Some(id) = state.unwanted.pop() {
            drop(state);
            remove(disk, id);
            state = shared.lock();
            continue;
        }
        if state.closed {
            return;
        }
        let Some(bytes) = state.wanted.take() else {
            changed.wait(&mut state);
            continue;
        };
        state.making = Some(bytes);
        let id = state.next_id;
        state.next_id += 1;
        drop(state);
        let made = disk.create_ahead(id, bytes, &|| {
            let state = shared.lock();
            state.is_awaited || state.closed
        });
        state = shared.lock();
        state.making = None;
        state.is_awaited = false;
        match made {
            Ok(file) => state.keep(file),
            // The writer will try again itself, and report it if that fails as well.
            Err(error) => {
                tracing::warn!(file = %disk.name(id), %error, "cannot create the next log file yet")
            }
        }
        changed.notify_all();
    }
}

impl Drop for Spares {
    fn drop(&mut self) {
        self.state.0.lock().closed = true;
        self.state.1.notify_all();
        if let Some(thread) = self.thread.take() {
            // It does not panic; if it did, there would be nothing to do about it here.
            thread.join();
        }
    }
}
