//! `HeldView`: a read view that stays open between calls, without a thread.

use std::fmt;
use std::sync::{Arc, Weak};

use openraft_adapters::system::thread::in_background;
use openraft_client::ReadError;
use tokio::sync::{OwnedSemaphorePermit, mpsc};

use super::app::DiskApp;
use super::error::StateError;
use super::outgoing::{Ending, Patience, ended, until_end};
use super::reader::{DiskReader, unavailable};
use super::site::{Disposal, OpenDatabase};

/// How many views of one group may be held.
pub(super) const HELD_AT_ONCE: usize = 1024;
/// How many more may be held for backups, so that other readers cannot lock them out.
pub(super) const BACKUPS_AT_ONCE: usize = 4;

/// A consistent view of a replica's state, for reading a result in several steps. See
/// [`Group::hold_view`](crate::Group::hold_view), which creates it, for when it expires.
pub struct HeldView<A: DiskApp> {
    reader: Arc<DiskReader<A>>,
    /// A task owns it, so that it ends also if this handle is forgotten.
    holding: Weak<Holding<A>>,
    /// Tells that task of each use. It is closed when the view has ended.
    uses: mpsc::Sender<()>,
    ending: Ending,
}

struct Holding<A: DiskApp> {
    /// It is dropped before its database.
    view: A::View,
    opened: Arc<OpenDatabase>,
    _place: OwnedSemaphorePermit,
}

impl<A: DiskApp> fmt::Debug for HeldView<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HeldView").field("has_ended", &self.uses.is_closed()).finish_non_exhaustive()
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
        // If the channel is full, the task learns of a use anyway.
        let _ = self.uses.try_send(());
        let (holding, uses, ending) = (self.holding.clone(), self.uses.downgrade(), self.ending.clone());
        let answer = self.reader.on_query_thread(move |state| {
            state.check_fault()?;
            let is_held = uses.upgrade().is_some_and(|uses| !uses.is_closed());
            let holding = holding.upgrade().filter(|_| is_held).ok_or_else(|| ending.explain(ended()))?;
            // It was lost or fenced, and the replica has a sound state by now.
            if matches!(*holding.opened.disposal.lock(), Disposal::SetAside) {
                return Err(ended());
            }
            state.checked(&holding.opened, look(&holding.view))
        });
        let answer = answer.await;
        let _ = self.uses.try_send(());
        answer
    }
}

impl<A: DiskApp<View: Send + Sync>> DiskReader<A> {
    /// See [`Group::hold_view`](crate::Group::hold_view).
    pub(crate) async fn hold(self: Arc<Self>, patience: Patience) -> Result<HeldView<A>, ReadError> {
        let busy = |_| ReadError::Unavailable {
            reason: format!("{HELD_AT_ONCE} views are already held, which is the limit"),
        };
        let place = self.held.clone().try_acquire_owned().map_err(busy)?;
        self.check_memory_for_views()?;
        self.hold_in(place, patience).await
    }

    /// See [`Node::hold_backup`](crate::Node::hold_backup). Further backups compete with other views.
    pub(crate) async fn hold_for_backup(
        self: Arc<Self>,
        patience: Patience,
    ) -> Result<HeldView<A>, ReadError> {
        match self.backups.clone().try_acquire_owned() {
            Ok(place) => self.hold_in(place, patience).await,
            Err(_) => self.hold(patience).await,
        }
    }

    async fn hold_in(
        self: Arc<Self>,
        _place: OwnedSemaphorePermit,
        patience: Patience,
    ) -> Result<HeldView<A>, ReadError> {
        let opening = self.on_query_thread(move |state| {
            let opened = state.current()?;
            let view = state.checked(&opened, opened.database().typed::<A>().view())?;
            Ok(Arc::new(Holding::<A> { view, opened, _place }))
        });
        let kept = opening.await?;
        // The replica may have ended meanwhile, and its tasks with it.
        let env = self.state.site().map_err(unavailable)?.env.clone();
        let ((uses, used), holding) = (mpsc::channel(1), Arc::downgrade(&kept));
        let users = holding.clone();
        let is_idle = move || users.strong_count() == 1;
        let ending = Ending::default();
        let end = until_end(&self.state, &kept.opened, (patience, ending.clone()), is_idle, used, None);
        env.spawn("view", async move {
            end.await;
            in_background(move || drop(kept));
        });
        Ok(HeldView { reader: self, holding, uses, ending })
    }
}
