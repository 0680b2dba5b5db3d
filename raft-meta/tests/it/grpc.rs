//! What gRPC's specification asks of a server, on a real port.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use http_body_util::{BodyExt, Full};
use hyper::Request;
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use openraft_test_support::http::request;
use openraft_test_support::wait::{PATIENCE, eventually};

use crate::processes::{Processes, RAFT_META};

const RANGE: &str = "/etcdserverpb.KV/Range";
const WATCH: &str = "/etcdserverpb.Watch/Watch";
const OF_KEY: &[u8] = b"\x0a\x01k";

fn framed(flag: u8, message: &[u8]) -> Vec<u8> {
    [&[flag], &(message.len() as u32).to_be_bytes()[..], message].concat()
}

fn frame(kind: u8, flags: u8, stream: u8, payload: &[u8]) -> Vec<u8> {
    [&(payload.len() as u32).to_be_bytes()[1..], &[kind, flags, 0, 0, 0, stream], payload].concat()
}

/// Reads a frame, and returns its header.
fn skip_frame(socket: &mut TcpStream) -> [u8; 9] {
    let mut head = [0; 9];
    socket.read_exact(&mut head).unwrap();
    socket.read_exact(&mut vec![0; u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize]).unwrap();
    head
}

fn zipped(message: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(message).unwrap();
    framed(1, &encoder.finish().unwrap())
}

/// The status of a call, and its messages.
async fn call(address: &str, path: &str, headers: &[(&str, &str)], body: Vec<u8>) -> (u8, Bytes) {
    let socket = TokioIo::new(tokio::net::TcpStream::connect(address).await.unwrap());
    let (mut sender, connection) = http2::handshake(TokioExecutor::new(), socket).await.unwrap();
    tokio::spawn(connection);
    let head = Request::post(format!("http://{address}{path}")).header("content-type", "application/grpc");
    let head = headers.iter().fold(head, |head, (name, value)| head.header(*name, *value));
    let (head, body) =
        sender.send_request(head.body(Full::new(Bytes::from(body))).unwrap()).await.unwrap().into_parts();
    assert_eq!(head.headers["grpc-accept-encoding"], "gzip");
    let body = body.collect().await.unwrap();
    (
        body.trailers().unwrap_or(&head.headers)["grpc-status"].to_str().unwrap().parse().unwrap(),
        body.to_bytes(),
    )
}

#[tokio::test]
async fn deadlines_compression_metadata_and_health_are_as_specified() {
    let processes = Processes::start(RAFT_META, 1, &[]);
    let (address, large) = (&processes.addresses[0][0], "x".repeat(40_000));
    let (gzip, soon) = (("grpc-encoding", "gzip"), ("grpc-timeout", "500m"));
    let (check, watch_health) = ("/grpc.health.v1.Health/Check", "/grpc.health.v1.Health/Watch");
    // The last column has the end of the last message, if one must come.
    for (path, headers, body, status, end) in [
        (RANGE, &[gzip][..], zipped(OF_KEY), 0, Some(&b""[..])),
        (RANGE, &[gzip], zipped(&vec![0; 3 << 20]), 8, None),
        (RANGE, &[gzip], framed(1, OF_KEY), 13, None),
        (RANGE, &[], zipped(OF_KEY), 13, None),
        (RANGE, &[("grpc-encoding", "snappy")], framed(1, OF_KEY), 12, None),
        (RANGE, &[("grpc-timeout", "0n")], framed(0, OF_KEY), 4, None),
        (RANGE, &[("trace", &large)], framed(0, OF_KEY), 0, Some(b"")),
        (WATCH, &[gzip, soon], zipped(b"\x0a\x03\x0a\x01k"), 4, None),
        (check, &[], framed(0, b""), 0, Some(b"\x08\x01")),
        (check, &[], framed(0, b"\x0a\x0fetcdserverpb.KV"), 0, Some(b"\x08\x01")),
        (check, &[], framed(0, b"\x0a\x04none"), 5, None),
        (watch_health, &[("grpc-timeout", "2S")], framed(0, b""), 4, Some(b"\x08\x01")),
        (watch_health, &[("grpc-timeout", "2S")], framed(0, b"\x0a\x04none"), 4, Some(b"\x08\x03")),
    ] {
        let (ended, messages) = call(address, path, headers, body).await;
        assert!(
            ended == status && end.is_none_or(|end| !messages.is_empty() && messages.ends_with(end)),
            "{path}: {ended}, {messages:?}"
        );
    }
}

#[test]
fn a_client_whose_authority_is_no_host_is_served_and_its_connection_is_probed() {
    let processes = Processes::start(RAFT_META, 1, &[]);
    let (mut encoder, mut socket) =
        (loona_hpack::Encoder::new(), TcpStream::connect(&processes.addresses[0][0]).unwrap());
    socket.set_read_timeout(Some(PATIENCE)).unwrap();
    socket.write_all(&[&b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"[..], &frame(4, 0, 0, &[])].concat()).unwrap();
    for stream in [1, 3] {
        let fields = [
            (":method", "POST"),
            (":scheme", "http"),
            (":path", RANGE),
            (":authority", "#initially=[a:1;b:2]"),
        ];
        let head = encoder.encode(fields.map(|(name, value)| (name.as_bytes(), value.as_bytes())));
        socket
            .write_all(&[frame(1, 4, stream, &head), frame(0, 1, stream, &framed(0, OF_KEY))].concat())
            .unwrap();
        loop {
            let head = skip_frame(&mut socket);
            assert_ne!(head[3], 3, "the call is reset");
            if head[3] == 0 && head[8] == stream {
                break;
            }
        }
    }
    // The kernel shows the timer of keep-alive as 02, once all is acknowledged.
    let client = format!(":{:04X} 01 ", socket.local_addr().unwrap().port());
    eventually("a timer", || {
        let sockets = std::fs::read_to_string("/proc/net/tcp").unwrap();
        sockets
            .lines()
            .any(|line| line.contains(&client) && line.split_whitespace().nth(5).unwrap().starts_with("02"))
            .then_some(())
    });
}

/// Opens a connection as gRPC's libraries do. They then wait for the server's settings.
fn greet(address: &str) -> TcpStream {
    let mut socket = TcpStream::connect(address).unwrap();
    socket.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").unwrap();
    socket
}

fn is_answered(socket: &mut TcpStream, within: Duration) -> bool {
    socket.set_read_timeout(Some(within)).unwrap();
    socket.read_exact(&mut [0; 9]).is_ok()
}

fn until_alive(address: &str) {
    eventually("liveness", || {
        request(address, "GET", "/livez", b"").ok().filter(|answer| answer.status == 200)
    });
}

#[test]
fn a_member_answers_probes_but_greets_no_grpc_client_until_it_has_caught_up() {
    let mut processes = Processes::new(RAFT_META, 2);
    let address = processes.addresses[0][0].clone();
    processes.launch(0, &[]);
    until_alive(&address);
    let mut waiting = greet(&address);
    assert!(!is_answered(&mut waiting, Duration::from_millis(200)));

    processes.launch(1, &[]);
    assert!(is_answered(&mut waiting, PATIENCE));
}

#[test]
fn a_member_whose_clients_hold_all_connections_still_answers_probes() {
    let mut processes = Processes::new("/bin/sh", 1);
    let [address, peer] = processes.addresses[0].clone();
    let mut command = processes.command();
    command.args(["-c", r#"ulimit -n 400 && exec "$0" "$@""#, RAFT_META]).args([
        format!("--listen-client-urls=http://{address}"),
        format!("--advertise-client-urls=http://{address}"),
        format!("--listen-peer-urls=http://{peer}"),
        format!("--initial-advertise-peer-urls=http://{peer}"),
    ]);
    processes.nodes.start(0, &mut command);
    processes.wait_for(0);

    let mut held = Vec::new();
    loop {
        let mut client = greet(&address);
        if !is_answered(&mut client, PATIENCE) {
            break;
        }
        held.push(client);
    }
    assert!(held.len() > 50, "only {} clients were served", held.len());
    let _silent: Vec<_> = (0..20).map(|_| TcpStream::connect(&address).unwrap()).collect();
    assert_eq!(request(&address, "GET", "/livez", b"").unwrap().status, 200);
}

#[test]
fn a_client_that_sends_more_renewals_than_the_member_reads_keeps_its_connection() {
    const DATA: u8 = 0;
    const HEADERS: u8 = 1;
    const SETTINGS: u8 = 4;
    const PING: u8 = 6;
    const GO_AWAY: u8 = 7;
    const ACKNOWLEDGED: u8 = 1;
    const END_HEADERS: u8 = 4;
    let processes = Processes::start(RAFT_META, 1, &[]);
    let mut socket = greet(&processes.addresses[0][0]);
    socket.set_read_timeout(Some(PATIENCE)).unwrap();
    assert_eq!(skip_frame(&mut socket)[3], SETTINGS);
    let fields = [(":method", "POST"), (":scheme", "http"), (":path", "/etcdserverpb.Lease/LeaseKeepAlive")];
    let head =
        loona_hpack::Encoder::new().encode(fields.map(|(name, value)| (name.as_bytes(), value.as_bytes())));

    // This client never opens its window for the answers, so the member soon stops reading.
    let requests = [
        frame(SETTINGS, ACKNOWLEDGED, 0, &[]),
        frame(HEADERS, END_HEADERS, 1, &head),
        frame(DATA, 0, 1, &framed(0, b"\x08\x01")).repeat(36_000),
        frame(PING, 0, 0, &[0; 8]),
    ];
    socket.write_all(&requests.concat()).unwrap();
    loop {
        match skip_frame(&mut socket)[3] {
            PING => break,
            kind => assert_ne!(kind, GO_AWAY),
        }
    }
}

#[test]
fn json_is_read_as_its_mapping_says() {
    let processes = Processes::start(RAFT_META, 1, &[]);
    for (path, body, status) in [
        ("kv/range", r#"{"key": "YQ==", "limit": "1e0", "sort_order": "2"}"#, 200),
        ("kv/range", r#"{"key": "YQ==", "limit": "1.5"}"#, 400),
        ("kv/range", r#"{"key": "YQ==", "range_end": "Yg==", "rangeEnd": "Yw=="}"#, 400),
        ("kv/txn", r#"{"compare": [{"key": "YQ==", "version": 0, "lease": 0}]}"#, 400),
    ] {
        let answer =
            request(&processes.addresses[0][0], "POST", &format!("/v3/{path}"), body.as_bytes()).unwrap();
        assert_eq!(answer.status, status, "{body}: {}", answer.text());
    }
}
