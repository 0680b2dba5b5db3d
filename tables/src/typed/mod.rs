//! Typed layers over the byte tables. They use only reads and writes that are also available to applications.
//!
//! - `key`: the encoding of keys, and ranges of them. `table`: rows with a key type and a value type.
//! - `versioned`: the encoding of values that gain fields. `versioned_table`: rows with such values.
//! - `backfill`: a resumable pass over the rows of a table. `backfill_steps` has its steps and its progress.
//! - `deadlines`: keys that expire. `ticker` is the leader's side of that, and `overdue` notices when it fails.
//!   `hold` stops their time after a restore.
//! - `feed`: the events that commands have emitted. `feed_head` counts and trims them, `feed_limit` does that for
//!   all feeds of a group, and `renumbering` moves the last ones after a recovery.

mod backfill;
mod backfill_steps;
mod deadlines;
mod feed;
mod feed_head;
mod feed_limit;
mod hold;
mod key;
mod overdue;
mod renumbering;
mod table;
mod ticker;
mod versioned;
mod versioned_table;

use std::fmt;
use std::marker::PhantomData;

pub use backfill::{Backfill, SlottedBackfill};
pub(crate) use backfill_steps::PLAIN_PROGRESS;
pub use backfill_steps::{AnyBackfill, BackfillStep, PlannedStep, Survey};
pub use deadlines::{Clock, Deadlines, Tick};
pub use feed::{Feed, FeedPage, event_bytes, feed_id};
pub use feed_limit::{AnyFeed, FeedSurvey, FeedTrim};
pub use key::{AsKey, TableKey, TypedRange};
pub use overdue::OverdueDetector;
pub(crate) use renumbering::MarkedCommand;
pub use table::TypedTable;
pub use ticker::{Next, Ticker};
pub use versioned::{AddedFields, FieldWriter, Versioned};
pub use versioned_table::VersionedTable;

use crate::table::checked;

/// A [`TypedTable`], [`VersionedTable`], [`Feed`] or [`Deadlines`] that has separate rows for each routing key, like a
/// [`SlottedTable`](crate::SlottedTable). Those rows move to other groups with their key.
///
/// ```
/// use std::time::Duration;
///
/// use openraft_tables::{Deadlines, Error, Feed, Slotted, Tick, TypedTable, Writer};
///
/// const SIZES: Slotted<TypedTable<String, u64>> = Slotted::new("sizes");
/// const DEADLINES: Slotted<Deadlines<String>> = Slotted::new("deadlines");
/// const DELETIONS: Slotted<Feed<String>> = Slotted::new("deletions");
///
/// fn create(tables: &mut Writer, directory: u64, name: &str, ttl: Duration) -> Result<(), Error> {
///     // `of` borrows the routing key, so bind one that you compute. `Key::of` must get the same bytes.
///     let directory = directory.to_be_bytes();
///     SIZES.of(&directory).put(tables, name, &0)?;
///     DEADLINES.of(&directory).set(tables, name, ttl)
/// }
///
/// fn expire(tables: &mut Writer, tick: &Tick) -> Result<(), Error> {
///     DEADLINES.expire(tables, tick, |tables, directory: &[u8], name: String| {
///         SIZES.of(directory).delete(tables, &name);
///         DELETIONS.of(directory).emit(tables, &name)
///     })
/// }
/// ```
pub struct Slotted<T>(&'static str, PhantomData<fn() -> T>);

impl<T> Slotted<T> {
    /// Declares it under `name`, which no other slotted table may have.
    ///
    /// # Panics
    /// Unless `name` has 1 to 64 bytes.
    pub const fn new(name: &'static str) -> Self {
        Self(checked(name), PhantomData)
    }

    /// Returns the name under which it was declared, for example for a `Listing`.
    pub const fn name(&self) -> &'static str {
        self.0
    }
}

/// Implements `Clone`, `Copy` and `Debug` without requiring them of the type parameters.
macro_rules! handle {
    ([$($parameter:ident),*] $type:ty, |$this:ident| $name:expr) => {
        impl<$($parameter),*> Clone for $type {
            fn clone(&self) -> Self {
                *self
            }
        }

        impl<$($parameter),*> Copy for $type {}

        impl<$($parameter),*> fmt::Debug for $type {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                let $this = self;
                f.write_str($name)
            }
        }
    };
}

handle!([T] Slotted<T>, |this| this.0);
handle!([K, V] TypedTable<'_, K, V>, |this| this.table.name.1);
handle!([K, V] VersionedTable<'_, K, V>, |this| this.table.name.1);
handle!([K, V] Backfill<K, V>, |this| this.steps.name());
handle!([K, V] SlottedBackfill<K, V>, |this| this.0.steps.name());
handle!([E] Feed<'_, E>, |this| this.table.name.1);
handle!([K] Deadlines<'_, K>, |this| this.table.name.1);
