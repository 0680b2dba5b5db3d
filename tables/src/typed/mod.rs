//! Typed layers over the byte tables. They use only reads and writes that are also available to applications.
//!
//! - `key`: the encoding of keys, and ranges of them. `table`: rows with a key type and a value type.
//! - `deadlines`: keys that expire. `ticker` is the leader's side of that.
//! - `feed`: the events that commands have emitted. `renumbering` moves the last ones after a recovery.

mod deadlines;
mod feed;
mod key;
mod renumbering;
mod table;
mod ticker;

use std::fmt;
use std::marker::PhantomData;

pub use deadlines::{Clock, Deadlines, Tick};
pub use feed::{Feed, FeedPage};
pub use key::{AsKey, TableKey, TypedRange};
pub(crate) use renumbering::MarkedCommand;
pub use table::TypedTable;
pub use ticker::{Next, Ticker};

use crate::table::checked;

/// A [`TypedTable`], [`Feed`] or [`Deadlines`] that has separate rows for each routing key, like a
/// [`SlottedTable`](crate::SlottedTable). Those rows move to other groups with their key.
///
/// ```
/// use openraft_tables::{Slotted, TypedTable};
///
/// const SIZES: Slotted<TypedTable<String, u64>> = Slotted::new("sizes");
/// let of_one_bucket = SIZES.of("photos");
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
handle!([E] Feed<'_, E>, |this| this.table.name.1);
handle!([K] Deadlines<'_, K>, |this| this.table.name.1);
