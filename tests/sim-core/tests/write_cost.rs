//! Counts the wake-ups and messages of a write, so that they cannot grow unnoticed. Three nodes run on one thread and on
//! virtual time, so the counts do not depend on the machine. `benches/write-cost.sh` counts instructions in the same runs.
#![allow(clippy::disallowed_methods)] // This is the clock and the spawner of the nodes.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{StreamExt, stream};
use openraft_adapters::memory::{MemApp, MemGroups, MemRouter, MemStateMachine};
use openraft_adapters::{
    AppendEntriesRequest, Clock, Env, GroupServer, LogIdOf, MailboxMap, RaftServer, ServerError,
    SnapshotHeaderOf, SnapshotReplyOf, SnapshotSink, Spawn, TaskHandle, declare_raft_types,
};
use openraft_core::Raft;
use openraft_engine::{
    AppendReply, BasicNode, ClusterVersion, HeartbeatReply, HeartbeatRequest, ReadIndexReply,
    ReadIndexRequest, TimeoutNowReply, TimeoutNowRequest, Timestamp, VoteReply, VoteRequest,
};
use openraft_multi::{MultiParts, MultiRaft};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::Semaphore;
use tokio::time::Instant;

/// A count may differ by this share from the one in its test. If it has fallen, correct the test and
/// `docs/performance.md`.
const TOLERANCE: f64 = 0.05;

#[test]
fn a_one_group_with_64_clients() {
    let load =
        Load { groups: 1, clients: 64, per_second: 640_000, heartbeats_per_second: 1_000, seconds: 0.1 };
    load.costs(Cost { cores: 0.06, follower_tasks: 0.04, appends: 0.02, heartbeats: 0.0 });
}

#[test]
fn b_one_group_with_one_client() {
    let load = Load { groups: 1, clients: 1, per_second: 30_000, heartbeats_per_second: 1_000, seconds: 0.1 };
    load.costs(Cost { cores: 3.2, follower_tasks: 2.1, appends: 1.03, heartbeats: 0.03 });
}

#[test]
fn c_groups_with_30_writes_a_second() {
    let load =
        Load { groups: 1_000, clients: 64, per_second: 30_000, heartbeats_per_second: 1_000, seconds: 1.0 };
    load.costs(Cost { cores: 4.7, follower_tasks: 3.2, appends: 1.41, heartbeats: 0.2 });
}

/// The limit on heartbeats falls with the rate, so this stands for a busy node with 10,000 groups.
#[test]
fn d_groups_with_3_writes_a_second() {
    let load =
        Load { groups: 1_000, clients: 64, per_second: 3_000, heartbeats_per_second: 100, seconds: 2.0 };
    load.costs(Cost { cores: 10.0, follower_tasks: 11.3, appends: 1.95, heartbeats: 2.84 });
}

/// And this for one with 100,000.
#[test]
fn e_groups_with_a_write_in_3_seconds() {
    let load = Load { groups: 1_000, clients: 64, per_second: 300, heartbeats_per_second: 10, seconds: 3.0 };
    load.costs(Cost { cores: 11.9, follower_tasks: 15.9, appends: 2.0, heartbeats: 3.9 });
}

/// Clients write 16 bytes to groups that they draw at random.
struct Load {
    groups: u64,
    clients: u64,
    per_second: u64,
    heartbeats_per_second: u32,
    /// So long it runs before the count, and then during it.
    seconds: f64,
}

/// For one write, on three replicas together.
#[derive(Debug)]
struct Cost {
    /// How often these tasks wake.
    cores: f64,
    follower_tasks: f64,
    appends: f64,
    /// With notices of commits and requests to rest.
    heartbeats: f64,
}

impl Load {
    fn costs(self, expected: Cost) {
        let runtime = Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        let bench = runtime.block_on(Bench::start(&self));
        runtime.block_on(bench.write(&self));
        let counters = &bench.counters;
        let all = [&counters.cores, &counters.follower_tasks, &counters.appends, &counters.heartbeats];
        all.iter().for_each(|counter| counter.store(0, Relaxed));
        let writes = counted_writes(&runtime, &bench, &self);
        let found = all.map(|counter| counter.load(Relaxed) as f64 / writes as f64);
        let [cores, follower_tasks, appends, heartbeats] = found;
        println!("{writes} writes, each with {:.2?}", Cost { cores, follower_tasks, appends, heartbeats });
        let fits =
            |(found, expected): (&f64, f64)| (found - expected).abs() <= (TOLERANCE * expected).max(0.01);
        let Cost { cores, follower_tasks, appends, heartbeats } = expected;
        assert!(
            found.iter().zip([cores, follower_tasks, appends, heartbeats]).all(fits),
            "it was {expected:?}"
        );
    }
}

/// Callgrind counts while this function runs.
#[inline(never)]
fn counted_writes(runtime: &Runtime, bench: &Bench, load: &Load) -> u64 {
    runtime.block_on(bench.write(load))
}

declare_raft_types!(Types: D = Vec<u8>);

#[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
struct Count(u64);

impl MemApp<Types> for Count {
    fn apply(&mut self, _: LogIdOf<Types>, _: &Vec<u8>) {
        self.0 += 1;
    }
}

#[derive(Default)]
struct Counters {
    cores: AtomicU64,
    follower_tasks: AtomicU64,
    other_tasks: AtomicU64,
    appends: AtomicU64,
    heartbeats: AtomicU64,
}

struct Bench {
    _nodes: Vec<MultiRaft<Types>>,
    counters: Arc<Counters>,
    /// A permit for each write that is due, and one for each that is done.
    due: Arc<Semaphore>,
    done: Arc<Semaphore>,
}

impl Bench {
    /// Returns when all groups have three voters, and rest.
    async fn start(load: &Load) -> Self {
        let (counters, router) = (Arc::<Counters>::default(), MemRouter::<Types>::new());
        let runs = Arc::new(CountingRuntime {
            origin: Instant::now(),
            runtime: Handle::current(),
            counters: counters.clone(),
        });
        let (env, mut nodes) = (Env { clock: runs.clone(), spawner: runs }, Vec::new());
        let address = |id: u64| BasicNode::new(format!("node {id}"));
        for id in 1..=3 {
            let mut parts = MultiParts::<Types>::new(
                id,
                address(id),
                Arc::new(MemGroups::new(id)),
                Arc::new(router.factory(id, env.clone())),
                Arc::new(Counting(router.mailboxes(id, address(id)), counters.clone())),
                Box::new(|_, _| Box::new(MemStateMachine::<Types, Count>::new())),
            );
            (parts.env, parts.heartbeats_per_second) = (env.clone(), load.heartbeats_per_second);
            let config = &mut parts.config;
            (config.heartbeat_interval_ms, config.stall_timeout_ms) = (100, Some(10_000));
            (config.election_timeout_min_ms, config.election_timeout_max_ms) = (500, 1_000);
            nodes.push(MultiRaft::start(parts).await.unwrap());
        }
        let create = async |group: u64| {
            let first = group % 3 + 1;
            let leader = nodes[first as usize - 1].lead(group).await.unwrap();
            for id in (1..=3).filter(|id| *id != first) {
                nodes[id as usize - 1].join(group, vec![address(first)]).await.unwrap();
                let votes = leader.wait_for_event(
                    |it| matches!(it.membership.membership.voters(), [all] if all.contains(&id)),
                );
                votes.await.unwrap();
            }
            leader
        };
        let leaders: Vec<Raft<Types>> =
            stream::iter(1..=load.groups).map(create).buffered(64).collect().await;
        tokio::time::sleep(Duration::from_secs(6)).await;
        let (leaders, [due, done]) = (Arc::new(leaders), [(); 2].map(|()| Arc::new(Semaphore::new(0))));
        for client in 0..load.clients {
            tokio::spawn(write_when_due(client, leaders.clone(), due.clone(), done.clone()));
        }
        Self { _nodes: nodes, counters, due, done }
    }

    /// In each millisecond, the clients write what is due, and all tasks run until none is ready. Returns the number of
    /// writes.
    async fn write(&self, load: &Load) -> u64 {
        let (counters, mut written) = (&self.counters, 0);
        let polls =
            || [&counters.cores, &counters.follower_tasks, &counters.other_tasks].map(|it| it.load(Relaxed));
        for millisecond in 1..=(load.seconds * 1_000.0) as u64 {
            let now = millisecond * load.per_second / 1_000 - written;
            self.due.add_permits(now as usize);
            self.done.acquire_many(now as u32).await.unwrap().forget();
            written += now;
            let mut before = None;
            while before.replace(polls()) != Some(polls()) {
                tokio::task::yield_now().await;
            }
            tokio::time::advance(Duration::from_millis(1)).await;
        }
        written
    }
}

async fn write_when_due(
    seed: u64,
    leaders: Arc<Vec<Raft<Types>>>,
    due: Arc<Semaphore>,
    done: Arc<Semaphore>,
) {
    let mut random = SmallRng::seed_from_u64(seed);
    loop {
        due.acquire().await.unwrap().forget();
        leaders[random.random_range(0..leaders.len())].client_write(vec![0; 16]).await.unwrap();
        done.add_permits(1);
    }
}

/// Tokio's virtual time, and tasks that count how often they are polled.
struct CountingRuntime {
    origin: Instant,
    runtime: Handle,
    counters: Arc<Counters>,
}

impl Clock for CountingRuntime {
    fn now(&self) -> Timestamp {
        Timestamp::from_nanos(self.origin.elapsed().as_nanos() as u64)
    }

    fn sleep_until(&self, deadline: Timestamp) -> BoxFuture<'static, ()> {
        Box::pin(tokio::time::sleep_until(self.origin + Duration::from_nanos(deadline.as_nanos())))
    }
}

impl Spawn for CountingRuntime {
    fn spawn(&self, name: &'static str, mut task: BoxFuture<'static, ()>) -> TaskHandle {
        let counter: fn(&Counters) -> &AtomicU64 = match name {
            "raft-core" => |counters| &counters.cores,
            "replication" => |counters| &counters.follower_tasks,
            _ => |counters| &counters.other_tasks,
        };
        let counters = self.counters.clone();
        let counted = poll_fn(move |context| {
            counter(&counters).fetch_add(1, Relaxed);
            task.as_mut().poll(context)
        });
        TaskHandle::new(self.runtime.spawn(counted).abort_handle())
    }
}

/// The mailboxes of a node, or one of its replicas, with a count of the messages that arrive.
struct Counting<T: ?Sized>(Arc<T>, Arc<Counters>);

impl MailboxMap<Types> for Counting<dyn MailboxMap<Types>> {
    fn open(&self, group: u64, replica: Arc<dyn RaftServer<Types>>) {
        self.0.open(group, Arc::new(Counting(replica, self.1.clone())));
    }

    fn close(&self, group: u64) {
        self.0.close(group);
    }

    fn answer_by(&self, server: Arc<dyn GroupServer<Types>>) {
        self.0.answer_by(server);
    }
}

type Answer<T> = BoxFuture<'static, Result<T, ServerError>>;

impl RaftServer<Types> for Counting<dyn RaftServer<Types>> {
    fn cluster_version(&self) -> ClusterVersion {
        self.0.cluster_version()
    }

    fn append_entries(&self, request: AppendEntriesRequest<Types>) -> Answer<AppendReply<u64>> {
        self.1.appends.fetch_add(1, Relaxed);
        self.0.append_entries(request)
    }

    fn heartbeat(&self, request: HeartbeatRequest<u64>) -> Answer<HeartbeatReply<u64>> {
        self.1.heartbeats.fetch_add(1, Relaxed);
        self.0.heartbeat(request)
    }

    fn vote(&self, request: VoteRequest<u64>) -> Answer<VoteReply<u64>> {
        self.0.vote(request)
    }

    fn timeout_now(&self, request: TimeoutNowRequest<u64>) -> Answer<TimeoutNowReply<u64>> {
        self.0.timeout_now(request)
    }

    fn read_index(&self, request: ReadIndexRequest<u64>) -> Answer<ReadIndexReply<u64>> {
        self.0.read_index(request)
    }

    fn begin_snapshot(&self, header: SnapshotHeaderOf<Types>) -> Answer<Box<dyn SnapshotSink>> {
        self.0.begin_snapshot(header)
    }

    fn finish_snapshot(
        &self,
        header: SnapshotHeaderOf<Types>,
        sink: Box<dyn SnapshotSink>,
    ) -> Answer<SnapshotReplyOf<Types>> {
        self.0.finish_snapshot(header, sink)
    }
}
