//! Ordered on-disk tables of bytes, for a state machine that has its own log.
//!
//! A [`Store`] writes each batch to memory. A *flush* (called a *fold* in some method names) later moves many
//! batches into the file, in one durable transaction on a thread of the [`Pool`]. After a crash, the store has
//! all batches up to its last flush, and the caller applies the rest again. Every page is checked for
//! corruption when it is read.
//! `docs/internals/tables.md` has the design and the formats.
//!
//! ```
//! use openraft_tables::{Error, Pool, Store, Table};
//!
//! const FRUIT: Table = Table::new("fruit");
//!
//! # let dir = tempfile::tempdir().unwrap();
//! let store = Store::open(dir.path(), &Pool::default(), 1 << 20)?;
//! store.write(|tables| Ok::<_, Error>(tables.put(FRUIT, "apple", "red")))?;
//! assert_eq!(store.view().get(FRUIT, "apple")?, Some(b"red".to_vec()));
//! store.sync()?;
//! # Ok::<(), Error>(())
//! ```
//!
//! # Layout
//!
//! - `table`, `span`: names, the layout of keys, and ranges of keys. `error`: what can go wrong.
//! - `file`: the database on disk. Only this module knows redb.
//! - `layer`: the changes that are in memory. `budget` counts their bytes.
//! - `view`, `rows`: reads, which merge two layers with the file. `writer`: one batch. `bundle`: commands that
//!   consist of several writes.
//! - `typed`: typed and versioned tables, backfills, deadlines and change feeds, on top of those.
//! - `load`: the bulk loader, which appends sorted rows to a `run`.
//! - `store`: the handle. `shared`: when a layer is frozen, and who waits for what.
//! - `worker`: flushes and all other work on the file. `rewrite`: copies the rows into a smaller file
//!   (compaction). `waste`: decides when to do that.
//! - `pool`: the threads and the budget that stores share.
//! - `stream`: all tables as one stream of bytes. `visit`: all rows, in steps that can be resumed.
//! - `slots`: limits a view to some slots, and reads the rows of slots. `moving`: carries those to another store.
//!   `journal` records what changes meanwhile, and `slices` deletes them afterwards.

mod budget;
mod bundle;
mod error;
mod file;
#[cfg(feature = "fuzzing")]
#[doc(hidden)]
pub mod fuzzing;
mod journal;
mod layer;
mod load;
mod moving;
mod pool;
mod rewrite;
mod rows;
mod run;
mod shared;
mod slices;
mod slots;
mod span;
mod store;
mod stream;
mod table;
mod typed;
mod view;
mod visit;
mod waste;
mod worker;
mod writer;

pub use error::{Error, ErrorKind};
#[doc(hidden)]
pub use journal::Journal;
#[doc(hidden)]
pub use moving::Cursor;
pub use pool::Pool;
pub use rows::Rows;
#[doc(hidden)]
pub use slices::RetainedSlice;
pub use span::{KeyRange, Prefix};
pub use store::{Observer, Store};
pub use table::{SlottedTable, Table};
pub use typed::{AddedFields, FieldWriter, Versioned, VersionedTable};
pub use typed::{AnyBackfill, Backfill, BackfillStep, SlottedBackfill};
pub use typed::{AnyFeed, AsKey, Deadlines, Feed, Slotted, TableKey, Tick, TypedRange, TypedTable};
#[doc(hidden)]
pub use typed::{
    Clock, FeedPage, FeedSurvey, FeedTrim, Next, OverdueDetector, PlannedStep, Survey, Ticker, event_bytes,
    feed_id,
};
pub use view::{Sizes, View};
#[doc(hidden)]
pub use visit::{RowStanding, VisitedRow};
pub use writer::Writer;
#[doc(hidden)]
pub use writer::{Rules, Savepoint};
