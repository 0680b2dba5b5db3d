//! Tests of the tracing spans that follow a write through all nodes.

use std::io::{self, Write};
use std::sync::Arc;

use openraft_core::Config;
use openraft_tests::cluster::Cluster;
use parking_lot::Mutex;
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::util::SubscriberInitExt as _;

/// What was logged.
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
async fn a_write_is_found_in_the_log_of_every_node_by_its_log_id() {
    let lines = Lines::default();
    let writer = lines.clone();
    let subscriber = tracing_subscriber::fmt()
        .with_max_level(LevelFilter::TRACE)
        .with_ansi(false)
        .without_time()
        .with_writer(move || writer.clone())
        .finish();
    // With only one subscriber, an event that another test's thread reaches first is disabled for all
    // threads.
    let _other = tracing_subscriber::registry().set_default();
    let _guard = subscriber.set_default();
    let cluster = Cluster::start(3, Config::default()).await;
    let written = cluster.raft(cluster.leader().await).client_write("ada".to_owned()).await.unwrap();
    for id in 1..=3 {
        cluster.applied(id, written.log_id.index).await;
    }
    let lines = String::from_utf8(lines.0.lock().clone()).unwrap();
    for id in 1..=3 {
        let span = format!("write{{id={id} log_id={}}}: openraft_core::writes: ", written.log_id);
        let mut told: Vec<_> = lines.lines().filter_map(|line| Some(line.split_once(&span)?.1)).collect();
        assert_eq!((told.first(), told.last()), (Some(&"in the log"), Some(&"applied")), "{lines}");
        told.sort_unstable();
        assert_eq!(told, ["applied", "committed", "durable", "in the log"], "each once");
    }
}
