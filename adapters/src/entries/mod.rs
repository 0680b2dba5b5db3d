//! The entries of the log: shared in memory, and encoded at most once for disk and network.

mod batch;
pub mod codec;
mod entry;
mod few;
mod postcard_support;
mod range;
mod serialization;

pub use batch::{EntryBatch, EntryRun};
pub use entry::{ClientSession, ENTRY_OVERHEAD_BYTES, Entry, EntryPayload, proposal_weight};
pub use range::EntryRange;
