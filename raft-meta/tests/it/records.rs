//! The audit log, the slow-request log, and the status page for monitors.

use std::time::Duration;

use futures::future::join_all;
use openraft_test_support::http::request;
use openraft_test_support::ports::addresses;
use openraft_test_support::wait::eventually;
use raft_meta::api::Error;
use serde_json::{Value, json};

use crate::members::{IDS, Members};
use crate::plain::Form;
use crate::processes::{Processes, RAFT_META, in_real_time};
use crate::users::root_and_ada;

const SECRET: &str = "nobody may see this";

/// The audit records of the only member, once the last of them has `last_words`.
fn audit_log(processes: &Processes, last_words: &str) -> Vec<Value> {
    let log = eventually(last_words, || Some(processes.nodes.log(0)).filter(|log| log.contains(last_words)));
    assert!(!log.contains(SECRET), "{log}");
    let lines = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    lines.filter(|line| line["target"] == "openraft_node::audit").collect()
}

/// How many `lines` have all fields of `pattern`, each beginning with its text.
fn count(lines: &[Value], pattern: &Value) -> usize {
    let has = |line: &Value, field: &str, text: &Value| {
        line[field].as_str().is_some_and(|found| found.starts_with(text.as_str().unwrap()))
    };
    lines
        .iter()
        .filter(|line| pattern.as_object().unwrap().iter().all(|(field, text)| has(line, field, text)))
        .count()
}

async fn use_and_abuse(processes: &Processes) {
    let anonymous = processes.client(0, Form::Json);
    let [root, ada] = root_and_ada(&anonymous).await;
    root.ok("auth/user/add", json!({"name": "bob", "password": SECRET})).await;
    let wrong_password = json!({"name": "ada", "password": SECRET});
    assert_eq!(anonymous.ask("auth/authenticate", wrong_password).await, Err(Error::AUTH_FAILED));

    ada.put("a/kept/1", SECRET).await;
    ada.put("a/other", SECRET).await;
    let compare = json!([{"key": "a/kept/1", "target": "VERSION", "version": 7}]);
    ada.ok("kv/txn", json!({"compare": compare, "success": [{"request_delete_range": {"key": "a/kept/1"}}]}))
        .await;
    root.ok("kv/deleterange", json!({"key": "a/", "range_end": "a0"})).await;

    assert_eq!(ada.ask("kv/put", json!({"key": "z"})).await, Err(Error::PERMISSION_DENIED));
    // A call that is invalid anyway is not denied. Its keys must not reach the log.
    let too_large = json!({"key": "a/kept/2", "value": "x".repeat(1_600_000)});
    assert_eq!(anonymous.ask("kv/put", too_large).await, Err(Error::TOO_LARGE));
    assert_eq!(anonymous.ask("kv/range", json!({"key": "y"})).await, Err(Error::USER_EMPTY));
    assert_eq!(ada.open("watch").create(json!({"key": "x"})).await["canceled"], true);
    assert_eq!(ada.ask("auth/disable", json!({})).await, Err(Error::PERMISSION_DENIED));

    root.ok("lease/grant", json!({"ID": 0xabc, "TTL": 1})).await;
}

#[test]
fn admin_calls_denials_and_chosen_writes_are_audited_and_a_monitor_sees_no_keys() {
    let (_, monitors) = addresses(1).remove(0);
    let metrics_flag = format!("--listen-metrics-urls=http://{monitors}");
    let flags = [
        "--log-format=json",
        "--bcrypt-cost=4",
        "--audit-writes=a/kept/",
        "--metrics-status-page",
        &metrics_flag,
    ];
    let processes = Processes::start(RAFT_META, 1, &flags);
    in_real_time(use_and_abuse(&processes));

    let activity = |address: &str| request(address, "GET", "/node/v1/cluster/activity", b"").unwrap().body;
    let for_monitors = String::from_utf8(activity(&monitors)).unwrap();
    assert!(
        for_monitors.contains("UserAdd") && !for_monitors.contains("a/") && !for_monitors.contains("bob"),
        "{for_monitors}"
    );
    let for_operators = String::from_utf8(activity(&processes.addresses[0][1])).unwrap();
    assert!(for_operators.contains("the user root"), "{for_operators}");
    for (method, path, status) in [("GET", "ui", 200), ("GET", "backup", 404), ("POST", "snapshot", 404)] {
        assert_eq!(
            request(&monitors, method, &format!("/node/v1/{path}"), b"").unwrap().status,
            status,
            "{path}"
        );
    }

    let lines = audit_log(&processes, "LeaseExpire");
    let by_ada = "the user ada, from 127.";
    let by_root = "the user root, from 127.";
    for pattern in [
        json!({"message": "admin request received", "order": r#"UserAdd user="bob""#, "by": by_root}),
        json!({"message": "admin request finished", "order": r#"UserGrantRole user="ada" role="ada""#, "outcome": "ok"}),
        json!({"message": "admin request finished", "order": r#"Authenticate user="ada""#, "outcome": "ok"}),
        json!({"message": "request denied", "request": r#"Authenticate user="ada""#}),
        json!({"message": "request denied", "request": "Put", "key": "z", "by": by_ada}),
        json!({"message": "request denied", "request": "Range", "key": "y", "by": "127."}),
        json!({"message": "request denied", "request": "Watch", "key": "x", "by": by_ada}),
        json!({"message": "request denied", "request": "AuthDisable", "by": by_ada}),
        json!({"operation": "Put", "key": "a/kept/1", "by": by_ada, "outcome": "ok"}),
        json!({"operation": "DeleteRange", "key": "a/kept/1", "detail": "if the compare succeeds", "status": "compare failed"}),
        json!({"operation": "DeleteRange", "prefix": "a/", "by": by_root, "outcome": "ok"}),
        json!({"operation": "LeaseExpire", "detail": "lease abc", "by": "a leader job"}),
    ] {
        assert_eq!(count(&lines, &pattern), 1, "{pattern} in {lines:#?}");
    }
    for key in ["a/other", "a/kept/2"] {
        assert_eq!(count(&lines, &json!({"key": key})), 0, "{key}");
    }
}

#[tokio::test(start_paused = true)]
async fn writes_that_share_an_entry_each_have_its_stages() {
    const WRITES: usize = 30;
    let members = Members::start(1).await;
    let [leader, follower, _] = members.roles().await;
    members.cluster.on(leader, async |node| node.raise_app_version(None).await).await.unwrap().unwrap();
    // The requests so far leave the recent activity.
    tokio::time::sleep(Duration::from_secs(30)).await;
    for id in IDS {
        members.cluster.machine(id).disk().slow_down_syncs(Duration::from_millis(200));
    }
    let last_index = || {
        members.cluster.look(leader, |node| node.raft().metrics().borrow().last_log.unwrap().index).unwrap()
    };
    let index_before = last_index();
    let client = members.client(follower);
    join_all((0..WRITES).map(async |number| client.put(&format!("/hot/{number}"), "1").await)).await;
    assert!(last_index() - index_before < WRITES as u64, "the writes must share entries");

    let activity = members.cluster.on(leader, async |node| node.raft_node().activity().await).await.unwrap();
    assert!(activity.writes.stages.commit >= 200.0, "{activity:?}");
    let operations: Vec<_> =
        activity.operations.iter().filter(|spot| spot.writes_per_s > 0.0).map(|spot| &spot.name).collect();
    assert_eq!(operations, ["Put"]);
    assert_eq!(activity.prefixes[0].name, "/hot/");
}
