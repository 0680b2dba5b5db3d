//! The clients of one run: they write to and read from any node, repeat requests where that is safe, and give
//! up after a while.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use openraft_adapters::simulation::{Chance, sleep, start, virtual_now};
use openraft_adapters::{ClientSession, Env, SessionError};
use openraft_core::{Raft, ReadPolicy, ServerState, WriteError, WriteLimit, WriteReply};
use rand::seq::IndexedRandom;
use tokio::time::Instant;

use super::cluster::{Door, Doors};
use super::coverage::Reached;
use super::disk::hash_of;
use super::observer::Observer;
use super::subject::{Operation, Outcome, Request, Subject};
use super::trace::Event;

/// A client waits this much longer for the answer to a write than the time that it gave the node.
const GRACE: Duration = Duration::from_millis(100);

/// What all clients of a run share.
pub(super) struct Clients<S: Subject> {
    subject: Arc<S>,
    doors: Doors<S>,
    chance: Chance,
    observer: Observer,
    /// Whether lease reads must be right, because the clocks keep the configured bound.
    lease_is_right: bool,
    /// Whether clients write in sessions.
    sessions: bool,
    /// When this is set, the clients begin no new operation.
    stop: AtomicBool,
    /// The number of answered operations of each client.
    served: Vec<AtomicU64>,
    history: Mutex<Vec<Operation<S>>>,
}

/// One client.
struct Client<S: Subject> {
    id: u64,
    memory: S::Client,
    /// The client's session, with the number of its last write.
    session: Option<ClientSession>,
    /// The number of sessions that the client has opened or tried to open.
    opened: u64,
    shared: Arc<Clients<S>>,
}

impl<S: Subject> Clients<S> {
    pub(super) fn new(
        subject: Arc<S>,
        count: u64,
        doors: Doors<S>,
        chance: Chance,
        observer: Observer,
        lease_is_right: bool,
        sessions: bool,
    ) -> Arc<Self> {
        Arc::new(Self {
            subject,
            doors,
            chance,
            observer,
            lease_is_right,
            sessions,
            stop: AtomicBool::new(false),
            served: (0..count).map(|_| AtomicU64::new(0)).collect(),
            history: Mutex::default(),
        })
    }

    /// Starts the clients.
    pub(super) fn begin(self: &Arc<Self>) {
        for id in 0..self.served.len() as u64 {
            let memory = self.subject.client(id);
            let client = Client { id, memory, session: None, opened: 0, shared: self.clone() };
            start(&self.observer, client.run());
        }
    }

    pub(super) fn stop(&self) {
        self.stop.store(true, Ordering::Relaxed);
    }

    /// The number of answered operations of each client.
    pub(super) fn served(&self) -> Vec<u64> {
        self.served.iter().map(|served| served.load(Ordering::Relaxed)).collect()
    }

    /// All operations with their outcomes, in the order in which they returned.
    pub(super) fn history(&self) -> Vec<Operation<S>> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

impl<S: Subject> Client<S> {
    async fn run(mut self) {
        while !self.shared.stop.load(Ordering::Relaxed) {
            sleep(self.shared.chance.micros(1_000, 60_000)).await;
            let subject = self.shared.subject.clone();
            let request = self.shared.chance.draw(|rng| subject.next(&mut self.memory, rng));
            self.shared.observer.step(Event::Client(format!("c{} begins {request:?}", self.id)));
            let called = self.shared.observer.instant();
            // Some clients give up early, so that not all of them wait for a leader that is cut off.
            let chance = &self.shared.chance;
            let patience =
                if chance.one_in(3) { Duration::from_secs(2) } else { chance.micros(20_000, 300_000) };
            let gives_up = virtual_now() + patience;
            let outcome = match &request {
                Request::Write(proposal) => self.write(proposal, gives_up).await,
                Request::Read(query) => self.read(query, gives_up).await,
            };
            let returned = self.shared.observer.instant();
            self.shared.observer.step(Event::Client(format!("c{} ends {request:?}: {outcome:?}", self.id)));
            if !matches!(outcome, Outcome::Failed | Outcome::Unknown) {
                self.shared.served[self.id as usize].fetch_add(1, Ordering::Relaxed);
            }
            subject.learn(&mut self.memory, &request, &outcome);
            let operation = Operation { client: self.id, request, called, returned, outcome };
            self.shared.history.lock().unwrap_or_else(PoisonError::into_inner).push(operation);
        }
    }

    /// Chooses a node, mostly one that says it leads. If two nodes say so, either may be chosen, so that the
    /// deposed leader gets requests too.
    fn door(&self) -> Option<Door<S>> {
        let doors = self.shared.doors.lock().unwrap_or_else(PoisonError::into_inner);
        let leads = |door: &&Door<S>| door.0.metrics().borrow().state == ServerState::Leader;
        let leaders: Vec<&Door<S>> = doors.iter().filter(leads).collect();
        let any = leaders.is_empty() || self.shared.chance.one_in(4);
        let among = if any { doors.iter().collect() } else { leaders };
        self.shared.chance.draw(|rng| among.choose(rng).map(|door| (*door).clone()))
    }

    /// Writes, until the client gives up. Repeats on any node what was certainly not proposed, and in a
    /// session also what has an unknown outcome.
    async fn write(&mut self, proposal: &S::Proposal, gives_up: Instant) -> Outcome<S> {
        let (observer, name) = (self.shared.observer.clone(), hash_of(proposal));
        self.session.iter_mut().for_each(|session| session.sequence += 1);
        let mut unknown = false;
        loop {
            let left = gives_up.saturating_duration_since(virtual_now());
            if let Some((raft, _)) = self.door()
                && !left.is_zero()
            {
                match self.send(&raft, proposal, left).await {
                    Ok(reply) => {
                        observer.invariants(|invariants| invariants.acknowledged(name, reply.log_id));
                        if unknown {
                            observer.count(Reached::WriteRepeated);
                        } else if raft.metrics().borrow().vote.term > reply.log_id.leader_id.term {
                            observer.count(Reached::WriteInherited);
                        }
                        return Outcome::Written(reply.reply);
                    }
                    // The next attempt opens a new session.
                    Err(WriteError::Session(SessionError::Expired | SessionError::Superseded))
                        if !unknown =>
                    {
                        self.session = None;
                    }
                    Err(error) if error.is_outcome_unknown() => {
                        observer.count(Reached::WriteUnknown);
                        if self.session.is_none() || matches!(error, WriteError::Session(_)) {
                            return Outcome::Unknown;
                        }
                        unknown = true;
                    }
                    Err(WriteError::Overloaded { by: WriteLimit::Memory, .. }) => {
                        observer.count(Reached::WriteOverloaded);
                    }
                    Err(_) => {}
                }
            }
            if virtual_now() >= gives_up || self.shared.chance.one_in(6) {
                if unknown {
                    return Outcome::Unknown;
                }
                observer.invariants(|invariants| invariants.refused(name));
                return Outcome::Failed;
            }
            sleep(self.shared.chance.micros(1_000, 40_000)).await;
        }
    }

    /// Sends the write once, in a session if the clients of this run use them.
    async fn send(
        &mut self,
        raft: &Raft<S::Types>,
        proposal: &S::Proposal,
        left: Duration,
    ) -> Result<WriteReply<S::Types>, WriteError<S::Types>> {
        let gave_up = Err(WriteError::OutcomeUnknown { reason: "the client gave up" });
        if self.shared.sessions && self.session.is_none() {
            self.opened += 1;
            let client_id = u128::from(self.id + 1) << 64 | u128::from(self.opened);
            let opening = raft.open_client_session(client_id, left);
            match Env::tokio().timeout(left + GRACE, opening).await {
                Ok(Ok(_)) => self.session = Some(ClientSession { client_id, sequence: 1 }),
                Ok(Err(WriteError::NoSessions { .. })) => {
                    if self.shared.chance.one_in(20) {
                        let raft = raft.clone();
                        start(&self.shared.observer, async move { drop(raft.raise_version(None).await) });
                    }
                }
                // No write was sent.
                _ => return Err(WriteError::NotProposedInTime),
            }
        }
        // A paused node does not answer in time. The client gives up anyway.
        let env = Env::tokio();
        match self.session {
            Some(session) => {
                // Some clients soon ask another node, while the first still works on the request.
                let hurry = self.shared.chance.one_in(2);
                let left = if hurry { left.min(self.shared.chance.micros(2_000, 60_000)) } else { left };
                let write = raft.client_write_in_session(session, proposal.clone(), left);
                env.timeout(left + GRACE, write).await.unwrap_or(gave_up)
            }
            None => {
                let write = raft.client_write_within(proposal.clone(), left);
                env.timeout(left + GRACE, write).await.unwrap_or(gave_up)
            }
        }
    }

    /// Reads with any of the read policies.
    async fn read(&self, query: &S::Query, gives_up: Instant) -> Outcome<S> {
        loop {
            let lease = if self.shared.lease_is_right { 3 } else { 2 };
            let drawn = self.shared.chance.draw(|rng| rand::Rng::random_range(rng, 0..lease));
            let policy = [ReadPolicy::ReadIndex, ReadPolicy::Follower, ReadPolicy::Lease][drawn];
            if let Some((raft, view)) = self.door() {
                if !self.shared.lease_is_right && self.shared.chance.one_in(3) {
                    self.read_by_wrong_lease(&raft).await;
                }
                let left = gives_up.saturating_duration_since(virtual_now());
                let observer = &self.shared.observer;
                let committed = observer.invariants(|invariants| invariants.committed_end());
                // A read without an answer says nothing about the state.
                if let Ok(Ok(upto)) = Env::tokio().timeout(left, raft.ensure_linearizable(policy)).await {
                    observer.invariants(|invariants| invariants.reads(committed, upto));
                    observer.count(match policy {
                        ReadPolicy::ReadIndex => Reached::ReadIndexRead,
                        ReadPolicy::Lease => Reached::LeaseRead,
                        ReadPolicy::Follower => Reached::FollowerRead,
                    });
                    return Outcome::Read(self.shared.subject.read(&view, query));
                }
            }
            if virtual_now() >= gives_up || self.shared.chance.one_in(6) {
                return Outcome::Failed;
            }
            sleep(self.shared.chance.micros(1_000, 40_000)).await;
        }
    }

    /// A lease read while the clocks do not keep the bound. The answer may be stale, so it is ignored, but
    /// nothing else may go wrong.
    async fn read_by_wrong_lease(&self, raft: &openraft_core::Raft<S::Types>) {
        let read = raft.ensure_linearizable(ReadPolicy::Lease);
        if let Ok(Ok(_)) = Env::tokio().timeout(Duration::from_millis(50), read).await {
            self.shared.observer.count(Reached::LeaseBeyondDrift);
        }
    }
}
