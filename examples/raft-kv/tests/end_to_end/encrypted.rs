//! A cluster with TLS, which only holders of a certificate of its CA can use; and one with a token.

use std::fs;
use std::process::Output;

use openraft_test_support::certificates::{Ca, Files};
use openraft_test_support::http::request_with;
use openraft_test_support::process::signal;
use openraft_test_support::wait::eventually;

use crate::harness::{Cluster, assert_refused, run, stdout_of};

fn options(files: &Files) -> Vec<String> {
    let files = [("--tls-cert", &files.cert), ("--tls-key", &files.key), ("--tls-ca", &files.ca)];
    files.iter().flat_map(|(name, file)| [(*name).to_owned(), file.display().to_string()]).collect()
}

fn client(cluster: &Cluster, files: &Files, arguments: &[&str]) -> Output {
    let options = options(files);
    let options: Vec<&str> = options.iter().map(String::as_str).collect();
    run(&[&arguments[..1], &["--endpoints", &cluster.endpoints()], &options, &arguments[1..]].concat())
}

#[test]
fn with_certificates_every_command_works_and_without_one_none_does_also_after_a_change_of_the_ca() {
    let (ca, next) = (Ca::new(), Ca::named("the next CA"));
    let mut cluster = Cluster::prepare(&[]);
    let hosts: Vec<&str> = (1..=3).map(|id| cluster.address(id).rsplit_once(':').unwrap().0).collect();
    let (nodes, admin) = (ca.sign("nodes", &hosts), ca.sign("admin", &[]));
    let renewed = next.sign("renewed", &hosts);
    cluster.add_options(options(&nodes));
    // Without a terminal, SIGHUP means that files are to be read again.
    (1..=3).for_each(|id| cluster.start_node_by(id, &["setsid"]));

    stdout_of(&client(&cluster, &admin, &["put", "city", "Ghent"]));
    assert_eq!(stdout_of(&client(&cluster, &admin, &["get", "city"])), "Ghent\n");
    assert_eq!(stdout_of(&client(&cluster, &admin, &["list"])), "city\n");
    eventually("all nodes to be ready", || {
        client(&cluster, &admin, &["health"]).status.success().then_some(())
    });
    stdout_of(&client(&cluster, &admin, &["bench", "--seconds", "1", "--clients", "2"]));

    let plain = cluster.client("get", &["city", "--timeout-ms", "1000"]);
    assert_refused(&plain, 1, &["it accepts only TLS connections"]);
    let stranger = next.sign("stranger", &[]);
    let foreign = client(&cluster, &stranger, &["get", "city", "--timeout-ms", "1000"]);
    assert_refused(&foreign, 1, &["its certificate was not signed by the CA"]);

    for (new, old) in [(&renewed.cert, &nodes.cert), (&renewed.key, &nodes.key), (&renewed.ca, &nodes.ca)] {
        fs::copy(new, old).unwrap();
    }
    (1..=3).for_each(|id| signal(cluster.pid(id), "HUP"));
    eventually("the nodes to use the new certificates", || {
        let answer = client(&cluster, &stranger, &["get", "city", "--timeout-ms", "1000"]);
        answer.status.success().then_some(())
    });
    (1..=3).for_each(|id| cluster.stop(id));
}

#[test]
fn options_for_tls_that_do_not_fit_together_are_refused_at_once() {
    let cluster = Cluster::prepare(&["--tls-cert", "nowhere.pem"]);
    assert_refused(&cluster.serve_to_its_end(1), 2, &["--tls-key", "--tls-ca"]);
    let nowhere = ["--tls-cert", "nowhere.pem", "--tls-key", "nowhere.key", "--tls-ca", "ca.pem"];
    let cluster = Cluster::prepare(&nowhere);
    assert_refused(&cluster.serve_to_its_end(1), 1, &["nowhere.pem cannot be read"]);
}

#[test]
fn with_a_token_every_node_takes_what_clients_send_and_without_it_none_does() {
    let mut cluster = Cluster::prepare(&[]);
    let file = cluster.file("token", b"the-token-of-this-cluster\n").display().to_string();
    cluster.add_options(vec!["--token-file".to_owned(), file.clone()]);
    cluster.start_all();

    stdout_of(&cluster.client("put", &["--token-file", &file, "city", "Ghent"]));
    // Two nodes are enough for a put. The third may not have heard of the leader yet.
    let healthy = || cluster.client("health", &["--token-file", &file]).status.success().then_some(());
    eventually("all nodes to be ready", healthy);
    for id in 1..=3 {
        // Two of them pass it on to the leader.
        let token = ["authorization: Bearer the-token-of-this-cluster"];
        let put = request_with(cluster.address(id), "PUT", "/v1/kv/city", &token, b"Bruges").unwrap();
        assert_eq!(put.status, 200, "{put:?}");
        // Long bodies: if the node closed the connection before it has read them, the answer could be lost.
        for (method, path) in
            [("PUT", "/v1/kv/city"), ("DELETE", "/node/v1/members/1"), ("POST", "/node/v1/order")]
        {
            cluster.http(id, method, path, &[b'x'; 1 << 20]).error(401, "unauthorized");
        }
    }
    let refused = cluster.client("put", &["city", "Antwerp", "--timeout-ms", "1000"]);
    assert_refused(&refused, 1, &["this node requires a token", "--token-file"]);
    let status = cluster.client("status", &[]);
    assert_refused(&status, 1, &["no endpoint returned its status"]);
    assert_eq!(stdout_of(&cluster.client("get", &["--token-file", &file, "city"])), "Bruges\n");
    (1..=3).for_each(|id| cluster.stop(id));
}
