//! Keeps only the recently used segment files open, so that a log of any length needs a fixed number of
//! descriptors.

use std::collections::VecDeque;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use openraft_adapters::system::fs::{File, Open, lacks_descriptor};
use parking_lot::Mutex;

/// How many files stay open. A file that is being read or written is never closed, so reads can briefly add
/// to this.
const OPEN_MAX: usize = 12;

#[derive(Default)]
pub(crate) struct OpenFiles(Mutex<State>);

#[derive(Default)]
struct State {
    /// By file number, least recently used first.
    files: VecDeque<(u64, Arc<File>)>,
    /// The file that the writer uses. A sync must go through the descriptor that took the writes, or it could
    /// miss their error.
    pinned: Option<Arc<File>>,
}

/// A file that is opened again if its descriptor was closed to make space for others.
pub(crate) struct LazyFile {
    id: u64,
    path: PathBuf,
    mode: Open,
    files: Arc<OpenFiles>,
}

impl LazyFile {
    pub(crate) fn open(&self) -> io::Result<Arc<File>> {
        if let Some(file) = self.files.0.lock().touch(self.id) {
            return Ok(file);
        }
        // Closing one first leaves a descriptor for this one.
        self.files.close_idle(OPEN_MAX - 1);
        Ok(self
            .files
            .insert(self.id, self.files.freeing_descriptors(|| File::private(&self.path, self.mode))?))
    }

    /// Keeps this file open until another one is pinned.
    pub(crate) fn pin(&self) -> io::Result<()> {
        let file = self.open()?;
        let _unpinned = self.files.0.lock().pinned.replace(file);
        Ok(())
    }

    pub(crate) fn sync_data(&self) -> io::Result<()> {
        self.open()?.sync_data()
    }
}

impl Drop for LazyFile {
    fn drop(&mut self) {
        let mut state = self.files.0.lock();
        let closed = state.touch(self.id).and_then(|_| state.files.pop_back());
        let unpinned =
            closed.as_ref().and_then(|(_, file)| state.pinned.take_if(|pinned| Arc::ptr_eq(pinned, file)));
        // Closing can block, so it happens outside the lock.
        drop(state);
        drop((closed, unpinned));
    }
}

impl OpenFiles {
    /// Takes over the open `file`, which is at `path`.
    pub(crate) fn add(self: Arc<Self>, id: u64, file: File, path: PathBuf, mode: Open) -> LazyFile {
        self.insert(id, file);
        LazyFile { id, path, mode, files: self }
    }

    /// Adds a file that was just opened, unless another thread was faster.
    fn insert(&self, id: u64, file: File) -> Arc<File> {
        self.close_idle(OPEN_MAX - 1);
        let file = Arc::new(file);
        let mut state = self.0.lock();
        state.touch(id).unwrap_or_else(|| {
            state.files.push_back((id, file.clone()));
            file.clone()
        })
    }

    /// Runs `call`, which needs a descriptor. If there is none, closes all idle files and tries once more.
    pub(crate) fn freeing_descriptors<T>(&self, call: impl Fn() -> io::Result<T>) -> io::Result<T> {
        match call() {
            Err(error) if lacks_descriptor(&error) && self.close_idle(0) => call(),
            result => result,
        }
    }

    /// Closes the least recently used idle files until at most `keep` are open. Returns whether it closed any.
    fn close_idle(&self, keep: usize) -> bool {
        let mut state = self.0.lock();
        let mut closed = Vec::new();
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
