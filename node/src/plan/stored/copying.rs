//! The state of an *early copy*, which sends the rows of large slots to their target before the move freezes them.
//!
//! The source keeps serving meanwhile, and records its writes to those slots in a *journal*. The plan records the copy
//! ([`EarlyCopy`]), and the target stores its position together with the rows ([`Staged`]), so any driver can continue.
//!
//! Changing a type in this module needs a new cluster version.

use std::ops::RangeInclusive;

use bytes::Bytes;
use openraft_adapters::PlanKey;
use openraft_client::SlotSet;
use serde::{Deserialize, Serialize};

use super::deletions::Slice;
use super::moves::{Goal, SlotMove};

/// The key of the [`EarlyCopy`] in the plan.
pub(crate) const COPY: PlanKey = (11, 0);
/// The key of the [`Progress`] in the plan.
pub(crate) const PROGRESS: PlanKey = (11, 1);

/// The plan's record of an early copy. It changes no slot's owner, so backups and recoveries ignore it.
///
/// The row stays until the move has ended or, if the copy is cancelled, until both groups have discarded their part of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EarlyCopy {
    pub(crate) moving: SlotMove,
    pub(crate) is_cancelled: bool,
}

/// The progress towards a goal. It is only for display.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Progress {
    /// Identifies the resize or split: the plan's [count of requests](super::moves::Moves::orders), and its goal.
    pub(crate) of: (u64, Goal),
    pub(crate) moved_bytes: u64,
    /// An estimate of all bytes to move, including `moved_bytes`.
    pub(crate) total_bytes: u64,
    pub(crate) bytes_per_s: u64,
}

/// The target's record of an early copy. The copy counts as partial however far it has come, because the source may accept
/// more writes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Staged {
    pub(crate) slots: SlotSet,
    /// The id of the source's journal. The copy can continue only from that journal.
    pub(crate) journal: u64,
    /// The source's last history cut. The copy cannot continue after a later one, which may have lost copied writes.
    pub(crate) cut: u64,
    /// The end of the last part that arrived completely.
    pub(crate) at: Position,
    /// A random number that changes with each chunk. A driver reads it back to confirm that the last chunk was its own.
    pub(crate) mark: u64,
}

/// The table name and the key at which a scan over the rows of some slots continues.
pub(crate) type Cursor = (String, Vec<u8>);

/// How far an early copy has come.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Position {
    /// The position in the source's journal, in bytes.
    pub(crate) changes: u64,
    /// Where the scan of the rows continues. `None` once all rows have been read.
    pub(crate) rows: Option<Cursor>,
}

impl Position {
    /// The position at which a copy starts.
    pub(crate) fn first() -> Self {
        Self { changes: 0, rows: Some(Cursor::default()) }
    }
}

/// A step of an early copy or of a deletion, attached to an edit of the source's or the target's owned slots.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum CopyStep {
    /// The source starts to journal its writes to `slots`. It deletes the journal if that grows beyond `max_bytes`.
    BeginJournal {
        id: u64,
        slots: RangeInclusive<u16>,
        #[serde(rename = "most_bytes")]
        max_bytes: u64,
    },
    /// The source drops the journal's writes up to `position`, because the target has them.
    TrimJournal { id: u64, position: u64 },
    /// The source's edit has no effect unless this journal exists and ends at or before `position`.
    CheckJournal { id: u64, position: u64 },
    /// The source deletes its journal.
    EndJournal,
    /// The target's chunk starts a new part. The previous part may have been interrupted, so any incomplete row is
    /// discarded.
    BeginPart,
    /// Either group deletes some rows that it no longer needs. Needs cluster version 14.
    DeleteSlice(Slice),
    /// Any group applies this encoded `FeedTrim` to the slots that it serves. This is not part of a move, and edits no owned
    /// slots. Needs cluster version 15.
    TrimFeeds(Bytes),
}
