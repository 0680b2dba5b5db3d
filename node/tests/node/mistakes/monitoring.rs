//! What a node shows to Prometheus, and the files that use it.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use http_body_util::BodyExt;
use openraft_node::axum::body::Body;
use openraft_node::axum::http::Request;
use openraft_node::status::Resources;
use openraft_node::{GroupPlan, Node, Raft, Tls, TlsFiles};
use openraft_test_support::certificates::Ca;
use openraft_test_support::ports::addresses;
use openraft_test_support::wait::{soon, until};
use tower_service::Service;

use super::nodes::{Words, cluster, end, node, steady};
use crate::shared::BAD_LAST_WORD;

/// All names of metrics in `text`.
fn names(text: &str) -> BTreeSet<&str> {
    let words = text.split(|c: char| !(c.is_ascii_alphanumeric() || c == '_'));
    words.filter(|word| word.starts_with("raft_")).collect()
}

/// The current value of `series`, or 0 if the node does not show it.
fn value(node: &Node<Words>, series: &str) -> u64 {
    let text = node.raft_node().prometheus();
    let found = text.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' '));
    found.map_or(0, |number| number.parse().unwrap())
}

/// Stops a node that does not lead group 0. Returns its id, and moves the leader to the front.
async fn stop_a_follower(nodes: &mut Vec<Node<Words>>) -> u64 {
    let leader = nodes[0].raft().metrics().borrow().current_leader.unwrap();
    nodes.sort_by_key(|node| node.id() != leader);
    let follower = nodes.pop().unwrap();
    let id = follower.id();
    end([follower]).await;
    id
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_metrics_show_the_cluster_and_have_every_name_in_rules_dashboard_and_guide() {
    let dir = tempfile::tempdir().unwrap();
    let (list, mut nodes) = (addresses(3), Vec::new());
    let ca = Ca::new();
    for (id, address) in list.clone() {
        // With certificates, so that the node shows their ends.
        let files = ca.sign(&id.to_string(), &[address.rsplit_once(':').unwrap().0]);
        let tls = Tls::open(TlsFiles { cert: files.cert, key: files.key, ca: files.ca }).unwrap();
        // A snapshot purges the log, so that the node shows the metrics of both.
        let builder = node::<Words>(dir.path(), id).config(|config| config.snapshot_keep_entries = 0);
        nodes.push(builder.config(steady).cluster(list.clone()).tls(tls).start().await.unwrap());
    }
    for node in &nodes {
        soon(node.ready()).await.unwrap();
    }
    for node in &nodes {
        soon(node.write("word".to_owned())).await.unwrap();
    }
    let metrics = nodes[0].raft_node().raft().metrics();
    let leader = metrics.borrow().current_leader.unwrap();
    let leader = &nodes[leader as usize - 1];
    soon(leader.raft_node().raft().trigger().snapshot()).await.unwrap();
    let purged = leader.raft_node().raft().wait(None).metrics(|m| m.purged.is_some(), "a purge");
    soon(purged).await.unwrap();
    soon(leader.raft_node().confirm_read(openraft_node::Consistency::Linearizable)).await.unwrap();
    // A cluster with groups has a verdict.
    soon(leader.groups().lead(7)).await.unwrap();
    until(|| leader.raft_node().prometheus().contains("raft_cluster_verdict")).await;

    let request = Request::get("/metrics").body(Body::empty()).unwrap();
    let answer = soon(leader.raft_node().admin_routes().call(request)).await.unwrap();
    assert_eq!(answer.headers()["content-type"], openraft_node::PROMETHEUS);
    let text = answer.into_body().collect().await.unwrap().to_bytes();
    let text = std::str::from_utf8(&text).unwrap();
    for line in [
        "raft_role{role=\"leader\"} 1",
        "raft_role{role=\"follower\"} 0",
        "raft_serves 1",
        "raft_certificate_expiry_timestamp_seconds{certificate=\"ca\"} 67090118400",
        "raft_members{kind=\"voter\"} 3",
        "raft_writes_total{outcome=\"done\"} 3",
        "raft_write_duration_seconds_count 3",
        "raft_requests_total{kind=\"write\",outcome=\"ok\"} 1",
        "raft_request_duration_seconds_count{kind=\"write\"} 1",
        "raft_operations_running{operation=\"resize\"} 0",
        "raft_snapshots_built_total 1",
        "raft_read_confirm_seconds_count 1",
        "raft_backup_timestamp_seconds 0",
        "raft_group_writes_per_second{group=\"7\"} 0",
    ] {
        assert!(text.lines().any(|found| found == line), "{line} is not in\n{text}");
    }

    let docs = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs");
    let shown = names(text);
    for file in ["monitoring.md", "monitoring/alerts.yml", "monitoring/dashboard.json"] {
        let content = std::fs::read_to_string(docs.join(file)).unwrap();
        let unknown: Vec<_> = names(&content).difference(&shown).map(|name| name.to_string()).collect();
        assert!(unknown.is_empty(), "{file} has {unknown:?}, which the node does not show");
    }
    let guide = std::fs::read_to_string(docs.join("monitoring.md")).unwrap();
    let documented = names(&guide);
    for line in text.lines() {
        let Some(declared) = line.strip_prefix("# TYPE ") else { continue };
        let (name, kind) = declared.split_once(' ').unwrap();
        let series = if kind == "histogram" { format!("{name}_bucket") } else { name.to_owned() };
        assert!(documented.contains(&*series), "monitoring.md does not list {series}");
    }
    end(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_metrics_cover_other_groups_and_no_counter_falls_when_a_replica_is_gone() {
    let dir = tempfile::tempdir().unwrap();
    let (list, mut nodes) = cluster::<Words>(dir.path(), 3).await;
    soon(nodes[0].groups().lead(7)).await.unwrap();
    for node in &nodes[1..] {
        soon(node.groups().join(7, [list[0].1.clone()])).await.unwrap();
    }
    let seven = nodes[1].groups().get(7).unwrap();
    until(|| {
        let membership = seven.raft().metrics().borrow().membership.membership.clone();
        membership.voter_ids().len() == 3 && !membership.is_joint()
    })
    .await;
    assert_eq!(value(&nodes[1], "raft_groups_leader_changes_total"), 0);
    soon(seven.transfer_leader(Some(2))).await.unwrap();
    until(|| value(&nodes[1], "raft_groups_led") == 1).await;

    end(nodes.pop()).await;
    let node = &nodes[1];
    for _ in 0..20 {
        soon(seven.write("word".to_owned())).await.unwrap();
    }
    assert!(seven.raft().trigger().snapshot().await.unwrap());
    until(|| value(node, "raft_groups_follower_lag_entries{follower=\"3\"}") >= 20).await;
    until(|| value(node, "raft_groups_follower_silent{follower=\"3\"}") == 1).await;
    until(|| value(node, "raft_groups_follower_lag_entries{follower=\"1\"}") == 0).await;

    let counters = [
        ("raft_write_commit_seconds_count", 20),
        ("raft_write_apply_seconds_count", 20),
        ("raft_groups_leader_changes_total", 1),
        ("raft_snapshots_built_total", 1),
    ];
    until(|| counters.iter().all(|(series, at_least)| value(node, series) >= *at_least)).await;
    soon(seven.force_remove_member(3)).await.unwrap();
    soon(node.groups().leave(7)).await.unwrap();
    assert_eq!(value(node, "raft_groups"), 0);
    for (series, at_least) in counters {
        assert!(value(node, series) >= at_least, "{series}");
    }
    end(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_drain_that_cannot_advance_is_blocked_until_it_is_cancelled() {
    let dir = tempfile::tempdir().unwrap();
    let list = addresses(3);
    let mut nodes = Vec::new();
    for id in 1..=3 {
        let builder = node::<Words>(dir.path(), id).config(steady).cluster(list.clone());
        nodes.push(builder.plan(GroupPlan::new(3, 2)).start().await.unwrap());
    }
    until(|| nodes[0].plan().is_some_and(|plan| plan.groups.iter().all(|group| group.is_settled))).await;

    // Its groups lose their quorum, so its replicas cannot move.
    let stopped = stop_a_follower(&mut nodes).await;
    let leader = &nodes[0];
    let drain = soon(leader.drain(stopped)).await.unwrap();
    until(|| value(leader, "raft_operations_blocked{operation=\"drain\"}") == 1).await;
    assert_eq!(value(leader, "raft_operations_running{operation=\"drain\"}"), 1);
    assert_eq!(value(leader, "raft_drain_remaining_replicas"), drain.groups.len() as u64);
    assert_eq!(value(leader, "raft_operations_blocked{operation=\"resize\"}"), 0);

    soon(leader.cancel_drain(stopped)).await.unwrap();
    assert_eq!(value(leader, "raft_operations_running{operation=\"drain\"}"), 0);
    assert_eq!(value(leader, "raft_operations_blocked{operation=\"drain\"}"), 0);
    end(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_member_has_a_removal_in_its_history() {
    let dir = tempfile::tempdir().unwrap();
    let (_, mut nodes) = cluster::<Words>(dir.path(), 3).await;
    let stopped = stop_a_follower(&mut nodes).await;
    soon(nodes[0].remove_member(stopped)).await.unwrap();
    let event = format!("node {stopped} was removed");
    for node in &nodes {
        let has_recorded = async {
            loop {
                let request = Request::get("/history").body(Body::empty()).unwrap();
                let answer = node.raft_node().admin_routes().call(request).await.unwrap();
                let history = answer.into_body().collect().await.unwrap().to_bytes();
                if String::from_utf8_lossy(&history).contains(&event) {
                    break;
                }
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        soon(has_recorded).await;
    }
    end(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_route_and_the_metrics_show_the_budget() {
    const MIB: u64 = 1 << 20;
    let dir = tempfile::tempdir().unwrap();
    let builder = node::<Words>(dir.path(), 1).config(steady).cluster(addresses(1));
    let node =
        builder.memory_limit(256 * MIB).log_limit(12 * MIB).open_file_limit(200).start().await.unwrap();
    soon(node.ready()).await.unwrap();
    soon(node.groups().lead(7)).await.unwrap();
    let ask = async |path: &str| {
        let request = Request::get(path).body(Body::empty()).unwrap();
        let answer = soon(node.raft_node().admin_routes().call(request)).await.unwrap();
        answer.into_body().collect().await.unwrap().to_bytes()
    };

    let Resources { id, disk, memory, files, .. } = serde_json::from_slice(&ask("/resources").await).unwrap();
    let disk = disk.unwrap();
    assert_eq!((id, disk.log_share_bytes, disk.write_delay_ms), (1, 12 * MIB, 0));
    assert!(
        disk.log_bytes > 0 && disk.reserve_bytes >= 40 * MIB && disk.for_background_bytes > 0,
        "{disk:?}"
    );
    assert!(disk.for_background_bytes < disk.for_new_data_bytes, "{disk:?}");
    assert_eq!((memory.limit_bytes, memory.entry_share_bytes), (Some(256 * MIB), 32 * MIB));
    assert_eq!((memory.table_share_bytes, memory.cache_share_bytes), (None, Some(8 * MIB)));
    assert_eq!((files.limit, files.replicas, files.replica_limit), (Some(200), 1, None));
    let all: Vec<Resources> = serde_json::from_slice(&ask("/cluster/resources").await).unwrap();
    assert_eq!(Vec::from_iter(all.iter().map(|it| (it.id, it.files.connection_limit))), [(1, 150)]);

    // No disk is this large.
    node.raft_node().reserve_disk(1 << 60);
    assert!(node.raft_node().resources().disk.unwrap().reserve_bytes > 1 << 60);
    let text = node.raft_node().prometheus();
    for line in [
        "raft_log_share_bytes 12582912",
        "raft_disk_for_new_data_bytes 0",
        "raft_disk_for_background_bytes 0",
        "raft_resident_limit_bytes 268435456",
        "raft_memory_share_bytes{part=\"entries\"} 33554432",
        "raft_open_files_limit 200",
        "raft_replicas 1",
        "raft_connections_limit 150",
    ] {
        assert!(text.lines().any(|found| found == line), "{line} is not in\n{text}");
    }
    end([node]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_with_a_dead_follower_serves_and_one_without_a_quorum_does_not() {
    let dir = tempfile::tempdir().unwrap();
    let (_, mut nodes) = cluster::<Words>(dir.path(), 3).await;
    let leads = |node: &Node<Words>| node.raft().metrics().borrow().followers.len() == 2;
    let shows =
        |node: &Node<Words>, line: &str| node.raft_node().prometheus().lines().any(|found| found == line);
    let follower = nodes.iter().position(|node| !leads(node)).unwrap();
    end([nodes.remove(follower)]).await;
    let misses_it = |node: &Node<Words>| leads(node) && !node.raft_node().status().waiting_for.is_empty();
    until(|| nodes.iter().any(|node| misses_it(node) && shows(node, "raft_serves 1"))).await;

    end(nodes.pop()).await;
    until(|| shows(&nodes[0], "raft_serves 0")).await;
    end(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshots_that_fail_again_and_again_show_in_status_and_metrics_until_one_succeeds() {
    let dir = tempfile::tempdir().unwrap();
    let (_, nodes) = cluster::<Words>(dir.path(), 1).await;
    let (node, seven) = (&nodes[0], nodes[0].groups().lead(7).await.unwrap());
    let shows = |line: &str| node.raft_node().prometheus().lines().any(|found| found == line);
    let fail = async |raft: &Raft<_>, in_a_row| {
        assert!(raft.trigger().snapshot().await.unwrap());
        until(|| raft.snapshot_failure().is_some_and(|failure| failure.in_a_row == in_a_row)).await;
    };
    seven.write(BAD_LAST_WORD.to_owned()).await.unwrap();
    fail(seven.raft(), 1).await;
    assert!(node.status().waiting_for.is_empty() && shows("raft_snapshots_failing 0"));
    fail(seven.raft(), 2).await;
    for said in [node.status().waiting_for.concat(), seven.status().waiting_for.concat()] {
        assert!(said.contains("a snapshot of group 7") && said.contains("a bad last word"), "{said}");
    }
    node.write(BAD_LAST_WORD.to_owned()).await.unwrap();
    fail(node.raft(), 1).await;
    fail(node.raft(), 2).await;
    assert!(shows("raft_snapshots_failing 2") && shows("raft_serves 1"));

    seven.write("a better one".to_owned()).await.unwrap();
    assert!(seven.raft().trigger().snapshot().await.unwrap());
    until(|| shows("raft_snapshots_failing 1") && seven.status().waiting_for.is_empty()).await;
    end(nodes).await;
}
