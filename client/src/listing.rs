//! Paginated listing of one slotted table across all groups.

use serde::{Deserialize, Serialize};

use crate::SLOTS;

/// A request for one page from [`Client::list`](crate::Client::list).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
#[doc(alias = "scan")]
pub struct Listing {
    /// The name of a slotted table.
    pub table: String,
    /// The maximum number of rows per page, from 1 to 10,000. A page also ends once it reaches 1 MiB.
    pub limit: u32,
    /// The cursor at which the page starts. It is empty for the first page, and comes from [`Page::next`]
    /// after that.
    #[serde(default)]
    pub from: Vec<u8>,
}

impl Listing {
    /// Requests the first page of `table`, with up to 1,000 rows.
    pub fn of(table: impl Into<String>) -> Self {
        Self { table: table.into(), limit: 1_000, from: Vec::new() }
    }

    /// Sets the [`limit`](field@Self::limit).
    #[must_use]
    pub fn at_most(self, limit: u32) -> Self {
        Self { limit, ..self }
    }
}

/// One page of a listing. Rows are ordered by slot, and by key within each routing key.
///
/// The pages are not a point-in-time snapshot. Every row that exists for the whole listing appears on exactly
/// one page, even while slots move. A row that is written or deleted during the listing may or may not
/// appear.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Page {
    /// The rows on this page. There may be fewer than the limit, or none, even if more pages follow.
    pub rows: Vec<ListedRow>,
    /// The request for the next page, or `None` if this is the last.
    pub next: Option<Listing>,
}

/// A row in a [`Page`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ListedRow {
    /// The routing key that was passed to the table's `of`.
    pub routing_key: Vec<u8>,
    /// The row's key.
    pub key: Vec<u8>,
    /// The row's value.
    pub value: Vec<u8>,
}

/// Returns the slot in which a page begins, or `None` if its cursor is invalid. A cursor is the stored key of
/// a row.
pub fn first_slot(listing: &Listing) -> Option<u16> {
    match listing.from[..] {
        [] => Some(0),
        [high, low, ..] => Some(u16::from_be_bytes([high, low])).filter(|slot| *slot < SLOTS),
        [_] => None,
    }
}
