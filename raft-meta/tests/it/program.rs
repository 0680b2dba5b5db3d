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
    assert_eq!(
        get("/version").json(),
        json!({"etcdserver": "3.6.14", "etcdcluster": "3.6.0", "storage": "3.6.0"})
    );
    assert_eq!(get("/health").json(), json!({"health": "true", "reason": ""}));
    assert_eq!([get("/livez").text(), get("/readyz").text()], ["ok\n", "ok\n"]);
    assert!(get("/metrics").text().contains("\netcd_server_has_leader 1\n"));
    assert_eq!(request(peer, "GET", "/node/v1/ui", b"").unwrap().status, 200);

    let deep = format!("{}{}", r#"{"success":[{"request_txn":"#.repeat(50_000), "}]}".repeat(50_000));
    for (path, body, status, code) in [
        ("/v3/maintenance/downgrade", "{}", 501, 12),
        ("/v3alpha/kv/put", "{}", 404, 5),
        ("/v3beta/kv/put", "{}", 400, 3),
        ("/v3/kv/put", r#"{"key": "not base64!"}"#, 400, 3),
        ("/v3/kv/put", r#"{"$serde_json::private::RawValue": "{\"key\": \"YQ==\"}"}"#, 400, 3),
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
    let loose = request(address, "POST", "/v3/kv/range", br#"{"key": "YQ", "limit": 30.0}"#);
    assert_eq!(loose.unwrap().status, 200);
    let of_a_page = request_with(address, "POST", "/v3/kv/put", &["origin: http://a"], br#"{"key":"YQ=="}"#);
    assert_eq!(of_a_page.unwrap().status, 403);
    for (path, code) in [("/etcdserverpb.Maintenance/Downgrade", 12), ("/etcdserverpb.KV/Put", 13)] {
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
fn a_directory_of_etcd_and_a_certificate_without_https_are_refused_and_nothing_is_written() {
    let processes = Processes::new(RAFT_META, 1);
    std::fs::create_dir_all(processes.nodes.dir().join("default.etcd/member/wal")).unwrap();
    for (line, code, words) in [
        ("--name default", 1, "is an etcd data directory"),
        (
            "--name b --listen-client-urls http://127.0.0.1:0 --initial-cluster a=http://a:1",
            2,
            "does not list this member",
        ),
        (
            "--name b --listen-client-urls http://127.0.0.1:0 --initial-cluster b=http://a:1 --initial-advertise-peer-urls http://b:1",
            2,
            "--initial-advertise-peer-urls is http://b:1",
        ),
        ("--cert-file c", 2, "--cert-file would protect nothing"),
    ] {
        let output = processes.run(line);
        assert!(
            output.status.code() == Some(code) && String::from_utf8_lossy(&output.stderr).contains(words),
            "{output:?}"
        );
    }
    assert_eq!(std::fs::read_dir(processes.nodes.dir().join("default.etcd")).unwrap().count(), 1);
}

/// Calls `harm` with the database of member 1, and each place of `a-value-to-find` in it.
fn damage(processes: &Processes, harm: fn(&mut [u8], usize)) {
    let states = std::fs::read_dir(processes.nodes.dir().join("m1.etcd/app-states/0")).unwrap();
    let file =
        states.map(|entry| entry.unwrap().path().join("openraft-tables")).find(|path| path.exists()).unwrap();
    let mut bytes = std::fs::read(&file).unwrap();
    let found: Vec<_> = (0..bytes.len()).filter(|at| bytes[*at..].starts_with(b"a-value-to-find")).collect();
    assert!(!found.is_empty());
    found.into_iter().for_each(|at| harm(&mut bytes, at));
    std::fs::write(&file, bytes).unwrap();
}

fn wait_for_repair(processes: &Processes) {
    let read = || request(&processes.addresses[1][0], "POST", "/v3/kv/range", br#"{"key":"YQ=="}"#).ok();
    let repaired = eventually("the repair", || read().filter(|answer| answer.status == 200));
    assert_eq!(repaired.json()["kvs"][0]["value"], "YS12YWx1ZS10by1maW5k");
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
    let joining = ["--data-dir=new", "--initial-cluster-state=existing"];
    processes.launch(2, &joining);
    assert_eq!(processes.nodes.wait_for_end(2).code(), Some(1));
    assert!(processes.nodes.log(2).contains("add it with `etcdctl member add`"));
    clients[0]
        .ok("cluster/member/add", json!({"peerURLs": [format!("http://{}", processes.addresses[2][1])]}))
        .await;
    processes.launch(2, &joining);
    processes.wait_for(2);
    assert_eq!(clients[2].get("a").await, "a-value-to-find");
    let listed = clients[0].ok("cluster/member/list", json!({"linearizable": true})).await;
    assert_eq!(list(&listed["members"]).iter().filter(|member| member["name"] == "m2").count(), 1);

    // This brings the value into the file.
    processes.client(1, Form::Grpc).ok("maintenance/defragment", json!({})).await;
    processes.nodes.stop(1, "TERM");
    damage(&processes, |bytes, at| bytes[at] ^= 1);
    assert!(
        String::from_utf8_lossy(&processes.run("doctor m1.etcd").stdout).contains("the state is corrupt")
    );
    processes.launch(1, &[]);
    wait_for_repair(&processes);

    processes.nodes.kill(&[0, 1, 2]);
    processes.ok("recover --new-cluster m0.etcd");
    processes.launch(0, &[]);
    processes.wait_for(0);
    assert_eq!(clients[0].get("a").await, "a-value-to-find");
}

#[tokio::test]
async fn a_removed_member_closes_its_port_for_clients() {
    let processes = Processes::start(RAFT_META, 3, &[]);
    let removal = format!("member remove {}", member_id("m2", "etcd-cluster"));
    eventually("the removal", || processes.run(&removal).status.success().then_some(()));
    eventually("a closed port", || TcpStream::connect(&processes.addresses[2][0]).err());
    assert_eq!(
        request(&processes.addresses[2][1], "GET", "/node/v1/status", b"").unwrap().json()["role"],
        "removed"
    );
}

#[tokio::test]
async fn a_member_that_has_lost_its_directory_and_is_removed_comes_back_only_when_it_is_added() {
    let mut processes = Processes::start(RAFT_META, 3, &[]);
    let (client, old) = (processes.client(0, Form::Grpc), member_id("m2", "etcd-cluster"));
    let ids = async || {
        loop {
            if let Ok(listed) = client.ask("cluster/member/list", json!({"linearizable": true})).await {
                return list(&listed["members"])
                    .iter()
                    .map(|member| member["ID"].to_string())
                    .collect::<Vec<_>>();
            }
        }
    };
    processes.nodes.stop(2, "TERM");
    let joining = ["--data-dir=new", "--initial-cluster-state=existing"];
    processes.launch(2, &joining);
    assert_eq!(processes.nodes.wait_for_end(2).code(), Some(1));
    assert!(processes.nodes.log(2).contains("already joined with a different data directory"));
    eventually("the removal", || {
        processes.run(&format!("member remove {old}")).status.success().then_some(())
    });

    // With the flags of its first start, it writes the old id into the directory.
    processes.launch(2, &["--data-dir=new"]);
    eventually("its directory", || processes.nodes.dir().join("new/log").exists().then_some(()));
    tokio::time::sleep(std::time::Duration::from_secs(3)).await;
    assert_eq!(ids().await.len(), 2);
    processes.nodes.kill(&[2]);
    processes.launch(2, &joining);
    assert_eq!(processes.nodes.wait_for_end(2).code(), Some(1));
    assert!(processes.nodes.log(2).contains("add it with `etcdctl member add`"));

    let url = format!("http://{}", processes.addresses[2][1]);
    let added = client.ok("cluster/member/add", json!({"peerURLs": [url]})).await["member"]["ID"].to_string();
    processes.launch(2, &joining);
    processes.wait_for(2);
    let ids = ids().await;
    assert!(ids.len() == 3 && ids.contains(&added), "{added} is not among {ids:?}");
}

/// Starts member 0 as a cluster of its own, on the directory `data`.
fn launch_alone(processes: &mut Processes, data: &str) {
    let alone = format!("--initial-cluster=m0=http://{}", processes.addresses[0][1]);
    processes.launch(0, &[&alone, &format!("--data-dir={data}")]);
}

/// Adds `member` through member 0, and returns its id.
async fn add(processes: &Processes, member: usize) -> serde_json::Value {
    let request = json!({"peerURLs": [format!("http://{}", processes.addresses[member][1])]});
    processes.client(0, Form::Grpc).ok("cluster/member/add", request).await["member"]["ID"].clone()
}

/// Adds members 1 and 2 to the cluster of member 0, and waits until they vote.
async fn grow_to_three(processes: &mut Processes) {
    processes.wait_for(0);
    for member in [1, 2] {
        add(processes, member).await;
        processes.launch(member, &["--initial-cluster-state=existing"]);
        processes.wait_for(member);
    }
    eventually("three voters", || {
        let status = request(&processes.addresses[0][1], "GET", "/node/v1/status", b"").ok()?.json();
        let voters = list(&status["members"]).iter().filter(|member| member["voter"] == true).count();
        // A joint membership shows three voters too, and elects nobody without the first member.
        (voters == 3 && status["committed_index"] == status["last_log_index"]).then_some(())
    });
}

/// Waits until the directory `data` records that its cluster has this `origin`.
fn wait_for_origin(processes: &Processes, data: &str, origin: &str) {
    let file = processes.nodes.dir().join(data).join("cluster-origin");
    eventually(origin, || std::fs::read_to_string(&file).ok().filter(|record| record.contains(origin)));
}

#[tokio::test]
async fn an_imported_first_member_that_loses_its_directory_waits_until_it_is_added_again() {
    let mut processes = Processes::new(RAFT_META, 3);
    launch_alone(&mut processes, "source");
    processes.wait_for(0);
    let client = processes.client(0, Form::Grpc);
    client.put("a", "kept").await;
    crate::moving::save(&client, &processes.nodes.dir().join("saved")).await;
    processes.nodes.stop(0, "TERM");
    processes.ok(&format!("import saved --data first --id 1 --address {}", processes.addresses[0][1]));
    let alone = format!("--initial-cluster=m0=http://{}", processes.addresses[0][1]);
    let other_token = [alone.as_str(), "--data-dir=first", "--initial-cluster-token=shop"];
    processes.launch(0, &other_token);
    grow_to_three(&mut processes).await;
    wait_for_origin(&processes, "m2.etcd", "imported");

    processes.nodes.stop(0, "TERM");
    // Nobody reaches it until it has bootstrapped a cluster under the token of its flags.
    processes.nodes.kill(&[1, 2]);
    processes.launch(0, &[other_token.as_slice(), &["--data-dir=new"]].concat());
    processes.wait_for(0);
    [1, 2].into_iter().for_each(|member| processes.launch(member, &["--initial-cluster-state=existing"]));
    eventually("its advice", || {
        processes.nodes.log(0).contains("member remove 1 --endpoints OTHER_MEMBER`").then_some(())
    });
    eventually("its old files", || processes.nodes.dir().join("new/set-aside-1").exists().then_some(()));
    eventually("its note", || processes.nodes.dir().join("new/rejoin").exists().then_some(()));
    processes.nodes.kill(&[0]);
    eventually("the removal", || processes.run("member remove 1").status.success().then_some(()));
    let again = json!({"peerURLs": [format!("http://{}", processes.addresses[0][1])]});
    processes.client(1, Form::Grpc).ok("cluster/member/add", again).await;
    processes.launch(0, &["--data-dir=new", "--initial-cluster-state=existing"]);
    processes.wait_for(0);
    assert_eq!(processes.client(0, Form::Grpc).get("a").await, "kept");
}

#[tokio::test]
async fn a_member_restarts_beside_an_unrelated_cluster_that_has_no_founder_left() {
    let (mut ours, mut theirs) = (Processes::start(RAFT_META, 3, &[]), Processes::new(RAFT_META, 3));
    ours.nodes.kill(&[2]);
    theirs.addresses[2] = ours.addresses[2].clone();
    launch_alone(&mut theirs, "first");
    grow_to_three(&mut theirs).await;
    wait_for_origin(&theirs, "m2.etcd", "bootstrapped");
    let removal = format!("member remove {}", member_id("m0", "etcd-cluster"));
    eventually("the removal", || theirs.run(&removal).status.success().then_some(()));
    theirs.nodes.stop(2, "TERM");
    theirs.launch(2, &["--initial-cluster-state=existing"]);
    theirs.wait_for(2);

    ours.nodes.stop(0, "TERM");
    ours.launch(0, &[]);
    ours.wait_for(0);
}

#[tokio::test]
async fn a_member_that_is_removed_while_it_joins_is_refused() {
    let mut processes = Processes::new(RAFT_META, 3);
    launch_alone(&mut processes, "first");
    processes.wait_for(0);
    let id = add(&processes, 1).await;
    // It has its place, and is not admitted yet, because the leader does not reach it.
    let [first, own, elsewhere] =
        [0, 1, 2].map(|member| format!("http://{}", processes.addresses[member][1]));
    let (members, listen) =
        (format!("--initial-cluster=m0={first},m1={own}"), format!("--listen-peer-urls={elsewhere}"));
    processes.launch(1, &["--initial-cluster-state=existing", &members, &listen]);
    eventually("its request", || {
        processes.nodes.log(1).contains("the leader cannot reach the joining node").then_some(())
    });
    processes.client(0, Form::Grpc).ok("cluster/member/remove", json!({"ID": id})).await;
    assert_eq!(processes.nodes.wait_for_end(1).code(), Some(1));
    assert!(processes.nodes.log(1).contains("was removed while joining"));
}

#[tokio::test]
async fn a_first_member_that_waits_to_be_replaced_and_is_removed_does_not_join_by_its_own_note() {
    let mut processes = Processes::new(RAFT_META, 3);
    launch_alone(&mut processes, "first");
    grow_to_three(&mut processes).await;
    processes.nodes.stop(0, "TERM");
    launch_alone(&mut processes, "new");
    eventually("its note", || processes.nodes.dir().join("new/rejoin").exists().then_some(()));
    processes.nodes.kill(&[0]);
    let removal = format!("member remove {}", member_id("m0", "etcd-cluster"));
    eventually("the removal", || processes.run(&removal).status.success().then_some(()));
    processes.launch(0, &["--data-dir=new", "--initial-cluster-state=existing"]);
    assert_eq!(processes.nodes.wait_for_end(0).code(), Some(1));
    assert!(processes.nodes.log(0).contains("add it with `etcdctl member add`"));
}

#[tokio::test]
async fn of_two_members_that_are_restored_from_one_backup_only_one_serves() {
    let mut processes = Processes::new(RAFT_META, 2);
    let alone = format!("--initial-cluster=m0=http://{}", processes.addresses[0][1]);
    processes.launch(0, &[&alone]);
    processes.wait_for(0);
    processes.ok("backup saved");
    processes.nodes.stop(0, "TERM");
    // A directory that is in use needs none of the flags by which a member gets into its cluster.
    processes.launch(0, &[&alone, "--initial-cluster-state=existing"]);
    processes.wait_for(0);
    processes.nodes.stop(0, "TERM");
    for member in 0..2 {
        processes.ok(&format!(
            "restore saved --data r{member} --id 1 --address {}",
            processes.addresses[member][1]
        ));
    }
    processes.launch(0, &["--data-dir=r0"]);
    processes.wait_for(0);
    processes.launch(1, &["--data-dir=r1"]);
    assert_eq!(processes.nodes.wait_for_end(1).code(), Some(1));
    assert!(processes.nodes.log(1).contains("m0 of --initial-cluster is in another one"));
    processes.nodes.stop(0, "TERM");
    processes.launch(1, &["--data-dir=r1"]);
    assert_eq!(processes.nodes.wait_for_end(1).code(), Some(1));
}

#[tokio::test]
async fn a_page_of_zeros_is_repaired_from_the_others() {
    let mut processes = Processes::start(RAFT_META, 3, &[]);
    let (client, value) = (processes.client(0, Form::Grpc), "a-value-to-find");
    while client.ask("kv/put", json!({"key": "a", "value": value})).await.is_err() {}
    assert_eq!(processes.client(1, Form::Grpc).get("a").await, value);
    // This brings the value into the file.
    processes.client(1, Form::Grpc).ok("maintenance/defragment", json!({})).await;
    processes.nodes.stop(1, "TERM");
    damage(&processes, |bytes, at| bytes[at / 4_096 * 4_096..][..4_096].fill(0));
    processes.launch(1, &[]);
    wait_for_repair(&processes);
}
