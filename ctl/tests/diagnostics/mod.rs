//! `top`, `usage`, and what `status` says beyond its endpoints.

use openraft_node::axum::routing::get;
use openraft_node::axum::{Json, Router};
use openraft_node::{GroupPlan, MemberStatus, Node, NodeStatus, PlanStatus};
use serde_json::Value;
use tokio::net::TcpListener;

use super::{Register, cluster, comes_to_say, done, failed, listeners, raftctl, text, until};

async fn json(endpoints: &str, arguments: &[&str]) -> Value {
    serde_json::from_str(&done(endpoints, arguments).await).unwrap()
}

/// Whether all groups are running, and one has no replica on node 1.
fn is_spread(plan: PlanStatus) -> bool {
    plan.groups.iter().all(|group| group.is_complete && group.is_settled)
        && plan.groups.iter().any(|group| !group.wanted.contains(&1))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn usage_counts_each_group_once_through_one_endpoint_and_names_those_that_it_cannot_read() {
    let dir = tempfile::tempdir().unwrap();
    let (bound, addresses) = listeners().await;
    let mut nodes = Vec::new();
    for (id, listener) in (1..).zip(bound) {
        let node = Node::builder_on_tables(id, dir.path().join(id.to_string()), |_| Register);
        let node = node.cluster((1..).zip(addresses.clone())).listener(listener);
        nodes.push(node.plan(GroupPlan::new(3, 2)).start().await.unwrap());
    }
    until(async || nodes[0].plan().is_some_and(is_spread)).await;
    for number in 0..12 {
        let name = if number < 9 { format!("large/{number}") } else { format!("small/{number}") };
        until(async || nodes[0].write(name.clone()).await.is_ok()).await;
    }
    let endpoint = &addresses[0];

    let usage = json(endpoint, &["usage", "--json"]).await;
    let table = &usage["tables"]["names"];
    assert_eq!(table["total"]["rows"], 12, "{usage}");
    assert_eq!(table["prefixes"]["large/"]["rows"], 9, "{usage}");
    let shown =
        done(endpoint, &["status", "--usage", "--usage-prefix", "small/", "--usage-depth", "1"]).await;
    assert!(shown.contains("  small/10/\n") && !shown.contains("large/"), "{shown}");
    assert!(done(endpoint, &["usage"]).await.contains("openraft: client sessions"));
    assert_eq!(raftctl(endpoint, &["status", "--usage-prefix", "small/"]).await.status.code(), Some(2));

    for node in nodes.drain(1..) {
        node.shutdown().await.unwrap();
    }
    let partial = raftctl(endpoint, &["usage"]).await;
    assert_eq!(partial.status.code(), Some(1), "{partial:?}");
    assert!(text(&partial.stdout).contains("Groups that could not be read: "), "{partial:?}");
    assert!(text(&partial.stdout).contains("No answer from node 2, node 3"), "{partial:?}");
    assert!(text(&partial.stderr).contains("the figures are incomplete"), "{partial:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_endpoint_shows_the_requests_and_the_roles_of_all_members() {
    let dir = tempfile::tempdir().unwrap();
    let (nodes, _) = cluster(dir.path()).await;
    let endpoint = nodes[0].address();
    nodes[1].write(1).await.unwrap();

    comes_to_say(endpoint, &["top"], 0, "busiest operations").await;
    let activity = json(endpoint, &["status", "--top", "--json"]).await;
    assert_eq!(activity["shows_keys"], true, "{activity}");
    let report = json(endpoint, &["report"]).await;
    assert_eq!(report["nodes"][endpoint]["cluster/activity"]["shows_keys"], false, "{report}");
    assert!(done(endpoint, &["usage"]).await.contains("There is no breakdown"));
    comes_to_say(endpoint, &["status"], 0, "other members (follower): node ").await;

    nodes[2].shutdown().await.unwrap();
    comes_to_say(endpoint, &["top"], 0, "No figures from node 3 ").await;
    comes_to_say(endpoint, &["status"], 0, "other members (unreachable): node 3\n").await;
}

#[tokio::test]
async fn top_and_usage_say_which_release_they_need() {
    let members = vec![MemberStatus { id: 1, store_id: Some(String::new()), ..MemberStatus::default() }];
    let status = NodeStatus { id: 1, members, ..NodeStatus::default() };
    let routes =
        Router::new().route("/node/v1/status", get(move || std::future::ready(Json(status.clone()))));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(openraft_node::axum::serve(listener, routes).into_future());
    for command in ["top", "usage"] {
        assert!(failed(&address, &[command]).await.contains("needs release 0.6.0"), "{command}");
    }
}
