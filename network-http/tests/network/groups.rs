//! Several groups between two nodes: they share connections, and none holds up another.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::future::join_all;
use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;
use openraft_adapters::{
    AppendEntriesRequest, AppendStream, GroupNetwork, GroupQuestion, GroupReply, GroupRequest, GroupServer,
    MailboxMap, NetworkError, RaftNetwork, RaftNetworkFactory, codec,
};
use openraft_engine::{BasicNode, ClusterId, ClusterVersion, Replica, StoreId};
use openraft_network_http::{HttpNetwork, HttpOptions, KNOWN_VERSION_HEADER, WIRE_VERSION};
use openraft_test_support::wait::soon;
use tokio::io::copy_bidirectional;
use tokio::net::TcpStream;
use tokio::sync::watch;

use crate::fake::{self, FakeRaft, LONG, T, TestNode, append, heartbeat, identity, listener, replica};

/// Adds a core for `group`.
fn add_group(node: &TestNode, group: u64) -> Arc<FakeRaft> {
    let raft = Arc::new(FakeRaft { node_id: node.raft.node_id, ..FakeRaft::default() });
    assert!(node.cores.add(group, raft.clone()));
    raft
}

/// The networks of node 1 to the node at `addr`, one for each group.
fn networks(addr: impl ToString, groups: impl IntoIterator<Item = u64>) -> Vec<Arc<dyn RaftNetwork<T>>> {
    let network = HttpNetwork::<T>::new(identity(1), HttpOptions::default());
    let target = BasicNode::new(addr.to_string());
    groups.into_iter().map(|group| network.for_group(group).unwrap().network(2, &target)).collect()
}

/// Passes connections on to a node, and counts them.
struct Relay {
    addr: SocketAddr,
    open: watch::Receiver<usize>,
}

async fn relay(target: SocketAddr) -> Relay {
    let listener = listener().await;
    let addr = listener.local_addr().unwrap();
    let (count, open) = watch::channel(0);
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            let count = count.clone();
            count.send_modify(|open| *open += 1);
            tokio::spawn(async move {
                let mut server = TcpStream::connect(target).await.unwrap();
                let _ = copy_bidirectional(&mut client, &mut server).await;
                count.send_modify(|open| *open -= 1);
            });
        }
    });
    Relay { addr, open }
}

/// Sends one append and returns the position of its answer.
async fn exchange(stream: &mut Box<dyn AppendStream<T>>, request: AppendEntriesRequest<T>) -> u64 {
    stream.send(request).unwrap();
    soon(stream.recv()).await.unwrap().position
}

#[tokio::test]
async fn questions_about_groups_go_over_one_connection() {
    let node = fake::node(2).await;
    let relay = relay(node.addr).await;
    let network = HttpNetwork::<T>::new(identity(1), HttpOptions::default());
    let target = BasicNode::new(relay.addr.to_string());
    let ask = async || {
        let request = GroupRequest {
            group: 0,
            group_id: None,
            from: replica(1),
            cluster_name: "test".to_owned(),
            question: GroupQuestion::Alive { led: Vec::new() },
        };
        soon(network.ask_about_group(&target, request)).await
    };
    ask().await.unwrap();
    let mut open = relay.open.clone();
    assert_eq!(*open.borrow_and_update(), 1);
    for _ in 0..5 {
        ask().await.unwrap();
    }
    assert!(!open.has_changed().unwrap(), "no other connection was opened, and this one was not closed");
}

#[tokio::test]
async fn a_hundred_groups_share_three_connections_and_each_message_reaches_its_group() {
    let node = fake::node(2).await;
    let cores: Vec<_> = (1..=100).map(|group| add_group(&node, group)).collect();
    let relay = relay(node.addr).await;
    let networks = networks(relay.addr, 1..=100);
    let mut streams: Vec<_> = networks.iter().map(|network| network.clone().append_stream(LONG)).collect();
    for (i, stream) in streams.iter_mut().enumerate() {
        for index in 0..5 {
            stream.send(append(1000 * i as u64 + index, 100)).unwrap();
        }
    }
    join_all(
        networks.iter().map(|network| async { soon(network.heartbeat(heartbeat(1), LONG)).await.unwrap() }),
    )
    .await;
    for (i, stream) in streams.iter_mut().enumerate() {
        let expected: Vec<u64> = (0..5).map(|index| 1000 * i as u64 + index).collect();
        for position in &expected {
            assert_eq!(soon(stream.recv()).await.unwrap().position, *position);
        }
        assert_eq!(*cores[i].appends.lock().unwrap(), expected);
    }
    assert!(node.raft.appends.lock().unwrap().is_empty());
    assert_eq!(*relay.open.borrow(), 3);
}

#[tokio::test]
async fn connections_that_no_group_uses_are_closed_even_if_answers_are_missing() {
    let node = fake::node(2).await;
    node.raft.hold_appends.send_replace(true);
    let mut relay = relay(node.addr).await;
    let networks = networks(relay.addr, [0]);
    let mut stream = networks[0].clone().append_stream(LONG);
    stream.send(append(1, 10)).unwrap();
    soon(networks[0].heartbeat(heartbeat(1), LONG)).await.unwrap();
    soon(relay.open.wait_for(|open| *open == 2)).await.unwrap();
    drop(stream);
    soon(relay.open.wait_for(|open| *open == 1)).await.unwrap();
    drop(networks);
    soon(relay.open.wait_for(|open| *open == 0)).await.unwrap();
}

#[tokio::test]
async fn a_group_that_does_not_answer_breaks_only_its_own_stream() {
    let node = fake::node(2).await;
    let sick = add_group(&node, 2);
    let well = add_group(&node, 4);
    sick.hold_appends.send_replace(true);
    let networks = networks(node.addr, [2, 4]);
    let within = Duration::from_millis(300);
    let mut stuck = networks[0].clone().append_stream(within);
    let mut moving = networks[1].clone().append_stream(LONG);
    stuck.send(append(0, 10)).unwrap();
    let mut count = 0;
    let error = loop {
        tokio::select! {
            biased;
            result = stuck.recv() => break result.unwrap_err(),
            position = exchange(&mut moving, append(count, 10)) => assert_eq!(position, count),
        }
        count += 1;
    };
    assert!(matches!(error, NetworkError::Timeout { after, .. } if after == within), "{error}");
    // The answer to the first append comes now, after its stream has ended, and is ignored.
    let mut again = networks[0].clone().append_stream(LONG);
    again.send(append(7, 10)).unwrap();
    sick.hold_appends.send_replace(false);
    assert_eq!(soon(again.recv()).await.unwrap().position, 7);
    assert_eq!(*sick.appends.lock().unwrap(), [0, 7]);
    assert!(well.appends.lock().unwrap().len() as u64 >= count);
}

#[tokio::test]
async fn a_group_without_a_replica_is_refused_and_the_others_go_on() {
    let node = fake::node(2).await;
    add_group(&node, 4);
    let networks = networks(node.addr, [4, 6]);
    let mut stream = networks[0].clone().append_stream(LONG);
    assert_eq!(exchange(&mut stream, append(1, 10)).await, 1);
    let words = "it has no replica of group 6";
    let refused = soon(networks[1].heartbeat(heartbeat(1), LONG)).await.unwrap_err();
    assert!(refused.to_string().contains(words), "{refused}");
    let refused = soon(networks[1].append(append(1, 10), LONG)).await.unwrap_err();
    assert!(refused.to_string().contains(words), "{refused}");
    assert_eq!(exchange(&mut stream, append(2, 10)).await, 2);
    assert!(node.cores.remove(4));
    stream.send(append(3, 10)).unwrap();
    let refused = soon(stream.recv()).await.unwrap_err();
    assert!(refused.to_string().contains("it has no replica of group 4"), "{refused}");
}

#[tokio::test]
async fn only_the_first_group_has_the_store_of_the_directory() {
    let node = fake::node(2).await;
    let core = add_group(&node, 4);
    let networks = networks(node.addr, [0, 4]);
    let of_another_store = || {
        let mut request = append(1, 10);
        request.header.from = Replica { store_id: StoreId(77), ..replica(1) };
        request
    };
    soon(networks[1].append(of_another_store(), LONG)).await.unwrap();
    assert_eq!(*core.appends.lock().unwrap(), [1]);
    soon(networks[0].append(of_another_store(), LONG)).await.unwrap_err();
    assert!(node.raft.appends.lock().unwrap().is_empty());
}

/// Counts the questions that reach it, and answers that the group has ended.
#[derive(Default)]
struct FakeGroupServer(AtomicUsize);

const ENDED: GroupReply<BasicNode> = GroupReply::Ended { group_id: ClusterId(9) };

#[async_trait]
impl GroupServer<T> for FakeGroupServer {
    async fn answer(&self, _: GroupRequest<u64, BasicNode>) -> GroupReply<BasicNode> {
        self.0.fetch_add(1, Ordering::SeqCst);
        ENDED
    }
}

async fn node_with_group_server() -> (TestNode, Arc<FakeGroupServer>) {
    let (node, server) = (fake::node(2).await, Arc::<FakeGroupServer>::default());
    node.cores.answer_by(server.clone());
    (node, server)
}

fn still_member(cluster_name: &str) -> GroupRequest<u64, BasicNode> {
    let (cluster_name, question) = (cluster_name.to_owned(), GroupQuestion::StillMember);
    GroupRequest { group: 7, group_id: Some(ClusterId(9)), from: replica(1), cluster_name, question }
}

#[tokio::test]
async fn a_question_about_a_group_reaches_only_the_node_of_this_cluster_that_is_meant() {
    let (node, server) = node_with_group_server().await;
    let (me, address) = (identity(1), BasicNode::new(node.addr.to_string()));
    let network = HttpNetwork::<T>::new(me.clone(), HttpOptions::default());
    let error = soon(network.ask_node_about_group(3, &address, still_member("test"))).await.unwrap_err();
    assert!(error.to_string().contains("belongs to a different node"), "{error}");
    me.0.lock().unwrap().cluster_id = Some(ClusterId(43));
    let error = soon(network.ask_about_group(&address, still_member("test"))).await.unwrap_err();
    assert!(error.to_string().contains("a node of another cluster"), "{error}");
    let reply = soon(network.ask_about_group(&address, still_member("shop"))).await.unwrap();
    assert!(
        matches!(&reply, GroupReply::Refused { reason } if reason.contains("the same cluster name")),
        "{reply:?}"
    );
    assert_eq!(server.0.load(Ordering::SeqCst), 0);

    me.0.lock().unwrap().cluster_id = Some(ClusterId(42));
    assert_eq!(soon(network.ask_node_about_group(2, &address, still_member("test"))).await.unwrap(), ENDED);
    assert_eq!(soon(network.ask_about_group(&address, still_member("test"))).await.unwrap(), ENDED);
}

#[tokio::test]
async fn a_node_of_release_0_2_0_names_no_cluster_and_gets_an_answer_that_it_can_decode() {
    let (node, _) = node_with_group_server().await;
    let body = Full::new(Bytes::from(codec::encode_value(&still_member("test"))));
    let request = Request::post(format!("http://{}/raft/group", node.addr))
        .header("x-raft-wire-version", WIRE_VERSION)
        .header(KNOWN_VERSION_HEADER, ClusterVersion::NEWEST.0);
    let client = Client::builder(TokioExecutor::new()).http2_only(true).build_http();
    let response = soon(client.request(request.body(body).unwrap())).await.unwrap();
    let answer = response.into_body().collect().await.unwrap().to_bytes();
    assert_eq!(codec::decode_value(&answer), Ok(GroupReply::<BasicNode>::Destroyed));
}

#[tokio::test]
async fn an_answer_about_a_group_counts_unless_it_names_another_cluster() {
    for (named, counts) in [(None, true), (Some(ClusterId(42)), true), (Some(ClusterId(43)), false)] {
        let answer = move || async move {
            let mut response = Response::builder().header("x-raft-wire-version", WIRE_VERSION);
            if let Some(named) = named {
                response = response.header("x-raft-cluster-id", named.to_string());
            }
            response
                .body(axum::body::Body::from(codec::encode_value(&GroupReply::<BasicNode>::NoMember)))
                .unwrap()
        };
        let listener = listener().await;
        let address = BasicNode::new(listener.local_addr().unwrap().to_string());
        tokio::spawn(axum::serve(listener, axum::Router::new().fallback(answer)).into_future());
        let network = HttpNetwork::<T>::new(identity(1), HttpOptions::default());
        let reply = soon(network.ask_about_group(&address, still_member("test"))).await;
        assert_eq!(reply.is_ok(), counts, "{named:?}: {reply:?}");
    }
}
