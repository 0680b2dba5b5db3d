//! Votes, heartbeats, read indexes, requests to form, and peers that come and go.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use axum::Router;
use http::StatusCode;
use openraft_adapters::{
    EntryPayload, FormReply, FormRequest, FormationNetwork, JoinNetwork, JoinReply, JoinRequest, LogPart,
    NetworkError, RaftNetworkFactory, ReadLogRequest, ReadSnapshotRequest,
};
use openraft_engine::{BasicNode, ClusterId, LogId, ReadIndexRequest, Vote, VoteRequest};
use openraft_network_http::{HttpNetwork, HttpOptions};
use openraft_test_support::wait::soon;
use tokio::net::{TcpListener, TcpSocket};

use crate::fake::{self, LONG, T, heartbeat, identity, known, limits, listener, network_from, replica};

#[tokio::test]
async fn votes_and_heartbeats_are_answered() {
    let node = fake::node(2).await;
    let network = node.network();
    let request = VoteRequest {
        pre_vote: false,
        from: replica(1),
        vote: Vote::new(3, 1),
        last_log_id: None,
        ..Default::default()
    };
    let reply = soon(network.vote(request, LONG)).await.unwrap();
    assert_eq!((reply.from, reply.vote, reply.granted), (replica(2), Vote::new(3, 1), true));
    assert_eq!(reply.last_log_id, Some(LogId::new(1, 1, 9)));
    let replies = futures::future::join_all((0..100).map(|i| network.heartbeat(heartbeat(i), LONG)));
    let positions: Vec<u64> = soon(replies).await.into_iter().map(|r| r.unwrap().position).collect();
    assert_eq!(positions, (0..100).collect::<Vec<_>>());
}

#[tokio::test]
async fn an_answer_reaches_whoever_asked_though_a_later_question_is_answered_first() {
    let node = fake::node(2).await;
    let network = node.network();
    // Open the connection first, so that the requests are sent as they are made.
    soon(network.heartbeat(heartbeat(1), LONG)).await.unwrap();
    node.raft.hold_votes.send_replace(true);
    let vote =
        network.vote(VoteRequest { from: replica(1), vote: Vote::new(3, 1), ..Default::default() }, LONG);
    let later = async {
        let reply = network.heartbeat(heartbeat(2), LONG).await;
        node.raft.hold_votes.send_replace(false);
        reply
    };
    let (vote, later) = soon(futures::future::join(vote, later)).await;
    assert_eq!((vote.unwrap().vote, later.unwrap().position), (Vote::new(3, 1), 2));
}

#[tokio::test]
async fn the_read_index_is_asked_for_and_answered() {
    let node = fake::node(2).await;
    let reply = soon(node.network().read_index(ReadIndexRequest { from: replica(1) }, LONG)).await.unwrap();
    assert_eq!((reply.from, reply.result), (replica(2), Ok(LogId::new(1, 1, 9))));
}

#[tokio::test]
async fn a_request_to_form_is_answered_before_there_is_a_core() {
    let node = fake::start(listener().await, identity(2), false, limits());
    let network = HttpNetwork::<T>::new(identity(1), HttpOptions::default());
    let peer = BasicNode::new(node.addr.to_string());
    let request = |name: &str| FormRequest {
        from: replica(1),
        to: 2,
        cluster_name: name.to_owned(),
        cluster_id: ClusterId(1),
    };
    let reply = soon(network.form(2, &peer, request("test"))).await.unwrap();
    assert_eq!(reply, FormReply::Recorded { from: replica(2), known: known() });
    let reply = soon(network.form(2, &peer, request("other"))).await.unwrap();
    assert_eq!(reply, FormReply::Refused { reason: "another name".to_owned() });
}

#[tokio::test]
async fn what_a_node_with_another_version_answers_to_a_request_to_form_reaches_the_one_who_asked() {
    let listener = listener().await;
    let peer = BasicNode::new(listener.local_addr().unwrap().to_string());
    let answer =
        || async { (StatusCode::BAD_REQUEST, [("x-raft-wire-version", "999")], "you are too old\n") };
    let server = tokio::spawn(async move { axum::serve(listener, Router::new().fallback(answer)).await });
    let network = HttpNetwork::<T>::new(identity(1), HttpOptions::default());
    let request =
        FormRequest { from: replica(1), to: 2, cluster_name: "test".to_owned(), cluster_id: ClusterId(1) };
    let error = soon(network.form(2, &peer, request)).await.unwrap_err();
    assert!(matches!(&error, NetworkError::Refused { reason, .. } if reason == "you are too old"), "{error}");
    server.abort();
}

#[tokio::test]
async fn a_request_to_join_needs_no_more_than_an_address() {
    let node = fake::start(listener().await, identity(2), false, limits());
    let network = HttpNetwork::<T>::new(identity(1), HttpOptions::default());
    let request = JoinRequest {
        from: replica(1),
        node: BasicNode::new("host:1"),
        cluster_name: "test".to_owned(),
        cluster_id: None,
        promote: true,
    };
    let reply = soon(network.join(&BasicNode::new(node.addr.to_string()), request.clone())).await.unwrap();
    assert_eq!(reply, JoinReply::AskLeader { node: request.node.clone() });
    let error = soon(network.join(&BasicNode::new("nowhere"), request)).await.unwrap_err();
    assert!(error.to_string().contains("nowhere"), "{error}");
}

#[tokio::test]
async fn a_peer_that_is_down_is_unreachable_at_once_and_reached_again_when_it_is_up() {
    // The port is bound but does not listen, so no other test can get it.
    let port = TcpSocket::new_v4().unwrap();
    port.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let addr = port.local_addr().unwrap();
    let network = network_from(identity(1), 2, addr, HttpOptions::default());
    let error = soon(network.heartbeat(heartbeat(1), LONG)).await.unwrap_err();
    assert!(matches!(error, NetworkError::Unreachable { .. }), "{error}");
    let _node = fake::start(port.listen(128).unwrap(), identity(2), true, limits());
    soon(async {
        while network.heartbeat(heartbeat(2), LONG).await.is_err() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await;
}

#[tokio::test]
async fn a_peer_that_went_and_came_back_is_reached_on_a_new_connection() {
    let mut node = fake::node(2).await;
    let (addr, network) = (node.addr, node.network());
    soon(network.heartbeat(heartbeat(1), LONG)).await.unwrap();
    node.begin_stop();
    soon(node.stopped()).await;
    soon(network.heartbeat(heartbeat(2), LONG)).await.unwrap_err();
    let _node = fake::start(TcpListener::bind(addr).await.unwrap(), identity(2), true, limits());
    soon(async {
        while network.heartbeat(heartbeat(3), LONG).await.is_err() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await;
}

#[tokio::test]
async fn while_a_pause_lasts_no_attempt_is_made() {
    let port = listener().await;
    let addr = port.local_addr().unwrap();
    let attempts = Arc::new(AtomicUsize::new(0));
    let counted = attempts.clone();
    tokio::spawn(async move {
        while let Ok((stream, _)) = port.accept().await {
            counted.fetch_add(1, Ordering::SeqCst);
            drop(stream);
        }
    });
    let options = HttpOptions { backoff_min: LONG, backoff_max: LONG, ..HttpOptions::default() };
    let network = network_from(identity(1), 2, addr, options);
    for i in 0..100 {
        let error = soon(network.heartbeat(heartbeat(i), LONG)).await.unwrap_err();
        assert!(matches!(error, NetworkError::Unreachable { .. }), "{error}");
    }
    assert_eq!(attempts.load(Ordering::SeqCst), 1);
}

#[tokio::test]
async fn a_peer_that_takes_connections_and_says_nothing_costs_no_more_than_the_deadline() {
    let port = listener().await;
    let network = network_from(identity(1), 2, port.local_addr().unwrap(), HttpOptions::default());
    let within = Duration::from_millis(20);
    let error = soon(network.heartbeat(heartbeat(1), within)).await.unwrap_err();
    assert!(matches!(error, NetworkError::Timeout { after, .. } if after == within), "{error}");
}

#[tokio::test]
async fn a_deadline_too_short_for_connecting_does_not_keep_the_connection_from_being_made() {
    let node = fake::node(2).await;
    let network = node.network();
    soon(async {
        while network.heartbeat(heartbeat(1), Duration::from_micros(300)).await.is_err() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    })
    .await;
}

#[tokio::test]
async fn an_address_that_is_none_is_an_error_that_names_it() {
    let network = HttpNetwork::<T>::new(identity(1), HttpOptions::default());
    let network = network.network(2, &BasicNode::new("nowhere"));
    let error = soon(network.heartbeat(heartbeat(1), LONG)).await.unwrap_err();
    assert!(error.to_string().contains("nowhere"), "{error}");
}

#[tokio::test]
async fn entries_of_the_log_are_read_for_a_peer_that_lacks_them() {
    let node = fake::node(2).await;
    let network = node.network();
    let read = |indexes, from| {
        let request = ReadLogRequest { from, indexes, max_bytes: 1 << 20, must_apply: false };
        soon(network.read_log(request, LONG))
    };
    let Ok(LogPart::Entries(entries)) = read(12..25, replica(1)).await else { panic!("they are there") };
    assert_eq!((entries.first_index(), entries.end_index()), (Some(12), Some(20)));
    let data = entries.iter().map(|entry| match &entry.payload {
        EntryPayload::Normal(data) => data.len(),
        _ => 0,
    });
    assert_eq!(data.sum::<usize>(), 800_000);
    assert!(matches!(read(3..12, replica(1)).await, Ok(LogPart::Purged)));
    assert!(matches!(read(20..21, replica(1)).await, Ok(LogPart::Missing)));
    let refused = read(12..13, replica(3)).await.unwrap_err();
    assert!(matches!(refused, NetworkError::Refused { .. }), "another node speaks for node 3: {refused}");
}

#[tokio::test]
async fn a_snapshot_is_read_in_parts_for_a_peer_without_a_state() {
    let node = fake::node(2).await;
    let network = node.network();
    let read = |covers, offset| {
        let request = ReadSnapshotRequest { from: replica(1), covers, offset, max_bytes: 1_500_000 };
        soon(network.read_snapshot(request, LONG))
    };
    for (offset, bytes) in [(0, 1_500_000), (1_500_000, 500_000)] {
        let part = read(20, offset).await.unwrap().expect("it covers so much");
        assert_eq!((part.length, part.content.len()), (2_000_000, bytes));
        assert_eq!(part.meta.last_log_id, Some(LogId::new(1, 1, 19)));
    }
    assert!(read(21, 0).await.unwrap().is_none());
}

#[tokio::test]
async fn nodes_of_other_clusters_and_of_earlier_releases_give_no_entries() {
    let request = ReadLogRequest { from: replica(1), indexes: 12..13, max_bytes: 1, must_apply: false };
    let node = fake::node(2).await;
    let stranger = identity(1);
    stranger.0.lock().unwrap().cluster_id = Some(ClusterId(99));
    let network = network_from(stranger, 2, node.addr, HttpOptions::default());
    let refused = soon(network.read_log(request.clone(), LONG)).await.unwrap_err();
    assert!(refused.to_string().contains("two clusters share a name"), "{refused}");

    let listener = listener().await;
    let addr = listener.local_addr().unwrap();
    let answer = || async { (StatusCode::NOT_FOUND, [("x-raft-wire-version", "4")], "no such path") };
    let server = tokio::spawn(async move { axum::serve(listener, Router::new().fallback(answer)).await });
    let network = network_from(identity(1), 2, addr, HttpOptions::default());
    let refused = soon(network.read_log(request, LONG)).await.unwrap_err();
    assert!(matches!(&refused, NetworkError::Refused { reason, .. } if reason.contains("earlier release")));
    server.abort();
}
