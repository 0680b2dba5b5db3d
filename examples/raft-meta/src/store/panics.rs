//! redb trusts its pages, and panics on some that are damaged. The library repairs only what is reported as damage.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use openraft_node::adapters::panic_text;
use openraft_node::{DiskApp, StateError};

use super::{Store, View};

/// For `work` that does nothing but open or read the database.
pub(super) fn panic_is_damage<T>(work: impl FnOnce() -> Result<T, StateError>) -> Result<T, StateError> {
    let damage =
        |panic: Box<_>| StateError::damaged(format!("redb cannot read a page: {}", panic_text(&*panic)));
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|panic| Err(damage(panic)))
}

/// A panic may also be a defect of this program, which every member would meet: they must not all give up their states
/// then. So it counts as damage only if `read_all` fails too.
fn unless_whole<T>(
    work: impl FnOnce() -> Result<T, StateError>,
    read_all: impl FnOnce() -> Result<(), StateError>,
) -> Result<T, StateError> {
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|panic| read_all().map(|()| resume_unwind(panic)))
}

impl View {
    /// Runs `look`, and turns a panic that damage has caused into an error.
    ///
    /// # Errors
    /// Those of `look`, and that damage.
    pub fn guarded<T>(&self, look: impl FnOnce(&Self) -> Result<T, StateError>) -> Result<T, StateError> {
        unless_whole(|| look(self), || self.read_all())
    }

    fn read_all(&self) -> Result<(), StateError> {
        Store::records(self).and_then(|_| Store::snapshot(self, &mut std::io::sink()))
    }
}

impl Store {
    pub(super) fn guarded(&self, work: impl FnOnce() -> Result<(), StateError>) -> Result<(), StateError> {
        unless_whole(work, || self.view()?.read_all())
    }
}
