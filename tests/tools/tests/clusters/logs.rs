//! Tests of what a node with one group logs.

#![allow(clippy::disallowed_methods)] // The test's own time, which is virtual.

use std::io::{self, Write};
use std::sync::Arc;
use std::time::Duration;

use openraft_adapters::memory::{Fate, MessageKind, Transit};
use openraft_core::Config;
use openraft_tests::cluster::Cluster;
use parking_lot::Mutex;
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::util::SubscriberInitExt as _;

/// What was logged.
#[derive(Clone, Default)]
pub(crate) struct Lines(Arc<Mutex<Vec<u8>>>);

impl Write for Lines {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Lines {
    /// Collects what this thread logs, until the second value is dropped.
    pub(crate) fn capture() -> (Self, impl Sized) {
        let lines = Self::default();
        let writer = lines.clone();
        let subscriber = tracing_subscriber::fmt()
            .with_max_level(LevelFilter::TRACE)
            .with_ansi(false)
            .without_time()
            .with_writer(move || writer.clone())
            .finish();
        // With only one subscriber, an event that another test's thread reaches first is disabled for all
        // threads.
        let other = tracing_subscriber::registry().set_default();
        (lines, (subscriber.set_default(), other))
    }

    pub(crate) fn text(&self) -> String {
        String::from_utf8(self.0.lock().clone()).unwrap()
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_without_groups_names_none_and_says_that_it_stops() {
    let (lines, _subscribers) = Lines::capture();
    Cluster::start(1, Config::default()).await.stop(1).await;
    let lines = lines.text();
    for line in [": became leader id=1 vote=", ": shutting down id=1\n", ": stopped id=1\n"] {
        assert!(lines.contains(line), "{line}: {lines}");
    }
    assert!(!lines.contains("group="), "{lines}");
}

#[tokio::test(start_paused = true)]
async fn a_follower_that_answers_heartbeats_but_no_appends_is_logged_once() {
    let (lines, _subscribers) = Lines::capture();
    let cluster = Cluster::start(3, Config::default()).await;
    let leader = cluster.leader().await;
    let draining = cluster.others(leader)[0];
    tokio::time::sleep(Duration::from_secs(2)).await;
    let before = lines.text().len();
    let logged = || {
        let lines = lines.text().split_off(before);
        // A change of the faults breaks the stream to the other follower too.
        let lines = || lines.lines().filter(|line| line.contains(&format!("target={draining}@")));
        ["the follower is not responding", "the follower is responding again"]
            .map(|words| lines().filter(|line| line.contains(words)).count())
    };

    cluster.router.set_faults(move |message: &Transit<u64>| match message.kind {
        MessageKind::Append if message.to == draining => Fate::Drop,
        _ => Fate::Deliver,
    });
    cluster.raft(leader).client_write("ada".to_owned()).await.unwrap();
    tokio::time::sleep(Duration::from_secs(10)).await;
    assert_eq!(logged(), [1, 0]);

    cluster.router.clear_faults();
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert_eq!(logged(), [1, 1]);
}
