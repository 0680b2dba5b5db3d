//! Real processes with the flags, files and probes that installers give to etcd.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::net::UnixStream;

use openraft_test_support::http::request;
use openraft_test_support::wait::eventually;
use serde_json::json;

use crate::plain::{Form, list};
use crate::processes::{Processes, RAFT_META};

fn port_of(address: &str) -> &str {
    address.rsplit_once(':').unwrap().1
}

#[test]
fn a_member_starts_from_etcds_file_among_an_installers_files_with_a_slow_timing_and_several_listeners() {
    let mut processes = Processes::new(RAFT_META, 2);
    let ([[client, peer], [_, further]], dir) =
        (<[_; 2]>::try_from(processes.addresses.clone()).unwrap(), processes.nodes.dir().to_owned());
    let settings = format!(
        "name: first\ndata-dir: data\nheartbeat-interval: 10000\nelection-timeout: 50000\nsnapshot-count: 10000\n\
         listen-client-urls: http://{client},unix://clients\nlisten-peer-urls: http://{peer},http://{further}\n\
         initial-advertise-peer-urls: http://{peer}\ninitial-cluster: first=http://{peer},\n"
    );
    std::fs::create_dir(dir.join("data")).unwrap();
    std::fs::write(dir.join("data/config"), settings).unwrap();
    let mut command = processes.command();
    processes.nodes.start(0, command.arg("--config-file=data/config"));
    processes.wait_for(0);
    assert_eq!(request(&further, "GET", "/node/v1/status", b"").unwrap().json()["role"], "leader");
    let (mut socket, mut answer) = (UnixStream::connect(dir.join("clients")).unwrap(), String::new());
    socket.write_all(b"GET /version HTTP/1.0\r\n\r\n").unwrap();
    socket.read_to_string(&mut answer).unwrap();
    assert!(answer.contains("etcdserver"), "{answer}");
    let elsewhere = processes.run(&format!("status --endpoints {client}"));
    assert!(String::from_utf8_lossy(&elsewhere.stderr).contains("use the peer port"), "{elsewhere:?}");
}

#[tokio::test]
async fn an_existing_member_keeps_its_data_under_settings_that_release_0_4_0_ignored() {
    let mut processes = Processes::new(RAFT_META, 1);
    let ([client, peer], dir) = (processes.addresses[0].clone(), processes.nodes.dir().to_owned());
    let launch = |processes: &mut Processes, more: &str| {
        let settings =
            format!("name: m\nlisten-client-urls: http://{client}\nlisten-peer-urls: http://{peer}\n");
        std::fs::write(dir.join("config"), settings + more).unwrap();
        let mut command = processes.command();
        processes.nodes.start(0, command.arg("--config-file=config"));
    };
    let discovery = "discovery-config: {token: t}\n";
    launch(&mut processes, discovery);
    assert_eq!(processes.nodes.wait_for_end(0).code(), Some(2));
    assert!(!dir.join("m.etcd").exists());

    launch(&mut processes, "");
    processes.wait_for(0);
    processes.client(0, Form::Grpc).put("a", "kept").await;
    processes.nodes.stop(0, "TERM");
    let both = format!("{discovery}Data-Dir: moved\n");
    launch(&mut processes, &both);
    assert_eq!(processes.nodes.wait_for_end(0).code(), Some(1));
    let log = processes.nodes.log(0);
    assert!(log.contains("/moved, but there is a store in") && log.contains("/m.etcd, which"), "{log}");

    std::fs::rename(dir.join("m.etcd"), dir.join("moved")).unwrap();
    launch(&mut processes, &both);
    processes.wait_for(0);
    assert_eq!(processes.client(0, Form::Grpc).get("a").await, "kept");
}

#[test]
fn a_member_that_is_alone_may_name_any_address_and_that_takes_both_families() {
    let mut processes = Processes::new(RAFT_META, 1);
    processes.use_ports_that_are_free_everywhere();
    let [client, peer] = processes.addresses[0].clone().map(|address| port_of(&address).to_owned());
    let any = format!("http://0.0.0.0:{peer}");
    let flags = [
        format!("--listen-client-urls=http://0.0.0.0:{client}"),
        format!("--listen-peer-urls={any}"),
        format!("--initial-advertise-peer-urls={any}"),
        format!("--initial-cluster=m0={any}"),
    ];
    processes.launch(0, &flags.each_ref().map(String::as_str));
    processes.wait_for(0);
    let has_ipv6 = TcpListener::bind("[::1]:0").is_ok();
    for port in [client, peer] {
        assert_eq!(TcpStream::connect(format!("[::1]:{port}")).is_ok(), has_ipv6);
    }
    if has_ipv6 {
        processes.nodes.stop(0, "TERM");
        let pair = format!("{},http://[::1]:{}", flags[0], port_of(&processes.addresses[0][0]));
        processes.launch(0, &[&pair, &flags[1], &flags[2], &flags[3]]);
        processes.wait_for(0);
    }
}

#[test]
fn members_make_their_own_certificates_and_say_what_those_are_worth() {
    let mut processes = Processes::new(RAFT_META, 2);
    processes.scheme = "https";
    for member in 0..2 {
        let both = format!("--listen-client-urls=https://{0},http://{0}", processes.addresses[member][0]);
        processes.launch(member, &["--auto-tls", "--peer-auto-tls", &both]);
    }
    (0..2).for_each(|member| processes.wait_for(member));
    let log = processes.nodes.log(0);
    assert!(
        log.contains("--auto-tls: the certificate is self-signed")
            && log.contains("--peer-auto-tls: peer traffic is encrypted"),
        "{log}"
    );
    let status = processes.ok("status --tls-cert m0.etcd/fixtures/peer/cert.pem --tls-key m0.etcd/fixtures/peer/key.pem --tls-trust-anyone");
    assert!(status.contains("leader") && status.contains("follower"), "{status}");
}

#[test]
fn the_checks_of_readiness_can_be_chosen_and_the_log_has_the_line_that_bitnami_waits_for() {
    let mut processes = Processes::start(RAFT_META, 2, &[]);
    let address = processes.addresses[0][0].clone();
    let get = |path: &str| request(&address, "GET", path, b"").unwrap();
    for check in ["data_corruption", "serializable_read", "linearizable_read", "non_learner"] {
        assert_eq!(get(&format!("/readyz/{check}?verbose")).text(), format!("[+]{check} ok\nok\n"));
    }
    assert_eq!(get("/readyz/other").status, 404);
    let awaited = "established TCP streaming connection with remote peer";
    eventually(awaited, || processes.nodes.log(0).contains(awaited).then_some(()));
    processes.nodes.kill(&[1]);
    let unready = eventually("no leader", || Some(get("/readyz")).filter(|answer| answer.status == 503));
    assert!(unready.text().contains("[-]linearizable_read failed"));
    assert_eq!([get("/readyz?exclude=linearizable_read").status, get("/livez").status], [200, 200]);
}

#[tokio::test]
async fn after_an_import_the_other_members_join_with_their_old_flags_once_they_are_added() {
    let mut processes = Processes::new(RAFT_META, 3);
    processes.unpack("etcd-3.5.30.tar.gz");
    processes.ok(&format!("import etcd.db --data m0.etcd --id 1 --address {}", processes.addresses[0][1]));
    processes.launch(0, &[]);
    processes.launch(1, &[]);
    processes.wait_for(0);
    eventually("the advice", || {
        processes.nodes.log(1).contains("will join it once you add it").then_some(())
    });
    let root = processes.client(0, Form::Grpc).logged_in("root").await;
    for member in [1, 2] {
        root.ok(
            "cluster/member/add",
            json!({"peerURLs": [format!("http://{}", processes.addresses[member][1])]}),
        )
        .await;
        if member == 2 {
            processes.launch(2, &[]);
        }
        processes.wait_for(member);
    }
    processes.nodes.stop(1, "TERM");
    processes.launch(1, &[]);
    processes.wait_for(1);
    let client = processes.client(1, Form::Grpc).logged_in("root").await;
    assert_eq!(client.get("a").await, "new");
    assert_eq!(
        list(&client.ok("cluster/member/list", json!({"linearizable": true})).await["members"]).len(),
        3
    );
    // Its id is not the one that its flags would give it.
    eventually("the transfer", || processes.run("transfer-leader --to m1").status.success().then_some(()));
}

#[tokio::test]
async fn a_member_can_report_3_5_log_json_by_a_variable_and_keep_a_token_in_use_across_a_restart() {
    let mut processes = Processes::new(RAFT_META, 1);
    let [client, peer] = processes.addresses[0].clone();
    let launch = |processes: &mut Processes| {
        let mut command = processes.command();
        command.args([
            format!("--listen-client-urls=http://{client}"),
            format!("--listen-peer-urls=http://{peer}"),
        ]);
        command
            .args(["--report-version=3.5", "--bcrypt-cost=4", "--auth-token-ttl=12"])
            .env("ETCD_LOG_FORMAT", "json");
        processes.nodes.start(0, &mut command);
        processes.wait_for(0);
    };
    launch(&mut processes);
    assert!(processes.nodes.log(0).starts_with('{'));
    assert_eq!(
        request(&client, "GET", "/version", b"").unwrap().json(),
        json!({"etcdserver": "3.5.30", "etcdcluster": "3.5.0"})
    );
    let status = processes.client(0, Form::Json).ok("maintenance/status", json!({})).await;
    assert_eq!((&status["version"], status.get("storageVersion")), (&json!("3.5.30"), None));

    let [root, _] = crate::users::root_and_ada(&processes.client(0, Form::Grpc)).await;
    // The token is older than its lifetime afterwards.
    for _ in 0..70 {
        root.put("a", "").await;
        tokio::time::sleep(std::time::Duration::from_millis(200)).await;
    }
    processes.nodes.stop(0, "TERM");
    launch(&mut processes);
    root.put("a", "").await;
}
