//! Tests of the tracing spans that follow a write through all nodes.

use openraft_core::Config;
use openraft_tests::cluster::Cluster;

use super::logs::Lines;

#[tokio::test(start_paused = true)]
async fn a_write_is_found_in_the_log_of_every_node_by_its_log_id() {
    let (lines, _subscribers) = Lines::capture();
    let cluster = Cluster::start(3, Config::default()).await;
    let written = cluster.raft(cluster.leader().await).client_write("ada".to_owned()).await.unwrap();
    for id in 1..=3 {
        cluster.applied(id, written.log_id.index).await;
    }
    let lines = lines.text();
    for id in 1..=3 {
        let span = format!("write{{id={id} log_id={}}}: openraft_core::writes: ", written.log_id);
        let mut told: Vec<_> = lines.lines().filter_map(|line| Some(line.split_once(&span)?.1)).collect();
        assert_eq!((told.first(), told.last()), (Some(&"in the log"), Some(&"applied")), "{lines}");
        told.sort_unstable();
        assert_eq!(told, ["applied", "committed", "durable", "in the log"], "each once");
    }
}
