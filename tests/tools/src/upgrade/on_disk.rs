//! The story of a state on disk. Nodes of `lock-service` change between two releases under load, and a node
//! of each release fetches its state from the other one. Half of the clients run each release.

use std::collections::BTreeMap;
use std::fs::OpenOptions;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use openraft_test_support::http::request;
use openraft_test_support::ports::free_addresses;
use openraft_test_support::process::{Process, signal};
use openraft_test_support::wait::poll_within;
use serde_json::{Value, json};

use super::{NODES, PATIENCE, Settings, format_of, way_back};
use crate::chaos::{clock_ns, shell};
use crate::history::{self, Op, Operation, Outcome};

const NAMES: u64 = 5;
/// How many writes must succeed before the action of a step, and after it.
const WRITES_AROUND: u64 = 10;
/// How much of its log a node keeps before a snapshot: the default of `Config::snapshot_keep_bytes`.
const KEPT_BYTES: usize = 16 << 20;
/// What a node logs when it has fetched its state.
const FETCHED: &str = "took over the state of another node";

/// How a node ends before it is started again.
#[derive(Clone, Copy, PartialEq)]
enum End {
    Shutdown,
    /// The next program applies what the state has not synced.
    Kill,
    /// After a shutdown, its state is deleted.
    StateLost,
}

struct Run<'a> {
    settings: &'a Settings,
    clients: Clients<'a>,
    nodes: BTreeMap<u64, Process>,
    /// The format of a directory of the earlier release.
    first_format: String,
    /// Whether the earlier release keeps its state in tables too.
    had_tables: bool,
    operations: Vec<Operation>,
}

/// What the threads of the load share.
struct Clients<'a> {
    settings: &'a Settings,
    addresses: Vec<SocketAddr>,
    /// Makes the values unique.
    values: AtomicU64,
    /// Each write that takes effect makes one event in the state.
    acknowledged: AtomicU64,
    unknown: AtomicU64,
}

/// Carries out the story, and returns whether all checks passed.
pub(super) fn run(settings: &Settings) -> Result<bool, String> {
    let (from, to) = (&settings.from, &settings.to);
    std::fs::create_dir_all(&settings.dir).map_err(|error| error.to_string())?;
    let addresses = free_addresses(NODES as usize).map_err(|error| error.to_string())?;
    let [values, acknowledged, unknown] = Default::default();
    let clients = Clients { settings, addresses, values, acknowledged, unknown };
    let (nodes, first_format, had_tables, operations) = Default::default();
    let mut run = Run { settings, clients, nodes, first_format, had_tables, operations };
    run.begin()?;
    let steps = [
        ("upgrade", 1, to, End::Shutdown),
        ("state lost", 1, to, End::StateLost),
        ("upgrade", 2, to, End::Shutdown),
        ("upgrade", 3, to, End::Shutdown),
        ("way back", 1, from, End::Shutdown),
        ("state lost", 1, from, End::StateLost),
        ("way back", 2, from, End::Shutdown),
        ("way back", 3, from, End::Shutdown),
        ("after a kill", 1, to, End::Kill),
        ("after a kill", 2, to, End::Kill),
        ("after a kill", 3, to, End::Kill),
    ];
    let mut defects = Vec::new();
    for (phase, id, program, end) in steps {
        defects.extend(run.step(phase, id, program, end)?);
    }
    println!("{}", run.clients.operator(to, &["raise-version"])?.trim());
    defects.extend(run.step("after the end", 1, to, End::Kill)?);

    match history::check(&run.operations) {
        Ok(summary) if summary.is_decided() => println!("{summary}"),
        Ok(summary) => defects.push(summary.to_string()),
        Err(violation) => defects.push(violation.to_string()),
    }
    defects.iter().for_each(|defect| println!("DEFECT: {defect}"));
    Ok(defects.is_empty())
}

impl Run<'_> {
    /// Forms the cluster, and gives every name a value, so that a read which fails is no answer.
    fn begin(&mut self) -> Result<(), String> {
        let from = &self.settings.from;
        for id in 1..=NODES {
            self.nodes.insert(id, self.clients.serve(id, from)?);
        }
        (1..=NODES).try_for_each(|id| self.clients.ask(id, &json!("Locks")).map(drop))?;
        self.first_format = format_of(&self.clients.data(1))?;
        self.had_tables = self.clients.data(1).join("app-states/0/1/openraft-tables").exists();
        for name in 0..NAMES {
            let is_set = || {
                self.operations.push(self.clients.register(0, from, Op::Put, name));
                self.operations.last().filter(|put| put.outcome == Outcome::Ok).map(drop)
            };
            poll_within(PATIENCE, is_set).ok_or("the new cluster takes no write")?;
        }
        self.clients.purge_logs()?;
        println!("{:<13} {:>4} {:>10} {:>7}", "phase", "node", "operations", "events");
        Ok(())
    }

    /// Starts node `id` again with `program` while there is load. Returns what is wrong with the states then.
    fn step(&mut self, phase: &str, id: u64, program: &Path, end: End) -> Result<Option<String>, String> {
        let (clients, is_over) = (&self.clients, AtomicBool::new(false));
        let old = self.nodes.remove(&id).ok_or("the node does not run")?;
        let (node, operations) = std::thread::scope(|scope| {
            let is_over = &is_over;
            let load: Vec<_> = (0..self.settings.clients)
                .map(|client| scope.spawn(move || clients.work(client, is_over)))
                .collect();
            let node = clients.await_writes().and_then(|()| self.restart(id, old, program, end));
            let node = node.and_then(|node| clients.await_writes().map(|()| node));
            std::thread::sleep(Duration::from_secs(self.settings.seconds) / NODES as u32);
            is_over.store(true, Ordering::Relaxed);
            let ended = load.into_iter().map(|client| client.join().expect("a client has panicked"));
            (node, ended.flatten().collect::<Vec<_>>())
        });
        self.nodes.insert(id, node?);
        let (events, defect) = self.compare_states()?;
        println!("{phase:<13} {id:>4} {:>10} {events:>7}", operations.len());
        self.operations.extend(operations);
        Ok(defect.map(|defect| format!("{phase}, node {id}: {defect}")))
    }

    fn restart(&self, id: u64, mut old: Process, program: &Path, end: End) -> Result<Process, String> {
        let (clients, data) = (&self.clients, self.clients.data(id));
        signal(old.id(), if end == End::Kill { "KILL" } else { "TERM" });
        let status = old.wait_within(PATIENCE).map_err(|error| error.to_string())?;
        if end != End::Kill && !status.is_some_and(|status| status.success()) {
            return Err(format!("node {id} has not shut down cleanly: {status:?}"));
        }
        if end == End::StateLost {
            std::fs::remove_dir_all(data.join("app-states")).map_err(|error| error.to_string())?;
        }
        let goes_back = *program == self.settings.from;
        if goes_back {
            way_back(&self.settings.to, &data, &self.first_format)?;
        }
        let log = || std::fs::read_to_string(clients.log(id)).unwrap_or_default();
        // A release without tables cannot read the migrated state, so it fetches the state from another node.
        let lacks_state = end == End::StateLost || (goes_back && !self.had_tables);
        let fetches = log().matches(FETCHED).count() + usize::from(lacks_state);
        let node = clients.serve(id, program)?;
        clients.ask(id, &json!("Locks"))?;
        poll_within(PATIENCE, || (log().matches(FETCHED).count() == fetches).then_some(()))
            .ok_or_else(|| format!("node {id} has not fetched its state {fetches} times"))?;
        Ok(node)
    }

    /// Returns the number of events, and what is wrong. All replicas must be equal, with an event for each
    /// acknowledged write and at most one for each write of unknown outcome.
    fn compare_states(&self) -> Result<(u64, Option<String>), String> {
        let read_all = || (1..=NODES).map(|id| self.clients.state_of(id)).collect::<Result<Vec<_>, _>>();
        // A write of unknown outcome may take effect between the reads. Then the first node has changed too.
        let states = loop {
            let states = read_all()?;
            if states[0] == self.clients.state_of(1)? {
                break states;
            }
        };
        let (events, least) = (states[0].0, self.clients.acknowledged.load(Ordering::Relaxed));
        let most = least + self.clients.unknown.load(Ordering::Relaxed);
        let defect = if let Some(other) = states.iter().position(|state| *state != states[0]) {
            Some(format!("the states of the nodes 1 and {} differ", other + 1))
        } else {
            (!(least..=most).contains(&events))
                .then(|| format!("{events} writes took effect, and not {least} to {most}"))
        };
        Ok((events, defect))
    }
}

impl Clients<'_> {
    fn data(&self, id: u64) -> PathBuf {
        self.settings.dir.join(format!("data-{id}"))
    }

    fn log(&self, id: u64) -> PathBuf {
        self.settings.dir.join(format!("node-{id}.log"))
    }

    fn address(&self, id: u64) -> String {
        self.addresses[id as usize - 1].to_string()
    }

    fn command(&self, program: &Path) -> Command {
        let mut command = Command::new(program);
        let endpoints: Vec<String> = (1..=NODES).map(|id| self.address(id)).collect();
        command.env("LOCKS_ENDPOINTS", endpoints.join(",")).env_remove("RUST_LOG").stdin(Stdio::null());
        command
    }

    fn serve(&self, id: u64, program: &Path) -> Result<Process, String> {
        let failed = |error| format!("node {id} cannot be started: {error}");
        let log = OpenOptions::new().create(true).append(true).open(self.log(id)).map_err(failed)?;
        let cluster: Vec<String> = (1..=NODES).map(|id| format!("{id}={}", self.address(id))).collect();
        let mut command = self.command(program);
        command.args(["serve", &id.to_string()]).arg(self.data(id)).arg(cluster.join(","));
        Process::spawn(command.stderr(log)).map_err(failed)
    }

    fn operator(&self, program: &Path, arguments: &[&str]) -> Result<String, String> {
        shell::output(self.command(program).args(arguments))
    }

    /// Sets and reads names, and takes and ends a lock of its own, until the step is over.
    fn work(&self, client: u64, is_over: &AtomicBool) -> Vec<Operation> {
        let program = if client.is_multiple_of(2) { &self.settings.from } else { &self.settings.to };
        let (mut operations, lock) = (Vec::new(), format!("lock-{client}"));
        for round in (client..).take_while(|_| !is_over.load(Ordering::Relaxed)) {
            operations.push(self.register(client, program, Op::Put, round % NAMES));
            operations.push(self.register(client, program, Op::Get, round / 2 % NAMES));
            // The lock lasts a day, so that no leader ends it.
            if let (Outcome::Ok, token) = self.write(program, &["lock", &lock, "holder", "86400000"])
                && round.is_multiple_of(2)
            {
                self.write(program, &["unlock", &lock, &token]);
            }
        }
        operations
    }

    /// Sets or reads a name.
    fn register(&self, client: u64, program: &Path, op: Op, name: u64) -> Operation {
        let (key, call_ns) = (format!("name-{name}"), clock_ns());
        let value = (op == Op::Put).then(|| self.values.fetch_add(1, Ordering::Relaxed).to_string());
        let (outcome, said) = match &value {
            Some(value) => self.write(program, &["set", &key, value]),
            None => self.call(program, &["get", &key]),
        };
        let read = (op == Op::Get && outcome == Outcome::Ok).then_some(said);
        let return_ns = (outcome != Outcome::Unknown).then(clock_ns);
        Operation { client, op, key, value, expect: None, call_ns, return_ns, outcome, read }
    }

    fn write(&self, program: &Path, arguments: &[&str]) -> (Outcome, String) {
        let (outcome, said) = self.call(program, arguments);
        self.acknowledged.fetch_add(u64::from(outcome == Outcome::Ok), Ordering::Relaxed);
        self.unknown.fetch_add(u64::from(outcome == Outcome::Unknown), Ordering::Relaxed);
        (outcome, said)
    }

    /// The outcome by the program's exit code, and what it has printed.
    fn call(&self, program: &Path, arguments: &[&str]) -> (Outcome, String) {
        let output = self.command(program).args(arguments).output().expect("the program has run before");
        let outcome = match output.status.code() {
            Some(0) => Outcome::Ok,
            Some(1 | 4) => Outcome::Fail,
            Some(3) => Outcome::Unknown,
            _ => panic!("{arguments:?} has ended so: {output:?}"),
        };
        (outcome, String::from_utf8_lossy(&output.stdout).trim().to_owned())
    }

    fn await_writes(&self) -> Result<(), String> {
        let acknowledged = || self.acknowledged.load(Ordering::Relaxed);
        let wanted = acknowledged() + WRITES_AROUND;
        let reached = poll_within(PATIENCE, || (acknowledged() >= wanted).then_some(()));
        reached.ok_or_else(|| "the cluster takes no writes".to_owned())
    }

    /// Makes all nodes purge their logs. Otherwise a node makes a lost state from its own log.
    fn purge_logs(&self) -> Result<(), String> {
        let large = json!({"Set": {"name": "large", "value": "x".repeat(KEPT_BYTES / 32)}}).to_string();
        for _ in 0..36 {
            let answer = request(&self.address(1), "POST", "/node/v1/app/write", large.as_bytes());
            let is_done = answer.is_ok_and(|answer| answer.status == 200);
            if is_done { &self.acknowledged } else { &self.unknown }.fetch_add(1, Ordering::Relaxed);
        }
        for id in 1..=NODES {
            self.ask(id, &json!("Locks"))?;
        }
        self.operator(&self.settings.from, &["snapshot"])?;
        let has_purged = |id| {
            let status = request(&self.address(id), "GET", "/node/v1/status", b"");
            status.is_ok_and(|status| status.status == 200 && status.json()["purged_index"].is_u64())
        };
        let purged = poll_within(PATIENCE, || (1..=NODES).all(has_purged).then_some(()));
        purged.ok_or_else(|| "the nodes do not purge their logs".to_owned())
    }

    /// The linearizable answer of the replica on node `id`, as soon as it serves.
    fn ask(&self, id: u64, query: &Value) -> Result<Value, String> {
        let (address, query) = (self.address(id), query.to_string());
        let read = || request(&address, "POST", "/node/v1/app/read", query.as_bytes()).ok();
        let answer = poll_within(PATIENCE, || read().filter(|answer| answer.status == 200));
        answer.map(|answer| answer.json()).ok_or_else(|| format!("node {id} does not answer {query}"))
    }

    /// The number of the last event on node `id`, and its locks, values and events.
    fn state_of(&self, id: u64) -> Result<(u64, Vec<Value>), String> {
        let values = (0..NAMES).map(|name| json!({"Get": {"name": format!("name-{name}")}}));
        let state = values.chain([json!("Locks")]).map(|query| self.ask(id, &query));
        let (mut state, mut last) = (state.collect::<Result<Vec<_>, _>>()?, 0);
        loop {
            let page = self.ask(id, &json!({"Events": {"after": last}}))?;
            match page["Events"].as_array().and_then(|events| events.last()?[0].as_u64()) {
                Some(number) => last = number,
                None => return Ok((last, state)),
            }
            state.push(page);
        }
    }
}
