//! `Tree`: the keys and values of a store, with the calls of sled that this crate uses.

use std::ops::{Bound, RangeBounds};

use openraft_adapters::Opaque;
use sled::{IVec, Result};

use super::queue::Write;
#[cfg(feature = "testing")]
use super::simulated::Records;

/// Keys and their values, sorted by key.
pub(crate) type Items = Box<dyn DoubleEndedIterator<Item = Result<(IVec, IVec)>>>;

/// The keys between two bounds.
pub(super) type Bounds<'a> = (Bound<&'a [u8]>, Bound<&'a [u8]>);

pub(crate) enum Tree {
    Sled(Opaque<sled::Db>),
    #[cfg(feature = "testing")]
    Simulated(Records),
}

impl Tree {
    pub(crate) fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<IVec>> {
        match self {
            Self::Sled(db) => db.get(key.as_ref()),
            #[cfg(feature = "testing")]
            Self::Simulated(records) => Ok(records.get(key.as_ref())),
        }
    }

    pub(crate) fn contains_key(&self, key: impl AsRef<[u8]>) -> Result<bool> {
        Ok(self.get(key)?.is_some())
    }

    pub(crate) fn range<K: AsRef<[u8]>>(&self, keys: impl RangeBounds<K>) -> Items {
        let bounds: Bounds<'_> = (keys.start_bound().map(K::as_ref), keys.end_bound().map(K::as_ref));
        match self {
            Self::Sled(db) => Box::new(db.range::<&[u8], _>(bounds)),
            #[cfg(feature = "testing")]
            Self::Simulated(records) => records.items(bounds, &[]),
        }
    }

    pub(crate) fn scan_prefix(&self, prefix: impl AsRef<[u8]>) -> Items {
        match self {
            Self::Sled(db) => Box::new(db.scan_prefix(prefix.as_ref())),
            #[cfg(feature = "testing")]
            Self::Simulated(records) => records.items((Bound::Unbounded, Bound::Unbounded), prefix.as_ref()),
        }
    }

    pub(crate) fn insert(&self, key: impl AsRef<[u8]>, value: Vec<u8>) -> Result<()> {
        match self {
            Self::Sled(db) => db.insert(key.as_ref(), value).map(drop),
            #[cfg(feature = "testing")]
            Self::Simulated(records) => Ok(records.append(vec![(key.as_ref().to_vec(), Some(value))])?),
        }
    }

    /// Applies the changes atomically: a crash keeps all of them or none.
    pub(crate) fn apply_batch(&self, writes: Vec<Write>) -> Result<()> {
        match self {
            Self::Sled(db) => {
                let mut batch = sled::Batch::default();
                for (key, value) in writes {
                    match value {
                        Some(value) => batch.insert(key, value),
                        None => batch.remove(key),
                    }
                }
                db.apply_batch(batch)
            }
            #[cfg(feature = "testing")]
            Self::Simulated(records) => Ok(records.append(writes)?),
        }
    }

    /// Hands all changes to the operating system. Only the barrier makes them survive a power failure.
    pub(crate) fn flush(&self) -> Result<()> {
        match self {
            Self::Sled(db) => db.flush().map(drop),
            #[cfg(feature = "testing")]
            Self::Simulated(_) => Ok(()),
        }
    }

    /// How many bytes sled has written to its log, as sled counts them. It never decreases. It is exact after
    /// a flush.
    pub(crate) fn position(&self) -> u64 {
        match self {
            // This sled function is public but undocumented. If another version of sled counts differently, the
            // tests that count barriers and the bytes between them will fail.
            Self::Sled(db) => u64::try_from(db.context.pagecache.log.stable_offset()).unwrap_or(0),
            #[cfg(feature = "testing")]
            Self::Simulated(records) => records.end(),
        }
    }
}
