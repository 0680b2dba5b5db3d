//! Resizes a cluster of five local processes under load, from 4 groups to 32 and then to 8, while nodes are
//! killed and a backup is taken.
//!
//! `resizing [KEYS]` fails if any check does, and prints the longest wait for a key. The default is a million
//! keys. `resizing bucket [KEYS]` instead moves one bucket with about that many objects of 1 KiB, while it is
//! written and read. `resizing hot` moves a small bucket whose 64 writers never pause.
//!
//! Each key has a single writer, which stores a counter of its puts in the location. So the key's history is
//! linearizable if and only if every read returns a put that has begun, and that is no older than the last one
//! acknowledged or read when the read began. A put that is applied twice, or after a lost one, finds an
//! unexpected version.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]
// Real processes keep real time.

use std::cell::Cell;
use std::path::Path;
use std::time::{Duration, Instant};

use futures::future::join_all;
use object_names::{Answer, Command, Expect, LONGEST, Names, Namespace, Query, Reply, TABLE, listed};
use openraft_node::api::{BACKUP_PATH, RESIZE_PATH};
use openraft_node::{
    Backup, Client, Consistency, GroupPlan, Listing, Node, Resize, SLOTS, serde_json, slot_of,
};
use openraft_test_support::http::request;
use openraft_test_support::nodes::NodeProcesses;
use openraft_test_support::ports::addresses;
use tokio::time::{sleep, timeout};

const NODES: usize = 5;
const OBJECTS_PER_BUCKET: usize = 100;
/// How many keys are written concurrently: during the initial fill, and during a resize.
const FILLERS: usize = 256;
const WRITERS: usize = 32;
/// The writers of the hot bucket, and how many objects each overwrites in turn.
const HOT_WRITERS: usize = 64;
const KEYS_PER_HOT_WRITER: usize = 24;
const HOT_KEYS: usize = HOT_WRITERS * KEYS_PER_HOT_WRITER;
/// How long one request may take, with all its attempts.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);
const PHASE_TIMEOUT: Duration = Duration::from_secs(1_800);
const PAUSE: Duration = Duration::from_millis(100);

/// Runs a node, given `ID DIRECTORY ADDRESS…`.
async fn serve(arguments: &[String]) {
    let [id, dir, all @ ..] = arguments else { panic!("{arguments:?}") };
    let builder = Node::builder_on_tables(id.parse().unwrap(), dir, |_| Namespace).plan(GroupPlan::new(4, 3));
    let node = builder.serve_clients().cluster((1u64..).zip(all)).start().await.unwrap();
    panic!("{}", node.stopped().await);
}

fn launch(nodes: &mut NodeProcesses, id: usize, dir: &str, cluster: &[String]) {
    let mut command = std::process::Command::new(std::env::current_exe().unwrap());
    command.args(["node", &id.to_string()]).arg(nodes.dir().join(dir)).args(cluster);
    nodes.start(id, &mut command);
}

/// Asks the nodes in turn until one answers with success, and returns the body.
async fn ask(nodes: &[String], method: &'static str, path: &str) -> Vec<u8> {
    let begun = Instant::now();
    loop {
        for address in nodes {
            let address = address.clone();
            let target = path.to_owned();
            let answer = tokio::task::spawn_blocking(move || request(&address, method, &target, b""));
            let failure = match answer.await.unwrap() {
                Ok(answer) if answer.status == 200 => return answer.body,
                Ok(answer) => answer.text(),
                Err(error) => error.to_string(),
            };
            assert!(begun.elapsed() < REQUEST_TIMEOUT, "{method} {path}: {failure}");
            sleep(PAUSE).await;
        }
    }
}

async fn progress(cluster: &[String]) -> Resize {
    serde_json::from_slice(&ask(cluster, "GET", RESIZE_PATH).await).unwrap()
}

/// Kills and restarts the nodes in turn, until no slot is left to move.
async fn kill_until_resized(nodes: &mut NodeProcesses, cluster: &[String], kills: &mut usize) {
    loop {
        let id = *kills % NODES + 1;
        *kills += 1;
        nodes.kill(&[id]);
        sleep(Duration::from_secs(2)).await;
        launch(nodes, id, &id.to_string(), cluster);
        ask(&cluster[id - 1..id], "GET", "/node/v1/ready").await;
        sleep(Duration::from_secs(2)).await;
        if let Resize { goal: None, moving: None, .. } = progress(cluster).await {
            return;
        }
    }
}

/// What is known of one key.
#[derive(Default)]
struct History {
    /// How many puts have begun.
    begun: Cell<u32>,
    /// The number of the last one that was acknowledged or read.
    seen: Cell<u32>,
    /// The version of the last one that was acknowledged.
    version: Cell<u64>,
}

struct Load {
    keys: Vec<History>,
    writer: Client<Names>,
    reader: Client<Names>,
    rounds: Cell<u64>,
    buckets: Buckets,
}

/// How the keys are spread over buckets.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Buckets {
    Small,
    /// Most objects are in [`LARGE_BUCKET`], and have long locations. The remaining objects show how long other
    /// buckets have to wait.
    OneLarge,
    /// The first [`HOT_KEYS`] are in [`HOT_BUCKET`], and one more is in [`QUIET_BUCKET`]. All have long locations.
    OneHot,
}

/// Its slot has to move when four groups merge into one.
const LARGE_BUCKET: &str = "large";
/// When one group is split in two, the first of these moves, and the second stays.
const HOT_BUCKET: &str = "hot";
const QUIET_BUCKET: &str = "quiet";

fn number_in(location: &str) -> u32 {
    location.trim_end().parse().unwrap()
}

impl Load {
    fn bucket_and_name(&self, key: usize) -> (String, String) {
        let bucket = match self.buckets {
            Buckets::OneLarge if !key.is_multiple_of(WRITERS) => LARGE_BUCKET.to_owned(),
            Buckets::OneLarge | Buckets::Small => format!("bucket-{}", key / OBJECTS_PER_BUCKET),
            Buckets::OneHot if key < HOT_KEYS => HOT_BUCKET.to_owned(),
            Buckets::OneHot => QUIET_BUCKET.to_owned(),
        };
        (bucket, key.to_string())
    }

    /// Returns how long it took, as `get` does.
    async fn put(&self, key: usize) -> Duration {
        let history = &self.keys[key];
        let (bucket, name) = self.bucket_and_name(key);
        let started = Instant::now();
        let number = history.begun.get() + 1;
        let before = history.version.get();
        history.begun.set(number);
        let expect = if number == 1 { Expect::Absent } else { Expect::Version(before) };
        let location = format!("{number:<0$}", if self.buckets == Buckets::Small { 0 } else { LONGEST });
        match self.writer.write(Command::Put { bucket, name, location, expect }).await {
            Ok(Reply::Put(version)) if version > before => history.version.set(version),
            other => panic!("the put {number} of the key {key}, which had the version {before}: {other:?}"),
        }
        history.seen.set(number);
        started.elapsed()
    }

    async fn get(&self, key: usize) -> Duration {
        let history = &self.keys[key];
        let (bucket, name) = self.bucket_and_name(key);
        let started = Instant::now();
        let oldest_allowed = history.seen.get();
        let answer = self.reader.read(Query::Get { bucket, name }, Consistency::Linearizable).await;
        let Ok(Answer::Object(Some(object))) = answer else { panic!("the key {key}: {answer:?}") };
        let number = number_in(&object.location);
        let allowed = oldest_allowed..=history.begun.get();
        assert!(allowed.contains(&number), "the key {key} has the put {number}, and not one of {allowed:?}");
        history.seen.set(history.seen.get().max(number));
        started.elapsed()
    }

    async fn fill(&self, filler: usize) {
        for key in (filler..self.keys.len()).step_by(FILLERS) {
            self.put(key).await;
        }
    }

    /// Writes and reads keys that no other writer has, and returns the longest wait.
    async fn work(&self, writer: usize, is_over: &Cell<bool>) -> Duration {
        let mut longest = Duration::ZERO;
        while !is_over.get() {
            self.rounds.set(self.rounds.get() + 1);
            let scattered = (self.rounds.get().wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32) as usize;
            let key = scattered % (self.keys.len() / WRITERS) * WRITERS + writer;
            let (put, during) =
                tokio::join!(self.put(key), async { self.get(key).await.max(self.get(key).await) });
            longest = longest.max(put).max(during).max(self.get(key).await);
        }
        longest
    }

    /// Keeps the load up during `phase`, and prints the longest wait of a key.
    async fn during<T>(&self, what: &str, phase: impl Future<Output = T>) -> T {
        let is_over = Cell::new(false);
        let started = Instant::now();
        let rounds = self.rounds.get();
        let phase = run_phase(what, phase, &is_over);
        let (result, waits) =
            tokio::join!(phase, join_all((0..WRITERS).map(|writer| self.work(writer, &is_over))));
        println!(
            "{what}: {:.1} s, {} puts and three times as many gets; the longest wait of a key was {:.2} s",
            started.elapsed().as_secs_f64(),
            self.rounds.get() - rounds,
            waits.into_iter().max().unwrap().as_secs_f64()
        );
        result
    }

    /// Overwrites the hot keys of `writer` in turn, without a pause.
    async fn write_hot_keys(&self, writer: usize, is_over: &Cell<bool>) -> Waits {
        let mut waits = Waits::default();
        while !is_over.get() {
            let key = writer * KEYS_PER_HOT_WRITER + waits.count % KEYS_PER_HOT_WRITER;
            waits.add(self.put(key).await);
        }
        waits
    }

    /// Like [`during`](Self::during), for [`Buckets::OneHot`]. Reads are never slowed, so the longest read of the hot bucket
    /// shows how long it was frozen.
    async fn during_hot_writes<T>(&self, what: &str, phase: impl Future<Output = T>) -> T {
        let is_over = Cell::new(false);
        let started = Instant::now();
        let hot_writers = join_all((0..HOT_WRITERS).map(|writer| self.write_hot_keys(writer, &is_over)));
        let hot_reader = Waits::of(&is_over, async || self.get(0).await);
        let quiet_writer = Waits::of(&is_over, async || self.put(HOT_KEYS).await);
        let (result, hot_puts, hot_gets, quiet_puts) =
            tokio::join!(run_phase(what, phase, &is_over), hot_writers, hot_reader, quiet_writer);

        let elapsed = started.elapsed();
        println!("{what}: {:.1} s", elapsed.as_secs_f64());
        Waits::sum(hot_puts).print("puts to the hot bucket", elapsed);
        hot_gets.print("gets from the hot bucket", elapsed);
        quiet_puts.print("puts to another bucket of its group", elapsed);
        result
    }

    fn seen(&self) -> Vec<u32> {
        self.keys.iter().map(|history| history.seen.get()).collect()
    }

    /// Checks that a listing has each key once, with a put that has begun and is not older than allowed.
    async fn check_listing(&self, client: &Client<Names>, oldest_allowed: Vec<u32>) {
        let mut is_listed = vec![false; self.keys.len()];
        let mut next = Some(Listing::of(TABLE));
        while let Some(listing) = next {
            let page = client.list(&listing).await.unwrap();
            for row in page.rows {
                let (bucket, name, object) = listed(row).unwrap();
                let key: usize = name.parse().unwrap();
                let number = number_in(&object.location);
                let allowed = oldest_allowed[key]..=self.keys[key].begun.get();
                assert_eq!((bucket, name), self.bucket_and_name(key));
                assert!(
                    allowed.contains(&number),
                    "the key {key} is listed with {number}, outside {allowed:?}"
                );
                assert!(!is_listed[key], "the key {key} is listed twice");
                is_listed[key] = true;
            }
            next = page.next;
        }
        assert_eq!(is_listed.iter().position(|is_listed| !is_listed), None, "a key is not listed");
    }
}

/// Sets `is_over` once `phase` has ended.
async fn run_phase<T>(what: &str, phase: impl Future<Output = T>, is_over: &Cell<bool>) -> T {
    let result = timeout(PHASE_TIMEOUT, phase).await;
    is_over.set(true);
    result.unwrap_or_else(|_| panic!("{what}: it does not end"))
}

/// How long some requests have taken.
#[derive(Default)]
struct Waits {
    count: usize,
    longest: Duration,
}

impl Waits {
    /// Repeats `request`, which returns its duration.
    async fn of(is_over: &Cell<bool>, request: impl AsyncFn() -> Duration) -> Self {
        let mut waits = Self::default();
        while !is_over.get() {
            waits.add(request().await);
        }
        waits
    }

    fn add(&mut self, wait: Duration) {
        self.count += 1;
        self.longest = self.longest.max(wait);
    }

    fn sum(parts: Vec<Self>) -> Self {
        let count = parts.iter().map(|part| part.count).sum();
        let longest = parts.iter().map(|part| part.longest).max().unwrap_or_default();
        Self { count, longest }
    }

    fn print(&self, requests: &str, elapsed: Duration) {
        let per_second = self.count as f64 / elapsed.as_secs_f64();
        println!(
            "  {requests}: {per_second:.0} per second; the longest took {:.2} s",
            self.longest.as_secs_f64()
        );
    }
}

/// Restores `backup` on the address of a stopped node. It must contain every put `seen` before it began.
async fn check_backup(
    nodes: &mut NodeProcesses,
    cluster: &[String],
    backup: &Path,
    load: &Load,
    seen: Vec<u32>,
) {
    let dir = nodes.dir().join("restored");
    Backup::open(backup).await.unwrap().restore(dir, 1, &cluster[0], None).await.unwrap();
    launch(nodes, 1, "restored", &cluster[..1]);
    load.check_listing(&Client::connect(&cluster[..1]).within(REQUEST_TIMEOUT), seen).await;
    println!("the restored backup has each key once, and every put that was acknowledged before it began");
}

/// Starts the nodes, and writes every key once.
async fn start(keys: usize, buckets: Buckets) -> (NodeProcesses, Vec<String>, Load) {
    assert!(keys >= WRITERS, "give at least {WRITERS} keys");
    let mut nodes = NodeProcesses::default();
    let cluster: Vec<String> = addresses(NODES as u64).into_iter().map(|(_, address)| address).collect();
    (1..=NODES).for_each(|id| launch(&mut nodes, id, &id.to_string(), &cluster));
    let histories = (0..keys).map(|_| History::default()).collect();
    let load = Load {
        keys: histories,
        writer: connect(&cluster),
        reader: connect(&cluster),
        rounds: Cell::new(0),
        buckets,
    };
    let started = Instant::now();
    join_all((0..FILLERS).map(|filler| load.fill(filler))).await;
    println!("{keys} keys written: {:.1} s", started.elapsed().as_secs_f64());
    (nodes, cluster, load)
}

fn connect(cluster: &[String]) -> Client<Names> {
    Client::connect(cluster).within(REQUEST_TIMEOUT)
}

/// The anonymous memory of the node that currently uses the most.
fn max_memory_mib(nodes: &NodeProcesses) -> u64 {
    (1..=NODES).filter_map(|id| memory_kib(nodes, id)).max().unwrap_or(0) >> 10
}

fn memory_kib(nodes: &NodeProcesses, id: usize) -> Option<u64> {
    let status = std::fs::read_to_string(format!("/proc/{}/status", nodes.pid(id))).ok()?;
    status.lines().find_map(|line| line.strip_prefix("RssAnon:")?.split_whitespace().next()?.parse().ok())
}

async fn move_one_bucket(keys: usize) {
    assert!(slot_of(LARGE_BUCKET.as_bytes()) >= SLOTS / 4);
    let (nodes, cluster, load) = start(keys, Buckets::OneLarge).await;
    load.during("no slot moves", sleep(Duration::from_secs(10))).await;
    let before = max_memory_mib(&nodes);
    let mut peak = 0;
    let merge = async {
        ask(&cluster, "POST", &format!("{RESIZE_PATH}?groups=1")).await;
        loop {
            peak = peak.max(max_memory_mib(&nodes));
            if let end @ Resize { goal: None, moving: None, .. } = progress(&cluster).await {
                return end;
            }
            sleep(PAUSE).await;
        }
    };
    let end = load.during("the bucket moves", merge).await;
    assert_eq!(end.groups, 1, "{end:?}");
    println!("a node had at most {before} MiB of memory before the move, and {peak} MiB during it");
    load.check_listing(&load.reader, load.seen()).await;
    println!("every history is linearizable, and no acknowledged put is missing");
}

/// Returns when the resize has ended. Every slot that it needed must have moved.
async fn resize(cluster: &[String], groups: u16) {
    ask(cluster, "POST", &format!("{RESIZE_PATH}?groups={groups}")).await;
    loop {
        if let end @ Resize { goal: None, moving: None, .. } = progress(cluster).await {
            assert!(end.groups == groups && end.too_large.is_empty(), "{end:?}");
            return;
        }
        sleep(PAUSE).await;
    }
}

async fn move_a_hot_bucket() {
    assert!(slot_of(HOT_BUCKET.as_bytes()) < SLOTS / 2 && slot_of(QUIET_BUCKET.as_bytes()) >= SLOTS / 2);
    let (_nodes, cluster, load) = start(HOT_KEYS + 1, Buckets::OneHot).await;
    resize(&cluster, 1).await;
    load.during_hot_writes("no slot moves", sleep(Duration::from_secs(10))).await;
    load.during_hot_writes("the hot bucket moves", resize(&cluster, 2)).await;
    load.check_listing(&load.reader, load.seen()).await;
    println!("every history is linearizable, and no acknowledged put is missing");
}

async fn run(keys: usize) {
    let (mut nodes, cluster, load) = start(keys, Buckets::Small).await;
    let backup = nodes.dir().join("backup");
    let mut seen_before_backup = Vec::new();
    let mut kills = 0;
    for groups in [32u16, 8] {
        // The nodes settle meanwhile, so that the last kill does not count as a wait for a move.
        load.during("no slot moves", sleep(Duration::from_secs(10))).await;
        let first_half = async {
            ask(&cluster, "POST", &format!("{RESIZE_PATH}?groups={groups}")).await;
            let half = progress(&cluster).await.slots_left / 2;
            while progress(&cluster).await.slots_left > half {
                sleep(PAUSE).await;
            }
        };
        load.during(&format!("to {groups} groups, the first half, without kills"), first_half).await;

        // No slot moves during a backup, so a backup that kills keep interrupting would stall the resize.
        if groups == 8 {
            seen_before_backup = load.seen();
            let file = load.during("a backup, without kills", ask(&cluster, "GET", BACKUP_PATH)).await;
            std::fs::write(&backup, file).unwrap();
        }
        let second_half = async {
            let listing = load.check_listing(&load.reader, load.seen());
            tokio::join!(kill_until_resized(&mut nodes, &cluster, &mut kills), listing);
        };
        load.during(&format!("to {groups} groups, the second half, with kills"), second_half).await;
        let end = progress(&cluster).await;
        assert_eq!(end.groups, groups, "{end:?}");
        load.check_listing(&load.reader, load.seen()).await;
    }
    println!("after {kills} kills, every history is linearizable, and no acknowledged put is missing");

    nodes.kill(&(1..=NODES).collect::<Vec<_>>());
    check_backup(&mut nodes, &cluster, &backup, &load, seen_before_backup).await;
}

fn key_count(argument: Option<&str>, default: usize) -> usize {
    argument.map_or(default, |keys| keys.parse().expect("a number of keys"))
}

#[tokio::main]
async fn main() {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match arguments.first().map(String::as_str) {
        Some("node") => {
            openraft_logs::start("info");
            serve(&arguments[1..]).await;
        }
        Some("bucket") => move_one_bucket(key_count(arguments.get(1).map(String::as_str), 1_100_000)).await,
        Some("hot") => move_a_hot_bucket().await,
        argument => run(key_count(argument, 1_000_000)).await,
    }
}
