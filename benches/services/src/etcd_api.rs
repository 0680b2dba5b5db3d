//! Loads for raft-meta and etcd.

use std::cell::Cell;
use std::path::Path;

use bytes::Bytes;
use raft_meta::api::{
    CompactionRequest, Compare, CompareTarget, Empty, PutRequest, RangeRequest, RangeResponse, TxnRequest,
    TxnResponse, WatchCreateRequest, WatchRequest, WatchResponse,
};

use crate::servers::{Servers, concurrently, free_addresses, once_started, scattered};
use crate::wire::{Answers, Connection, Failure};

const PUTS: usize = 15_000;
const PAGE_KEYS: i64 = 500;
/// Lists are repeated until they have returned this many keys.
const LISTED_KEYS: usize = 300_000;

/// The Kubernetes mix has this many rounds. Each updates every object, lists the pods, and compacts the rounds before it.
const MIX_ROUNDS: usize = 3;
const LEASES: Kind = Kind { name: "leases", count: 4_000, value_bytes: 300 };
const PODS: Kind = Kind { name: "pods", count: 2_000, value_bytes: 7_000 };

struct Cluster {
    servers: Servers,
    /// One for each member.
    connections: Vec<Connection>,
}

impl Cluster {
    async fn start(program: &Path, members: usize) -> Result<Self, Failure> {
        let mut servers = Servers::new()?;
        let addresses = free_addresses(2 * members)?;
        let (clients, peers) = addresses.split_at(members);
        let named_peers: Vec<_> =
            peers.iter().enumerate().map(|(id, peer)| format!("m{id}=http://{peer}")).collect();
        for (id, (client, peer)) in clients.iter().zip(peers).enumerate() {
            let arguments = [
                format!("--name=m{id}"),
                format!("--data-dir=m{id}"),
                format!("--initial-cluster={}", named_peers.join(",")),
                format!("--listen-client-urls=http://{client}"),
                format!("--advertise-client-urls=http://{client}"),
                format!("--listen-peer-urls=http://{peer}"),
                format!("--initial-advertise-peer-urls=http://{peer}"),
            ];
            servers.start(program, &arguments)?;
        }
        let mut connections = Vec::new();
        for client in clients {
            let connect = async || {
                let mut connection = Connection::open(client, "etcdserverpb").await?;
                connection
                    .call::<Empty>("KV/Put", PutRequest { key: "ready".into(), ..PutRequest::default() })
                    .await?;
                Ok(connection)
            };
            connections.push(once_started(connect).await?);
        }
        Ok(Self { servers, connections })
    }

    /// The members take turns, as with etcd's Go client.
    fn connection(&self, number: usize) -> Connection {
        self.connections[number % self.connections.len()].clone()
    }

    async fn watch(&self, create_requests: Vec<WatchCreateRequest>) -> Result<Answers, Failure> {
        let requests: Vec<_> = create_requests
            .into_iter()
            .map(|create| WatchRequest { create_request: Some(create), ..WatchRequest::default() })
            .collect();
        let mut answers = self.connection(0).begin("Watch/Watch", &requests).await?;
        for _ in &requests {
            let response: WatchResponse = answers.next().await?;
            if !response.created || response.canceled {
                return Err(format!("a watch was not created: {response:?}").into());
            }
        }
        Ok(answers)
    }
}

/// The objects with one prefix.
#[derive(Clone, Copy)]
struct Kind {
    name: &'static str,
    count: usize,
    value_bytes: usize,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Pages {
    FromOneMember,
    Rotating,
}

impl Kind {
    fn key(self, number: usize) -> Bytes {
        format!("/registry/{}/default/object-{number:09}", self.name).into()
    }

    fn all(self) -> RangeRequest {
        let key = format!("/registry/{}/", self.name).into();
        let range_end = format!("/registry/{}0", self.name).into();
        RangeRequest { key, range_end, ..RangeRequest::default() }
    }

    fn put(self, number: usize) -> PutRequest {
        PutRequest {
            key: self.key(number),
            value: vec![b'v'; self.value_bytes].into(),
            ..PutRequest::default()
        }
    }

    /// Creates all objects, and returns their revisions.
    async fn fill(self, cluster: &Cluster) -> Result<Vec<Cell<i64>>, Failure> {
        const PER_TXN: usize = 10;
        let revisions = vec![Cell::new(0); self.count];
        let write = async |txn: usize| {
            let numbers = txn * PER_TXN..self.count.min((txn + 1) * PER_TXN);
            let success = numbers.clone().map(|number| self.put(number).into()).collect();
            let request = TxnRequest { success, ..TxnRequest::default() };
            let response: TxnResponse = cluster.connection(txn).call("KV/Txn", request).await?;
            let revision = response.header.ok_or("a response has no header")?.revision;
            revisions[numbers].iter().for_each(|of_object| of_object.set(revision));
            Ok(())
        };
        concurrently(self.count.div_ceil(PER_TXN), write).await?;
        Ok(revisions)
    }

    /// Updates each object if it still has its revision, as Kubernetes does.
    async fn update_all(self, cluster: &Cluster, revisions: &[Cell<i64>]) -> Result<(), Failure> {
        let update = async |turn: usize| {
            let number = scattered(turn, self.count);
            let compare = Compare {
                key: self.key(number),
                target: CompareTarget::Mod.into(),
                mod_revision: revisions[number].get().into(),
                ..Compare::default()
            };
            let request = TxnRequest {
                compare: vec![compare],
                success: vec![self.put(number).into()],
                failure: vec![RangeRequest { key: self.key(number), ..RangeRequest::default() }.into()],
            };
            let response: TxnResponse = cluster.connection(turn).call("KV/Txn", request).await?;
            if !response.succeeded {
                return Err("an update had a conflict".into());
            }
            revisions[number].set(response.header.ok_or("a response has no header")?.revision);
            Ok(())
        };
        concurrently(self.count, update).await
    }

    /// Reads all objects in pages at one revision, and returns that.
    async fn list(self, cluster: &Cluster, pages: Pages) -> Result<i64, Failure> {
        let mut request = RangeRequest { limit: PAGE_KEYS, ..self.all() };
        let mut listed = 0;
        for page in 0.. {
            let member = if pages == Pages::Rotating { page } else { 0 };
            let response: RangeResponse =
                cluster.connection(member).call("KV/Range", request.clone()).await?;
            if request.revision == 0 {
                request.revision = response.header.ok_or("a response has no header")?.revision;
            }
            listed += response.kvs.len();
            let Some(last) = response.kvs.last().filter(|_| response.more) else { break };
            request.key = [&last.key[..], &[0]].concat().into();
        }
        if listed != self.count {
            return Err(format!("a list has {listed} keys instead of {}", self.count).into());
        }
        Ok(request.revision)
    }

    async fn watch_with_prev_kv(self, cluster: &Cluster) -> Result<Answers, Failure> {
        let RangeRequest { key, range_end, .. } = self.all();
        cluster
            .watch(vec![WatchCreateRequest {
                key,
                range_end,
                prev_kv: true,
                ..WatchCreateRequest::default()
            }])
            .await
    }

    /// Runs [`update_all`](Self::update_all), and reads its events.
    async fn update_and_watch(
        self,
        cluster: &Cluster,
        revisions: &[Cell<i64>],
        watch: &mut Answers,
    ) -> Result<(), Failure> {
        let watching = async {
            let mut events = 0;
            while events < self.count {
                let response: WatchResponse = watch.next().await?;
                if response.canceled || response.events.iter().any(|event| event.prev_kv.is_none()) {
                    return Err("a watcher has missed something".into());
                }
                events += response.events.len();
            }
            Ok(())
        };
        tokio::try_join!(self.update_all(cluster, revisions), watching).map(drop)
    }
}

/// Overwrites random keys of a single member.
#[derive(Clone, Copy)]
pub(crate) struct Puts {
    pub(crate) keys: usize,
    pub(crate) value_bytes: usize,
    /// How many watchers have other keys.
    pub(crate) watchers: usize,
}

impl Puts {
    pub(crate) const SMALL: Self = Self { keys: 5_000, value_bytes: 240, watchers: 0 };

    pub(crate) async fn measure(self, program: &Path) -> Result<f64, Failure> {
        let cluster = Cluster::start(program, 1).await?;
        let kind = Kind { name: "data", count: self.keys, value_bytes: self.value_bytes };
        kind.fill(&cluster).await?;
        let watcher = |number| WatchCreateRequest {
            key: format!("/other/{number}/").into(),
            range_end: format!("/other/{number}0").into(),
            ..WatchCreateRequest::default()
        };
        let mut watches = Vec::new();
        for first in (0..self.watchers).step_by(100) {
            watches
                .push(cluster.watch((first..self.watchers.min(first + 100)).map(watcher).collect()).await?);
        }
        let put = async |number| {
            let request = kind.put(scattered(number, self.keys));
            cluster.connection(0).call::<Empty>("KV/Put", request).await.map(drop)
        };
        cluster.servers.meter().cost_of(PUTS, concurrently(PUTS, put)).await
    }
}

/// The cost of each key in a paged list on three members.
pub(crate) async fn list(program: &Path, keys: usize, pages: Pages) -> Result<f64, Failure> {
    let cluster = Cluster::start(program, 3).await?;
    let kind = Kind { name: "data", count: keys, value_bytes: 300 };
    kind.fill(&cluster).await?;
    let lists = LISTED_KEYS.div_ceil(keys);
    let listing = async {
        for _ in 0..lists {
            // Each list has a revision of its own, so that it finds no counts of the one before.
            cluster.connection(0).call::<Empty>("KV/Put", kind.put(0)).await?;
            kind.list(&cluster, pages).await?;
        }
        Ok(())
    };
    cluster.servers.meter().cost_of(lists * keys, listing).await
}

/// The cost of the Kubernetes mix on three members, for each of its updates.
pub(crate) async fn kubernetes(program: &Path) -> Result<f64, Failure> {
    let cluster = Cluster::start(program, 3).await?;
    let lease_revisions = LEASES.fill(&cluster).await?;
    let pod_revisions = PODS.fill(&cluster).await?;
    let mut listed_at = PODS.list(&cluster, Pages::Rotating).await?;
    let mut lease_watch = LEASES.watch_with_prev_kv(&cluster).await?;
    let mut pod_watch = PODS.watch_with_prev_kv(&cluster).await?;
    let mix = async {
        for _ in 0..MIX_ROUNDS {
            tokio::try_join!(
                LEASES.update_and_watch(&cluster, &lease_revisions, &mut lease_watch),
                PODS.update_and_watch(&cluster, &pod_revisions, &mut pod_watch),
            )?;
            let compaction = CompactionRequest { revision: listed_at, physical: true };
            cluster.connection(0).call::<Empty>("KV/Compact", compaction).await?;
            listed_at = PODS.list(&cluster, Pages::Rotating).await?;
        }
        Ok(())
    };
    cluster.servers.meter().cost_of(MIX_ROUNDS * (LEASES.count + PODS.count), mix).await
}
