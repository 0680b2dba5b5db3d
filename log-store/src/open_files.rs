//! Keeps only the recently used segment files open, so that a log of any length needs a fixed number of descriptors.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use openraft_adapters::system::fs::{File, lacks_descriptor};
use parking_lot::Mutex;

/// How many files stay open. A file that is being read or written is never closed, so reads can briefly add to this.
const OPEN_MAX: usize = 12;

#[derive(Default)]
pub(crate) struct OpenFiles(Mutex<State>);

#[derive(Default)]
struct State {
    /// By file number, least recently used first.
    files: VecDeque<(u64, Arc<File>)>,
    /// The file that the writer uses. A sync must go through the descriptor that took the writes, or it could miss their error.
    pinned: Option<Arc<File>>,
}

impl OpenFiles {
    /// Returns file `id`, which `open` opens unless it is open already.
    pub(crate) fn get(&self, id: u64, open: impl Fn() -> io::Result<File>) -> io::Result<Arc<File>> {
        if let Some(file) = self.0.lock().touch(id) {
            return Ok(file);
        }
        // Closing one first leaves a descriptor for the new one.
        self.close_idle(OPEN_MAX - 1);
        Ok(self.insert(id, self.making_space(open)?))
    }

    /// Adds a file that was just opened, unless another thread was faster.
    pub(crate) fn insert(&self, id: u64, file: File) -> Arc<File> {
        self.close_idle(OPEN_MAX - 1);
        let (file, mut state) = (Arc::new(file), self.0.lock());
        state.touch(id).unwrap_or_else(|| {
            state.files.push_back((id, file.clone()));
            file.clone()
        })
    }

    /// Runs `call`, which needs a descriptor. If there is none, closes all idle files and tries once more.
    pub(crate) fn making_space<T>(&self, call: impl Fn() -> io::Result<T>) -> io::Result<T> {
        match call() {
            Err(error) if lacks_descriptor(&error) && self.close_idle(0) => call(),
            result => result,
        }
    }

    /// Keeps `file` open until another one is pinned.
    pub(crate) fn pin(&self, file: Arc<File>) {
        let _unpinned = self.0.lock().pinned.replace(file);
    }

    /// Closes a file that nobody will use again.
    pub(crate) fn close(&self, id: u64) {
        let mut state = self.0.lock();
        let closed = state.touch(id).and_then(|_| state.files.pop_back());
        let unpinned = closed.as_ref().and_then(|(_, file)| state.pinned.take_if(|it| Arc::ptr_eq(it, file)));
        drop(state);
        drop((closed, unpinned));
    }

    /// Closes the least recently used idle files until at most `keep` are open. Returns whether it closed any.
    fn close_idle(&self, keep: usize) -> bool {
        let (mut state, mut closed) = (self.0.lock(), Vec::new());
        while state.files.len() > keep
            && let Some(at) = state.files.iter().position(|(_, file)| Arc::strong_count(file) == 1)
        {
            closed.push(state.files.remove(at));
        }
        // Closing can block, so it happens outside the lock.
        drop(state);
        !closed.is_empty()
    }
}

impl State {
    /// Marks file `id` as the most recently used one, if it is open.
    fn touch(&mut self, id: u64) -> Option<Arc<File>> {
        let at = self.files.iter().rposition(|(other, _)| *other == id)?;
        let entry = self.files.remove(at)?;
        self.files.push_back(entry.clone());
        Some(entry.1)
    }
}
