//! Lists and releases the rows that a state [retains](Retained) after deleting them. `plan::local::retained` decides when.

use std::ops::RangeInclusive;

use futures::FutureExt;
use futures::future::BoxFuture;
use openraft_adapters::codec::decode_value;
use openraft_adapters::system::scaled;
use openraft_client::{ReadError, SlotSet};
use openraft_tables::{Store, View};

use super::app::DiskApp;
use super::database::Database;
use super::error::StateError;
use super::reader::{DiskReader, unavailable};
use crate::plan::stored::deletions::Retained;

/// One flush releases about this many bytes of rows.
const RELEASE_BYTES: u64 = 16 << 20;

/// What `database` retains, oldest first. Nothing in the result is marked as saved.
pub(super) fn in_database(database: &dyn Database) -> Result<Vec<Retained>, StateError> {
    let view = database.view()?;
    let Some(tables) = view.tables() else { return Ok(Vec::new()) };
    let mut deletions: Vec<Retained> = Vec::new();
    for slice in slices_in(tables)? {
        match deletions.last_mut() {
            Some(last) if last.is_like(&slice) => last.extend(&slice),
            _ => deletions.push(slice),
        }
    }
    Ok(deletions)
}

/// The slots of which `database` retains rows.
pub(super) fn slots_in(database: &dyn Database) -> Result<SlotSet, StateError> {
    Ok(in_database(database)?.iter().flat_map(|retained| retained.slots.ranges()).collect())
}

/// Each retained slice on its own.
fn slices_in(tables: &View) -> Result<Vec<Retained>, StateError> {
    let mut slices = Vec::new();
    for stored in tables.retained_slices()? {
        let slice = decode_value(&stored.note).map_err(StateError::damaged)?;
        slices.push(Retained::of(slice, stored.id, stored.weight));
    }
    Ok(slices)
}

enum Released {
    All,
    /// More can be released after this flush.
    Part(BoxFuture<'static, Result<(), openraft_tables::Error>>),
}

impl<A: DiskApp> DiskReader<A> {
    pub(super) async fn list_retained(&self) -> Result<Vec<Retained>, ReadError> {
        self.on_query_thread(|state| {
            let opened = state.current()?;
            let mut deletions = state.check_read(&opened, in_database(opened.database()))?;
            for retained in &mut deletions {
                retained.is_saved = state.row_files.has_saved(retained);
            }
            Ok(deletions)
        })
        .await
    }

    /// Deletes `retained` for good. If the node stops before the next flush, some of it may be listed again.
    pub(super) async fn release_retained(&self, retained: Retained) -> Result<(), ReadError> {
        let Some(store_of) = A::TABLE_STORE else { return Ok(()) };
        loop {
            let thread_retained = retained.clone();
            let releasing = self.on_query_thread(move |state| {
                let opened = state.current()?;
                let released = release_part(store_of(opened.database().typed()), &thread_retained);
                state.check_read(&opened, released)
            });
            let Released::Part(flush) = releasing.await? else { return Ok(()) };
            let site = self.state.site().map_err(unavailable)?;
            let action = "releasing deleted rows of";
            let failure = site.error(action, "the tables have been closed");
            // The replica cannot stop while its site is in use.
            drop(site);
            flush.await.map_err(|_| unavailable(failure))?;
        }
    }
}

/// The state may have been replaced since `retained` was listed, so this releases only slices that match it.
fn release_part(store: &Store, retained: &Retained) -> Result<Released, StateError> {
    let mut slices = slices_in(&store.view())?;
    slices.retain(|slice| retained.includes(slice));

    let mut released_indexes: Vec<RangeInclusive<u64>> = Vec::new();
    let mut weight = 0;
    for slice in &slices {
        if weight >= scaled(RELEASE_BYTES) {
            break;
        }
        weight += slice.weight;
        released_indexes.push(slice.indexes.clone());
    }
    let written = store.try_write(|tables| {
        for indexes in &released_indexes {
            tables.release_slices(indexes);
        }
    })?;

    if written.is_some() && released_indexes.len() == slices.len() {
        return Ok(Released::All);
    }
    Ok(Released::Part(store.begin_sync().boxed()))
}
