//! The addresses for clients and metrics.

use openraft_node::api::LEADER_HEADER;
use openraft_node::axum::Router;
use openraft_node::{Client, NodeStatus, Role};
use openraft_test_support::ports::addresses;

use super::{Credentials, LONG, builder, text, tokens};
use crate::shared::{Words, end};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn at_its_address_for_clients_a_node_serves_without_naming_the_address_of_the_leader() {
    let (dir, mut list) = (tempfile::tempdir().unwrap(), addresses(4));
    let for_clients = list.split_off(2);
    let mut nodes = Vec::new();
    for (id, (_, address)) in (1..).zip(&for_clients) {
        nodes.push(builder(dir.path(), id, &list).listen_clients(address).start().await.unwrap());
    }
    // One of the two follows.
    for (written, (_, address)) in for_clients.iter().enumerate() {
        let client = Client::<Words>::connect([address]).within(LONG);
        assert_eq!(client.write("word".to_owned()).await, Ok(written + 1));
        let opened = Credentials::default().ask(address, "POST /node/v1/app/session").await;
        assert!(!opened.headers.contains_key(LEADER_HEADER), "{opened:?}");
        let status = Credentials::default().ask(address, "GET /node/v1/status").await;
        assert_eq!(serde_json::from_slice::<NodeStatus>(&status.body).unwrap().leader_address, None);
    }
    end(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_joins_by_the_address_for_clients_is_told_so() {
    let (dir, list) = (tempfile::tempdir().unwrap(), addresses(3));
    let member = builder(dir.path(), 1, &list[..1]).listen_clients(&list[1].1).start().await.unwrap();
    let joiner = openraft_node::Node::<Words>::builder(2, dir.path().join("2")).name("shop");
    let joiner = joiner.join([&list[1].1]).listen(&list[2].1).start().await.unwrap();
    let is_told =
        || joiner.raft_node().status().waiting_for.concat().contains("its client or metrics address");
    let told = async {
        while !is_told() {
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(LONG, told).await.unwrap();
    assert_eq!(member.raft_node().status().members.len(), 1);
    end([joiner, member]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_monitor_gets_the_probes_of_the_application_and_none_of_its_other_routes() {
    let (dir, list) = (tempfile::tempdir().unwrap(), addresses(2));
    let builder = builder(dir.path(), 1, &list[..1]).token(tokens(dir.path())).listen_metrics(&list[1].1);
    let builder = builder.probe_paths("/alive", "/able", "/about");
    let node = builder.routes(|_| Router::new().fallback(async || "its own")).start().await.unwrap();
    for (address, role) in [(node.address(), Role::Monitor), (list[1].1.as_str(), Role::Node)] {
        let shows = Credentials::default().token(role);
        for asked in ["GET /alive", "GET /able"] {
            assert_eq!(text(&shows.ask(address, asked).await), "its own", "{asked} as {role}");
        }
        for asked in ["POST /alive", "GET /alive/more", "GET /data"] {
            assert_eq!(shows.ask(address, asked).await.status, 403, "{asked} as {role}");
        }
    }
    end([node]).await;
}
