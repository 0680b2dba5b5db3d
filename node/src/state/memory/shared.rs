//! `SharedApp`: the application's state, shared between its state machine and its readers.
//!
//! The runtime's threads send the heartbeats of all groups. So the application's code runs on other threads
//! unless it declares itself quick, and tasks that wait for it do not block a thread.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use async_trait::async_trait;
use futures::FutureExt;
use openraft_adapters::system::adopt;
use openraft_client::{App, ReadError, UsageScan, UsageStep};
use parking_lot::{RwLock, RwLockReadGuard};
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use crate::base::threads::{APPLY, Lane, query_concurrency};
use crate::records::record::StageGuard;
use crate::records::stages::Stage;
use crate::state::{AnyState, Gauges, OTHER_KIND, SharedState, downcast};

/// How long [`SharedApp::read_soon`] waits.
const READ_SOON_TIMEOUT: Duration = Duration::from_millis(20);

pub(crate) struct SharedApp<A>(Arc<LockedState<A>>);

struct LockedState<A> {
    state: RwLock<A>,
    /// Tasks wait here for their turn, so that they find `state` free.
    turns: Arc<tokio::sync::RwLock<()>>,
    /// The runtime that applies commands.
    runtime: OnceLock<Handle>,
    /// Set while the state is still locked, if a failed command has left it half changed.
    is_torn: AtomicBool,
    lane: Lane,
    gauges: Gauges,
}

impl<A> Clone for SharedApp<A> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

#[async_trait]
impl<A: App> AnyState<A> for LockedState<A> {
    fn gauges(&self) -> &Gauges {
        &self.gauges
    }

    fn check(&self) -> Result<(), ReadError> {
        self.gauges.check_fence()
    }

    async fn query(self: Arc<Self>, query: A::Query) -> Result<A::Answer, ReadError> {
        self.gauges.check_fence()?;
        self.gauges.admit::<A>(&query)?;
        self.gauges.traffic.record_query();
        let shared = SharedApp(self);
        let checker = shared.clone();
        let answer = move |state: &A| {
            checker.check_intact()?;
            Ok(state.query(query))
        };
        let _stage = StageGuard::enter(Stage::Query);
        shared.read_with(A::QUERY_IS_QUICK, answer).await
    }

    async fn scan_usage(self: Arc<Self>, mut scan: UsageScan) -> Result<(UsageScan, UsageStep), ReadError> {
        let shared = SharedApp(self);
        let checker = shared.clone();
        let step = move |state: &A| {
            checker.check_intact()?;
            let end = state.scan_usage(&mut scan);
            Ok((scan, end))
        };
        shared.read_with(false, step).await
    }
}

/// Like [`SharedApp::read`].
pub(crate) fn read<A: App>(state: &SharedState<A>) -> RwLockReadGuard<'_, A> {
    let state: &dyn Any = &**state;
    state.downcast_ref::<LockedState<A>>().expect(OTHER_KIND).state.read()
}

impl<A: App> SharedApp<A> {
    const IS_QUICK: bool = A::APPLY_IS_QUICK && A::QUERY_IS_QUICK;

    pub(crate) fn new() -> Self {
        let turns = Arc::new(tokio::sync::RwLock::with_max_readers((), query_concurrency() as u32));
        Self(Arc::new(LockedState {
            state: RwLock::default(),
            turns,
            is_torn: AtomicBool::new(false),
            lane: Lane::new(),
            runtime: OnceLock::new(),
            gauges: Gauges::default(),
        }))
    }

    pub(crate) fn of(state: SharedState<A>) -> Self {
        Self(downcast(state))
    }

    pub(crate) fn erased(self) -> SharedState<A> {
        self.0
    }

    pub(crate) fn gauges(&self) -> &Gauges {
        &self.0.gauges
    }

    /// Call this inside [`change`](Self::change). The replica must stop.
    pub(crate) fn mark_torn(&self) {
        self.0.is_torn.store(true, Ordering::SeqCst);
    }

    /// Call this while the state is locked, because the state may be torn by the time a reader gets its turn.
    fn check_intact(&self) -> Result<(), ReadError> {
        if self.0.is_torn.load(Ordering::SeqCst) {
            let reason =
                "the replica has stopped, because its application has failed on a command".to_owned();
            return Err(ReadError::Unavailable { reason });
        }
        Ok(())
    }

    /// Locks the state for reading, and blocks this thread while commands are applied.
    ///
    /// It does so even if `apply` has panicked and left the state half changed. Such a panic stops the
    /// replica, which then answers no queries.
    pub(crate) fn read(&self) -> RwLockReadGuard<'_, A> {
        self.0.state.read()
    }

    /// Like [`read`](Self::read), for the node's own calls that cannot be asynchronous. Gives up after about
    /// 20 ms.
    pub(crate) fn read_soon(&self) -> Option<RwLockReadGuard<'_, A>> {
        if A::APPLY_IS_QUICK {
            return Some(self.read());
        }
        self.0.state.try_read_for(READ_SOON_TIMEOUT)
    }

    /// A clone of the state, for a snapshot.
    pub(crate) async fn view(&self) -> A {
        self.read_with(Self::IS_QUICK, A::clone).await
    }

    async fn read_with<T: Send + 'static>(
        &self,
        is_quick: bool,
        read: impl FnOnce(&A) -> T + Send + 'static,
    ) -> T {
        if Self::IS_QUICK {
            return read(&self.read());
        }
        let shared = self.clone();
        let turns = self.0.turns.clone();
        // The work owns the turn, because it continues even if the caller is cancelled.
        let work = move |_turn| read(&shared.read());
        if let Ok(turn) = turns.clone().try_read_owned() {
            return self.0.lane.run(is_quick, move || work(Some(turn))).await;
        }
        // Wait for the turn on a separate task. A caller that is no longer polled would acquire the turn and
        // never release it, which would block `apply`.
        let Some(runtime) = self.0.runtime.get() else {
            return self.0.lane.run(is_quick, move || work(None)).await;
        };
        let (mut result_tx, result_rx) = oneshot::channel();
        let lane = self.0.lane.clone();
        let waiting = async move {
            let turn = tokio::select! {
                biased;
                () = result_tx.closed() => return,
                turn = turns.read_owned() => turn,
            };
            let done = lane.run(is_quick, move || catch_unwind(AssertUnwindSafe(|| work(Some(turn))))).await;
            drop(result_tx.send(done));
        };
        runtime.spawn(adopt(waiting.boxed()));
        match result_rx.await {
            Ok(done) => done.unwrap_or_else(|panic| resume_unwind(panic)),
            Err(_) => std::future::pending().await,
        }
    }

    /// Applies commands with `apply`.
    pub(crate) async fn change<T: Send + 'static>(
        &self,
        apply: impl FnOnce(&mut A) -> T + Send + 'static,
    ) -> T {
        if let (None, Ok(runtime)) = (self.0.runtime.get(), Handle::try_current()) {
            self.0.runtime.get_or_init(|| runtime);
        }
        let turn = if Self::IS_QUICK { None } else { Some(self.0.turns.clone().write_owned().await) };
        let shared = self.clone();
        let work = move || {
            let _turn = turn;
            apply(&mut shared.0.state.write())
        };
        APPLY.run(A::APPLY_IS_QUICK, work).await
    }

    /// Replaces the state with `new`. Dropping a large state is slow, so that happens outside the lock.
    pub(crate) async fn replace(&self, new: A) {
        let old = self.change(|state| std::mem::replace(state, new)).await;
        APPLY.run(false, move || drop(old)).await;
    }
}
