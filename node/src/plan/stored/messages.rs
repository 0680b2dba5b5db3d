//! The requests that any node can send to a planned group, and their responses.
//!
//! Nodes of different releases exchange these types, so add variants only at the end. Responses carry no type tag: each
//! request documents the type that its caller must decode.

use std::collections::BTreeMap;
use std::ops::{Range, RangeInclusive};

use bytes::Bytes;
use openraft_adapters::{ClientSession, PlanEdit, PlanRow, PlanTable, codec};
use openraft_client::{Consistency, Listing, SlotSet};
use openraft_engine::ClusterId;
use serde::{Deserialize, Serialize};

use super::copies::{LEFTOVERS, SlotCopy};
use super::copying::{Cursor, Position};
use super::losses::Gap;
use super::owned_slots::{Content, OWNED_SLOTS, OwnedSlots, RowChange};
use crate::safeguards::pacing::Pace;

/// A request to a planned group. The sender does not need a replica of that group.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Call {
    /// Proposes an encoded command. Returns the application's reply.
    Write(Bytes),
    /// Runs an encoded query. Returns the application's answer.
    Read(#[serde(with = "ConsistencyForm")] Consistency, Bytes),
    /// Proposes these edits, if any, to the group's own table. Returns a [`Survey`] taken afterwards, which shows whether
    /// they took effect.
    Survey(Vec<PlanEdit>),
    /// Reads the group's tables.
    Look(TableQuery),
    /// Transfers leadership to this voter.
    Transfer(u64),
    /// Returns the [`LEFTOVERS`] row, if it exists. Release 0.4.0 does not support this call or any below it.
    Leftovers,
    /// Makes the receiving replica write its rows of these slots to a file, after a linearizable read.
    SetAside(SlotSet),
    /// Like [`SetAside`](Self::SetAside), but needs no quorum, and also saves the deleted rows that the replica retains.
    /// Returns the reason if a file cannot be written, as an `Option<String>`.
    SetAsideStale(SlotSet),
    /// Returns whether the group has committed this cluster version. Needs cluster version 12.
    HasVersion(u16),
    /// Opens a client session in the group, and returns it.
    OpenSession,
    /// Like [`Write`](Self::Write), within a client session.
    WriteInSession(ClientSession, Bytes),
    /// Long-polls a change feed. Returns a [`FeedAnswer`].
    Follow(FeedRequest),
    /// Raises the group's application version to `at_least` if it is lower, and returns the version that its commands see
    /// from now on. Needs cluster version 13.
    AppVersion { at_least: u16 },
    /// Slows the writes to some slots, whenever the receiving replica leads. Release 0.5.0 does not support this call.
    Pace(Pace),
    /// Long-polls for the feeds that have changed since the cursor. Returns [`FeedNews`]. This call and the next need cluster
    /// version 15.
    WatchFeeds(FeedWatch),
    /// Like [`Follow`](Self::Follow), but does not wait for events. The answer is not older than the cursor.
    ReadFeed(FeedRequest, Option<LogCursor>),
}

/// The wire format of [`Consistency`].
#[derive(Serialize, Deserialize)]
#[serde(remote = "Consistency")]
enum ConsistencyForm {
    Linearizable,
    Lease,
    Stale,
}

/// A linearizable read of a group's tables.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum TableQuery {
    /// Returns the reason if the group's slots cannot move, as an `Option<String>`.
    Obstacle,
    /// Returns whether any of these slots has rows.
    HasRows(RangeInclusive<u16>),
    /// Returns how many of these slots, counting from the first, fit into this many bytes, and their size, as a
    /// `(u16, u64)`.
    Weigh(RangeInclusive<u16>, u64),
    /// Returns the [`Part`] that starts at byte `offset` in the stream of the rows that were frozen in `epoch`.
    Export { epoch: u64, offset: u64 },
    /// Returns one page of a listing. A page never extends beyond the group's slots.
    List(Listing),
    /// Returns whether the state uses the default hash, which covers all writes. This read and all below it need cluster
    /// version 12.
    HashesWrites,
    /// Returns the [`Sizes`] of these slots in the page that starts at the cursor.
    Measure(RangeInclusive<u16>, Cursor),
    /// Returns the next [`Update`] of an early copy, or `None` if the journal is gone or was trimmed beyond the requested
    /// position.
    Update(UpdateRequest),
    /// Returns a [`FeedAnswer`] that does not take history cuts into account.
    Feed(FeedRequest),
    /// Returns whether the feed contains the request's position.
    FeedHas(FeedRequest),
}

/// Requests the events of a change feed that follow the position `after`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct FeedRequest {
    pub(crate) table: String,
    pub(crate) routing_key: Option<Vec<u8>>,
    pub(crate) after: u64,
}

/// The response to a [`FeedRequest`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum FeedAnswer {
    /// The next positions, each with all of its events.
    Events(Vec<(u64, Vec<Vec<u8>>)>),
    /// The events up to this position have been trimmed.
    Trimmed(u64),
    /// The requested position was lost in this history cut.
    Cut { last_kept: u64, resumed_at: u64 },
}

/// How far a replica of some group has applied its log.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct LogCursor {
    pub(crate) group_id: Option<ClusterId>,
    /// The index after the last applied entry.
    pub(crate) end: u64,
}

/// The request of [`Call::WatchFeeds`].
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct FeedWatch {
    pub(crate) seen: Option<LogCursor>,
    /// Whether the caller may be cut off. The leader of a quiescent group would not notice that, so an answer without changes
    /// then needs a linearizable read.
    pub(crate) is_in_doubt: bool,
}

/// The response to [`Call::WatchFeeds`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct FeedNews {
    pub(crate) cursor: LogCursor,
    pub(crate) feeds: ChangedFeeds,
}

/// The feeds whose consumers should read again.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ChangedFeeds {
    /// By the ids that `openraft_tables::feed_id` gives them.
    Only(Vec<u64>),
    All,
}

/// Requests the next [`Update`] from the source of an early copy.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct UpdateRequest {
    /// The id of the source's journal.
    pub(crate) journal: u64,
    /// Where the update starts.
    pub(crate) at: Position,
    /// About how many bytes of journaled changes to return.
    pub(crate) change_bytes: u64,
    /// About how many bytes of rows to return.
    pub(crate) row_bytes: u64,
    /// How many bytes of the update to skip, because an earlier, truncated response contained them.
    pub(crate) offset: u64,
}

/// The size in bytes of each slot that has rows in one page, and the start of the next page, if any.
pub(crate) type Sizes = (BTreeMap<u16, u64>, Option<Cursor>);

/// The next part of an early copy, read from a single view of the source.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Update {
    /// Changes from the journal, followed by rows.
    pub(crate) bytes: Bytes,
    /// Whether the update has more bytes, which did not fit into this response.
    pub(crate) is_truncated: bool,
    /// Where the update ends.
    pub(crate) at: Position,
    /// The positions that the source's journal holds.
    pub(crate) journal: Range<u64>,
}

impl Update {
    /// Whether a target that applies this update has everything that the source had when it was read.
    pub(crate) fn is_complete(&self) -> bool {
        self.at.rows.is_none() && self.at.changes == self.journal.end
    }
}

/// A section of the stream of frozen rows.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Part {
    /// Identifies the whole stream, not just this section.
    pub(crate) content: Content,
    pub(crate) bytes: Bytes,
}

/// A group's report on its slots, taken after a linearizable read. Edits of the group are based on a survey, and fail if
/// the group's [`OwnedSlots`] were written since.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Survey {
    /// The [`OWNED_SLOTS`] row. `None` if the group does not check keys.
    pub(crate) row: Option<PlanRow>,
    /// The group's [last history cut](super::owned_slots::last_cut).
    pub(crate) cut: u64,
    /// The index of an applied entry that is not older than `row`.
    pub(crate) applied: u64,
    /// The version of the entry at `applied`.
    pub(crate) version: u64,
    /// The versions skipped by each history cut since the group's clock was set.
    pub(crate) gaps: Vec<Gap>,
    /// Whether the group has committed the cluster version that introduces key checks.
    pub(crate) may_check_keys: bool,
    /// The size of the responding replica's state in bytes, if it is known.
    pub(crate) size: Option<u64>,
    /// Whether the responding replica keeps its state in tables.
    pub(crate) has_tables: bool,
    /// Not part of the response. A caller that also sends [`Call::Leftovers`] stores the result here.
    #[serde(skip)]
    pub(crate) leftovers: Option<PlanRow>,
}

impl Survey {
    /// The group's owned slots, even if a history cut has invalidated them.
    pub(crate) fn owned_slots(&self) -> Option<OwnedSlots> {
        let row = self.row.as_ref()?;
        codec::decode_value(&row.value).ok()
    }

    /// The group's owned slots, unless a history cut has invalidated them.
    pub(crate) fn reconciled(&self) -> Option<OwnedSlots> {
        self.owned_slots().filter(|owned_slots| owned_slots.cut == self.cut)
    }

    /// The group's leftovers. Empty if they were not requested.
    pub(crate) fn leftovers(&self) -> Vec<SlotCopy> {
        let Some(row) = &self.leftovers else { return Vec::new() };
        codec::decode_value(&row.value).unwrap_or_default()
    }

    /// The edits that write `owned_slots` and apply `change`. They have no effect if the group's owned slots were written after
    /// this survey.
    pub(crate) fn edits(&self, owned_slots: &OwnedSlots, change: &RowChange) -> Vec<PlanEdit> {
        let table = PlanTable::of(self.row.iter().cloned().collect()).expect("one row is there once");
        let write_owned_slots = table.edit(OWNED_SLOTS, Some(codec::encode_value(owned_slots)));
        if *change == RowChange::default() {
            return vec![write_owned_slots];
        }
        // An attachment must be the first edit in its entry.
        vec![write_owned_slots.attachment(change.encode()), write_owned_slots]
    }

    /// Like [`edits`](Self::edits), but also writes `leftovers`. That row never changes without the owned slots, so either
    /// all edits take effect or none does.
    pub(crate) fn edits_with(
        &self,
        owned_slots: &OwnedSlots,
        change: &RowChange,
        leftovers: &[SlotCopy],
    ) -> Vec<PlanEdit> {
        let mut edits = self.edits(owned_slots, change);
        if leftovers != self.leftovers() {
            // The edit of the owned slots must stay last. It changes that row's generation, which would fail this edit.
            let before_owned_slots = edits.len() - 1;
            edits.insert(before_owned_slots, self.write_leftovers(leftovers));
        }
        edits
    }

    /// The edit that replaces the leftovers, provided that neither they nor the owned slots were written after this survey.
    fn write_leftovers(&self, leftovers: &[SlotCopy]) -> PlanEdit {
        let rows = self.row.iter().chain(&self.leftovers).cloned().collect();
        let table = PlanTable::of(rows).expect("the two rows have different keys");
        let value = if leftovers.is_empty() { None } else { Some(codec::encode_value(&leftovers)) };
        table.edit(LEFTOVERS, value).relying_on(&table, OWNED_SLOTS)
    }
}
