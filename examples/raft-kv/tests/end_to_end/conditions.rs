//! Writes that happen only if the key has a certain version.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::thread;

use openraft_test_support::http::request_with;

use crate::harness::{Cluster, assert_refused, stdout_of};

#[test]
fn a_write_with_a_condition_happens_on_exactly_the_version_it_asks_for() {
    let (cluster, started) = Cluster::start_steady(&[]);
    let other = started.leader % 3 + 1;
    let put = cluster.http(other, "PUT", "/v1/kv/k?if_version=0", b"first");
    let version = put.json()["log_index"].as_u64().unwrap();
    let message =
        cluster.http(other, "PUT", "/v1/kv/k?if_version=0", b"again").error(409, "version_mismatch");
    assert!(message.contains(&format!("has version {version}, not no value")), "{message}");
    let refused = cluster.http(started.leader, "DELETE", "/v1/kv/k?if_version=1", b"");
    refused.error(409, "version_mismatch");
    assert_eq!(refused.json()["version"], version);
    assert_eq!(cluster.http(1, "GET", "/v1/kv/k", b"").body, b"first");
    let next = cluster.http(other, "PUT", &format!("/v1/kv/k?if_version={version}"), b"second");
    let next = next.json()["log_index"].as_u64().unwrap();
    assert_eq!(cluster.http(1, "DELETE", &format!("/v1/kv/k?if_version={next}"), b"").status, 200);
    let refused = cluster.http(1, "PUT", &format!("/v1/kv/k?if_version={next}"), b"third");
    assert_eq!((refused.status, &refused.json()["version"]), (409, &0.into()));
}

#[test]
fn the_client_compares_and_sets_and_says_which_version_it_met() {
    let (cluster, _) = Cluster::start_steady(&[]);
    let version = |output: String| output.trim().strip_prefix("ok, version ").unwrap().to_owned();
    let first = version(stdout_of(&cluster.client("cas", &["k", "0", "a"])));
    assert_eq!(stdout_of(&cluster.client("get", &["--with-version", "k"])), format!("{first}\ta\n"));
    assert_refused(&cluster.client("cas", &["k", "0", "b"]), 4, &[&first, "nothing was changed"]);
    let second = version(stdout_of(&cluster.client("cas", &["k", &first, "b"])));
    assert_refused(&cluster.client("delete", &["--if-version", &first, "k"]), 4, &[&second]);
    stdout_of(&cluster.client("delete", &["--if-version", &second, "k"]));
    assert_refused(&cluster.client("cas", &["k", &second, "c"]), 4, &["has no value"]);
    assert_refused(&cluster.client("cas", &["k", "new", "c"]), 2, &["new"]);
}

#[test]
fn of_many_who_count_at_once_each_counts_once() {
    let (cluster, _) = Cluster::start_steady(&[]);
    stdout_of(&cluster.client("put", &["count", "0"]));
    let (clients, rounds) = (4, 5);
    thread::scope(|scope| {
        for client in 0..clients {
            let cluster = &cluster;
            scope.spawn(move || (0..rounds).for_each(|_| count(cluster, client % 3 + 1)));
        }
    });
    assert_eq!(stdout_of(&cluster.client("get", &["count"])), format!("{}\n", clients * rounds));
}

/// Adds one to the key "count" through node `id`, and retries until it succeeds.
fn count(cluster: &Cluster, id: usize) {
    loop {
        let found = stdout_of(&cluster.client_of(cluster.address(id), "get", &["--with-version", "count"]));
        let (version, count) = found.trim().split_once('\t').unwrap();
        let next = (count.parse::<u64>().unwrap() + 1).to_string();
        let output = cluster.client_of(cluster.address(id), "cas", &["count", version, &next]);
        match output.status.code() {
            Some(0) => return,
            Some(4) => {}
            other => panic!("{other:?}: {output:?}"),
        }
    }
}

#[test]
fn of_many_clients_that_create_a_lock_at_once_one_gets_it() {
    let (cluster, _) = Cluster::start_steady(&[]);
    for round in 0..5 {
        let lock = format!("/v1/kv/lock-{round}");
        let create = |client: usize| {
            let owner = client.to_string();
            let address = cluster.address(client % 3 + 1);
            request_with(address, "PUT", &lock, &["if-none-match: *"], owner.as_bytes()).unwrap()
        };
        let answers: Vec<_> = thread::scope(|scope| {
            let create = &create;
            let clients: Vec<_> = (0..6).map(|client| scope.spawn(move || create(client))).collect();
            clients.into_iter().map(|client| client.join().unwrap()).collect()
        });
        let (made, refused): (Vec<usize>, Vec<usize>) = (0..6).partition(|i| answers[*i].status == 200);
        assert_eq!(made.len(), 1, "{answers:?}");
        refused.iter().for_each(|i| drop(answers[*i].error(412, "precondition_failed")));
        assert_eq!(cluster.http(1, "GET", &lock, b"").body, made[0].to_string().into_bytes());
    }
}

#[test]
fn a_request_may_state_its_condition_as_http_does() {
    let (cluster, started) = Cluster::start_steady(&[]);
    let other = started.leader % 3 + 1;
    let ask = |method: &str, header: &str, body: &[u8]| {
        request_with(cluster.address(other), method, "/v1/kv/lock", &[header], body).unwrap()
    };
    let made = ask("PUT", "if-none-match: *", b"mine");
    let version = made.json()["log_index"].as_u64().unwrap();
    let why = ask("PUT", "if-none-match: *", b"also mine").error(412, "precondition_failed");
    assert!(why.contains("nothing was changed"), "{why}");
    assert_eq!(ask("GET", "x: y", b"").body, b"mine");
    assert_eq!(ask("PUT", &format!("if-match: \"{version}\""), b"renewed").status, 200);
    assert_eq!(ask("DELETE", &format!("if-match: \"{version}\""), b"").status, 412);
    let why = ask("GET", &format!("if-match: \"{version}\""), b"").error(412, "precondition_failed");
    assert!(why.contains("a GET without If-Match") && !why.contains("changed"), "{why}");
    assert_eq!(ask("DELETE", "if-match: *", b"").status, 200);
    assert_eq!(ask("DELETE", "if-match: *", b"").status, 412);
    ask("PUT", "content-range: bytes 6-9/10", b"6789").error(400, "bad_body");
    ask("GET", "if-match: *", b"").error(404, "not_found");
    assert_eq!(ask("GET", "x: y", b"").status, 404);
    // A client that waits for leave to send its value is refused before.
    let mut stream = TcpStream::connect(cluster.address(other)).unwrap();
    let head = "PUT /v1/kv/k HTTP/1.1\r\nhost: x\r\ncontent-length: 2000000\r\nexpect: 100-continue\r\n\r\n";
    stream.write_all(head.as_bytes()).unwrap();
    let mut answer = [0; 12];
    stream.read_exact(&mut answer).unwrap();
    assert_eq!(&answer, b"HTTP/1.1 413");
}
