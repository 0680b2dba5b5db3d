//! `DiskReader`: answers queries from read views, beside the writes.

use std::io::Write;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::{BoxStream, try_unfold};
use openraft_adapters::{DurableState, SnapshotSource, StorageError, UNKNOWN_LENGTH};
use openraft_client::{ReadError, SlotSet};
use openraft_storage_sled::SledStore;
use tokio::sync::Semaphore;

use super::app::DiskApp;
use super::error::StateError;
use super::held::{BACKUPS_AT_ONCE, HELD_AT_ONCE};
use super::outgoing::{self, Patience};
use super::set_aside::Destination;
use super::sharing::SharedReads;
use super::site::OpenDatabase;
use super::state::DiskState;
use super::unapplied;
use crate::base::threads::{Lane, QUERIES_AT_ONCE};
use crate::base::types::NodeTypes;
use crate::budget::disk::Purpose;
use crate::plan::local::keyed::{moved, without_tables};
use crate::plan::stored::messages::Look;
use crate::state::{AnyState, Gauges};

/// How many streams of one group may be open. Each has a thread, a view and 1 MiB.
const STREAMS_AT_ONCE: usize = 16;
const FOR_STREAMS: Patience = Patience {
    idle: Duration::from_secs(30),
    total: Some(Duration::from_secs(600)),
    purpose: Purpose::ClientView,
};

pub(crate) struct DiskReader<A: DiskApp> {
    pub(super) state: Arc<DiskState>,
    /// It has the replica's log.
    pub(super) store: OnceLock<Weak<SledStore<NodeTypes<A>>>>,
    pub(super) queries: Arc<Semaphore>,
    pub(super) lane: Lane,
    streams: Arc<Semaphore>,
    pub(super) held: Arc<Semaphore>,
    pub(super) backups: Arc<Semaphore>,
    pub(super) shared: SharedReads<A>,
    /// Held while rows are set aside. That may take longer than its caller waits, who then asks again.
    setting_aside: Arc<Semaphore>,
}

impl<A: DiskApp> DiskReader<A> {
    pub(super) fn new() -> Self {
        let (queries, streams) = (Semaphore::new(QUERIES_AT_ONCE as usize), Semaphore::new(STREAMS_AT_ONCE));
        Self {
            state: Arc::new(DiskState::new()),
            store: OnceLock::new(),
            queries: queries.into(),
            lane: Lane::new(),
            streams: streams.into(),
            held: Semaphore::new(HELD_AT_ONCE).into(),
            backups: Semaphore::new(BACKUPS_AT_ONCE).into(),
            shared: SharedReads::new(),
            setting_aside: Semaphore::new(1).into(),
        }
    }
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
        self.state.loss().map_or(Ok(()), |cause| Err(unavailable(cause)))
    }

    async fn query(self: Arc<Self>, query: A::Query) -> Result<A::Answer, ReadError> {
        let key = self.state.gauges.admit::<A>(&query)?;
        // The slot may have left since. Only the view itself can tell.
        let has_left = move |view: &A::View| {
            let served = A::TABLES.and_then(|tables| tables(view).slots());
            key.zip(served).is_some_and(|(key, served)| !served.contains(key.slot()))
        };
        self.look(move |view| if has_left(view) { Ok(Err(moved())) } else { A::query(view, query).map(Ok) })
            .await?
    }

    fn has_tables(&self) -> bool {
        A::TABLES.is_some()
    }

    async fn look_at_slots(self: Arc<Self>, look: Look) -> Result<Vec<u8>, ReadError> {
        let Some(tables) = A::TABLES else { return without_tables(&look) };
        if matches!(look, Look::List(_)) {
            self.state.gauges.check_slot(None)?;
        }
        self.look(move |view| super::slots::look::<A>(view, tables(view), look)).await?
    }

    async fn set_aside(self: Arc<Self>, slots: SlotSet, dir: PathBuf) -> Result<(), ReadError> {
        let Some(tables) = A::TABLES else { return Ok(()) };
        let turn = self.setting_aside.clone().acquire_owned().await;
        let written = self.on_query_thread(move |state| {
            let (_turn, opened) = (turn, state.current()?);
            let (group, spare_bytes) =
                (opened.site.owner.group, opened.site.budget.allowance(Purpose::NewData));
            let to = Destination { dir, group, spare_bytes, is_provisional: false };
            let view = opened.database().typed::<A>().view();
            state.checked(&opened, view.and_then(|view| state.row_files.write(tables(&view), &slots, &to)))
        });
        written.await?.map(drop).map_err(|reason| ReadError::Refused { reason })
    }

    async fn set_aside_entries(&self, group: u64, first: u64) -> Result<(), String> {
        let store = self.store.get().and_then(Weak::upgrade).ok_or("the node has stopped")?;
        let site = self.state.site().map_err(|error| error.to_string())?;
        let spare_bytes = unapplied::space_for_entries(&site);
        let to = Destination { dir: store.dir().to_owned(), group, spare_bytes, is_provisional: false };
        let saved = unapplied::save(&*store.log(group), first, to).await;
        saved.map(drop).map_err(|error| format!("its unapplied entries cannot be set aside: {error}"))
    }
}

impl<A: DiskApp> DiskReader<A> {
    /// Does `work` on a thread for queries, unless the state is fenced.
    pub(super) async fn on_query_thread<T: Send + 'static>(
        &self,
        work: impl FnOnce(&DiskState) -> Result<T, StorageError> + Send + 'static,
    ) -> Result<T, ReadError> {
        let turn = self.queries.clone().acquire_owned().await;
        self.state.gauges.check_fence()?;
        let state = self.state.clone();
        let work = move || {
            // The work holds the turn, because it goes on if the caller gives up.
            let _turn = turn;
            work(&state)
        };
        self.lane.run(false, work).await.map_err(unavailable)
    }

    /// See [`Group::stream`](crate::Group::stream).
    pub(crate) async fn stream(
        &self,
        write: impl FnOnce(&A::View, &mut dyn Write) -> Result<(), StateError> + Send + 'static,
    ) -> Result<BoxStream<'static, Result<Bytes, ReadError>>, ReadError> {
        let busy = |_| ReadError::Unavailable {
            reason: format!("{STREAMS_AT_ONCE} streams are already open, which is the limit"),
        };
        let place = self.streams.clone().try_acquire_owned().map_err(busy)?;
        self.check_memory_for_views()?;
        let opening = outgoing::stream(&self.state, FOR_STREAMS, move |opened, producer| {
            let (_place, view, mut write) = (place, opened.database().typed::<A>().view()?, Some(write));
            producer.serve((), UNKNOWN_LENGTH, &mut |out| {
                let written = write.take().expect("no read goes back")(&view, out);
                opened.reporter.check().and(written)
            })
        });
        let ((), source) = opening.await.map_err(unavailable)?;
        let next = async |(source, offset): (outgoing::Source, u64)| {
            let chunk = source.read_at(offset, usize::MAX).await.map_err(unavailable)?;
            let end = offset + chunk.len() as u64;
            Ok((end > offset).then_some((chunk, (source, end))))
        };
        Ok(try_unfold((source, 0), next).boxed())
    }

    /// See [`Group::shrink_state`](crate::Group::shrink_state).
    pub(crate) async fn shrink(self: Arc<Self>) -> Result<(), StorageError> {
        let opened = self.state.current()?;
        let (shrinking, dir) = (opened.database().typed::<A>().shrink(), opened.site.place.dir());
        drop((opened, self));
        let failed =
            |cause| StorageError::message(format!("shrinking the state in {}", dir.display()), cause);
        let shrinking =
            shrinking.ok_or_else(|| failed("its database does not support shrinking".to_owned()))?;
        shrinking.await.map_err(|error| failed(error.to_string()))
    }

    pub(super) fn check_memory_for_views(&self) -> Result<(), ReadError> {
        let site = self.state.site().map_err(unavailable)?;
        if site.opener.pool.made.get().is_some_and(|pool| !pool.has_room_for_views()) {
            let reason = "open streams and snapshots are holding half of the table memory; try again later";
            return Err(ReadError::Unavailable { reason: reason.to_owned() });
        }
        Ok(())
    }
}

impl DiskState {
    /// The outcome of a read of `opened`. Damage is reported, also if the application has ignored the error.
    pub(super) fn checked<T>(
        &self,
        opened: &Arc<OpenDatabase>,
        answer: Result<T, StateError>,
    ) -> Result<T, StorageError> {
        opened.reporter.check().and(answer).map_err(|error| self.read_failed(opened, &error))
    }
}
