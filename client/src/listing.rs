//! A listing of one slotted table over all groups, in pages.

use serde::{Deserialize, Serialize};

/// What [`Client::list`](crate::Client::list) is asked for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
#[doc(alias = "scan")]
pub struct Listing {
    /// The name of a slotted table.
    pub table: String,
    /// How many rows a page has at most: 1 to 10,000. A page also ends after 1 MiB.
    pub limit: u32,
    /// Where the page begins. It is empty at first, and then that of [`Page::next`].
    #[serde(default)]
    pub from: Vec<u8>,
}

impl Listing {
    /// The first page of `table`, with 1,000 rows at most.
    pub fn of(table: impl Into<String>) -> Self {
        Self { table: table.into(), limit: 1_000, from: Vec::new() }
    }

    /// Sets the [`limit`](field@Self::limit).
    #[must_use]
    pub fn at_most(self, limit: u32) -> Self {
        Self { limit, ..self }
    }
}

/// A part of a listing, in the order of slots, and of keys within one routing key.
///
/// The pages together are no single instant. Each row that exists throughout is in exactly one of them, also while slots
/// move. One that is written or deleted meanwhile may be there or not.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Page {
    /// There may be fewer than the limit, or none, although the listing goes on.
    pub rows: Vec<ListedRow>,
    /// The request for the next page. `None` after the last.
    pub next: Option<Listing>,
}

/// A row in a [`Page`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ListedRow {
    /// What its table was given in `of`.
    pub routing_key: Vec<u8>,
    /// Its key.
    pub key: Vec<u8>,
    /// Its value.
    pub value: Vec<u8>,
}
