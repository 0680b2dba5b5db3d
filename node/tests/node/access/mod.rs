//! Who may do what: `table` has every route against every caller, `addresses` the further addresses of a
//! node.

mod addresses;
mod table;

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use hyper::Method;
use openraft_node::exchange::{Answer, Connections, Dialer, Exchange, Request, env_of_caller};
use openraft_node::{
    Client, Consistency, Node, NodeBuilder, NodeTypes, OfApp, Role, Tls, TlsFiles, TlsMode, Token,
};
use openraft_test_support::certificates::Ca;
use openraft_test_support::ports::addresses;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

use crate::shared::{Words, end};

/// Longer than anything here takes.
const LONG: Duration = Duration::from_secs(60);

type Builder = NodeBuilder<NodeTypes<Words>, OfApp<Words>>;

fn builder(dir: &Path, id: u64, list: &[(u64, String)]) -> Builder {
    Node::builder(id, dir.join(id.to_string())).name("shop").cluster(list.to_vec()).serve_clients()
}

fn host(address: &str) -> &str {
    address.rsplit_once(':').unwrap().0
}

fn certificate(ca: &Ca, names: &[&str]) -> Tls {
    let files = ca.sign("last", names);
    // A node reads its files again, so it needs files that no other certificate replaces.
    let own = |file: &Path| {
        let copy =
            file.with_file_name(format!("{}-{}", names.join("-"), file.extension().unwrap().display()));
        std::fs::copy(file, &copy).unwrap();
        copy
    };
    Tls::open(TlsFiles { cert: own(&files.cert), key: own(&files.key), ca: files.ca }).unwrap()
}

fn secret(role: Role) -> String {
    format!("the-secret-of-every-{role}")
}

/// The token of a node that accepts one for each role.
fn tokens(dir: &Path) -> Token {
    let lines = [Role::Node, Role::Operator, Role::Client, Role::Monitor]
        .map(|role| format!("{} {role}\n", secret(role)));
    std::fs::write(dir.join("tokens"), lines.concat()).unwrap();
    Token::open(dir.join("tokens")).unwrap()
}

/// What a caller shows.
#[derive(Clone, Default)]
struct Credentials {
    tls: Option<Tls>,
    headers: Vec<(&'static str, String)>,
}

impl Credentials {
    fn certificate(ca: &Ca, names: &[&str]) -> Self {
        Self { tls: Some(certificate(ca, names)), ..Self::default() }
    }

    fn header(mut self, name: &'static str, value: &str) -> Self {
        self.headers.push((name, value.to_owned()));
        self
    }

    fn token(self, role: Role) -> Self {
        self.header("authorization", &format!("Bearer {}", secret(role)))
    }

    /// Sends `asked`, which is a method and a path.
    async fn ask(&self, address: &str, asked: &str) -> Answer {
        let (method, path) = asked.split_once(' ').unwrap();
        let request = Request::new(method.parse::<Method>().unwrap(), path);
        let request = self
            .headers
            .iter()
            .fold(request, |request, (name, value)| request.header(name, value.parse().unwrap()));
        let dialer = Arc::new(Dialer::new(self.tls.clone(), LONG));
        let answer =
            Exchange::new(env_of_caller(), dialer, Connections::Fresh).ask(address, request, LONG).await;
        answer.unwrap_or_else(|error| panic!("{asked}: {error}"))
    }
}

fn text(answer: &Answer) -> String {
    String::from_utf8_lossy(&answer.body).into_owned()
}

/// The whole answer to a `GET` with TLS and without a certificate. The node must end the connection after it.
async fn get_without_certificate(ca: &Ca, address: &str, path: &str) -> String {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(ca.file()).unwrap()).unwrap();
    #[expect(deprecated, reason = "it is the one that the nodes use")]
    let config =
        ClientConfig::builder_with_provider(Arc::new(tokio_rustls::rustls::crypto::ring::default_provider()));
    let config = config.with_safe_default_protocol_versions().unwrap().with_root_certificates(roots);
    let name = host(address).to_owned().try_into().unwrap();
    let client = ClientConnection::new(Arc::new(config.with_no_client_auth()), name).unwrap();
    let (socket, head) =
        (TcpStream::connect(address).unwrap(), format!("GET {path} HTTP/1.1\r\nhost: node\r\n\r\n"));
    let exchange = move || {
        let (mut stream, mut answer) = (StreamOwned::new(client, socket), String::new());
        stream.write_all(head.as_bytes()).unwrap();
        stream.read_to_string(&mut answer).unwrap();
        answer
    };
    tokio::task::spawn_blocking(exchange).await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_probe_without_credentials_learns_whether_the_node_runs_and_is_ready_and_nothing_else() {
    let (dir, ca, list) = (tempfile::tempdir().unwrap(), Ca::new(), addresses(2));
    let (address, tls) = (&list[0].1, certificate(&ca, &[host(&list[0].1)]));
    let start = async |id| {
        let builder = builder(dir.path(), id, &list).tls(tls.clone()).token(tokens(dir.path()));
        builder.probe_paths("/alive", "/able", "/about").start().await.unwrap()
    };
    let probe = async |path: &str| {
        let answer = Credentials::default().ask(address, &format!("GET {path}")).await;
        let encrypted = get_without_certificate(&ca, address, path).await;
        assert!(encrypted.starts_with(&format!("HTTP/1.1 {}", answer.status)), "{encrypted}");
        assert!(encrypted.contains(&text(&answer)) && encrypted.contains("connection: close"), "{encrypted}");
        (answer.status.as_u16(), text(&answer))
    };

    let first = start(1).await;
    for (health, ready) in [("/node/v1/health", "/node/v1/ready"), ("/alive", "/able")] {
        assert_eq!(probe(health).await, (200, r#"{"status":"ok"}"#.to_owned()));
        let silent = r#"{"code":"not_ready","message":"the node is not ready; only callers with credentials can see why"}"#;
        assert_eq!(probe(ready).await, (503, silent.to_owned()));
    }
    for path in ["/about", "/node/v1/status", "/node/v1/health/../status", "/alive/"] {
        assert_eq!(probe(path).await.0, 403, "{path}");
    }
    let known = Credentials { tls: Some(tls.clone()), ..Credentials::default() };
    let told = known.clone().token(Role::Monitor).ask(address, "GET /node/v1/ready").await;
    assert!(text(&told).contains("node 2"), "{told:?}");
    let mistaken = known.header("authorization", "Bearer the-secret-of-another-cluster");
    assert_eq!(mistaken.ask(address, "GET /node/v1/health").await.status, 401);

    let second = start(2).await;
    first.ready().await.unwrap();
    let ready = async { while probe("/able").await != (200, r#"{"status":"ready"}"#.to_owned()) {} };
    tokio::time::timeout(LONG, ready).await.unwrap();
    end([first, second]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_passes_on_only_what_its_caller_may_do() {
    let (dir, ca, list) = (tempfile::tempdir().unwrap(), Ca::new(), addresses(2));
    let mut nodes = Vec::new();
    for (id, address) in &list {
        let tls = certificate(&ca, &[host(address), &format!("node-{id}.shop")]).roles();
        nodes.push(builder(dir.path(), *id, &list).tls(tls).start().await.unwrap());
    }
    nodes[0].ready().await.unwrap();
    let (client, operator) =
        (Credentials::certificate(&ca, &["client.shop"]), Credentials::certificate(&ca, &["operator.shop"]));
    // One of the two follows.
    for (written, (id, address)) in list.iter().enumerate() {
        let writer = Client::<Words>::connect([format!("https://{address}")]).within(LONG);
        assert_eq!(writer.tls(client.tls.clone().unwrap()).write("word".to_owned()).await, Ok(written + 1));
        let refused = client.ask(address, &format!("DELETE /node/v1/members/{id}")).await;
        assert_eq!(refused.status, 403);
        assert!(
            text(&refused).contains("needs the role operator, but the certificate client.shop at"),
            "{refused:?}"
        );
        let passed_on = operator.ask(address, "DELETE /node/v1/members/9").await;
        assert!(passed_on.status == 200 || passed_on.status == 504, "{passed_on:?}");
    }
    nodes[0].read(0, Consistency::Linearizable).await.unwrap();
    assert_eq!(nodes[0].raft_node().status().members.len(), 2);
    end(nodes).await;
}

#[tokio::test]
async fn roles_for_certificates_are_refused_while_plain_text_is_accepted() {
    let (dir, ca, list) = (tempfile::tempdir().unwrap(), Ca::new(), addresses(1));
    let tls = certificate(&ca, &["node-1.shop"]).roles().mode(TlsMode::Prefer);
    let error = builder(dir.path(), 1, &list).tls(tls).start().await.unwrap_err();
    assert!(error.to_string().contains("need the TLS mode `require`"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_page_on_the_applications_own_server_gives_orders_under_any_name() {
    let (dir, list) = (tempfile::tempdir().unwrap(), addresses(1));
    let node = builder(dir.path(), 1, &list).start().await.unwrap();
    node.ready().await.unwrap();
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let own = listener.local_addr().unwrap().to_string();
    tokio::spawn(openraft_node::axum::serve(listener, node.raft_node().admin_routes()).into_future());

    let page =
        |site| Credentials::default().header("origin", "http://desk.example").header("sec-fetch-site", site);
    let answer = page("same-origin").ask(&own, "POST /snapshot").await;
    assert!(answer.status.is_success(), "{answer:?}");
    assert_eq!(page("cross-site").ask(&own, "POST /snapshot").await.status, 403);
    assert_eq!(page("same-origin").ask(node.address(), "POST /node/v1/snapshot").await.status, 403);
    end([node]).await;
}
