//! The clients, and the `History` of what they have seen.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use openraft_test_support::wait::{soon, until};
use raft_meta::api::Error;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout};

use crate::client::{Client, broken};
use crate::plain::{list, number, revision, written};

const KEYS: [&str; 4] = ["k1", "k2", "k3", "k4"];
/// After this time, a client gives up a call, and a watcher goes to another member.
const GIVES_UP: Duration = Duration::from_secs(3);
const TTL: u64 = 3;

#[derive(Clone, Default)]
pub(crate) struct History {
    pub(crate) calls: Vec<Call>,
    /// All events, with `prev_kv`, as one watcher has got them. No compaction overtakes it.
    pub(crate) events: Vec<Value>,
    /// When that watcher has got each revision.
    pub(crate) seen_at: BTreeMap<i64, Instant>,
    pub(crate) watches: Vec<Watch>,
    pub(crate) leases: Vec<Lease>,
}

#[derive(Clone, Debug)]
pub(crate) struct Call {
    pub(crate) path: &'static str,
    pub(crate) request: Value,
    pub(crate) answer: Result<Value, Error>,
    pub(crate) start: Instant,
    pub(crate) end: Instant,
}

/// One watcher of a client, over all members on which it has resumed.
#[derive(Clone, Debug)]
pub(crate) struct Watch {
    pub(crate) span: Value,
    pub(crate) start: i64,
    /// Where it would resume, by events and progress.
    pub(crate) next: i64,
    pub(crate) events: Vec<Value>,
    pub(crate) compacted: Option<i64>,
}

/// A lease with one key.
#[derive(Clone, Debug)]
pub(crate) struct Lease {
    pub(crate) key: String,
    /// By the sending of its last answered renewal.
    pub(crate) lasts_until: Instant,
}

struct Load<'a> {
    members: &'a [Client],
    dice: RefCell<SmallRng>,
    history: RefCell<History>,
    /// Makes values unique.
    counter: Cell<u64>,
    is_ending: Cell<bool>,
}

fn all() -> Value {
    json!({"key": "\0", "range_end": "\0"})
}

/// Runs clients until `faults` has ended. Then each member must take a write, the leases must end, and it
/// reads all keys on every member.
pub(crate) async fn run(members: &[Client], seed: u64, faults: impl Future<Output = ()>) -> History {
    let dice = RefCell::new(SmallRng::seed_from_u64(!seed));
    let load = Load {
        members,
        dice,
        history: RefCell::default(),
        counter: Cell::new(0),
        is_ending: Cell::new(false),
    };
    let story = async {
        let ending = async {
            faults.await;
            load.is_ending.set(true);
        };
        let (callers, watchers) =
            (join_all((0..4).map(|_| load.call_at_random())), join_all((0..3).map(|_| load.watch())));
        tokio::join!(biased; ending, callers, watchers, load.hold_leases(), load.compact());
        for member in members {
            soon(load.insist(member, "kv/put", || json!({"key": KEYS[0], "value": load.unique()}))).await;
        }
        let leased = || json!({"key": "lease-", "range_end": "lease."});
        soon(async {
            while load.insist(&members[0], "kv/range", leased).await["count"].is_number() {
                load.pause(500).await;
            }
        })
        .await;
        let mut last = 0;
        for member in members {
            last = revision(&soon(load.insist(member, "kv/range", all)).await);
        }
        until(|| load.audited() >= last).await;
    };
    tokio::select! {
        biased;
        () = story => {}
        () = load.audit() => {}
    }
    load.history.into_inner()
}

impl Load<'_> {
    fn draw(&self, end: u64) -> u64 {
        self.dice.borrow_mut().random_range(0..end)
    }

    fn any<'t, T>(&self, items: &'t [T]) -> &'t T {
        items.choose(&mut *self.dice.borrow_mut()).unwrap()
    }

    fn unique(&self) -> String {
        self.counter.replace(self.counter.get() + 1).to_string()
    }

    async fn pause(&self, most_millis: u64) {
        sleep(Duration::from_millis(self.draw(most_millis))).await;
    }

    fn audited(&self) -> i64 {
        self.history.borrow().events.last().map_or(1, written)
    }

    async fn ask(&self, member: &Client, path: &str, request: Value) -> Result<Value, Error> {
        timeout(GIVES_UP, member.ask(path, request)).await.unwrap_or_else(|elapsed| Err(broken(elapsed)))
    }

    async fn call(&self, member: &Client, path: &'static str, request: Value) -> Option<Value> {
        let start = Instant::now();
        let answer = self.ask(member, path, request.clone()).await;
        self.history.borrow_mut().calls.push(Call {
            path,
            request,
            answer: answer.clone(),
            start,
            end: Instant::now(),
        });
        answer.ok()
    }

    /// Sends new requests until one is answered.
    async fn insist(&self, member: &Client, path: &'static str, request: impl Fn() -> Value) -> Value {
        loop {
            match self.call(member, path, request()).await {
                Some(answer) => return answer,
                None => self.pause(100).await,
            }
        }
    }

    fn span(&self) -> Value {
        if self.draw(2) == 0 {
            json!({"key": self.any(&KEYS)})
        } else {
            json!({"key": "k2", "range_end": "k4"})
        }
    }

    fn any_request(&self) -> (&'static str, Value) {
        let (key, put) = (self.any(&KEYS), |key| json!({"key": key, "value": self.unique()}));
        match self.draw(10) {
            0..3 => ("kv/put", put(*key)),
            3 => ("kv/deleterange", self.span()),
            4..6 => {
                let known = self
                    .history
                    .borrow()
                    .events
                    .iter()
                    .rfind(|event| event["kv"]["key"] == *key)
                    .map_or(0, written);
                let compare = json!({"key": key, "target": "MOD", "mod_revision": known});
                let success = json!([{"request_put": put(*key)}, {"request_put": put("k5")}]);
                ("kv/txn", json!({"compare": [compare], "success": success}))
            }
            kind => {
                let mut range = self.span();
                range["revision"] =
                    if kind == 9 { (self.audited() - self.draw(20) as i64).max(1) } else { 0 }.into();
                range["serializable"] = (kind == 8).into();
                ("kv/range", range)
            }
        }
    }

    /// Now and then several calls go to a member at once, so that they share an entry or a view.
    async fn call_at_random(&self) {
        while !self.is_ending.get() {
            let (member, calls) = (self.any(self.members), if self.draw(16) == 0 { 16 } else { 1 });
            let requests = (0..calls).map(|_| self.any_request());
            join_all(requests.map(|(path, request)| self.call(member, path, request))).await;
            self.pause(150 * calls).await;
        }
    }

    async fn compact(&self) {
        while !self.is_ending.get() {
            let request = json!({"revision": self.audited() - self.draw(10) as i64});
            self.call(self.any(self.members), "kv/compaction", request).await;
            self.pause(5_000).await;
        }
    }

    async fn hold_leases(&self) {
        while !self.is_ending.get() {
            self.pause(300).await;
            let (mut asked, key) = (Instant::now(), format!("lease-{}", self.unique()));
            let Ok(grant) = self.ask(self.any(self.members), "lease/grant", json!({"TTL": TTL})).await else {
                continue;
            };
            self.call(
                self.any(self.members),
                "kv/put",
                json!({"key": key, "value": self.unique(), "lease": grant["ID"]}),
            )
            .await;
            for _ in 0..self.draw(4) {
                self.pause(1_000 * TTL).await;
                let (now, renewal) = (
                    Instant::now(),
                    self.ask(self.any(self.members), "lease/keepalive", json!({"ID": grant["ID"]})),
                );
                asked = if renewal.await.is_ok_and(|renewal| renewal["TTL"] == TTL) { now } else { asked };
            }
            // A simulated clock may be a hundredth fast.
            self.history
                .borrow_mut()
                .leases
                .push(Lease { key, lasts_until: asked + Duration::from_millis(989 * TTL) });
        }
    }

    /// Follows `watch` on one member, until that fails or `take` returns `false`.
    async fn follow(&self, watch: &mut Watch, mut take: impl AsyncFnMut(&[Value]) -> bool) {
        let (mut stream, mut request) = (self.any(self.members).open("watch"), watch.span.clone());
        (request["start_revision"], request["prev_kv"], request["progress_notify"]) =
            (watch.next.into(), true.into(), true.into());
        stream.send(json!({"create_request": request}));
        while let Some(Ok(message)) = stream.next_within(GIVES_UP).await {
            let events = list(&message["events"]);
            if message["canceled"] == true {
                watch.compacted = Some(number(&message["compact_revision"]));
                return;
            } else if message["created"] != true {
                watch.next = events.last().map_or(revision(&message), written) + 1;
                watch.events.extend_from_slice(events);
            }
            if !take(events).await {
                return;
            }
            if self.draw(8) == 0 {
                stream.send(json!({"progress_request": {}}));
            }
        }
        self.pause(100).await;
    }

    async fn audit(&self) {
        let mut watch = Watch { span: all(), start: 2, next: 2, events: Vec::new(), compacted: None };
        let note = async |events: &[Value]| {
            let mut history = self.history.borrow_mut();
            history.seen_at.extend(events.iter().map(|event| (written(event), Instant::now())));
            history.events.extend_from_slice(events);
            self.draw(100) > 0
        };
        while watch.compacted.is_none() {
            self.follow(&mut watch, note).await;
        }
        panic!("a watcher at {} is overtaken by a compaction at {:?}", watch.next, watch.compacted);
    }

    async fn watch(&self) {
        while !self.is_ending.get() {
            let start = (self.audited() + 5 - self.draw(20) as i64).max(1);
            let mut watch =
                Watch { span: self.span(), start, next: start, events: Vec::new(), compacted: None };
            let dawdle = async |_: &[Value]| {
                self.pause(if self.draw(10) == 0 { 2_000 } else { 1 }).await;
                !self.is_ending.get() && self.draw(60) > 0
            };
            while watch.compacted.is_none() && !self.is_ending.get() {
                self.follow(&mut watch, dawdle).await;
            }
            self.history.borrow_mut().watches.push(watch);
        }
    }
}
