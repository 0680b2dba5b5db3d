//! Real processes, reached through gRPC.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

mod golden;
mod simulated;

#[allow(unreachable_pub, reason = "generated code")]
mod proto {
    tonic::include_proto!("metastore");
}

use std::cell::Cell;
use std::collections::BTreeMap;
use std::path::Path;
use std::process::{Command, Output};
use std::time::Duration;

use futures::future::join_all;
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use openraft_node::Backup;
use openraft_test_support::http::request;
use openraft_test_support::nodes::NodeProcesses;
use openraft_test_support::ports::addresses;
use openraft_test_support::wait::eventually;
use proto::{DeleteRequest, Entry, Key, ListRequest, PutRequest, WatchRequest};
use tokio::time::{sleep, timeout};
use tonic::Code;

type Meta = proto::meta_client::MetaClient<Client<HttpConnector, tonic::body::Body>>;

const PAUSE: Duration = Duration::from_millis(20);
const PATIENCE: Duration = Duration::from_secs(180);
const WRITERS: usize = 6;
const ROUNDS: usize = 30;

fn connect(address: &str) -> Meta {
    let client = Client::builder(TokioExecutor::new()).http2_only(true).build_http();
    Meta::with_origin(client, format!("http://{address}").parse().unwrap())
}

fn program(dir: &Path, line: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_metastore"));
    command.current_dir(dir).args(line.split(' '));
    command
}

fn import(dir: &Path, export: &str) -> Output {
    std::fs::write(dir.join("export.json"), export).unwrap();
    program(dir, "import export.json data.backup").output().unwrap()
}

fn key(key: &str) -> Key {
    Key { key: key.to_owned() }
}

fn all_with(prefix: &str) -> ListRequest {
    ListRequest { prefix: prefix.to_owned(), ..ListRequest::default() }
}

fn put(key: &str, json: &str) -> PutRequest {
    PutRequest { key: key.to_owned(), json: json.to_owned(), ..PutRequest::default() }
}

/// Watches until the key `end` is written, on the next node whenever a stream breaks.
async fn watch(nodes: &[String], first: usize) -> Vec<Entry> {
    let (mut seen, mut after) = (Vec::<Entry>::new(), 0);
    for address in nodes.iter().cycle().skip(first) {
        if let Ok(mut stream) =
            connect(address).watch(WatchRequest { after, ..WatchRequest::default() }).await
        {
            while let Ok(Some(write)) = stream.get_mut().message().await {
                after = write.revision;
                seen.extend(write.entries);
                if seen.last().is_some_and(|entry| entry.key == "end") {
                    return seen;
                }
            }
        }
        sleep(PAUSE).await;
    }
    unreachable!("there are nodes");
}

/// Draws ids, and stores each in a key that expires. A running node retries automatically, so no outcome is unknown.
async fn write(mut meta: Meta, rounds: &Cell<usize>) -> Vec<u64> {
    let mut ids = Vec::new();
    while ids.len() < ROUNDS {
        match meta.next_id(key("jobs")).await {
            Ok(id) => ids.push(id.into_inner().id),
            Err(status) => assert_eq!(status.code(), Code::Aborted, "{status}"),
        }
        rounds.set(rounds.get() + 1);
    }
    for id in &ids {
        let create =
            PutRequest { ttl_ms: Some(500), if_revision: Some(0), ..put(&format!("job/{id}"), "{}") };
        loop {
            match meta.put(create.clone()).await {
                Ok(written) => {
                    break assert!(written.into_inner().revision.is_some(), "job {id} was created twice");
                }
                Err(status) => assert_eq!(status.code(), Code::Aborted, "{status}"),
            }
        }
        rounds.set(rounds.get() + 1);
    }
    ids
}

#[tokio::test]
async fn writers_and_watchers_lose_and_repeat_nothing_when_the_leader_is_killed() {
    let (mut processes, listed) = (NodeProcesses::default(), addresses(3));
    let cluster = listed.iter().map(|(id, address)| format!("{id}={address}")).collect::<Vec<_>>().join(",");
    let (nodes, dir): (Vec<_>, _) =
        (listed.into_iter().map(|node| node.1).collect(), processes.dir().to_owned());
    let start = |processes: &mut NodeProcesses, id| {
        processes.start(id, &mut program(&dir, &format!("serve {id} {id} {cluster}")))
    };
    (1..=3).for_each(|id| start(&mut processes, id));
    let leader = eventually("a leader", || {
        request(&nodes[0], "GET", "/node/v1/status", b"").ok()?.json()["leader"].as_u64()
    }) as usize;
    let (survivor, rounds) = (|number: usize| connect(&nodes[(leader + number % 2) % 3]), Cell::new(0));

    let kill = async {
        while rounds.get() < WRITERS * ROUNDS * 2 / 3 {
            sleep(PAUSE).await;
        }
        processes.kill(&[leader]);
        start(&mut processes, leader);
    };
    let work = async {
        let (ids, ()) =
            tokio::join!(join_all((0..WRITERS).map(|number| write(survivor(number), &rounds))), kill);
        while !survivor(0).list(all_with("job/")).await.is_ok_and(|jobs| jobs.get_ref().entries.is_empty()) {
            sleep(PAUSE).await;
        }
        survivor(0).put(put("end", "true")).await.unwrap();
        ids.concat()
    };
    let both = async { tokio::join!(work, join_all((0..3).map(|first| watch(&nodes, first)))) };
    let (mut ids, watched) = timeout(PATIENCE, both).await.unwrap();

    ids.sort();
    assert_eq!(ids, Vec::from_iter(1..=(WRITERS * ROUNDS) as u64));
    assert!(watched.iter().all(|seen| *seen == watched[0]));
    let mut changes = BTreeMap::<_, Vec<_>>::new();
    watched[0]
        .iter()
        .for_each(|entry| changes.entry(entry.key.clone()).or_default().push(entry.json.as_deref()));
    assert_eq!(changes.remove("end"), Some(vec![Some("true")]));
    assert_eq!(changes, ids.iter().map(|id| (format!("job/{id}"), vec![Some("{}"), None])).collect());
}

#[tokio::test]
async fn an_import_is_served_beside_the_status_page_to_many_watches_on_one_channel() {
    let (mut processes, address) = (NodeProcesses::default(), addresses(1).remove(0).1);
    let (dir, export) = (
        processes.dir().to_owned(),
        "\u{feff}{\"keys\": {\"db/a\": {\"port\": 1}, \"db/b\": 2.5},\r\n\"counters\": {\"jobs\": 41}}",
    );
    for bad in [
        r#"{"keys": {}}"#,
        r#"{"keys": {}, "counters": {}, "leases": {}}"#,
        r#"{"keys": {}, "counters": {"jobs": 41, "jobs": 3}}"#,
    ] {
        assert!(!import(&dir, bad).status.success(), "{bad}");
    }
    assert_eq!(std::fs::read_dir(&dir).unwrap().count(), 1, "a failed import leaves only the export");
    assert!(import(&dir, export).status.success());
    assert!(String::from_utf8(import(&dir, export).stderr).unwrap().contains("already exists"));
    Backup::open(dir.join("data.backup"))
        .await
        .unwrap()
        .restore(dir.join("1"), 1, &address, None)
        .await
        .unwrap();
    processes.start(1, &mut program(&dir, &format!("serve 1 1 1={address} --existing")));
    eventually("the node to be ready", || {
        request(&address, "GET", "/node/v1/ready", b"").ok().filter(|it| it.status == 200)
    });
    assert_eq!(request(&address, "GET", "/metrics", b"").unwrap().status, 404);

    let mut meta = connect(&address);
    let calls = async {
        assert_eq!(meta.next_id(key("jobs")).await.unwrap().into_inner().id, 42);
        let listed = meta.list(all_with("db/")).await.unwrap().into_inner();
        assert_eq!(Vec::from_iter(listed.entries.iter().map(|entry| entry.json())), [r#"{"port":1}"#, "2.5"]);
        let mut watches = Vec::new();
        for _ in 0..300 {
            watches.push(
                meta.watch(WatchRequest {
                    prefix: "db/b".to_owned(),
                    after: listed.revision,
                    ..WatchRequest::default()
                })
                .await
                .unwrap(),
            );
        }
        let grows_when_printed = format!("[{}0]", "1e9,".repeat(100_000));
        for bad in ["{", r#"{"$serde_json::private::RawValue": "1"}"#, &grows_when_printed] {
            assert_eq!(meta.put(put("db/a", bad)).await.unwrap_err().code(), Code::InvalidArgument);
        }
        for (revision, holds) in
            [(0, false), (listed.entries[0].revision, true), (listed.entries[0].revision, false)]
        {
            let written =
                meta.put(PutRequest { if_revision: Some(revision), ..put("db/a", "null") }).await.unwrap();
            assert_eq!(written.into_inner().revision.is_some(), holds);
        }
        let deleted =
            meta.delete(DeleteRequest { key: "db/".to_owned(), is_prefix: true }).await.unwrap().into_inner();
        assert_eq!(meta.get(key("db/a")).await.unwrap_err().code(), Code::NotFound);
        for mut watch in watches {
            let entries = watch.get_mut().message().await.unwrap().unwrap().entries;
            assert_eq!(entries, [Entry { key: "db/b".to_owned(), json: None, revision: deleted.revision() }]);
        }
        check_parts_and_progress(&address).await;
        check_pages(&address).await;
    };
    timeout(PATIENCE, calls).await.unwrap();
    processes.stop(1, "TERM");
}

async fn check_pages(address: &str) {
    let mut meta = connect(address);
    let large = format!("\"{}\"", "x".repeat(600_000));
    let rows = [
        ("page", "0"),
        ("page/", "1"),
        ("page/\0", "2"),
        ("page/a", &large),
        ("page/b", &large),
        ("page/c", "3"),
        ("page0", "4"),
    ];
    for (key, json) in rows {
        meta.put(put(key, json)).await.unwrap();
    }
    for (limit, expected) in [(0, &[5][..]), (1, &[1; 5]), (3, &[3, 2]), (5, &[4, 1])] {
        let mut request = ListRequest { limit, after_key: Some("a".to_owned()), ..all_with("page/") };
        let mut keys = Vec::new();
        let mut lengths = Vec::new();
        loop {
            let page = meta.list(request.clone()).await.unwrap().into_inner();
            lengths.push(page.entries.len());
            keys.extend(page.entries.into_iter().map(|entry| entry.key));
            if !page.has_more {
                break;
            }
            request.after_key = keys.last().cloned();
        }
        assert_eq!(lengths, expected);
        assert_eq!(keys, ["page/", "page/\0", "page/a", "page/b", "page/c"]);
    }
}

async fn check_parts_and_progress(address: &str) {
    const KEYS: usize = 300;
    let mut meta = connect(address);
    let puts = (0..KEYS).map(|number| {
        let mut meta = meta.clone();
        async move { meta.put(put(&format!("wide/{number:01000}"), "1")).await.unwrap() }
    });
    join_all(puts).await;
    let after = meta.list(all_with("none")).await.unwrap().into_inner().revision;
    let delete = DeleteRequest { key: "wide/".to_owned(), is_prefix: true };
    let deleted = meta.delete(delete).await.unwrap().into_inner().revision();

    let in_parts = WatchRequest { after, allows_parts: true, ..WatchRequest::default() };
    let mut watch = meta.watch(in_parts).await.unwrap().into_inner();
    let first = watch.message().await.unwrap().unwrap();
    let last = watch.message().await.unwrap().unwrap();
    assert_eq!((first.has_more, first.revision, first.entries[0].revision), (true, after, deleted));
    assert_eq!((last.has_more, last.revision), (false, deleted));
    assert_eq!(first.entries.len() + last.entries.len(), KEYS);

    let quiet = WatchRequest { prefix: "db/".to_owned(), after, reports_progress: true, allows_parts: false };
    let progress = meta.watch(quiet).await.unwrap().into_inner().message().await.unwrap().unwrap();
    assert_eq!((progress.entries.len(), progress.revision), (0, deleted));
}

#[test]
fn the_guide_shows_this_very_code() {
    // Whitespace is left out, so that the guide may break its lines elsewhere.
    let bare = |text: &str| text.split_whitespace().collect::<String>();
    let source = bare(concat!(
        include_str!("../src/state.rs"),
        include_str!("../src/grpc.rs"),
        include_str!("../src/main.rs"),
        include_str!("../build.rs")
    ));
    let blocks: Vec<_> =
        include_str!("../../../docs/metadata-service.md").split("```rust,ignore").skip(1).collect();
    assert!(blocks.len() >= 6);
    for part in blocks.iter().flat_map(|block| block.split("```").next().unwrap().split("// …")) {
        assert!(source.contains(&bare(part)), "{part}");
    }
}
