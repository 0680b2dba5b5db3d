//! The in-memory state of a member's process, and how it tracks the store.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use openraft_node::adapters::Durations;
use openraft_node::adapters::system::limits;
use openraft_node::api::Effect;
use openraft_node::engine::Timestamp;
use openraft_node::network_http::{RepeatedWarnings, ResponseBudget};
use openraft_node::{Config, Env, Node, NodeBuilder, NodeTypes, OfApp, Opening, WriteError};
use parking_lot::{Mutex, MutexGuard};
use sha2::{Digest, Sha256};
use tokio::sync::{Notify, Semaphore, watch};
use tokio_util::sync::CancellationToken;

use super::bundles::Bundles;
use super::calls::Calls;
use super::deadlines::Deadlines;
use super::hub::Hub;
use super::leases::Renewals;
use super::memory::{Memory, WRITING_BYTES_MAX};
use super::permits::ReadPermits;
use super::quota::Refusal;
use super::ranges::response_budget_bytes;
use super::retention::Revisions;
use super::sessions::Sessions;
use super::tokens::{TokenClock, Uses};
use super::{EtcdVersion, Settings, jobs};
use crate::api::{Error, Member, RequestOp};
use crate::store::{Bump, Caller, Changes, ClientActivity, Command, Head, Lease, Observer, Outcome, Store};

/// The writes of seven members together stay below this, and the rest is for renewals.
const UNCOMMITTED_BYTES: u64 = 120 << 20;
/// How many passwords are hashed at a time, with up to eight cores. This leaves the remaining cores free for other work.
const MAX_CONCURRENT_HASHES: usize = 2;
/// The pause between two comparisons of the members' states. The hash is kept up to date by every write, so
/// they cost little.
const COMPARED_EVERY: Duration = Duration::from_secs(5);
/// Members of release 0.3.0 compare their states with the leader's at every index that is a multiple of this.
const HASH_EVERY: u64 = 10_000;

fn configure(config: &mut Config) {
    config.max_proposal_bytes = WRITING_BYTES_MAX as u64;
    config.max_uncommitted_bytes = UNCOMMITTED_BYTES;
    config.memory_budget_bytes = 256 << 20;
    config.state_hash_every = Some(HASH_EVERY);
}

/// The in-memory state of a running member.
pub struct Shared {
    pub(super) settings: Settings,
    /// The size limit for an answer that is built in memory.
    pub(super) answer_bytes: u64,
    pub(super) memory: Memory,
    /// This member's disk space for new data, as of the last second.
    pub(super) spare_bytes: AtomicU64,
    /// How many bytes this member's writes in flight will add to the store.
    pub(super) claimed_quota: AtomicU64,
    version: OnceLock<EtcdVersion>,
    /// Whether the ports for probes also serve the status page.
    pub(super) shows_status_page: AtomicBool,
    pub(super) env: Env,
    process: u64,
    /// Numbers commands, and seeds the ids of leases and members.
    counter: AtomicU64,
    /// A slot for the answer to each command that a client is waiting for.
    answers: Mutex<BTreeMap<u64, Option<Result<Outcome, Error>>>>,
    state: Mutex<State>,
    /// Notified when `state` changes, except for changes to its revision and its leases.
    changed: Notify,
    pub(super) hub: Mutex<Hub>,
    pub(super) renewals: Renewals,
    pub(super) bundles: Bundles,
    pub(super) sessions: Sessions,
    pub(super) token_uses: Mutex<Uses>,
    pub(super) token_clock: TokenClock,
    pub(super) bcrypt_permits: Arc<Semaphore>,
    pub(super) waiting_permits: Semaphore,
    pub(super) writing_permits: Semaphore,
    pub(super) permits: ReadPermits,
    /// The memory for large responses, from before they are read until they are sent.
    pub(super) responses: ResponseBudget,
    pub(super) calls: Calls,
    /// Limits the warnings about clients' connections.
    pub(super) connection_warnings: RepeatedWarnings,
    pub(super) failed_proposals: AtomicU64,
    pub(super) flush_times: OnceLock<Arc<Durations>>,
    /// The names of current and former members, by id.
    pub(crate) names: watch::Sender<BTreeMap<u64, String>>,
    pub(super) cluster_id: OnceLock<u64>,
    pub(super) is_bootstrapping: AtomicBool,
    /// See [`hold_writes`](Self::hold_writes).
    pub(super) holds_writes: AtomicBool,
    closing: CancellationToken,
}

pub(super) struct State {
    pub(super) head: Head,
    pub(super) deadlines: Deadlines,
    /// Whether this process has applied everything that was committed before it started.
    pub(super) has_caught_up: bool,
    /// See [`Shared::hold_clients`].
    pub(super) admits_clients: bool,
    /// Whether the node has opened a state in this process.
    has_state: bool,
    /// Whether a client has written or wants to, or a snapshot has brought writes that may be a client's.
    pub(super) has_first_write: bool,
    /// Whether a client's write or renewal has been applied since the server began to run.
    pub(super) has_active_client: bool,
    /// The last write that the quota has refused here.
    pub(super) quota_refusal: Option<Refusal>,
    /// See [`Shared::report_second_cluster`].
    pub(super) second_cluster: Option<String>,
    /// How often it has learned of a leader.
    pub(super) leaders: u64,
    /// How many events this process has applied.
    pub(super) written: u64,
    /// Whether the cluster is making progress while this member applies nothing.
    pub(super) is_stuck: bool,
    /// When an attempt to have the leader renew leases has failed. The next success clears it, and so does time.
    pub(super) relay_failed_at: Option<Timestamp>,
    pub(super) revisions: Revisions,
}

impl State {
    /// Returns whether that is news.
    fn record_activity(&mut self, activity: ClientActivity) -> bool {
        let before = (self.has_active_client, self.has_first_write);
        self.has_active_client |= activity != ClientActivity::None;
        self.has_first_write |= activity == ClientActivity::Wrote;
        before != (self.has_active_client, self.has_first_write)
    }

    pub(super) fn cannot_renew(&self) -> bool {
        self.is_stuck && self.relay_failed_at.is_some()
    }
}

/// Holds the slot for the answer to one command.
pub(super) struct Awaited<'a> {
    shared: &'a Shared,
    request: u64,
    /// Whether the command was neither applied nor refused, as far as this member knows.
    has_failed: bool,
}

impl Awaited<'_> {
    /// `written` is the library's result. It is ignored if this member has applied the command.
    pub(super) fn answer(mut self, written: Result<(), WriteError>) -> Result<Outcome, Error> {
        let answer = self.shared.answers.lock().get_mut(&self.request).and_then(Option::take);
        self.has_failed =
            answer.is_none() && written.as_ref().is_err_and(|error| error.code().effect() != Effect::Refused);
        answer.unwrap_or_else(|| match written {
            Ok(()) => Err(Error::TIMED_OUT.because(
                "the write took effect, but its response is unavailable because this member received it in a \
                 snapshot",
            )),
            Err(error) => Err(error.into()),
        })
    }
}

impl Drop for Awaited<'_> {
    fn drop(&mut self) {
        self.shared.answers.lock().remove(&self.request);
        if self.has_failed {
            self.shared.failed_proposals.fetch_add(1, Ordering::Relaxed);
        }
    }
}

impl Shared {
    /// The limit of [`with_answer_limit`](Self::with_answer_limit) that [`new`](Self::new) sets.
    pub const USUAL_ANSWER_BYTES: u64 = 128 << 20;

    /// `process` must be a new random number at each start. A member uses it to recognize its own commands.
    ///
    /// # Panics
    /// Outside a tokio runtime.
    pub fn new(settings: Settings, process: u64) -> Arc<Self> {
        Self::with_answer_limit(settings, process, Self::USUAL_ANSWER_BYTES)
    }

    /// Like [`new`](Self::new). An answer that is built in memory, and not sent in pieces, may take
    /// `answer_bytes`.
    ///
    /// # Panics
    /// Outside a tokio runtime.
    pub fn with_answer_limit(settings: Settings, process: u64, answer_bytes: u64) -> Arc<Self> {
        Self::with_limits(settings, process, Some(answer_bytes), None)
    }

    /// Like [`with_answer_limit`](Self::with_answer_limit), for a process that may use `memory_bytes`. That
    /// sizes the queues and caches of the member and its node, and is the basis for the default of
    /// `answer_bytes`.
    ///
    /// # Panics
    /// Outside a tokio runtime.
    pub fn with_limits(
        settings: Settings,
        process: u64,
        answer_bytes: Option<u64>,
        memory_bytes: Option<u64>,
    ) -> Arc<Self> {
        let memory = Memory::divide(memory_bytes, &settings);
        Self::with_memory(settings, process, answer_bytes, memory)
    }

    /// Like [`with_limits`](Self::with_limits), for the limit of the process's cgroup. The library finds that itself, and does
    /// not raise its caches for it.
    pub(crate) fn in_cgroup(settings: Settings, process: u64, answer_bytes: Option<u64>) -> Arc<Self> {
        let memory = Memory { limit_bytes: None, ..Memory::divide(limits::memory_limit(), &settings) };
        Self::with_memory(settings, process, answer_bytes, memory)
    }

    fn with_memory(settings: Settings, process: u64, answer_bytes: Option<u64>, memory: Memory) -> Arc<Self> {
        let env = Env::tokio();
        let answer_bytes = answer_bytes.unwrap_or(memory.answer_bytes as u64);
        Arc::new(Self {
            memory,
            spare_bytes: AtomicU64::new(u64::MAX),
            claimed_quota: AtomicU64::new(0),
            version: OnceLock::new(),
            shows_status_page: AtomicBool::new(false),
            answer_bytes,
            permits: ReadPermits::new(answer_bytes),
            responses: ResponseBudget::new(response_budget_bytes(answer_bytes)),
            calls: Calls::new(),
            connection_warnings: RepeatedWarnings::default(),
            failed_proposals: AtomicU64::new(0),
            flush_times: OnceLock::new(),
            names: watch::Sender::default(),
            process: process.max(1),
            counter: AtomicU64::new(0),
            answers: Mutex::default(),
            state: Mutex::new(State {
                head: Head::first(),
                deadlines: Deadlines::new(env.now()),
                has_caught_up: false,
                admits_clients: true,
                has_state: false,
                has_first_write: false,
                has_active_client: false,
                quota_refusal: None,
                second_cluster: None,
                leaders: 0,
                written: 0,
                is_stuck: false,
                relay_failed_at: None,
                revisions: Revisions::default(),
            }),
            changed: Notify::new(),
            hub: Mutex::new(Hub::new(memory.ring_bytes).with_runs(memory.runs)),
            renewals: Renewals::new(),
            bundles: Bundles::default(),
            sessions: Sessions::default(),
            token_uses: Mutex::default(),
            token_clock: TokenClock::start(&env),
            bcrypt_permits: Arc::new(Semaphore::new(limits::scaled_to_cores(MAX_CONCURRENT_HASHES))),
            waiting_permits: Semaphore::new(memory.waiting_bytes),
            writing_permits: Semaphore::new(memory.writing_bytes),
            cluster_id: OnceLock::new(),
            is_bootstrapping: AtomicBool::new(false),
            holds_writes: AtomicBool::new(false),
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
        let for_store = self.clone();
        let for_job = self.clone();
        let directory = directory.into();
        let bump = Bump::of(&directory);
        let open = move |opening: &Opening| {
            let observer = (opening.group == 0).then(|| for_store.clone() as Arc<dyn Observer>);
            let store = Store::open(opening, for_store.settings.cache_bytes, observer)?;
            for_store.flush_times.get_or_init(|| store.flush_times());
            Ok(store.with_bump(bump.clone()))
        };
        let builder = Node::builder_on_disk(id, directory, open)
            .while_leader(move |leader| jobs::lead(for_job.clone(), leader));
        let builder = builder.config(configure).compare_states_every(COMPARED_EVERY).fence_differing_states();
        let builder = builder.app_version(super::APP_VERSION, Command::needed_version);
        let mut builder = builder.command_cost(Command::cost);
        if let Some(bytes) = self.memory.limit_bytes {
            builder = builder.memory_limit(bytes);
        }
        match self.settings.quota_bytes {
            Some(bytes) => builder.state_limit(bytes, Command::is_held_to_quota),
            None => builder.adds_data(Command::is_held_to_quota),
        }
    }

    /// Ends all streams, and stops the ports from accepting further calls.
    pub fn close(&self) {
        self.closing.cancel();
    }

    pub(crate) async fn closed(&self) {
        self.closing.cancelled().await;
    }

    pub(super) fn command(&self, command: Command) -> (Command, Awaited<'_>) {
        let request = self.counter.fetch_add(1, Ordering::Relaxed);
        (Command { process: self.process, request, ..command }, self.await_answer(request))
    }

    /// Like [`command`](Self::command), for several writes of keys.
    pub(super) fn bundle(
        &self,
        caller: Option<Caller>,
        writes: Vec<RequestOp>,
    ) -> (Command, Vec<Awaited<'_>>) {
        let count = writes.len() as u64;
        let request = self.counter.fetch_add(count, Ordering::Relaxed);
        let awaited = (request..request + count).map(|request| self.await_answer(request)).collect();
        (Command { process: self.process, request, caller, ..Command::bundle(writes) }, awaited)
    }

    fn await_answer(&self, request: u64) -> Awaited<'_> {
        self.answers.lock().insert(request, None);
        Awaited { shared: self, request, has_failed: true }
    }

    /// How many commands of this member wait for their answers.
    pub(super) fn pending_proposals(&self) -> usize {
        self.answers.lock().len()
    }

    /// Reports this release of etcd to clients. Call it once, before [`Server::run`](super::Server::run).
    pub fn report_version(&self, version: EtcdVersion) {
        self.version.get_or_init(|| version);
    }

    /// Serves the status page, read-only, on the ports for probes that are opened after this call.
    pub(crate) fn show_status_page(&self) {
        self.shows_status_page.store(true, Ordering::Relaxed);
    }

    pub(super) fn version(&self) -> EtcdVersion {
        self.version.get().copied().unwrap_or_default()
    }

    /// Adds names of members, or changes them.
    pub(crate) fn record_names(&self, names: impl IntoIterator<Item = (u64, String)>) {
        self.names.send_modify(|known| known.extend(names.into_iter().filter(|(_, name)| !name.is_empty())));
    }

    /// Generates a positive id that collides with those of other processes only by chance.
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

    pub(super) fn record_leader(&self, is_known: bool) {
        self.change(|state| {
            state.deadlines.record_leader(is_known, self.env.now());
            if is_known {
                state.leaders += 1;
            }
        });
    }
}

impl Observer for Shared {
    fn process(&self) -> u64 {
        self.process
    }

    fn room_for_events(&self) -> usize {
        // A watcher that is added during the batch finds the events in the store.
        if self.hub.lock().watchers() == 0 { 0 } else { self.memory.ring_bytes }
    }

    fn reads_previous_versions_from(&self) -> Option<i64> {
        Some(self.hub.lock().ring_from())
    }

    fn room_for_answer(&self) -> u64 {
        // The size was checked before the command was proposed, but other writes may have increased it since.
        self.answer_bytes.saturating_mul(2)
    }

    fn members(&self, rows: Vec<Member>) {
        self.record_names(rows.into_iter().map(|row| (row.id, row.name)));
    }

    fn replaced(&self, head: Head, leases: Vec<Lease>) {
        self.hub.lock().skip_to(&head);
        self.change(|state| {
            state.deadlines.replace(leases, self.env.now());
            let is_newer =
                (head.revision, head.auth_revision) != (state.head.revision, state.head.auth_revision);
            state.has_first_write |= state.has_state && is_newer;
            state.has_state = true;
            state.head = head;
        });
    }

    fn applied(&self, head: Head, changes: Changes) {
        match changes.events {
            Some(events) => {
                let mut hub = self.hub.lock();
                hub.publish(&head, events.into_iter().zip(changes.unread_versions));
                hub.keep_swept(changes.swept_versions);
            }
            None => self.hub.lock().skip_to(&head),
        }
        let mut state = self.state();
        let now = self.env.now();
        for (id, lease) in changes.leases {
            state.deadlines.set(id, lease, now);
        }
        state.written += changes.written;
        if state.record_activity(changes.client_activity) {
            self.changed.notify_waiters();
        }
        let before = std::mem::replace(&mut state.head, head);
        if before.compacted != state.head.compacted || !before.is_swept_to(before.compacted) {
            self.changed.notify_waiters();
        }
        drop(state);
        let mut answers = self.answers.lock();
        for (request, answer) in changes.answers {
            answers.entry(request).and_modify(|slot| *slot = Some(answer));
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
