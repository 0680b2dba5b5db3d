//! Nodes in one process, on real sockets and directories. Every answer must be that of a plain computation in
//! memory.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};

use graph_partitions::edges::{of_packages, parse};
use graph_partitions::graph::Change;
use graph_partitions::plan::{Plan, PlanChange, Stage};
use graph_partitions::{Client, Degrees, Neighbour, Reached, Served, serve};
use maplit::btreemap;
use openraft_node::Backup;
use openraft_test_support::files::unpack_into;
use openraft_test_support::ports::addresses;
use openraft_test_support::wait::soon;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;

async fn start(dir: &Path, id: u64, cluster: &[(u64, String)]) -> Served {
    let data = dir.join(id.to_string());
    serve(id, &data, cluster.to_vec(), Vec::new(), None, (8, 3)).await.unwrap()
}

/// A graph in which few vertices have many edges, as in real ones.
fn random_edges(seed: u64, count: usize) -> BTreeSet<(String, String)> {
    let mut random = SmallRng::seed_from_u64(seed);
    let mut name = || format!("v{}", (300.0 * random.random::<f64>().powi(3)) as u64);
    (0..count).map(|_| (name(), name())).collect()
}

fn plain_reach(edges: &BTreeSet<(String, String)>, from: &str, hops: u32) -> BTreeMap<String, u32> {
    let mut reached = btreemap! {from.to_owned() => 0};
    for hop in 1..=hops {
        for (a, b) in edges {
            if reached.get(a) == Some(&(hop - 1)) && !reached.contains_key(b) {
                reached.insert(b.clone(), hop);
            }
        }
    }
    reached
}

async fn get<T: serde::de::DeserializeOwned>(node: &str, path: &str) -> T {
    Client::default().call(node, hyper::Method::GET, &format!("/graph/v1/{path}"), "").await.unwrap()
}

async fn post<T: serde::de::DeserializeOwned>(node: &str, path: &str, body: String) -> T {
    Client::default().call(node, hyper::Method::POST, &format!("/graph/v1/{path}"), body).await.unwrap()
}

/// Compares what `node` answers with the edges.
async fn check(node: &str, edges: &BTreeSet<(String, String)>) {
    for vertex in ["v0", "v1", "v5", "v40"] {
        let found: BTreeSet<Neighbour> = get(node, &format!("neighbours?vertex={vertex}")).await;
        let found: BTreeSet<&str> = found.iter().map(|link| &*link.vertex).collect();
        let plain = edges.iter().filter(|(a, _)| a == vertex).map(|(_, b)| b.as_str()).collect();
        assert_eq!(found, plain, "neighbours of {vertex}");
        let reached: Reached = get(node, &format!("reach?vertex={vertex}&hops=3")).await;
        let reached: BTreeMap<String, u32> =
            reached.into_iter().map(|(vertex, hops)| (vertex.to_string(), hops)).collect();
        assert_eq!(reached, plain_reach(edges, vertex, 3), "what {vertex} reaches");
    }
    let found: Degrees = get(node, "degrees?direction=in&top=1").await;
    let mut degrees: BTreeMap<&str, u64> = BTreeMap::new();
    for (a, b) in edges {
        degrees.entry(a).or_default();
        *degrees.entry(b).or_default() += 1;
    }
    let mut counts = BTreeMap::new();
    for degree in degrees.values() {
        *counts.entry(*degree).or_default() += 1;
    }
    assert_eq!(found.counts, counts);
    assert_eq!(found.top[0].0, *degrees.values().max().unwrap());
}

async fn load(node: &str, edges: impl IntoIterator<Item = &(String, String)>) {
    let text: String = edges.into_iter().map(|(a, b)| format!("{a}\t{b}\n")).collect();
    let _: serde_json::Value = post(node, "load", text).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn answers_are_those_of_a_plain_graph_while_a_node_goes_and_another_comes() {
    let dir = tempfile::tempdir().unwrap();
    let all = addresses(4);
    let (cluster, fourth) = (&all[..3], &all[3]);
    let mut nodes = Vec::new();
    for (id, _) in cluster {
        nodes.push(start(dir.path(), *id, cluster).await);
    }
    let edges = random_edges(1, 2_000);
    let (first, rest): (Vec<_>, Vec<_>) = edges.iter().enumerate().partition(|(i, _)| i % 2 == 0);
    load(nodes[0].address(), first.into_iter().map(|(_, edge)| edge)).await;
    // One node is away meanwhile.
    nodes.pop().unwrap().shutdown().await.unwrap();
    load(nodes[1].address(), rest.into_iter().map(|(_, edge)| edge)).await;
    check(nodes[0].address(), &edges).await;
    nodes.push(start(dir.path(), 3, cluster).await);
    check(nodes[2].address(), &edges).await;

    let members = vec![cluster[0].1.clone()];
    let listen = Some(fourth.1.clone());
    nodes.push(serve(4, &dir.path().join("4"), Vec::new(), members, listen, (8, 3)).await.unwrap());
    let end = Instant::now() + Duration::from_secs(60);
    loop {
        // Before the new node is a member, this changes nothing.
        let _: serde_json::Value = post(nodes[0].address(), "rebalance", String::new()).await;
        let groups: Vec<serde_json::Value> =
            Client::default().call(&fourth.1, hyper::Method::GET, "/node/v1/groups", "").await.unwrap();
        let led = groups.iter().filter(|group| group["leader"] == 4).count();
        if groups.len() == 6 && led == 2 {
            break;
        }
        assert!(Instant::now() < end, "the new node has not got its share: {groups:?}");
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    for node in &nodes {
        check(node.address(), &edges).await;
    }
    for node in nodes {
        node.shutdown().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_is_replaced_after_it_lost_its_disk_gets_its_partitions_again() {
    let (dir, cluster, edges) = (tempfile::tempdir().unwrap(), addresses(3), random_edges(2, 500));
    let mut nodes = Vec::new();
    for (id, _) in &cluster {
        nodes.push(start(dir.path(), *id, &cluster).await);
    }
    load(nodes[0].address(), &edges).await;
    nodes.pop().unwrap().shutdown().await.unwrap();
    nodes.push(start(&dir.path().join("new disk"), 3, &cluster).await);

    let (client, end) = (Client::default(), Instant::now() + Duration::from_secs(120));
    let replace = format!("/node/v1/members/3/replace?address={}", cluster[2].1);
    while let Err(error) =
        client.call::<serde_json::Value>(&cluster[0].1, hyper::Method::POST, &replace, "").await
    {
        assert!(Instant::now() < end, "{error}");
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    loop {
        let groups: Vec<serde_json::Value> =
            client.call(&cluster[2].1, hyper::Method::GET, "/node/v1/groups", "").await.unwrap();
        if groups.iter().filter(|group| group["voters"] == serde_json::json!([1, 2, 3])).count() == 8 {
            break;
        }
        assert!(Instant::now() < end, "the node has not got its partitions: {groups:?}");
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    check(nodes[2].address(), &edges).await;
    for node in nodes {
        node.shutdown().await.unwrap();
    }
}

/// Passes connections on to `node`. If an answer comes to the first request with `words`, it is held back, and
/// the connection is handed to the test, which ends it.
async fn proxy(listener: TcpListener, node: String, words: &'static str, held: mpsc::Sender<TcpStream>) {
    let is_first = Arc::new(AtomicBool::new(true));
    while let Ok((mut caller, _)) = listener.accept().await {
        let (node, held, is_first) = (node.clone(), held.clone(), is_first.clone());
        tokio::spawn(async move {
            let mut node = TcpStream::connect(node).await.ok()?;
            let (mut request, mut answer, mut holds) = (vec![0; 1 << 16], vec![0; 1 << 16], false);
            loop {
                tokio::select! {
                    read = caller.read(&mut request) => {
                        let bytes = &request[..read.ok().filter(|length| *length > 0)?];
                        holds |= String::from_utf8_lossy(bytes).contains(words) && is_first.swap(false, SeqCst);
                        node.write_all(bytes).await.ok()?;
                    }
                    read = node.read(&mut answer) => match read.ok().filter(|length| *length > 0)? {
                        _ if holds => return held.send(caller).await.ok(),
                        length => caller.write_all(&answer[..length]).await.ok()?,
                    },
                }
            }
        });
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn properties_whose_answer_is_lost_are_not_written_again_over_later_ones() {
    let (dir, all) = (tempfile::tempdir().unwrap(), addresses(4));
    let (cluster, behind) = all.split_at(2);
    let (hold, mut held) = mpsc::channel(1);
    let mut nodes = Vec::new();
    for ((id, address), (_, behind)) in cluster.iter().zip(behind) {
        tokio::spawn(proxy(
            TcpListener::bind(address).await.unwrap(),
            behind.clone(),
            "earlier",
            hold.clone(),
        ));
        let data = dir.path().join(id.to_string());
        nodes.push(
            serve(*id, &data, cluster.to_vec(), Vec::new(), Some(behind.clone()), (1, 1)).await.unwrap(),
        );
    }
    let put = async |node: String, value: &'static str| {
        let (path, body) = ("/graph/v1/properties?vertex=ann", format!(r#"{{"name":"{value}"}}"#));
        Client::default().call::<()>(&node, hyper::Method::PUT, path, body).await
    };
    // It is taken once the partition is there.
    soon(async { while put(behind[0].1.clone(), "first").await.is_err() {} }).await;
    let planned: BTreeMap<u64, Vec<u64>> = post(&behind[0].1, "rebalance", String::new()).await;
    let [holder, other] = if planned[&1] == [1] { [0, 1] } else { [1, 0] }.map(|at| behind[at].1.clone());
    let earlier = tokio::spawn(put(other, "earlier"));
    let connection = soon(held.recv()).await;
    let name =
        async || get::<BTreeMap<String, String>>(&holder, "properties?vertex=ann").await["name"].clone();
    soon(async { while name().await != "earlier" {} }).await;
    put(holder.clone(), "later").await.unwrap();
    drop(connection);

    // The node has sent it again, in its session.
    assert_eq!(earlier.await.unwrap(), Ok(()));
    assert_eq!(name().await, "later");
    for node in nodes {
        node.shutdown().await.unwrap();
    }
}

#[test]
fn lists_are_read_as_people_save_them() {
    let text = "\u{feff}# people\r\nann\tbob\tknows well\r\n\r\nann  carl\n";
    let changes = parse(text).unwrap();
    let vertices: Vec<&str> = changes.iter().map(Change::vertex).collect();
    assert_eq!(vertices, ["ann", "bob", "ann", "carl"]);
    let Change::Edge { link, .. } = &changes[0] else { panic!() };
    assert_eq!((&*link.vertex, &*link.label), ("bob", "knows well"));
}

/// The edges in `text`, each as `beginning>end:label`.
fn edges_in(text: &str) -> Result<Vec<String>, String> {
    let edge = |change: &Change| {
        let Change::Edge { vertex, link, .. } = change else { panic!("{change:?}") };
        format!("{vertex}>{}:{}", link.vertex, link.label)
    };
    Ok(parse(text)?.iter().step_by(2).map(edge).collect())
}

#[test]
fn the_separator_and_the_header_are_found_out() {
    for text in [
        "a b x\nb c\n",
        "% sym unweighted\na, b, x\nb, c\n",
        "a;b;x\r;;\rb;c;\r",
        "Source,Target,Label\n\"a\",\"b\",\"x\"\n\u{feff}Source,Target,Label\nb,c,\n",
        "id\ttarget\tsource\ttype\n1\tb\ta\tx\n2\tc\tb\n",
        "\"a\"  \"b\" x\nb c\n",
    ] {
        assert_eq!(edges_in(text).unwrap(), ["a>b:x", "b>c:"], "{text:?}");
    }
    assert_eq!(edges_in("from,to\nNew York,\"Oslo, Norway\"\n").unwrap(), ["New York>Oslo, Norway:"]);
    assert_eq!(edges_in(",source,target\n0,a,b\t\n").unwrap(), ["a>b:"]);
    assert_eq!(edges_in("a b\t\n\"Al\" Y\ta\n%\ta\n").unwrap(), ["a>b:", "\"Al\" Y>a:", "%>a:"]);
    assert_eq!(edges_in("a,1 b\nb c\nc d\n").unwrap(), ["a,1>b:", "b>c:", "c>d:"]);
}

#[test]
fn what_could_be_misread_is_refused() {
    for (text, words) in [
        ("New York,Oslo\nOslo,San Jose\n", "two ways"),
        ("My friends\na\tb\n", "if it is a title"),
        ("My friends\nsource,target\na,b\n", "line 1"),
        ("my friends\nsource target\na b\n", "must be the first line"),
        ("a,\"b\nc,d\n", "quotes"),
        ("%%MatrixMarket matrix\n3 3 1\n1 2\n", "matrix"),
        ("\"#a\",b\n", "marks a comment"),
        ("node1 node2\nnode2 node3\n", "a header or an edge"),
        ("source,target\n#rust,b\n", "marks a comment"),
        ("a -> b\n", "arrow"),
        ("a b\0\n", "control character"),
    ] {
        let error = edges_in(text).unwrap_err();
        assert!(error.contains(words), "{text:?}: {error}");
    }
}

#[test]
fn quoted_names_are_read_as_they_were_written_and_no_text_panics() {
    let pieces = ["a", "b c", ",", ";", "\"", "ö", "%", "#", "\t", "\n", " ", "\r"];
    for seed in 0..2_000 {
        let mut random = SmallRng::seed_from_u64(seed);
        let mut text = |kinds| -> String {
            (0..random.random_range(0..8)).map(|_| pieces[random.random_range(0..kinds)]).collect()
        };
        let _ = parse(&text(pieces.len()));
        let [from, to] = [(); 2].map(|()| format!("v{}", text(8)));
        let quoted = |name: &str| format!("\"{}\"", name.replace('"', "\"\""));
        let written = format!("source;target\n{};{}\n", quoted(&from), quoted(&to));
        assert_eq!(edges_in(&written), Ok(vec![format!("{from}>{to}:")]), "seed {seed}");
    }
}

#[test]
fn a_line_that_is_no_edge_is_named() {
    for (text, words) in [
        ("a b\nc", "line 2, \"c\""),
        ("a\t\tx", "source or target is empty"),
        ("a b c d", "optionally a label"),
    ] {
        let error = parse(text).unwrap_err();
        assert!(error.contains(words), "{error}");
    }
}

#[test]
fn packages_depend_on_names_without_versions() {
    let control = "Package: shop\nDepends: libc6 (>= 2.34), db | db-lite:any\nDescription: Depends: no\n\nPackage: db\n";
    assert_eq!(of_packages(control), "shop\tlibc6\tDepends\nshop\tdb\tDepends\nshop\tdb-lite\tDepends\n");
}

#[test]
fn vertices_stay_in_their_partitions_for_ever() {
    let mut plan = Plan::default();
    let placement = (1..=10_007).map(|partition| (partition, vec![1])).collect();
    plan.apply(&PlanChange::Begin { replicas: 1, placement });
    let partitions = ["", "a", "foobar"].map(|vertex| plan.partition_of(vertex).unwrap());
    assert_eq!(partitions, [7204, 5420, 2898]);
}

#[test]
fn a_plan_is_begun_once_and_moved_only_from_where_it_stands() {
    let mut plan = Plan::default();
    let placement = |node| btreemap! {1 => vec![node]};
    plan.apply(&PlanChange::Begin { replicas: 1, placement: placement(1) });
    plan.apply(&PlanChange::Begin { replicas: 1, placement: placement(2) });
    assert_eq!(plan.placement(), placement(1));
    let moved = PlanChange::Move { from: placement(1), to: placement(3) };
    plan.apply(&moved);
    assert_eq!(plan.placement(), placement(1), "the partition may be under creation");
    plan.apply(&PlanChange::Reached { partition: 1, stage: Stage::Created });
    plan.apply(&moved);
    plan.apply(&PlanChange::Move { from: placement(1), to: placement(4) });
    assert_eq!(plan.placement(), placement(3));
}

/// `tests/golden/make.sh` says what they have.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_directory_with_a_plan_and_a_backup_of_its_groups_open_for_ever() {
    for archive in ["8b7edf21.tar.gz", "436b47de.tar.gz", "c51daad2.tar.gz", "70022294.tar.gz"] {
        opens_whole(archive).await;
    }
}

async fn opens_whole(archive: &str) {
    let dir = tempfile::tempdir().unwrap();
    unpack_into(dir.path(), env!("CARGO_MANIFEST_DIR"), archive);
    for (name, vertices) in [("node", "abcdef"), ("restored", "abcde")] {
        let (cluster, data) = (addresses(1), dir.path().join(name));
        if name == "restored" {
            Backup::open(dir.path().join("backup"))
                .await
                .unwrap()
                .restore(&data, 1, &cluster[0].1, None)
                .await
                .unwrap();
        }
        let node = serve(1, &data, cluster, Vec::new(), None, (8, 3)).await.unwrap();
        let reached: Reached = get(node.address(), "reach?vertex=a&hops=9").await;
        assert_eq!(reached.keys().map(|vertex| &**vertex).collect::<String>(), vertices);
        assert_eq!(get::<Vec<serde_json::Value>>(node.address(), "partitions").await.len(), 3);
        load(node.address(), &[("e".to_owned(), "z".to_owned())]).await;
        let reached: Reached = get(node.address(), "reach?vertex=a&hops=9").await;
        assert_eq!((reached.len(), reached["z"]), (vertices.len() + 1, 5), "{archive}: {name}");
        node.shutdown().await.unwrap();
    }
}
