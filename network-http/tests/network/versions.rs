//! Programs of two releases. Each sends its newest version in a header, and the cluster's version decides
//! which nodes may take part.

use std::convert::Infallible;
use std::future::ready;
use std::sync::atomic::Ordering;

use http::{Request, Response};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use openraft_adapters::{
    JoinNetwork, JoinReply, JoinRequest, RaftNetworkFactory, SnapshotHeaderOf, SnapshotReplyOf,
};
use openraft_engine::{AppendResult, BasicNode, ClusterVersion};
use openraft_network_http::frame::{FrameDecoder, Kind, encode_small};
use openraft_network_http::{HttpNetwork, HttpOptions, WIRE_VERSION};
use openraft_test_support::wait::soon;
use tokio::net::TcpListener;
use tokio::sync::mpsc;

use crate::bad_peers::{body, connect, frame, hello};
use crate::fake::{self, LONG, T, heartbeat, identity, network_from, replica};
use crate::snapshots::{header, source};

const STATED: u16 = ClusterVersion::STATED.0;

/// A version that no program knows yet.
fn newer() -> ClusterVersion {
    ClusterVersion(ClusterVersion::NEWEST.0 + 1)
}

#[tokio::test]
async fn a_program_of_release_0_1_0_takes_part_until_the_version_is_raised_and_is_then_told_why_not() {
    let node = fake::node(2).await;
    for (version, accepted) in [(ClusterVersion::FIRST.0, true), (STATED, false)] {
        node.raft.version.store(version, Ordering::SeqCst);
        // It says nothing of what it knows.
        let stream = connect(&node, "/raft/control").await;
        stream.send(hello(WIRE_VERSION, replica(1)));
        stream.send(hello(WIRE_VERSION, replica(1)));
        let frames = soon(stream.rest()).await;
        let [(Kind::HelloReply, reply)] = &frames[..] else { panic!("{frames:?}") };
        let refused = String::from_utf8_lossy(reply).contains("your binary only supports versions up to 4");
        assert_eq!(refused, !accepted, "{reply:?}");
    }
}

#[tokio::test]
async fn a_peer_shows_what_it_knows_and_gets_nothing_in_a_cluster_that_is_beyond_it() {
    let node = fake::node(2).await;
    let factory = HttpNetwork::new(identity(1), HttpOptions::default());
    let target = BasicNode::new(node.addr.to_string());
    let network = factory.network(2, &target);
    assert_eq!(network.known_version(), None);
    soon(network.heartbeat(heartbeat(1), LONG)).await.unwrap();
    assert_eq!(network.known_version(), Some(ClusterVersion::NEWEST));

    factory.use_version(newer());
    let refused = soon(factory.network(2, &target).heartbeat(heartbeat(1), LONG)).await.unwrap_err();
    assert!(refused.to_string().contains("its binary only supports versions up to"), "{refused}");
}

#[tokio::test]
async fn a_node_that_does_not_know_the_version_cannot_join() {
    let node = fake::node(2).await;
    let network = HttpNetwork::new(identity(1), HttpOptions::default());
    let target = BasicNode::new(node.addr.to_string());
    let request = JoinRequest {
        from: replica(1),
        node: BasicNode::new("127.0.0.1:1"),
        cluster_name: "test".to_owned(),
        cluster_id: None,
        promote: true,
    };
    let asked = soon(network.join(&target, request.clone())).await.unwrap();
    assert!(matches!(asked, JoinReply::AskLeader { .. }), "{asked:?}");
    node.raft.version.store(newer().0, Ordering::SeqCst);
    let refused = soon(network.join(&target, request)).await.unwrap();
    assert!(
        matches!(&refused, JoinReply::Refused { reason } if reason.contains("run the newer release")),
        "{refused:?}"
    );
}

#[tokio::test]
async fn a_snapshot_from_a_node_of_release_0_1_0_is_received_as_before() {
    let node = fake::node(2).await;
    let content = source(1_000).content;
    let stream = connect(&node, "/raft/snapshot").await;
    stream.send(hello(WIRE_VERSION, replica(1)));
    stream.send(frame(Kind::SnapshotBegin, &(header(), content.len() as u64)));
    stream.send(encode_small(0, Kind::SnapshotChunk, 0, &content));
    stream.send(frame(Kind::SnapshotEnd, &(content.len() as u64, crc32fast::hash(&content))));
    let kinds: Vec<Kind> = stream.rest().await.into_iter().map(|(kind, _)| kind).collect();
    assert_eq!(kinds, [Kind::HelloReply, Kind::SnapshotReply]);
    assert_eq!(*node.raft.snapshot.lock().unwrap(), Some(content.to_vec()));
}

#[tokio::test]
async fn a_snapshot_to_a_node_of_release_0_1_0_is_sent_as_before() {
    let listener = fake::listener().await;
    let network = network_from(identity(1), 2, listener.local_addr().unwrap(), HttpOptions::default());
    let (reply, kinds) = soon(futures::future::join(
        network.snapshot(header(), Box::new(source(1_000)), LONG),
        receive_as_release_0_1_0(listener),
    ))
    .await;
    assert_eq!(reply.unwrap().result, AppendResult::Matched(header().meta.last_log_id));
    assert_eq!(kinds, [Kind::Hello, Kind::SnapshotBegin, Kind::SnapshotChunk, Kind::SnapshotEnd]);
}

/// Receives a snapshot as node 2. Returns the kinds of the frames that have come.
async fn receive_as_release_0_1_0(listener: TcpListener) -> Vec<Kind> {
    let (seen, mut kinds) = mpsc::unbounded_channel();
    let service = service_fn(move |request: Request<Incoming>| {
        let (answers, response) = body();
        let (mut request, seen) = (request.into_body(), seen.clone());
        tokio::spawn(async move {
            let mut decoder = FrameDecoder::new(100_000);
            while let Some(Ok(piece)) = request.frame().await {
                let mut bytes = piece.into_data().unwrap_or_default();
                while let Some(frame) = decoder.decode(&mut bytes).unwrap() {
                    let answer = match frame.kind {
                        Kind::Hello => accepted(),
                        Kind::SnapshotEnd => installed(),
                        _ => Default::default(),
                    };
                    seen.send(frame.kind).unwrap();
                    answers.send(answer).unwrap();
                }
            }
        });
        ready(Ok::<_, Infallible>(Response::new(response)))
    });
    let (tcp, _) = listener.accept().await.unwrap();
    let _ = http2::Builder::new(TokioExecutor::new()).serve_connection(TokioIo::new(tcp), service).await;
    let mut all = Vec::new();
    while let Ok(kind) = kinds.try_recv() {
        all.push(kind);
    }
    all
}

/// The answer to the hello: variant 1 of its type.
fn accepted() -> bytes::Bytes {
    let reply = postcard::to_vec(&(1u8, replica(2))).unwrap();
    encode_small(0, Kind::HelloReply, 0, &[&WIRE_VERSION.to_le_bytes(), &reply[..]].concat())
}

fn installed() -> bytes::Bytes {
    let SnapshotHeaderOf::<T> { vote, position, meta, .. } = header();
    let result = AppendResult::Matched(meta.last_log_id);
    frame(Kind::SnapshotReply, &SnapshotReplyOf::<T> { from: replica(2), vote, position, result })
}
