//! The counters of what is sent to peers.

use openraft_adapters::RaftNetworkFactory;
use openraft_engine::BasicNode;
use openraft_network_http::{HttpNetwork, HttpOptions};
use openraft_test_support::wait::soon;

use crate::fake::{self, LONG, T, append, heartbeat, identity, listener};

#[tokio::test]
async fn each_lane_counts_its_messages_and_their_answers() {
    let node = fake::node(2).await;
    let network = HttpNetwork::<T>::new(identity(1), HttpOptions::default());
    let traffic = network.traffic();
    assert!(traffic.list().is_empty());
    let peer = network.network(2, &BasicNode::new(node.addr.to_string()));
    for position in 0..3 {
        soon(peer.heartbeat(heartbeat(position), LONG)).await.unwrap();
    }
    let mut stream = peer.clone().append_stream(LONG);
    for index in 0..100 {
        stream.send(append(index, 10)).unwrap();
    }
    // This is sent as a message of several pieces.
    stream.send(append(100, 100_000)).unwrap();
    for _ in 0..101 {
        soon(stream.recv()).await.unwrap();
    }
    let counted = traffic.list().remove(&2).unwrap();
    assert_eq!((counted.control.connections, counted.control.batches.sum()), (1, 3));
    assert_eq!((counted.control.answers.count(), counted.control.waits.count()), (3, 3));
    assert_eq!((counted.append.connections, counted.append.batches.sum()), (1, 101));
    assert_eq!(counted.append.answers.count(), 101);
    assert!(counted.append.bytes > 101_000, "{counted:?}");
    assert!(counted.append.batches.count() < 20, "messages that gather are sent together: {counted:?}");
    assert_eq!(counted.snapshot, Default::default());
    assert!(counted.refusals.is_empty());
}

#[tokio::test]
async fn refusals_are_counted_by_reason_and_failures_by_lane() {
    let node = fake::start(listener().await, identity(2), false, fake::limits());
    let network = HttpNetwork::<T>::new(identity(1), HttpOptions::default());
    let peer = network.network(2, &BasicNode::new(node.addr.to_string()));
    soon(peer.heartbeat(heartbeat(1), LONG)).await.unwrap_err();
    let counted = network.traffic().list().remove(&2).unwrap();
    assert_eq!((counted.control.connections, counted.control.failures), (0, 1));
    assert_eq!(counted.refusals.into_iter().collect::<Vec<_>>(), [("it is starting".to_owned(), 1)]);
}
