//! `StateFence`: takes a state out of service when it has diverged from the majority's.

use std::fmt;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use openraft_engine::{NodeId, Replica};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::StorageError;

/// Why a state is fenced, and what may replace it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Fenced<NID: NodeId> {
    /// The error that callers get.
    pub cause: StorageError,
    /// The members whose state is known to be correct. Snapshots from other members are not accepted.
    pub donors: Vec<Replica<NID>>,
    /// Whether the core asks the donors for a snapshot. If not, it only accepts one as a substitute for
    /// entries that the leader has purged.
    pub fetches: bool,
}

impl<NID: NodeId> Fenced<NID> {
    /// A state that is to be replaced with that of one of the `donors`.
    pub fn new(cause: StorageError, donors: Vec<Replica<NID>>) -> Self {
        Self { cause, donors, fetches: true }
    }
}

/// The switch that a [state machine](crate::RaftStateMachine::fence) shares with the core, and with whoever
/// compares the states.
///
/// While it is raised, the core treats the state as [lost](crate::StateFault::Lost), whether it is in memory
/// or on disk: the node votes and stores entries, but applies none, does not lead, and builds and sends no
/// snapshot. The readers of the state must check the fence themselves.
pub struct StateFence<NID: NodeId> {
    /// Every read checks this.
    is_raised: AtomicBool,
    fenced: Mutex<Option<Box<Fenced<NID>>>>,
    raised: Notify,
    notify: OnceLock<Box<dyn Fn() + Send + Sync>>,
}

impl<NID: NodeId> Default for StateFence<NID> {
    fn default() -> Self {
        Self {
            is_raised: false.into(),
            fenced: Mutex::new(None),
            raised: Notify::new(),
            notify: OnceLock::new(),
        }
    }
}

impl<NID: NodeId> fmt::Debug for StateFence<NID> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("StateFence").field(&self.fenced()).finish()
    }
}

impl<NID: NodeId> StateFence<NID> {
    /// Fences the state. This does not survive a restart: raise the new fence before handing it to the core.
    pub fn raise(&self, fenced: Fenced<NID>) {
        self.set(Some(fenced));
        self.raised.notify_waiters();
        if let Some(notify) = self.notify.get() {
            notify();
        }
    }

    /// Replaces the donors, unless the fence was lifted meanwhile.
    pub fn set_donors(&self, donors: Vec<Replica<NID>>) {
        if let Some(fenced) = &mut *self.fenced.lock() {
            fenced.donors = donors;
        }
    }

    /// The state machine calls this when a snapshot has replaced the state.
    pub fn lift(&self) {
        self.set(None);
    }

    fn set(&self, new: Option<Fenced<NID>>) {
        let mut fenced = self.fenced.lock();
        self.is_raised.store(new.is_some(), Ordering::SeqCst);
        *fenced = new.map(Box::new);
    }

    /// Whether the state is fenced.
    pub fn is_raised(&self) -> bool {
        self.is_raised.load(Ordering::SeqCst)
    }

    /// `None` unless the state is fenced.
    pub fn fenced(&self) -> Option<Fenced<NID>> {
        if self.is_raised() { self.fenced.lock().as_deref().cloned() } else { None }
    }

    /// Waits until the state is fenced.
    pub async fn until_raised(&self) -> Fenced<NID> {
        loop {
            let raised = self.raised.notified();
            match self.fenced() {
                Some(fenced) => return fenced,
                None => raised.await,
            }
        }
    }

    /// From now on, calls `notify` whenever the fence is raised. Only the core calls this.
    #[doc(hidden)]
    pub fn on_raise(&self, notify: Box<dyn Fn() + Send + Sync>) {
        self.notify.get_or_init(|| notify);
    }
}
