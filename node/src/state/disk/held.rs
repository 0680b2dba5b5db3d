//! `HeldView`: a read view that stays open between calls, without occupying a thread.
//!
//! A task owns the view, and the handle has only a weak reference. So the view expires even if its handle is
//! forgotten.

use std::fmt;
use std::sync::{Arc, Weak};

use openraft_adapters::system::thread::in_background;
use openraft_client::ReadError;
use tokio::sync::{OwnedSemaphorePermit, mpsc};

use super::app::DiskApp;
use super::error::StateError;
use super::outgoing::{EndReason, Supervisor, ViewLimits, view_ended};
use super::reader::{DiskReader, unavailable};
use super::site::{Disposal, OpenDatabase};
use crate::records::record::StageGuard;
use crate::records::stages::Stage;

/// How many views of one group may be held.
pub(super) const MAX_HELD_VIEWS: usize = 1024;
/// How many more may be held for backups, so that other readers cannot lock them out.
pub(super) const MAX_BACKUP_VIEWS: usize = 4;

/// A consistent view of a replica's state, for reading a result in several steps. See
/// [`Group::hold_view`](crate::Group::hold_view), which creates it, for when it expires.
pub struct HeldView<A: DiskApp> {
    reader: Arc<DiskReader<A>>,
    view: Weak<OpenView<A>>,
    /// Tells the task that owns the view about each use. It is closed once the view has ended.
    use_tx: mpsc::Sender<()>,
    end_reason: EndReason,
}

struct OpenView<A: DiskApp> {
    /// Declared first, so that it is dropped before its database.
    view: A::View,
    opened: Arc<OpenDatabase>,
    _permit: OwnedSemaphorePermit,
}

impl<A: DiskApp> fmt::Debug for HeldView<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HeldView").field("has_ended", &self.use_tx.is_closed()).finish_non_exhaustive()
    }
}

impl<A: DiskApp<View: Send + Sync>> HeldView<A> {
    /// Calls `look` with the view, on a thread that may block. The call is queued together with ordinary
    /// queries.
    ///
    /// # Errors
    /// Fails if the view has expired, if the state is corrupt or fenced, or if `look` fails.
    ///
    /// # Cancellation
    /// The future may be dropped at any time.
    pub async fn look<T: Send + 'static>(
        &self,
        look: impl FnOnce(&A::View) -> Result<T, StateError> + Send + 'static,
    ) -> Result<T, ReadError> {
        self.reset_idle_timer();
        let view = self.view.clone();
        let use_tx = self.use_tx.downgrade();
        let end_reason = self.end_reason.clone();
        let reading = self.reader.on_query_thread(move |state| {
            state.check_fault()?;
            // Another read may be keeping the view alive although it has ended.
            let has_ended = use_tx.upgrade().is_none_or(|use_tx| use_tx.is_closed());
            let open_view = match view.upgrade() {
                Some(open_view) if !has_ended => open_view,
                _ => return Err(end_reason.explain(view_ended())),
            };
            // The replica is healthy again, but this view still shows the state that was lost or fenced.
            if matches!(*open_view.opened.disposal.lock(), Disposal::SetAside) {
                return Err(view_ended());
            }
            state.check_read(&open_view.opened, look(&open_view.view))
        });
        let _stage = StageGuard::enter(Stage::Query);
        let answer = reading.await;
        self.reset_idle_timer();
        answer
    }

    fn reset_idle_timer(&self) {
        // If the channel is full, the task is about to learn of a use anyway.
        let _ = self.use_tx.try_send(());
    }
}

impl<A: DiskApp<View: Send + Sync>> DiskReader<A> {
    /// See [`Group::hold_view`](crate::Group::hold_view).
    pub(crate) async fn hold(self: Arc<Self>, limits: ViewLimits) -> Result<HeldView<A>, ReadError> {
        let Ok(permit) = self.held_view_permits.clone().try_acquire_owned() else {
            let reason = format!("{MAX_HELD_VIEWS} views are already held, which is the limit");
            return Err(ReadError::Unavailable { reason });
        };
        self.check_memory_for_views()?;
        self.hold_with_permit(permit, limits).await
    }

    /// See [`Node::hold_backup`](crate::Node::hold_backup). Once the permits for backups are taken, further
    /// backups compete with other views.
    pub(crate) async fn hold_for_backup(
        self: Arc<Self>,
        limits: ViewLimits,
    ) -> Result<HeldView<A>, ReadError> {
        match self.backup_permits.clone().try_acquire_owned() {
            Ok(permit) => self.hold_with_permit(permit, limits).await,
            Err(_) => self.hold(limits).await,
        }
    }

    async fn hold_with_permit(
        self: Arc<Self>,
        permit: OwnedSemaphorePermit,
        limits: ViewLimits,
    ) -> Result<HeldView<A>, ReadError> {
        let opening = self.on_query_thread(move |state| {
            let opened = state.current()?;
            let view = state.check_read(&opened, opened.database().typed::<A>().view())?;
            Ok(Arc::new(OpenView::<A> { view, opened, _permit: permit }))
        });
        let open_view = opening.await?;
        // This fails if the replica has stopped in the meantime, in which case the task might never run.
        let env = self.state.site().map_err(unavailable)?.env.clone();

        let (use_tx, use_rx) = mpsc::channel(1);
        let view = Arc::downgrade(&open_view);
        let watched_view = view.clone();
        let end_reason = EndReason::default();
        let supervisor = Supervisor {
            limits,
            end_reason: end_reason.clone(),
            // The task has one reference, and each running read has another.
            is_idle: move || watched_view.strong_count() == 1,
            use_rx,
            forward_tx: None,
        };
        let until_end = supervisor.until_view_ends(&self.state, &open_view.opened);
        env.spawn("view", async move {
            until_end.await;
            // Closing a view may block.
            in_background(move || drop(open_view));
        });
        Ok(HeldView { reader: self, view, use_tx, end_reason })
    }
}
