//! `DiskReader`: answers queries and opens streams, from read views that run concurrently with writes.
//!
//! The application's code runs on query threads, with a limit on how many reads of one group run at a time. A
//! state that is fenced or has a fault answers no queries.

use std::io::Write;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::{BoxStream, try_unfold};
use openraft_adapters::{DurableState, SnapshotSource, StorageError, UNKNOWN_LENGTH};
use openraft_client::{Key, ReadError, SlotSet, UsageScan, UsageStep};
use openraft_storage_sled::SledStore;
use tokio::sync::Semaphore;

use super::app::DiskApp;
use super::error::StateError;
use super::held::{MAX_BACKUP_VIEWS, MAX_HELD_VIEWS};
use super::outgoing::{self, ViewLimits};
use super::set_aside::{Destination, RowsOutcome};
use super::sharing::SharedReads;
use super::state::DiskState;
use super::{dropping, slots, unapplied};
use crate::base::threads::{Lane, query_concurrency};
use crate::base::types::NodeTypes;
use crate::budget::disk::Purpose;
use crate::host::replica::Replica;
use crate::plan::local::keyed::{moved, without_tables};
use crate::plan::stored::deletions::{Retained, Selection};
use crate::plan::stored::messages::TableQuery;
use crate::state::{AnyState, Gauges};

/// How many streams of one group may be open. Each takes a thread, a view and a 1 MiB buffer.
const MAX_STREAMS: usize = 16;
const STREAM_LIMITS: ViewLimits = ViewLimits {
    idle: Duration::from_secs(30),
    total: Some(Duration::from_secs(600)),
    purpose: Purpose::ClientView,
};

pub(crate) struct DiskReader<A: DiskApp> {
    pub(super) state: Arc<DiskState>,
    /// The store that has the replica's log.
    pub(super) store: OnceLock<Weak<SledStore<NodeTypes<A>>>>,
    pub(super) query_permits: Arc<Semaphore>,
    pub(super) lane: Lane,
    stream_permits: Arc<Semaphore>,
    pub(super) held_view_permits: Arc<Semaphore>,
    pub(super) backup_permits: Arc<Semaphore>,
    pub(super) shared: SharedReads<A>,
    /// Held while rows are being set aside. That may take so long that the caller gives up and retries, and the
    /// retries should wait here rather than on query threads.
    set_aside_permit: Arc<Semaphore>,
}

impl<A: DiskApp> DiskReader<A> {
    pub(super) fn new() -> Self {
        Self {
            state: Arc::new(DiskState::new()),
            store: OnceLock::new(),
            query_permits: Semaphore::new(query_concurrency()).into(),
            lane: Lane::new(),
            stream_permits: Semaphore::new(MAX_STREAMS).into(),
            held_view_permits: Semaphore::new(MAX_HELD_VIEWS).into(),
            backup_permits: Semaphore::new(MAX_BACKUP_VIEWS).into(),
            shared: SharedReads::new(),
            set_aside_permit: Semaphore::new(1).into(),
        }
    }
}

/// Whether the slot of `key` is missing from the `served` slots of a view. Those are `None` if it does not limit its rows.
fn has_slot_left(served: Option<&SlotSet>, key: Option<Key>) -> bool {
    key.zip(served).is_some_and(|(key, served)| !served.contains(key.slot()))
}

pub(super) fn unavailable(cause: StorageError) -> ReadError {
    ReadError::Unavailable { reason: cause.to_string() }
}

#[async_trait]
impl<A: DiskApp> AnyState<A> for DiskReader<A> {
    fn gauges(&self) -> &Gauges {
        &self.state.gauges
    }

    fn check(&self) -> Result<(), ReadError> {
        self.state.gauges.check_fence()?;
        match self.state.loss() {
            Some(cause) => Err(unavailable(cause)),
            None => Ok(()),
        }
    }

    async fn query(self: Arc<Self>, query: A::Query) -> Result<A::Answer, ReadError> {
        let key = self.state.gauges.admit::<A>(&query)?;
        let answering = self.read_with(move |view| {
            // The slot may have moved since the query was admitted. Only the view itself can tell.
            let served = A::TABLES.and_then(|tables| tables(view).slots());
            if has_slot_left(served, key) {
                return Ok(Err(moved()));
            }
            A::query(view, query).map(Ok)
        });
        answering.await?
    }

    async fn scan_usage(self: Arc<Self>, mut scan: UsageScan) -> Result<(UsageScan, UsageStep), ReadError> {
        // This does not use `read_with`, which would count the step as a client's read.
        let scanning = self.on_query_thread(move |state| {
            let opened = state.current()?;
            let view = opened.database().typed::<A>().view();
            let end = view.and_then(|view| A::scan_usage(&view, &mut scan));
            Ok((scan, state.check_read(&opened, end)?))
        });
        scanning.await
    }

    fn has_tables(&self) -> bool {
        A::TABLES.is_some()
    }

    async fn query_slots(self: Arc<Self>, request: TableQuery) -> Result<Vec<u8>, ReadError> {
        let Some(tables) = A::TABLES else { return without_tables(&request) };
        if matches!(request, TableQuery::List(_)) {
            self.state.gauges.check_slot(None)?;
        }
        self.read_with(move |view| slots::answer::<A>(view, tables(view), request)).await?
    }

    async fn rebuild(self: Arc<Self>, node: &Replica) -> Result<(), String> {
        dropping::rebuild(&self.state, node).await.map_err(|error| error.to_string())
    }

    async fn retained(&self) -> Result<Vec<Retained>, ReadError> {
        self.list_retained().await
    }

    async fn release(&self, retained: Retained) -> Result<(), ReadError> {
        self.release_retained(retained).await
    }

    async fn set_aside(self: Arc<Self>, rows: Selection, dir: PathBuf) -> Result<(), ReadError> {
        let Some(tables) = A::TABLES else { return Ok(()) };
        let permit = self.set_aside_permit.clone().acquire_owned().await;
        let writing = self.on_query_thread(move |state| {
            let _permit = permit;
            let opened = state.current()?;
            let destination = Destination {
                dir,
                group: opened.site.owner.group,
                max_bytes: opened.site.budget.allowance(Purpose::NewData),
                is_provisional: false,
            };
            let view = opened.database().typed::<A>().view();
            let outcome = view.and_then(|view| state.row_files.write(tables(&view), &rows, &destination));
            state.check_read(&opened, outcome)
        });
        match writing.await? {
            RowsOutcome::Written(_) | RowsOutcome::NoFileNeeded => Ok(()),
            RowsOutcome::NotWritten(error) => Err(ReadError::Refused { reason: error.to_string() }),
        }
    }

    async fn set_aside_entries(&self, group: u64, first_index: u64) -> Result<(), String> {
        let store = self.store.get().and_then(Weak::upgrade).ok_or("the node has stopped")?;
        let site = self.state.site().map_err(|error| error.to_string())?;
        let destination = Destination {
            dir: store.dir().to_owned(),
            group,
            max_bytes: unapplied::space_for_entries(&site),
            is_provisional: false,
        };
        let saved = unapplied::save(&*store.log(group), first_index, destination).await;
        saved.map(drop).map_err(|error| format!("its unapplied entries cannot be set aside: {error}"))
    }
}

impl<A: DiskApp> DiskReader<A> {
    /// Waits for a query permit, and runs `work` on a query thread. Fails if the state is fenced.
    pub(super) async fn on_query_thread<T: Send + 'static>(
        &self,
        work: impl FnOnce(&DiskState) -> Result<T, StorageError> + Send + 'static,
    ) -> Result<T, ReadError> {
        let permit = self.query_permits.clone().acquire_owned().await;
        self.state.gauges.check_fence()?;
        let state = self.state.clone();
        let running = self.lane.run(false, move || {
            // The thread holds the permit, because it keeps running if the caller gives up.
            let _permit = permit;
            work(&state)
        });
        running.await.map_err(unavailable)
    }

    /// Streams what `write` produces from one view, for [`Group::stream`](crate::Group::stream), which has checked the fence.
    pub(crate) async fn stream(
        &self,
        write: impl FnOnce(&A::View, &mut dyn Write) -> Result<(), StateError> + Send + 'static,
    ) -> Result<BoxStream<'static, Result<Bytes, ReadError>>, ReadError> {
        let Ok(permit) = self.stream_permits.clone().try_acquire_owned() else {
            let reason = format!("{MAX_STREAMS} streams are already open, which is the limit");
            return Err(ReadError::Unavailable { reason });
        };
        self.check_memory_for_views()?;
        let opening = outgoing::stream(&self.state, STREAM_LIMITS, move |opened, producer| {
            let _permit = permit;
            let view = opened.database().typed::<A>().view()?;
            // `next_chunk` only reads forwards, so there is a single pass.
            let mut pending_write = Some(write);
            producer.serve((), UNKNOWN_LENGTH, &mut |out| {
                let write = pending_write.take().expect("no read goes back");
                let written = write(&view, out);
                // If the database has reported a fault meanwhile, the output cannot be trusted.
                opened.reporter.check().and(written)
            })
        });
        let ((), source) = opening.await.map_err(unavailable)?;
        Ok(try_unfold(StreamCursor { source, offset: 0 }, StreamCursor::next_chunk).boxed())
    }

    /// See [`Group::shrink_state`](crate::Group::shrink_state).
    pub(crate) async fn shrink(self: Arc<Self>) -> Result<(), StorageError> {
        let opened = self.state.current()?;
        let shrinking = opened.database().typed::<A>().shrink();
        let action = format!("shrinking the state in {}", opened.site.place.dir().display());
        // Shrinking may take long, and must not keep the database or the replica from closing.
        drop(opened);
        drop(self);
        match shrinking {
            Some(shrinking) => shrinking.await.map_err(|error| StorageError::message(action, error)),
            None => Err(StorageError::message(action, "its database does not support shrinking")),
        }
    }

    /// Fails if long-lived views already pin too much of the table memory.
    pub(super) fn check_memory_for_views(&self) -> Result<(), ReadError> {
        let site = self.state.site().map_err(unavailable)?;
        if site.opener.pool.tables.get().is_some_and(|tables| !tables.has_room_for_views()) {
            let reason = "open streams and snapshots are holding half of the table memory; try again later";
            return Err(ReadError::Unavailable { reason: reason.to_owned() });
        }
        Ok(())
    }
}

/// How far a client has read a stream.
struct StreamCursor {
    source: outgoing::Source,
    offset: u64,
}

impl StreamCursor {
    /// `None` at the end of the stream.
    async fn next_chunk(mut self) -> Result<Option<(Bytes, Self)>, ReadError> {
        let chunk = self.source.read_at(self.offset, usize::MAX).await.map_err(unavailable)?;
        if chunk.is_empty() {
            return Ok(None);
        }
        self.offset += chunk.len() as u64;
        Ok(Some((chunk, self)))
    }
}
