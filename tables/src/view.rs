//! `View`: the tables after one batch.

use std::fmt;
use std::sync::Arc;

use crate::budget::Budget;
use crate::error::Error;
use crate::file::Base;
use crate::layer::Layer;
use crate::rows::Rows;
use crate::slots::Limit;
use crate::span::{KeyRange, Span};
use crate::table::{Name, Table};

/// The tables after one batch. A view never changes, and opening or cloning one costs nothing. Its reads may
/// block.
///
/// While it exists, the file cannot reuse the pages of its rows, and up to two layers stay in memory.
#[derive(Clone)]
#[doc(alias("snapshot", "read transaction", "MVCC"))]
pub struct View(pub(crate) Arc<Layers>, pub(crate) Origin, pub(crate) Option<Arc<Limit>>);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    Store,
    /// Such a view must not expose anything that depends on flushes, or on how this replica was built.
    Writer,
}

/// Everything that a view reads from, newest first.
#[derive(Clone)]
pub(crate) struct Layers {
    /// Only in the view of a load: the rows that it could not append. See [`crate::load`].
    pub(crate) unsorted: Option<Layer>,
    pub(crate) active: Layer,
    pub(crate) frozen: Option<Layer>,
    pub(crate) base: Arc<Base>,
    pub(crate) hash: Option<u64>,
    /// See [`View::emitted_event_bytes`].
    pub(crate) emitted_event_bytes: u64,
}

/// How large a store is, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Sizes {
    /// The disk space that its file occupies, as of the last flush.
    pub allocated: u64,
    /// The part of the file that holds rows. The rest is reused, or released when the store shrinks.
    pub in_use: u64,
    /// The part that the next flush can overwrite. Pages become free a flush or two after their last view has
    /// ended.
    pub free: u64,
    /// The size of its keys and values. A replaced or deleted row counts until the next flush.
    pub data: u64,
}

impl fmt::Debug for View {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("View")
    }
}

impl View {
    /// The value of `key`, if it has one.
    ///
    /// # Errors
    /// If the file is corrupt or has failed. In a group that checks keys, also if the routing key belongs to a
    /// different slot than the command or query.
    pub fn get(&self, table: Table<'_>, key: impl AsRef<[u8]>) -> Result<Option<Vec<u8>>, Error> {
        self.check_slot(table)?;
        self.find(table.name, &table.stored_key(key.as_ref()))
    }

    fn find(&self, name: Name<'_>, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        self.check()?;
        match self.0.in_memory().find_map(|layer| layer.table(name)?.get(key)) {
            Some(value) => Ok(value.map(<[u8]>::to_vec)),
            None => self.0.base.get(name, key),
        }
    }

    /// Returns the rows of a range, sorted by the bytes of their keys. Use [`rev`](Iterator::rev) to start
    /// from the end.
    #[doc(alias = "scan")]
    pub fn range<'a>(&'a self, table: Table<'a>, keys: impl KeyRange) -> Rows<'a> {
        Rows::new(&self.0, table, Span::of(table, keys.ends()), self.check_slot(table).err())
    }

    /// A hash of all writes so far, in order. It does not depend on batch boundaries, and exports include it.
    /// `None` if the tables were [loaded](crate::Store::load) without one, until their cluster has hashed the
    /// rows.
    ///
    /// # Panics
    /// If called inside a batch, because replicas with the same rows could then diverge.
    pub fn hash_of_writes(&self) -> Option<u64> {
        self.refuse_in_batch("hash_of_writes");
        self.0.hash
    }

    /// Returns a view without rows that has the given hash, to find out what an application does with the
    /// hash.
    #[doc(hidden)]
    #[must_use]
    pub fn empty_with_hash(&self, hash: u64) -> Self {
        let active = Layer::new(Arc::new(Budget::new(0)));
        let base = Arc::new(self.0.base.without_rows());
        let layers =
            Layers { unsorted: None, active, frozen: None, base, hash: Some(hash), emitted_event_bytes: 0 };
        Self(Arc::new(layers), Origin::Store, None)
    }

    /// How large the store is.
    ///
    /// # Panics
    /// If called inside a batch, because replicas with the same rows could then diverge.
    pub fn sizes(&self) -> Sizes {
        self.refuse_in_batch("sizes");
        let mut sizes = self.0.base.sizes;
        sizes.data += self.0.in_memory().map(|layer| layer.data_bytes).sum::<u64>();
        sizes
    }

    fn refuse_in_batch(&self, call: &str) {
        assert!(
            self.1 == Origin::Store,
            "{call} differs between replicas, so commands must not use it: keep a count in your own row \
             instead"
        );
    }

    /// Fails if any read of the file has failed, whatever its caller did with the error.
    ///
    /// # Errors
    /// The first error of the file.
    pub fn check(&self) -> Result<(), Error> {
        self.0.base.check()
    }
}

impl Layers {
    /// The size at which the active layer is due to be flushed.
    pub(crate) fn full_bytes(&self, budget: &Budget) -> u64 {
        budget.layer_bytes(self.base.sizes.allocated)
    }

    pub(crate) fn is_full(&self, budget: &Budget) -> bool {
        self.active.bytes >= self.full_bytes(budget)
    }

    pub(crate) fn in_memory(&self) -> impl Iterator<Item = &Layer> {
        self.unsorted.iter().chain([&self.active]).chain(&self.frozen)
    }

    /// The tables that may have rows, in the order of their names.
    pub(crate) fn names(&self) -> Vec<Name<'_>> {
        let changed = self.in_memory().flat_map(Layer::tables).map(|(name, _)| name);
        let mut names: Vec<_> = changed.chain(self.base.names()).collect();
        names.sort();
        names.dedup();
        names
    }
}
