//! A model test of routing and of the node's own sessions.
//!
//! One idle node on a simulated machine sends the writes. Its plan and all replicas are scripted, both the local one and
//! those that it reaches over HTTP/2. `openraft_test_support::writes` has the model of the groups, and the rules that it
//! checks.

use std::any::Any;
use std::future::{pending, poll_fn};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::FutureExt;
use futures::future::{join_all, ready};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::rt::Executor;
use hyper::service::service_fn;
use hyper::{Request, StatusCode};
use hyper_util::rt::TokioIo;
use hyper_util::server::conn::auto;
use openraft_adapters::memory::{MemDisk, MemIdentity, MemSnapshots};
use openraft_adapters::simulation::{Conditions, World};
use openraft_adapters::system::net::{SimulatedListener, SimulatedSocket};
use openraft_adapters::system::simulated;
use openraft_adapters::{ClientSession, Env, Identity, SessionError, codec};
use openraft_client::WriteError;
use openraft_client::api::Effect;
use openraft_client::shared::attempts::Sent;
use openraft_engine::{ClusterId, StoreId};
use openraft_test_support::seeds::{Situations, for_each_seed};
use openraft_test_support::writes::{
    Attempt, Call, Decision, Groups, Numbered, Refusal, Report, Response, SITUATIONS, Silence, Step,
    draw_pause,
};
use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{Rng, SeedableRng};

use super::calls::to_slot;
use super::replicas::{Failures, try_each};
use super::{Directory, Known, Route, Target};
use crate::Node;
use crate::base::deadline;
use crate::base::message::{Address, GROUP_QUERY, LeaderRequest, Outcome};
use crate::host::Host;
use crate::host::replica::Replica;
use crate::plan::local::once;
use crate::plan::stored::messages::Call as Message;
use crate::request::execute::Calls;
use crate::testing::compiled_once::Sum;

const SLOTS: [u16; 3] = [10, 20, 30];
const GROUPS: [u64; 3] = [1, 2, 3];
/// The node under test, the nodes that answer it, and one that is down.
const LOCAL: u64 = 1;
const REMOTE: [u64; 2] = [2, 3];
const DOWN: u64 = 4;

type HttpResponse = hyper::Response<Full<Bytes>>;

fn address_of(machine: IpAddr, node: u64) -> SocketAddr {
    SocketAddr::new(machine, 7_000 + node as u16)
}

/// The plan, and the replicas of all groups. The id of a group is the model's generation.
struct Cluster {
    env: Env,
    /// Every group has a replica on each of these.
    targets: Vec<Target>,
    may_predate_calls: bool,
    failures: Failures,
    state: Mutex<State>,
}

struct State {
    groups: Groups,
    rng: SmallRng,
    /// Whether the plan may be stale, and opening a session may fail.
    is_unreliable: bool,
}

impl State {
    /// Returns the outcome, or what the caller gets in its place.
    fn respond(&mut self, group: u64, group_id: ClusterId, message: &[u8]) -> Result<Outcome, Silence> {
        let generation = group_id.0 as u64;
        let (session, command) = match codec::decode_value(message).unwrap() {
            Message::OpenSession => return self.open_session(group, generation),
            Message::Write(command) => (None, command),
            Message::WriteInSession(session, command) => (Some(session), command),
            other => panic!("a write sent {other:?}"),
        };
        let attempt = Attempt {
            command: codec::decode_value(&command).unwrap(),
            group,
            generation: Some(generation),
            numbered: session
                .map(|session| Numbered { session: session.client_id as u64, sequence: session.sequence }),
        };
        let reason = "the script says so".to_owned();
        Ok(match self.groups.handle(attempt) {
            Response::Decided(Decision::Applied(reply)) => Outcome::done(&reply),
            Response::Decided(Decision::ReplyDropped) => Outcome::NotInSession(SessionError::ReplyDropped),
            Response::Decided(Decision::Moved) => Outcome::NotInSession(SessionError::Moved),
            Response::Decided(Decision::SessionOver) => Outcome::NotInSession(SessionError::Expired),
            Response::Refused(Refusal::NoLeader | Refusal::Misrouted) | Response::Outdated => {
                Outcome::NotTaken(reason)
            }
            Response::Refused(Refusal::Overloaded) => Outcome::Overloaded(reason),
            Response::Refused(Refusal::Invalid) => Outcome::Refused(reason),
            Response::Refused(Refusal::NoSessions) => Outcome::NoSessions(reason),
            Response::Obscured(silence) => return Err(silence),
        })
    }

    fn open_session(&mut self, group: u64, generation: u64) -> Result<Outcome, Silence> {
        if generation != self.groups.generation() {
            return Ok(Outcome::NotTaken("the group has another id".to_owned()));
        }
        let client_id = self.groups.open_session(group).into();
        if self.is_unreliable && self.rng.random_ratio(1, 5) {
            return Err(*[Silence::Admitted, Silence::Reset, Silence::Hang].choose(&mut self.rng).unwrap());
        }
        Ok(Outcome::done(&ClientSession { client_id, sequence: 0 }))
    }
}

impl Cluster {
    async fn respond(&self, group: u64, group_id: ClusterId, message: &[u8]) -> Result<Outcome, Silence> {
        let response = self.state.lock().respond(group, group_id, message);
        // A write that is in doubt asks a replaced group until its time is over. Slow refusals keep that cheap.
        let latency_ms = if matches!(response, Ok(Outcome::NotTaken(_))) { 200 } else { 8 };
        let latency_ms = self.state.lock().rng.random_range(0..latency_ms);
        self.env.sleep(Duration::from_millis(latency_ms)).await;
        response
    }
}

#[async_trait]
impl Calls for Cluster {
    fn slot_of(&self, _: &dyn Any) -> Option<u16> {
        Some(0)
    }

    fn routes_by_key(&self) -> bool {
        true
    }

    async fn answer(
        &self,
        _: &Arc<Host>,
        group: u64,
        id: ClusterId,
        call: &[u8],
        within: Duration,
    ) -> Outcome {
        let response = self.respond(group, id, call).await;
        if matches!(response, Err(Silence::Hang)) {
            self.env.sleep(within).await;
        }
        response.unwrap_or_else(unknown)
    }
}

fn unknown(silence: Silence) -> Outcome {
    Outcome::Unknown(format!("{silence:?}"))
}

impl Directory for Cluster {
    fn route_to_slot(&self, _: &Replica, slot: u16) -> Option<Route> {
        let state = &mut *self.state.lock();
        let generation = u128::from(state.groups.generation());
        let mut route = Route {
            group: state.groups.owners()[&slot],
            id: Some(ClusterId(generation)),
            targets: self.targets.clone(),
            may_predate_calls: self.may_predate_calls,
        };
        if state.is_unreliable {
            match state.rng.random_range(0..24) {
                0 => return None,
                1 => route.id = None,
                2 => route.targets.clear(),
                3 | 4 => route.id = Some(ClusterId(generation - 1)),
                5 | 6 => route.group = *GROUPS.choose(&mut state.rng).unwrap(),
                _ => {}
            }
        }
        Some(route)
    }

    fn may_replace(&self, known: ClusterId, _: u64, serving: ClusterId) -> bool {
        known.0 > serving.0
    }

    fn failures(&self) -> &Failures {
        &self.failures
    }
}

/// Runs the tasks of a server in the simulated program.
#[derive(Clone)]
struct Spawner(Env);

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for Spawner {
    fn execute(&self, task: F) {
        self.0.spawn("replica", task);
    }
}

async fn accept(cluster: Arc<Cluster>, listener: Arc<dyn SimulatedListener>) {
    loop {
        let socket = poll_fn(|context| listener.poll_accept(context)).await;
        cluster.env.spawn("connection", serve_connection(cluster.clone(), socket));
    }
}

async fn serve_connection(cluster: Arc<Cluster>, socket: Box<dyn SimulatedSocket>) {
    let server = auto::Builder::new(Spawner(cluster.env.clone()));
    let service = service_fn(move |request| serve(cluster.clone(), request).boxed());
    // The node may close the connection at any time.
    let _ = server.serve_connection(TokioIo::new(socket), service).await;
}

async fn serve(cluster: Arc<Cluster>, request: Request<Incoming>) -> io::Result<HttpResponse> {
    let group = request.uri().query().unwrap().strip_prefix(GROUP_QUERY).unwrap().parse().unwrap();
    let body = request.into_body().collect().await.map_err(io::Error::other)?.to_bytes();
    let (address, request) = Address::split(&body).unwrap();
    let LeaderRequest::<()>::ForReplica(message) = codec::decode_value(request).unwrap() else {
        panic!("the request is not for a replica");
    };
    let outcome = match cluster.respond(group, address.cluster_id, &message).await {
        Ok(outcome) => outcome,
        Err(Silence::Admitted) => unknown(Silence::Admitted),
        Err(Silence::Proxy) => {
            return Ok(hyper::Response::builder()
                .status(StatusCode::BAD_GATEWAY)
                .body("busy".into())
                .unwrap());
        }
        Err(Silence::Impostor) => return Ok(HttpResponse::new("welcome".into())),
        Err(Silence::Reset) => return Err(io::ErrorKind::ConnectionReset.into()),
        Err(Silence::Hang) => pending().await,
    };
    Ok(HttpResponse::new(codec::encode_value(&outcome).into()))
}

/// How a caller writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Method {
    Plain,
    InSession,
}

struct Rig {
    node: Node<Sum>,
    cluster: Arc<Cluster>,
}

impl Rig {
    /// Starts the node. `holders` are the nodes that have replicas.
    async fn start(machine: IpAddr, holders: &[u64], seed: u64, situations: &Situations) -> Self {
        let program = simulated().expect("the test runs in a simulated program");
        let replica = openraft_engine::Replica { node_id: LOCAL, store_id: StoreId(1) };
        let identity =
            MemIdentity::new(Identity { replica, cluster_name: "model".to_owned(), cluster_id: None });
        let node =
            Node::<Sum>::builder_on(Arc::new(identity), MemDisk::new().open(), Arc::new(MemSnapshots::new()))
                .env(program.env())
                .cluster([(LOCAL, address_of(machine, LOCAL).to_string())])
                .listen_before_forming(Duration::ZERO)
                .start()
                .await
                .unwrap();
        let groups = Groups::new(&GROUPS, &SLOTS, situations);
        let targets =
            holders.iter().map(|id| Target { node: *id, address: address_of(machine, *id).to_string() });
        let cluster = Arc::new(Cluster {
            env: program.env(),
            targets: targets.collect(),
            may_predate_calls: seed % 2 == 1,
            failures: Failures::default(),
            state: Mutex::new(State { groups, rng: SmallRng::seed_from_u64(seed), is_unreliable: false }),
        });
        for id in REMOTE {
            let listener = program.listen(address_of(machine, id)).unwrap();
            cluster.env.spawn("listener", accept(cluster.clone(), listener));
        }
        Self { node, cluster }
    }

    fn replica(&self) -> &Replica {
        &self.node.raft_node().replica
    }

    async fn write(&self, method: Method, call: &Call, command: u64) -> Result<Vec<u8>, WriteError> {
        let command = Bytes::from(codec::encode_value(&command));
        if method == Method::InSession {
            let writing = once::write_along(self.replica(), &*self.cluster, call.slot, command);
            return deadline::with_timeout(&self.cluster.env, call.within, writing).await;
        }
        let known = Known { ids: vec![ClusterId(call.least_generation.into())], group: call.named_group };
        let message = Message::Write(command).encoded();
        let answer =
            to_slot(self.replica(), &*self.cluster, (call.slot, &known), &message, call.within).await?;
        Ok(answer.value)
    }

    async fn call(&self, method: Method, call: Call) -> Report {
        let command = self.cluster.state.lock().groups.begin(call.clone());
        let patience = call.cancelled_after.unwrap_or(Duration::from_secs(60));
        let report = match self.cluster.env.timeout(patience, self.write(method, &call, command)).await {
            Ok(Ok(reply)) => Report::Applied(codec::decode_value(&reply).unwrap()),
            Ok(Err(WriteError::ReplyDropped)) => Report::AppliedWithoutReply,
            Ok(Err(WriteError::OutcomeUnknown { .. })) => Report::Unknown,
            Ok(Err(_)) => Report::NoEffect,
            Err(_) => Report::Cancelled,
        };
        assert!(
            report != Report::Cancelled || call.cancelled_after.is_some(),
            "{call:?} ignored its timeout"
        );
        let groups = &mut self.cluster.state.lock().groups;
        groups.finish(command, report);
        if report == Report::Unknown {
            assert!(
                groups.was_in_doubt(command),
                "every attempt of {call:?} was answered, but its outcome is unknown"
            );
        }
        report
    }

    /// Skips ahead, because the node's timers would fire thousands of times during a long sleep.
    async fn pause(&self, pause: Duration) {
        if !pause.is_zero() {
            self.cluster.env.sleep(Duration::from_millis(50)).await;
            tokio::time::advance(pause).await;
            self.cluster.env.sleep(Duration::from_millis(50)).await;
            self.cluster.state.lock().groups.note_pause(pause);
        }
    }

    async fn write_to_each_slot(&self, method: Method) {
        for slot in SLOTS {
            let report = self.call(method, Call::patient(slot, &[])).await;
            assert!(matches!(report, Report::Applied(_)), "a write without faults ended as {report:?}");
        }
    }
}

/// Runs `test` in a simulated program. It receives the address of the machine.
#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn simulate<F: Future<Output = ()> + Send + 'static>(seed: u64, test: impl FnOnce(IpAddr) -> F) {
    let world = World::new(seed, Conditions::default());
    let machine = world.machine();
    let finished = machine.start().run(test(machine.address())).await;
    machine.kill();
    assert_eq!(world.take_panics(), Vec::<String>::new());
    assert!(finished.is_some(), "the program ended before the test");
}

async fn run_concurrent_callers(machine: IpAddr, seed: u64, situations: Situations) {
    let mut rng = SmallRng::seed_from_u64(seed);
    let mut holders = vec![LOCAL, REMOTE[0], REMOTE[1]];
    holders.shuffle(&mut rng);
    holders.truncate(rng.random_range(1..=3));
    if rng.random() {
        holders.insert(0, DOWN);
    }
    let rig = Rig::start(machine, &holders, rng.random(), &situations).await;
    rig.cluster.state.lock().is_unreliable = true;
    for _ in 0..8 {
        let mut calls = Vec::new();
        for _ in 0..rng.random_range(1..7) {
            let mut call = Call::draw(&mut rng, &SLOTS);
            let method = if rng.random_ratio(1, 3) { Method::Plain } else { Method::InSession };
            if method == Method::Plain && rng.random() {
                call.least_generation = rig.cluster.state.lock().groups.generation();
            }
            if method == Method::Plain && rng.random_ratio(1, 4) {
                call.named_group = GROUPS.choose(&mut rng).copied();
            }
            calls.push(rig.call(method, call).boxed());
        }
        join_all(calls).await;
        if rng.random() {
            rig.cluster.state.lock().groups.deliver_delayed();
        }
        rig.pause(draw_pause(&mut rng)).await;
    }

    // Whatever has happened, writes work again after the faults, and then need no further sessions.
    rig.cluster.state.lock().is_unreliable = false;
    rig.pause(Duration::from_secs(11)).await;
    rig.write_to_each_slot(Method::Plain).await;
    rig.write_to_each_slot(Method::InSession).await;
    let session_count = rig.cluster.state.lock().groups.session_count();
    rig.write_to_each_slot(Method::InSession).await;

    // The plan of a node that has stopped may be arbitrarily old.
    rig.node.shutdown().await.unwrap();
    for method in [Method::Plain, Method::InSession] {
        assert_eq!(rig.call(method, Call::patient(SLOTS[0], &[])).await, Report::NoEffect);
    }
    let groups = &mut rig.cluster.state.lock().groups;
    assert_eq!(groups.session_count(), session_count, "an idle session was not reused");
    groups.check();
}

#[test]
fn concurrent_writes_take_effect_at_most_once_and_report_their_outcomes_truthfully() {
    for_each_seed(0..20, &SITUATIONS, |seed, situations| {
        simulate(seed, |machine| run_concurrent_callers(machine, seed, situations.clone()));
    });
}

async fn run_every_pair_of_errors(machine: IpAddr) {
    let situations = Situations::default();
    let rig = Rig::start(machine, &[LOCAL, REMOTE[0]], 0, &situations).await;
    for script in Step::all_pairs() {
        let report = rig.call(Method::InSession, Call::patient(SLOTS[0], &script)).await;
        if script.into_iter().all(Step::is_transient) {
            assert!(matches!(report, Report::Applied(_)), "{script:?} ended as {report:?}");
        }
        rig.cluster.state.lock().groups.deliver_delayed();
        if script.into_iter().any(Step::ends_sessions) {
            // The next script must not start in a session that is over.
            let report = rig.call(Method::InSession, Call::patient(SLOTS[0], &[])).await;
            assert!(matches!(report, Report::Applied(_)), "the write after {script:?} ended as {report:?}");
        }
    }
    rig.cluster.state.lock().groups.check();
    situations.require(&[
        "reported: no effect",
        "reported: unknown",
        "a write that was in doubt follows its slot",
    ]);
}

#[test]
fn a_write_in_a_session_survives_every_pair_of_errors_or_reports_its_outcome_truthfully() {
    simulate(0, run_every_pair_of_errors);
}

/// Lets three replicas fail with these `effects`. A forwarded HTTP request relies on what this checks.
async fn check_failures(rig: &Rig, sent: Sent, effects: [Effect; 3]) {
    let route = Route { targets: rig.cluster.targets.clone(), ..Route::default() };
    let limit = Duration::from_secs(5);
    let tried = try_each::<(), _>(rig.replica(), &rig.cluster.failures, &route, sent, limit, |attempt| {
        let effect = effects[attempt.number];
        ready(Err((effect, effect))).boxed()
    });
    let unanswered = tried.await.expect_err("no replica answers");

    let mut expected = Vec::new();
    for effect in effects {
        expected.push(effect);
        let may_retry = effect == Effect::NotTaken || (effect == Effect::Unknown && sent != Sent::Write);
        if !may_retry {
            break;
        }
    }
    assert_eq!(unanswered.errors, expected, "{sent:?} with {effects:?}");
    let is_newly_in_doubt = sent == Sent::Repeatable && expected.contains(&Effect::Unknown);
    assert_eq!(unanswered.sent, if is_newly_in_doubt { Sent::InDoubt } else { sent }, "{effects:?}");
}

async fn run_every_sequence_of_failures(machine: IpAddr) {
    let rig = Rig::start(machine, &[LOCAL, REMOTE[0], REMOTE[1]], 0, &Situations::default()).await;
    let effects = [Effect::NotTaken, Effect::Overloaded, Effect::Refused, Effect::Unknown, Effect::Done];
    for sent in [Sent::Read, Sent::Write, Sent::Repeatable, Sent::InDoubt] {
        for first in effects {
            for second in effects {
                for third in effects {
                    check_failures(&rig, sent, [first, second, third]).await;
                }
            }
        }
    }
}

#[test]
fn the_next_replica_is_tried_only_if_that_is_safe_and_a_doubt_is_never_forgotten() {
    simulate(0, run_every_sequence_of_failures);
}
