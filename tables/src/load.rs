//! `Loader`: decides where the writes of a bulk load go.
//!
//! A put with an ascending key is appended to a [`Run`](crate::run::Run) in the active layer, which the next
//! flush writes to the file page by page. Any other write would make that flush copy a whole page for one
//! row, so it waits in the *unsorted* layer, which sits above the active one and is never flushed. When the
//! load ends or memory runs out, the writer moves those rows to the active layer in key order.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use openraft_adapters::system::scaled;

use crate::budget::Budget;
use crate::layer::Layer;
use crate::table::Name;
use crate::view::Layers;

pub(crate) struct Loader {
    budget: Arc<Budget>,
    /// This load's part of [`Budget::loading`].
    held_bytes: u64,
}

impl Loader {
    pub(crate) fn new(budget: &Arc<Budget>) -> Self {
        Self { budget: budget.clone(), held_bytes: 0 }
    }

    pub(crate) fn set(&mut self, layers: &mut Layers, name: Name<'_>, key: &[u8], value: Option<&[u8]>) {
        // The unsorted layer would hide a newer row below it.
        let is_held = layers.unsorted.as_ref().and_then(|layer| layer.table(name)?.written(key)).is_some();
        if is_held || !value.is_some_and(|value| layers.active.append(name, key, value)) {
            let unsorted = layers.unsorted.get_or_insert_with(|| Layer::new(self.budget.clone()));
            unsorted.set(name, key, value);
            self.hold(unsorted.bytes);
        }
    }

    /// Whether the unsorted rows must be drained. Each load may always hold one flush's worth of them,
    /// regardless of what other loads hold.
    pub(crate) fn is_full(&self) -> bool {
        let Budget { loading, load_limit, .. } = &*self.budget;
        self.held_bytes >= self.budget.flush_bytes()
            && loading.load(Relaxed) > scaled(load_limit.load(Relaxed))
    }

    /// Call this once the unsorted rows have been drained.
    pub(crate) fn release(&mut self) {
        self.hold(0);
    }

    fn hold(&mut self, bytes: u64) {
        self.budget.loading.fetch_add(bytes, Relaxed);
        self.budget.loading.fetch_sub(std::mem::replace(&mut self.held_bytes, bytes), Relaxed);
    }
}

impl Drop for Loader {
    fn drop(&mut self) {
        self.release();
    }
}
