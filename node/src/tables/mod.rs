//! The built-in on-disk store. Implement [`TableApp`] and run it with
//! [`Node::builder_on_tables`](crate::Node::builder_on_tables).
//!
//! The state is a set of ordered tables of bytes. The library keeps them durable, verifies every byte it
//! reads, waits for free space if the disk fills up, and provides snapshots and a hash. For a tutorial, see
//! `docs/tables.md`.
//!
//! On top of those, a [`TypedTable`] has typed keys and values, [`Deadlines`] let keys expire, and a [`Feed`]
//! serves watches. In a later release, a [`VersionedTable`] adds fields to rows, and a [`Backfill`] builds a new index.
//!
//! ```
//! use openraft_node::tables::{Table, TableApp, View, Writer};
//! use openraft_node::{LogId, Node, Protocol, StateError};
//!
//! const DATA: Table = Table::new("data");
//!
//! struct Kv;
//!
//! impl Protocol for Kv {
//!     type Command = (String, Vec<u8>);
//!     type Reply = ();
//!     type Query = String;
//!     type Answer = Option<Vec<u8>>;
//! }
//!
//! impl TableApp for Kv {
//!     fn apply(&self, tables: &mut Writer, _: LogId<u64>, (key, value): &Self::Command) -> Result<(), StateError> {
//!         tables.put(DATA, key, value);
//!         Ok(())
//!     }
//!
//!     fn query(tables: &View, key: String) -> Result<Self::Answer, StateError> {
//!         Ok(tables.get(DATA, key)?)
//!     }
//! }
//!
//! let builder = Node::builder_on_tables(1, "/var/lib/kv", |_group| Kv);
//! ```

mod app;
mod import;
mod inspection;
mod migration;
mod store;
mod usage;

pub use app::TableApp;
pub use migration::Migration;
pub use openraft_tables::{
    AddedFields, AnyBackfill, AnyFeed, AsKey, Backfill, BackfillStep, Deadlines, Error as TableError,
    ErrorKind as TableErrorKind, Feed, FieldWriter, KeyRange, Prefix, Rows, Sizes, Slotted, SlottedBackfill,
    SlottedTable, Table, TableKey, Tick, TypedRange, TypedTable, Versioned, VersionedTable, View, Writer,
};
pub use store::Store;
#[doc(hidden)]
pub use {openraft_tables::VisitedRow, usage::scan_tables};
