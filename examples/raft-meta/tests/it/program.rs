//! Real processes: the port, the flags, and the operator's tools.

use std::io::Write;
use std::net::TcpStream;

use openraft_test_support::http::{request, request_with};
use openraft_test_support::wait::eventually;
use raft_meta::api::Error;
use raft_meta::program::member_id;
use serde_json::json;
use tonic::Code;

use crate::plain::{Form, list};
use crate::processes::{Processes, RAFT_META};

#[tokio::test]
async fn one_port_serves_probes_and_refuses_the_rest_in_words() {
    let processes = Processes::start(RAFT_META, 1, &[]);
    let [address, peer] = &processes.addresses[0];
    let get = |path| request(address, "GET", path, b"").unwrap();
    assert_eq!(get("/version").json(), json!({"etcdserver": "3.5.30", "etcdcluster": "3.5.0"}));
    assert_eq!(get("/health").json(), json!({"health": "true", "reason": ""}));
    assert_eq!([get("/livez").text(), get("/readyz").text()], ["ok\n", "ok\n"]);
    assert!(get("/metrics").text().contains("\netcd_server_has_leader 1\n"));
    assert_eq!(request(peer, "GET", "/node/v1/ui", b"").unwrap().status, 200);

    let deep = format!("{}{}", r#"{"success":[{"request_txn":"#.repeat(50_000), "}]}".repeat(50_000));
    for (path, body, status, code) in [
        ("/v3/auth/enable", "{}", 501, 12),
        ("/v3alpha/kv/put", "{}", 404, 5),
        ("/v3beta/kv/put", "{}", 400, 3),
        ("/v3/kv/put", r#"{"key": "not base64!"}"#, 400, 3),
        ("/v3/kv/txn", &deep, 400, 3),
        ("/v3/watch", "[]", 400, 3),
    ] {
        let answer = request(address, "POST", path, body.as_bytes()).unwrap();
        assert_eq!(
            (answer.status, &answer.json()["code"]),
            (status, &json!(code)),
            "{path}: {}",
            answer.text()
        );
    }
    let of_a_page = request_with(address, "POST", "/v3/kv/put", &["origin: http://a"], br#"{"key":"YQ=="}"#);
    assert_eq!(of_a_page.unwrap().status, 403);
    for (path, code) in [("/etcdserverpb.KV/RangeStream", 12), ("/etcdserverpb.KV/Put", 13)] {
        let answer =
            request_with(address, "POST", path, &["content-type: application/grpc"], b"\0\0\0\0\x09cut")
                .unwrap();
        assert!(answer.head.contains(&format!("grpc-status: {code}")), "{}", answer.head);
    }
    for form in [Form::Grpc, Form::Json] {
        let too_large = processes
            .client(0, form)
            .ask("kv/put", json!({"key": "a", "value": "x".repeat(2_200_000)}))
            .await;
        assert_eq!(too_large.unwrap_err().code, Code::ResourceExhausted);
    }
    TcpStream::connect(address).unwrap().write_all(b"\x16\x03\x01 this is TLS").unwrap();
    assert_eq!(processes.client(0, Form::Grpc).put("a", "1").await, 2);
}

#[test]
fn a_directory_of_etcd_and_a_flag_for_tls_are_refused_and_nothing_is_written() {
    let processes = Processes::new(RAFT_META, 1);
    std::fs::create_dir_all(processes.nodes.dir().join("default.etcd/member/wal")).unwrap();
    for (line, code, words) in
        [("--name default", 1, "is a directory of etcd"), ("--cert-file c", 2, "--cert-file is refused")]
    {
        let output = processes.run(line);
        assert!(
            output.status.code() == Some(code) && String::from_utf8_lossy(&output.stderr).contains(words),
            "{output:?}"
        );
    }
    assert_eq!(std::fs::read_dir(processes.nodes.dir().join("default.etcd")).unwrap().count(), 1);
}

#[tokio::test]
async fn a_member_is_stopped_replaced_repaired_and_at_last_recovered_alone() {
    let mut processes = Processes::start(RAFT_META, 3, &[]);
    let clients = [0, 1, 2].map(|member| processes.client(member, Form::Grpc));
    let put = async || {
        while clients[0].ask("kv/put", json!({"key": "a", "value": "a-value-to-find"})).await.is_err() {}
    };
    put().await;
    let mut stream = clients[2].watch(json!({"key": "b"})).await;
    // The stream's connection needs this thread.
    let stopping = tokio::task::spawn_blocking(move || {
        processes.nodes.stop(2, "TERM");
        processes
    });
    assert_eq!(stream.next().await, Err(Error::STOPPED));
    let mut processes = stopping.await.unwrap();

    let removal = format!("member remove {}", member_id("m2", "etcd-cluster"));
    eventually("the removal", || processes.run(&removal).status.success().then_some(()));
    processes.launch(2, &["--data-dir=new", "--initial-cluster-state=existing"]);
    processes.wait_for(2);
    assert_eq!(clients[2].get("a").await, "a-value-to-find");
    let listed = clients[0].ok("cluster/member/list", json!({"linearizable": true})).await;
    assert_eq!(list(&listed["members"]).iter().filter(|member| member["name"] == "m2").count(), 1);

    processes.nodes.stop(1, "TERM");
    let states = std::fs::read_dir(processes.nodes.dir().join("m1.etcd/app-states/0")).unwrap();
    let file =
        states.map(|entry| entry.unwrap().path().join("meta.redb")).find(|path| path.exists()).unwrap();
    let mut bytes = std::fs::read(&file).unwrap();
    let found: Vec<_> = (0..bytes.len()).filter(|at| bytes[*at..].starts_with(b"a-value-to-find")).collect();
    found.into_iter().for_each(|at| bytes[at] ^= 1);
    std::fs::write(&file, bytes).unwrap();
    assert!(
        String::from_utf8_lossy(&processes.run("doctor m1.etcd").stdout).contains("the state is damaged")
    );
    processes.launch(1, &[]);
    let read = || request(&processes.addresses[1][0], "POST", "/v3/kv/range", br#"{"key":"YQ=="}"#).ok();
    let repaired = eventually("the repair", || read().filter(|answer| answer.status == 200));
    assert_eq!(repaired.json()["kvs"][0]["value"], "YS12YWx1ZS10by1maW5k");

    processes.nodes.kill(&[0, 1, 2]);
    processes.ok("recover --new-cluster m0.etcd");
    processes.launch(0, &[]);
    processes.wait_for(0);
    assert_eq!(clients[0].get("a").await, "a-value-to-find");
}
