//! Times that do not count when worlds are compared.

use std::hash::{Hash, Hasher};

use openraft_engine::Timestamp;

/// A time that equals every other time. Two worlds that differ only in their times count as equal, because
/// any deadline may expire at any time.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct At(pub(super) Timestamp);

impl PartialEq for At {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for At {}

impl Hash for At {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}
