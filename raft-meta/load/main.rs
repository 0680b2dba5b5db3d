//! `meta-load`: the clients of `raft-meta/bench/compare.sh`, for raft-meta and for etcd alike.
//!
//! Each client has one request in flight. The program prints one line: the rate, the 99th percentile and the
//! maximum of the latency in milliseconds, and the count from which the rate was computed.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)] // It measures real time.

mod wire;

use std::cell::Cell;
use std::collections::VecDeque;
use std::time::{Duration, Instant};

use bytes::Bytes;
use clap::{Parser, ValueEnum};
use futures::future::try_join_all;
use raft_meta::api::*;

use self::wire::{Connection, Failure};

const PACKAGE: &str = "etcdserverpb";
/// The number of connections that the clients share.
const CONNECTIONS: usize = 10;
const COMPACTED_EVERY: Duration = Duration::from_millis(500);

#[derive(Clone, Parser)]
#[command(
    about = "Generate load on a server that implements etcd's API. Only use it on a disposable cluster"
)]
struct Options {
    load: Load,
    /// The server's client address, as HOST:PORT.
    target: String,
    #[arg(long, default_value_t = 64)]
    clients: usize,
    #[arg(long, default_value_t = 3.0)]
    seconds: f64,
    #[arg(long, default_value_t = 10_000)]
    keys: usize,
    #[arg(long, default_value_t = 256)]
    value_bytes: usize,
    /// For `list`: the number of keys per page, or 0 for all.
    #[arg(long, default_value_t = 0)]
    page: i64,
    /// For `list`: the addresses of further members. Each page goes to the next member, as with etcd's Go client.
    #[arg(long, value_delimiter = ',')]
    rotate: Vec<String>,
    /// For `put` and `txn`: add a `prev_kv` watcher, and finish once it has received all events.
    #[arg(long)]
    watched: bool,
    /// For `put` and `txn`: every half second, compact the history that is older than that.
    #[arg(long, conflicts_with = "watched")]
    compacted: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Load {
    /// Writes each key once, 100 per transaction.
    Fill,
    Put,
    /// Updates a key if its revision is unchanged, as Kubernetes does.
    Txn,
    /// Reads a key linearizably.
    Get,
    /// Reads all keys once. The rate counts keys.
    List,
    /// Each client watches all keys, and eight others write. The rate counts delivered events.
    Watch,
    /// One client writes while the whole history is compacted.
    Compact,
    /// Reads a key as soon as the server responds, timed from the start of this program.
    First,
}

fn key(number: usize) -> Bytes {
    format!("/registry/pods/default/pod-{number:09}").into()
}

fn all() -> RangeRequest {
    RangeRequest {
        key: "/registry/pods/".into(),
        range_end: "/registry/pods0".into(),
        ..RangeRequest::default()
    }
}

fn revision_of(header: Option<ResponseHeader>) -> i64 {
    header.map_or(0, |header| header.revision)
}

async fn present_revision(mut connection: Connection) -> Result<i64, Failure> {
    let now: RangeResponse =
        connection.call("KV/Range", RangeRequest { key: key(0), ..RangeRequest::default() }).await?;
    Ok(revision_of(now.header))
}

fn watch_of_all(prev_kv: bool) -> WatchRequest {
    let RangeRequest { key, range_end, .. } = all();
    let create_request =
        Some(WatchCreateRequest { key, range_end, prev_kv, ..WatchCreateRequest::default() });
    WatchRequest { create_request, ..WatchRequest::default() }
}

impl Options {
    /// Runs one client until `end`. Returns the latency of each request.
    async fn client(
        self,
        number: usize,
        mut connection: Connection,
        end: Instant,
    ) -> Result<Vec<Duration>, Failure> {
        let value = Bytes::from(vec![b'v'; self.value_bytes]);
        let mut times = Vec::new();
        let mut seen = 0;
        let put = |key| PutRequest { key, value: value.clone(), ..PutRequest::default() };
        for round in (number..).step_by(self.clients) {
            let began = Instant::now();
            // The stride is prime, so consecutive requests use keys that are far apart.
            let spread = key(round * 7_919 % self.keys);
            match self.load {
                Load::Fill if 100 * round >= self.keys => break,
                Load::Fill => {
                    let success = (100 * round..self.keys.min(100 * round + 100))
                        .map(|index| put(key(index)).into())
                        .collect();
                    connection
                        .call::<Empty>("KV/Txn", TxnRequest { success, ..TxnRequest::default() })
                        .await?;
                }
                _ if began >= end => break,
                Load::Get => {
                    let found: RangeResponse = connection
                        .call("KV/Range", RangeRequest { key: spread, ..RangeRequest::default() })
                        .await?;
                    found.kvs.first().ok_or("a key is missing")?;
                }
                Load::Txn => {
                    let key = key(number);
                    let target = CompareTarget::Mod.into();
                    let txn = TxnRequest {
                        compare: vec![Compare {
                            key: key.clone(),
                            target,
                            mod_revision: Some(seen),
                            ..Compare::default()
                        }],
                        success: vec![put(key.clone()).into()],
                        failure: vec![RangeRequest { key, ..RangeRequest::default() }.into()],
                    };
                    let mut answer: TxnResponse = connection.call("KV/Txn", txn).await?;
                    let found =
                        answer.responses.pop().and_then(|response| response.response_range?.kvs.pop());
                    seen = found.map_or(revision_of(answer.header), |kv| kv.mod_revision);
                }
                _ => _ = connection.call::<Empty>("KV/Put", put(spread)).await?,
            }
            times.push(began.elapsed());
        }
        Ok(times)
    }

    async fn clients(&self, connections: &[Connection]) -> Result<Vec<Duration>, Failure> {
        let end = Instant::now() + Duration::from_secs_f64(self.seconds);
        let clients = (0..self.clients).zip(connections.iter().cycle());
        let clients = clients
            .map(|(number, connection)| tokio::spawn(self.clone().client(number, connection.clone(), end)));
        Ok(try_join_all(clients).await?.into_iter().collect::<Result<Vec<_>, _>>()?.concat())
    }

    async fn list(&self, first: Connection) -> Result<usize, Failure> {
        let mut members = VecDeque::from([first]);
        members.extend(
            try_join_all(self.rotate.iter().map(|address| Connection::open(address, PACKAGE))).await?,
        );
        let mut request = RangeRequest { limit: self.page, ..all() };
        let mut keys = 0;
        loop {
            let page: RangeResponse = members[0].call("KV/Range", request.clone()).await?;
            members.rotate_left(1);
            keys += page.kvs.len();
            let last = match page.kvs.last() {
                Some(last) if page.more => last,
                _ => return Ok(keys),
            };
            request.key = [&last.key[..], &[0]].concat().into();
            request.revision =
                if request.revision == 0 { revision_of(page.header) } else { request.revision };
        }
    }

    /// Returns once every watcher has received every event.
    async fn watch(&self, connections: &[Connection]) -> Result<usize, Failure> {
        let requests = vec![watch_of_all(false); self.clients / CONNECTIONS];
        let mut streams = Vec::new();
        for mut connection in connections.iter().cloned() {
            let mut stream = connection.begin("Watch/Watch", &requests).await?;
            for _ in &requests {
                stream.next::<Empty>().await?;
            }
            streams.push(stream);
        }
        let events = Cell::new(0);
        let reading = try_join_all(streams.into_iter().map(async |mut stream| {
            while let message = stream.next::<WatchResponse>().await?
                && !message.canceled
            {
                events.set(events.get() + message.events.len());
            }
            Err::<(), Failure>("a watcher was canceled".into())
        }));
        let writing = async {
            let writers = Self { clients: 8, ..self.clone() };
            let expected = writers.clients(&[Connection::open(&self.target, PACKAGE).await?]).await?.len()
                * requests.len()
                * CONNECTIONS;
            while events.get() < expected {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            Ok(expected)
        };
        tokio::select! {
            ended = reading => ended.map(|_| 0),
            events = writing => events,
        }
    }

    async fn watched_clients(&self, connections: &[Connection]) -> Result<Vec<Duration>, Failure> {
        let mut connection = Connection::open(&self.target, PACKAGE).await?;
        let mut stream = connection.begin("Watch/Watch", &[watch_of_all(true)]).await?;
        let seen = Cell::new(0);
        stream.next::<Empty>().await?;
        let reading = async {
            while let Some(event) = stream.next::<WatchResponse>().await?.events.pop() {
                seen.set(event.kv.map_or(0, |kv| kv.mod_revision));
            }
            Err("the watcher was canceled".into())
        };
        let writing = async {
            let times = self.clients(connections).await?;
            let last = present_revision(connection).await?;
            while seen.get() < last {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            Ok(times)
        };
        tokio::select! {
            failed = reading => failed,
            times = writing => times,
        }
    }

    async fn compacted_clients(&self, connections: &[Connection]) -> Result<Vec<Duration>, Failure> {
        let mut connection = Connection::open(&self.target, PACKAGE).await?;
        let compacting = async {
            let mut compacted = 0;
            loop {
                let revision = present_revision(connection.clone()).await?;
                tokio::time::sleep(COMPACTED_EVERY).await;
                if std::mem::replace(&mut compacted, revision) < revision {
                    connection
                        .call::<Empty>("KV/Compact", CompactionRequest { revision, physical: false })
                        .await?;
                }
            }
        };
        tokio::select! {
            failed = compacting => failed,
            times = self.clients(connections) => times,
        }
    }

    async fn compact(&self, mut connection: Connection) -> Result<Vec<Duration>, Failure> {
        let revision = present_revision(connection.clone()).await?;
        let writer = Self { clients: 1, seconds: 0.05, ..self.clone() };
        let mut times = Vec::new();
        let request = CompactionRequest { revision, physical: true };
        let connections = [connection.clone()];
        let compacting = tokio::spawn(async move { connection.call::<Empty>("KV/Compact", request).await });
        while !compacting.is_finished() {
            times.extend(writer.clients(&connections).await?);
        }
        compacting.await?.map(|_| times)
    }

    async fn first_read(&self) -> Result<(), Failure> {
        let request = RangeRequest { key: key(0), ..RangeRequest::default() };
        let found: RangeResponse =
            Connection::open(&self.target, PACKAGE).await?.call("KV/Range", request).await?;
        found.kvs.first().map(drop).ok_or("the key is missing".into())
    }
}

fn counted(times: Vec<Duration>) -> (usize, Vec<Duration>) {
    (times.len(), times)
}

fn millis_at(times: &[Duration], index: usize) -> f64 {
    times.get(index).map_or(f64::NAN, |time| time.as_secs_f64() * 1e3)
}

// One thread leaves the other core to the servers.
#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Failure> {
    let options = Options::parse();
    let start = Instant::now();
    while options.load == Load::First
        && let Err(failure) = options.first_read().await
    {
        if start.elapsed().as_secs() >= 600 {
            return Err(failure);
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    let until_first = start.elapsed();
    let connections =
        try_join_all((0..CONNECTIONS).map(|_| Connection::open(&options.target, PACKAGE))).await?;
    let began = Instant::now();
    let (count, mut times) = match options.load {
        Load::First => (0, vec![until_first]),
        Load::List => (options.list(connections[0].clone()).await?, vec![began.elapsed()]),
        Load::Watch => (options.watch(&connections).await?, vec![began.elapsed()]),
        Load::Compact => counted(options.compact(connections[0].clone()).await?),
        _ if options.watched => counted(options.watched_clients(&connections).await?),
        _ if options.compacted => counted(options.compacted_clients(&connections).await?),
        _ => counted(options.clients(&connections).await?),
    };
    let rate = count as f64 / began.elapsed().as_secs_f64();
    times.sort_unstable();
    println!(
        "{rate:.0} {:.2} {:.2} {count}",
        millis_at(&times, times.len() * 99 / 100),
        millis_at(&times, times.len().saturating_sub(1))
    );
    Ok(())
}
