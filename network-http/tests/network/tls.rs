//! Nodes and clients with TLS, and beside them those without, on one port.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use http::{Request, StatusCode};
use http_body_util::{BodyExt, Full};
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;
use openraft_adapters::{
    FormReply, FormRequest, FormationNetwork, NetworkError, RaftNetwork, RaftNetworkFactory,
};
use openraft_engine::{BasicNode, ClusterId};
use openraft_network_http::{
    Dialer, HttpNetwork, HttpOptions, REQUIRES_TLS_HEADER, Tls, TlsFiles, TlsMode, innermost,
};
use openraft_test_support::certificates::Ca;
use openraft_test_support::wait::soon;

use crate::fake::{self, LONG, T, TestNode, append, heartbeat, identity, limits, listener, replica};

const HOST: &str = "127.0.0.1";

/// The certificate of a node at this address of this machine, which is also bound to its id.
fn node_tls(ca: &Ca, id: u64) -> Tls {
    let files = ca.sign(&format!("node-{id}"), &[HOST, &format!("node-{id}.test")]);
    Tls::open(TlsFiles { cert: files.cert, key: files.key, ca: files.ca }).unwrap()
}

async fn node(id: u64, tls: Option<Tls>) -> TestNode {
    fake::start_with_tls(listener().await, identity(id), true, limits(), tls)
}

fn network(from: u64, tls: Option<Tls>) -> HttpNetwork<T> {
    let network = HttpNetwork::<T>::new(identity(from), HttpOptions::default());
    match tls {
        Some(tls) => network.with_tls(tls),
        None => network,
    }
}

fn peer(network: &HttpNetwork<T>, id: u64, addr: SocketAddr) -> Arc<dyn RaftNetwork<T>> {
    network.network(id, &BasicNode::new(addr.to_string()))
}

async fn get(node: &TestNode, tls: Option<Tls>) -> Result<(StatusCode, bool, Bytes), String> {
    let client = Client::builder(TokioExecutor::new()).build(Dialer::new(tls, LONG));
    let request = Request::get(format!("http://{}/hello", node.addr)).body(Full::<Bytes>::default()).unwrap();
    let response = soon(client.request(request)).await.map_err(|error| innermost(&error))?;
    let (status, told) = (response.status(), response.headers().contains_key(REQUIRES_TLS_HEADER));
    Ok((status, told, response.into_body().collect().await.unwrap().to_bytes()))
}

#[tokio::test]
async fn peers_and_clients_with_certificates_share_one_port() {
    let ca = Ca::new();
    let node = node(2, Some(node_tls(&ca, 2))).await;
    let network = network(1, Some(node_tls(&ca, 1)));
    let peer = peer(&network, 2, node.addr);
    soon(peer.heartbeat(heartbeat(1), LONG)).await.unwrap();
    soon(peer.append(append(1, 1 << 20), LONG)).await.unwrap();
    let request =
        FormRequest { from: replica(1), to: 2, cluster_name: "test".to_owned(), cluster_id: ClusterId(1) };
    let formed = soon(network.form(2, &BasicNode::new(node.addr.to_string()), request)).await.unwrap();
    assert!(matches!(formed, FormReply::Recorded { .. }));
    let answer = get(&node, Some(node_tls(&ca, 7))).await;
    assert_eq!(answer, Ok((StatusCode::OK, false, Bytes::from("hello"))));
}

#[tokio::test]
async fn on_the_way_to_tls_each_mode_works_beside_the_one_before_and_the_one_after() {
    let ca = Ca::new();
    let steps = [None, Some(TlsMode::Accept), Some(TlsMode::Prefer), Some(TlsMode::Require)];
    let tls = |id, mode: Option<TlsMode>| mode.map(|mode| node_tls(&ca, id).mode(mode));
    for (i, server) in steps.into_iter().enumerate() {
        let node = node(2, tls(2, server)).await;
        for (j, client) in steps.into_iter().enumerate() {
            let network = network(1, tls(1, client));
            let result = soon(peer(&network, 2, node.addr).heartbeat(heartbeat(1), LONG)).await;
            if i.abs_diff(j) <= 1 {
                assert!(result.is_ok(), "{client:?} to {server:?}: {result:?}");
            }
            // Only who requires TLS refuses who does not speak it, and the other way round.
            let speaks = |mode: Option<TlsMode>| mode.is_some_and(|mode| mode != TlsMode::Accept);
            let refused = server == Some(TlsMode::Require) && !speaks(client)
                || client == Some(TlsMode::Require) && server.is_none();
            assert_eq!(result.is_err(), refused, "{client:?} to {server:?}: {result:?}");
        }
    }
}

#[tokio::test]
async fn a_node_that_requires_tls_says_so_to_nodes_and_clients_in_plain_text() {
    let ca = Ca::new();
    let node = node(2, Some(node_tls(&ca, 2))).await;
    let network = network(1, None);
    let words = "it accepts only TLS connections";
    let error = soon(peer(&network, 2, node.addr).heartbeat(heartbeat(1), LONG)).await.unwrap_err();
    assert!(matches!(&error, NetworkError::Refused { reason, .. } if reason.contains(words)), "{error}");
    let request =
        FormRequest { from: replica(1), to: 2, cluster_name: "test".to_owned(), cluster_id: ClusterId(1) };
    let error = soon(network.form(2, &BasicNode::new(node.addr.to_string()), request)).await.unwrap_err();
    assert!(matches!(&error, NetworkError::Refused { reason, .. } if reason.contains(words)), "{error}");
    let (status, told, body) = get(&node, None).await.unwrap();
    assert_eq!((status, told), (StatusCode::FORBIDDEN, true));
    assert!(String::from_utf8_lossy(&body).contains(words), "{body:?}");
}

#[tokio::test]
async fn who_requires_tls_says_that_a_node_does_not_speak_it() {
    let ca = Ca::new();
    let node = node(2, None).await;
    let network = network(1, Some(node_tls(&ca, 1)));
    let error = soon(peer(&network, 2, node.addr).heartbeat(heartbeat(1), LONG)).await.unwrap_err();
    assert!(error.to_string().contains("it does not speak TLS"), "{error}");
    let error = get(&node, Some(node_tls(&ca, 1))).await.unwrap_err();
    assert!(error.contains("it does not speak TLS"), "{error}");
}

#[tokio::test]
async fn on_request_the_certificate_of_another_node_is_refused_on_both_sides() {
    let ca = Ca::new();
    let node = node(2, Some(node_tls(&ca, 2).node_names())).await;
    let connect = async |certificate: u64, target: u64| {
        let network = network(1, Some(node_tls(&ca, certificate)));
        soon(peer(&network, target, node.addr).heartbeat(heartbeat(1), LONG)).await
    };
    connect(1, 2).await.unwrap();
    let error = connect(3, 2).await.unwrap_err();
    let words = "your certificate does not belong to node 1: it lacks the DNS name node-1.test";
    assert!(matches!(&error, NetworkError::Refused { reason, .. } if reason == words), "{error}");

    let wrong = self::node(2, Some(node_tls(&ca, 3))).await;
    let network = network(1, Some(node_tls(&ca, 1).node_names()));
    let error = soon(peer(&network, 2, wrong.addr).heartbeat(heartbeat(1), LONG)).await.unwrap_err();
    let words = "its certificate does not belong to node 2: it lacks the DNS name node-2.test";
    assert!(matches!(&error, NetworkError::Refused { reason, .. } if reason == words), "{error}");

    let request =
        FormRequest { from: replica(3), to: 2, cluster_name: "test".to_owned(), cluster_id: ClusterId(1) };
    let formed = soon(network.form(2, &BasicNode::new(node.addr.to_string()), request)).await.unwrap();
    assert!(matches!(formed, FormReply::Refused { reason } if reason.contains("does not belong to node 3")));
}
