//! Every route against every role, against no credentials, and against a foreign web page.

use std::collections::BTreeSet;
use std::path::Path;

use openraft_node::Role::{self, Client, Monitor, Node as Peer, Operator};
use openraft_node::axum::Router;
use openraft_node::axum::routing::{get, post};
use openraft_node::exchange::Answer;
use openraft_node::network_http::{KNOWN_VERSION_HEADER, WIRE_VERSION};
use openraft_node::{ClusterVersion, Node};
use openraft_test_support::certificates::Ca;
use openraft_test_support::ports::addresses;

use super::{Builder, Credentials, LONG, builder, certificate, host, text, tokens};
use crate::shared::{Words, end};

/// Each route with the lowest role that may use it; `None` if it needs no credentials.
const ROUTES: &[(&str, Option<Role>)] = &[
    ("GET /node/v1/health", None),
    ("GET /node/v1/ready", None),
    ("GET /node/v1/status", Some(Monitor)),
    ("GET /node/v1/members", Some(Monitor)),
    ("GET /node/v1/groups", Some(Monitor)),
    ("GET /node/v1/plan", Some(Monitor)),
    ("GET /node/v1/plan/resize", Some(Monitor)),
    ("GET /node/v1/cluster", Some(Monitor)),
    ("GET /node/v1/cluster/groups", Some(Monitor)),
    ("GET /node/v1/metrics", Some(Monitor)),
    ("GET /node/v1/cluster/map", Some(Monitor)),
    ("GET /node/v1/cluster/history", Some(Monitor)),
    ("GET /node/v1/history", Some(Monitor)),
    ("GET /node/v1/resources", Some(Monitor)),
    ("GET /node/v1/cluster/resources", Some(Monitor)),
    ("GET /node/v1/activity", Some(Monitor)),
    ("GET /node/v1/cluster/activity", Some(Monitor)),
    ("GET /node/v1/ui", None),
    ("POST /node/v1/app/session", Some(Client)),
    ("POST /node/v1/app/write", Some(Client)),
    ("POST /node/v1/app/read", Some(Client)),
    ("POST /node/v1/app/applied", Some(Client)),
    ("POST /node/v1/app/slots", Some(Client)),
    ("POST /node/v1/app/list", Some(Client)),
    ("GET /node/v1/backup", Some(Operator)),
    ("POST /node/v1/backup", Some(Operator)),
    ("POST /node/v1/cluster/usage", Some(Operator)),
    ("PUT /node/v1/members/{id}", Some(Operator)),
    ("DELETE /node/v1/members/{id}", Some(Operator)),
    ("POST /node/v1/members/{id}/promote", Some(Operator)),
    ("POST /node/v1/members/{id}/replace", Some(Operator)),
    ("GET /node/v1/members/{id}/drain", Some(Monitor)),
    ("POST /node/v1/members/{id}/drain", Some(Operator)),
    ("DELETE /node/v1/members/{id}/drain", Some(Operator)),
    ("POST /node/v1/groups/{group}/discard", Some(Operator)),
    ("POST /node/v1/groups/{group}/rebuild-state", Some(Operator)),
    ("GET /node/v1/groups/{group}/skip", Some(Operator)),
    ("POST /node/v1/groups/{group}/skip", Some(Operator)),
    ("POST /node/v1/groups/{group}/move", Some(Operator)),
    ("POST /node/v1/allow-deletions", Some(Operator)),
    ("POST /node/v1/plan/resize", Some(Operator)),
    ("DELETE /node/v1/plan/resize", Some(Operator)),
    ("GET /node/v1/recover-groups", Some(Operator)),
    ("POST /node/v1/recover-groups", Some(Operator)),
    ("POST /node/v1/transfer-leader", Some(Operator)),
    ("POST /node/v1/raise-version", Some(Operator)),
    ("POST /node/v1/raise-app-version", Some(Operator)),
    ("POST /node/v1/snapshot", Some(Operator)),
    ("POST /node/v1/require-token", Some(Operator)),
    ("DELETE /node/v1/require-token", Some(Operator)),
    ("POST /node/v1/order", Some(Peer)),
    ("GET /node/v1/holdings", Some(Peer)),
    ("GET /node/v1/dials", Some(Peer)),
    ("GET /node/v1/replaced", Some(Peer)),
    ("POST /node/v1/rejoin", Some(Peer)),
    ("POST /node/v1/claim", Some(Peer)),
    ("POST /node/v1/state-hashes", Some(Peer)),
    ("POST /node/v1/skip", Some(Peer)),
    ("POST /node/v1/deletion-permit", Some(Peer)),
    ("POST /node/v1/footprints", Some(Peer)),
    ("POST /node/v1/usage-scan", Some(Peer)),
    ("POST /raft/control", Some(Peer)),
    ("POST /raft/append", Some(Peer)),
    ("POST /raft/snapshot", Some(Peer)),
    ("POST /raft/form", Some(Peer)),
    ("POST /raft/join", Some(Peer)),
    ("POST /raft/group", Some(Peer)),
    ("POST /raft/repair", Some(Peer)),
    ("POST /raft/token", Some(Peer)),
    // Those of the application below.
    ("POST /data", Some(Client)),
    ("GET /its-fallback", Some(Client)),
    ("GET /report", Some(Monitor)),
    ("POST /report", Some(Operator)),
    ("POST /gossip", Some(Peer)),
    ("GET /admin/status", Some(Monitor)),
    ("POST /admin/snapshot", Some(Operator)),
    ("POST /nested/snapshot", Some(Operator)),
];

/// Each may do what those before it may. The test does not ask the library for this order.
const LADDER: [Role; 4] = [Monitor, Client, Operator, Peer];

/// A cluster of one node, with routes of its own for every role.
async fn start(dir: &Path, list: &[(u64, String)], guard: impl FnOnce(Builder) -> Builder) -> Node<Words> {
    let done = async || "done";
    let admin = |path, node: Node<Words>| Router::new().nest(path, node.raft_node().admin_routes());
    let builder = builder(dir, 1, list)
        .routes(move |node| admin("/nested", node).route("/data", post(done)).fallback(done))
        .routes_for(Monitor, move |node| admin("/admin", node).route("/report", get(done)))
        .routes_for(Operator, move |_| Router::new().route("/report", post(done)))
        .routes_for(Peer, move |_| Router::new().route("/gossip", post(done)));
    let node = guard(builder).start().await.unwrap();
    node.ready().await.unwrap();
    node
}

/// There is no node 9 and no group 9, and `require-token` takes no query. So an order that is let through
/// changes nothing.
fn filled(route: &str) -> String {
    route.replace("{id}", "9").replace("{group}", "9").replace("require-token", "require-token?not")
}

/// Between nodes, a refusal may have the status 200 and be in the body.
fn is_refused(route: &str, answer: &Answer) -> bool {
    let refusals = [
        "only TLS",
        "not a node certificate",
        "client or metrics address",
        "from a web page",
        "your token",
        "requires a token",
    ];
    match route.contains(" /raft/") {
        true => refusals.iter().any(|words| text(answer).contains(words)),
        false => [401, 403].contains(&answer.status.as_u16()),
    }
}

/// Checks that a caller who `shows` this at `address` can use exactly the routes of `role`.
async fn check(address: &str, shows: &Credentials, role: Option<Role>, which: impl Fn(&str) -> bool) {
    let step = |role: Option<Role>| role.map(|role| LADDER.iter().position(|step| *step == role).unwrap());
    // Without these, a request between nodes is refused for its version.
    let shows = shows.clone().header("x-raft-wire-version", &WIRE_VERSION.to_string());
    let shows = shows.header(KNOWN_VERSION_HEADER, &ClusterVersion::NEWEST.0.to_string());
    for (route, needed) in ROUTES.iter().filter(|(route, _)| which(route)) {
        let answer = shows.ask(address, &filled(route)).await;
        assert_eq!(is_refused(route, &answer), step(role) < step(*needed), "{route} as {role:?}: {answer:?}");
        assert!(![404, 405].contains(&answer.status.as_u16()), "there is no {route}: {answer:?}");
    }
}

fn all(_: &str) -> bool {
    true
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_certificate_opens_the_routes_of_its_role() {
    let (dir, ca, list) = (tempfile::tempdir().unwrap(), Ca::new(), addresses(1));
    let tls = certificate(&ca, &[host(&list[0].1), "node-1.shop"]).roles();
    let node = start(dir.path(), &list, |builder| builder.tls(tls)).await;
    check(node.address(), &Credentials::default(), None, all).await;
    for (names, role) in [
        (&["operator.another-cluster", "*.shop"][..], None),
        (&["prometheus.monitor.shop"], Some(Monitor)),
        (&["client.shop"], Some(Client)),
        (&["monitor.shop", "alice.operator.shop", "client.shop"], Some(Operator)),
        (&["node-2.shop"], Some(Peer)),
    ] {
        check(node.address(), &Credentials::certificate(&ca, names), role, all).await;
    }
    end([node]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_token_opens_the_routes_of_its_role() {
    let (dir, list) = (tempfile::tempdir().unwrap(), addresses(1));
    let node = start(dir.path(), &list, |builder| builder.token(tokens(dir.path()))).await;
    // A new cluster requires the token between nodes, from a moment after it has formed.
    let (nobody, route) = (
        Credentials::default().header(KNOWN_VERSION_HEADER, &ClusterVersion::NEWEST.0.to_string()),
        "POST /raft/control",
    );
    let required = async { while !is_refused(route, &nobody.ask(node.address(), route).await) {} };
    tokio::time::timeout(LONG, required).await.unwrap();
    check(node.address(), &Credentials::default(), None, all).await;
    for role in LADDER {
        check(node.address(), &Credentials::default().token(role), Some(role), all).await;
    }
    end([node]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn of_certificate_and_token_the_lower_role_counts() {
    let (dir, ca, list) = (tempfile::tempdir().unwrap(), Ca::new(), addresses(1));
    let tls = certificate(&ca, &[host(&list[0].1), "node-1.shop"]).roles();
    let node = start(dir.path(), &list, |builder| builder.tls(tls).token(tokens(dir.path()))).await;
    let shows = |name| Credentials::certificate(&ca, &[name]);
    check(node.address(), &Credentials::default().token(Peer), None, all).await;
    check(node.address(), &shows("operator.shop"), None, all).await;
    check(node.address(), &shows("operator.shop").token(Monitor), Some(Monitor), all).await;
    check(node.address(), &shows("client.shop").token(Peer), Some(Client), all).await;
    end([node]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_roles_every_certificate_opens_all_that_an_address_serves() {
    let (dir, ca, mut list) = (tempfile::tempdir().unwrap(), Ca::new(), addresses(3));
    let (metrics, clients) = (list.pop().unwrap().1, list.pop().unwrap().1);
    let tls = certificate(&ca, &[host(&list[0].1)]);
    let guard = |builder: Builder| builder.tls(tls).listen_clients(&clients).listen_metrics(&metrics);
    let node = start(dir.path(), &list, guard).await;
    for (address, role) in [(node.address(), Peer), (&clients, Operator), (&metrics, Monitor)] {
        check(address, &Credentials::default(), None, all).await;
        check(address, &Credentials::certificate(&ca, &["monitor.shop"]), Some(role), all).await;
    }
    end([node]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_foreign_page_changes_nothing_unless_the_application_or_the_operator_allows_it() {
    let (dir, list) = (tempfile::tempdir().unwrap(), addresses(1));
    let node = start(dir.path(), &list, |builder| builder.trust_origin("https://desk.example")).await;
    let page = |origin: &str| Credentials::default().header("origin", origin);
    let foreign = page("http://localhost:9").header("sec-fetch-site", "cross-site");
    for (route, _) in ROUTES {
        let answer = foreign.ask(node.address(), &filled(route)).await;
        let changes = !route.starts_with("GET") && *route != "POST /data";
        assert_eq!(is_refused(route, &answer), changes, "{route}: {answer:?}");
    }
    for shows in [page("https://desk.example"), page(&format!("http://{}", node.address()))] {
        check(node.address(), &shows, Some(Peer), |route| !route.contains(" /raft/")).await;
    }
    end([node]).await;
}

/// The texts in quotes that follow `before` in `source`, and begin with a slash.
fn paths_after<'a>(source: &'a str, before: &'a str) -> impl Iterator<Item = &'a str> {
    let quoted = source
        .match_indices(before)
        .filter_map(|(at, _)| Some(source[at + before.len()..].split_once('"')?.0));
    quoted.filter(|path| path.starts_with('/'))
}

/// The sources in `dir` and below, without their tests.
fn sources(dir: &Path) -> String {
    let read = |path: std::path::PathBuf| match std::fs::read_to_string(&path) {
        _ if path.file_stem().unwrap() == "tests" => String::new(),
        Ok(source) => source.split("#[cfg(test)]\nmod tests {").next().unwrap().to_owned(),
        Err(_) => sources(&path),
    };
    std::fs::read_dir(dir).unwrap().map(|entry| read(entry.unwrap().path())).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_table_has_every_route_of_the_library() {
    let (dir, list) = (tempfile::tempdir().unwrap(), addresses(1));
    let node = builder(dir.path(), 1, &list).start().await.unwrap();
    node.ready().await.unwrap();

    // A router lists its paths only for debugging. The other paths are compared with constants in the
    // sources.
    let admin = format!("{:?}", node.raft_node().admin_routes());
    let admin = admin.split_once("fallback_router").unwrap().0;
    let mut paths: BTreeSet<_> = paths_after(admin, ": \"").map(|path| format!("/node/v1{path}")).collect();
    let clients = include_str!("../../../src/http/clients/mod.rs");
    paths.extend(paths_after(clients, ".route(\"").map(|path| format!("/node/v1/app{path}")));
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let library = sources(&root.join("src")) + &sources(&root.join("../network-http/src"));
    let named = paths_after(&library, "\"")
        .filter(|path| path.starts_with("/raft/") || path.starts_with("/node/v1/"));
    paths.extend(named.filter(|path| !path.ends_with('/')).map(str::to_owned));

    let mut served = BTreeSet::new();
    for path in paths {
        for method in ["GET", "POST", "PUT", "DELETE", "PATCH"] {
            let route = format!("{method} {path}");
            if Credentials::default().ask(node.address(), &filled(&route)).await.status != 405 {
                served.insert(route);
            }
        }
    }
    let known = ROUTES.iter().map(|(route, _)| (*route).to_owned());
    let known: BTreeSet<_> =
        known.filter(|route| route.contains(" /node/") || route.contains(" /raft/")).collect();
    assert_eq!(served.symmetric_difference(&known).collect::<Vec<_>>(), Vec::<&String>::new());
    end([node]).await;
}

#[test]
fn the_page_on_routes_has_the_routes_of_the_table_with_their_roles() {
    let rows = include_str!("../../../../docs/routes.md").lines().filter(|line| line.starts_with("| `"));
    let stated =
        rows.map(|row| row.split('|').skip(1).take(2).map(|cell| cell.trim().replace('`', "")).collect());
    let of_library =
        ROUTES.iter().filter(|(route, _)| route.contains(" /node/") || route.contains(" /raft/"));
    let known = of_library.map(|(route, role)| {
        vec![(*route).to_owned(), role.map(|role| role.to_string()).unwrap_or_default()]
    });
    assert_eq!(stated.collect::<BTreeSet<Vec<_>>>(), known.collect());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_browser_is_led_from_the_root_to_the_page_unless_the_application_serves_it() {
    let (dir, list) = (tempfile::tempdir().unwrap(), addresses(2));
    let serving = start(&dir.path().join("1"), &list[..1], |builder| builder.token(tokens(dir.path()))).await;
    let plain = builder(&dir.path().join("2"), 2, &list[1..]).start().await.unwrap();
    let browser = || Credentials::default().header("accept", "text/html,*/*");
    for (node, shows, status) in [
        (&plain, browser(), 302),
        (&plain, Credentials::default(), 404),
        (&serving, browser(), 302),
        (&serving, browser().token(Monitor), 302),
        (&serving, browser().token(Client), 200),
        (&serving, Credentials::default(), 401),
    ] {
        assert_eq!(shows.ask(node.address(), "GET /").await.status, status);
    }
    end([serving, plain]).await;
}
