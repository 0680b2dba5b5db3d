//! Nodes that shut down while a request of a client is open.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use openraft_node::axum::Router;
use openraft_node::axum::routing::get;
use openraft_node::{Consistency, Node, NodeTypes, Raft, RaftMetrics};
use openraft_test_support::http::asynchronous::request;
use openraft_test_support::ports::addresses;
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;

use crate::shared::{Words, end, steady};

/// Routes that answer late: `/wait` when the test lets it, `/hold` after a write that follows this, `/read` after a read, and
/// `/watch` when the node closes.
struct Polls {
    arrived: Semaphore,
    released: Semaphore,
}

impl Polls {
    fn new() -> Arc<Self> {
        Arc::new(Self { arrived: Semaphore::new(0), released: Semaphore::new(0) })
    }

    fn routes(self: Arc<Self>, node: Node<Words>) -> Router {
        let (waiting, polls, watched) = (self.clone(), self.clone(), node.clone());
        let (reading, reader) = (self.clone(), node.clone());
        let read = move || async move {
            reading.until_released().await;
            reader.read(0, Consistency::Linearizable).await.unwrap_err().to_string()
        };
        let wait = move || async move { waiting.until_released().await };
        let hold = move || async move {
            polls.until_released().await;
            node.write("held".to_owned()).await.unwrap().to_string()
        };
        let watch = move || async move {
            self.arrived.add_permits(1);
            watched.closing().await;
            watched.raft_node().why_not_ready().unwrap()
        };
        Router::new()
            .route("/wait", get(wait))
            .route("/hold", get(hold))
            .route("/watch", get(watch))
            .route("/read", get(read))
    }

    async fn until_released(&self) {
        self.arrived.add_permits(1);
        self.released.acquire().await.unwrap().forget();
    }

    /// Returns when the request has reached its route.
    async fn begin(&self, node: &Node<Words>, path: &'static str) -> JoinHandle<(u16, String)> {
        let address = node.address().to_owned();
        let asking = tokio::spawn(async move {
            let answer = request(&address, "GET", path, &[]).await;
            (answer.status, String::from_utf8(answer.body).unwrap())
        });
        self.arrived.acquire().await.unwrap().forget();
        asking
    }
}

/// Nodes that wait for open requests longer than any test runs.
async fn start(dir: &Path, count: u64, polls: &Arc<Polls>) -> Vec<Node<Words>> {
    let (cluster, mut nodes) = (addresses(count), Vec::new());
    for id in 1..=count {
        let polls = polls.clone();
        let node =
            Node::<Words>::builder(id, dir.join(id.to_string())).cluster(cluster.clone()).config(steady);
        let node = node.http(|_, limits| limits.drain_timeout = Duration::from_secs(3_600));
        nodes.push(node.routes(|node| polls.routes(node)).start().await.unwrap());
    }
    nodes
}

async fn until(raft: &Raft<NodeTypes<Words>>, what: &str, holds: fn(&RaftMetrics<NodeTypes<Words>>) -> bool) {
    raft.wait(Some(Duration::from_secs(60))).metrics(holds, what).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_hands_over_all_its_groups_before_it_waits_for_open_requests() {
    let (dir, polls) = (tempfile::tempdir().unwrap(), Polls::new());
    let mut nodes = start(dir.path(), 3, &polls).await;
    nodes[0].write("first".to_owned()).await.unwrap();
    let led = nodes[0].groups().lead(7).await.unwrap();
    nodes[1].groups().join(7, [nodes[0].address()]).await.unwrap();
    let seven = nodes[2].groups().join(7, [nodes[0].address()]).await.unwrap();
    until(
        led.raft(),
        "three voters",
        |m| matches!(m.membership.membership.voters(), [all] if all.len() == 3),
    )
    .await;
    while nodes[0].status().leader != Some(1) {
        // It is refused until the leader has heard from node 1.
        let _ = nodes[0].transfer_leader(Some(1)).await;
    }

    let held = polls.begin(&nodes[0], "/hold").await;
    let first = nodes.remove(0);
    let ending = tokio::spawn(end([first]));
    for raft in [nodes[1].raft(), seven.raft()] {
        until(raft, "another leader", |m| m.current_leader.is_some_and(|leader| leader != 1)).await;
    }
    assert_eq!(nodes[1].write("second".to_owned()).await, Ok(2));
    assert_eq!(seven.write("first".to_owned()).await, Ok(1));
    assert!(!ending.is_finished(), "the node still waits for the request");

    polls.released.add_permits(1);
    assert_eq!(held.await.unwrap(), (200, "3".to_owned()), "the request can still write");
    ending.await.unwrap();
    end(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_route_learns_that_the_node_is_closing_and_the_node_is_not_ready_then() {
    let (dir, polls) = (tempfile::tempdir().unwrap(), Polls::new());
    let nodes = start(dir.path(), 1, &polls).await;
    nodes[0].ready().await.unwrap();
    let watching = polls.begin(&nodes[0], "/watch").await;
    assert!(!watching.is_finished());
    end(nodes).await;
    assert_eq!(watching.await.unwrap(), (200, "the node is shutting down".to_owned()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_does_not_hand_over_to_a_node_that_shuts_down_too() {
    let (dir, polls) = (tempfile::tempdir().unwrap(), Polls::new());
    let mut nodes = start(dir.path(), 3, &polls).await;
    nodes[0].ready().await.unwrap();
    while nodes[0].status().leader != Some(1) {
        // It is refused until the leader has heard from node 1.
        let _ = nodes[0].transfer_leader(Some(1)).await;
    }
    until(nodes[1].raft(), "node 1 to lead", |m| m.current_leader == Some(1)).await;
    let held = [polls.begin(&nodes[0], "/wait").await, polls.begin(&nodes[2], "/wait").await];
    let third = nodes.remove(2);
    let address = third.address().to_owned();
    let third = tokio::spawn(end([third]));
    while tokio::net::TcpStream::connect(&address).await.is_ok() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }

    let first = nodes.remove(0);
    let (watched, first) = (first.clone(), tokio::spawn(end([first])));
    let mut metrics = nodes[0].raft().metrics();
    let next = metrics.wait_for(|m| m.current_leader.is_some_and(|leader| leader != 1));
    assert_eq!(next.await.unwrap().current_leader, Some(2));
    assert!(watched.raft_node().undialled_nodes().contains(&3));

    polls.released.add_permits(2);
    for answer in held {
        assert_eq!(answer.await.unwrap().0, 200);
    }
    for ending in [first, third] {
        ending.await.unwrap();
    }
    end(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_whose_port_is_closed_gives_up_a_read_that_nobody_confirms_and_says_why() {
    let (dir, polls) = (tempfile::tempdir().unwrap(), Polls::new());
    let mut nodes = start(dir.path(), 2, &polls).await;
    nodes[1].write("first".to_owned()).await.unwrap();
    let reading = polls.begin(&nodes[1], "/read").await;
    let address = nodes[1].address().to_owned();
    let ending = tokio::spawn(end(nodes.pop()));
    while tokio::net::TcpStream::connect(&address).await.is_ok() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    end(nodes).await;

    polls.released.add_permits(1);
    let (_, error) = reading.await.unwrap();
    assert!(error.contains("the node is shutting down"), "{error}");
    ending.await.unwrap();
}
