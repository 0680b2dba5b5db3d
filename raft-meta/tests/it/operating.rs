//! Real members that an operator changes through the client port, and TLS.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::time::Duration;

use openraft_test_support::certificates::{Ca, Files};
use openraft_test_support::wait::{eventually, soon};
use raft_meta::api::Error;
use serde_json::{Value, json};
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::version::{TLS12, TLS13};
use tokio_rustls::rustls::{
    ClientConfig, ClientConnection, RootCertStore, StreamOwned, SupportedProtocolVersion,
};

use crate::client::Client;
use crate::plain::{Form, list, number};
use crate::processes::{Processes, RAFT_META};

async fn until_done(client: &Client, path: &str, request: Value) -> Value {
    soon(async {
        loop {
            match client.ask(path, request.clone()).await {
                Ok(answer) => return answer,
                Err(_) => tokio::time::sleep(Duration::from_millis(50)).await,
            }
        }
    })
    .await
}

#[tokio::test]
async fn a_learner_is_added_before_it_runs_and_is_promoted_moved_and_removed() {
    let mut processes = Processes::new(RAFT_META, 3);
    let [first, second, third] = [0, 1, 2].map(|member| format!("http://{}", processes.addresses[member][1]));
    processes.launch(0, &[&format!("--initial-cluster=m0={first}"), "--initial-cluster-token=shop"]);
    processes.wait_for(0);
    let client = processes.client(0, Form::Grpc);
    client.put("a", "1").await;
    for (urls, error) in [
        (json!([first]), Error::URL_EXISTS),
        (json!(["x"]), Error::BAD_URLS),
        (json!(["https://a:1"]), Error::BAD_URLS),
    ] {
        assert_eq!(client.ask("cluster/member/add", json!({"peerURLs": urls})).await, Err(error));
    }
    let id = client.ok("cluster/member/add", json!({"peerURLs": [third], "isLearner": true})).await["member"]
        ["ID"]
        .clone();
    let shown = |answer: Value| list(&answer["members"]).iter().find(|member| member["ID"] == id).cloned();
    let moved = client.ok("cluster/member/update", json!({"ID": id, "peerURLs": [second]})).await;
    assert_eq!(shown(moved), Some(json!({"ID": id, "peerURLs": [second], "isLearner": true})));
    assert_eq!(client.ask("cluster/member/promote", json!({"ID": id})).await, Err(Error::LEARNER_NOT_READY));

    processes.launch(1, &["--initial-cluster-state=existing"]);
    processes.wait_for(1);
    let status = processes.client(1, Form::Grpc).ok("maintenance/status", json!({})).await;
    assert_eq!((&status["header"]["member_id"], &status["isLearner"]), (&id, &json!(true)));
    let promoted = shown(until_done(&client, "cluster/member/promote", json!({"ID": id})).await).unwrap();
    assert_eq!((&promoted["name"], &promoted["isLearner"]), (&json!("m1"), &Value::Null));
    assert_eq!(client.ask("cluster/member/promote", json!({"ID": id})).await, Err(Error::NOT_A_LEARNER));

    // The same port, written in another way.
    let renamed = second
        .replace("http://", "http://[::ffff:")
        .rsplit_once(':')
        .map(|(host, port)| format!("{host}]:{port}"))
        .unwrap();
    let moved = client.ok("cluster/member/update", json!({"ID": id, "peerURLs": [renamed]})).await;
    assert_eq!(shown(moved).unwrap()["peerURLs"], json!([renamed]));
    assert_eq!(shown(until_done(&client, "cluster/member/remove", json!({"ID": id})).await), None);
    assert_eq!(client.ask("cluster/member/remove", json!({"ID": id})).await, Err(Error::MEMBER_NOT_FOUND));
    assert_eq!(client.put("a", "2").await, 3);
}

#[tokio::test]
async fn a_defragmentation_shrinks_the_file_and_leaves_most_of_it_in_use() {
    let mut processes = Processes::start(RAFT_META, 1, &[]);
    let (member, client) = (0, &processes.client(0, Form::Grpc));
    let sizes = async || {
        let status = client.ok("maintenance/status", json!({})).await;
        ["dbSize", "dbSizeInUse"].map(|name| number(&status[name]))
    };
    for _ in 0..20 {
        client.put("a", &"x".repeat(200_000)).await;
    }
    client.ok("maintenance/defragment", json!({})).await;
    let [full, in_use] = sizes().await;
    assert!((4_000_000..6_000_000).contains(&in_use) && in_use > full / 10 * 9, "{in_use} of {full}");
    let last = client.put("a", "small").await;
    client.ok("kv/compaction", json!({"revision": last, "physical": true})).await;
    client.ok("maintenance/defragment", json!({})).await;
    assert!(sizes().await[0] < full / 4, "{:?} after {full}", sizes().await);
    processes.nodes.kill(&[member]);
    processes.launch(member, &[]);
    processes.wait_for(member);
    assert_eq!(client.get("a").await, "small");
}

/// The answer to a call in JSON, or `None` if TLS fails. The client trusts `ca`.
fn post(
    address: &str,
    version: &'static SupportedProtocolVersion,
    ca: &Ca,
    own: Option<&Files>,
    path: &str,
    body: Value,
) -> Option<String> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(ca.file()).unwrap()).unwrap();
    #[expect(deprecated, reason = "the server has no other")]
    let provider = Arc::new(tokio_rustls::rustls::crypto::ring::default_provider());
    let config = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[version])
        .unwrap()
        .with_root_certificates(roots);
    let config = match own {
        Some(Files { cert, key, .. }) => config
            .with_client_auth_cert(
                vec![CertificateDer::from_pem_file(cert).unwrap()],
                PrivateKeyDer::from_pem_file(key).unwrap(),
            )
            .unwrap(),
        None => config.with_no_client_auth(),
    };
    let host = address.rsplit_once(':').unwrap().0.to_owned();
    let connection = ClientConnection::new(Arc::new(config), host.try_into().unwrap()).unwrap();
    let (mut stream, body, mut answer) =
        (StreamOwned::new(connection, TcpStream::connect(address).ok()?), body.to_string(), String::new());
    write!(
        stream,
        "POST /v3/{path} HTTP/1.1\r\nhost: a\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    )
    .ok()?;
    stream.read_to_string(&mut answer).ok().map(|_| answer)
}

#[test]
fn members_and_clients_use_tls_and_a_certificate_names_its_user() {
    let (mut processes, ca, other) = (Processes::new(RAFT_META, 2), Ca::new(), Ca::named("other"));
    let addresses = processes.addresses.clone();
    let hosts: Vec<_> =
        addresses.iter().flatten().map(|address| address.rsplit_once(':').unwrap().0).collect();
    let (own, for_clients) = (ca.sign("member", &hosts), ca.sign("server", &hosts));
    let user = |ca: &Ca, name: &str| {
        ca.sign_changed(name, &[], |it| it.distinguished_name.push(rcgen::DnType::CommonName, name))
    };
    let (root, ada, forged) = (user(&ca, "root"), user(&ca, "ada"), user(&other, "root"));
    processes.scheme = "https";
    let flags = |prefix: &str, Files { cert, key, .. }: &Files| {
        [format!("--{prefix}cert-file={}", cert.display()), format!("--{prefix}key-file={}", key.display())]
    };
    let mut flags = [flags("", &for_clients), flags("peer-", &own)].concat();
    flags.push(format!("--peer-trusted-ca-file={}", ca.file().display()));
    let strict = [format!("--trusted-ca-file={}", ca.file().display()), "--client-cert-auth".to_owned()];
    processes.launch(0, &flags.iter().chain(&strict).map(String::as_str).collect::<Vec<_>>());
    processes
        .launch(1, &flags.iter().map(String::as_str).chain(["--tls-min-version=TLS1.3"]).collect::<Vec<_>>());

    let (strict, open) = (&addresses[0][0], &addresses[1][0]);
    let put = |address, version, ca, own| post(address, version, ca, own, "kv/put", json!({"key": "YQ=="}));
    let succeeds = |answer: &String| answer.starts_with("HTTP/1.1 200");
    eventually("a write", || put(open, &TLS13, &ca, None).filter(succeeds));
    assert_eq!(
        [
            put(open, &TLS12, &ca, None),
            put(strict, &TLS13, &ca, None),
            put(strict, &TLS12, &ca, Some(&forged))
        ],
        [None, None, None]
    );
    for (path, request) in [
        ("auth/user/add", json!({"name": "root", "options": {"no_password": true}})),
        ("auth/user/grant", json!({"user": "root", "role": "root"})),
        ("auth/enable", json!({})),
    ] {
        assert!(
            post(strict, &TLS12, &ca, Some(&ada), path, request).is_some_and(|answer| succeeds(&answer)),
            "{path}"
        );
    }
    assert!(put(strict, &TLS12, &ca, Some(&root)).is_some_and(|answer| succeeds(&answer)));
    assert!(put(strict, &TLS13, &ca, Some(&ada)).unwrap().contains("permission denied"));
    assert!(put(open, &TLS13, &ca, Some(&root)).unwrap().contains("user name is empty"));
    assert!(!processes.run("status").status.success(), "the port for peers takes no plain text");

    let renewed = other.sign("server", &hosts);
    std::fs::copy(renewed.cert, for_clients.cert).unwrap();
    std::fs::copy(renewed.key, for_clients.key).unwrap();
    eventually("the new certificate", || put(strict, &TLS13, &other, Some(&root)).filter(succeeds));
}

#[tokio::test]
async fn the_start_command_that_a_recovery_prints_works_with_peer_tls() {
    let mut processes = Processes::new(RAFT_META, 2);
    let ca = Ca::new();
    let (host, _) = processes.addresses[0][1].rsplit_once(':').unwrap();
    let Files { cert, key, ca: trusted } = ca.sign("member", &[host]);
    processes.scheme = "https";
    let addresses = processes.addresses.clone();
    let own_flags = |member: usize| {
        [
            format!("--name=m{member}"),
            format!("--listen-client-urls=http://{}", addresses[member][0]),
            format!("--advertise-client-urls=http://{}", addresses[member][0]),
            format!("--peer-cert-file={}", cert.display()),
            format!("--peer-key-file={}", key.display()),
            format!("--peer-trusted-ca-file={}", trusted.display()),
        ]
    };
    for member in 0..2 {
        processes.launch(member, &own_flags(member).each_ref().map(String::as_str));
    }
    processes.wait_for(0);
    processes.client(0, Form::Grpc).put("a", "kept").await;
    processes.nodes.kill(&[0, 1]);

    let advice = processes.ok("recover --new-cluster m0.etcd");
    let mut commands = advice.lines().filter_map(|line| line.strip_prefix("  raft-meta "));
    let arguments = commands.find(|command| command.contains("https://")).expect(&advice);
    let mut command = processes.command();
    processes.nodes.start(0, command.args(arguments.split(' ')).args(own_flags(0)));

    processes.wait_for(0);
    assert_eq!(processes.client(0, Form::Grpc).get("a").await, "kept");
}
