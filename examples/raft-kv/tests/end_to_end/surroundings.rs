//! A node among other programs: systemd, and browsers.

use std::os::unix::net::UnixDatagram;
use std::process::Command;

use openraft_test_support::http::{exchange, request};
use openraft_test_support::nodes::NodeProcesses;
use openraft_test_support::ports::addresses;
use openraft_test_support::wait::{PATIENCE, eventually};

/// The command for node 1 of this list.
fn serve(nodes: &NodeProcesses, list: &[(u64, String)]) -> Command {
    let cluster: Vec<_> = list.iter().map(|(id, address)| format!("{id}={address}")).collect();
    let mut command = Command::new(env!("CARGO_BIN_EXE_raft-kv"));
    command.env_clear().current_dir(nodes.dir());
    command.args([
        "serve",
        "--id",
        "1",
        "--data",
        "1",
        "--listen",
        &list[0].1,
        "--cluster",
        &cluster.join(","),
    ]);
    command
}

#[test]
fn systemd_hears_that_a_node_is_ready_while_it_waits_for_the_others_and_that_it_stops() {
    let mut nodes = NodeProcesses::default();
    let socket = nodes.dir().join("notify");
    let manager = UnixDatagram::bind(&socket).unwrap();
    manager.set_read_timeout(Some(PATIENCE)).unwrap();
    let heard = || {
        let mut buffer = [0; 64];
        let length = manager.recv(&mut buffer).unwrap();
        String::from_utf8_lossy(&buffer[..length]).into_owned()
    };
    nodes.start(1, serve(&nodes, &addresses(3)).env("NOTIFY_SOCKET", &socket));
    assert_eq!(heard(), "READY=1");
    nodes.stop(1, "TERM");
    assert_eq!(heard(), "STOPPING=1");
}

#[test]
fn under_a_strangers_name_a_browser_gets_no_data_and_a_program_does() {
    let (mut nodes, list) = (NodeProcesses::default(), addresses(1));
    nodes.start(1, serve(&nodes, &list).args(["--trust-origin", "http://desk.example"]));
    let address = &list[0].1;
    eventually("a write", || {
        request(address, "PUT", "/v1/kv/city", b"Oslo").ok().filter(|it| it.status < 300)
    });
    let status = |path: &str, host: &str, agent: &str| {
        let asked = format!(
            "GET {path} HTTP/1.1\r\nhost: {host}\r\nuser-agent: {agent}\r\nconnection: close\r\n\r\n"
        );
        exchange(address, asked.as_bytes(), PATIENCE).unwrap().status
    };
    for path in ["/v1/kv/city", "/node/v1/backup"] {
        assert_eq!(status(path, "other.example", "Gecko"), 403, "{path}");
    }
    assert_eq!(status("/node/v1/status", "other.example", "Gecko"), 200);
    for (host, agent) in [("other.example", "curl"), ("desk.example", "Gecko"), (address, "Gecko")] {
        assert_eq!(status("/v1/kv/city", host, agent), 200, "{host} {agent}");
    }
}

#[test]
fn with_logs_in_json_the_last_error_is_json_too_at_any_level() {
    let (mut nodes, list) = (NodeProcesses::default(), addresses(1));
    let _held = std::net::TcpListener::bind(&list[0].1).unwrap();
    nodes.start(1, serve(&nodes, &list).args(["--log-format", "json", "--log-level", "off"]));
    assert_eq!(nodes.wait_for_end(1).code(), Some(1));
    let log = nodes.log(1);
    let line: serde_json::Value = serde_json::from_str(&log).expect(&log);
    assert_eq!(line["level"], "ERROR");
    assert!(line["message"].as_str().unwrap().starts_with("cannot listen on"), "{line}");
}
