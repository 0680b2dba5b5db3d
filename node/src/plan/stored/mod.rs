//! The data that the plan stores, and the messages that nodes exchange about it. Nothing here does I/O or reads a clock.
//!
//! | module | stored in | content |
//! |---|---|---|
//! | [`rows`] | group 0 | The row keys, and the rows of nodes and groups |
//! | [`layout`], [`moves`] | group 0 | Which group owns each slot, and which slots are moving |
//! | [`view`] | | The plan's rows together with the cluster's members |
//! | [`owned_slots`], [`losses`] | each planned group | The slots that it owns, and the versions that recoveries lost |
//! | [`copies`] | each planned group | All slots whose rows it has, whether or not it owns them |
//! | [`copying`] | both | The state of an early copy of large slots |
//! | [`deletions`] | each planned group | The slices in which it deletes rows |
//! | [`messages`] | | Requests to a group, and their responses |
//!
//! Everything is encoded with postcard, which identifies fields and variants by position. Never reorder them. Any
//! change to a stored type needs a new cluster version.

pub(crate) mod copies;
pub(crate) mod copying;
pub(crate) mod deletions;
pub(crate) mod layout;
pub(crate) mod losses;
pub(crate) mod messages;
pub(crate) mod moves;
pub(crate) mod owned_slots;
pub(crate) mod rows;
pub(crate) mod view;
