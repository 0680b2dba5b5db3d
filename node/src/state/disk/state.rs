//! `DiskState`: what the state machine of a [`DiskApp`](crate::DiskApp) shares with its readers, with the tasks
//! that transfer snapshots, and with the core.
//!
//! - While the state has a fault, its database is not handed out. A loss lasts until the state is replaced, and a
//!   failure is final.
//! - The core is notified, and replaced databases and snapshots are dropped, only after the lock is released.

use std::mem::replace;
use std::sync::{Arc, Weak};
use std::time::Duration;

use async_trait::async_trait;
use openraft_adapters::{DurableState, StateFault, StorageError};
use openraft_engine::{Lineage, LogIdOptionExt};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::error::StateError;
use super::records::Meta;
use super::set_aside::RowFiles;
use super::site::{Disposal, OpenDatabase, Site, StagedState};
use crate::budget::SpaceClaim;
use crate::budget::disk::Purpose;
use crate::state::{Gauges, Pages};

/// How long the core may take to install a received snapshot that is no newer than the state.
const UNUSED_SNAPSHOT_LIFETIME: Duration = Duration::from_secs(5);

/// The node's handles may keep this after the replica has stopped. It has no open files then.
pub(super) struct DiskState {
    pub(super) gauges: Gauges,
    /// Stored with each checkpoint. It may extend beyond the applied entries.
    pub(super) lineage: Mutex<Lineage<u64>>,
    pub(super) row_files: RowFiles,
    inner: Mutex<Inner>,
    /// Each [`Transfer`] has a clone of this.
    transfers: Arc<()>,
    /// The [`Site`] has the only receiver, so this channel closes once no files are in use.
    in_use: watch::Sender<()>,
    is_closing: watch::Sender<bool>,
    /// Whether calls may wait for disk space. They may while the core runs, but not while it starts or stops.
    may_wait: watch::Sender<bool>,
}

#[derive(Default)]
struct Inner {
    /// `None` before the replica starts and after it stops.
    site: Option<Arc<Site>>,
    /// The database that is in service.
    current: Option<Arc<OpenDatabase>>,
    received: Option<Received>,
    fault: Option<StateFault>,
    /// The space for the replacement of a dropped state, which other groups must not take.
    claim: Option<SpaceClaim>,
    /// The error of the last call that failed on a full disk, since the last attempt to start.
    shortage: Option<StorageError>,
    notify_core: Option<Arc<dyn Fn() + Send + Sync>>,
}

/// A snapshot that has been received completely, but not installed yet.
struct Received {
    meta: Meta,
    staged: StagedState,
    /// Whether the core has postponed a fetch for it.
    was_awaited: bool,
}

/// Keep this while a snapshot is being received.
pub(super) struct Transfer {
    _counted: Arc<()>,
}

/// Whether another database was open when a new one entered service.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Predecessor {
    Open,
    NotOpen,
}

impl Inner {
    fn is_current(&self, opened: &Weak<OpenDatabase>) -> bool {
        self.current.as_ref().is_some_and(|current| std::ptr::eq(&**current, opened.as_ptr()))
    }

    fn check_fault(&self) -> Result<(), StorageError> {
        match &self.fault {
            Some(StateFault::Lost(cause) | StateFault::Failed(cause)) => Err(cause.clone()),
            _ => Ok(()),
        }
    }
}

/// A failure replaces a loss. Otherwise the first fault is kept.
fn supersedes(new: &StateFault, old: Option<&StateFault>) -> bool {
    match old {
        None => true,
        Some(StateFault::Lost(_)) => matches!(new, StateFault::Failed(_)),
        Some(_) => false,
    }
}

fn not_running() -> StorageError {
    StorageError::message("using the state", "its replica is not running")
}

impl DiskState {
    pub(super) fn new() -> Self {
        Self {
            gauges: Gauges::default(),
            lineage: Mutex::default(),
            row_files: RowFiles::default(),
            inner: Mutex::default(),
            transfers: Arc::default(),
            in_use: watch::Sender::new(()),
            is_closing: watch::Sender::new(false),
            may_wait: watch::Sender::new(false),
        }
    }

    /// Adds the lineage to the metadata of a snapshot or checkpoint of this state.
    pub(super) fn with_lineage(&self, meta: Meta) -> Meta {
        Meta { snapshot_id: self.lineage.lock().snapshot_id(meta.last_log_id), ..meta }
    }

    /// Starts using the replica's files. The new site must keep the receiver that `make_site` is given.
    pub(super) fn set_site(&self, make_site: impl FnOnce(watch::Receiver<()>) -> Site) -> Arc<Site> {
        let mut inner = self.inner.lock();
        let site = Arc::new(make_site(self.in_use.subscribe()));
        inner.site = Some(site.clone());
        site
    }

    pub(super) fn site(&self) -> Result<Arc<Site>, StorageError> {
        self.inner.lock().site.clone().ok_or_else(not_running)
    }

    /// The database that is in service. Fails if there is none, or if the state has a fault.
    pub(super) fn current(&self) -> Result<Arc<OpenDatabase>, StorageError> {
        let inner = self.inner.lock();
        inner.check_fault()?;
        match &inner.current {
            Some(current) => Ok(current.clone()),
            None => Err(inner.shortage.clone().unwrap_or_else(not_running)),
        }
    }

    /// Whether `opened` is the database that is in service.
    pub(super) fn is_current(&self, opened: &Weak<OpenDatabase>) -> bool {
        self.inner.lock().is_current(opened)
    }

    pub(super) fn check_fault(&self) -> Result<(), StorageError> {
        self.inner.lock().check_fault()
    }

    /// Records that a call has failed on a full disk. See [`DurableState::has_lacked_room`].
    pub(super) fn record_shortage(&self, cause: &StorageError) {
        self.inner.lock().shortage = Some(cause.clone());
    }

    pub(super) fn clear_shortage(&self) {
        self.inner.lock().shortage = None;
    }

    /// Takes the database out of service because the disk is full. Reads fail with `cause` until it is reopened.
    pub(super) fn withdraw(&self, cause: &StorageError) {
        self.record_shortage(cause);
        self.take_out_of_service();
    }

    /// Makes reads fail until a database is put into service again.
    pub(super) fn take_out_of_service(&self) {
        let withdrawn = self.inner.lock().current.take();
        drop(withdrawn);
    }

    /// Whether calls may wait for disk space.
    pub(super) fn may_wait(&self) -> bool {
        *self.may_wait.borrow()
    }

    pub(super) async fn until_waiting_forbidden(&self) {
        // This cannot fail, because `self` has the sender.
        drop(self.may_wait.subscribe().wait_for(|may_wait| !may_wait).await);
    }

    /// Puts `new` into service, which ends a loss.
    ///
    /// The old state is removed once its last view has ended. If it had a fault or is fenced, it is moved aside
    /// instead.
    pub(super) fn replace(&self, new: Arc<OpenDatabase>) -> Predecessor {
        let mut inner = self.inner.lock();
        let is_old_suspect = inner.fault.is_some() || self.gauges.raised_fence().is_some();
        if let Some(StateFault::Lost(_)) = inner.fault {
            inner.fault = None;
        }
        self.gauges.record_dropped(false);
        inner.claim = None;
        let old = inner.current.replace(new);
        drop(inner);

        let Some(old) = old else { return Predecessor::NotOpen };
        *old.disposal.lock() = if is_old_suspect { Disposal::SetAside } else { Disposal::Remove };
        Predecessor::Open
    }

    /// Takes `opened` out of service for good, and reports the state as lost. Its files are removed once it is closed. Does
    /// nothing and returns `false` if it is no longer in service, or has a fault.
    pub(super) fn drop_database(
        &self,
        opened: &Arc<OpenDatabase>,
        cause: StorageError,
        claim: SpaceClaim,
    ) -> bool {
        let mut inner = self.inner.lock();
        if inner.fault.is_some() || !inner.is_current(&Arc::downgrade(opened)) {
            return false;
        }
        inner.fault = Some(StateFault::Lost(cause));
        self.gauges.record_dropped(true);
        inner.claim = Some(claim);
        // The caller still has a reference, so this does not close it under the lock.
        inner.current = None;
        // Its size still counts for the reserve, which the replacement will need.
        let used_bytes = self.gauges.footprint().unwrap_or(0);
        self.gauges.record_pages(Pages { used_bytes, ..Pages::default() });
        self.gauges.record_database_waiting(false);
        drop(inner);

        *opened.disposal.lock() = Disposal::Discard;
        self.wake_core();
        true
    }

    /// Registers a snapshot that is about to be received. Fails if another is already replacing a dropped state, because the
    /// disk has space for only one.
    pub(super) fn begin_transfer(&self) -> Result<Transfer, StorageError> {
        // The lock keeps two transfers from passing the check together.
        let _inner = self.inner.lock();
        if self.gauges.is_dropped() && Arc::strong_count(&self.transfers) > 1 {
            return Err(StorageError::message("receiving a snapshot", "another one is already arriving"));
        }
        Ok(Transfer { _counted: self.transfers.clone() })
    }

    /// Keeps a received snapshot until it is installed, and deletes any earlier one.
    pub(super) fn keep_received(&self, meta: Meta, staged: StagedState) -> Result<(), StorageError> {
        let mut inner = self.inner.lock();
        if inner.site.is_none() {
            drop(inner);
            return Err(not_running());
        }
        let earlier = inner.received.replace(Received { meta, staged, was_awaited: false });
        drop(inner);
        drop(earlier);
        Ok(())
    }

    pub(super) fn take_received(&self, meta: &Meta) -> Result<StagedState, StorageError> {
        let received = self.inner.lock().received.take_if(|received| received.meta == *meta);
        match received {
            Some(received) => Ok(received.staged),
            None => {
                let action = format!("using snapshot {:?}", meta.name());
                Err(StorageError::message(action, "it has not been received"))
            }
        }
    }

    /// Deletes the received snapshot if the state has overtaken it by applying all entries before `end`. This
    /// is needed because the core does not tell us when it has decided against installing one.
    pub(super) fn discard_received_before(&self, end: u64) {
        let obsolete =
            self.inner.lock().received.take_if(|received| received.meta.last_log_id.next_index() < end);
        drop(obsolete);
    }

    /// Deletes the received snapshot after a while, if the state has caught up with it. No later entry may come to overtake
    /// it: a full node gets none, and needs the space that the snapshot takes before it can catch up.
    pub(super) fn discard_received_soon_if_unused(self: &Arc<Self>) {
        let Some(meta) = self.unused_received() else { return };
        let Ok(site) = self.site() else { return };
        let env = site.env.clone();
        let state = Arc::downgrade(self);
        site.env.spawn("unused-snapshot", async move {
            env.sleep(UNUSED_SNAPSHOT_LIFETIME).await;
            if let Some(state) = state.upgrade()
                && state.unused_received().as_ref() == Some(&meta)
            {
                drop(state.take_received(&meta));
            }
        });
    }

    /// The received snapshot, if the state works and has applied its last entry.
    fn unused_received(&self) -> Option<Meta> {
        let inner = self.inner.lock();
        let meta = &inner.received.as_ref()?.meta;
        let is_working =
            inner.current.is_some() && inner.fault.is_none() && self.gauges.raised_fence().is_none();
        let has_applied = self.gauges.applied() >= meta.last_log_id.map(|log_id| log_id.index);
        if is_working && has_applied { Some(meta.clone()) } else { None }
    }

    /// Deletes the received snapshot, if there is one.
    pub(super) fn discard_received(&self) {
        self.discard_received_before(u64::MAX);
    }

    /// Makes the core check whether the state has a fault or [needs a checkpoint](DurableState::needs_checkpoint).
    pub(super) fn wake_core(&self) {
        let notify_core = self.inner.lock().notify_core.clone();
        if let Some(notify_core) = notify_core {
            notify_core();
        }
    }

    /// Records `fault` and notifies the core, unless the state already has a fault that is at least as bad.
    pub(super) fn report(&self, fault: StateFault) {
        self.report_if(fault, |_| true);
    }

    /// Like [`report`](Self::report), for a fault of `opened`. It is ignored if that is no longer in service.
    pub(super) fn report_if_current(&self, opened: &Weak<OpenDatabase>, fault: StateFault) {
        self.report_if(fault, |inner| inner.is_current(opened));
    }

    fn report_if(&self, fault: StateFault, is_relevant: impl FnOnce(&Inner) -> bool) {
        let mut inner = self.inner.lock();
        if !supersedes(&fault, inner.fault.as_ref()) || !is_relevant(&inner) {
            return;
        }
        inner.fault = Some(fault);
        let notify_core = inner.notify_core.clone();
        drop(inner);
        if let Some(notify_core) = notify_core {
            notify_core();
        }
    }

    /// Reports a failed change of the database. A corrupt state can be replaced; any other error stops the replica.
    pub(super) fn write_failed(&self, site: &Site, action: &str, error: &StateError) -> StorageError {
        let cause = site.error(action, error);
        let fault = if error.is_damage() {
            StateFault::Lost(cause.clone())
        } else {
            StateFault::Failed(cause.clone())
        };
        self.report(fault);
        cause
    }

    /// Handles a failed read of `opened`. Corruption means that the state is lost, unless it has been replaced
    /// since. Any other error concerns only the caller.
    pub(super) fn read_failed(&self, opened: &Arc<OpenDatabase>, error: &StateError) -> StorageError {
        let cause = opened.site.error("reading", error);
        if error.is_damage() {
            self.report_if_current(&Arc::downgrade(opened), StateFault::Lost(cause.clone()));
        }
        cause
    }

    /// Returns the `result` of a read of `opened`, unless the database has reported a failure. So corruption is
    /// noticed even if the application has ignored the error.
    pub(super) fn check_read<T>(
        &self,
        opened: &Arc<OpenDatabase>,
        result: Result<T, StateError>,
    ) -> Result<T, StorageError> {
        opened.reporter.check().and(result).map_err(|error| self.read_failed(opened, &error))
    }

    /// Completes when the replica stops.
    pub(super) fn closing(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut is_closing = self.is_closing.subscribe();
        // An error means that the state was dropped.
        async move { drop(is_closing.wait_for(|is_closing| *is_closing).await) }
    }

    /// Ends all transfers and views, and lets go of the files. They are closed in the background.
    pub(super) fn begin_close(&self) {
        self.is_closing.send_replace(true);
        let mut inner = self.inner.lock();
        let released =
            (inner.site.take(), inner.current.take(), inner.received.take(), inner.notify_core.take());
        inner.claim = None;
        drop(inner);
        // A handle may keep reading the gauges.
        self.gauges.record_waiting(false);
        self.gauges.record_database_waiting(false);
        self.gauges.record_pages(Default::default());
        drop(released);
    }
}

#[async_trait]
impl DurableState for DiskState {
    fn fault(&self) -> Option<StateFault> {
        self.inner.lock().fault.clone()
    }

    fn is_dropped(&self) -> bool {
        self.gauges.is_dropped()
    }

    fn is_receiving_replacement(&self) -> bool {
        let mut inner = self.inner.lock();
        if !self.gauges.is_dropped() {
            return false;
        }
        // A snapshot that has just arrived gets the time until the next call to be installed. It may never be.
        let has_just_arrived =
            inner.received.as_mut().is_some_and(|received| !replace(&mut received.was_awaited, true));
        has_just_arrived || Arc::strong_count(&self.transfers) > 1
    }

    fn on_fault(&self, notify: Box<dyn Fn() + Send + Sync>) {
        self.inner.lock().notify_core = Some(notify.into());
    }

    fn has_room(&self, bytes: u64) -> bool {
        let Ok(site) = self.site() else { return false };
        site.budget.allowance(Purpose::Move).is_some_and(|allowance| allowance > bytes)
    }

    fn backlog_limit(&self) -> u64 {
        self.site().map_or(u64::MAX, |site| site.budget.backlog_limit())
    }

    fn has_lacked_room(&self) -> bool {
        let inner = self.inner.lock();
        inner.shortage.is_some() && !matches!(inner.fault, Some(StateFault::Failed(_)))
    }

    fn needs_checkpoint(&self) -> bool {
        // Only the state machine can reopen the database, and a checkpoint makes it do so even without new entries.
        self.may_wait() && self.current().is_ok_and(|opened| opened.out_of_space_error().is_some())
    }

    fn allow_waiting(&self, may_wait: bool) {
        self.may_wait.send_replace(may_wait);
        if self.needs_checkpoint() {
            self.wake_core();
        }
    }

    async fn close(&self) {
        self.begin_close();
        self.in_use.closed().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_worse_fault_replaces_an_earlier_one() {
        let lost = StateFault::Lost(not_running());
        let failed = StateFault::Failed(not_running());
        let table = [
            (None, &lost, true),
            (None, &failed, true),
            (Some(&lost), &lost, false),
            (Some(&lost), &failed, true),
            (Some(&failed), &lost, false),
            (Some(&failed), &failed, false),
        ];
        for (old, new, expected) in table {
            assert_eq!(supersedes(new, old), expected, "{old:?}, then {new:?}");
        }
    }
}
