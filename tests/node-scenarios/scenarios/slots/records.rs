//! What an operator learns from the records of requests: their stages, hot spots, the audit log and traces.

use std::io;
use std::time::Duration;

use hyper::HeaderMap;
use openraft_node::status::Activity;
use openraft_node::{NodeBuilder, NodeTypes, OfApp, RequestOutcome, RequestRecord, TracePropagator};
use parking_lot::Mutex;
use serde_json::Value;
use tracing::Span;
use tracing::subscriber::DefaultGuard;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::format::FmtSpan;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

use super::*;

type Builder = NodeBuilder<NodeTypes<Store<Registers>>, OfApp<Store<Registers>>>;

const MILLISECOND: Duration = Duration::from_millis(1);
const AUDIT: &str = "openraft_node::audit=info";

/// The lines that this thread logs.
struct Log {
    text: LogText,
    _guards: [DefaultGuard; 2],
}

#[derive(Clone, Default)]
struct LogText(Arc<Mutex<Vec<u8>>>);

impl io::Write for LogText {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Log {
    fn capture(filter: &str) -> Self {
        let text = LogText::default();
        let writer = text.clone();
        let lines =
            tracing_subscriber::fmt::layer().json().flatten_event(true).with_span_events(FmtSpan::CLOSE);
        let subscriber = tracing_subscriber::registry()
            .with(filter.parse::<Targets>().unwrap())
            .with(lines.with_writer(move || writer.clone()));
        // With only one subscriber, another test's thread could turn a call site off for this one.
        let other = tracing_subscriber::registry().set_default();
        Self { text, _guards: [subscriber.set_default(), other] }
    }

    /// Returns the lines with `message`, and forgets all lines.
    fn take(&self, message: &str) -> Vec<Value> {
        let text = String::from_utf8(std::mem::take(&mut *self.text.0.lock())).unwrap();
        let lines = text.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
        lines.filter(|line| line["message"] == message).collect()
    }
}

async fn start_with(
    nodes: u64,
    groups: u16,
    configure: impl Fn(Builder) -> Builder + Send + Sync + 'static,
) -> Cluster {
    let cluster = Cluster::start_on_disk(nodes, 1, Registers::open, move |_, builder| {
        configure(builder.serve_clients().plan(GroupPlan::new(groups, 3)))
    })
    .await;
    until_keys_are_checked(&cluster).await;
    // The requests so far leave the recent activity.
    sleep(30 * SECOND).await;
    cluster
}

async fn activity(cluster: &Cluster) -> Activity {
    cluster.on(1, async |node| node.raft_node().activity().await).await.unwrap()
}

async fn write_on(cluster: &Cluster, id: u64, key: &str) -> Result<Done, WriteError> {
    let set = Set::of(key, id);
    cluster.on(id, async move |node| node.write_once(set).await).await.unwrap()
}

fn leader_of_group_1(cluster: &Cluster) -> u64 {
    cluster.ids().into_iter().find(|id| cluster.look(*id, |node| leads(node, 1)) == Ok(true)).unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_slow_write_shows_its_commit_time_through_any_node_and_counts_once() {
    let cluster = start_with(4, 1, |builder| builder.slow_request_threshold(Some(100 * MILLISECOND))).await;
    // The first write of each node waits for a session.
    for id in cluster.ids() {
        write_on(&cluster, id, "first").await.unwrap();
    }
    let log = Log::capture("openraft_node::slow=warn");
    for id in cluster.ids() {
        cluster.machine(id).disk().slow_down_syncs(150 * MILLISECOND);
    }
    for id in cluster.ids() {
        write_on(&cluster, id, &format!("of node {id}")).await.unwrap();
        let [line] = &log.take("slow request")[..] else { panic!("node {id} must log one line") };
        assert_eq!(line["id"], id, "{line}");
        assert_eq!(line["key"], format!("of node {id}"), "{line}");
        assert_eq!(line["group"], 1, "{line}");
        assert!(line["commit_ms"].as_f64() >= Some(150.0), "{line}");
        assert_eq!(line["forwarded_to"].is_null(), id == leader_of_group_1(&cluster), "{line}");
    }

    let activity = activity(&cluster).await;
    assert_eq!(activity.slow.len(), 4, "{activity:?}");
    for request in &activity.slow {
        let sum: f64 = request.stages.by_name().map(|(_, ms)| ms).sum();
        assert!((sum - request.took_ms).abs() < 0.01, "{request:?}");
    }
    assert!(activity.findings.iter().any(|finding| finding.contains("spent in commit")), "{activity:?}");
}

#[tokio::test(start_paused = true)]
async fn a_hot_bucket_and_a_slow_disk_are_named_and_then_forgotten() {
    let cluster = start_with(4, 4, |builder| builder).await;
    cluster.machine(3).disk().slow_down_syncs(30 * MILLISECOND);
    let client = cluster.client();
    for number in 0..500 {
        let bucket = if number % 4 == 0 { format!("quiet {number}") } else { "hot".to_owned() };
        let key = format!("{bucket}/{number}");
        if number % 10 < 2 {
            client.write(Set::of(&key, 1)).await.unwrap();
        } else {
            client.read(Some(key), Consistency::Stale).await.unwrap();
        }
    }
    let findings = activity(&cluster).await.findings.join("\n");
    assert!(findings.contains("The prefix hot/ gets 7"), "{findings}");
    assert!(findings.contains("The disk of node 3 is slow"), "{findings}");
    assert_eq!(findings.matches("The disk").count(), 1, "{findings}");

    sleep(30 * SECOND).await;
    cluster.crash(4);
    let later = activity(&cluster).await;
    assert!(later.prefixes.is_empty() && !later.history.is_empty(), "{later:?}");
    assert_eq!(later.missing_nodes, [4]);
}

#[tokio::test(start_paused = true)]
async fn an_audited_write_is_logged_once_with_its_caller_wherever_it_arrives() {
    let log = Log::capture(AUDIT);
    let cluster = start_with(4, 1, |builder| builder.audit_writes("audited/")).await;
    // One of the nodes has no replica, and passes the request on.
    for id in cluster.ids() {
        let client = cluster.client_of([id]);
        for key in ["audited/a\n", "other/a"] {
            client.write(Set { padding: "a value".to_owned(), ..Set::of(key, id) }).await.unwrap();
            client.read(Some(key.to_owned()), Consistency::Linearizable).await.unwrap();
        }
        let [line] = &log.take("audited write")[..] else { panic!("node {id} must log one line") };
        assert_eq!(line["key"], "audited/a\n", "{line}");
        assert_eq!(line["outcome"], "ok", "{line}");
        assert!(
            line["by"].as_str().unwrap().starts_with(&format!("{}:", cluster.address_of_clients())),
            "{line}"
        );
        assert!(!line.to_string().contains("a value"), "{line}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_write_that_outlives_its_caller_is_audited_too() {
    let log = Log::capture(AUDIT);
    let cluster = start_with(3, 1, |builder| builder.audit_writes("")).await;
    for id in cluster.ids() {
        cluster.machine(id).disk().slow_down_syncs(100 * MILLISECOND);
    }
    let serve = async |node: Node<Store<Registers>>| {
        let cancelled = node.raft_node().open_request(None, &HeaderMap::new());
        cancelled.record().set_user("ada");
        let writing = cancelled.record().scope(node.write(Set::of("cancelled", 1)));
        tokio::select! {
            biased;
            _ = writing => unreachable!("the disks are slower"),
            () = sleep(50 * MILLISECOND) => drop(cancelled),
        }

        let finished = node.raft_node().open_request(None, &HeaderMap::new());
        finished.record().set_user("ada");
        #[allow(clippy::async_yields_async, reason = "this stands for a spawned task")]
        let later =
            finished.record().scope(async { RequestRecord::carry(node.write(Set::of("later", 1))) }).await;
        finished.finish(RequestOutcome::Ok);
        later.await.unwrap();
    };
    cluster.on(1, serve).await.unwrap();

    let lines = log.take("audited write");
    let outcomes: Vec<_> = lines.iter().map(|line| format!("{} {}", line["key"], line["outcome"])).collect();
    assert_eq!(outcomes, [r#""cancelled" "cancelled""#, r#""later" "ok""#]);
    assert!(lines.iter().all(|line| line["by"].as_str().unwrap().contains("the user ada")), "{lines:?}");
    assert_eq!(names(&cluster, "cancelled").await, [1]);
}

#[tokio::test(start_paused = true)]
async fn each_write_of_a_request_keeps_its_own_outcome() {
    let log = Log::capture(AUDIT);
    let cluster = start_with(3, 1, |builder| builder.audit_writes("")).await;
    let serve = async |node: Node<Store<Registers>>| {
        for (key, outcome) in [("denied", RequestOutcome::Denied), ("cancelled", RequestOutcome::Cancelled)] {
            let request = node.raft_node().open_request(None, &HeaderMap::new());
            for _ in 0..2 {
                request.record().scope(node.write(Set::of(key, 1))).await.unwrap();
            }
            request.finish(outcome);
        }
    };
    cluster.on(1, serve).await.unwrap();

    let lines = log.take("audited write");
    let keys: Vec<_> = lines.iter().map(|line| &line["key"]).collect();
    assert_eq!(keys, ["denied", "denied", "cancelled", "cancelled"]);
    assert!(lines.iter().all(|line| line["outcome"] == "ok"), "{lines:?}");
}

/// Sends the name of a span in place of its id, and keeps the names that arrive.
#[derive(Clone, Default)]
struct ByName(Arc<Mutex<Vec<String>>>);

impl TracePropagator for ByName {
    fn extract(&self, headers: &HeaderMap, span: &Span) {
        if let Some(parent) = headers.get("parent") {
            self.0.lock().push(format!("{} > {}", parent.to_str().unwrap(), span.metadata().unwrap().name()));
        }
    }

    fn inject(&self, span: &Span, headers: &mut HeaderMap) {
        headers.insert("parent", span.metadata().unwrap().name().parse().unwrap());
    }
}

#[tokio::test(start_paused = true)]
async fn the_spans_of_a_forwarded_write_continue_on_the_leader() {
    const TRACE_ID: &str = "0af7651916cd43dd8448eb211c80319c";
    let links = ByName::default();
    let propagator = links.clone();
    let cluster = start_with(3, 1, move |builder| builder.trace_propagator(propagator.clone())).await;
    let leader = leader_of_group_1(&cluster);
    let follower = leader % 3 + 1;
    let log = Log::capture("openraft_node::requests=debug");
    let serve = async |node: Node<Store<Registers>>| {
        let mut headers = HeaderMap::new();
        headers.insert("traceparent", format!("00-{TRACE_ID}-b7ad6b7169203331-01").parse().unwrap());
        let request = node.raft_node().open_request(None, &headers);
        request.record().scope(node.write(Set::of("traced", 1))).await.unwrap();
        request.finish(RequestOutcome::Ok);
    };
    cluster.on(follower, serve).await.unwrap();

    let mut closed = Vec::new();
    for line in log.take("close") {
        let request = line["spans"].get(0).unwrap_or(&line["span"]);
        if request["trace_id"] == TRACE_ID {
            closed.push(format!("{} on {}", line["span"]["name"].as_str().unwrap(), request["id"]));
        } else if line["span"]["name"] == "commit" {
            // The formatter lists the spans that are entered, and on the core's task, none are.
            closed.push("commit".to_owned());
        }
    }
    let on_leader = ["apply", "request"].map(|name| format!("{name} on {leader}"));
    let on_follower = ["forward", "request"].map(|name| format!("{name} on {follower}"));
    assert_eq!(closed, [&["commit".to_owned()][..], &on_leader, &on_follower].concat());
    assert_eq!(*links.0.lock(), ["forward > request"]);
}
