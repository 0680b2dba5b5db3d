//! `Shared`: what a process keeps beside its store, and how it follows that store.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use openraft_node::{Config, Env, Node, NodeBuilder, NodeTypes, OfApp, Opening, WriteError};
use parking_lot::{Mutex, MutexGuard};
use sha2::{Digest, Sha256};
use tokio::sync::{Notify, Semaphore};
use tokio_util::sync::CancellationToken;

use super::deadlines::Deadlines;
use super::gets::Gets;
use super::hub::Hub;
use super::leases::Renewals;
use super::sessions::Sessions;
use super::tokens::Uses;
use super::{Settings, jobs};
use crate::api::Error;
use crate::store::{Action, Bump, Caller, Changes, Command, Head, Lease, Observer, Outcome, Store};

/// The bytes of clients' writes that a member holds, and of those that it has passed to the library. Seven members
/// together stay below `UNCOMMITTED_BYTES`, and the rest of that is for renewals.
const WAITING_BYTES: usize = 256 << 20;
const WRITING_BYTES: usize = 16 << 20;
const UNCOMMITTED_BYTES: u64 = 120 << 20;
/// How many passwords are hashed at a time. The other processors stay free for the rest.
const HASHED_AT_ONCE: usize = 2;
/// The pause between two comparisons of the members' states. The hash is kept up to date by every write, so they cost little.
const COMPARED_EVERY: Duration = Duration::from_secs(5);
/// Members of release 0.3.0 compare their states with the leader's at every index that is a multiple of this.
const HASH_EVERY: u64 = 10_000;

fn configure(config: &mut Config) {
    config.max_proposal_bytes = WRITING_BYTES as u64;
    config.max_uncommitted_bytes = UNCOMMITTED_BYTES;
    config.memory_budget_bytes = 256 << 20;
    config.state_hash_every = Some(HASH_EVERY);
}

/// What one run of a member keeps beside its store.
pub struct Shared {
    pub(super) settings: Settings,
    pub(super) env: Env,
    process: u64,
    /// Numbers commands, and the ids of leases and members are made from it.
    counter: AtomicU64,
    /// A place for the answer to each command that a client waits for.
    answers: Mutex<BTreeMap<u64, Option<Result<Outcome, Error>>>>,
    state: Mutex<State>,
    /// Is told when `state` has changed, except in its revision and its leases.
    changed: Notify,
    pub(super) hub: Mutex<Hub>,
    pub(super) renewals: Renewals,
    pub(super) gets: Gets,
    pub(super) sessions: Sessions,
    pub(super) token_uses: Mutex<Uses>,
    pub(super) bcrypt_turns: Arc<Semaphore>,
    pub(super) waiting_room: Semaphore,
    pub(super) writing_room: Semaphore,
    pub(super) cluster_id: OnceLock<u64>,
    closing: CancellationToken,
}

pub(super) struct State {
    pub(super) head: Head,
    pub(super) deadlines: Deadlines,
    /// Whether this process has written its name, and so has all that was committed before its start.
    pub(super) is_announced: bool,
    /// How often it has learned of a leader.
    pub(super) leaders: u64,
    /// How many events this process has applied.
    pub(super) written: u64,
}

/// The place for the answer to one command.
pub(super) struct Awaited<'a> {
    shared: &'a Shared,
    request: u64,
}

impl Awaited<'_> {
    /// `written` is what the library has said. If this member has applied the command, that does not matter.
    pub(super) fn answer(self, written: Result<(), WriteError>) -> Result<Outcome, Error> {
        let answer = self.shared.answers.lock().get_mut(&self.request).and_then(Option::take);
        answer.unwrap_or_else(|| match written {
            Ok(()) => {
                Err(Error::TIMED_OUT.because("the write took effect, but this member got it in a snapshot"))
            }
            Err(error) => Err(error.into()),
        })
    }
}

impl Drop for Awaited<'_> {
    fn drop(&mut self) {
        self.shared.answers.lock().remove(&self.request);
    }
}

impl Shared {
    /// `process` must be drawn at random for each start: by it, a member knows its own commands in the log.
    ///
    /// # Panics
    /// Outside a tokio runtime.
    pub fn new(settings: Settings, process: u64) -> Arc<Self> {
        let env = Env::tokio();
        Arc::new(Self {
            process: process.max(1),
            counter: AtomicU64::new(0),
            answers: Mutex::default(),
            state: Mutex::new(State {
                head: Head::first(),
                deadlines: Deadlines::new(env.now()),
                is_announced: false,
                leaders: 0,
                written: 0,
            }),
            changed: Notify::new(),
            hub: Mutex::new(Hub::new(settings.ring_bytes)),
            renewals: Renewals::new(),
            gets: Gets::new(),
            sessions: Sessions::default(),
            token_uses: Mutex::default(),
            bcrypt_turns: Arc::new(Semaphore::new(HASHED_AT_ONCE)),
            waiting_room: Semaphore::new(WAITING_BYTES),
            writing_room: Semaphore::new(WRITING_BYTES),
            cluster_id: OnceLock::new(),
            closing: CancellationToken::new(),
            settings,
            env,
        })
    }

    /// The builder of node `id`, with the store, the leader's job and the limits. It still needs its addresses.
    pub fn builder(
        self: &Arc<Self>,
        id: u64,
        directory: impl Into<PathBuf>,
    ) -> NodeBuilder<NodeTypes<Store>, OfApp<Store>> {
        let (of_store, of_job) = (self.clone(), self.clone());
        let directory = directory.into();
        let bump = Bump::of(&directory);
        let open = move |opening: &Opening| {
            let observer = (opening.group == 0).then(|| of_store.clone() as Arc<dyn Observer>);
            Store::open(opening, of_store.settings.cache_bytes, observer)
                .map(|store| store.with_bump(bump.clone()))
        };
        let builder = Node::builder_on_disk(id, directory, open)
            .while_leader(move |leader| jobs::lead(of_job.clone(), leader));
        let builder = builder.config(configure).compare_states_every(COMPARED_EVERY).fence_differing_states();
        match self.settings.quota_bytes {
            Some(bytes) => builder.state_limit(bytes, Command::adds_data),
            None => builder.adds_data(Command::adds_data),
        }
    }

    /// Ends all streams, and lets the ports take no further call.
    pub fn close(&self) {
        self.closing.cancel();
    }

    pub(super) async fn closed(&self) {
        self.closing.cancelled().await;
    }

    pub(super) fn command(&self, action: Action, caller: Option<Caller>) -> (Command, Awaited<'_>) {
        let request = self.counter.fetch_add(1, Ordering::Relaxed);
        self.answers.lock().insert(request, None);
        (
            Command { process: self.process, request, action: Some(action), caller },
            Awaited { shared: self, request },
        )
    }

    /// A positive id that no other process draws, but by chance.
    pub(super) fn draw_id(&self) -> i64 {
        let number = self.counter.fetch_add(1, Ordering::Relaxed);
        let hash = Sha256::digest([self.process.to_le_bytes(), number.to_le_bytes()].concat());
        hash[..8].iter().fold(0, |id: i64, byte| id << 8 | i64::from(*byte)) & i64::MAX | 1
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    pub(super) fn change(&self, change: impl FnOnce(&mut State)) {
        change(&mut self.state());
        self.changed.notify_waiters();
    }

    /// Waits until `holds`, which must depend on neither the revision nor the leases.
    pub(super) async fn until(&self, holds: impl Fn(&State) -> bool) {
        loop {
            let changed = self.changed.notified();
            if holds(&self.state()) {
                return;
            }
            changed.await;
        }
    }

    pub(super) fn note_leader(&self, is_known: bool) {
        self.change(|state| {
            state.deadlines.note_leader(is_known, self.env.now());
            state.leaders += u64::from(is_known);
        });
    }
}

impl Observer for Shared {
    fn process(&self) -> u64 {
        self.process
    }

    fn room_for_events(&self) -> usize {
        // A watcher that comes meanwhile finds the events in the store.
        if self.hub.lock().watchers() == 0 { 0 } else { self.settings.ring_bytes }
    }

    fn replaced(&self, head: Head, leases: Vec<Lease>) {
        self.hub.lock().skip_to(&head);
        self.change(|state| {
            state.deadlines.replace(leases, self.env.now());
            state.head = head;
        });
    }

    fn applied(&self, head: Head, changes: Changes) {
        match changes.events {
            Some(events) => self.hub.lock().publish(&head, events),
            None => self.hub.lock().skip_to(&head),
        }
        let (mut state, now) = (self.state(), self.env.now());
        changes.leases.into_iter().for_each(|(id, lease)| state.deadlines.set(id, lease, now));
        state.written += changes.written;
        let before = std::mem::replace(&mut state.head, head);
        if before.compacted != state.head.compacted || !before.is_swept_to(before.compacted) {
            self.changed.notify_waiters();
        }
        drop(state);
        let mut answers = self.answers.lock();
        for (request, answer) in changes.answers {
            answers.entry(request).and_modify(|place| *place = Some(answer));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_page_on_settings_has_the_defaults_of_this_program() {
        let mut config = Config::default();
        configure(&mut config);
        openraft_test_support::settings::check_program("raft-meta", &config, &Config::default());
    }
}
