//! The process of the neighbours: two nodes whose cores accept every append at once, and the servers of
//! [`bare`].

use std::io::{Read, Write};
use std::path::Path;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use http_body_util::Full;
use hyper::Response;
use hyper::body::Incoming;
use openraft_adapters::memory::MemIdentity;
use openraft_adapters::{
    AppendEntriesRequest, FormReply, FormRequest, FormationServer, Identity, JoinReply, JoinRequest,
    JoinServer, RaftServer, ServerError, SnapshotHeaderOf, SnapshotReplyOf, SnapshotSink,
};
use openraft_engine::{
    AppendReply, AppendResult, BasicNode, ClusterId, HeartbeatReply, HeartbeatRequest, ReadIndexReply,
    ReadIndexRequest, Replica, StoreId, TimeoutNowReply, TimeoutNowRequest, VoteReply, VoteRequest,
};
use openraft_network_http::{RaftSlot, ServerLimits, ServerParts, serve_with_tls};
use tokio::net::TcpListener;

use super::{Addresses, NEIGHBOURS, bare, open_certificate};

openraft_adapters::declare_raft_types!(
    /// Entries with text.
    pub T: D = String
);

/// The replica of a node.
pub fn replica(node_id: u64) -> Replica<u64> {
    Replica { node_id, store_id: StoreId(u128::from(node_id)) }
}

/// The identity of the node with this id, in the one cluster of the benchmark.
pub fn identity(node_id: u64) -> Arc<MemIdentity<T>> {
    let (cluster_name, cluster_id) = ("bench".to_owned(), Some(ClusterId(1)));
    Arc::new(MemIdentity::new(Identity { replica: replica(node_id), cluster_name, cluster_id }))
}

/// A core that acknowledges every append, and supports no other message.
struct Accepts(u64);

type Answer<T> = BoxFuture<'static, Result<T, ServerError>>;

fn only_appends<T: Send + 'static>() -> Answer<T> {
    async { Err(ServerError::Refused("the benchmark sends only appends".to_owned())) }.boxed()
}

impl RaftServer<T> for Accepts {
    fn append_entries(&self, request: AppendEntriesRequest<T>) -> Answer<AppendReply<u64>> {
        let reply = AppendReply {
            from: replica(self.0),
            vote: request.header.vote,
            position: request.header.position,
            result: AppendResult::Matched(request.entries.last_log_id()),
            promised: Default::default(),
        };
        async move { Ok(reply) }.boxed()
    }

    fn heartbeat(&self, _: HeartbeatRequest<u64>) -> Answer<HeartbeatReply<u64>> {
        only_appends()
    }

    fn vote(&self, _: VoteRequest<u64>) -> Answer<VoteReply<u64>> {
        only_appends()
    }

    fn timeout_now(&self, _: TimeoutNowRequest<u64>) -> Answer<TimeoutNowReply<u64>> {
        only_appends()
    }

    fn read_index(&self, _: ReadIndexRequest<u64>) -> Answer<ReadIndexReply<u64>> {
        only_appends()
    }

    fn begin_snapshot(&self, _: SnapshotHeaderOf<T>) -> Answer<Box<dyn SnapshotSink>> {
        only_appends()
    }

    fn finish_snapshot(
        &self,
        _: SnapshotHeaderOf<T>,
        _: Box<dyn SnapshotSink>,
    ) -> Answer<SnapshotReplyOf<T>> {
        only_appends()
    }
}

/// Refuses requests to form or join a cluster.
struct Closed;

#[async_trait]
impl FormationServer<T> for Closed {
    async fn form(&self, _: FormRequest<u64>) -> FormReply<u64> {
        FormReply::Refused { reason: "this is a benchmark".to_owned() }
    }
}

#[async_trait]
impl JoinServer<T> for Closed {
    async fn join(&self, request: JoinRequest<u64, BasicNode>) -> JoinReply<BasicNode> {
        JoinReply::AskLeader { node: request.node }
    }
}

/// Starts everything, prints the [`Addresses`] as one line of JSON, and ends when the standard input does.
///
/// # Errors
/// If a port or a certificate cannot be used.
pub async fn run(groups: u64, payload: usize, files: &Path) -> Result<(), String> {
    let listen = async || TcpListener::bind("127.0.0.1:0").await.map_err(|e| format!("no port: {e}"));
    let at = |listener: &TcpListener| listener.local_addr().map_err(|e| e.to_string());
    let (tcp, http2) = (listen().await?, listen().await?);
    let mut addresses = Addresses { tcp: at(&tcp)?, http2: at(&http2)?, plain: Vec::new(), tls: Vec::new() };
    tokio::spawn(bare::serve_tcp(tcp, payload));
    tokio::spawn(bare::serve_http2(http2, payload));
    for id in 2..2 + NEIGHBOURS {
        let cores = RaftSlot::new();
        for group in 1..=groups {
            cores.add(group, Arc::new(Accepts(id)));
        }
        let tls = open_certificate(files)?;
        for tls in [None, Some(tls)] {
            let listener = listen().await?;
            let kind = if tls.is_some() { &mut addresses.tls } else { &mut addresses.plain };
            kind.push(at(&listener)?);
            let parts = ServerParts {
                identity: identity(id),
                raft: cores.clone(),
                formation: Arc::new(Closed),
                join: Arc::new(Closed),
                app: NoRoutes,
                limits: ServerLimits::default(),
            };
            tokio::spawn(serve_with_tls(listener, parts, tls, std::future::pending()));
        }
    }
    let line = serde_json::to_string(&addresses).map_err(|e| e.to_string())?;
    writeln!(std::io::stdout(), "{line}").map_err(|e| e.to_string())?;
    let ended = tokio::task::spawn_blocking(|| std::io::stdin().read(&mut [0]));
    ended.await.map_err(|e| e.to_string())?.map(|_| ()).map_err(|e| e.to_string())
}

/// An application without routes.
#[derive(Clone)]
struct NoRoutes;

impl tower_service::Service<hyper::Request<Incoming>> for NoRoutes {
    type Response = Response<Full<Bytes>>;
    type Error = std::convert::Infallible;
    type Future = std::future::Ready<Result<Self::Response, Self::Error>>;

    fn poll_ready(&mut self, _: &mut std::task::Context<'_>) -> std::task::Poll<Result<(), Self::Error>> {
        std::task::Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: hyper::Request<Incoming>) -> Self::Future {
        std::future::ready(Ok(Response::new(Full::default())))
    }
}
