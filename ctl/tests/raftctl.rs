//! The program, with real nodes.
#![allow(clippy::disallowed_methods)]
// Real processes keep real time.

mod diagnostics;
mod recover_advice;
mod skip_command;

use std::path::Path;
use std::process::Output;
use std::sync::Arc;
use std::time::Duration;

use openraft_node::axum::routing::get;
use openraft_node::axum::{Json, Router};
use openraft_node::compiled_once::Sum;
use openraft_node::exchange::{Connections, Dialer, Env, Exchange, Request};
use openraft_node::tables::{SlottedTable, Table, TableApp, View, Writer};
use openraft_node::{
    Client, Consistency, GroupPlan, Key, Keys, LogId, Node, NodeBuilder, NodeTypes, OfApp, Protocol,
    RaftMetrics, StateError,
};
use tokio::net::TcpListener;
use tokio::process::Command;

const LONG: Duration = Duration::from_secs(60);

type Builder = NodeBuilder<NodeTypes<Sum>, OfApp<Sum>>;

/// Three nodes, and their addresses with commas between them.
async fn cluster(dir: &Path) -> (Vec<Node<Sum>>, String) {
    cluster_with(dir, |node| {
        node.config(|config| {
            // A pause of a busy machine causes no election.
            (config.election_timeout_min_ms, config.election_timeout_max_ms) = (2_000, 2_500);
            (config.write_timeout_ms, config.read_timeout_ms) = (20_000, 20_000);
        })
    })
    .await
}

/// Three listeners, and their addresses.
async fn listeners() -> (Vec<TcpListener>, Vec<String>) {
    let mut bound = Vec::new();
    for _ in 0..3 {
        // On 127.0.0.1, another test's lone node could get a stopped member's port, and would wait to be replaced.
        let listener = match TcpListener::bind("127.0.0.2:0").await {
            Ok(listener) => listener,
            Err(_) => TcpListener::bind("127.0.0.1:0").await.unwrap(),
        };
        bound.push(listener);
    }
    let addresses: Vec<String> = bound.iter().map(|bound| bound.local_addr().unwrap().to_string()).collect();
    (bound, addresses)
}

async fn cluster_with(dir: &Path, build: fn(Builder) -> Builder) -> (Vec<Node<Sum>>, String) {
    let ((bound, addresses), mut nodes) = (listeners().await, Vec::new());
    for (id, listener) in (1..).zip(bound) {
        let node = Node::<Sum>::builder(id, dir.join(id.to_string())).cluster((1..).zip(addresses.clone()));
        nodes.push(build(node).listener(listener).start().await.unwrap());
    }
    for node in &nodes {
        node.ready().await.unwrap();
    }
    (nodes, addresses.join(","))
}

async fn raftctl(endpoints: &str, arguments: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_raftctl"));
    if !endpoints.is_empty() {
        command.env("RAFTCTL_ENDPOINTS", endpoints);
    }
    let ended = command.args(arguments).kill_on_drop(true).output();
    tokio::time::timeout(Duration::from_secs(60), ended).await.expect("it ends in time").unwrap()
}

fn text(bytes: &[u8]) -> &str {
    std::str::from_utf8(bytes).unwrap()
}

/// What it prints, if it succeeds.
async fn done(endpoints: &str, arguments: &[&str]) -> String {
    let output = raftctl(endpoints, arguments).await;
    assert!(output.status.success(), "{arguments:?}: {}{}", text(&output.stdout), text(&output.stderr));
    text(&output.stdout).to_owned()
}

/// Repeats a command that only looks, until it ends with `code` and has printed `words`.
async fn comes_to_say(endpoints: &str, arguments: &[&str], code: i32, words: &str) {
    let end = tokio::time::Instant::now() + LONG;
    loop {
        let output = raftctl(endpoints, arguments).await;
        let said = text(if code == 0 { &output.stdout } else { &output.stderr });
        if output.status.code() == Some(code) && said.contains(words) {
            return;
        }
        assert!(tokio::time::Instant::now() < end, "{arguments:?} never says {words:?}: {output:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_operator_sees_and_changes_a_cluster_of_any_application() {
    let dir = tempfile::tempdir().unwrap();
    let (nodes, endpoints) = cluster(dir.path()).await;
    nodes[0].write(5).await.unwrap();
    let [file, restored] = ["state", "restored"].map(|name| dir.path().join(name).display().to_string());
    assert!(done(&endpoints, &["backup", &file]).await.contains("up to log index"));
    nodes[0].groups().lead(7).await.unwrap();

    let status = done(&endpoints, &["status"]).await;
    assert!(status.contains("leader") && status.lines().count() > 4, "{status}");
    comes_to_say(&endpoints, &["health"], 0, "is ready").await;
    comes_to_say(&endpoints, &["status", "--json"], 0, r#""verdict": "healthy""#).await;
    let groups = done(&endpoints, &["groups"]).await;
    assert!(groups.lines().any(|line| line.split_whitespace().take(4).eq(["7", "1", "1", "-"])), "{groups}");
    let from_another = raftctl(nodes[1].address(), &["groups"]).await;
    assert_eq!(text(&from_another.stdout), groups, "one address is enough, also of a node without the group");
    let said = done(&endpoints, &["transfer-leader"]).await;
    assert!(said.contains("is no longer the leader"), "{said}");
    assert_eq!(done(&endpoints, &["snapshot"]).await.lines().count(), 3);
    let allowed = raftctl(&endpoints, &["allow-deletions", "--seconds", "5"]).await;
    assert_eq!(text(&allowed.stdout), "ok, deletions are allowed for 5 seconds\n");
    assert_eq!(text(&allowed.stderr), "", "all members were reached");
    comes_to_say(&endpoints, &["rebuild-state", "0", "--node", "2"], 1, "it has no file to rebuild").await;

    let leader = nodes[0].raft().wait(Some(LONG)).leader().await.unwrap().current_leader.unwrap();
    let other = if leader == 3 { "2" } else { "3" };
    assert!(done(&endpoints, &["member", "remove", other]).await.contains("was removed"));
    let members = done(&endpoints, &["member", "list", "--json"]).await;
    assert_eq!(members.lines().count(), 2, "{members}");
    let members = done(&endpoints, &["member", "list"]).await;
    assert!(members.lines().count() == 3 && members.lines().all(|line| line.len() <= 80), "{members}");

    let arguments = ["restore", &file, "--data", &restored, "--id", "4", "--address", "127.0.0.1:9"];
    let (own, earlier) = (nodes[0].status().cluster_id.unwrap(), "0123456789abcdef".repeat(2));
    let with = |id| [&arguments[..], &["--replaces", id]].concat();
    assert!(text(&raftctl("", &with(&earlier[16..])).await.stderr).contains("32 hexadecimal digits"));
    let said = done("", &with(&earlier)).await;
    assert!(said.contains("Start your application as node 4"), "{said}");
    assert!(said.contains(&format!("It replaces cluster {own} and {earlier}.")), "{said}");

    for node in nodes {
        node.shutdown().await.unwrap();
    }
    let silent = raftctl(&endpoints, &["status", "--timeout-ms", "300"]).await;
    assert_eq!(silent.status.code(), Some(1));
    assert!(text(&silent.stderr).starts_with("raftctl: no endpoint responded"), "{}", text(&silent.stderr));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_doctor_reads_directories_and_finds_one_changed_byte() {
    let dir = tempfile::tempdir().unwrap();
    let (nodes, _) = cluster(dir.path()).await;
    let pattern = 0x7e57_7e57_7e57_7e57;
    for _ in 0..20 {
        nodes[0].write(pattern).await.unwrap();
    }
    // The other two are a majority without it.
    nodes[0].raft_node().confirm_read(Consistency::Linearizable).await.unwrap();
    let running = raftctl("", &["doctor", &dir.path().join("1").display().to_string()]).await;
    assert!(!running.status.success() && text(&running.stdout).contains("another process"), "{running:?}");
    assert!(text(&running.stderr).contains("not examined: "), "nothing is known to be damaged: {running:?}");
    for node in nodes {
        node.shutdown().await.unwrap();
    }
    let data = dir.path().join("1");
    let said = done("", &["doctor", data.to_str().unwrap()]).await;
    assert!(said.contains("20 of them writes") && said.contains("All checksums are valid"), "{said}");

    // A varint has seven bits in each byte.
    let encoded: Vec<u8> = (0..8).map(|byte| (pattern >> (7 * byte)) as u8 | 0x80).collect();
    let segments = std::fs::read_dir(data.join("log")).unwrap().map(|entry| entry.unwrap().path());
    let damaged = segments.filter(|path| path.is_file()).any(|path| {
        let mut bytes = std::fs::read(&path).unwrap();
        let Some(at) = bytes.windows(8).position(|found| found == encoded) else { return false };
        bytes[at] ^= 4;
        std::fs::write(&path, bytes).unwrap();
        true
    });
    assert!(damaged, "the writes are in the log");
    let output = raftctl("", &["doctor", "--json", data.to_str().unwrap()]).await;
    assert_eq!(output.status.code(), Some(1), "{}", text(&output.stdout));
    assert!(text(&output.stdout).contains("damaged"), "{}", text(&output.stdout));
}

/// What it prints on standard error, if it ends with 1.
async fn failed(endpoints: &str, arguments: &[&str]) -> String {
    let output = raftctl(endpoints, arguments).await;
    assert_eq!(output.status.code(), Some(1), "{arguments:?}: {output:?}");
    text(&output.stderr).to_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_that_needs_a_node_is_named_by_health_and_keeps_it_in_the_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let (mut nodes, _) = cluster(dir.path()).await;
    let two = format!("{},{}", nodes[0].address(), nodes[1].address());
    nodes[1].groups().lead(7).await.unwrap();
    let seven = nodes[2].groups().join(7, [nodes[1].address()]).await.unwrap();
    let votes = |m: &RaftMetrics<_>| {
        m.membership.membership.voters().len() == 1 && m.membership.membership.is_voter(&3)
    };
    seven.raft().metrics().wait_for(votes).await.unwrap();
    comes_to_say(&two, &["health", "--cluster"], 0, "").await;
    let said = done(nodes[2].address(), &["member", "replace", "3"]).await;
    assert!(said.contains("was left unchanged"), "the node itself names the members to ask: {said}");

    assert!(
        failed(&two, &["member", "replace", "9"])
            .await
            .contains("node 9 is not a member of the cluster or of any group")
    );

    nodes.pop().unwrap().shutdown().await.unwrap();
    nodes[0].write(1).await.unwrap();
    comes_to_say(&two, &["health", "--cluster"], 1, "no leader in group 7").await;
    comes_to_say(&two, &["health"], 0, "").await;
    comes_to_say(&two, &["status", "--json"], 0, r#""verdict": "down""#).await;
    let groups = raftctl(nodes[0].address(), &["groups"]).await;
    assert!(groups.status.success() && text(&groups.stdout).contains("\n7 "), "{groups:?}");
    assert!(text(&groups.stderr).contains("node 3 is unreachable"), "{groups:?}");
    for command in ["remove", "replace"] {
        assert!(failed(&two, &["member", command, "3"]).await.contains("group 7"), "{command}");
    }
    assert!(done(&two, &["member", "remove", "3", "--despite-groups"]).await.contains("was removed"));
    for node in nodes {
        node.shutdown().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_is_discarded_on_the_node_that_is_named_and_on_no_other() {
    let dir = tempfile::tempdir().unwrap();
    let (nodes, endpoints) = cluster(dir.path()).await;
    nodes[1].groups().lead(7).await.unwrap();
    for (endpoints, node, words) in [
        (&*endpoints, "1", "no replica of group 7"),
        (nodes[1].address(), "3", "no replica of group 7"),
        (nodes[1].address(), "4", "not among the endpoints"),
    ] {
        let said = failed(endpoints, &["discard", "7", "--node", node]).await;
        assert!(said.contains(words) && nodes[1].groups().list().len() == 1, "{said}");
    }
    let said = done(nodes[0].address(), &["discard", "7", "--node", "2"]).await;
    assert!(
        Path::new(said.lines().last().unwrap()).is_dir() && nodes[1].groups().list().is_empty(),
        "{said}"
    );
    for node in nodes {
        node.shutdown().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_does_not_wait_for_a_first_endpoint_that_hangs() {
    let dir = tempfile::tempdir().unwrap();
    let (nodes, endpoints) = cluster(dir.path()).await;
    let hangs = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (endpoints, file) =
        (format!("{},{endpoints}", hangs.local_addr().unwrap()), dir.path().join("state"));
    done(&endpoints, &["backup", file.to_str().unwrap(), "--timeout-ms", "600000"]).await;
    for node in nodes {
        node.shutdown().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn endpoints_of_two_clusters_are_not_taken_for_one() {
    let dir = tempfile::tempdir().unwrap();
    let mut nodes = Vec::new();
    for id in 1..=2 {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let alone = [(id, listener.local_addr().unwrap().to_string())];
        let node =
            Node::<Sum>::builder(id, dir.path().join(id.to_string())).cluster(alone).listener(listener);
        nodes.push(node.start().await.unwrap());
        nodes.last().unwrap().ready().await.unwrap();
    }
    let both = format!("{},{}", nodes[0].address(), nodes[1].address());
    for arguments in [&["status"][..], &["status", "--json"], &["health"], &["member", "replace", "2"]] {
        assert!(failed(&both, arguments).await.contains("2 different clusters"), "{arguments:?}");
    }
    for node in nodes {
        node.shutdown().await.unwrap();
    }
}

#[tokio::test]
async fn it_must_be_told_whom_to_ask_and_completes_its_commands() {
    let output = raftctl("", &["status"]).await;
    assert_eq!(output.status.code(), Some(2));
    assert!(text(&output.stderr).contains("--endpoints"), "{}", text(&output.stderr));
    assert!(done("", &["completions", "bash"]).await.contains("transfer-leader"));
    let help = done("", &["--help"]).await;
    assert!(
        help.contains("RAFTCTL_ENDPOINTS") && help.lines().all(|line| line.chars().count() <= 80),
        "{help}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_backup_is_taken_from_a_node_of_the_release_before_that_has_groups() {
    let dir = tempfile::tempdir().unwrap();
    let (nodes, endpoints) = cluster(dir.path()).await;
    let [whole, partial] = ["whole", "partial"].map(|name| dir.path().join(name).display().to_string());
    done(&endpoints, &["backup", &whole]).await;
    nodes[0].groups().lead(7).await.unwrap();

    // That release lists its groups, and gives a backup of the group 0. It hangs until it is asked for that.
    let (groups, backup) = (nodes[0].raft_node().group_list(), std::fs::read(&whole).unwrap());
    let (resume, mut resumed) = tokio::sync::watch::channel(false);
    let list = async move || resumed.wait_for(|resumed| *resumed).await.map(|_| Json(groups)).unwrap();
    let routes = Router::new()
        .route("/node/v1/groups", get(list))
        .route("/node/v1/backup", get(async move || resume.send(true).map(|()| backup).unwrap()));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let earlier = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move { openraft_node::axum::serve(listener, routes).await });
    assert!(failed(&earlier, &["backup", &partial]).await.contains("has group 7"));
    assert!(!Path::new(&partial).exists());
    let said = done(&format!("{earlier},{endpoints}"), &["backup", &whole, "--json"]).await;
    assert_eq!(openraft_node::Backup::open(&whole).await.unwrap().groups, [7], "{said}");
    for node in nodes {
        node.shutdown().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_partial_backup_says_what_it_lacks_and_is_restored_only_with_consent() {
    let dir = tempfile::tempdir().unwrap();
    let (nodes, endpoints) = cluster(dir.path()).await;
    let file = dir.path().join("partial").display().to_string();
    let data = dir.path().join("restored").display().to_string();
    for group in [7, 8, 9] {
        nodes[0].groups().lead(group).await.unwrap();
    }

    assert!(failed(&endpoints, &["backup", &file, "--leave-out", "0"]).await.contains("cannot be left out"));
    let taken = done(&endpoints, &["backup", "--leave-out", "7,9", &file]).await;
    assert!(taken.contains("partial backup") && taken.contains("  group 7\n  group 9\n"), "{taken}");
    assert!(failed(&endpoints, &["backup", "--leave-out", "7", &file]).await.contains("to a new file"));
    let streamed = raftctl(&endpoints, &["backup", "--stale", "--leave-out", "7", "-"]).await;
    assert!(streamed.stdout.starts_with(b"openraft backup 4\n"));
    assert!(text(&streamed.stderr).contains("partial backup"));

    let verified = done(&endpoints, &["restore", &file, "--json"]).await;
    assert!(verified.contains(r#""groups":[8],"missing_groups":[{"group":7},{"group":9}]"#), "{verified}");
    let mut restore = vec!["restore", &file, "--data", &data, "--id", "4", "--address", "127.0.0.1:9"];
    assert!(failed(&endpoints, &restore).await.contains("leaves out groups 7, 9"));
    assert!(!Path::new(&data).exists());
    restore.push("--accept-missing-groups");
    let restored = done(&endpoints, &restore).await;
    assert!(restored.contains("partial backup") && restored.contains("starts empty"), "{restored}");
    for node in nodes {
        node.shutdown().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_endpoint_that_cannot_leave_out_groups_is_reported_as_too_old() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("partial").display().to_string();
    // This is how release 0.5.0 responds.
    let message = "invalid query `leave_out=7`; use ?stale=true";
    let body = openraft_node::serde_json::json!({ "code": "bad_query", "message": message });
    let refuse = async move || (openraft_node::axum::http::StatusCode::BAD_REQUEST, Json(body));
    let routes = Router::new().route("/node/v1/backup", get(refuse));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let earlier = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move { openraft_node::axum::serve(listener, routes).await });

    let refusal = failed(&earlier, &["backup", &file, "--leave-out", "7"]).await;
    assert!(refusal.contains("needs release 0.6.0"), "{refusal}");
    assert!(!Path::new(&file).exists());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_directory_without_snapshots_is_recovered_whole_unless_the_program_has_none_of_its_own() {
    let dir = tempfile::tempdir().unwrap();
    let (nodes, _) = cluster(dir.path()).await;
    nodes[0].write(1).await.unwrap();
    let raft = nodes[0].raft();
    // No membership stays in the log.
    nodes[0].raft_node().raise_version(None).await.unwrap();
    nodes[0].raft_node().confirm_read(Consistency::Linearizable).await.unwrap();
    raft.trigger().snapshot().await.unwrap();
    while raft.metrics().borrow().purged.is_none() {
        raft.trigger().purge().await.unwrap();
    }
    for node in nodes {
        node.shutdown().await.unwrap();
    }
    let data = dir.path().join("1");
    for file in std::fs::read_dir(data.join("snapshots")).unwrap() {
        std::fs::remove_file(file.unwrap().path()).unwrap();
    }
    let recover = ["recover", data.to_str().unwrap(), "--new-cluster"];
    let refused = failed("", &[&recover[..], &["--own-snapshots=false"]].concat()).await;
    assert!(refused.contains("its snapshot is corrupt or missing"), "{refused}");
    let said = done("", &recover).await;
    assert!(said.contains("is assumed to keep its own") && !said.contains("abandoned"), "{said}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_is_drained_and_removed_and_keys_reach_their_groups_through_it() {
    let dir = tempfile::tempdir().unwrap();
    let (nodes, endpoints) =
        cluster_with(dir.path(), |node| node.serve_clients().plan(GroupPlan::new(6, 2))).await;
    let exchange = Exchange::new(Env::tokio(), Arc::new(Dialer::new(None, LONG)), Connections::Shared);
    let post = async |call: &str, body: &'static str| {
        let request = Request::new(http::Method::POST, format!("/node/v1/app/{call}")).body(body);
        let answer = exchange.ask(nodes[2].address(), request, LONG).await.unwrap();
        let group = answer.headers.get("openraft-group").map(|group| group.to_str().unwrap().to_owned());
        (answer.status.as_u16(), group, text(&answer.body).to_owned())
    };
    let client = Client::<Sum>::connect([nodes[0].address()]).within(LONG);
    for group in 1..=6 {
        client.group(group).write(group).await.unwrap();
    }
    assert!(failed(&endpoints, &["member", "remove", "3"]).await.contains("`raftctl drain 3` first"));
    assert!(failed(&endpoints, &["drain", "9"]).await.contains("node 9 is not a member"));
    let saved = done(&endpoints, &["backup", &dir.path().join("state").display().to_string()]).await;
    assert!(saved.contains("group 0: 6") && saved.contains("not a single point in time"), "{saved}");
    comes_to_say(&endpoints, &["status"], 0, "the cluster is healthy: it cannot tolerate a node failure")
        .await;
    assert_eq!(
        done(&endpoints, &["recover-groups"]).await,
        "No group needs recovery. Nothing was changed.\n"
    );
    assert!(
        failed(&endpoints, &["recover-groups", "7", "--accept-loss"]).await.contains("it is not in the plan")
    );
    assert_eq!(
        done(&endpoints, &["drain", "3"]).await,
        "ok, node 3 is drained: you can remove it and switch it off\n"
    );
    assert!(done(&endpoints, &["status"]).await.contains("node 3 is drained"));
    assert!(failed(&endpoints, &["drain", "2"]).await.contains("there is nowhere to move"));

    // The key has the slot 14,630.
    assert_eq!(post("write?key=12345%36789", "10").await, (200, Some("6".to_owned()), "16".to_owned()));
    assert_eq!(post("read?slot=14630&group=6", "null").await.2, "16");
    assert_eq!(post("slots", "").await.2, r#"{"groups":6,"moved":[]}"#);
    for (call, status, code) in [
        ("write?slot=14630&group=5", 409, "moved"),
        ("write?slot=16384", 400, "bad_query"),
        ("write?group=6&session=1&number=1", 409, "session_over"),
        ("write?group=7", 503, "not_ready"),
    ] {
        let (found, _, body) = post(call, "1").await;
        assert!(found == status && body.contains(code), "{call}: {found} {body}");
    }
    assert!(done(&endpoints, &["member", "remove", "3"]).await.contains("was removed"));
    assert!(failed(&endpoints, &["drain", "3", "--cancel"]).await.contains("not a member"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_report_has_the_last_backup_and_the_events_and_no_data() {
    let dir = tempfile::tempdir().unwrap();
    let (nodes, endpoints) = cluster(dir.path()).await;
    nodes[0].write(987_654_321_987).await.unwrap();
    let [file, data] = ["state", "1"].map(|name| dir.path().join(name).display().to_string());
    let saved: serde_json::Value =
        serde_json::from_str(&done(&endpoints, &["backup", "--json", &file]).await).unwrap();
    let taken_at = openraft_node::Backup::open(&file).await.unwrap().taken_at.unwrap();
    assert!(saved["taken_at"].as_str().unwrap().ends_with('Z'));

    assert!(done(&endpoints, &["backup", "--stale", &file]).await.contains("may lack earlier writes"));
    let report = done(&format!("{endpoints},127.0.0.1:1"), &["report", "--data", &data]).await;
    for words in [
        &format!("raft_backup_timestamp_seconds {taken_at}"),
        &format!("raft_backup_stored_timestamp_seconds {taken_at}"),
        "this node sent a backup",
        "is the leader in term",
        &data,
    ] {
        assert!(report.contains(words), "{words} is not in {report}");
    }
    assert!(!report.contains("987654321987") && report.matches("sent a backup").count() == 1);
    let report: serde_json::Value = serde_json::from_str(&report).unwrap();
    assert!(report["nodes"]["127.0.0.1:1"]["status"]["error"].is_string());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn health_waits_for_a_cluster_that_forms_and_the_doctor_lists_its_entries() {
    let (dir, mut nodes) = (tempfile::tempdir().unwrap(), Vec::new());
    let listeners =
        [TcpListener::bind("127.0.0.1:0").await.unwrap(), TcpListener::bind("127.0.0.1:0").await.unwrap()];
    let list: Vec<_> =
        (1..).zip(listeners.iter().map(|listener| listener.local_addr().unwrap().to_string())).collect();
    let mut builders = (1..).zip(listeners).map(|(id, listener)| {
        Node::<Sum>::builder(id, dir.path().join(id.to_string())).cluster(list.clone()).listener(listener)
    });
    nodes.push(builders.next().unwrap().start().await.unwrap());
    let waiting = done(&list[0].1, &["health", "--cluster", "--strict", "--wait", "50"]);
    let starting = async {
        assert!(failed(&list[0].1, &["health", "--wait", "1"]).await.contains("not healthy"));
        nodes.push(builders.next().unwrap().start().await.unwrap());
    };
    assert!(tokio::join!(waiting, starting).0.contains("the cluster is healthy"));
    nodes[0].write(u64::MAX).await.unwrap();
    for node in nodes {
        node.shutdown().await.unwrap();
    }

    let data = dir.path().join("1").display().to_string();
    let listed = done("", &["doctor", "--entries", &data]).await;
    assert!(listed.contains("members voters [{1, 2}]") && listed.matches("write").count() == 1, "{listed}");
    assert_eq!(done("", &["doctor", "--entries=1..2", "--json", &data]).await.lines().count(), 2);
    assert!(failed("", &["doctor", "--entries", "--group", "7", &data]).await.contains("no such entries"));

    // The log loses its end.
    let files = std::fs::read_dir(dir.path().join("1/log")).unwrap().map(|entry| entry.unwrap().path());
    for (file, mut bytes) in files.map(|file| (file.clone(), std::fs::read(file).unwrap())) {
        // The write has nine such bytes, and the stamp of a sector may split them.
        if let Some(at) = bytes.windows(5).position(|bytes| bytes == [0xff; 5]) {
            bytes[at..].fill(0);
            std::fs::write(file, bytes).unwrap();
        }
    }
    assert!(failed("", &["doctor", "--entries", &data]).await.contains("entries may be missing"));
}

#[tokio::test]
async fn recover_groups_waits_while_the_survivors_read_their_replicas() {
    let lost = |state: &str, is_pending: bool| {
        let group = format!(r#""group":7,"state":"{state}","detail":"it is {state}","survivors":{{}}"#);
        format!(r#"[{{{group},"is_pending":{is_pending},"slots":[[0,99]]}}]"#)
    };
    // Two answers each for the look, the order and the progress.
    let answers =
        ["recoverable", "under_way", "has_majority"].map(|state| [lost("refused", true), lost(state, false)]);
    let asked = Arc::new(std::sync::Mutex::new(String::new()));
    let answer = {
        let asked = asked.clone();
        move |method: http::Method| {
            let mut asked = asked.lock().unwrap();
            let answer = answers.as_flattened()[asked.len()].clone();
            *asked += &method.as_str()[..1];
            std::future::ready(answer)
        }
    };
    let node = Router::new().route("/node/v1/recover-groups", get(answer.clone()).post(answer));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(openraft_node::axum::serve(listener, node).into_future());
    let said = done(&address, &["recover-groups", "--accept-loss"]).await;
    assert!(said.contains("ok, recovered groups: 1") && !said.contains("refused"), "{said}");
    assert!(said.contains("0-99 may lose writes") && said.contains("0-99 may have lost writes"), "{said}");
    assert_eq!(*asked.lock().unwrap(), "GGPPGG");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn health_fails_for_a_state_at_its_limit() {
    let dir = tempfile::tempdir().unwrap();
    let (_nodes, all) =
        cluster_with(dir.path(), |builder| builder.state_size(|_| 10).state_limit(10, |_| true)).await;
    comes_to_say(&all, &["health", "--cluster"], 1, "the state has reached its limit").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_strict_check_of_health_waits_for_the_plan() {
    let dir = tempfile::tempdir().unwrap();
    let (nodes, endpoints) = cluster_with(dir.path(), |node| node.plan(GroupPlan::deferred())).await;
    done(&endpoints, &["health", "--cluster", "--wait", "50"]).await;
    let refused = failed(&endpoints, &["health", "--cluster", "--strict"]).await;
    assert!(refused.contains("the group plan has not started"), "{refused}");
    // It is refused until the cluster has its version.
    while nodes[0].begin_plan(2, 3).await.is_err() {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    done(&endpoints, &["health", "--cluster", "--strict", "--wait", "50"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn resources_shows_each_budget_and_names_a_node_that_is_too_old() {
    let dir = tempfile::tempdir().unwrap();
    let limited = |node: Builder| node.memory_limit(256 << 20).log_limit(12 << 20).open_file_limit(200);
    let (_nodes, endpoints) = cluster_with(dir.path(), limited).await;
    let shown = done(&endpoints, &["status", "--resources"]).await;
    for words in [" of 12.0 MiB\n", " of 256.0 MiB\n", " of 200\n", "connections     at most 150\n"] {
        assert_eq!(shown.matches(words).count(), 3, "{words:?} in {shown}");
    }

    // Release 0.4.0 lacks the route.
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let with_old = format!("{endpoints},{}", listener.local_addr().unwrap());
    tokio::spawn(openraft_node::axum::serve(listener, Router::new()).into_future());
    let output = raftctl(&with_old, &["status", "--resources", "--json"]).await;
    assert!(!output.status.success() && text(&output.stderr).contains("0.5.0"), "{output:?}");
    let lines: Vec<serde_json::Value> =
        text(&output.stdout).lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!(lines[1]["resources"]["id"], 2);
    assert_eq!(lines[1]["resources"]["memory"]["entry_share_bytes"], 16 << 20);
    assert!(lines[3]["error"].as_str().unwrap().contains("needs release 0.5.0"), "{lines:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_can_stop_only_while_the_others_are_a_majority() {
    let dir = tempfile::tempdir().unwrap();
    let (nodes, endpoints) = cluster(dir.path()).await;
    let safe = done(&endpoints, &["health", "--can-stop", "3", "--wait", "50"]).await;
    assert_eq!(safe, "it is safe to stop node 3\n");
    nodes[2].shutdown().await.unwrap();
    let refused = failed(&endpoints, &["health", "--can-stop", "2", "--wait", "1"]).await;
    assert!(refused.contains("it is not safe to stop node 2: group 0"), "{refused}");
    assert!(failed(&endpoints, &["health", "--can-stop", "3"]).await.contains("node 3 did not respond"));
    assert!(
        failed(&endpoints, &["health", "--can-stop", "9", "--wait", "50"]).await.contains("not a member")
    );
}

const NAMES: SlottedTable = Table::slotted("names");

/// `apply` stores this name, and then fails.
const FAILING_NAME: &str = "unlucky";

/// A set of names, each of which is its own key.
struct Register;

impl Protocol for Register {
    type Command = String;
    type Reply = ();
    type Query = String;
    type Answer = bool;

    fn keys() -> Option<Keys<Self>> {
        Some(Keys::new(|name| Some(Key::of(name)), |name| Some(Key::of(name))))
    }
}

impl TableApp for Register {
    fn apply(&self, tables: &mut Writer, _: LogId<u64>, name: &Self::Command) -> Result<(), StateError> {
        tables.put(NAMES.of(name), "known", "yes");
        if name == FAILING_NAME {
            return Err(StateError::new(format!("the name is reserved: `{name}`")));
        }
        Ok(())
    }

    fn query(tables: &View, name: String) -> Result<bool, StateError> {
        Ok(tables.get(NAMES.of(&name), "known")?.is_some())
    }
}

async fn until(holds: impl AsyncFn() -> bool) {
    let end = tokio::time::Instant::now() + LONG;
    while !holds().await {
        assert!(tokio::time::Instant::now() < end, "the condition never holds");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn groups_are_split_and_merged_and_keep_their_rows() {
    let (dir, (bound, addresses), mut nodes) = (tempfile::tempdir().unwrap(), listeners().await, Vec::new());
    for (id, listener) in (1..).zip(bound) {
        let node = Node::builder_on_tables(id, dir.path().join(id.to_string()), |_| Register);
        let node = node.cluster((1..).zip(addresses.clone())).listener(listener);
        nodes.push(node.plan(GroupPlan::new(1, 3)).start().await.unwrap());
    }
    let (endpoints, node) = (addresses.join(","), &nodes[0]);
    until(async || node.resize_progress().await.is_ok_and(|state| state.obstacle.is_none())).await;
    let names: Vec<String> = (0..8).map(|number| format!("name-{number}")).collect();
    for name in &names {
        until(async || node.write(name.clone()).await.is_ok()).await;
    }

    assert_eq!(done(&endpoints, &["groups", "resize", "2"]).await, "ok, groups with slots: 2\n");
    comes_to_say(&endpoints, &["groups", "--json"], 0, r#""slots":8192"#).await;
    let merged: serde_json::Value =
        serde_json::from_str(&done(&endpoints, &["groups", "resize", "1", "--json"]).await).unwrap();
    assert!(merged["groups"] == 1 && merged["goal"].is_null(), "{merged}");
    assert_eq!(
        done(&endpoints, &["groups", "resize"]).await,
        "groups with slots: 1\ngroups without slots: [2]\n"
    );
    assert!(done(&endpoints, &["groups", "resize", "--stop"]).await.starts_with("ok, groups with slots: 1"));
    for name in names {
        assert!(node.read(name, Consistency::Linearizable).await.unwrap());
    }
    for node in nodes {
        node.shutdown().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_group_of_an_application_without_keys_is_moved_but_not_split() {
    let dir = tempfile::tempdir().unwrap();
    let (nodes, endpoints) = cluster_with(dir.path(), |node| node.plan(GroupPlan::new(1, 2))).await;
    // It changes nothing, and is refused until the cluster has its plan and its version.
    comes_to_say(&endpoints, &["groups", "move", "1", "--release"], 0, "the plan places group 1 again").await;
    assert!(failed(&endpoints, &["groups", "resize", "2"]).await.contains("does not define keys"));

    until(async || nodes[0].plan().is_some_and(|plan| plan.nodes.len() == 3 && plan.groups[0].is_settled))
        .await;
    let planned = || nodes[0].plan().unwrap().groups.remove(0);
    let before = planned().wanted;
    let free = (1..=3).find(|id| !before.contains(id)).unwrap();
    let (from, to) = (before[0].to_string(), free.to_string());
    assert!(failed(&endpoints, &["groups", "move", "1", "--leader", &to]).await.contains("is not a voter"));
    done(&endpoints, &["groups", "move", "1", "--from", &from, "--to", &to]).await;
    let moved = planned();
    assert!(
        moved.is_pinned && moved.voters.contains(&free) && !moved.voters.contains(&before[0]),
        "{moved:?}"
    );

    done(&endpoints, &["groups", "move", "1", "--leader", &to]).await;
    comes_to_say(&endpoints, &["groups", "--json"], 0, &format!(r#""group":1,"leader":{to}"#)).await;
    done(&endpoints, &["groups", "move", "1", "--release"]).await;
    assert!(!planned().is_pinned);
    for node in nodes {
        node.shutdown().await.unwrap();
    }
}

#[tokio::test]
async fn resize_and_move_say_that_a_node_of_an_earlier_release_cannot_do_them() {
    let unknown = async || {
        (http::StatusCode::NOT_FOUND, r#"{"code":"unknown_route","message":"there is no such route"}"#)
    };
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(openraft_node::axum::serve(listener, Router::new().fallback(unknown)).into_future());
    for arguments in
        [&["groups", "resize", "2"][..], &["groups", "resize"], &["groups", "move", "1", "--release"]]
    {
        assert!(failed(&address, arguments).await.contains("earlier release"), "{arguments:?}");
    }
}
