//! A node with everything but a core: a real server and network, and a `RaftServer` that notes what reaches
//! it.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use axum::Router;
use axum::routing::{get, post};
use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use openraft_adapters::{
    AppendEntriesRequest, Entry, EntryPayload, EntryRange, FormReply, FormRequest, FormationServer, Identity,
    IdentityStore, JoinReply, JoinRequest, JoinServer, LogPart, RaftNetwork, RaftNetworkFactory, RaftServer,
    ReadLogRequest, ReadSnapshotRequest, ServerError, SnapshotHeaderOf, SnapshotPart, SnapshotReplyOf,
    SnapshotSink, StorageError,
};
use openraft_engine::{
    AppendHeader, AppendReply, AppendResult, BasicNode, ClusterId, ClusterVersion, HeartbeatReply,
    HeartbeatRequest, LogId, ReadIndexReply, ReadIndexRequest, Replica, SnapshotMeta, StoreId,
    TimeoutNowReply, TimeoutNowRequest, Vote, VoteReply, VoteRequest,
};
use openraft_network_http::{
    HttpNetwork, HttpOptions, RaftSlot, ServerLimits, ServerParts, SnapshotLimits, SnapshotTransfers, Tls,
    serve, serve_with_tls,
};
use tokio::net::TcpListener;
use tokio::sync::{Notify, oneshot, watch};
use tokio::task::JoinHandle;

openraft_adapters::declare_raft_types!(pub(crate) T: D = String);

/// A time limit that no passing test reaches.
pub(crate) const LONG: Duration = Duration::from_secs(60);

pub(crate) fn replica(node_id: u64) -> Replica<u64> {
    Replica { node_id, store_id: StoreId(u128::from(node_id) * 1000) }
}

pub(crate) struct FakeIdentity(pub(crate) Mutex<Identity<u64>>);

pub(crate) fn identity(node_id: u64) -> Arc<FakeIdentity> {
    Arc::new(FakeIdentity(Mutex::new(Identity {
        replica: replica(node_id),
        cluster_name: "test".to_owned(),
        cluster_id: Some(ClusterId(42)),
    })))
}

#[async_trait]
impl IdentityStore<T> for FakeIdentity {
    fn identity(&self) -> Identity<u64> {
        self.0.lock().unwrap().clone()
    }

    async fn record_peer(&self, peer: Replica<u64>) -> Result<Replica<u64>, StorageError> {
        Ok(peer)
    }

    async fn record_cluster(&self, cluster_id: ClusterId) -> Result<(), StorageError> {
        self.0.lock().unwrap().cluster_id = Some(cluster_id);
        Ok(())
    }
}

/// What reached the node.
#[derive(Default)]
pub(crate) struct FakeRaft {
    pub(crate) node_id: u64,
    /// The first index of each append, in the order of the calls.
    pub(crate) appends: Mutex<Vec<u64>>,
    /// While true, appends are not answered.
    pub(crate) hold_appends: watch::Sender<bool>,
    /// While true, votes are not answered.
    pub(crate) hold_votes: watch::Sender<bool>,
    pub(crate) overloaded: AtomicBool,
    /// What the sinks have written.
    pub(crate) written: Arc<Mutex<Vec<u8>>>,
    /// The content of the last snapshot that was finished.
    pub(crate) snapshot: Mutex<Option<Vec<u8>>>,
    /// How many sinks were opened.
    pub(crate) sinks: AtomicUsize,
    pub(crate) refuse_snapshots: AtomicBool,
    pub(crate) disk_full: AtomicBool,
    /// While true, the sinks write nothing.
    pub(crate) hold_writes: watch::Sender<bool>,
    /// While true, no snapshot is installed.
    pub(crate) hold_installs: watch::Sender<bool>,
    /// The term of a later vote that this node has given; 0 if there is none.
    pub(crate) outvoted: watch::Sender<u64>,
    pub(crate) aborted: Arc<Notify>,
    /// The version of the cluster.
    pub(crate) version: AtomicU16,
}

impl RaftServer<T> for FakeRaft {
    fn cluster_version(&self) -> ClusterVersion {
        ClusterVersion(self.version.load(Ordering::SeqCst))
    }

    fn append_entries(
        &self,
        request: AppendEntriesRequest<T>,
    ) -> BoxFuture<'static, Result<AppendReply<u64>, ServerError>> {
        self.appends.lock().unwrap().push(request.entries.first_index().unwrap_or_default());
        let mut hold = self.hold_appends.subscribe();
        let reply = AppendReply {
            from: replica(self.node_id),
            vote: request.header.vote,
            position: request.header.position,
            result: AppendResult::Matched(request.entries.last_log_id()),
            promised: Default::default(),
        };
        let overloaded = self.overloaded.load(Ordering::SeqCst);
        async move {
            let _ = hold.wait_for(|held| !held).await;
            if overloaded { Err(ServerError::Overloaded) } else { Ok(reply) }
        }
        .boxed()
    }

    /// The log begins with the entry 10 and ends with 19.
    fn read_log(&self, request: ReadLogRequest<u64>) -> BoxFuture<'static, Result<LogPart<T>, ServerError>> {
        let answer = match request.indexes.start {
            0..10 => LogPart::Purged,
            10..20 => {
                let indexes = request.indexes.start..request.indexes.end.min(20);
                let entry =
                    |index| Entry::new(LogId::new(1, 1, index), EntryPayload::Normal("x".repeat(100_000)));
                LogPart::Entries(EntryRange::from_entries(indexes.map(entry).collect()))
            }
            _ => LogPart::Missing,
        };
        async move { Ok(answer) }.boxed()
    }

    /// The snapshot covers 20 entries and has 2 MB.
    fn read_snapshot(
        &self,
        request: ReadSnapshotRequest<u64>,
    ) -> BoxFuture<'static, Result<Option<SnapshotPart<T>>, ServerError>> {
        let bytes = (2_000_000 - request.offset).min(request.max_bytes);
        let meta = SnapshotMeta { last_log_id: Some(LogId::new(1, 1, 19)), ..SnapshotMeta::default() };
        let part = SnapshotPart { meta, length: 2_000_000, content: vec![9; bytes as usize].into() };
        async move { Ok((request.covers <= 20).then_some(part)) }.boxed()
    }

    fn heartbeat(
        &self,
        request: HeartbeatRequest<u64>,
    ) -> BoxFuture<'static, Result<HeartbeatReply<u64>, ServerError>> {
        let HeartbeatRequest { vote, position, .. } = request;
        let reply = HeartbeatReply {
            from: replica(self.node_id),
            vote,
            position,
            accepted: true,
            ..Default::default()
        };
        async move { Ok(reply) }.boxed()
    }

    fn timeout_now(
        &self,
        request: TimeoutNowRequest<u64>,
    ) -> BoxFuture<'static, Result<TimeoutNowReply<u64>, ServerError>> {
        let reply = TimeoutNowReply { from: replica(self.node_id), vote: request.vote, accepted: true };
        async move { Ok(reply) }.boxed()
    }

    fn read_index(
        &self,
        _request: ReadIndexRequest<u64>,
    ) -> BoxFuture<'static, Result<ReadIndexReply<u64>, ServerError>> {
        let reply = ReadIndexReply { from: replica(self.node_id), result: Ok(LogId::new(1, 1, 9)) };
        async move { Ok(reply) }.boxed()
    }

    fn vote(&self, request: VoteRequest<u64>) -> BoxFuture<'static, Result<VoteReply<u64>, ServerError>> {
        let reply = VoteReply {
            pre_vote: false,
            from: replica(self.node_id),
            vote: request.vote,
            granted: true,
            last_log_id: Some(LogId::new(1, 1, 9)),
            ..Default::default()
        };
        let mut hold = self.hold_votes.subscribe();
        async move {
            let _ = hold.wait_for(|held| !held).await;
            Ok(reply)
        }
        .boxed()
    }

    fn begin_snapshot(
        &self,
        _header: SnapshotHeaderOf<T>,
    ) -> BoxFuture<'static, Result<Box<dyn SnapshotSink>, ServerError>> {
        let refuse = self.refuse_snapshots.load(Ordering::SeqCst);
        self.sinks.fetch_add(1, Ordering::SeqCst);
        self.written.lock().unwrap().clear();
        let sink = FakeSink {
            written: self.written.clone(),
            disk_full: self.disk_full.load(Ordering::SeqCst),
            hold: self.hold_writes.clone(),
            aborted: self.aborted.clone(),
        };
        async move {
            if refuse {
                return Err(ServerError::Refused("no snapshot wanted".to_owned()));
            }
            Ok(Box::new(sink) as Box<dyn SnapshotSink>)
        }
        .boxed()
    }

    fn outvoted(&self, vote: Vote<u64>) -> BoxFuture<'static, ()> {
        let mut term = self.outvoted.subscribe();
        async move {
            let _ = term.wait_for(|term| *term > vote.term).await;
        }
        .boxed()
    }

    fn finish_snapshot(
        &self,
        header: SnapshotHeaderOf<T>,
        sink: Box<dyn SnapshotSink>,
    ) -> BoxFuture<'static, Result<SnapshotReplyOf<T>, ServerError>> {
        *self.snapshot.lock().unwrap() = Some(std::mem::take(&mut *self.written.lock().unwrap()));
        drop(sink);
        let reply = SnapshotReplyOf::<T> {
            from: replica(self.node_id),
            vote: header.vote,
            position: header.position,
            result: AppendResult::Matched(header.meta.last_log_id),
        };
        let mut hold = self.hold_installs.subscribe();
        async move {
            let _ = hold.wait_for(|held| !held).await;
            Ok(reply)
        }
        .boxed()
    }
}

struct FakeSink {
    written: Arc<Mutex<Vec<u8>>>,
    disk_full: bool,
    hold: watch::Sender<bool>,
    aborted: Arc<Notify>,
}

#[async_trait]
impl SnapshotSink for FakeSink {
    async fn write_at(&mut self, offset: u64, chunk: Bytes) -> Result<(), StorageError> {
        let _ = self.hold.subscribe().wait_for(|held| !held).await;
        let mut written = self.written.lock().unwrap();
        assert_eq!(offset, written.len() as u64);
        if self.disk_full {
            return Err(StorageError::message("writing a snapshot", "no space left"));
        }
        written.extend_from_slice(&chunk);
        Ok(())
    }

    async fn finish(self: Box<Self>) -> Result<(), StorageError> {
        Ok(())
    }

    async fn abort(self: Box<Self>) {
        self.aborted.notify_one();
    }
}

/// What every node says it has recorded.
pub(crate) fn known() -> BTreeMap<u64, StoreId> {
    (1..=3).map(|id| (id, replica(id).store_id)).collect()
}

struct FakeFormation;

#[async_trait]
impl FormationServer<T> for FakeFormation {
    async fn form(&self, request: FormRequest<u64>) -> FormReply<u64> {
        if request.cluster_name == "test" {
            FormReply::Recorded { from: replica(request.to), known: known() }
        } else {
            FormReply::Refused { reason: "another name".to_owned() }
        }
    }
}

#[async_trait]
impl JoinServer<T> for FakeFormation {
    async fn join(&self, request: JoinRequest<u64, BasicNode>) -> JoinReply<BasicNode> {
        JoinReply::AskLeader { node: request.node }
    }
}

/// A node that serves on a port of its own.
pub(crate) struct TestNode {
    pub(crate) addr: SocketAddr,
    /// The cores, by group.
    pub(crate) cores: RaftSlot<T>,
    pub(crate) raft: Arc<FakeRaft>,
    pub(crate) transfers: SnapshotTransfers,
    /// Answers of the application's route `/slow` wait for this.
    pub(crate) slow: Arc<Notify>,
    /// Told when a request for `/slow` has come.
    pub(crate) slow_came: Arc<Notify>,
    stop: Option<oneshot::Sender<()>>,
    task: JoinHandle<()>,
}

/// Short times, so that tests of timeouts are quick.
pub(crate) fn limits() -> ServerLimits {
    ServerLimits { drain_timeout: LONG, ..ServerLimits::default() }
}

pub(crate) async fn listener() -> TcpListener {
    TcpListener::bind("127.0.0.1:0").await.unwrap()
}

/// Node `node_id` with its core running.
pub(crate) async fn node(node_id: u64) -> TestNode {
    start(listener().await, identity(node_id), true, limits())
}

/// Node `node_id` with these limits for the snapshots that it receives.
pub(crate) async fn node_with(node_id: u64, snapshots: SnapshotLimits) -> TestNode {
    let transfers = SnapshotTransfers::new(snapshots);
    start_with(listener().await, identity(node_id), true, limits(), None, transfers)
}

pub(crate) fn start(
    listener: TcpListener,
    identity: Arc<FakeIdentity>,
    running: bool,
    limits: ServerLimits,
) -> TestNode {
    start_with(listener, identity, running, limits, None, SnapshotTransfers::default())
}

pub(crate) fn start_with_tls(
    listener: TcpListener,
    identity: Arc<FakeIdentity>,
    running: bool,
    limits: ServerLimits,
    tls: Option<Tls>,
) -> TestNode {
    start_with(listener, identity, running, limits, tls, SnapshotTransfers::default())
}

fn start_with(
    listener: TcpListener,
    identity: Arc<FakeIdentity>,
    running: bool,
    limits: ServerLimits,
    tls: Option<Tls>,
    transfers: SnapshotTransfers,
) -> TestNode {
    let node_id = identity.identity().replica.node_id;
    let raft = Arc::new(FakeRaft { node_id, ..FakeRaft::default() });
    let slot = RaftSlot::with_transfers(transfers.clone());
    if running {
        assert!(slot.set(raft.clone()));
    }
    let (slow, slow_came) = (Arc::new(Notify::new()), Arc::new(Notify::new()));
    let (wait, came) = (slow.clone(), slow_came.clone());
    let app = Router::new()
        .route("/hello", get(|| async { "hello" }))
        .route("/echo", post(|body: Bytes| async { body }))
        .route(
            "/slow",
            get(|| async move {
                came.notify_one();
                wait.notified().await;
                "at last"
            }),
        );
    let parts = ServerParts {
        identity,
        raft: slot.clone(),
        formation: Arc::new(FakeFormation),
        join: Arc::new(FakeFormation),
        app,
        limits,
    };
    let addr = listener.local_addr().unwrap();
    let (stop, stopped) = oneshot::channel();
    let stopped = async {
        let _ = stopped.await;
    };
    let task = match tls {
        None => tokio::spawn(serve(listener, parts, stopped)),
        tls => tokio::spawn(serve_with_tls(listener, parts, tls, stopped)),
    };
    TestNode { addr, cores: slot, raft, transfers, slow, slow_came, stop: Some(stop), task }
}

impl TestNode {
    /// The network from node 1 to this node.
    pub(crate) fn network(&self) -> Arc<dyn RaftNetwork<T>> {
        network_from(identity(1), self.raft.node_id, self.addr, HttpOptions::default())
    }

    pub(crate) fn begin_stop(&mut self) {
        self.stop.take().unwrap().send(()).unwrap();
    }

    pub(crate) async fn stopped(self) {
        self.task.await.unwrap();
    }
}

pub(crate) fn network_from(
    identity: Arc<FakeIdentity>,
    target: u64,
    addr: SocketAddr,
    options: HttpOptions,
) -> Arc<dyn RaftNetwork<T>> {
    HttpNetwork::<T>::new(identity, options).network(target, &BasicNode::new(addr.to_string()))
}

pub(crate) fn heartbeat(position: u64) -> HeartbeatRequest<u64> {
    HeartbeatRequest {
        from: replica(1),
        vote: Vote::new_committed(1, 1),
        committed: None,
        position,
        ..Default::default()
    }
}

/// An append of one entry of about `bytes` bytes at `index`.
pub(crate) fn append(index: u64, bytes: usize) -> AppendEntriesRequest<T> {
    let entry = Entry::new(LogId::new(1, 1, index), EntryPayload::Normal("x".repeat(bytes)));
    AppendEntriesRequest {
        header: AppendHeader {
            from: replica(1),
            vote: Vote::new_committed(1, 1),
            prev_log_id: None,
            committed: None,
            position: index,
            ..Default::default()
        },
        entries: EntryRange::from_entries(vec![entry]),
    }
}
