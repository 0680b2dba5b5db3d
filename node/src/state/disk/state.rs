//! `DiskState`: what the state machine of a [`DiskApp`](crate::DiskApp) shares with its readers, with the tasks
//! that exchange snapshots, and with the core.

use std::sync::{Arc, Weak};

use async_trait::async_trait;
use openraft_adapters::{DurableState, StateFault, StorageError};
use openraft_engine::{Lineage, LogIdOptionExt};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::error::StateError;
use super::records::Meta;
use super::set_aside::RowFiles;
use super::site::{Disposal, OpenDatabase, Site, StagedState};
use crate::budget::disk::Purpose;
use crate::state::Gauges;

/// Handles of the node keep this after its end. It has no file open then.
pub(super) struct DiskState {
    pub(super) gauges: Gauges,
    /// Checkpoints store it. It may reach beyond the applied entries.
    pub(super) lineage: Mutex<Lineage<u64>>,
    pub(super) row_files: RowFiles,
    inner: Mutex<Inner>,
    /// The [`Site`] has its receiver.
    in_use: watch::Sender<()>,
    is_closing: watch::Sender<bool>,
    /// Whether the core runs.
    may_wait: watch::Sender<bool>,
}

#[derive(Default)]
struct Inner {
    /// `None` before the start and after the end.
    site: Option<Arc<Site>>,
    current: Option<Arc<OpenDatabase>>,
    /// A snapshot that was received completely, and is not installed yet.
    received: Option<(Meta, StagedState)>,
    fault: Option<StateFault>,
    /// The last call that has failed for lack of room, since the start was last tried.
    shortage: Option<StorageError>,
    tell: Option<Arc<dyn Fn() + Send + Sync>>,
}

impl Inner {
    fn is_current(&self, opened: &Weak<OpenDatabase>) -> bool {
        self.current.as_ref().is_some_and(|current| std::ptr::eq(&**current, opened.as_ptr()))
    }
}

fn closed() -> StorageError {
    StorageError::message("using the state", "its replica is not running")
}

impl DiskState {
    pub(super) fn new() -> Self {
        Self {
            gauges: Gauges::default(),
            lineage: Mutex::default(),
            row_files: RowFiles::default(),
            inner: Mutex::default(),
            in_use: watch::Sender::new(()),
            is_closing: watch::Sender::new(false),
            may_wait: watch::Sender::new(false),
        }
    }

    /// Adds the lineage to the description of a snapshot or checkpoint of this state.
    pub(super) fn with_lineage(&self, meta: Meta) -> Meta {
        Meta { snapshot_id: self.lineage.lock().snapshot_id(meta.last_log_id), ..meta }
    }

    /// Begins to use the files. `site` must keep the receiver that it gets.
    pub(super) fn settle(&self, site: impl FnOnce(watch::Receiver<()>) -> Site) -> Arc<Site> {
        self.inner.lock().site.insert(Arc::new(site(self.in_use.subscribe()))).clone()
    }

    pub(super) fn site(&self) -> Result<Arc<Site>, StorageError> {
        self.inner.lock().site.clone().ok_or_else(closed)
    }

    /// The database, unless it has a fault.
    pub(super) fn current(&self) -> Result<Arc<OpenDatabase>, StorageError> {
        let inner = self.inner.lock();
        match &inner.fault {
            Some(StateFault::Lost(cause) | StateFault::Failed(cause)) => Err(cause.clone()),
            _ => inner.current.clone().ok_or_else(|| inner.shortage.clone().unwrap_or_else(closed)),
        }
    }

    /// Whether `opened` is the database that is in service.
    pub(super) fn is_current(&self, opened: &Weak<OpenDatabase>) -> bool {
        self.inner.lock().is_current(opened)
    }

    pub(super) fn check_fault(&self) -> Result<(), StorageError> {
        match &self.inner.lock().fault {
            Some(StateFault::Lost(cause) | StateFault::Failed(cause)) => Err(cause.clone()),
            _ => Ok(()),
        }
    }

    pub(super) fn record_shortage(&self, cause: Option<StorageError>) {
        self.inner.lock().shortage = cause;
    }

    /// A change of the database has failed for lack of room. From now on, reads fail with `cause`.
    pub(super) fn withdraw(&self, cause: &StorageError) {
        let mut inner = self.inner.lock();
        inner.shortage = Some(cause.clone());
        let withdrawn = inner.current.take();
        drop(inner);
        drop(withdrawn);
    }

    pub(super) fn may_wait(&self) -> bool {
        *self.may_wait.borrow()
    }

    /// Completes when no call may wait any more.
    pub(super) async fn until_waiting_forbidden(&self) {
        // This value has the sender.
        drop(self.may_wait.subscribe().wait_for(|may_wait| !may_wait).await);
    }

    /// Uses `new` from now on. The state before it is removed when its last view has ended, or moved aside if it
    /// has a fault or is fenced. Returns whether one was open.
    pub(super) fn replace(&self, new: Arc<OpenDatabase>) -> bool {
        let mut inner = self.inner.lock();
        let was_lost = inner.fault.take_if(|fault| matches!(fault, StateFault::Lost(_))).is_some();
        let was_lost = was_lost || inner.fault.is_some() || self.gauges.raised_fence().is_some();
        let old = inner.current.replace(new);
        drop(inner);
        old.map(|old| *old.disposal.lock() = if was_lost { Disposal::SetAside } else { Disposal::Remove })
            .is_some()
    }

    pub(super) fn keep_received(&self, meta: Meta, part: StagedState) -> Result<(), StorageError> {
        let mut inner = self.inner.lock();
        let before = inner.site.is_some().then(|| inner.received.replace((meta, part)));
        drop(inner);
        before.map(drop).ok_or_else(closed)
    }

    pub(super) fn take_received(&self, meta: &Meta) -> Result<StagedState, StorageError> {
        let missing =
            || StorageError::message(format!("using snapshot {:?}", meta.name()), "it has not been received");
        let received = self.inner.lock().received.take_if(|(received, _)| received == meta);
        received.map(|(_, part)| part).ok_or_else(missing)
    }

    /// Deletes a received snapshot if it ends before the index `end`. The core never says that it has refused one.
    pub(super) fn discard_received_before(&self, end: u64) {
        let obsolete = self.inner.lock().received.take_if(|(meta, _)| meta.last_log_id.next_index() < end);
        drop(obsolete);
    }

    /// Lets the core ask whether the state [needs a checkpoint](DurableState::needs_checkpoint).
    pub(super) fn wake_core(&self) {
        let tell = self.inner.lock().tell.clone();
        tell.inspect(|tell| tell());
    }

    /// Notes a fault, and tells the core. A failure replaces a loss, and nothing replaces a failure.
    pub(super) fn report(&self, fault: StateFault) {
        self.report_if(fault, |_| true);
    }

    fn report_if(&self, fault: StateFault, applies: impl FnOnce(&Inner) -> bool) {
        let mut inner = self.inner.lock();
        let is_worse =
            matches!((&inner.fault, &fault), (None, _) | (Some(StateFault::Lost(_)), StateFault::Failed(_)));
        if is_worse && applies(&inner) {
            inner.fault = Some(fault);
            let tell = inner.tell.clone();
            drop(inner);
            tell.inspect(|tell| tell());
        }
    }

    /// A change of the database has failed, so it must not be used again.
    pub(super) fn write_failed(&self, site: &Site, action: &str, error: &StateError) -> StorageError {
        let cause = site.failed(action, error);
        self.report(if error.is_damage() {
            StateFault::Lost(cause.clone())
        } else {
            StateFault::Failed(cause.clone())
        });
        cause
    }

    /// A read of `opened` has failed. If it has met damage, the state is lost, unless it was replaced since.
    pub(super) fn read_failed(&self, opened: &Arc<OpenDatabase>, error: &StateError) -> StorageError {
        let cause = opened.site.failed("reading", error);
        if error.is_damage() {
            self.report_if_current(&Arc::downgrade(opened), StateFault::Lost(cause.clone()));
        }
        cause
    }

    /// Notes a fault of `opened`, unless that was replaced.
    pub(super) fn report_if_current(&self, opened: &Weak<OpenDatabase>, fault: StateFault) {
        self.report_if(fault, |inner| inner.is_current(opened));
    }

    /// Completes when the replica ends.
    pub(super) fn closing(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut is_closing = self.is_closing.subscribe();
        // An error means that this value was dropped.
        async move { drop(is_closing.wait_for(|is_closing| *is_closing).await) }
    }

    /// Begins to close all files.
    pub(super) fn shut(&self) {
        self.is_closing.send_replace(true);
        let mut inner = self.inner.lock();
        let files = (inner.site.take(), inner.current.take(), inner.received.take(), inner.tell.take());
        drop(inner);
        // A handle may keep the gauges.
        self.gauges.note_waiting(false);
        self.gauges.note_database_waiting(false);
        self.gauges.note_pages(Default::default());
        drop(files);
    }
}

#[async_trait]
impl DurableState for DiskState {
    fn fault(&self) -> Option<StateFault> {
        self.inner.lock().fault.clone()
    }

    fn on_fault(&self, tell: Box<dyn Fn() + Send + Sync>) {
        self.inner.lock().tell = Some(tell.into());
    }

    fn has_room(&self, bytes: u64) -> bool {
        self.site().ok().and_then(|site| site.budget.allowance(Purpose::Move)) > Some(bytes)
    }

    fn backlog_limit(&self) -> u64 {
        self.site().map_or(u64::MAX, |site| site.budget.backlog_limit())
    }

    fn has_lacked_room(&self) -> bool {
        let inner = self.inner.lock();
        inner.shortage.is_some() && !matches!(inner.fault, Some(StateFault::Failed(_)))
    }

    fn needs_checkpoint(&self) -> bool {
        // Only the lane that applies can open the database again.
        self.may_wait() && self.current().is_ok_and(|opened| opened.out_of_space_error().is_some())
    }

    fn allow_waiting(&self, may_wait: bool) {
        self.may_wait.send_replace(may_wait);
        if self.needs_checkpoint() {
            self.wake_core();
        }
    }

    async fn close(&self) {
        self.shut();
        self.in_use.closed().await;
    }
}
