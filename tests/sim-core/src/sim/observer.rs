//! Receives every event of a run, writes it to the trace, and checks the invariants after each step.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use openraft_adapters::RaftTypeConfig;
use openraft_adapters::simulation::{NodeClock, Witness, virtual_now};
use openraft_core::{Fatal, RaftMetrics};
use openraft_engine::{BasicNode, Replica};
use tokio::sync::watch;

use super::coverage::{Coverage, Reached};
use super::invariants::{Invariants, Seen, Stated};
use super::trace::{Event, Trace};

/// Returns the state of a node if it has changed, and why the node has ended, if it has.
type Look = Box<dyn FnMut() -> Option<(Seen, Option<End>)> + Send>;

/// Why a node has ended, or should have ended.
enum End {
    /// A defect of the library, whatever the faults were.
    Defect(String),
    /// An error of its storage.
    Storage(String),
}

/// All parts of a run share this.
#[derive(Clone)]
pub(super) struct Observer {
    begin: tokio::time::Instant,
    inner: Arc<Mutex<Inner>>,
}

struct Inner {
    trace: Trace,
    invariants: Invariants,
    nodes: BTreeMap<Replica<u64>, Watched>,
    /// The time of the last call or return of a client, in nanoseconds.
    instant: u64,
    /// The first violation, with the step in which it was noticed.
    violation: Option<(u64, String)>,
}

struct Watched {
    look: Look,
    membership: Stated,
    /// Whether a fault of its disk may have ended the node.
    may_fail: bool,
}

fn end<C: RaftTypeConfig>(metrics: &RaftMetrics<C>) -> Option<End> {
    if let Some(mismatch) = &metrics.state_hash_mismatch {
        return Some(End::Defect(format!("it is in another state than its leader: {mismatch:?}")));
    }
    match &metrics.fatal {
        Some(Fatal::Panicked(words)) => Some(End::Defect(format!("it panicked: {words}"))),
        Some(Fatal::Storage(error)) => Some(End::Storage(error.to_string())),
        Some(Fatal::Stopped) | None => None,
        // The simulation expects no other end.
        Some(fatal) => Some(End::Defect(fatal.to_string())),
    }
}

impl Observer {
    pub(super) fn new(shown: usize) -> Self {
        let inner = Inner {
            trace: Trace::new(shown),
            invariants: Invariants::default(),
            nodes: BTreeMap::new(),
            instant: 0,
            violation: None,
        };
        Self { begin: virtual_now(), inner: Arc::new(Mutex::new(inner)) }
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A clock for `node`. Each of its timers is a step.
    pub(super) fn clock(&self, node: u64, offset_nanos: u64, rate: u64) -> NodeClock {
        let observer = self.clone();
        NodeClock::new(offset_nanos, rate, move || observer.step(Event::Timer { node }))
    }

    /// Checks this node after each step from now on.
    pub(super) fn watch<C>(&self, replica: Replica<u64>, mut metrics: watch::Receiver<RaftMetrics<C>>)
    where
        C: RaftTypeConfig<NodeId = u64, Node = BasicNode>,
    {
        let membership = metrics.borrow().membership.clone();
        metrics.mark_changed();
        let look: Look = Box::new(move || {
            // An error means that the node has ended. It may have published something before.
            if matches!(metrics.has_changed(), Ok(false)) {
                return None;
            }
            let metrics = metrics.borrow_and_update();
            if !metrics.has_changed() {
                return None;
            }
            let seen = Seen {
                state: metrics.state,
                stepped_down: metrics.stepped_down,
                vote: metrics.vote,
                flushed: metrics.flushed,
                committed: metrics.committed,
                applied: metrics.applied,
                membership: metrics.membership.clone(),
                held_bytes: metrics.held_bytes,
                held_bytes_limit: metrics.held_bytes_limit,
            };
            Some((seen, end(&metrics)))
        });
        self.lock().nodes.insert(replica, Watched { look, membership, may_fail: false });
    }

    /// Checks a node one last time after it has ended. Returns the membership that was in force on it.
    pub(super) fn unwatch(&self, replica: Replica<u64>) -> Option<Stated> {
        let mut inner = self.lock();
        inner.check_changed();
        inner.nodes.remove(&replica).map(|watched| watched.membership)
    }

    /// From now on, this node may end with a storage error.
    pub(super) fn expect_failure(&self, replica: Replica<u64>) {
        if let Some(watched) = self.lock().nodes.get_mut(&replica) {
            watched.may_fail = true;
        }
    }

    /// The membership in force on this node, if it runs.
    pub(super) fn membership(&self, replica: Replica<u64>) -> Option<Stated> {
        self.lock().nodes.get(&replica).map(|watched| watched.membership.clone())
    }

    /// Notes an event, and checks all nodes.
    pub(super) fn step(&self, event: Event) {
        let micros = (virtual_now() - self.begin).as_micros() as u64;
        let mut inner = self.lock();
        if inner.violation.is_some() {
            return;
        }
        inner.trace.push(micros, event);
        inner.check_changed();
    }

    /// Notes an event in the middle of a core's turn. The nodes are not checked, because the core publishes
    /// its metrics only at the end of the turn.
    pub(super) fn within_a_turn(&self, event: Event) {
        let micros = (virtual_now() - self.begin).as_micros() as u64;
        let mut inner = self.lock();
        if inner.violation.is_none() {
            inner.trace.push(micros, event);
        }
    }

    /// Waits for the next leader, or returns at once if one was elected since the last call.
    pub(super) async fn next_election(&self) {
        let elected = self.lock().invariants.elected.clone();
        elected.notified().await;
    }

    /// Writes a note into the trace.
    pub(super) fn note(&self, words: String) {
        self.step(Event::Note(words));
    }

    /// Gives access to the invariants, to query them or to report an event.
    pub(super) fn invariants<T>(&self, tell: impl FnOnce(&mut Invariants) -> T) -> T {
        let mut inner = self.lock();
        let told = tell(&mut inner.invariants);
        inner.judge();
        told
    }

    pub(super) fn count(&self, reached: Reached) {
        self.lock().invariants.coverage.count(reached);
    }

    /// Fails the run.
    pub(super) fn fail(&self, what: String) {
        self.invariants(|invariants| invariants.require(false, || what));
    }

    /// The virtual time for a client's call or return. It is later than all earlier ones.
    pub(super) fn instant(&self) -> u64 {
        let now = (virtual_now() - self.begin).as_nanos() as u64;
        let mut inner = self.lock();
        inner.instant = now.max(inner.instant + 1);
        inner.instant
    }

    pub(super) fn steps(&self) -> u64 {
        self.lock().trace.steps()
    }

    pub(super) fn digest(&self) -> u64 {
        self.lock().trace.digest()
    }

    pub(super) fn recent(&self) -> Vec<String> {
        self.lock().trace.recent()
    }

    pub(super) fn coverage(&self) -> Coverage {
        self.lock().invariants.coverage.clone()
    }

    /// The first violation, with the step in which it was noticed.
    pub(super) fn violation(&self) -> Option<(u64, String)> {
        self.lock().violation.clone()
    }
}

impl Witness for Observer {
    fn started(&self, name: &'static str) {
        if name == "sleepers" {
            self.count(Reached::Sleep);
        }
    }

    fn panicked(&self, message: String) {
        self.fail(format!("a task has panicked: {message}"));
    }
}

impl Inner {
    /// Checks every node whose state has changed.
    fn check_changed(&mut self) {
        for (replica, watched) in &mut self.nodes {
            let Some((seen, ended)) = (watched.look)() else { continue };
            watched.membership = seen.membership.clone();
            self.invariants.check_turn(*replica, seen);
            let unexpected = match ended {
                Some(End::Defect(words)) => Some(words),
                Some(End::Storage(words)) if !watched.may_fail => Some(words),
                _ => None,
            };
            if let Some(words) = unexpected {
                self.invariants.require(false, || format!("{replica} has ended: {words}"));
            }
        }
        self.judge();
    }

    fn judge(&mut self) {
        if self.violation.is_none()
            && let Some(broken) = self.invariants.broken()
        {
            self.violation = Some((self.trace.steps(), broken.to_owned()));
        }
    }
}
