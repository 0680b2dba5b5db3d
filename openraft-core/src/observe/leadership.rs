//! Leadership hooks: functions of the application that are called, in order, for every change of leadership
//! that its node sees.

use std::convert::Infallible;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use litemap::LiteMap;
use openraft_adapters::{Env, LogIdOf, RaftTypeConfig, VoteOf, panic_text};
use openraft_engine::{Engine, ServerState};
use tokio::sync::{mpsc, oneshot};

/// A change of leadership, as this node sees it.
///
/// `vote` is a fencing token, because a later leadership always has a greater vote. When the application acts
/// on another system as the leader, it should send the vote with each request. The other system should refuse
/// a vote that is smaller than one it has already seen. This is necessary because a leader that is cut off or
/// paused does not know yet that another node leads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeadershipChange<C: RaftTypeConfig> {
    /// The leader that this node knows has changed, or the same node leads under a new vote, or no leader is
    /// known. This is reported immediately, even if this node itself becomes the leader. In that case it may
    /// not yet have applied what earlier leaders committed.
    Changed {
        /// The new leader.
        leader: Option<C::NodeId>,
        /// The vote in force.
        vote: VoteOf<C>,
    },
    /// This node leads, and has applied an entry of its own leadership. So a quorum has accepted it as the
    /// leader, and its state machine has applied everything that earlier leaders committed. From now on, the
    /// application may act as the leader.
    Gained {
        /// The vote under which this node leads.
        vote: VoteOf<C>,
    },
    /// This node no longer leads under the vote for which `Gained` was reported, or it has stopped. Each
    /// `Gained` is followed by one `Lost` before the next `Gained`.
    Lost {
        /// The vote under which it led.
        vote: VoteOf<C>,
    },
}

/// The part of the engine's state whose changes are reported to hooks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LeaderView<C: RaftTypeConfig> {
    leader: Option<C::NodeId>,
    vote: VoteOf<C>,
    /// This node leads, and has applied an entry of its own leadership.
    gained: bool,
}

impl<C: RaftTypeConfig> Default for LeaderView<C> {
    fn default() -> Self {
        Self { leader: None, vote: VoteOf::<C>::default(), gained: false }
    }
}

impl<C: RaftTypeConfig> LeaderView<C> {
    pub(crate) fn of(engine: &Engine<C::NodeId, C::Node>) -> Self {
        let vote = engine.vote();
        let own_applied = engine.applied().is_some_and(|applied| applied.leader_id == vote.leader_id());
        let gained = own_applied && engine.is_leader();
        Self { leader: engine.leader(), vote, gained }
    }

    /// The changes that lead from this state to `now`.
    fn changes(&self, now: &Self) -> impl Iterator<Item = LeadershipChange<C>> {
        let same_vote = self.vote == now.vote;
        let lost = self.gained && !(now.gained && same_vote);
        let changed = self.leader != now.leader || (now.leader.is_some() && !same_vote);
        let gained = now.gained && !(self.gained && same_vote);
        let Self { leader, vote, .. } = *now;
        [
            lost.then_some(LeadershipChange::Lost { vote: self.vote }),
            changed.then_some(LeadershipChange::Changed { leader, vote }),
            gained.then_some(LeadershipChange::Gained { vote }),
        ]
        .into_iter()
        .flatten()
    }
}

/// The metrics that are published as soon as they change. They change seldom, and callers wait for them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct UrgentMetrics<C: RaftTypeConfig> {
    view: LeaderView<C>,
    /// This node's role while it knows no leader: it shows whether the node campaigns. Otherwise the role
    /// follows from `view`.
    state: Option<ServerState>,
    membership: Option<LogIdOf<C>>,
    is_removed: bool,
    pub(crate) requires_token: bool,
}

impl<C: RaftTypeConfig> Default for UrgentMetrics<C> {
    fn default() -> Self {
        Self {
            view: LeaderView::default(),
            state: None,
            membership: None,
            is_removed: false,
            requires_token: false,
        }
    }
}

impl<C: RaftTypeConfig> UrgentMetrics<C> {
    pub(crate) fn of(engine: &Engine<C::NodeId, C::Node>, view: LeaderView<C>) -> Self {
        let state = view.leader.is_none().then(|| engine.role());
        Self {
            view,
            state,
            membership: engine.membership().log_id,
            is_removed: engine.is_removed(),
            requires_token: engine.requires_token(),
        }
    }
}

/// The hooks of a node. Each hook has a task of its own, so that a slow one delays neither the core nor other
/// hooks.
///
/// This uses the standard library's mutex, because with `parking_lot`'s, [`LeadershipGuard`] would not be
/// `UnwindSafe`.
pub(crate) struct Hooks<C: RaftTypeConfig>(Mutex<HooksState<C>>);

struct HooksState<C: RaftTypeConfig> {
    view: LeaderView<C>,
    /// The changes that wait for each hook. The queues have no limit, because leadership changes seldom.
    queues: LiteMap<u64, mpsc::UnboundedSender<LeadershipChange<C>>>,
    last_id: u64,
    /// Each hook's task holds a clone of this sender. When the core stops, it waits until all clones are
    /// dropped. `None` once the core has stopped.
    task_guard: Option<Arc<oneshot::Sender<Infallible>>>,
}

impl<C: RaftTypeConfig> Hooks<C> {
    pub(crate) fn new(task_guard: Arc<oneshot::Sender<Infallible>>) -> Arc<Self> {
        Arc::new(Self(Mutex::new(HooksState {
            view: LeaderView::default(),
            queues: LiteMap::new(),
            last_id: 0,
            task_guard: Some(task_guard),
        })))
    }

    fn lock(&self) -> MutexGuard<'_, HooksState<C>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reports the changes since the last call to every hook.
    pub(crate) fn notify(&self, now: LeaderView<C>) {
        let mut inner = self.lock();
        for change in inner.view.changes(&now) {
            for queue in inner.queues.values() {
                // Sending fails only if the hook's task was aborted from outside.
                let _ = queue.send(change);
            }
        }
        inner.view = now;
    }

    /// The node has stopped. Reports to every hook that leadership is lost and that no leader is known, and
    /// then closes the queues.
    pub(crate) fn end(&self) {
        let vote = self.lock().view.vote;
        self.notify(LeaderView { leader: None, vote, gained: false });
        let mut inner = self.lock();
        inner.queues.clear();
        inner.task_guard = None;
    }

    pub(crate) fn add(
        self: &Arc<Self>,
        env: &Env,
        group: Option<u64>,
        mut hook: impl FnMut(LeadershipChange<C>) + Send + 'static,
    ) -> LeadershipGuard<C> {
        let ended = Arc::new(AtomicBool::new(false));
        let (tx, mut changes) = mpsc::unbounded_channel();
        let (id, task_guard) = {
            let mut inner = self.lock();
            inner.last_id += 1;
            let id = inner.last_id;
            let Some(task_guard) = inner.task_guard.clone() else {
                return LeadershipGuard { hooks: Weak::new(), id, ended };
            };
            for change in LeaderView::default().changes(&inner.view) {
                let _ = tx.send(change);
            }
            inner.queues.insert(id, tx);
            (id, task_guard)
        };
        let dropped = ended.clone();
        env.spawn("leadership-hook", async move {
            while let Some(change) = changes.recv().await {
                if dropped.load(Ordering::Acquire) {
                    break;
                }
                if let Err(panic) = catch_unwind(AssertUnwindSafe(|| hook(change))) {
                    let panic = panic_text(&*panic);
                    tracing::error!(
                        ?change, %panic, group,
                        "a leadership hook panicked; it will be called again on the next change"
                    );
                }
            }
            drop(task_guard);
        });
        LeadershipGuard { hooks: Arc::downgrade(self), id, ended }
    }
}

/// Removes a leadership hook when it is dropped. The hook is not called again, but a call that has begun is
/// completed.
#[must_use = "the hook ends when this is dropped"]
pub struct LeadershipGuard<C: RaftTypeConfig> {
    hooks: Weak<Hooks<C>>,
    id: u64,
    ended: Arc<AtomicBool>,
}

impl<C: RaftTypeConfig> fmt::Debug for LeadershipGuard<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "LeadershipGuard({})", self.id)
    }
}

impl<C: RaftTypeConfig> Drop for LeadershipGuard<C> {
    fn drop(&mut self) {
        self.ended.store(true, Ordering::Release);
        if let Some(hooks) = self.hooks.upgrade() {
            hooks.lock().queues.remove(&self.id);
        }
    }
}

#[cfg(test)]
mod tests {
    use openraft_engine::Vote;

    use super::*;
    use crate::T;

    fn view(leader: Option<u64>, vote: Vote<u64>, gained: bool) -> LeaderView<T> {
        LeaderView { leader, vote, gained }
    }

    #[test]
    fn every_step_between_two_standings_is_told_and_nothing_twice() {
        use LeadershipChange::{Changed, Gained, Lost};
        let (old, new) = (Vote::new_committed(2, 1), Vote::new_committed(5, 1));
        let follows = view(Some(3), Vote::new_committed(4, 3), false);
        let (leads, settled) = (view(Some(1), old, false), view(Some(1), old, true));
        let of = |from: LeaderView<T>, to: LeaderView<T>| from.changes(&to).collect::<Vec<_>>();
        assert_eq!(of(LeaderView::default(), leads), [Changed { leader: Some(1), vote: old }]);
        assert_eq!(of(leads, settled), [Gained { vote: old }]);
        assert_eq!(of(settled, settled), []);
        let to_other = [Lost { vote: old }, Changed { leader: Some(3), vote: follows.vote }];
        assert_eq!(of(settled, follows), to_other);
        assert_eq!(of(leads, follows), to_other[1..], "without `Gained` there is no `Lost`");
        let led_again = [Lost { vote: old }, Changed { leader: Some(1), vote: new }, Gained { vote: new }];
        assert_eq!(of(settled, view(Some(1), new, true)), led_again);
        let campaigns = view(None, Vote::new(9, 1), false);
        assert_eq!(
            of(campaigns, view(None, Vote::new(10, 1), false)),
            [],
            "there was no leader before either"
        );
    }
}
