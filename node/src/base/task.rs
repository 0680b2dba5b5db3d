//! `AbortOnDrop`: a task that ends with its owner.

use openraft_adapters::TaskHandle;

pub(crate) struct AbortOnDrop(pub(crate) TaskHandle);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}
