//! Roles, and the addresses for clients and metrics.

use std::fs;

use openraft_test_support::http::request_with;
use openraft_test_support::wait::eventually;

use crate::harness::{Cluster, assert_refused, stdout_of};

#[test]
fn every_role_does_its_work_at_the_addresses_for_clients_and_orders_are_logged_with_who_gave_them() {
    let mut cluster = Cluster::prepare(&[]);
    let secret = |role: &str| format!("the-secret-of-every-{role}");
    let file = |name: &str, text: String| cluster.file(name, text.as_bytes()).display().to_string();
    let lines =
        ["node", "operator", "client", "monitor"].map(|role| format!("{} {role} our-{role}\n", secret(role)));
    let all = file("tokens", lines.concat());
    let [operator, client, monitor] = ["operator", "client", "monitor"].map(|role| file(role, secret(role)));
    // The addresses of the nodes 4 and 5 are free. Clients know nothing of node 3.
    let for_clients = [4, 5].map(|id| cluster.address(id).to_owned());
    cluster.add_options(vec!["--token-file".to_owned(), all, "--audit-writes=cit".to_owned()]);
    for id in [1, 2] {
        cluster.start_node_with(id, &["--listen-clients", &for_clients[id - 1]]);
    }
    cluster.start_node(3);
    let run = |token: &str, command: &str, arguments: &[&str]| {
        cluster.client_of(&for_clients.join(","), command, &[&["--token-file", token], arguments].concat())
    };
    // These commands fail during an election.
    let done = |token: &str, command: &str, arguments: &[&str]| {
        stdout_of(&eventually(command, || {
            Some(run(token, command, arguments)).filter(|output| output.status.success())
        }))
    };
    let probe = |address: &str| {
        request_with(address, "GET", "/readyz", &[], b"").ok().filter(|answer| answer.status == 200)
    };
    for address in [&for_clients[0], &for_clients[1], cluster.address(3)] {
        eventually("the node to be ready", || probe(address));
    }

    for leader in ["1", "3"] {
        done(&operator, "transfer-leader", &["--to", leader]);
        stdout_of(&run(&client, "put", &["leader", leader]));
        assert_eq!(stdout_of(&run(&client, "get", &["leader"])).trim(), leader);
        assert_eq!(done(&monitor, "member list", &[]).lines().count(), 4);
    }
    // A follower passes a write on, although the client would rather go to the leader.
    let headers: [&str; 2] =
        [&format!("authorization: Bearer {}", secret("client")), "x-raft-kv-no-forward: 1"];
    assert_eq!(request_with(&for_clients[0], "PUT", "/v1/kv/city", &headers, b"Ghent").unwrap().status, 200);
    done(&operator, "member add", &[&for_clients[1]]);
    assert!(done(&monitor, "member list", &[]).contains(cluster.address(2)));
    // At least one of the two follows.
    for address in &for_clients {
        stdout_of(&cluster.client_of(address, "raise-version", &["--token-file", &operator]));
    }

    assert_refused(&run(&monitor, "get", &["city"]), 1, &["needs the role client"]);
    assert_refused(&run(&client, "member remove", &["3"]), 1, &["needs the role operator", "our-client"]);
    let header = format!("authorization: Bearer {}", secret("monitor"));
    for (method, path, status) in [
        ("GET", "/metrics", 200),
        ("GET", "/v1/status", 200),
        ("GET", "/v1/export", 403),
        ("GET", "/v1/backup", 403),
        ("POST", "/v1/snapshot", 403),
    ] {
        assert_eq!(
            request_with(cluster.address(3), method, path, &[&header], b"").unwrap().status,
            status,
            "{path}"
        );
    }

    assert_eq!(
        request_with(cluster.address(3), "GET", "/v1/kv/city?password=the-secret", &[], b"").unwrap().status,
        401
    );
    // Only operators see keys and callers.
    for (role, sees_keys) in [("monitor", false), ("client", false), ("operator", true)] {
        let header = format!("authorization: Bearer {}", secret(role));
        for path in ["/node/v1/activity", "/node/v1/cluster/activity"] {
            let body = request_with(cluster.address(3), "GET", path, &[&header], b"").unwrap().body;
            let body = String::from_utf8(body).unwrap();
            assert!(body.contains(&format!(r#""shows_keys":{sees_keys}"#)), "{role}: {body}");
            assert!(sees_keys || !(body.contains("our-") || body.contains("city")), "{role}: {body}");
        }
    }

    (1..=3).for_each(|id| cluster.stop(id));
    let logs: String = (1..=3).map(|id| fs::read_to_string(cluster.log(id)).unwrap()).collect();
    let has_line = |words: [&str; 3]| logs.lines().any(|line| words.iter().all(|word| line.contains(word)));
    assert!(has_line(["admin request received", "POST /transfer-leader?to=3", "our-operator"]), "{logs}");
    assert!(has_line(["admin request refused", "DELETE /members/3", "our-client"]), "{logs}");
    assert!(has_line(["admin request was forwarded", "RaiseVersion", "our-node"]), "{logs}");
    assert!(has_line(["admin request finished", "POST /transfer-leader?to=3", "outcome=\"ok\""]), "{logs}");
    assert!(has_line(["request denied", "GET /v1/export", "our-monitor"]), "{logs}");
    assert!(has_line(["request denied", "GET /v1/kv/city", "no valid token"]), "{logs}");
    assert!(has_line(["audited write", "key=\"city\"", "our-client"]), "{logs}");
    assert!(!has_line(["audited write", "key=\"leader\"", "our-client"]), "{logs}");
    assert!(!logs.contains("Ghent"), "{logs}");
    assert!(!logs.contains("the-secret"), "{logs}");
}
