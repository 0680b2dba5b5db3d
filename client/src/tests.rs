//! A model test of writes. A real [`Client`] talks HTTP/2 to scripted nodes, in memory and on virtual time.
//! `openraft_test_support::writes` has the model of the groups, and the rules that it checks.

mod requests;

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::future::{join_all, pending};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::header::HeaderValue;
use hyper::service::service_fn;
use hyper::{Request, StatusCode, Uri};
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use openraft_test_support::seeds::{Situations, for_each_seed};
use openraft_test_support::writes::{
    Attempt, Call, Decision, Groups, Numbered, Refusal, Report, Response, SITUATIONS, Silence, Step,
    draw_pause,
};
use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};
use serde::Serialize;
use tokio::time::{Instant, sleep, timeout};

use crate::api::{
    APP_PATH, CLUSTER_ID_HEADER, Code, ErrorBody, FINAL_HEADER, GROUP_ID_HEADER, REPLACES_HEADER,
};
use crate::exchange::{Connect, HttpVersion, Stream, env_of_caller};
use crate::{Client, Key, Keys, Protocol, SlotMap, WriteError, slot_of};

const KEYS: [&str; 3] = ["apple", "banana", "cherry"];
const ADDRESSES: [&str; 3] = ["first:1", "second:1", "third:1"];
/// Nothing listens here.
const DOWN: &str = "down:1";

type HttpResponse = hyper::Response<Full<Bytes>>;

/// A command is a key, and a number from the model.
struct Keyed;

impl Protocol for Keyed {
    type Command = (String, u64);
    type Reply = u64;
    type Query = ();
    type Answer = ();

    fn keys() -> Option<Keys<Self>> {
        Some(Keys::new(|(key, _)| Some(Key::of(key)), |()| None))
    }
}

fn slots() -> [u16; 3] {
    KEYS.map(|key| slot_of(key.as_bytes()))
}

/// What stays the same during a run.
#[derive(Clone, Copy)]
struct Setup {
    has_plan: bool,
    has_sessions: bool,
    requires_sessions: bool,
}

impl Setup {
    fn can_write(self) -> bool {
        self.has_sessions || !self.requires_sessions
    }
}

/// All nodes of the cluster.
struct Nodes {
    setup: Setup,
    groups: Groups,
    rng: SmallRng,
    /// Whether the requests that have no script may fail too.
    is_unreliable: bool,
    /// The group id that the last write has named.
    last_group_id: Option<HeaderValue>,
    /// Where the last request was sent.
    last_uri: Uri,
    /// The responses to the next reads, listings and waits.
    read_responses: VecDeque<HttpResponse>,
}

impl Nodes {
    /// Returns the response, or what the client gets in its place.
    fn respond(&mut self, request: &Request<Bytes>) -> Result<HttpResponse, Silence> {
        let generation =
            request.headers().get(CLUSTER_ID_HEADER).map(|id| id.to_str().unwrap().parse().unwrap());
        let group = parameter(request.uri(), "group").unwrap_or(0);
        self.last_uri = request.uri().clone();
        let mut response = match request.uri().path().strip_prefix(APP_PATH) {
            // This is the health check after a slow attempt. If it hangs too, the client tries another node.
            None if self.rng.random() => return Err(Silence::Hang),
            None => success(&()),
            Some("write") => self.write(request, group, generation)?,
            Some(_) if generation.is_some_and(|named| named != self.groups.generation()) => outdated(request),
            Some(_) if self.is_unreliable && self.rng.random_ratio(1, 6) => failure(
                *[Code::NotReady, Code::OutcomeUnknown, Code::Overloaded].choose(&mut self.rng).unwrap(),
            ),
            Some("read" | "list" | "applied") => {
                self.read_responses.pop_front().expect("the test expects it")
            }
            Some("session") => self.open_session(group),
            Some(_) => self.slot_map(),
        };
        response.headers_mut().insert(CLUSTER_ID_HEADER, self.groups.generation().into());
        response.headers_mut().insert(GROUP_ID_HEADER, self.groups.generation().into());
        Ok(response)
    }

    fn open_session(&mut self, group: u64) -> HttpResponse {
        if !self.setup.has_sessions || (self.is_unreliable && self.rng.random_ratio(1, 20)) {
            return failure(Code::NoSessions);
        }
        success(&self.groups.open_session(group).to_string())
    }

    fn slot_map(&mut self) -> HttpResponse {
        if !self.setup.has_plan {
            return failure(Code::Refused);
        }
        let mut map = SlotMap::even(3);
        let is_stale = self.is_unreliable && self.rng.random_ratio(1, 5);
        if !is_stale {
            map.moved = self.groups.owners().iter().map(|(slot, group)| (*slot, *slot, *group)).collect();
        }
        success(&map)
    }

    fn write(
        &mut self,
        request: &Request<Bytes>,
        group: u64,
        generation: Option<u64>,
    ) -> Result<HttpResponse, Silence> {
        self.last_group_id = request.headers().get(GROUP_ID_HEADER).cloned();
        let (_, command): (String, u64) = postcard::from_bytes(request.body()).unwrap();
        let numbered = parameter(request.uri(), "session")
            .map(|session| Numbered { session, sequence: parameter(request.uri(), "number").unwrap() });
        Ok(match self.groups.handle(Attempt { command, group, generation, numbered }) {
            Response::Decided(Decision::Applied(reply)) => success(&reply),
            Response::Decided(Decision::ReplyDropped) => failure(Code::ReplyDropped),
            Response::Decided(Decision::SessionOver) => failure(Code::SessionOver),
            Response::Decided(Decision::Moved) => {
                with_header(failure(Code::Moved), FINAL_HEADER, HeaderValue::from_static("true"))
            }
            Response::Refused(Refusal::NoLeader) => failure(Code::NotProposed),
            Response::Refused(Refusal::Misrouted) => failure(Code::Moved),
            Response::Refused(Refusal::Overloaded) => failure(Code::Overloaded),
            Response::Refused(Refusal::Invalid) => failure(Code::Refused),
            Response::Refused(Refusal::NoSessions) => failure(Code::NoSessions),
            Response::Outdated => outdated(request),
            // A client that knows no cluster yet would rightly adopt the impostor's.
            Response::Obscured(Silence::Impostor) if generation.is_none() => return Err(Silence::Proxy),
            Response::Obscured(silence) => return Err(silence),
        })
    }
}

fn parameter(uri: &Uri, name: &str) -> Option<u64> {
    let mut pairs = uri.query()?.split('&').filter_map(|pair| pair.split_once('='));
    pairs.find(|(key, _)| *key == name)?.1.parse().ok()
}

fn success(value: &impl Serialize) -> HttpResponse {
    HttpResponse::new(postcard::to_vec(value).unwrap().into())
}

fn failure(code: Code) -> HttpResponse {
    let body = serde_json::to_vec(&ErrorBody::new(code, "the script says so")).unwrap();
    hyper::Response::builder().status(code.status()).body(body.into()).unwrap()
}

fn with_header(mut response: HttpResponse, name: &'static str, value: HeaderValue) -> HttpResponse {
    response.headers_mut().insert(name, value);
    response
}

/// The refusal of a cluster that has replaced the one that `request` names.
fn outdated(request: &Request<Bytes>) -> HttpResponse {
    match request.headers().get(CLUSTER_ID_HEADER) {
        Some(named) => with_header(failure(Code::NotReady), REPLACES_HEADER, named.clone()),
        None => failure(Code::NotReady),
    }
}

async fn serve(nodes: Arc<Mutex<Nodes>>, request: Request<Incoming>) -> io::Result<HttpResponse> {
    let (head, body) = request.into_parts();
    let body = body.collect().await.map_err(io::Error::other)?.to_bytes();
    let response = nodes.lock().respond(&Request::from_parts(head, body));
    // Responses overtake each other, and some calls are cancelled while they wait.
    let latency_ms = nodes.lock().rng.random_range(0..8);
    sleep(Duration::from_millis(latency_ms)).await;
    match response {
        Ok(response) => Ok(response),
        Err(Silence::Admitted) => Ok(failure(Code::OutcomeUnknown)),
        Err(Silence::Proxy) => Ok(hyper::Response::builder()
            .status(StatusCode::SERVICE_UNAVAILABLE)
            .body("busy".into())
            .unwrap()),
        Err(Silence::Impostor) => Ok(with_header(success(&0_u64), CLUSTER_ID_HEADER, 0.into())),
        Err(Silence::Reset) => Err(io::ErrorKind::ConnectionReset.into()),
        Err(Silence::Hang) => pending().await,
    }
}

struct Network(Arc<Mutex<Nodes>>);

#[async_trait]
impl Connect for Network {
    async fn connect(&self, address: &str, _: HttpVersion) -> Result<Box<dyn Stream>, String> {
        if address == DOWN {
            return Err("nobody listens".to_owned());
        }
        let (near, far) = tokio::io::duplex(32 << 10);
        let nodes = self.0.clone();
        let service = service_fn(move |request| serve(nodes.clone(), request));
        tokio::spawn(async move {
            // The client may close the connection at any time.
            let _ =
                auto::Builder::new(TokioExecutor::new()).serve_connection(TokioIo::new(far), service).await;
        });
        Ok(Box::new(near))
    }
}

struct Rig {
    nodes: Arc<Mutex<Nodes>>,
    client: Client<Keyed>,
    setup: Setup,
}

impl Rig {
    fn new(seed: u64, setup: Setup, addresses: &[&str], situations: &Situations) -> Self {
        let numbers: &[u64] = if setup.has_plan { &[1, 2, 3] } else { &[0] };
        let groups = Groups::new(numbers, &slots(), situations);
        let rng = SmallRng::seed_from_u64(seed);
        let nodes = Arc::new(Mutex::new(Nodes {
            setup,
            groups,
            rng,
            is_unreliable: false,
            last_group_id: None,
            last_uri: Uri::default(),
            read_responses: VecDeque::new(),
        }));
        let network = Arc::new(Network(nodes.clone()));
        let mut client = Client::connect(addresses.iter().copied()).through(env_of_caller(), network);
        if setup.requires_sessions {
            client = client.require_sessions();
        }
        Self { nodes, client, setup }
    }

    async fn call(&self, call: Call) -> Report {
        let key = KEYS.iter().find(|key| slot_of(key.as_bytes()) == call.slot).unwrap();
        let command = self.nodes.lock().groups.begin(call.clone());
        let generation = self.nodes.lock().groups.generation();
        let mut client = self.client.clone().within(call.within);
        if let Some(group) = call.named_group {
            client = client.group(group);
        }
        let deadline = Instant::now() + call.within;
        let writing = client.write((key.to_string(), command));
        let report = match timeout(call.cancelled_after.unwrap_or(2 * call.within), writing).await {
            Ok(Ok(reply)) => Report::Applied(reply),
            Ok(Err(WriteError::ReplyDropped)) => Report::AppliedWithoutReply,
            Ok(Err(WriteError::OutcomeUnknown { .. })) => Report::Unknown,
            Ok(Err(_)) => Report::NoEffect,
            Err(_) => Report::Cancelled,
        };
        assert!(
            report != Report::Cancelled || call.cancelled_after.is_some(),
            "{call:?} ignored its timeout"
        );
        let groups = &mut self.nodes.lock().groups;
        groups.finish(command, report);
        if report == Report::Unknown {
            let has_cause = groups.was_in_doubt(command)
                || Instant::now() >= deadline
                || groups.generation() != generation;
            assert!(has_cause, "every attempt of {call:?} was answered, but its outcome is unknown");
        }
        if self.setup.requires_sessions {
            assert!(!groups.was_sent_without_session(command), "{call:?} was sent without a session");
        }
        report
    }

    async fn pause(&self, pause: Duration) {
        sleep(pause).await;
        self.nodes.lock().groups.note_pause(pause);
    }

    async fn write_to_each_slot(&self) {
        for slot in slots() {
            let report = self.call(Call::patient(slot, &[])).await;
            if self.setup.can_write() {
                assert!(matches!(report, Report::Applied(_)), "a write without faults ended as {report:?}");
            } else {
                assert_eq!(report, Report::NoEffect);
            }
        }
    }
}

#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn run_concurrent_callers(seed: u64, situations: &Situations) {
    let mut rng = SmallRng::seed_from_u64(seed);
    let setup =
        Setup { has_plan: seed % 4 != 3, has_sessions: seed % 5 != 4, requires_sessions: seed % 3 == 2 };
    let mut addresses = ADDRESSES[..rng.random_range(1..=3)].to_vec();
    if rng.random() {
        addresses.insert(0, DOWN);
    }
    let rig = Rig::new(rng.random(), setup, &addresses, situations);
    rig.nodes.lock().is_unreliable = true;
    for _ in 0..8 {
        let mut calls = Vec::new();
        for _ in 0..rng.random_range(1..6) {
            let mut call = Call::draw(&mut rng, &slots());
            if setup.has_plan && rng.random_ratio(1, 6) {
                call.named_group = Some(rng.random_range(1..=3));
            }
            calls.push(rig.call(call));
        }
        join_all(calls).await;
        if rng.random() {
            rig.nodes.lock().groups.deliver_delayed();
        }
        rig.pause(draw_pause(&mut rng)).await;
    }

    // Whatever has happened, the client works again after the faults, and then needs no further sessions.
    rig.nodes.lock().is_unreliable = false;
    rig.pause(Duration::from_secs(61)).await;
    rig.write_to_each_slot().await;
    let session_count = rig.nodes.lock().groups.session_count();
    rig.write_to_each_slot().await;
    let nodes = &mut *rig.nodes.lock();
    assert_eq!(nodes.groups.session_count(), session_count, "an idle session was not reused");
    if setup.can_write() {
        assert_eq!(
            nodes.last_group_id,
            Some(nodes.groups.generation().into()),
            "a replaced replica could answer"
        );
    }
    nodes.groups.check();
}

#[test]
fn concurrent_writes_take_effect_at_most_once_and_report_their_outcomes_truthfully() {
    for_each_seed(0..30, &SITUATIONS, run_concurrent_callers);
}

#[tokio::test(start_paused = true)]
async fn a_write_survives_every_pair_of_errors_or_reports_its_outcome_truthfully() {
    let situations = Situations::default();
    let setup = Setup { has_plan: true, has_sessions: true, requires_sessions: false };
    let rig = Rig::new(0, setup, &ADDRESSES, &situations);
    for script in Step::all_pairs() {
        let report = rig.call(Call::patient(slots()[0], &script)).await;
        if script.into_iter().all(Step::is_transient) {
            assert!(matches!(report, Report::Applied(_)), "{script:?} ended as {report:?}");
        }
        rig.nodes.lock().groups.deliver_delayed();
        if script.into_iter().any(Step::ends_sessions) {
            // The next script must not start in a session that is over.
            let report = rig.call(Call::patient(slots()[0], &[])).await;
            assert!(matches!(report, Report::Applied(_)), "the write after {script:?} ended as {report:?}");
        }
    }
    rig.nodes.lock().groups.check();
    situations.require(&[
        "reported: no effect",
        "reported: unknown",
        "a write that was in doubt follows its slot",
    ]);
}
