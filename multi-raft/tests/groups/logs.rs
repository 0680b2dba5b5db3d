//! What the replicas of a group log.

use std::io::{self, Write};

use serde_json::Value;
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::util::SubscriberInitExt as _;

use super::*;

#[derive(Clone, Default)]
struct Lines(Arc<Mutex<Vec<u8>>>);

impl Write for Lines {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[tokio::test(start_paused = true)]
async fn every_line_of_a_replica_names_its_group_and_one_that_leaves_is_no_node_that_stops() {
    let log = Lines::default();
    let writer = log.clone();
    let json = tracing_subscriber::fmt().json().flatten_event(true).with_max_level(LevelFilter::DEBUG);
    // With only one subscriber, an event that another test's thread reaches first is disabled for all threads.
    let _other = tracing_subscriber::registry().set_default();
    let _guard = json.with_writer(move || writer.clone()).finish().set_default();

    let mut cluster = Cluster::default();
    let nodes = cluster.start_three().await;
    let [first, ..] = seven(&nodes).await;
    cluster.router.isolate(3);
    write(&first, 5).await;
    pass(3).await;
    cluster.router.heal();
    pass(3).await;
    nodes[1].leave(7).await.unwrap();

    let log = String::from_utf8(log.0.lock().clone()).unwrap();
    let mut messages = BTreeSet::new();
    for line in log.lines().map(|line| serde_json::from_str::<Value>(line).unwrap()) {
        let target = line["target"].as_str().unwrap();
        if target.starts_with("openraft_core") || target.starts_with("openraft_replication") {
            assert_eq!(line["group"], 7, "{line}");
            messages.insert(line["message"].as_str().unwrap().to_owned());
        }
    }
    for message in [
        "became leader",
        "following a leader",
        "a replica has joined",
        "the group has admitted this replica",
        "the follower is not responding",
        "the replica is closed",
    ] {
        assert!(messages.contains(message), "{message}: {log}");
    }
    assert!(!messages.contains("shutting down") && !messages.contains("stopped"), "{log}");
}
